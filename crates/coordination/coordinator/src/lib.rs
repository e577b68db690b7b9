//! The group coordinator, which manages groups and their committed offsets.
//!
//! A [`GroupCoordinator`] is a state machine ([`klamm_machine::Machine`]) over one partition of `__consumer_offsets`. Hard
//! state comes from the log's records and changes only in `replay`. Soft state exists only in memory, and a new leader starts
//! without it: parked requests, deadlines, and the progress of classic rebalances (docs/decisions/0004-soft-state.md).
//!
//! [`GroupRecord`] defines the log's records, `group/` has one module per group type, and `offsets/` handles committed offsets.
//! The crate reads no clock and generates no randomness: each call supplies the time, and each request its random bytes.

mod config;
mod coordinator;
mod decision;
mod event;
mod event_macro;
mod gauges;
mod group;
mod offsets;
mod rebalance_history;
mod record;
mod rejection;
mod request;
mod store;
mod timers;
mod workload;

pub use config::GroupCoordinatorConfig;
pub use coordinator::GroupCoordinator;
pub use event::{GroupEvent, GroupEventKind, Logger, Severity};
pub use gauges::{GroupGauges, RebalanceCounts};
pub use group::modern::BrokerMembers;
pub use group::regex::{NameRegex, RegexError};
pub use group::{
    ClassicJoin, ClassicLeave, ClassicRebalance, ConsumerChange, ConsumerJoin, ConsumerLeave, FenceReason, GroupFilter,
    MigrationPolicy, ModernEvent, ShareEvent, ShareStateAction, ShareStateChange, ShareStateOutcome, StreamsEvent,
    StreamsHeartbeatResult, assignor, group_config,
};
pub use rebalance_history::Rebalance;
pub use record::GroupRecord;
pub use rejection::{error_response, reject_if_invalid};
pub use request::{
    ClientConnection, Completion, DescribableTopics, GroupCall, GroupRequest, GroupResponse, GroupSend,
    IntervalSupport, MetadataChange, Precondition, RequestContext, Token,
};
