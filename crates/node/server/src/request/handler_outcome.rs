//! The outcome of handling a request, and deferred responses.
//!
//! A deferred response is encoded directly into its connection's output buffer, with no intermediate allocation.

use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_util::FutureExt;
use klamm_protocol::Message;
use pin_project_lite::pin_project;

use super::error::RequestError;
use super::request_log::LoggedRequest;
use super::response_buffer::{ReplyTo, ResponseBuffer};
use crate::audit::AuditedRequest;
use crate::handlers::produce::PendingProduce;

/// The outcome of handling a request.
pub(crate) enum HandlerOutcome {
    /// The response, if any, is in the output buffer.
    Done,
    Deferred(DeferredReply),
    /// A parsed Produce request, which the caller must store and then answer.
    Produce(Box<PendingProduce>),
}

/// A response that is not ready yet. The value owns all of the request's state, so dropping it abandons the request.
pub(crate) struct DeferredReply {
    reply: Pin<Box<dyn PollReply>>,
    wait: Wait,
    is_cancelled_on_close: bool,
}

/// The kinds of waiting that a connection treats differently.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Wait {
    Plain,
    /// Another thread is actively processing a copy of the request.
    Processing,
    WithoutBuffers,
}

impl HandlerOutcome {
    /// Responds with the output of `response`.
    pub(crate) fn defer<R: Message>(
        to: ReplyTo,
        response: impl Future<Output = Result<R, RequestError>> + Send + 'static,
    ) -> Self {
        let write =
            move |response: Result<R, RequestError>| move |out: &mut ResponseBuffer| Ok(out.reply(to, &response?)?);
        Self::defer_writing(response.map(write))
    }

    /// Responds with the function that `writer` returns.
    pub(crate) fn defer_writing<W: FnOnce(&mut ResponseBuffer) -> Result<(), RequestError>>(
        writer: impl Future<Output = W> + Send + 'static,
    ) -> Self {
        Self::waiting(Wait::Plain, SingleResponse { writer })
    }

    /// Responds with the output of `replies`, which may be several responses, a response with file regions, or a response
    /// that is already encoded.
    pub(crate) fn defer_responses<R: Into<DeferredResponses>>(
        replies: impl Future<Output = R> + Send + 'static,
    ) -> Self {
        Self::waiting(Wait::Plain, BufferedResponses { replies })
    }

    /// Like [`Self::defer_responses`], but the connection releases its buffers while it waits. Intended for APIs in which
    /// thousands of requests wait concurrently.
    pub(crate) fn defer_releasing_buffers<R: Into<DeferredResponses>>(
        replies: impl Future<Output = R> + Send + 'static,
    ) -> Self {
        Self::waiting(Wait::WithoutBuffers, BufferedResponses { replies })
    }

    /// Like [`Self::defer_responses`], for responses that another thread builds from a copy of the request.
    pub(crate) fn offload(replies: impl Future<Output = DeferredResponses> + Send + 'static) -> Self {
        Self::waiting(Wait::Processing, BufferedResponses { replies })
    }

    fn waiting(wait: Wait, reply: impl PollReply + 'static) -> Self {
        Self::Deferred(DeferredReply {
            reply: Box::pin(reply),
            wait,
            is_cancelled_on_close: false,
        })
    }

    /// Abandons the request once it has waited long and its client has closed the connection. Intended for requests that can
    /// wait for minutes, because each retry would add another one.
    pub(crate) fn cancel_on_close(mut self) -> Self {
        if let Self::Deferred(deferred) = &mut self {
            deferred.is_cancelled_on_close = true;
        }
        self
    }

    /// Audits the request's changes. If the response has already been written to `reply`, the request is audited
    /// immediately. Otherwise it is audited when the deferred response is ready or abandoned.
    pub(crate) fn audit(self, audited: Option<AuditedRequest>, reply: &[u8]) -> Self {
        match (audited, self) {
            (None, outcome) | (_, outcome @ Self::Produce(_)) => outcome,
            (Some(audited), Self::Done) => {
                audited.complete(reply);
                Self::Done
            }
            (audited, Self::Deferred(deferred)) => Self::Deferred(DeferredReply {
                reply: Box::pin(AuditedReply {
                    reply: deferred.reply,
                    audited,
                }),
                ..deferred
            }),
        }
    }
}

/// Writes the request log's line for a request once its response is ready. `reply` holds the bytes that the handler has
/// written so far.
pub(crate) fn log_when_complete(
    logged: Box<LoggedRequest>,
    outcome: Result<HandlerOutcome, RequestError>,
    reply: &[u8],
) -> Result<HandlerOutcome, RequestError> {
    match outcome {
        Ok(HandlerOutcome::Deferred(deferred)) => Ok(HandlerOutcome::Deferred(DeferredReply {
            reply: Box::pin(LoggedReply {
                reply: deferred.reply,
                logged: Some(logged),
            }),
            ..deferred
        })),
        Ok(HandlerOutcome::Produce(mut request)) => {
            request.logged = Some(logged);
            Ok(HandlerOutcome::Produce(request))
        }
        outcome => {
            logged.complete(outcome.as_ref().map(|_| reply));
            outcome
        }
    }
}

/// Completed deferred responses, and how the connection continues after them.
pub(crate) struct DeferredResponses {
    pub(crate) responses: ResponseBuffer,
    /// An error closes the connection after the responses are sent.
    pub(crate) next: Result<HandlerOutcome, RequestError>,
}

impl DeferredResponses {
    /// Encodes a single response on the calling thread.
    pub(crate) fn encode<R: Message>(to: ReplyTo, response: &R) -> Self {
        let mut responses = ResponseBuffer::default();
        let encoded = responses.reply(to, response);
        let next = encoded.map(|()| HandlerOutcome::Done).map_err(RequestError::from);
        Self { responses, next }
    }
}

impl From<Result<ResponseBuffer, RequestError>> for DeferredResponses {
    fn from(replies: Result<ResponseBuffer, RequestError>) -> Self {
        let (responses, next) = match replies {
            Ok(responses) => (responses, Ok(HandlerOutcome::Done)),
            Err(error) => (ResponseBuffer::default(), Err(error)),
        };
        Self { responses, next }
    }
}

impl DeferredReply {
    /// Returns whether the request is being processed and so still uses its request memory.
    pub(crate) fn is_processing(&self) -> bool {
        self.wait == Wait::Processing
    }

    pub(crate) fn is_cancelled_on_close(&self) -> bool {
        self.is_cancelled_on_close
    }

    /// Returns whether the connection should release its buffers as soon as the request starts waiting. The buffers are
    /// larger than all other state of the request. Without an immediate release, a client that polls twice a second would
    /// never be quiet long enough for its buffers to be released.
    pub(crate) fn releases_buffers(&self) -> bool {
        self.wait == Wait::WithoutBuffers
    }

    /// Waits for the response and appends it to `out`; more may follow. Cancel safe.
    pub(crate) async fn write_to(&mut self, out: &mut ResponseBuffer) -> Result<HandlerOutcome, RequestError> {
        poll_fn(|context| self.reply.as_mut().poll_reply(context, out)).await
    }
}

trait PollReply: Send {
    fn poll_reply(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        out: &mut ResponseBuffer,
    ) -> Poll<Result<HandlerOutcome, RequestError>>;
}

struct AuditedReply {
    reply: Pin<Box<dyn PollReply>>,
    /// The request that still has to be audited, or `None` once it has been audited.
    audited: Option<AuditedRequest>,
}

struct LoggedReply {
    reply: Pin<Box<dyn PollReply>>,
    /// `None` once the reply has completed.
    logged: Option<Box<LoggedRequest>>,
}

pin_project! {
    struct SingleResponse<F> {
        #[pin]
        writer: F,
    }
}

pin_project! {
    struct BufferedResponses<F> {
        #[pin]
        replies: F,
    }
}

impl<F> PollReply for SingleResponse<F>
where
    F: Future<Output: FnOnce(&mut ResponseBuffer) -> Result<(), RequestError>> + Send,
{
    fn poll_reply(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        out: &mut ResponseBuffer,
    ) -> Poll<Result<HandlerOutcome, RequestError>> {
        let write = ready!(self.project().writer.poll(context));
        write(out)?;
        Poll::Ready(Ok(HandlerOutcome::Done))
    }
}

impl PollReply for AuditedReply {
    fn poll_reply(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        out: &mut ResponseBuffer,
    ) -> Poll<Result<HandlerOutcome, RequestError>> {
        let start = out.size();
        let outcome = ready!(self.reply.as_mut().poll_reply(context, out));
        if let Some(audited) = self.audited.take() {
            match &outcome {
                Ok(_) => audited.complete(out.since(start)),
                // The active controller will handle and audit the request.
                Err(RequestError::NotController) => {}
                Err(_) => audited.abandon(),
            }
        }
        Poll::Ready(outcome)
    }
}

impl PollReply for LoggedReply {
    fn poll_reply(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        out: &mut ResponseBuffer,
    ) -> Poll<Result<HandlerOutcome, RequestError>> {
        let start = out.size();
        let outcome = ready!(self.reply.as_mut().poll_reply(context, out));
        Poll::Ready(match self.logged.take() {
            Some(logged) => log_when_complete(logged, outcome, out.since(start)),
            None => outcome,
        })
    }
}

impl Drop for AuditedReply {
    fn drop(&mut self) {
        if let Some(audited) = self.audited.take() {
            audited.abandon();
        }
    }
}

impl<F> PollReply for BufferedResponses<F>
where
    F: Future<Output: Into<DeferredResponses>> + Send,
{
    fn poll_reply(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        out: &mut ResponseBuffer,
    ) -> Poll<Result<HandlerOutcome, RequestError>> {
        let DeferredResponses { responses, next } = ready!(self.project().replies.poll(context)).into();
        out.append(responses);
        Poll::Ready(next)
    }
}
