//! The group types. Classic, consumer, share and streams groups share one namespace of group IDs, and a group's type is
//! part of the hard state.

pub mod assignor;
pub(crate) mod classic;
pub(crate) mod consumer;
mod delete;
mod list;
pub(crate) mod modern;
mod record_macro;
pub(crate) mod regex;
pub(crate) mod share;
pub(crate) mod streams;

use std::sync::Arc;

use klamm_protocol::messages::GroupMetadataValue;

pub use classic::event::{ClassicJoin, ClassicLeave, ClassicRebalance};
pub(crate) use classic::{ClassicGroup, ClassicState};
pub(crate) use consumer::ConsumerGroup;
pub use consumer::MigrationPolicy;
pub use consumer::event::{ConsumerChange, ConsumerJoin, ConsumerLeave};
pub(crate) use delete::{delete_group, delete_groups, offset_tombstone};
pub use list::GroupFilter;
pub(crate) use list::{list_groups, type_and_state};
use modern::ModernGroup;
pub use modern::{FenceReason, ModernEvent, group_config};
pub(crate) use share::ShareGroup;
pub use share::{ShareEvent, ShareStateAction, ShareStateChange, ShareStateOutcome};
pub(crate) use streams::StreamsGroup;
pub use streams::{StreamsEvent, StreamsHeartbeatResult};

/// The hard state of a group.
#[derive(Debug)]
pub(crate) enum Group {
    /// A classic group, stored as its last persisted generation. The group's live state is in [`classic::ClassicGroups`].
    Classic(Arc<GroupMetadataValue>),
    Consumer(Box<ConsumerGroup>),
    Share(Box<ShareGroup>),
    Streams(Box<StreamsGroup>),
}

impl Group {
    pub(crate) fn member_count(&self) -> usize {
        match self {
            Self::Classic(group) => group.members.len(),
            Self::Consumer(group) => group.member_count(),
            Self::Share(group) => group.member_count(),
            Self::Streams(group) => group.member_count(),
        }
    }
}
