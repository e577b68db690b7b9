//! The API-independent types for a request and its response: the client, the header, the handler's outcome and the output
//! buffer.
//!
//! Both connections and handlers use these types. This module depends on neither connections nor handlers.

mod call;
mod client;
mod delay;
mod duplicates;
mod error;
mod expected_retries;
mod failure_log;
mod frame;
mod gate;
mod handler_outcome;
mod listing;
mod peer_traits;
mod request_log;
mod response_buffer;
mod response_errors;
mod slow_log;
mod token_access;

pub(crate) use call::{Call, IncomingRequest, Origin, OwnedCall};
pub(crate) use client::{Client, ClientSoftware, ClientState, ConnectionEnd, ConnectionId};
pub(crate) use delay::Delay;
pub(crate) use duplicates::{keep_first_two, keep_last_records, keep_last_requests, merge_by_key};
pub(crate) use error::{RequestError, loggable_client_id};
pub(crate) use failure_log::{FailureLog, Repetition};
pub(crate) use frame::{InvalidFrame, peek_api_key};
pub(crate) use gate::{ClusterAccess, ClusterGate, Gate, OpenGate};
pub(crate) use handler_outcome::{DeferredResponses, HandlerOutcome, log_when_complete};
pub(crate) use listing::{EntryBudget, INLINE_ENTRIES_MAX, Listing};
pub(crate) use request_log::LoggedRequest;
pub(crate) use response_buffer::{RecordsSlot, ReplyTo, ResponseBuffer};
pub(crate) use slow_log::{SlowRequest, SlowRequestLog};
pub(crate) use token_access::TokenAccess;
