//! The state that the stages of Produce pass on: the requests that arrived together, and each of their partitions.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use klamm_io::Monotonic;
use klamm_log::VerificationGuard;
use klamm_protocol::ApiKey;
use klamm_protocol::messages::produce_response::{BatchIndexAndErrorMessage, PartitionProduceResponse};
use klamm_records::validate::CheckedBatch;
use klamm_replica::Partition;
use klamm_types::{LeaderEpoch, Offset, Uuid};

use crate::error_code::Failure;
use crate::request::{Call, Client, ReplyTo, RequestError};

/// A group of Produce requests that arrived together, tracked until the last response.
pub(super) struct RequestGroup {
    pub(super) client: Client,
    /// The start of the producer's timeout.
    pub(super) arrived: Monotonic,
    /// The requests without a response yet, in order.
    pub(super) requests: VecDeque<PendingRequest>,
    /// The partitions of all these requests, in the same order.
    pub(super) appends: VecDeque<PartitionAppend>,
    /// The error that closes the connection after the last response, if any.
    pub(super) end: Result<(), RequestError>,
}

pub(super) struct PendingRequest {
    pub(super) to: ReplyTo,
    pub(super) acks: i16,
    /// Whether every batch has a producer ID.
    pub(super) is_idempotent: bool,
    pub(super) timeout: Duration,
    /// The quota throttle time.
    pub(super) quota_throttle_ms: i32,
    /// The transactional ID, which is set only if the client is authorized to use it.
    pub(super) transactional_id: Option<Arc<str>>,
    pub(super) topics: Vec<RequestedTopic>,
}

/// A topic as the request names it.
pub(super) struct RequestedTopic {
    pub(super) name: String,
    pub(super) id: Uuid,
    pub(super) partitions_count: usize,
}

/// The state of one partition of a request, from append to response.
pub(super) struct PartitionAppend {
    /// The target partition, or `None` if the records were already rejected.
    pub(super) partition: Option<Arc<Partition>>,
    /// How many replicas must have the records; -1 for all that are in sync.
    pub(super) acks: i16,
    /// The appended records that are not yet committed.
    pub(super) pending_commit: Option<PendingCommit>,
    pub(super) reply: PartitionProduceResponse,
    /// The reason for the rejection, for the broker's log.
    pub(super) cause: Option<Box<str>>,
    pub(super) throttle_ms: u32,
    /// The verification guard, which is present if the records' transaction had to be verified with the coordinator.
    pub(super) verification: Option<VerificationGuard>,
}

/// An append that is not yet committed.
#[derive(Clone, Copy, Debug)]
pub(super) struct PendingCommit {
    pub(super) is_acks_all: bool,
    pub(super) last_offset: Offset,
    pub(super) leader_epoch: LeaderEpoch,
}

/// Records copied out of their request, with the validation result if they were already validated.
pub(super) type CopiedRecords = (Vec<u8>, Option<klamm_log::Result<CheckedBatch>>);

impl RequestGroup {
    /// Returns whether later requests may be appended before these have responses, none of which mutes or closes the connection.
    /// The producer must be idempotent, because a leader change makes it retry every request that waits for its commit.
    pub(super) fn allows_pipelining(&self) -> bool {
        self.end.is_ok()
            && self
                .requests
                .iter()
                .all(|request| request.acks == -1 && request.is_idempotent && request.quota_throttle_ms == 0)
            && self
                .appends
                .iter()
                .all(|append| append.throttle_ms == 0 && append.reply.error_code == 0)
    }
}

impl PendingRequest {
    pub(super) fn partitions_count(&self) -> usize {
        self.topics.iter().map(|topic| topic.partitions_count).sum()
    }

    /// Reconstructs the request's [`Call`], without a client ID.
    pub(super) fn call<'a>(&self, client: &'a Client) -> Call<'a> {
        Call {
            api: ApiKey::Produce,
            version: self.to.version,
            to: self.to,
            client,
            client_id: None,
        }
    }
}

impl PartitionAppend {
    pub(super) fn new(index: i32, acks: i16, lookup: Result<Arc<Partition>, Failure>) -> Self {
        let mut append = Self {
            partition: None,
            acks,
            pending_commit: None,
            reply: PartitionProduceResponse {
                index,
                ..Default::default()
            },
            cause: None,
            throttle_ms: 0,
            verification: None,
        };
        append.set_partition(lookup);
        append
    }

    /// Sets the target partition, or the error that rejects the records.
    pub(super) fn set_partition(&mut self, lookup: Result<Arc<Partition>, Failure>) {
        match lookup {
            Ok(partition) => {
                self.partition = Some(partition);
                self.cause = None;
                self.reply = PartitionProduceResponse {
                    index: self.reply.index,
                    ..Default::default()
                };
            }
            Err(failure) => {
                self.partition = None;
                self.reject(failure);
            }
        }
    }

    pub(super) fn reject(&mut self, failure: Failure) {
        self.cause = failure.cause;
        let record_errors = failure.record_errors.into_iter();
        self.reply = PartitionProduceResponse {
            index: self.reply.index,
            error_code: failure.code.0,
            base_offset: -1,
            log_append_time_ms: -1,
            log_start_offset: failure.log_start_offset.map_or(-1, |offset| offset.0),
            error_message: failure.message,
            record_errors: record_errors
                .map(|error| BatchIndexAndErrorMessage {
                    batch_index: error.batch_index,
                    batch_index_error_message: Some(error.message),
                    ..Default::default()
                })
                .collect(),
            ..Default::default()
        };
    }
}
