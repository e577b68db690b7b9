//! Checks that share groups drain their queue: each record acknowledged to the producer is accepted, rejected, or
//! archived after its last delivery. No record is lost or held forever.

use std::time::Duration;

use klamm_builders::requests;
use klamm_io::time;
use klamm_types::ErrorCode;

use super::wait_reason::WaitReason;
use crate::deliveries::{PARTITIONS, Span, TOPIC};
use crate::link::{Link, NEWEST, Route};
use crate::world::World;

/// Waits until every group's lag is zero, then checks for lost records.
pub async fn check(world: &World, link: &mut Link, wait_reason: &WaitReason) {
    if world.swarm.shares.groups == 0 {
        return;
    }
    wait_reason.set(format!("the producer of {TOPIC} to stop"));
    while world.deliveries.topic().is_none() {
        time::sleep(PAUSE).await;
    }
    world.deliveries.close();
    while !world.deliveries.is_closed() {
        time::sleep(PAUSE).await;
    }
    for number in 0..world.swarm.shares.groups {
        let group = name(number);
        loop {
            let lag = fetch_lag(world, link, &group).await;
            if lag == Some(vec![0; PARTITIONS as usize]) {
                break;
            }
            wait_reason.set(format!("deliveries to {group}, whose lag is {lag:?}"));
            time::sleep(PAUSE).await;
        }
        // Keep retrying the check, because the last responses to the consumers may still be in flight.
        loop {
            let lost = world.deliveries.lost(&group, world.swarm.shares.delivery_limit);
            if lost.is_empty() {
                break;
            }
            wait_reason.set(format!(
                "records {lost:?} of {TOPIC}, which {group} passed without finishing them"
            ));
            time::sleep(PAUSE).await;
        }
    }
}

pub fn name(number: u64) -> String {
    format!("share-{number}")
}

/// Returns the group's lag for each partition, with -1 where it is unknown.
pub async fn fetch_lag(world: &World, link: &mut Link, group: &str) -> Option<Vec<i64>> {
    let request = requests::describe_share_offsets(group);
    let called = world.history.call();
    let reply = link.call(Route::Coordinator(group), &request, NEWEST).await.ok()?;
    let span = Span {
        called,
        returned: world.history.call(),
    };
    let described = reply.groups.first()?;
    link.handle_error(ErrorCode(described.error_code));
    let partitions = described.topics.first()?.partitions.iter();
    let partitions = partitions.filter(|partition| partition.error_code == 0);
    Some(
        partitions
            .map(|partition| {
                let violation = world.deliveries.record_start_offset(
                    group,
                    partition.partition_index,
                    partition.start_offset,
                    span,
                );
                world.verdict.report_deliveries(violation);
                partition.lag
            })
            .collect(),
    )
}

const PAUSE: Duration = Duration::from_millis(300);
