//! Tests user, client and IP quotas with Apache Kafka's `kafka-configs` and Klamm's, and measures a throttled
//! producer's throughput.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::case::CaseContext;
use crate::external_tools::apache_kafka;
use crate::node::{Implementation, Node};
use crate::{scenario, topic};

const SCENARIO: &str = "quotas";
const TOPIC: &str = "limited";
const BYTES_PER_SECOND: f64 = 1_000_000.0;
const RECORD_BYTES: usize = 1000;
const SECONDS: usize = 30;
/// The highest accepted ratio of throughput to quota when testing Apache Kafka. Kafka allows repeated bursts, so a busy
/// producer exceeds its quota.
const KAFKA_RATIO_MAX: f64 = 1.5;

pub(crate) fn check(context: &CaseContext<'_>) -> Result<()> {
    let start = |name: &str| Node::create(context.implementation, &context.directory.join(name));
    scenario::run_with_both_toolsets(SCENARIO, context, start)?;
    if context.options.record {
        return Ok(());
    }
    let mut node = start("rate")?;
    check_rate(&node)?;
    node.stop()
}

/// Checks that 30 seconds' worth of quota takes 30 seconds to produce, and that a client without a quota is not throttled.
fn check_rate(node: &Node) -> Result<()> {
    topic::create(node, TOPIC, 1, &[])?;
    let quota = format!("producer_byte_rate={BYTES_PER_SECOND}");
    let arguments = format!("--alter --entity-type clients --entity-name limited --add-config {quota}");
    run_tool(node, "configs", &arguments)?;
    let records = SECONDS * BYTES_PER_SECOND as usize / RECORD_BYTES;

    let unthrottled = produce(node, "free", records)?;
    let throttled = produce(node, "limited", records)?;
    let ratio = SECONDS as f64 / throttled.as_secs_f64();
    println!("    {SECONDS} s worth of quota took {throttled:.1?} with the quota and {unthrottled:.1?} without");
    ensure!(
        unthrottled < throttled * 3 / 4,
        "a client without a quota took {unthrottled:?}"
    );
    let allowed = match node.implementation {
        Implementation::Klamm => 0.95..1.05,
        Implementation::Kafka => 0.8..KAFKA_RATIO_MAX,
    };
    ensure!(allowed.contains(&ratio), "the producer reached {ratio:.3} of its quota");
    Ok(())
}

/// Produces records and returns the time taken, excluding the tool's startup.
fn produce(node: &Node, client_id: &str, records: usize) -> Result<Duration> {
    let load = format!("--topic {TOPIC} --num-records {records} --record-size {RECORD_BYTES} --throughput -1");
    let arguments = format!("{load} --command-property client.id={client_id}");
    let started = Instant::now();
    let output = run_tool(node, "producer-perf-test", &arguments)?;
    let last = output.lines().last().unwrap_or_default();
    let rate = last.split(", ").find_map(|part| part.split_once(" records/sec"));
    let rate: f64 = rate.with_context(|| format!("no rate in: {last}"))?.0.parse()?;
    let duration = Duration::from_secs_f64(records as f64 / rate);
    ensure!(duration <= started.elapsed(), "{last}");
    Ok(duration)
}

fn run_tool(node: &Node, name: &str, arguments: &str) -> Result<String> {
    let tool = apache_kafka::tool(name, &["--bootstrap-server", &node.bootstrap()])?;
    let output = tool
        .arguments(&Vec::from_iter(arguments.split(' ')))
        .timeout(Duration::from_secs(180))
        .run_checked()?;
    Ok(output.stdout)
}
