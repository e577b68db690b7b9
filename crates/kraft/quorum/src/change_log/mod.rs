//! Logs one line for each committed metadata change.
//!
//! The records that a node replays at startup or receives in a snapshot produce only a summary. The records of a new topic
//! produce one line together. Every [`Category`] has its own rate limit, so that the partition changes of a failover cannot
//! hide the deletion of a topic. A line above the limit is logged at DEBUG or counted.

mod line;
mod messages;
#[cfg(test)]
mod tests;

use std::time::Duration;

use klamm_io::Monotonic;
use klamm_metadata::{ConfigResource, LeaderRecoveryState, MetadataImage, ResourceType};
use klamm_protocol::MetadataRecord;
use klamm_protocol::messages::{PartitionChangeRecord, PartitionRecord};
use klamm_types::{NodeId, Offset, PartitionId, Uuid};
use tracing::Level;

use self::line::{Line, Logger};

/// Converts a node's committed metadata records into log lines.
#[derive(Debug)]
pub struct ChangeLog {
    node: NodeId,
    /// Whether to log the changes of partitions that have no replica on this node.
    logs_all_partitions: bool,
    /// The topic whose new partitions the latest records describe.
    growing_topic: Option<GrowingTopic>,
    /// The lines of the current batch.
    lines: Vec<Line>,
    window_start: Monotonic,
    /// The usage of the rate limits in the current window, indexed by [`Category`].
    usage: [Usage; Category::ALL.len()],
}

/// A topic that is being created or expanded.
#[derive(Debug)]
struct GrowingTopic {
    id: Uuid,
    name: String,
    /// The previous partition count, or `None` for a new topic.
    partitions_before: Option<usize>,
    partitions_added: usize,
    replication_factor: usize,
    settings: Vec<String>,
}

/// A kind of change with its own rate limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Category {
    UncleanElection,
    LeaderChange,
    ReplicaChange,
    Other,
}

#[derive(Clone, Copy, Debug, Default)]
struct Usage {
    logged: usize,
    omitted: usize,
}

impl ChangeLog {
    /// Creates the change log of a node. A controller logs the changes of all partitions, and a broker only of its own.
    pub fn new(node: NodeId, is_controller: bool) -> Self {
        Self {
            node,
            logs_all_partitions: is_controller,
            growing_topic: None,
            lines: Vec::new(),
            window_start: Monotonic::default(),
            usage: Default::default(),
        }
    }

    /// Prepares the line for a record. `image` is the metadata before the record is applied.
    pub(crate) fn add(&mut self, record: &MetadataRecord, image: &MetadataImage) {
        if self.growing_topic.as_mut().is_some_and(|topic| topic.absorb(record)) {
            return;
        }
        self.finish_topic();
        match record {
            MetadataRecord::Topic(topic) => {
                self.growing_topic = Some(GrowingTopic::new(topic.topic_id, &topic.name, None))
            }
            MetadataRecord::Partition(partition) => self.growing_topic = GrowingTopic::expanded(partition, image),
            MetadataRecord::PartitionChange(change) => self.add_partition_change(change, image),
            _ => {
                if let Some((logger, text)) = messages::describe(record, image) {
                    self.push(Category::Other, logger, || text);
                }
            }
        }
    }

    /// Writes the lines of the records that were added since the last call.
    pub(crate) fn write_batch(&mut self, now: Monotonic) {
        self.take_lines(now).iter().for_each(Line::write);
    }

    /// Writes a summary of metadata that was loaded as a whole, and the dynamic configs that apply to this node.
    pub(crate) fn write_summary(&self, image: &MetadataImage, last_offset: Offset) {
        self.summary(image, last_offset).iter().for_each(Line::write);
    }

    fn summary(&self, image: &MetadataImage, last_offset: Offset) -> Vec<Line> {
        let line = |logger, text| Line {
            logger,
            level: Level::INFO,
            text,
        };
        let text = format!(
            "Loaded the metadata up to offset {last_offset}: metadata.version {}, {} broker(s), {} topic(s), {} partition(s), {} ACL(s)",
            image
                .features
                .metadata_version
                .map_or("unset", |version| version.name()),
            image.cluster.brokers.len(),
            image.topics.by_id.len(),
            image.topics.partitions_count(),
            image.acls.len()
        );
        let mut lines = vec![line(Logger::Loader, text)];
        for resource in [ConfigResource::default_broker(), ConfigResource::broker(self.node)] {
            let name = messages::resource_name(&resource);
            let configs = image.configs.for_resource(&resource);
            for (key, value) in configs.filter(|(key, _)| !key.starts_with(klamm_config::keys::MIRROR_STATE_PREFIX)) {
                let setting = messages::setting(resource.kind, key, value);
                lines.push(line(Logger::Configs, format!("Dynamic setting for {name}: {setting}")));
            }
        }
        lines
    }

    fn take_lines(&mut self, now: Monotonic) -> Vec<Line> {
        self.finish_topic();
        if now.since(self.window_start) >= WINDOW {
            self.window_start = now;
            let usage = std::mem::take(&mut self.usage);
            let reports = Category::ALL
                .into_iter()
                .zip(usage)
                .filter(|(_, usage)| usage.omitted > 0);
            self.lines
                .extend(reports.map(|(category, usage)| category.omission_report(usage.omitted)));
        }
        std::mem::take(&mut self.lines)
    }

    fn add_partition_change(&mut self, record: &PartitionChangeRecord, image: &MetadataImage) {
        let Some(topic) = image.topics.get(record.topic_id) else {
            return;
        };
        let Some(before) = topic.partition(PartitionId(record.partition_id)) else {
            return;
        };
        let is_new_replica = record
            .replicas
            .as_ref()
            .is_some_and(|replicas| replicas.contains(&self.node.0));
        if !self.logs_all_partitions && !is_new_replica && !before.replicas.contains(&self.node) {
            return;
        }
        // A record repeats the recovery state only if the state changes, so a second unclean election does not contain it.
        let leader = NodeId(record.leader);
        let is_in_sync = leader == NodeId::NONE || before.isr.contains(&leader) || before.elr.contains(&leader);
        // A single replica reports its recovery only with its next ISR change, which can also complete a reassignment.
        let is_still_recovering = before.leader_recovery_state == LeaderRecoveryState::Recovering
            && record.leader_recovery_state != LeaderRecoveryState::Recovered.value();
        let is_unclean = record.leader_recovery_state == LeaderRecoveryState::Recovering.value()
            || (is_still_recovering && !is_in_sync);
        let (category, verb) = if record.leader == LEADER_UNCHANGED || leader == before.leader {
            (Category::ReplicaChange, "Changed partition")
        } else if is_unclean && leader != NodeId::NONE {
            (
                Category::UncleanElection,
                "Unclean leader election, which may lose records, for partition",
            )
        } else {
            (Category::LeaderChange, "Changed the leader of partition")
        };
        self.push(category, Logger::Partitions, || {
            let change = before
                .merge(record)
                .map(|after| messages::partition_change(before, &after));
            format!(
                "{verb} {}-{}: {}",
                topic.name,
                record.partition_id,
                change.unwrap_or_default()
            )
        });
    }

    fn finish_topic(&mut self) {
        if let Some(topic) = self.growing_topic.take() {
            self.push(Category::Other, Logger::Topics, || topic.message());
        }
    }

    /// Adds a line if the rate limit or the log level allows it. `text` is called only in that case.
    fn push(&mut self, category: Category, logger: Logger, text: impl FnOnce() -> String) {
        let usage = &mut self.usage[category as usize];
        let level = if usage.logged < category.lines_max() {
            usage.logged += 1;
            category.level()
        } else if logger.is_debug_enabled() {
            Level::DEBUG
        } else {
            usage.omitted += 1;
            return;
        };
        self.lines.push(Line {
            logger,
            level,
            text: text(),
        });
    }
}

impl GrowingTopic {
    fn new(id: Uuid, name: &str, partitions_before: Option<usize>) -> Self {
        Self {
            id,
            name: name.to_owned(),
            partitions_before,
            partitions_added: 0,
            replication_factor: 0,
            settings: Vec::new(),
        }
    }

    /// Starts the description of an existing topic with its first additional partition.
    fn expanded(record: &PartitionRecord, image: &MetadataImage) -> Option<Self> {
        let topic = image.topics.get(record.topic_id)?;
        Some(Self {
            partitions_added: 1,
            ..Self::new(topic.id, topic.name.as_str(), Some(topic.partitions.len()))
        })
    }

    /// Adds a record to the description. Returns `false` if the record is not a part of this creation or expansion.
    fn absorb(&mut self, record: &MetadataRecord) -> bool {
        // The configuration of a new topic precedes its partitions.
        let accepts_settings = self.partitions_added == 0;
        match record {
            MetadataRecord::Partition(partition) if partition.topic_id == self.id => {
                self.partitions_added += 1;
                self.replication_factor = partition.replicas.len();
                true
            }
            MetadataRecord::Config(config)
                if accepts_settings
                    && config.resource_type == ResourceType::Topic.id()
                    && config.resource_name == self.name =>
            {
                let value = config.value.as_deref().unwrap_or_default();
                self.settings
                    .push(messages::setting(ResourceType::Topic, &config.name, value));
                true
            }
            MetadataRecord::ClearElr(clear) => accepts_settings && clear.topic_name == self.name,
            _ => false,
        }
    }

    fn message(&self) -> String {
        let name = &self.name;
        let id = self.id;
        let added = self.partitions_added;
        match self.partitions_before {
            Some(before) => format!("Expanded topic {name} from {before} to {} partitions", before + added),
            None => format!(
                "Created topic {name} with ID {id}, {added} partition(s), replication factor {} and configuration {}",
                self.replication_factor,
                messages::list(&self.settings)
            ),
        }
    }
}

impl Category {
    const ALL: [Self; 4] = [
        Self::UncleanElection,
        Self::LeaderChange,
        Self::ReplicaChange,
        Self::Other,
    ];

    /// Returns the maximum number of lines per [`WINDOW`].
    fn lines_max(self) -> usize {
        match self {
            Self::UncleanElection | Self::LeaderChange | Self::ReplicaChange => 1_000,
            // One request of a client writes at most this many records.
            Self::Other => 10_000,
        }
    }

    fn level(self) -> Level {
        if self == Self::UncleanElection {
            Level::WARN
        } else {
            Level::INFO
        }
    }

    fn omission_report(self, omitted: usize) -> Line {
        let (logger, changes, remedy) = match self {
            Self::UncleanElection => (Logger::Partitions, "unclean leader elections", "state.change.logger"),
            Self::LeaderChange => (Logger::Partitions, "leader changes", "state.change.logger"),
            Self::ReplicaChange => (Logger::Partitions, "ISR and replica changes", "state.change.logger"),
            Self::Other => (Logger::Loader, "metadata changes", "org.apache.kafka.controller"),
        };
        Line {
            logger,
            level: self.level(),
            text: format!(
                "{omitted} more {changes} were not logged because of the rate limit; set {remedy} to DEBUG to log all"
            ),
        }
    }
}

/// The period of the rate limits.
const WINDOW: Duration = Duration::from_secs(10);
/// The value of `PartitionChangeRecord::leader` in a record that keeps the leader.
const LEADER_UNCHANGED: i32 = -2;
