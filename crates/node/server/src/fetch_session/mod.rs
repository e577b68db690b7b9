//! Incremental fetch sessions (KIP-227): the broker caches a client's partitions and the state last returned for each
//! partition, so that requests and responses carry only changes.
//!
//! A request reads only the session's active partitions. A partition becomes idle when the client has read all of its
//! records. The session subscribes to changes of an idle partition, and no request reads that partition until it changes.
//!
//! Invariants: a session has at least one partition; the session epoch counts the session's requests, so a lost or
//! duplicated request is detected; the cache holds at most `max.incremental.fetch.session.cache.slots` sessions.

mod cache;
mod dropped_partitions;
mod session;
mod subscriber;

pub(crate) use cache::{FetchSessionCache, SessionRequest};
pub(crate) use session::{FetchContext, PartitionRequest, Reader, ReportedState, Slot, Subscription, TopicRef};
pub(crate) use subscriber::Subscriber;
