//! What became of a request, and replies that come later.
//!
//! A reply that was waited for is put straight behind the others of its connection: between its handler and the socket it
//! takes no memory of its own.

use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use klamm_protocol::Message;
use pin_project_lite::pin_project;

use crate::audit::WatchedCall;
use crate::dispatch::Refused;
use crate::outgoing::{Outgoing, ReplyTo};

/// What became of a request.
pub(crate) enum Handled {
    /// The reply, if one is due, is among the outgoing ones.
    Done,
    Later(LaterReply),
}

/// A reply that is not there yet. Owns all it needs; dropping it gives the request up.
pub(crate) struct LaterReply {
    reply: Pin<Box<dyn PollReply>>,
    /// Whether another thread works on a copy of the request, and waits for nothing.
    is_at_work: bool,
    is_in_a_crowd: bool,
}

impl Handled {
    /// Replies with what `response` gives.
    pub(crate) fn later<R: Message>(
        to: ReplyTo,
        response: impl Future<Output = Result<R, Refused>> + Send + 'static,
    ) -> Self {
        Self::Later(LaterReply {
            reply: Box::pin(OfResponse { to, response }),
            is_at_work: false,
            is_in_a_crowd: false,
        })
    }

    /// Replies with all that `replies` gives: several replies, one with file regions, or one made elsewhere.
    pub(crate) fn later_with<R: Into<Replies>>(replies: impl Future<Output = R> + Send + 'static) -> Self {
        Self::Later(LaterReply {
            reply: Box::pin(OfReplies { replies }),
            is_at_work: false,
            is_in_a_crowd: false,
        })
    }

    /// As [`Handled::later_with`], for a request of which thousands wait at a time.
    pub(crate) fn in_a_crowd<R: Into<Replies>>(replies: impl Future<Output = R> + Send + 'static) -> Self {
        Self::Later(LaterReply {
            reply: Box::pin(OfReplies { replies }),
            is_at_work: false,
            is_in_a_crowd: true,
        })
    }

    /// As [`Handled::later_with`], for replies that another thread makes of a copy of the request.
    pub(crate) fn elsewhere(replies: impl Future<Output = Replies> + Send + 'static) -> Self {
        Self::Later(LaterReply {
            reply: Box::pin(OfReplies { replies }),
            is_at_work: true,
            is_in_a_crowd: false,
        })
    }
}

/// Replies that were waited for, and how the connection goes on after them.
pub(crate) struct Replies {
    pub(crate) made: Outgoing,
    /// An error closes the connection, once the peer has the replies.
    pub(crate) then: Result<Handled, Refused>,
}

impl From<Result<Outgoing, Refused>> for Replies {
    fn from(replies: Result<Outgoing, Refused>) -> Self {
        let (made, then) = match replies {
            Ok(made) => (made, Ok(Handled::Done)),
            Err(refused) => (Outgoing::default(), Err(refused)),
        };
        Self { made, then }
    }
}

impl LaterReply {
    /// Whether the request is as much in memory as before.
    pub(crate) fn is_at_work(&self) -> bool {
        self.is_at_work
    }

    /// Whether its connection is to wait without buffers from the start. They are larger than all else that the request holds, and
    /// a client that asks twice a second never pauses for long enough to lose them otherwise.
    pub(crate) fn is_in_a_crowd(&self) -> bool {
        self.is_in_a_crowd
    }

    /// Writes down what the request has changed once there is a reply, or nobody waits for one any more.
    pub(crate) fn watched_by(self, watched: WatchedCall) -> Self {
        Self {
            reply: Box::pin(Watched {
                reply: self.reply,
                watched: Some(watched),
            }),
            ..self
        }
    }

    /// Waits for the reply and puts it behind those in `out`; more may come later. Dropping the future loses nothing.
    pub(crate) async fn put_into(&mut self, out: &mut Outgoing) -> Result<Handled, Refused> {
        poll_fn(|context| self.reply.as_mut().poll_reply(context, out)).await
    }
}

trait PollReply: Send {
    fn poll_reply(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        out: &mut Outgoing,
    ) -> Poll<Result<Handled, Refused>>;
}

struct Watched {
    reply: Pin<Box<dyn PollReply>>,
    /// Until it has told.
    watched: Option<WatchedCall>,
}

pin_project! {
    struct OfResponse<F> {
        to: ReplyTo,
        #[pin]
        response: F,
    }
}

pin_project! {
    struct OfReplies<F> {
        #[pin]
        replies: F,
    }
}

impl<R, F> PollReply for OfResponse<F>
where
    R: Message,
    F: Future<Output = Result<R, Refused>> + Send,
{
    fn poll_reply(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        out: &mut Outgoing,
    ) -> Poll<Result<Handled, Refused>> {
        let this = self.project();
        let response = ready!(this.response.poll(context))?;
        out.reply(*this.to, &response)?;
        Poll::Ready(Ok(Handled::Done))
    }
}

impl PollReply for Watched {
    fn poll_reply(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        out: &mut Outgoing,
    ) -> Poll<Result<Handled, Refused>> {
        let start = out.size();
        let handled = ready!(self.reply.as_mut().poll_reply(context, out));
        if let Some(watched) = self.watched.take() {
            match &handled {
                Ok(_) => watched.answered(out.since(start)),
                // Another node decides.
                Err(Refused::NotController) => {}
                Err(_) => watched.given_up(),
            }
        }
        Poll::Ready(handled)
    }
}

impl Drop for Watched {
    fn drop(&mut self) {
        if let Some(watched) = self.watched.take() {
            watched.given_up();
        }
    }
}

impl<F> PollReply for OfReplies<F>
where
    F: Future<Output: Into<Replies>> + Send,
{
    fn poll_reply(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        out: &mut Outgoing,
    ) -> Poll<Result<Handled, Refused>> {
        let Replies { made, then } = ready!(self.project().replies.poll(context)).into();
        out.append(made);
        Poll::Ready(then)
    }
}
