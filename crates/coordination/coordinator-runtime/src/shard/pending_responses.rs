//! The responses of one decision, which wait until its records are committed.

use klamm_types::Offset;
use tokio::sync::oneshot;

use super::error::ShardError;

pub(super) type Reply<A> = oneshot::Sender<Result<A, ShardError>>;

/// Responses that are sent once all records before the offset `end` are committed.
pub(super) struct PendingResponses<A> {
    pub(super) end: Offset,
    pub(super) direct: Option<(Reply<A>, A)>,
    pub(super) completed: Vec<(Reply<A>, A)>,
}

impl<A> PendingResponses<A> {
    pub(super) fn send_all(self) {
        for (reply, response) in self.direct.into_iter().chain(self.completed) {
            send(reply, Ok(response));
        }
    }
}

pub(super) fn fail<A>(pending: impl IntoIterator<Item = PendingResponses<A>>, error: &ShardError) {
    for pending in pending {
        for (reply, _) in pending.direct.into_iter().chain(pending.completed) {
            send(reply, Err(error.clone()));
        }
    }
}

pub(super) fn send<A>(reply: Reply<A>, result: Result<A, ShardError>) {
    // Ignore a send error: the caller may have stopped waiting.
    let _ = reply.send(result);
}
