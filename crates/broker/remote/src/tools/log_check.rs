//! Compares the remote log metadata with the offsets and the leader epochs of each tiered partition's leader.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use klamm_client::{Client, EARLIEST_TIMESTAMP, IsolationLevel, PartitionClient, Target, fetched_bytes, requests};
use klamm_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderEpochRequest, OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use klamm_records::Batch;
use klamm_remote_metadata::{PartitionSegments, RemoteSegment};
use klamm_types::{ErrorCode, LeaderEpoch, Offset, TopicIdPartition, TopicPartition, Uuid};

use super::cluster_state::ClusterState;
use super::verify::{Problem, Verification};
use crate::error::Result;
use crate::storage::{BlockReader, SegmentStorage};

struct LeaderLog {
    id: TopicIdPartition,
    leader: i32,
    leader_epoch: i32,
    isr: Vec<i32>,
    /// For each epoch in which a finished segment ends, the log's latest epoch that is not higher, and its end offset.
    epoch_ends: BTreeMap<LeaderEpoch, (LeaderEpoch, Offset)>,
}

type LeaderLogs = BTreeMap<TopicPartition, LeaderLog>;

/// Adds the offsets that no segment has, and the segments that no log has, to `found`. Returns the log start offsets.
pub(super) async fn check_logs(
    client: &Client,
    storage: &Arc<SegmentStorage>,
    state: &mut ClusterState,
    is_selected: &(dyn Fn(Uuid) -> bool + Sync),
    found: &mut Verification,
) -> Result<BTreeMap<TopicPartition, Offset>> {
    let mut logs = tiered_logs(state);
    logs.retain(|_, log| is_selected(log.id.topic_id));
    // In this order, uploads and retention during the check cannot look like a loss.
    let local_starts = list_offsets(client, &logs, EARLIEST_LOCAL_TIMESTAMP, found).await?;
    state.history.catch_up(client).await?;
    logs.retain(|name, _| local_starts.contains_key(name));
    read_epoch_ends(client, state, &mut logs, found).await;
    let starts = list_offsets(client, &logs, EARLIEST_TIMESTAMP, found).await?;
    for (name, log) in &logs {
        let (Some(start), Some(local_start)) = (starts.get(name), local_starts.get(name)) else {
            continue;
        };
        let problem = |offsets: Range<Offset>, description: String| Problem {
            partition: name.clone(),
            first_offset: offsets.start,
            last_offset: offsets.end - 1,
            description,
        };
        let gaps_from = |offset: Offset| gaps(state.history.catalog.partition(log.id), offset, *local_start);
        let mut missing = gaps_from(*start);
        if missing.first().is_some_and(|gap| gap.start == *start) {
            missing = gaps_from(highest_log_start(client, name, log).await.max(*start));
        }
        for gap in missing {
            found
                .problems
                .push(problem(gap, "no remote segment has these offsets".to_owned()));
        }
        if let Some(offsets) = discarded(client, storage, state, (name, log), *start).await? {
            let description = format!(
                "the leader has lost these records, but the bucket has them. Copy them with klamm remote restore --topic-id {} \
                 --rename NAME",
                log.id.topic_id
            );
            found.discarded.push(problem(offsets, description));
        }
    }
    Ok(starts)
}

/// Returns the highest log start offset that an in-sync replica reports. A new leader may not know yet that retention
/// advanced it on the former leader. A replica that does not respond explains no gap.
async fn highest_log_start(client: &Client, name: &TopicPartition, log: &LeaderLog) -> Offset {
    /// The replica ID to which followers also respond.
    const DEBUGGING_REPLICA_ID: i32 = -2;
    let query = requests::offset_query(name.partition.0, EARLIEST_TIMESTAMP);
    let request = requests::list_offsets(DEBUGGING_REPLICA_ID, &name.topic, vec![query]);
    let mut highest = Offset::ZERO;
    for replica in &log.isr {
        let response = client.send_once(Target::Node(*replica), &request).await;
        let topics = response.iter().flat_map(|response| &response.topics);
        for listed in topics.flat_map(|topic| &topic.partitions) {
            if ErrorCode(listed.error_code).is_none() {
                highest = highest.max(Offset(listed.offset));
            }
        }
    }
    highest
}

/// Returns the partitions of all tiered topics, whether or not they have remote log metadata.
fn tiered_logs(state: &ClusterState) -> LeaderLogs {
    let mut logs = LeaderLogs::new();
    for (topic_id, topic) in state
        .topics
        .iter()
        .filter(|(id, topic)| topic.is_tiered && !state.is_being_restored(**id))
    {
        for partition in &topic.partitions {
            let log = LeaderLog {
                id: TopicIdPartition::new(*topic_id, partition.partition_index),
                leader: partition.leader_id,
                leader_epoch: partition.leader_epoch,
                isr: partition.isr_nodes.clone(),
                epoch_ends: BTreeMap::new(),
            };
            logs.insert(TopicPartition::new(&topic.name, partition.partition_index), log);
        }
    }
    logs
}

async fn list_offsets(
    client: &Client,
    logs: &LeaderLogs,
    timestamp: i64,
    found: &mut Verification,
) -> Result<BTreeMap<TopicPartition, Offset>> {
    let queries = logs.keys().map(|name| (name.clone(), timestamp)).collect();
    let mut listed = client
        .list_available_offsets(&queries, IsolationLevel::ReadUncommitted)
        .await?;
    let mut offsets = BTreeMap::new();
    for name in logs.keys() {
        match listed.remove(name).unwrap_or(Err(ErrorCode::REQUEST_TIMED_OUT)) {
            Ok(listed) => {
                offsets.insert(name.clone(), Offset(listed.offset));
            }
            Err(code) => {
                found
                    .unknowns
                    .insert(name.clone(), format!("cannot list its offsets: {code}"));
            }
        }
    }
    Ok(offsets)
}

async fn read_epoch_ends(client: &Client, state: &ClusterState, logs: &mut LeaderLogs, found: &mut Verification) {
    // A request may name a partition only once, so a leader gets one request for the first epochs, one for the second, and so on.
    let mut rounds: BTreeMap<(i32, usize), BTreeMap<TopicPartition, LeaderEpoch>> = BTreeMap::new();
    for (name, log) in logs.iter() {
        let finished = state
            .history
            .catalog
            .partition(log.id)
            .iter()
            .filter(|segment| segment.is_finished());
        let epochs: BTreeSet<LeaderEpoch> = finished.map(|segment| segment.last_epoch()).collect();
        for (round, epoch) in epochs.into_iter().enumerate() {
            rounds
                .entry((log.leader, round))
                .or_default()
                .insert(name.clone(), epoch);
        }
    }
    for ((leader, _), mut pending) in rounds {
        let response = client
            .send_once(Target::Node(leader), &epoch_request(logs, &pending))
            .await;
        for topic in response.iter().flat_map(|response| &response.topics) {
            for end in topic
                .partitions
                .iter()
                .filter(|end| end.error_code == 0 && end.end_offset >= 0)
            {
                let name = TopicPartition::new(&topic.topic, end.partition);
                if let (Some(log), Some(epoch)) = (logs.get_mut(&name), pending.remove(&name)) {
                    log.epoch_ends
                        .insert(epoch, (LeaderEpoch(end.leader_epoch), Offset(end.end_offset)));
                }
            }
        }
        for (name, epoch) in pending {
            let cause = format!(
                "broker {leader} did not report the end of leader epoch {epoch}; it may no longer be the leader"
            );
            found.unknowns.insert(name, cause);
        }
    }
}

fn epoch_request(logs: &LeaderLogs, epochs: &BTreeMap<TopicPartition, LeaderEpoch>) -> OffsetForLeaderEpochRequest {
    let mut by_topic: BTreeMap<String, Vec<OffsetForLeaderPartition>> = BTreeMap::new();
    for (name, epoch) in epochs {
        by_topic
            .entry(name.topic.to_string())
            .or_default()
            .push(OffsetForLeaderPartition {
                partition: name.partition.0,
                current_leader_epoch: logs[name].leader_epoch,
                leader_epoch: epoch.0,
                ..OffsetForLeaderPartition::default()
            });
    }
    let topics = by_topic.into_iter().map(|(topic, partitions)| OffsetForLeaderTopic {
        topic,
        partitions,
        ..OffsetForLeaderTopic::default()
    });
    OffsetForLeaderEpochRequest {
        replica_id: CONSUMER,
        topics: topics.collect(),
        ..OffsetForLeaderEpochRequest::default()
    }
}

/// Returns the span of the uploaded records from `start` on that neither the log nor a restored copy has.
async fn discarded(
    client: &Client,
    storage: &Arc<SegmentStorage>,
    state: &ClusterState,
    (name, log): (&TopicPartition, &LeaderLog),
    start: Offset,
) -> Result<Option<Range<Offset>>> {
    let mut candidates = Vec::new();
    for segment in state.history.catalog.partition(log.id).iter() {
        if let Some(&(epoch, end)) = log.epoch_ends.get(&segment.last_epoch()) {
            // A log without the epoch has none of its records.
            let shared_end = if epoch == segment.last_epoch() {
                end
            } else {
                Offset::ZERO
            };
            let offsets = shared_end.max(segment.start_offset).max(start)..segment.next_offset();
            if segment.is_finished() && !offsets.is_empty() && state.restore_of(&segment.id).is_none() {
                candidates.push((Arc::clone(segment), offsets));
            }
        }
    }
    let mut lost = Vec::new();
    for (segment, offsets) in candidates {
        if has_compacted_last_epochs(client, (name, log), &segment, start).await {
            continue;
        }
        if offsets.start == segment.start_offset || may_have_batches_from(storage, segment, offsets.start).await? {
            lost.push(offsets);
        }
    }
    Ok(lost
        .into_iter()
        .reduce(|span, next| span.start.min(next.start)..span.end.max(next.end)))
}

/// Returns whether the leader lacks a segment's last epochs because compaction had removed their batches when it copied the log.
/// It then has a gap at their offsets, whereas a leader that has lost them has other records there.
async fn has_compacted_last_epochs(
    client: &Client,
    (name, log): (&TopicPartition, &LeaderLog),
    segment: &RemoteSegment,
    start: Offset,
) -> bool {
    let end = segment.next_offset();
    let latest = log.epoch_ends.get(&segment.last_epoch());
    let latest = latest.filter(|(_, epoch_end)| *epoch_end >= end);
    let Some(absent) = latest.and_then(|(epoch, _)| segment.epochs.iter().find(|entry| entry.epoch > *epoch)) else {
        return false;
    };
    let leader = PartitionClient {
        brokers: client,
        leader: log.leader,
        topic: &name.topic,
        topic_id: log.id.topic_id,
        partition: name.partition.0,
    };
    let from = absent.start_offset.max(segment.start_offset).max(start);
    let fetched = leader.fetch(from.0, 1, IsolationLevel::ReadUncommitted).await;
    fetched
        .is_ok_and(|data| matches!(Batch::parse(fetched_bytes(&data)), Ok(Some(first)) if first.base_offset() >= end))
}

/// Returns `false` if the rest of a segment is a compaction gap, within which each replica may start the next epoch elsewhere.
async fn may_have_batches_from(
    storage: &Arc<SegmentStorage>,
    segment: Arc<RemoteSegment>,
    offset: Offset,
) -> Result<bool> {
    let loaded = match BlockReader::open(storage, segment).await {
        Ok(reader) => reader.load_from(offset).await,
        Err(error) => Err(error),
    };
    match loaded {
        Err(error) if error.is_permanent() => Ok(true),
        loaded => loaded.map(|block| block.is_some()),
    }
}

fn gaps(segments: &PartitionSegments, mut from: Offset, end: Offset) -> Vec<Range<Offset>> {
    let mut gaps = Vec::new();
    for segment in segments.iter().filter(|segment| segment.is_finished()) {
        gaps.push(from..segment.start_offset.min(end));
        from = from.max(segment.next_offset());
    }
    gaps.push(from..end);
    gaps.retain(|gap| !gap.is_empty());
    gaps
}

const EARLIEST_LOCAL_TIMESTAMP: i64 = -4;
/// The `replica_id` of a client.
const CONSUMER: i32 = -1;
