//! Handlers' access to authorized topics and their partitions.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use klamm_io::Blocking;
use klamm_log::{FileRegion, LogError};
use klamm_protocol::messages::create_topics_request::CreatableTopic;
use klamm_replica::{FetchClock, FetchDecision, Partition, PartitionError, ReadRequest, ReplicaFetch};
use klamm_types::{BrokerEpoch, ErrorCode, NodeId, Offset, PartitionId, Uuid};

use super::Session;
use super::resources::Resources;
use crate::authorization::{Operation, Resource};
use crate::usage::Counts;

/// A topic on which the client is authorized for the requested operation. Existence is checked on partition lookup.
#[derive(Clone, Copy)]
pub(crate) struct Topic<'a> {
    resources: &'a Resources,
    name: Name<'a>,
}

/// Why a Streams application's internal topics are not being created.
pub(crate) enum InternalTopicError {
    /// The client may not create these topics.
    Denied(Vec<String>),
    /// Creating these topics failed recently, with these errors.
    Failed(Vec<(String, String)>),
}

/// How the request identifies the topic.
#[derive(Clone, Copy)]
enum Name<'a> {
    Name(&'a str),
    Id(Uuid),
}

impl<'a> Session<'a> {
    pub(crate) fn topic<'t>(&'t self, name: &'t str, operation: Operation) -> Result<Topic<'t>, ErrorCode> {
        self.check(operation, Resource::Topic(name))?;
        Ok(self.resources().open(Name::Name(name)))
    }

    pub(crate) fn topic_with_id(&self, id: Uuid, operation: Operation) -> Result<Topic<'a>, ErrorCode> {
        // Skip the metadata lookup for unrestricted clients, because the lookup only supplies the topic name for
        // authorization.
        if !self.call.client.access.is_unrestricted() {
            self.metadata().topic_with_id(id, operation)?;
        }
        Ok(self.resources().open(Name::Id(id)))
    }

    /// Like [`Session::topic`], but ClusterAction also suffices, because brokers replicate all topics.
    pub(crate) fn topic_or_replicated<'t>(
        &'t self,
        name: &'t str,
        operation: Operation,
    ) -> Result<Topic<'t>, ErrorCode> {
        if self.allows(Operation::ClusterAction, Resource::Cluster) {
            Ok(self.resources().open(Name::Name(name)))
        } else {
            self.topic(name, operation)
        }
    }

    /// Opens a topic for a follower. Requires ClusterAction, because any consumer could otherwise report replica progress
    /// (CVE-2018-1288).
    pub(crate) fn replicated_topic<'t>(&'t self, name: &'t str) -> Result<Topic<'t>, ErrorCode> {
        self.check_follower()?;
        Ok(self.resources().open(Name::Name(name)))
    }

    /// Like [`Session::replicated_topic`], but identifies the topic by its ID.
    pub(crate) fn replicated_topic_with_id(&self, id: Uuid) -> Result<Topic<'a>, ErrorCode> {
        self.check_follower()?;
        Ok(self.resources().open(Name::Id(id)))
    }

    /// Requires ClusterAction, but reports a denial as a topic authorization error.
    fn check_follower(&self) -> Result<(), ErrorCode> {
        let may_replicate = self.check(Operation::ClusterAction, Resource::Cluster);
        may_replicate.map_err(|_| ErrorCode::TOPIC_AUTHORIZATION_FAILED)
    }

    /// Returns the function that reports a follower's fetch position to a partition's leader.
    pub(crate) fn follower_fetch_recorder(
        &self,
        clock: Option<&FetchClock>,
    ) -> impl Fn(&Partition, ReplicaFetch, &ReadRequest) -> Result<FetchDecision, PartitionError> {
        self.resources().replicas.isr().fetch_recorder(clock)
    }

    /// Reports the arrival of a follower's fetch request, which may wait for up to `max_wait`.
    pub(crate) fn record_follower_request(
        &self,
        replica: NodeId,
        epoch: BrokerEpoch,
        max_wait: Duration,
        clock: Option<&FetchClock>,
    ) {
        if self.call.client.runs_klamm() && self.allows(Operation::ClusterAction, Resource::Cluster) {
            self.resources()
                .replicas
                .isr()
                .record_klamm_follower(replica, epoch, max_wait, clock);
        }
    }

    /// Counts a partition in a response to a consumer or a follower.
    pub(crate) fn record_read(&self, partition: &Partition, bytes: u32, has_failed: bool, is_follower: bool) {
        if !is_follower {
            partition.traffic().count_out(bytes.into());
            let counts = Counts {
                requests: 1,
                bytes_out: bytes.into(),
                errors: has_failed.into(),
                ..Counts::default()
            };
            self.call.client.count_for_topic(partition, &counts);
        } else if bytes > 0 {
            self.resources()
                .replicas
                .isr()
                .record_replicated_bytes(partition, bytes.into());
        }
    }

    /// Starts creating the valid topics that the client may create, and returns the error code to respond with for each.
    pub(crate) fn create_topics(&self, names: &[String]) -> Vec<ErrorCode> {
        let metadata = self.metadata();
        let may_create = |name: &String| metadata.check_topic(Operation::Create, name);
        let checked: Vec<Result<(), ErrorCode>> = names.iter().map(may_create).collect();
        let allowed = names.iter().zip(&checked).filter(|(_, checked)| checked.is_ok());
        let allowed: Vec<String> = allowed.map(|(name, _)| name.clone()).collect();
        let creation = &self.resources().topic_creation;
        let mut codes = creation.create(&allowed, Some(self.call)).into_iter();
        let to_code = |checked: Result<(), ErrorCode>| checked.err().or_else(|| codes.next());
        checked.into_iter().filter_map(to_code).collect()
    }

    /// Starts creating a Streams application's internal topics if the client is authorized to create all of them. After a
    /// failure, creation is not retried until `retry_after` has elapsed.
    pub(crate) fn create_internal_topics(
        &self,
        topics: Vec<CreatableTopic>,
        retry_after: Duration,
    ) -> Result<(), InternalTopicError> {
        let may_create_all = self.allows(Operation::Create, Resource::Cluster);
        let is_denied = |name: &str| !may_create_all && !self.allows(Operation::Create, Resource::Topic(name));
        let names = topics.iter().map(|topic| topic.name.as_str());
        let denied: Vec<String> = names.filter(|name| is_denied(name)).map(str::to_owned).collect();
        if !denied.is_empty() {
            return Err(InternalTopicError::Denied(denied));
        }
        let creation = &self.resources().topic_creation;
        let failures = creation.create_internal(topics, self.call, retry_after);
        if failures.is_empty() {
            Ok(())
        } else {
            Err(InternalTopicError::Failed(failures))
        }
    }
}

impl Topic<'_> {
    /// Returns a partition that this broker hosts, or the error code for the client.
    pub(crate) fn partition(&self, partition: PartitionId) -> Result<Arc<Partition>, ErrorCode> {
        let replicas = &self.resources.replicas;
        let replica = match self.name {
            Name::Name(name) => replicas.partition_by_name(name, partition),
            Name::Id(id) => replicas.partition_by_id(id, partition),
        };
        replica.ok_or_else(|| self.missing_partition_error(partition))
    }

    #[cold]
    fn missing_partition_error(&self, partition: PartitionId) -> ErrorCode {
        let newest = self.resources.metadata.newest();
        let topics = &newest.image.topics;
        let (image, unknown) = match self.name {
            Name::Name(name) => (topics.get_by_name(name), ErrorCode::UNKNOWN_TOPIC_OR_PARTITION),
            Name::Id(id) => (topics.get(id), ErrorCode::UNKNOWN_TOPIC_ID),
        };
        match image {
            None => unknown,
            Some(topic) if topic.partition(partition).is_some() => ErrorCode::NOT_LEADER_OR_FOLLOWER,
            Some(_) => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
        }
    }
}

impl Resources {
    fn open<'a>(&'a self, name: Name<'a>) -> Topic<'a> {
        Topic { resources: self, name }
    }

    /// Returns the number of topic creations in flight, and the maximum.
    pub(crate) fn topic_creations(&self) -> (usize, usize) {
        self.topic_creation.in_flight()
    }

    /// Reports a log error. After a disk failure, the affected partition or log directory is taken offline.
    pub(crate) fn report_log_error(&self, partition: &Partition, error: &LogError) {
        self.replicas.log_failed(partition, error);
    }

    /// Takes a log directory offline, with all its partitions.
    pub(crate) fn fail_directory(&self, directory: Uuid, reason: &str) {
        self.replicas.fail_directory(directory, reason);
    }

    /// Verifies records read from disk before they are sent.
    pub(crate) fn check_region(
        &self,
        blocking: Blocking,
        partition: &Partition,
        region: &mut FileRegion,
    ) -> Result<(), PartitionError> {
        self.replicas.check_region(blocking, partition, region)
    }

    /// Returns how long a ListOffsets request without a timeout of its own waits for remote storage.
    pub(crate) fn remote_list_offsets_timeout(&self) -> std::time::Duration {
        let key = klamm_config::keys::REMOTE_LIST_OFFSETS_REQUEST_TIMEOUT_MS;
        self.replicas.config().duration(key)
    }

    /// Returns the lowest log start offset among the live replicas.
    pub(crate) fn low_watermark(&self, partition: &Partition) -> Result<Offset, PartitionError> {
        self.replicas.isr().low_watermark(partition)
    }

    /// Checkpoints the log start offsets in `directories`, so that deletions survive a crash. Returns those that lacked disk
    /// space.
    pub(crate) async fn checkpoint_log_starts(&self, directories: BTreeSet<Uuid>) -> BTreeSet<Uuid> {
        self.replicas.checkpoint_log_starts_in(directories).await
    }
}
