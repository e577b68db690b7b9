//! Checks that a share group receives the first record again after the group is deleted and recreated, or is reset to
//! offset 0.

use std::time::Duration;

use klamm_builders::requests;
use klamm_io::sim::SimRandom;
use klamm_io::{Random, time};
use klamm_protocol::messages::share_acknowledge_request::{
    AcknowledgePartition, AcknowledgeTopic, AcknowledgementBatch,
};
use klamm_protocol::messages::share_fetch_request::{FetchPartition, FetchTopic};
use klamm_protocol::messages::{ShareAcknowledgeRequest, ShareFetchRequest, ShareGroupHeartbeatRequest};
use klamm_types::{ErrorCode, Uuid};

use crate::actors::offsets;
use crate::coverage::Coverage;
use crate::deliveries::TOPIC;
use crate::link::{Link, NEWEST, Route};
use crate::world::World;

/// Consumes the first records of partition 0, deletes or resets the group, and consumes them again. Needs a healthy cluster.
pub async fn check(world: &World, link: &mut Link, random: &SimRandom) {
    let Some(topic) = world.deliveries.topic().filter(|_| world.swarm.operations.share_resets) else {
        return;
    };
    let mut member = Member {
        topic,
        id: random.uuid().to_string(),
        session_epoch: 0,
    };
    if !offsets::read_from_earliest(link, GROUP).await || !member.consume_first_record(link).await {
        // The partition is empty, so there is no first record to consume.
        return;
    }
    let deletes = random.one_in(2);
    let action = if deletes { "deleted" } else { "reset" };
    let changed = time::timeout(LIMIT, async {
        while !(if deletes { delete(link).await } else { reset(link).await }) {
            time::sleep(PAUSE).await;
        }
    });
    if changed.await.is_err() {
        return world
            .verdict
            .report("share reset", format!("the empty group cannot be {action}"));
    }
    if random.one_in(3) {
        member.id = random.uuid().to_string();
        member.session_epoch = 0;
    }
    if member.consume_first_record(link).await {
        world.counters.hit(Coverage::ShareGroupReset);
    } else {
        let message = format!("offset 0 is not delivered again after the group was {action}");
        world.verdict.report("share reset", message);
    }
}

/// A consumer that keeps its share session when it leaves the group, as Java's does.
struct Member {
    topic: Uuid,
    id: String,
    session_epoch: i32,
}

impl Member {
    /// Joins the group, accepts records until it has received offset 0, and leaves. Returns `false` if offset 0 was never
    /// delivered.
    async fn consume_first_record(&mut self, link: &mut Link) -> bool {
        let consumed = time::timeout(LIMIT, async {
            let mut epoch = 0;
            let mut is_assigned = false;
            loop {
                is_assigned |= heartbeat(link, &self.id, &mut epoch).await;
                if is_assigned && self.fetch_and_accept(link).await == Some(0) {
                    return;
                }
                time::sleep(PAUSE).await;
            }
        });
        let has_consumed = consumed.await.is_ok();
        let mut leaving = LEAVE_EPOCH;
        heartbeat(link, &self.id, &mut leaving).await;
        has_consumed
    }

    /// Accepts the records that one fetch acquires, and returns the first offset.
    async fn fetch_and_accept(&mut self, link: &mut Link) -> Option<i64> {
        // Reset the stored session epoch to 0, so that the next fetch starts a new share session if this fetch fails.
        let session_epoch = std::mem::take(&mut self.session_epoch);
        let topic = FetchTopic {
            topic_id: self.topic,
            partitions: vec![FetchPartition::default()],
            ..Default::default()
        };
        let fetch = ShareFetchRequest {
            group_id: Some(GROUP.to_owned()),
            member_id: Some(self.id.clone()),
            share_session_epoch: session_epoch,
            max_wait_ms: 100,
            min_bytes: 1,
            max_bytes: 1 << 20,
            max_records: 20,
            batch_size: 20,
            topics: Vec::from_iter((session_epoch == 0).then_some(topic)),
            ..Default::default()
        };
        let response = link.call(Route::Leader(self.topic, 0), &fetch, NEWEST).await.ok()?;
        let data = response.responses.first().and_then(|topic| topic.partitions.first());
        let code = data.map_or(response.error_code, |data| data.error_code);
        link.handle_error(ErrorCode(code));
        if code == 0 {
            self.session_epoch = session_epoch + 1;
        }
        let acquired = &data?.acquired_records;
        let first = acquired.first()?.first_offset;
        let accepted = acquired.iter().map(|acquired| AcknowledgementBatch {
            first_offset: acquired.first_offset,
            last_offset: acquired.last_offset,
            acknowledge_types: vec![ACCEPT],
            ..Default::default()
        });
        let acknowledge = ShareAcknowledgeRequest {
            group_id: fetch.group_id,
            member_id: fetch.member_id,
            share_session_epoch: self.session_epoch,
            topics: vec![AcknowledgeTopic {
                topic_id: self.topic,
                partitions: vec![AcknowledgePartition {
                    acknowledgement_batches: accepted.collect(),
                    ..Default::default()
                }],
                ..Default::default()
            }],
            ..Default::default()
        };
        // After a lost response the session epoch may be wrong, in which case the next fetch fails and starts a new
        // session.
        let _ = link.call(Route::Leader(self.topic, 0), &acknowledge, NEWEST).await;
        self.session_epoch += 1;
        Some(first)
    }
}

/// Returns whether the response assigns partition 0.
async fn heartbeat(link: &mut Link, member: &str, epoch: &mut i32) -> bool {
    let request = ShareGroupHeartbeatRequest {
        group_id: GROUP.to_owned(),
        member_id: member.to_owned(),
        member_epoch: *epoch,
        subscribed_topic_names: Some(vec![TOPIC.to_owned()]),
        ..Default::default()
    };
    let Ok(response) = link.call(Route::Coordinator(GROUP), &request, NEWEST).await else {
        return false;
    };
    link.handle_error(ErrorCode(response.error_code));
    *epoch = if response.error_code == 0 {
        response.member_epoch
    } else {
        0
    };
    let mut topics = response
        .assignment
        .into_iter()
        .flat_map(|assignment| assignment.topic_partitions);
    topics.any(|topic| topic.partitions.contains(&0))
}

async fn delete(link: &mut Link) -> bool {
    let request = requests::delete_group(GROUP);
    let response = link.call(Route::Coordinator(GROUP), &request, NEWEST).await;
    let Some(code) = response
        .ok()
        .and_then(|response| Some(ErrorCode(response.results.first()?.error_code)))
    else {
        return false;
    };
    link.handle_error(code);
    // The group is not found if the response to an earlier attempt was lost.
    matches!(code, ErrorCode::NONE | ErrorCode::GROUP_ID_NOT_FOUND)
}

async fn reset(link: &mut Link) -> bool {
    let request = requests::alter_share_offset(GROUP, TOPIC, 0, 0);
    let Ok(response) = link.call(Route::Coordinator(GROUP), &request, NEWEST).await else {
        return false;
    };
    link.handle_error(ErrorCode(response.error_code));
    let partition = response.responses.first().and_then(|topic| topic.partitions.first());
    response.error_code == 0 && partition.is_some_and(|partition| partition.error_code == 0)
}

const GROUP: &str = "share-reset";
const LEAVE_EPOCH: i32 = -1;
const ACCEPT: i8 = 1;
const LIMIT: Duration = Duration::from_secs(15);
const PAUSE: Duration = Duration::from_millis(200);
