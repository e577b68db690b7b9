//! Log events of consumer groups, with the message texts of Kafka's GroupMetadataManager.

use std::sync::Arc;

use crate::event_macro::{log_events, static_member};

log_events! {
    group_id = group;

    /// A log event for a member that joins a consumer group. `protocol` is `classic` or `consumer`.
    pub enum ConsumerJoin {
        /// A classic-protocol client received an ID and must rejoin with it.
        MemberIdRequired { member: Arc<str> } =>
            "[GroupId {group}] Dynamic member with unknown member id joins the consumer group. Created a new member id {member} and \
             requesting the member to rejoin with this id.";
        Dynamic { member: Arc<str>, protocol: &'static str } =>
            "[GroupId {group}] Member {member} joins the consumer group using the {protocol} protocol.";
        Static { member: Arc<str>, instance: Arc<str>, protocol: &'static str } =>
            "[GroupId {group}] Static member {member} with instance id {instance} joins the consumer group using the {protocol} protocol.";
        /// A new static member replaced the member `existing`, which had the same instance ID.
        Replacement { member: Arc<str>, instance: Arc<str>, existing: Arc<str>, protocol: &'static str } =>
            "[GroupId {group}] Static member with instance id {instance} re-joins the consumer group using the {protocol} protocol. \
             Created a new member {member} to replace the existing member {existing}.";
        /// The join was rejected, because an active member owns the instance ID.
        UnreleasedInstanceId { member: Arc<str>, instance: Arc<str>, owner: Arc<str> } =>
            "[GroupId {group}] Static member {member} with instance id {instance} cannot join the group because the instance id is owned \
             by member {owner}.";
    }

    /// A change to the group's resolved regular expressions or type, or a rejected change of type.
    pub enum ConsumerChange {
        RegularExpressionsResolved { topics: usize, expressions: Vec<Arc<str>> } =>
            "[GroupId {group}] Scanned {topics} topics to refresh regular expressions [{}].",
            expressions.join(", ");
        /// A classic group was upgraded to a consumer group.
        Upgraded { was_empty: bool } =>
            "[GroupId {group}] Converted the {} group to a consumer group.",
            if *was_empty { "empty classic" } else { "classic" };
        /// The group was downgraded to a classic group.
        Downgraded => "[GroupId {group}] Converted the consumer group to a classic group.";
        /// An empty group of type `kind` was replaced by a classic group.
        EmptyGroupReplaced { kind: &'static str } =>
            "[GroupId {group}] Converted the empty {kind} group to a classic group.";
        /// An upgrade to a consumer group was rejected, and the client receives the logged message as its error. The event is
        /// logged as a warning if the cause is the content of a member's subscription or assignment.
        UpgradeRejected { message: String, is_embedded_protocol_error: bool } => "{message}";
        DowngradeRejected { reason: &'static str } =>
            "Cannot downgrade consumer group {group} to classic group because {reason}.";
        ClassicProtocolRejected =>
            "Cannot join the consumer group {group} with the classic protocol because the group migration is disabled.";
    }

    /// A log event for a member that leaves a consumer group or whose request is fenced.
    pub enum ConsumerLeave {
        Left { member: Arc<str> } => "[GroupId {group}] Member {member} left the consumer group.";
        StaticLeft { member: Arc<str>, instance: Arc<str> } =>
            "[GroupId {group}] Static member {member} with instance id {instance} left the consumer group.";
        /// A static member left temporarily and intends to rejoin.
        StaticLeftTemporarily { member: Arc<str>, instance: Arc<str> } =>
            "[GroupId {group}] Static member {member} with instance id {instance} temporarily left the consumer group.";
        /// A classic-protocol client or an administrator removed the member with a LeaveGroup request.
        LeftByRequest { member: String, instance: Option<String>, reason: String } =>
            "[GroupId {group}] {} has left group through explicit `LeaveGroup` request; client reason: {reason}",
            static_member(member, instance.as_deref()).unwrap_or_else(|| format!("Dynamic member {member}"));
        /// A request used an instance ID that now belongs to another member.
        InstanceFenced { member: Arc<str>, instance: Arc<str>, existing: Arc<str> } =>
            "[GroupId {group}] Static member {member} with instance id {instance} is fenced by existing member {existing}.";
    }
}
