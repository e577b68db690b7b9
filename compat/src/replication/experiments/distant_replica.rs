//! Checks that a distant replica stays in the ISR if the load starts before its first fetch, on a machine with busy cores.
//!
//! The leader then has no measurement of the distance, and the first responses need several round trips in TCP's slow start.

use std::path::Path;
use std::thread;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Result, ensure};
use klamm_builders::{batches, requests};
use klamm_testkit::ConnectionOptions;
use klamm_types::Timestamp;

use super::delay::{DelayedLink, move_away};
use super::injector::{BROKER_PORT, Injector, next_node};
use super::workers::Workers;
use super::{partition_changes, saturation};
use crate::node::Implementation;
use crate::replication::namespaces::address;
use crate::topic::PRODUCE_VERSION;

const TOPIC: &str = "distant";
const LOAD_TIME: Duration = Duration::from_secs(15);
/// The writer sends about 500 kB per second, and does not wait for the followers.
const VALUE_BYTES: usize = 25_000;
const SEND_INTERVAL: Duration = Duration::from_millis(50);
const CONNECTION: ConnectionOptions = ConnectionOptions {
    client_id: "distant",
    connect_timeout: None,
    request_timeout: Duration::from_secs(30),
};

pub(super) fn check(directory: &Path, implementation: Implementation) -> Result<()> {
    let mut injector = Injector::start_nodes(directory, &[implementation; 3], &[], &[])?;
    let leader = injector.cluster.wait_for_controller()?;
    let distant = next_node(leader);
    let _links: Vec<DelayedLink> = move_away(&mut injector, distant)?;
    let cluster = &mut injector.cluster;
    let metadata_start = partition_changes::end_offset(cluster)?;
    let mut load = Workers::default();
    saturation::saturate_cpus(&mut load)?;
    let batch = batches::keyless(
        Timestamp(UNIX_EPOCH.elapsed()?.as_millis().try_into()?),
        &[b'x'; VALUE_BYTES],
    );
    let request = requests::produce(TOPIC, 0, batch, 1, 30_000);
    let mut connection = CONNECTION.connect_to(address(leader), BROKER_PORT)?;
    load.repeat(move || {
        thread::sleep(SEND_INTERVAL);
        // The first writes fail, because they precede the topic.
        connection.call(PRODUCE_VERSION, &request).map(drop)
    });
    cluster.create_topic(TOPIC, &[[leader, next_node(distant), distant]])?;
    thread::sleep(LOAD_TIME);
    load.stop()?;
    let changes = partition_changes::read(cluster, metadata_start)?;
    ensure!(changes.is_empty(), "the partition has changed: {changes:?}");
    ensure!(cluster.high_watermark(TOPIC, 0)? > 0, "no record was replicated");
    Ok(())
}
