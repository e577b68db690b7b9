//! Envelope, version 0: handles a request forwarded by a broker as if the client had sent it directly (KIP-590).
//!
//! An inactive controller reports NOT_CONTROLLER in the envelope, not in the inner response, so the broker retries with
//! the active one and the client never sees the error. An unparsable request gets UNSUPPORTED_VERSION.
//!
//! The client identity in the envelope is trusted, so this API requires ClusterAction.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use klamm_protocol::Decoder;
use klamm_protocol::header::decode_request_header;
use klamm_protocol::messages::{EnvelopeRequest, EnvelopeResponse};
use klamm_types::ErrorCode;

use crate::authorization::{Authorization, Principal};
use crate::controller::ControllerNode;
use crate::dispatch::api_table;
use crate::request::{Call, Client, ClusterAccess, HandlerOutcome, Origin, ReplyTo, RequestError, ResponseBuffer};

pub(crate) fn handle(
    node: &Arc<ControllerNode>,
    call: Call<'_>,
    _: Origin,
    _: ClusterAccess,
    envelope: EnvelopeRequest,
) -> HandlerOutcome {
    let mut inner = ResponseBuffer::default();
    let outcome = match dispatch_inner(node, call, envelope, &mut inner) {
        Ok(outcome) => outcome,
        Err(code) => return HandlerOutcome::defer(call.to, async move { Ok(error_response(code)) }),
    };
    HandlerOutcome::defer(call.to, async move {
        let inner = match outcome {
            HandlerOutcome::Done => Ok(inner),
            HandlerOutcome::Deferred(mut reply) => reply.write_to(&mut inner).await.map(|_| inner),
            HandlerOutcome::Produce(_) => unreachable!("an envelope cannot contain a Produce request"),
        };
        let response = match inner {
            Ok(inner) => EnvelopeResponse {
                response_data: Some(inner.into_payload().into()),
                ..Default::default()
            },
            Err(error) => error_response(map_request_error(&error)),
        };
        Ok(response)
    })
}

/// Dispatches the inner request to its handler.
fn dispatch_inner(
    node: &Arc<ControllerNode>,
    call: Call<'_>,
    envelope: EnvelopeRequest,
    out: &mut ResponseBuffer,
) -> Result<HandlerOutcome, ErrorCode> {
    let client = original_client(&envelope, call.client.listener.clone(), node.authorization.as_ref())?;
    let mut d = Decoder::new(&envelope.request_data);
    let (api, header) = decode_request_header(&mut d).map_err(|_| ErrorCode::UNSUPPORTED_VERSION)?;
    if !api_table::row(api).is_forwardable {
        return Err(ErrorCode::INVALID_REQUEST);
    }
    let version = header.request_api_version;
    if !api_table::controller_supports(api, version) {
        return Err(ErrorCode::UNSUPPORTED_VERSION);
    }
    let inner = Call {
        api,
        version,
        to: ReplyTo::new(api, version, header.correlation_id),
        client: &client,
        client_id: header.client_id,
    };
    let body = d.rest();
    let outcome = api_table::dispatch_to_controller(node, Origin::Forwarded, inner, body, out);
    outcome.map_err(|error| map_request_error(&error))
}

/// Returns the original client that the envelope identifies.
fn original_client(
    envelope: &EnvelopeRequest,
    listener: Arc<str>,
    authorization: Option<&Authorization>,
) -> Result<Client, ErrorCode> {
    let principal = envelope.request_principal.as_deref().map(Principal::from_bytes);
    let principal = principal.and_then(Result::ok);
    let principal = principal.ok_or(ErrorCode::PRINCIPAL_DESERIALIZATION_FAILURE)?;
    let peer = client_address(&envelope.client_host_address).ok_or(ErrorCode::INVALID_REQUEST)?;
    Ok(Client::with_principal(
        listener,
        SocketAddr::new(peer, 0),
        principal,
        authorization,
    ))
}

fn error_response(code: ErrorCode) -> EnvelopeResponse {
    EnvelopeResponse {
        error_code: code.0,
        ..Default::default()
    }
}

fn map_request_error(error: &RequestError) -> ErrorCode {
    match error {
        RequestError::NotController => ErrorCode::NOT_CONTROLLER,
        RequestError::Malformed(_) | RequestError::NotOffered { .. } | RequestError::RemovedVersion { .. } => {
            ErrorCode::UNSUPPORTED_VERSION
        }
        RequestError::Response(_) | RequestError::ByHandler(_) => ErrorCode::UNKNOWN_SERVER_ERROR,
    }
}

/// Parses an IPv4 (4 bytes) or IPv6 (16 bytes) address.
fn client_address(bytes: &[u8]) -> Option<IpAddr> {
    match bytes.len() {
        4 => <[u8; 4]>::try_from(bytes).ok().map(IpAddr::from),
        _ => <[u8; 16]>::try_from(bytes).ok().map(IpAddr::from),
    }
}

#[cfg(test)]
mod tests {
    use klamm_protocol::ApiKey;

    use super::*;
    use crate::broker::forwarder;

    #[test]
    fn an_envelope_preserves_the_principal_and_host() {
        for address in ["10.0.0.7:5000", "[2001:db8::a0]:5000"] {
            let mut original = Client::new("CLIENTS".into(), address.parse().unwrap(), None);
            original.principal = Arc::new(Principal::from_bytes(b"\0\0\x05User\x06alice\x01\0").unwrap());
            let call = Call::for_test(ApiKey::CreateTopics, 7, &original);
            let envelope = forwarder::envelope(call, |_| Ok(())).unwrap();
            let restored = original_client(&envelope, "CONTROLLER".into(), None).unwrap();
            assert_eq!(
                (&restored.principal, &restored.host),
                (&original.principal, &original.host)
            );
        }
    }
}
