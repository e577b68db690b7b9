//! One partition of a fetch, from the request to the response.

use std::sync::Arc;

use klamm_log::FileRegion;
use klamm_replica::{Isolation, Partition, PartitionError, Read, ReadBudget};
use klamm_types::{ErrorCode, Offset};

use super::request::ReadOptions;
use crate::authorization::Operation;
use crate::error_code::{Failure, map_partition_error};
use crate::fetch_session::{PartitionRequest, ReportedState, Slot, Subscription, TopicRef};
use crate::session::Session;

#[derive(Debug)]
pub(super) struct PartitionFetch {
    pub(super) request: PartitionRequest,
    /// The slot in the session, or else the position in the request.
    pub(super) slot: Slot,
    /// The local partition, or `None` if the result is final without a read of its log.
    pub(super) partition: Option<Arc<Partition>>,
    /// The latest result. It is empty before the first read.
    pub(super) read: Result<Read, Failure>,
    /// The error of the latest read of the log.
    cause: Option<Box<PartitionError>>,
    pub(super) subscription: Option<Subscription>,
    /// Whether the partition changed while the fetch was waiting. Such a partition stays active in the session, because the
    /// next request must record a follower's position or redirect a consumer.
    pub(super) had_event: bool,
}

impl PartitionFetch {
    pub(super) fn new(slot: Slot, request: PartitionRequest, partition: Option<Arc<Partition>>) -> Self {
        Self {
            request,
            slot,
            partition,
            read: Ok(Read::default()),
            cause: None,
            subscription: None,
            had_event: false,
        }
    }

    /// Sets a final result.
    pub(super) fn complete(&mut self, read: Result<Read, Failure>) {
        (self.read, self.partition, self.subscription) = (read, None, None);
    }

    /// Replaces the latest result, unless that is final.
    pub(super) fn read_log(&mut self, budget: &mut ReadBudget, options: ReadOptions) {
        let Some(partition) = &self.partition else { return };
        budget.release(self.read.as_ref().ok());
        match budget.read(partition, options.read_request(&self.request)) {
            Ok(read) => (self.read, self.cause) = (Ok(read), None),
            Err(error) => self.fail(error),
        }
    }

    pub(super) fn fail(&mut self, error: PartitionError) {
        (self.read, self.cause) = (Err(map_partition_error(&error)), Some(Box::new(error)));
    }

    /// Reports a failed read. Keeps the subscription only if the session can treat the partition as idle.
    pub(super) fn finish(&mut self, session: &Session<'_>, options: ReadOptions) {
        if !self.is_up_to_date(options.isolation) {
            self.subscription = None;
        }
        match (self.cause.as_deref(), &self.partition) {
            (Some(PartitionError::Log(error)), Some(partition)) => {
                session.broker.resources.report_log_error(partition, error);
            }
            (Some(PartitionError::NotLeader | PartitionError::Offline), _) => {
                // The partition may have been deleted while the fetch waited.
                let error = self.locate(session, options).err().filter(|code| is_unknown(*code));
                if let Some(code) = error {
                    self.read = Err(code.into());
                }
            }
            _ => {}
        }
    }

    pub(super) fn locate(&self, session: &Session<'_>, options: ReadOptions) -> Result<Arc<Partition>, ErrorCode> {
        let request = &self.request;
        let topic = match &request.topic {
            TopicRef::Name(name) if options.is_follower() => session.replicated_topic(name),
            TopicRef::Id(id) if options.is_follower() => session.replicated_topic_with_id(*id),
            TopicRef::Name(name) => session.topic(name, Operation::Read),
            TopicRef::Id(id) => session.topic_with_id(*id, Operation::Read),
        };
        let found = topic.and_then(|topic| topic.partition(request.partition));
        match (found, &request.name) {
            // The topic was deleted, and possibly recreated.
            (Err(ErrorCode::UNKNOWN_TOPIC_ID), Some(name)) => {
                let recreated = session.topic(name, Operation::Read)?.partition(request.partition);
                recreated.and(Err(ErrorCode::INCONSISTENT_TOPIC_ID))
            }
            (result, _) => result,
        }
    }

    pub(super) fn region(&self) -> Option<&FileRegion> {
        self.read.as_ref().ok().and_then(|read| read.region.as_ref())
    }

    /// Returns whether the records can be sent without waiting for the disk.
    pub(super) fn is_cached(&self) -> bool {
        self.region().is_none_or(FileRegion::is_ready)
    }

    /// Returns whether the partition does not exist in the cluster.
    pub(super) fn is_unknown(&self) -> bool {
        self.read.as_ref().is_err_and(|failure| is_unknown(failure.code))
    }

    /// Returns whether this result should complete the fetch immediately, even without records. An unknown partition does not,
    /// because a client that has not yet seen a topic deletion would fetch in a busy loop.
    pub(super) fn is_urgent(&self) -> bool {
        match &self.read {
            Ok(read) => read.preferred_replica.is_some() || read.diverging.is_some(),
            Err(_) => !self.is_unknown(),
        }
    }

    pub(super) fn reported(&self) -> ReportedState {
        let read = self.read.as_ref().ok();
        ReportedState {
            high_watermark: read.map_or(-1, |read| read.high_watermark.0),
            log_start_offset: read.map_or(-1, |read| read.log_start_offset.0),
            has_records: self.region().is_some(),
            is_error: read.is_none(),
            has_redirect_or_divergence: read.is_some() && self.is_urgent(),
        }
    }

    /// Returns whether the client has received all records that it may read, so that its next result can differ only after
    /// the partition changes.
    fn is_up_to_date(&self, isolation: Isolation) -> bool {
        let Ok(read) = &self.read else { return false };
        let offset = Offset(self.request.fetch_offset);
        let is_at_end = match isolation {
            Isolation::Replica => (self.subscription.as_ref()).is_some_and(|one| one.idle_fetch.is_some()),
            Isolation::ReadUncommitted => offset >= read.high_watermark,
            Isolation::ReadCommitted => offset >= read.last_stable_offset,
        };
        is_at_end && !self.had_event && read.region.is_none() && read.diverging.is_none()
    }
}

pub(super) fn is_unknown(error: ErrorCode) -> bool {
    matches!(
        error,
        ErrorCode::UNKNOWN_TOPIC_OR_PARTITION | ErrorCode::UNKNOWN_TOPIC_ID
    )
}
