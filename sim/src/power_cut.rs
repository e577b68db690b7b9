//! Cuts the power of a whole cluster or of one rack, and records which records each replica still has afterwards.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use klamm_io::sim::SimDisk;
use klamm_io::{Disk, time};
use klamm_log::partition_metadata;
use klamm_records::{Batches, DecompressionLimits};
use klamm_types::{NodeId, TopicPartition, Uuid};

use crate::coverage::Coverage;
use crate::durability::{StopKind, Tick};
use crate::scenario::Scenario;
use crate::value::{self, ValueId};
use crate::{holes, server};

/// The replicas of one partition after a power cut.
#[derive(Clone, Debug)]
pub struct PowerCut {
    /// The interval in which the nodes stopped.
    pub during: Range<Tick>,
    pub logs: BTreeMap<NodeId, SurvivingLog>,
}

#[derive(Clone, Debug, Default)]
pub struct SurvivingLog {
    /// The values by offset, up to the first gap or invalid batch.
    pub records: BTreeMap<i64, ValueId>,
}

/// Cuts the power of all nodes, or of the rack of `node`. The nodes return in any order, but within [`RECOVERY_TIMEOUT`].
pub(crate) async fn inject(scenario: &mut Scenario, node: usize, is_all: bool, downtime: Duration) {
    let world = scenario.world.clone();
    let all = 0..scenario.cluster.nodes.len();
    let nodes: Vec<usize> = all.filter(|other| is_all || other % RACKS == node % RACKS).collect();
    world.counters.hit(if is_all {
        Coverage::ClusterLostPower
    } else {
        Coverage::RackLostPower
    });
    let since = world.history.call();
    scenario.cluster.stop(&nodes, || StopKind::PowerLoss).await;
    let during = since..world.history.call();
    // Read forks of the disks, because reading the originals would fill their page caches.
    let disks: Vec<_> = scenario
        .cluster
        .nodes
        .iter()
        .map(|node| (node.id(), node.disk().fork(0)))
        .collect();
    for (key, partition) in &mut world.history.lock().partitions {
        let read = |disk| read_replica(disk, &world.swarm.log_dirs, &partition.named, key.topic);
        let logs = disks.iter().filter_map(|(id, disk)| Some((*id, read(disk)?))).collect();
        let during = during.clone();
        partition.power_cuts.push(PowerCut { during, logs });
    }
    drop(disks);
    time::sleep(downtime).await;
    scenario.start_staggered(&nodes, START_DELAY_MAX).await;
}

/// Returns `None` unless the node has exactly one copy of the partition, and that copy has the topic's ID.
fn read_replica(disk: &SimDisk, log_dirs: &[String], name: &TopicPartition, topic_id: Uuid) -> Option<SurvivingLog> {
    let dirs = log_dirs.iter().map(|dir| Path::new(dir).join(name.to_string()));
    let dirs: Vec<_> = dirs.filter(|dir| disk.exists(dir).unwrap_or(false)).collect();
    let [dir] = dirs.as_slice() else { return None };
    (partition_metadata::read(disk, dir).ok()? == topic_id).then(|| read_log(disk, dir))
}

fn read_log(disk: &SimDisk, dir: &Path) -> SurvivingLog {
    let mut log = SurvivingLog::default();
    let mut end = None;
    for segment in server::segments(disk, dir) {
        let base_offset = holes::base_offset(&segment);
        let end = end.get_or_insert(base_offset);
        if *end != base_offset {
            break;
        }
        let bytes = disk.read(&segment).unwrap_or_default();
        let mut valid_bytes = 0;
        for batch in Batches::new(&bytes).map_while(Result::ok) {
            let is_valid = batch.verify_crc().is_ok() && batch.base_offset().0 >= *end;
            let Some(Ok(mut records)) = is_valid.then(|| batch.records(&DecompressionLimits::default())) else {
                break;
            };
            while let Ok(Some(record)) = records.next_record() {
                log.records.extend(
                    record
                        .value
                        .and_then(value::decode)
                        .map(|value| (record.offset.0, value)),
                );
            }
            *end = batch.next_offset().0;
            valid_bytes += batch.size_bytes();
        }
        if valid_bytes < bytes.len() {
            break;
        }
    }
    log
}

/// `klamm.unclean.recovery.timeout.ms`
pub(crate) const RECOVERY_TIMEOUT: Duration = Duration::from_secs(20);
const START_DELAY_MAX: Duration = Duration::from_secs(8);
/// With two racks, one of them has most or all replicas of a partition.
const RACKS: usize = 2;
