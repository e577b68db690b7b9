//! Tests log recovery after a kill when compaction has left offset gaps between segments. Recovery must keep the records
//! after each gap, whatever the topic's current cleanup policy is.
//!
//! Apache Kafka's log cleaner creates the gaps. The implementation under test then recovers all segments twice.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use klamm_builders::batches;
use klamm_testkit::{Connection, wait_while};
use klamm_types::Timestamp;

use crate::case::CaseContext;
use crate::node::{Implementation, Node, Properties};
use crate::topic;

/// A segment has space for only one record of this size.
const LARGE_BYTES: usize = 600_000;
const SMALL_BYTES: usize = 10;
const POLICIES: [&str; 3] = ["delete", "compact", "compact,delete"];
const COMPACTION_TIMEOUT: Duration = Duration::from_secs(60);

/// The records of a topic in offset order, one per batch, and the offsets that remain after compaction.
struct Layout {
    name: &'static str,
    records: &'static [(&'static str, usize)],
    remaining_offsets: &'static [i64],
}

const LAYOUTS: [Layout; 2] = [
    // Compaction leaves offset 0 in the first segment (0–2), offset 4 in the second (3–4) and all of the third (5–6). The
    // gaps are thus at the end of the first segment and at the start of the second.
    Layout {
        name: "shortened",
        records: &[
            ("first", SMALL_BYTES),
            ("a", LARGE_BYTES),
            ("b", SMALL_BYTES),
            ("a", LARGE_BYTES),
            ("b", SMALL_BYTES),
            ("a", LARGE_BYTES),
            ("c", SMALL_BYTES),
            ("last", LARGE_BYTES),
            ("c", SMALL_BYTES),
        ],
        remaining_offsets: &[0, 4, 5, 6, 7, 8],
    },
    // Compaction empties the first two segments.
    Layout {
        name: "emptied",
        records: &[
            ("a", LARGE_BYTES),
            ("a", LARGE_BYTES),
            ("a", LARGE_BYTES),
            ("last", LARGE_BYTES),
        ],
        remaining_offsets: &[2, 3],
    },
];

pub(crate) fn check(context: &CaseContext<'_>) -> Result<()> {
    let properties = Properties::default()
        .with("log.cleaner.backoff.ms", "100")
        // Prevent recovery point checkpoints, so that no segment counts as flushed.
        .with("log.flush.offset.checkpoint.interval.ms", "2147483647");
    let mut node = Node::create_with(Implementation::Kafka, context.directory, &properties)?;
    for (name, layout, _) in topics() {
        create_and_fill(&node, &name, layout)?;
    }
    let mut connection = node.connect()?;
    for (name, layout, policy) in topics() {
        wait_for_compaction(&mut connection, &name, layout)?;
        topic::alter_config(&mut connection, &name, "cleanup.policy", policy)?;
    }
    node.kill()?;
    node.switch_implementation(context.implementation);
    for appended in 0..2 {
        node.start()?;
        let mut connection = node.connect()?;
        for (name, layout, _) in topics() {
            let next = layout.records.len() as i64;
            let expected = [layout.remaining_offsets.to_vec(), (next..next + appended).collect()].concat();
            let found = topic::offsets(&mut connection, &name, 0)?;
            ensure!(found == expected, "{name} has {found:?}, not {expected:?}");
            let (offset, _) = topic::produce(&mut connection, &name, 0, record("new", SMALL_BYTES))?;
            ensure!(
                offset == next + appended,
                "{name}: the new record was appended at offset {offset}"
            );
        }
        node.kill()?;
    }
    Ok(())
}

fn topics() -> impl Iterator<Item = (String, &'static Layout, &'static str)> {
    let with_policies = |layout: &'static Layout| {
        let topics = POLICIES.iter().zip(1..);
        topics.map(move |(policy, number)| (format!("{}-{number}", layout.name), layout, *policy))
    };
    LAYOUTS.iter().flat_map(with_policies)
}

/// Creates and fills a topic. Compaction is enabled only after all segments exist, so that the log cleaner cannot merge
/// small segments.
fn create_and_fill(node: &Node, name: &str, layout: &Layout) -> Result<()> {
    let configs = [
        ("segment.bytes", "1048576"),
        ("min.cleanable.dirty.ratio", "0"),
        ("retention.ms", "-1"),
    ];
    topic::create(node, name, 1, &configs)?;
    let mut connection = node.connect()?;
    for (key, bytes) in layout.records {
        topic::produce(&mut connection, name, 0, record(key, *bytes))?;
    }
    topic::alter_config(&mut connection, name, "cleanup.policy", "compact")
}

fn record(key: &str, bytes: usize) -> Vec<u8> {
    batches::keyed(Timestamp(1_700_000_000_000), key.as_bytes(), &vec![b'x'; bytes])
}

fn wait_for_compaction(connection: &mut Connection, name: &str, layout: &Layout) -> Result<()> {
    wait_while(COMPACTION_TIMEOUT, Duration::from_millis(100), || {
        let found = topic::offsets(connection, name, 0).context("while the cleaner runs")?;
        Ok((found != layout.remaining_offsets)
            .then(|| format!("timed out waiting for the compaction of {name}, which has the offsets {found:?}")))
    })
}
