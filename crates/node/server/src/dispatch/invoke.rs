//! The ways in which the API table runs a handler. In each, the authorization check (the gate) runs before the
//! request is decoded.

use std::future::Future;

use klamm_protocol::Request;

use super::offload;
use crate::request::{Call, Gate, HandlerOutcome, Listing, RequestError, ResponseBuffer};
use crate::session::Session;

/// Runs the authorization check, and passes an admitted request to a handler that writes its own response, either
/// immediately or later.
pub(crate) fn run_handler<R: Request, G: Gate<R>>(
    call: Call<'_>,
    gate: G,
    body: &[u8],
    out: &mut ResponseBuffer,
    handler: impl FnOnce(G::Proof, R, &mut ResponseBuffer) -> Result<HandlerOutcome, RequestError>,
) -> Result<HandlerOutcome, RequestError> {
    match gate.check(call, body)? {
        Ok(proof) => handler(proof, call.decode(body)?, out),
        Err(error_response) => {
            out.reply(call.to, &error_response)?;
            Ok(HandlerOutcome::Done)
        }
    }
}

/// Runs a synchronous handler and writes its response.
pub(crate) fn run_sync<R: Request, G: Gate<R>>(
    call: Call<'_>,
    gate: G,
    body: &[u8],
    out: &mut ResponseBuffer,
    handler: impl FnOnce(G::Proof, R) -> R::Response,
) -> Result<HandlerOutcome, RequestError> {
    run_handler(call, gate, body, out, |proof, request, out| {
        out.reply(call.to, &handler(proof, request))?;
        Ok(HandlerOutcome::Done)
    })
}

/// Runs an asynchronous handler and responds when it completes.
pub(crate) fn run_async<R: Request, G: Gate<R>, F>(
    call: Call<'_>,
    gate: G,
    body: &[u8],
    out: &mut ResponseBuffer,
    handler: impl FnOnce(G::Proof, R) -> F,
) -> Result<HandlerOutcome, RequestError>
where
    F: Future<Output = R::Response> + Send + 'static,
{
    run_handler(call, gate, body, out, |proof, request, _| {
        let response = handler(proof, request);
        Ok(HandlerOutcome::defer(call.to, async move { Ok(response.await) }))
    })
}

/// Like [`run_async`], for a response that may be too large to encode on a network thread.
pub(crate) fn run_listing<R: Request, G: Gate<R>, F>(
    session: &Session<'_>,
    gate: G,
    body: &[u8],
    out: &mut ResponseBuffer,
    handler: impl FnOnce(G::Proof, R) -> F,
) -> Result<HandlerOutcome, RequestError>
where
    F: Future<Output = R::Response> + Send + 'static,
    R::Response: Listing,
{
    run_handler(session.call, gate, body, out, |proof, request, _| {
        let encoded = offload::encode_listing(session.broker.clone(), session.call.to, handler(proof, request));
        Ok(HandlerOutcome::defer_responses(encoded))
    })
}
