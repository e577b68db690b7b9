//! Offset commits and fetches for members of both group protocols. Each commit sends a higher offset than the last.

use klamm_builders::requests;
use klamm_io::Random;
use klamm_io::sim::SimRandom;
use klamm_protocol::messages::offset_commit_request::{OffsetCommitRequest, OffsetCommitRequestPartition};
use klamm_types::ErrorCode;

use crate::coverage::Coverage;
use crate::groups::OffsetKey;
use crate::link::{Link, NEWEST, Route};
use crate::world::World;

/// The identity of a committing member.
#[derive(Clone, Copy, Debug)]
pub struct Committer<'a> {
    pub id: &'a str,
    pub instance_id: Option<&'a str>,
    /// The member epoch or generation.
    pub epoch: i32,
}

/// Returns the index of the owned partition to use next. The choice is random, but round-robin during the liveness
/// phase, which waits for a commit on every partition.
pub fn pick_index(world: &World, random: &SimRandom, commits: usize, owned: usize) -> usize {
    if world.phase.is_liveness() {
        commits % owned.max(1)
    } else {
        random.below(owned.max(1) as u64) as usize
    }
}

/// Commits the next offset. Returns the error code, or `None` if there was no response.
pub async fn commit(
    world: &World,
    link: &mut Link,
    committer: Committer<'_>,
    offset_key: &OffsetKey,
) -> Option<ErrorCode> {
    let before = world.groups.expectation(world.moment(), offset_key);
    let value = world.groups.next(world.moment(), offset_key);
    let (group, topic, partition) = offset_key;
    let committed = OffsetCommitRequestPartition {
        partition_index: *partition,
        committed_offset: value,
        committed_metadata: Some(value.to_string()),
        ..Default::default()
    };
    let request = OffsetCommitRequest {
        generation_id_or_member_epoch: committer.epoch,
        member_id: committer.id.to_owned(),
        group_instance_id: committer.instance_id.map(str::to_owned),
        ..requests::commit_offsets(group, topic.as_str(), vec![committed])
    };
    let to = Route::Coordinator(group);
    let response = link.call(to, &request, TOPIC_NAME_VERSION).await.ok()?;
    let reply = response.topics.first().and_then(|topic| topic.partitions.first());
    let code = reply.map_or(ErrorCode::UNKNOWN_SERVER_ERROR, |reply| ErrorCode(reply.error_code));
    link.handle_error(code);
    world.verdict.trace(|| {
        format!(
            "commit {offset_key:?} {value} in epoch {} of {}: {code}",
            committer.epoch, committer.id
        )
    });
    if code == ErrorCode::INVALID_TIMESTAMP {
        let message = format!("the coordinator rejects its own timestamp in a commit for {offset_key:?}");
        world.verdict.report("clock", message);
    }
    if code.is_none() {
        world.counters.hit(Coverage::OffsetCommitted);
        let violation = world
            .groups
            .record_ack(world.moment(), offset_key, value, committer.epoch, before);
        world.verdict.report_groups(violation);
    } else if is_membership_error(code) {
        world.counters.hit(Coverage::CommitFenced);
        world.groups.record_rejection(world.moment(), offset_key, value);
    }
    Some(code)
}

/// Fetches the committed offset and checks it. A consumer group member may identify itself with `member`.
pub async fn fetch(
    world: &World,
    link: &mut Link,
    random: &SimRandom,
    member: Option<Committer<'_>>,
    offset_key: &OffsetKey,
) {
    let before = world.groups.expectation(world.moment(), offset_key);
    let (group, topic, partition) = offset_key;
    let mut request = requests::fetch_offset(group, topic.as_str(), *partition);
    request.groups[0].member_id = member.map(|member| member.id.to_owned());
    request.groups[0].member_epoch = member.map_or(-1, |member| member.epoch);
    request.require_stable = random.one_in(2);
    let Ok(response) = link.call(Route::Coordinator(group), &request, TOPIC_NAME_VERSION).await else {
        return;
    };
    let group = response.groups.first().filter(|group| group.error_code == 0);
    let topic = group.and_then(|group| group.topics.first());
    let reply = topic.and_then(|topic| topic.partitions.first());
    let Some(reply) = reply.filter(|reply| reply.error_code == 0) else {
        return;
    };
    world.counters.hit(Coverage::OffsetFetched);
    let value = reply.committed_offset;
    let metadata = reply.metadata.as_deref().unwrap_or_default();
    let violation = if value >= 0 && metadata != value.to_string() {
        Some(format!(
            "{offset_key:?}: the committed offset {value} has the metadata of offset {metadata}"
        ))
    } else {
        world.groups.check_fetched(world.moment(), offset_key, value, before)
    };
    world.verdict.report_groups(violation);
}

/// Returns whether `code` rejects a commit because the member's ID, generation or epoch is not current.
pub fn is_membership_error(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::ILLEGAL_GENERATION
            | ErrorCode::UNKNOWN_MEMBER_ID
            | ErrorCode::REBALANCE_IN_PROGRESS
            | ErrorCode::FENCED_INSTANCE_ID
            | ErrorCode::FENCED_MEMBER_EPOCH
            | ErrorCode::STALE_MEMBER_EPOCH
            | ErrorCode::GROUP_ID_NOT_FOUND
    )
}

/// The last version of OffsetCommit and OffsetFetch with topic names, and the first that supports consumer group members.
const TOPIC_NAME_VERSION: i16 = 9;

/// Sets `share.auto.offset.reset=earliest` for a group. Returns whether that succeeded.
pub async fn read_from_earliest(link: &mut Link, group: &str) -> bool {
    let request = requests::set_config(GROUP_RESOURCE, group, "share.auto.offset.reset", "earliest");
    let reply = link.call(Route::Any, &request, NEWEST).await;
    reply.is_ok_and(|reply| reply.responses.iter().all(|result| result.error_code == 0))
}

const GROUP_RESOURCE: i8 = 32;
