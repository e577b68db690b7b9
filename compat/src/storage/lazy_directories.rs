//! Tests that Apache Kafka takes back a log directory in which empty partitions have no directory, after a clean shutdown
//! and after a kill.

use anyhow::{Result, ensure};
use klamm_builders::batches;
use klamm_types::Timestamp;

use crate::case::CaseContext;
use crate::node::Implementation::{Kafka, Klamm};
use crate::node::{Node, Properties};
use crate::topic;

const PARTITIONS: i32 = 10;
const WRITTEN: i32 = 3;

type Stop = fn(&mut Node) -> Result<()>;

pub(crate) fn check(context: &CaseContext<'_>) -> Result<()> {
    let properties = Properties::default().with("klamm.lazy.partition.threshold", "0");
    let mut node = Node::create_with(Klamm, context.directory, &properties)?;
    for (name, stop) in [("stopped", Node::stop as Stop), ("killed", Node::kill)] {
        topic::create(&node, name, PARTITIONS, &[])?;
        topic::produce(&mut node.connect()?, name, WRITTEN, record())?;
        stop(&mut node)?;
        let has_directory = |partition: &i32| node.log_directory().join(format!("{name}-{partition}")).exists();
        let stored: Vec<i32> = (0..PARTITIONS).filter(has_directory).collect();
        ensure!(stored == [WRITTEN], "{name} has the directories {stored:?}");
        for (implementation, earlier_records) in [(Kafka, 0), (Klamm, 1)] {
            node.switch_implementation(implementation);
            node.start()?;
            append_to_all(&node, name, earlier_records)?;
            if implementation == Kafka {
                node.stop()?;
            }
        }
    }
    node.stop()
}

/// Appends a record to each partition, and checks that the earlier records are still there.
fn append_to_all(node: &Node, name: &str, earlier_records: i64) -> Result<()> {
    let mut connection = node.connect()?;
    for partition in 0..PARTITIONS {
        let (last, _) = topic::produce(&mut connection, name, partition, record())?;
        let expected: Vec<i64> = (0..=earlier_records + i64::from(partition == WRITTEN)).collect();
        let found = topic::offsets(&mut connection, name, partition)?;
        ensure!(
            found == expected && found.last() == Some(&last),
            "{name}-{partition} has {found:?}, not {expected:?}"
        );
    }
    Ok(())
}

fn record() -> Vec<u8> {
    batches::keyless(Timestamp(1_700_000_000_000), b"value")
}
