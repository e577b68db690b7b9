//! Tests compressed streams that the Java client never writes but other clients may write. Checks which streams the broker
//! accepts, whether the broker finds their records by timestamp, and which records consumers then read.
//!
//! The streams are the test fixtures of `klamm-records`. Each stream contains two records.

use std::fs;

use anyhow::{Context, Result};
use klamm_records::CompressionType;

use super::batch::{
    ATTRIBUTES_POSITION, BASE_TIMESTAMP_POSITION, MAX_TIMESTAMP_POSITION, TIMESTAMP, overwrite, with_records,
};
use super::{Row, bombs, create_topic, produce};
use crate::case::CaseContext;
use crate::layout;
use crate::node::Node;
use crate::scenario::{self, Scenario};

const TOPIC: &str = "codecs";
/// A separate topic for streams that Apache Kafka's broker accepts but its consumers cannot read. A consumer would get
/// stuck at such a stream.
const UNREADABLE: &str = "codecs-unreadable";
const UNREADABLE_STREAMS: [&str; 1] = ["lz4: a block of nothing"];
const STREAMS: &str = "crates/wire/records/tests/fixtures/codec-streams.tsv";

pub(crate) fn check(context: &CaseContext<'_>) -> Result<()> {
    let mut node = Node::create(context.implementation, context.directory)?;
    for topic in [TOPIC, UNREADABLE] {
        create_topic(&node, topic, 1, &[("retention.ms", "-1")])?;
    }
    let streams = fs::read_to_string(layout::project().join(STREAMS))?;
    let rows = streams.lines().skip(1).zip(1..).map(|(line, number)| row(line, number));
    let rows = rows.collect::<Result<Vec<_>>>().context(STREAMS)?;
    super::run("hostile-codecs", &rows, &node, context.options.record)?;
    scenario::run("codecs", &node, context.options.record)?;
    if !context.options.record {
        let read = Scenario::read("codecs")?.check_with_klamm_tools(&node);
        read.context("codecs, Klamm's tools")?;
    }
    node.stop()
}

/// Returns a row that produces the stream with a unique timestamp and then looks up that timestamp.
fn row(line: &str, number: i64) -> Result<Row> {
    let [codec, name, _, hex] = line.split('\t').collect::<Vec<_>>()[..] else {
        anyhow::bail!("`{line}` does not have four columns");
    };
    let bytes = (0..hex.len())
        .step_by(2)
        .map(|position| hex.get(position..position + 2));
    let stream = bytes.map(|byte| Ok(u8::from_str_radix(byte.context("odd number of hex digits")?, 16)?));
    let stream = stream.collect::<Result<Vec<u8>>>()?;
    let codec = codec.parse()?;
    let time = TIMESTAMP.0 + number;
    let mut batch = overwrite(with_records(2, &stream), ATTRIBUTES_POSITION, &[0, codec]);
    for position in [BASE_TIMESTAMP_POSITION, MAX_TIMESTAMP_POSITION] {
        batch = overwrite(batch, position, &time.to_be_bytes());
    }
    let codec = CompressionType::from_id(codec).map_err(|id| anyhow::anyhow!("no codec {id}"))?;
    let name = format!("{}: {name}", codec.name());
    let is_readable = !UNREADABLE_STREAMS.contains(&name.as_str());
    let topic = if is_readable { TOPIC } else { UNREADABLE };
    let mut row = produce::produce_row(topic, &name, batch)?;
    let lookup = bombs::lookup_request(topic, time);
    row.exchanges
        .extend(Row::request(&name, "ListOffsets", 10, &lookup)?.exchanges);
    Ok(row)
}
