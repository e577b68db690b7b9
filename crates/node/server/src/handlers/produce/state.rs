//! The state that the stages of Produce pass on: the request, and each of its partitions.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use klamm_io::Monotonic;
use klamm_io::metrics::GaugeGuard;
use klamm_log::VerificationGuard;
use klamm_protocol::ApiKey;
use klamm_protocol::messages::produce_response::{BatchIndexAndErrorMessage, PartitionProduceResponse};
use klamm_records::BatchHeader;
use klamm_records::validate::CheckedBatch;
use klamm_replica::{ParkGuard, Partition};
use klamm_types::{LeaderEpoch, Offset, Uuid};
use smallvec::SmallVec;

use crate::broker::Broker;
use crate::error_code::Failure;
use crate::request::{Call, Client, Delay, LoggedRequest, ReplyTo};

/// A Produce request that has no response yet.
pub(crate) struct PendingProduce {
    pub(super) broker: Arc<Broker>,
    /// The body of the request while it is being stored, and empty otherwise.
    pub(super) body: BytesMut,
    pub(super) body_bytes: usize,
    pub(super) client: Client,
    pub(super) to: ReplyTo,
    /// How many replicas must have the records; -1 for all that are in sync.
    pub(super) acks: i16,
    /// The start of the producer's timeout.
    pub(super) arrived: Monotonic,
    pub(super) timeout: Duration,
    /// The quota throttle time.
    pub(super) quota_throttle_ms: i32,
    /// The transactional ID, which is set only if the client is authorized to use it.
    pub(super) transactional_id: Option<Arc<str>>,
    pub(super) topics: SmallVec<RequestedTopic, 1>,
    /// The partitions of all topics, in the same order.
    pub(super) appends: Vec<PartitionAppend>,
    /// Counts the request in Kafka's purgatory metric while it waits for its commit.
    pub(super) waiting: Option<GaugeGuard>,
    pub(crate) logged: Option<Box<LoggedRequest>>,
    pub(super) delay: Option<Box<Delay>>,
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
    /// The position of the records in the request's body.
    pub(super) records: Range<usize>,
    pub(super) is_idempotent: bool,
    /// The result of the validation, until the append takes it.
    pub(super) checked: Option<klamm_log::Result<CheckedBatch>>,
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
#[derive(Debug)]
pub(super) struct PendingCommit {
    pub(super) is_acks_all: bool,
    pub(super) last_offset: Offset,
    pub(super) leader_epoch: LeaderEpoch,
    /// Present while the request waits at the partition.
    pub(super) parked: Option<ParkGuard>,
}

impl PendingProduce {
    /// Returns whether the producer learns that the request has failed if its connection closes.
    pub(crate) fn is_retried(&self) -> bool {
        self.acks != 0
    }

    /// Returns the time for which a quota or a slow disk mutes the connection after the response.
    pub(crate) fn throttle_ms(&self) -> i32 {
        let disk_ms = self.appends.iter().map(|append| append.throttle_ms).max().unwrap_or(0);
        i32::try_from(disk_ms).unwrap_or(i32::MAX).max(self.quota_throttle_ms)
    }

    /// Reconstructs the request's [`Call`], without a client ID.
    pub(super) fn call(&self) -> Call<'_> {
        Call {
            api: ApiKey::Produce,
            version: self.to.version,
            to: self.to,
            client: &self.client,
            client_id: None,
        }
    }
}

impl PartitionAppend {
    pub(super) fn new(index: i32, body: &[u8], records: Range<usize>, lookup: Result<Arc<Partition>, Failure>) -> Self {
        let header = BatchHeader::parse(&body[records.clone()]);
        let mut append = Self {
            partition: None,
            records,
            is_idempotent: matches!(header, Ok(Some(header)) if header.has_producer_id()),
            checked: None,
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

    pub(super) fn records<'a>(&self, body: &'a [u8]) -> &'a [u8] {
        &body[self.records.clone()]
    }

    /// Returns the records for a validation or an append, which change them in place.
    pub(super) fn records_mut<'a>(&self, body: &'a mut [u8]) -> &'a mut [u8] {
        &mut body[self.records.clone()]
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
