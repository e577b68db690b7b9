//! Compares the source's current topics with those of the mirror, and looks up offsets.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use klamm_client::{Client, ClientError, IsolationLevel, LeaderCache, ListedOffsets, Target, requests};
use klamm_mirror::Definition;
use klamm_mirror::status::{Finding, FindingKind, TopicStatus};
use klamm_mirror::sync::is_internal_topic;
use klamm_protocol::messages::MetadataResponse;
use klamm_types::{ErrorCode, TopicPartition};

use super::destination::{Observation, check_has_topics};
use super::{OperationError, Result, Selection};

pub(super) struct SourceTopics {
    pub(super) leaders: LeaderCache,
    /// The topics that match both the mirror's filter and the selection.
    pub(super) matching: BTreeSet<String>,
}

/// The result of one offset lookup for many partitions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Offsets(BTreeMap<TopicPartition, Result<i64, ErrorCode>>);

impl SourceTopics {
    /// Reads metadata on which all of the source's brokers agree. A deposed leader that is disconnected from its cluster
    /// serves old metadata and old end offsets without an error, and a source's read permissions allow no other proof.
    pub(super) async fn read(source: &Client, definition: &Definition, selection: &Selection) -> Result<Self> {
        let mut retry = source.retry();
        loop {
            let response = Box::pin(source.metadata(None)).await.map_err(OperationError::Source)?;
            let topics = Self::parse(&response, definition, selection)?;
            let brokers = response.brokers.iter().map(|broker| broker.node_id);
            let confirmations =
                join_all(brokers.map(|broker| topics.confirm(source, broker, definition, selection))).await;
            match confirmations.into_iter().find_map(Result::err) {
                Some(error) => retry.backoff_after(error).await.map_err(OperationError::Source)?,
                None => return Ok(topics),
            }
        }
    }

    async fn confirm(
        &self,
        source: &Client,
        broker: i32,
        definition: &Definition,
        selection: &Selection,
    ) -> Result<(), ClientError> {
        let request = requests::metadata(None::<[&str; 0]>, false);
        let response = Box::pin(source.send_once(Target::Node(broker), &request)).await?;
        if Self::parse(&response, definition, selection).is_ok_and(|other| other.identities().eq(self.identities())) {
            return Ok(());
        }
        Err(ClientError::Code {
            code: ErrorCode::LEADER_NOT_AVAILABLE,
            message: Some(format!(
                "broker {broker} disagrees with another about topics or leaders; check the source's health"
            )),
        })
    }

    /// Returns the name, the ID and the leaders with their epochs of each matching topic.
    fn identities(&self) -> impl Iterator<Item = impl PartialEq> {
        self.matching
            .iter()
            .map(|name| (name, self.leaders.topic(name).map(|topic| (topic.id, &topic.leaders))))
    }

    fn parse(response: &MetadataResponse, definition: &Definition, selection: &Selection) -> Result<Self> {
        let found = response.cluster_id.as_deref().unwrap_or("none");
        let expected = &definition.source_cluster_id;
        if found != expected {
            return Err(OperationError::Rejected(format!(
                "the source has the cluster ID {found} instead of {expected}; check its address"
            )));
        }
        let filter = definition.topics.compile().map_err(OperationError::Rejected)?;
        let mut matching = BTreeSet::new();
        for name in response
            .topics
            .iter()
            .filter(|topic| !topic.is_internal)
            .filter_map(|topic| topic.name.as_ref())
        {
            if !is_internal_topic(name)
                && filter.matches(name).map_err(OperationError::Rejected)?
                && selection.contains(name)?
            {
                matching.insert(name.clone());
            }
        }
        let mut leaders = LeaderCache::default();
        leaders.update(response);
        Ok(Self { leaders, matching })
    }

    /// Reports the matching topics that have no copy, or that the mirror has no topic at all.
    pub(super) fn find_missing(&self, observation: &Observation) -> Vec<Finding> {
        if self.matching.is_empty() {
            return Vec::from_iter(check_has_topics(&observation.state, &observation.status.mirror));
        }
        let existing = observation.status.topics.iter().map(|topic| &topic.entry);
        let finished = observation.deleted.iter().filter(|entry| entry.state.is_stopped());
        let finished = finished.chain(observation.state.former_topics_of(observation.status.mirror.id));
        let copied: BTreeSet<&str> = existing.chain(finished).map(|entry| entry.name.as_str()).collect();
        let message = "the source's topic has no copy; if it is new, repeat the command in a few seconds; otherwise check klamm \
                       mirror status, copy a deleted topic again with resume and --topics, or run update --exclude-topics";
        let missing = self.matching.iter().filter(|name| !copied.contains(name.as_str()));
        missing
            .map(|name| Finding::new(FindingKind::MissingTopic, message).for_topic(name))
            .collect()
    }

    /// Returns the partitions of `topic` that only the source has.
    pub(super) fn find_added_partitions(&self, topic: &TopicStatus) -> Vec<TopicPartition> {
        let name = &topic.entry.name;
        let count = self.leaders.topic(name).map_or(0, |found| found.leaders.len());
        let added = (0_i32..).take(count).skip(topic.partitions.len());
        added.map(|index| TopicPartition::new(name, index)).collect()
    }

    /// Checks that the source still has the same topic, with as many partitions as the copy.
    pub(super) fn check_topic(&self, topic: &TopicStatus) -> Option<Finding> {
        let entry = &topic.entry;
        let copied = topic.partitions.len();
        let finding = match self.leaders.topic(&entry.name) {
            None => Finding::new(
                FindingKind::Source,
                "the source has deleted the topic or denies Describe on it; only failover works without it",
            ),
            Some(found) if !found.error.is_none() => Finding::new(
                FindingKind::Unknown,
                format!("cannot describe the source's topic: {}", found.error),
            ),
            Some(found) if !found.id.is_zero() && entry.source_topic_id.is_some_and(|id| id != found.id) => {
                Finding::new(
                    FindingKind::Failure,
                    "the source has re-created the topic; run failover to make the old copy writable",
                )
            }
            Some(found) if found.leaders.len() != copied => {
                let message = format!(
                    "the partition count is {} on the source, and {copied} in the mirror",
                    found.leaders.len()
                );
                Finding::new(FindingKind::MissingTopic, message)
            }
            Some(_) => return None,
        };
        Some(finding.for_topic(&entry.name))
    }
}

impl Offsets {
    pub(super) async fn list(
        client: &Client,
        partitions: &[TopicPartition],
        timestamp: i64,
        isolation: IsolationLevel,
    ) -> Result<Self, ClientError> {
        let queries = partitions
            .iter()
            .map(|partition| (partition.clone(), timestamp))
            .collect();
        let listed = Box::pin(client.list_available_offsets(&queries, isolation)).await?;
        Ok(Self::new(listed))
    }

    /// Lists the log end offsets, which include the `acks=1` records that no consumer can read yet.
    pub(super) async fn list_log_ends(source: &Client, partitions: &[TopicPartition]) -> Result<Self> {
        Box::pin(source.list_log_end_offsets(partitions))
            .await
            .map(Self::new)
            .map_err(OperationError::Source)
    }

    fn new(listed: ListedOffsets) -> Self {
        Self(
            listed
                .into_iter()
                .map(|(partition, result)| (partition, result.map(|found| found.offset)))
                .collect(),
        )
    }

    pub(super) fn is_absent(&self, partition: &TopicPartition) -> bool {
        self.has_error(partition, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)
    }

    pub(super) fn has_error(&self, partition: &TopicPartition, code: ErrorCode) -> bool {
        self.0.get(partition) == Some(&Err(code))
    }

    /// Returns a partition's offset. `cluster` names the queried cluster in the error.
    pub(super) fn get(&self, partition: &TopicPartition, cluster: &str) -> Result<i64, Finding> {
        let result = self
            .0
            .get(partition)
            .copied()
            .unwrap_or(Err(ErrorCode::REQUEST_TIMED_OUT));
        result.map_err(|code| {
            Finding::new(
                FindingKind::Unknown,
                format!("cannot list the offsets on the {cluster}: {code}"),
            )
        })
    }
}

pub(super) fn partitions_of<'a>(topics: impl IntoIterator<Item = &'a TopicStatus>) -> Vec<TopicPartition> {
    let mut partitions = Vec::new();
    for topic in topics {
        partitions.extend(
            topic
                .partitions
                .iter()
                .map(|status| TopicPartition::new(&topic.entry.name, status.partition)),
        );
    }
    partitions
}
