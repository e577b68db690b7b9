//! Slows down one segment swap of a compacted source topic, and reads the partition in the middle of it.
//!
//! Invariant: a fetch below the high watermark returns records or an error, unless no committed batch follows its offset.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use klamm_builders::requests;
use klamm_io::sim::SimDisk;
use klamm_io::{Random, time};
use klamm_records::Batches;
use klamm_types::{NodeId, PartitionId};

use super::plan::SlowSwap;
use super::site::Site;
use super::topic_client::TopicClient;
use crate::coverage::Coverage;
use crate::link::{NEWEST, Route};
use crate::operator::sleep_between;

/// A successful response.
struct Fetched {
    high_watermark: i64,
    /// The base offset of the first batch, or `None` if the response has no batch.
    first_offset: Option<i64>,
}

/// Slows down a swap that the leader of partition 0 starts before `until_ms`, and returns when it has finished.
pub(super) async fn run(site: &Site, swap: SlowSwap, disks: &[(NodeId, SimDisk)], until_ms: u64) -> Result<()> {
    let world = &site.world;
    let name = swap.topic.name();
    let random = site.simulation.random.fork("slow swap");
    sleep_between(&random, 500, 4000).await;
    let leader = site.topic(name)?.partitions[&PartitionId(0)].leader;
    let Some((_, disk)) = disks.iter().find(|(node, _)| *node == leader) else {
        return Ok(());
    };
    disk.slow_down_next_swap(&format!("/{name}-0/"), swap.step_delay);
    while !disk.is_in_slow_swap() && world.verdict.now_ms() < until_ms {
        time::sleep(POLL_INTERVAL).await;
    }
    disk.cancel_slow_swap();

    let mut client = TopicClient::new(site, swap.topic, "swap-reader");
    let mut offset = 0;
    let mut empty_fetch = None;
    while disk.is_in_slow_swap() {
        world.verdict.trace(|| format!("node {leader} is swapping in {name}-0"));
        if let Ok(fetched) = fetch(&mut client, leader, offset).await {
            if fetched.first_offset.is_some() {
                let is_during_swap = disk.is_in_slow_swap();
                world.counters.add(Coverage::ReadDuringSwap, is_during_swap.into());
            } else if offset < fetched.high_watermark {
                empty_fetch.get_or_insert((offset, fetched.high_watermark));
            }
            offset = random.below(fetched.high_watermark.max(1) as u64) as i64;
        }
        time::sleep(swap.step_delay / 2).await;
    }

    // Compaction only removes batches, so a batch that exists after the swap also existed during it.
    if let Some((offset, high_watermark)) = empty_fetch
        && let Ok(fetched) = fetch(&mut client, leader, offset).await
        && let Some(first) = fetched.first_offset
    {
        ensure!(
            first >= high_watermark,
            "{name}-0: during a segment swap, a fetch at {offset} returned neither records nor an error, \
             although a batch starts at {first} and the high watermark was {high_watermark}"
        );
    }
    Ok(())
}

async fn fetch(client: &mut TopicClient<'_>, node: NodeId, offset: i64) -> Result<Fetched> {
    let request = requests::fetch(client.id()?, 0, offset, 1 << 20);
    let response = client.call(Route::Node(node), &request, NEWEST).await?;
    let data = response.responses.first().and_then(|topic| topic.partitions.first());
    let data = data.context("the response is empty")?;
    client.check(data.error_code)?;
    let bytes = data.records.as_ref().map(|records| records.bytes()).unwrap_or_default();
    let first = Batches::new(bytes).next().transpose()?;
    Ok(Fetched {
        high_watermark: data.high_watermark,
        first_offset: first.map(|batch| batch.base_offset().0),
    })
}

const POLL_INTERVAL: Duration = Duration::from_millis(20);
