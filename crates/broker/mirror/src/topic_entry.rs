//! The stored state of one mirrored topic, and its transitions.
//!
//! Kafka has no conditional write, so a transition adds an entry and the entry with the highest precedence applies. A
//! delayed or concurrent write therefore cannot undo a failover or a completed promotion.
//! Only a new generation mirrors a stopped topic again. Klamm nodes also reject a transition that another one has overtaken.

use klamm_types::{TopicName, Uuid};
use serde::{Deserialize, Serialize};

use crate::definition::MirrorId;
use crate::record::PartitionKey;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicEntry {
    pub mirror: MirrorId,
    pub name: TopicName,
    /// The ID of the local topic. The entry does not apply to a later topic with the same name.
    pub topic_id: Uuid,
    /// The ID of the source's topic, or `None` if the source has no topic IDs.
    pub source_topic_id: Option<Uuid>,
    /// Zero for a topic that the mirror created. Each reversal onto an existing topic starts a higher generation.
    pub generation: u32,
    pub state: TopicState,
    /// The number of state changes in this generation. A failed partition is retried when it increases.
    pub revision: u32,
    /// The value that replaces the write barrier `max.message.bytes=0` at cutover, or `None` for the broker default.
    pub max_message_bytes: Option<i32>,
    /// The number of changes to the fields that follow the source. It is separate so that they never undo a state change.
    pub sync_revision: u32,
}

/// The state that the operator has requested. A failure belongs to a partition, and is not stored here.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TopicState {
    Mirroring,
    Paused,
    /// The leaders stop copying, and in a failover abort open transactions. The topic still rejects writes.
    Stopping(Cutover),
    /// The topic accepts writes.
    Stopped(Cutover),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cutover {
    Promotion,
    Failover,
}

impl TopicEntry {
    /// Creates the first entry of a topic that the mirror has created.
    pub fn new(
        mirror: MirrorId,
        name: &str,
        topic_id: Uuid,
        source_topic_id: Option<Uuid>,
        max_message_bytes: Option<i32>,
    ) -> Self {
        Self {
            mirror,
            name: TopicName::new(name),
            topic_id,
            source_topic_id: source_topic_id.filter(|id| !id.is_zero()),
            generation: 0,
            state: TopicState::Mirroring,
            revision: 0,
            max_message_bytes,
            sync_revision: 0,
        }
    }

    /// Returns the entry that changes the state, or `None` if the cutover has already reached or passed `state`.
    pub fn with_state(&self, state: TopicState) -> Option<Self> {
        (self.state.is_active() || state > self.state).then(|| Self {
            state,
            revision: self.revision.saturating_add(1),
            ..self.clone()
        })
    }

    /// Returns the entry that resumes the copying, or `None` unless the topic's promotion is unfinished.
    pub fn cancel_promotion(&self) -> Option<Self> {
        self.state.is_promoting().then(|| Self {
            state: TopicState::Mirroring,
            revision: self.revision.saturating_add(1),
            ..self.clone()
        })
    }

    /// Returns the entry that saves another `max.message.bytes`.
    pub fn with_max_message_bytes(&self, max_message_bytes: Option<i32>) -> Self {
        Self {
            max_message_bytes,
            sync_revision: self.sync_revision.saturating_add(1),
            ..self.clone()
        }
    }

    pub fn partition_key(&self, partition: i32) -> PartitionKey {
        PartitionKey {
            mirror: self.mirror,
            topic_id: self.topic_id,
            generation: self.generation,
            partition,
        }
    }

    /// Returns the generation and the step of its cutover, if one has started. Each attempt to promote is a different stage.
    pub fn cutover_stage(&self) -> (u32, Option<(TopicState, u32)>) {
        (
            self.generation,
            (!self.state.is_active()).then_some((self.state, self.revision)),
        )
    }

    /// Returns the rank among the entries of one topic, of which the highest applies.
    pub fn precedence(&self) -> impl Ord + use<> {
        let irrevocable = Some(self.state).filter(|state| !state.is_active() && !state.is_promoting());
        (
            self.generation,
            irrevocable,
            self.revision,
            self.state,
            self.sync_revision,
        )
    }
}

impl TopicState {
    /// Returns whether no cutover has started.
    pub fn is_active(self) -> bool {
        matches!(self, Self::Mirroring | Self::Paused)
    }

    /// Returns whether a promotion has stopped the copying. It has not changed the logs, so it can be cancelled.
    pub fn is_promoting(self) -> bool {
        self == Self::Stopping(Cutover::Promotion)
    }

    pub fn is_stopped(self) -> bool {
        matches!(self, Self::Stopped(_))
    }

    /// Returns the name that is stored and displayed.
    pub fn name(self) -> &'static str {
        match self {
            Self::Mirroring => "mirroring",
            Self::Paused => "paused",
            Self::Stopping(Cutover::Promotion) => "promoting",
            Self::Stopping(Cutover::Failover) => "failing-over",
            Self::Stopped(Cutover::Promotion) => "promoted",
            Self::Stopped(Cutover::Failover) => "failed-over",
        }
    }

    pub const ALL: [Self; 6] = [
        Self::Mirroring,
        Self::Paused,
        Self::Stopping(Cutover::Promotion),
        Self::Stopping(Cutover::Failover),
        Self::Stopped(Cutover::Promotion),
        Self::Stopped(Cutover::Failover),
    ];
}
