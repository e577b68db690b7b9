//! The state that the steps of one sync round share: the stored state, the topics of both clusters, and the findings.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::Arc;

use klamm_channels::{Cluster, no_error};
use klamm_client::{Client, ClientError, LeaderCheck, requests};
use klamm_mirror::status::Check;
use klamm_mirror::sync::{SyncFinding, SyncFindingKind, SyncOutcome};
use klamm_mirror::{HISTORY_TOPIC, History, Mirror, Record, StoredState, TopicEntry, TopicState};
use klamm_protocol::Request;
use klamm_protocol::messages::MetadataResponse;
use klamm_types::{ErrorCode, Uuid};

use super::lease::LeaseView;
use crate::store::{HistoryReader, Store, is_overtaken};

pub(super) struct Round<'a> {
    pub(super) store: &'a Store,
    pub(super) mirror: &'a Mirror,
    pub(super) role: Role<'a>,
    pub(super) state: Arc<StoredState>,
    pub(super) local: Listing,
    /// The source's topics. The listing is empty until [`Self::list_source`] succeeds, so no topic follows the source.
    pub(super) source: Listing,
    pub(super) outcome: SyncOutcome,
    /// Whether topics or offsets have changed during the round, so that a command must check the result in another round.
    pub(super) has_changes: bool,
    /// Whether the sync of configs, offsets and ACLs only reports its findings.
    pub(super) is_dry_run: bool,
}

#[derive(Clone, Copy)]
pub(super) enum Role<'a> {
    LeaseHolder(&'a LeaseView),
    /// A command that syncs these topics, even while they are stopping.
    Command(&'a BTreeSet<String>),
}

#[derive(Default)]
pub(super) struct Listing {
    pub(super) cluster_id: String,
    pub(super) brokers: Vec<i32>,
    pub(super) topics: BTreeMap<String, ListedTopic>,
}

pub(super) struct ListedTopic {
    pub(super) id: Uuid,
    pub(super) is_internal: bool,
    /// The lowest replica count of a partition, because a reassignment adds replicas temporarily.
    pub(super) replicas: usize,
    /// The replica count of each partition.
    pub(super) replica_counts: BTreeMap<i32, usize>,
    /// The leader of each partition, or -1.
    pub(super) leaders: BTreeMap<i32, i32>,
}

pub(super) type SyncResult<T = ()> = Result<T, SyncFinding>;

impl<'a> Round<'a> {
    pub(super) fn new(store: &'a Store, mirror: &'a Mirror, role: Role<'a>) -> Self {
        Self {
            store,
            mirror,
            role,
            state: Arc::default(),
            local: Listing::default(),
            source: Listing::default(),
            outcome: SyncOutcome::default(),
            has_changes: false,
            is_dry_run: false,
        }
    }

    /// Reads the current state. Each step does this between its requests to the source, which can be slow, and its writes.
    pub(super) async fn reload_state(&mut self) -> SyncResult {
        let state = match self.role {
            Role::Command(_) => Box::pin(self.store.read()).await.map(|state| Some(Arc::new(state))),
            Role::LeaseHolder(lease) => Box::pin(lease.prove_current(self.store.cluster()))
                .await
                .map(|()| lease.state_if_held()),
        };
        let state = state.map_err(|error| local_error("read the mirror's state", &error))?;
        self.state =
            state.ok_or_else(|| SyncFindingKind::Broker.finding("the metadata sync is moving to another broker"))?;
        Ok(())
    }

    /// Reads the current state and the local topics.
    pub(super) async fn list_local(&mut self) -> SyncResult {
        self.reload_state().await?;
        let request = requests::metadata(None::<&[String]>, false);
        let response = self.store.cluster().send_any(&request, no_error).await;
        self.local = response.map_err(|error| local_error("list the topics", &error))?.into();
        Ok(())
    }

    pub(super) async fn list_source(&mut self, source: &Client) -> SyncResult {
        let response = Box::pin(source.metadata(None)).await;
        self.source = response
            .map_err(|error| source_error("list the topics", "Describe", &error))?
            .into();
        if self.source.brokers.is_empty() {
            return Err(SyncFindingKind::Source.finding("the source lists no broker"));
        }
        Ok(())
    }

    /// Returns the entry of an existing local topic that belongs to this mirror.
    pub(super) fn entry(&self, topic: &str) -> Option<&TopicEntry> {
        let entry = self.state.topic(self.local.topics.get(topic)?.id).entry()?;
        (entry.mirror == self.mirror.id).then_some(entry)
    }

    /// Returns whether this round copies a topic's metadata. A re-created source topic is unrelated to the copy.
    pub(super) fn follows(&self, topic: &str) -> bool {
        self.entry(topic)
            .zip(self.source.topics.get(topic))
            .is_some_and(|(entry, source)| {
                let is_selected = match self.role {
                    Role::LeaseHolder(_) => entry.state == TopicState::Mirroring,
                    Role::Command(topics) => topics.contains(topic) && !entry.state.is_stopped(),
                };
                is_selected && entry.source_topic_id.is_none_or(|id| id == source.id)
            })
    }

    pub(super) fn followed_topics(&self) -> BTreeSet<String> {
        self.local
            .topics
            .keys()
            .filter(|topic| self.follows(topic))
            .cloned()
            .collect()
    }

    pub(super) async fn read_history<'h>(&self, reader: &'h mut HistoryReader) -> SyncResult<&'h History> {
        reader
            .catch_up(self.store)
            .await
            .map_err(|error| local_error(format!("load {HISTORY_TOPIC}"), &error))
    }

    pub(super) async fn append_history(&self, records: &[Record]) -> SyncResult {
        self.store
            .append(records)
            .await
            .map_err(|error| local_error("record the synced metadata", &error))
    }

    /// Reports a difference that the sync cannot repair. It leaves a promotion unproven, and is a note in the mirror's status.
    pub(super) fn add_difference(&mut self, check: Check, finding: SyncFinding) {
        match self.role {
            Role::Command(_) => self.outcome.differences.push((check, finding)),
            Role::LeaseHolder(_) => self.outcome.notes.push(finding),
        }
    }

    /// Adds an error to the round's problems.
    pub(super) fn report<T>(&mut self, result: SyncResult<T>) -> Option<T> {
        result.map_err(|problem| self.outcome.problems.push(problem)).ok()
    }
}

impl ListedTopic {
    /// Returns a partition that has fewer replicas than in `source`.
    pub(super) fn find_less_replicated(&self, source: &Self) -> Option<i32> {
        self.replica_counts
            .iter()
            .find_map(|(partition, count)| (count < source.replica_counts.get(partition)?).then_some(*partition))
    }
}

impl From<MetadataResponse> for Listing {
    fn from(response: MetadataResponse) -> Self {
        let topics = response.topics.into_iter().filter_map(|topic| {
            let leaders = topic
                .partitions
                .iter()
                .map(|partition| (partition.partition_index, partition.leader_id))
                .collect();
            Some((
                topic.name?,
                ListedTopic {
                    id: topic.topic_id,
                    is_internal: topic.is_internal,
                    replicas: topic
                        .partitions
                        .iter()
                        .map(|partition| partition.replica_nodes.len())
                        .min()
                        .unwrap_or(0),
                    replica_counts: topic
                        .partitions
                        .iter()
                        .map(|partition| (partition.partition_index, partition.replica_nodes.len()))
                        .collect(),
                    leaders,
                },
            ))
        });
        Self {
            cluster_id: response.cluster_id.unwrap_or_default(),
            brokers: response.brokers.iter().map(|broker| broker.node_id).collect(),
            topics: topics.collect(),
        }
    }
}

/// Sends a change to a current broker, without retries. The next round decides again whether the change is still right.
pub(super) async fn send_once<R: Request + Sync>(cluster: &Cluster, request: &R) -> Result<R::Response, ClientError> {
    let broker = Box::pin(cluster.prove_current(LeaderCheck::Lease)).await?;
    cluster.send(broker.id, request).await
}

/// Describes a failed request to the source, which requires `permission`.
pub(super) fn source_error(action: impl Display, permission: &str, error: &ClientError) -> SyncFinding {
    if is_denied(error) {
        SyncFindingKind::Permission.finding(format!(
            "cannot {action} at the source: access is denied; grant {permission} to the mirror's principal"
        ))
    } else {
        SyncFindingKind::Source.finding(format!("cannot {action} at the source: {error}"))
    }
}

pub(super) fn local_error(action: impl Display, error: &ClientError) -> SyncFinding {
    let kind = if is_denied(error) {
        SyncFindingKind::Permission
    } else if error.is_retriable() || is_overtaken(error) || matches!(error, ClientError::Timeout(_)) {
        SyncFindingKind::Broker
    } else {
        SyncFindingKind::Setting
    };
    kind.finding(format!("cannot {action} in this cluster: {error}"))
}

/// Converts the error of an invalid pattern or stored record.
pub(super) fn invalid(message: String) -> SyncFinding {
    SyncFindingKind::Setting.finding(message)
}

pub(super) fn is_denied(error: &ClientError) -> bool {
    matches!(
        error.code(),
        Some(
            ErrorCode::TOPIC_AUTHORIZATION_FAILED
                | ErrorCode::GROUP_AUTHORIZATION_FAILED
                | ErrorCode::CLUSTER_AUTHORIZATION_FAILED
        )
    )
}

/// Returns the error for a requested item that a response omits.
pub(super) fn omitted() -> ClientError {
    ClientError::Code {
        code: ErrorCode::UNKNOWN_SERVER_ERROR,
        message: Some("the response is incomplete".to_owned()),
    }
}

/// A topic and group name whose denial shows that ACLs may hide others from a listing.
pub(super) const PROBE_NAME: &str = "klamm-mirror-permission-check";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replica_counts_are_compared_per_partition() {
        let topic = |counts: [usize; 2]| ListedTopic {
            id: Uuid::default(),
            is_internal: false,
            replicas: counts[0],
            replica_counts: (0..).zip(counts).collect(),
            leaders: BTreeMap::new(),
        };
        for (local, expected) in [([1, 1], Some(1)), ([1, 2], None), ([3, 3], None)] {
            assert_eq!(topic(local).find_less_replicated(&topic([1, 2])), expected);
        }
    }
}
