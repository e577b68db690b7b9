//! Log events of streams groups, with the message texts of Kafka's GroupMetadataManager.

use std::sync::Arc;

use crate::event_macro::{log_events, static_member};
use crate::group::FenceReason;

log_events! {
    group_id = group;

    /// A streams group event to log.
    pub enum StreamsEvent {
        /// An empty classic group was replaced by a streams group.
        Converted => "[GroupId {group}] Converted the empty classic group to a streams group.";
        Joined { member: Arc<str>, instance: Option<Arc<str>> } =>
            "[GroupId {group}][MemberId {member}] {} joins the streams group.",
            static_member(member, instance.as_deref()).as_deref().unwrap_or("Member");
        /// A static member rejoined with a new member ID.
        Replaced { member: Arc<str>, instance: Arc<str>, existing: Arc<str> } =>
            "[GroupId {group}][MemberId {member}] Static member with instance id {instance} re-joins the streams group using the \
             streams protocol. Created a new member {member} to replace the existing member {existing}.";
        TopologyInitialized { member: Arc<str>, epoch: i32 } =>
            "[GroupId {group}][MemberId {member}] Member initialized the topology with epoch {epoch}";
        /// A warning: no tasks can be assigned, because topics are missing or incorrectly partitioned.
        TopicConfigurationFailed { member: Arc<str>, epoch: i32, detail: String } =>
            "[GroupId {group}][MemberId {member}] Topic configuration failed for topology epoch {epoch}: {detail}";
        EpochBumped { member: Arc<str>, epoch: i32, metadata_hash: i64, validated_topology_epoch: i32 } =>
            "[GroupId {group}][MemberId {member}] Bumped streams group epoch to {epoch} with metadata hash {metadata_hash} and \
             validated topic epoch {validated_topology_epoch}.";
        /// The target assignment has `count` warm-up tasks. Kafka has no corresponding message.
        WarmingUp { epoch: i32, count: usize } =>
            "[GroupId {group}] At epoch {epoch}, {count} task(s) stay with their current owners until their \
             warm-up tasks have caught up.";
        DescriptionRequested { epoch: i32 } =>
            "[GroupId {group}] Requested topology description push at topology epoch {epoch}.";
        ShutdownRequested { member: Arc<str> } =>
            "[GroupId {group}][MemberId {member}] Shutdown requested for the streams application.";
        Left {
            member: Arc<str>,
            instance: Option<Arc<str>>,
            /// Whether the member is static and intends to rejoin.
            is_temporary: bool,
        } =>
            "[GroupId {group}][MemberId {member}] {} {} the streams group.",
            static_member(member, instance.as_deref()).unwrap_or_else(|| format!("Member {member}")),
            if *is_temporary { "temporarily left" } else { "left" };
        Fenced { member: Arc<str>, reason: FenceReason } =>
            "[GroupId {group}] Streams member {member} fenced from the group because {reason}.";
    }
}

impl StreamsEvent {
    pub(crate) fn is_warning(&self) -> bool {
        matches!(self, Self::TopicConfigurationFailed { .. })
    }
}
