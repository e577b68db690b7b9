//! Measures real clients on three nodes that are as far apart as the availability zones of a cloud region.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::{Bench, replicas, steady};
use crate::implementation::Implementation;
use crate::journal::{Journal, Run, figures};
use crate::node::Node;
use crate::{layout, memory, prerequisites, program};

const ROUND_TRIP_TIME: Duration = Duration::from_millis(2);
const KEYED_PARTITIONS: i32 = 48;
const RUN_TIME_MAX: Duration = Duration::from_secs(300);

pub(super) fn measure(bench: &Bench, journal: &mut Journal, implementation: Implementation) -> Result<()> {
    let keys = [("min.insync.replicas", "2")];
    let mut nodes = replicas::start_distant(implementation, "zones", &keys, ROUND_TRIP_TIME)?;
    for (topic, partitions) in [("zones-java", 1), ("zones-synced", 1), ("keyed", KEYED_PARTITIONS)] {
        let names = [topic.to_owned()];
        nodes[0].retry("create a topic", |connection| {
            connection.create_topics(&names, partitions, 3)
        })?;
    }
    nodes[0]
        .connect()?
        .set_topic_configs("zones-synced", &[("flush.messages", "1")])?;
    let seconds = bench.plan.steady_seconds;
    let rate = bench.plan.light_rate;
    let java = |topic| run_java(&nodes[0], topic, seconds * 12_000);
    let librdkafka = |workload, settings| run_librdkafka(bench, &nodes[0], workload, settings);
    let franz_go = |workload, load: &str| {
        let arguments: Vec<&str> = load.split(' ').collect();
        steady::check_delivery(bench.kload.run_on(&nodes, workload, &arguments)?)
    };
    let loads: [&dyn Fn() -> Result<Run>; 6] = [
        &|| java("zones-java"),
        &|| java("zones-synced"),
        &|| librdkafka("zones-idempotent", "enable.idempotence=true linger.ms=10"),
        &|| librdkafka("zones-librdkafka", ""),
        &|| {
            franz_go(
                "zones-steady",
                &format!("-m steady -rf 3 -p 12 -rate {rate} -d {seconds}s"),
            )
        },
        &|| franz_go("zones-lone", &format!("-m e2e -rf 3 -rate 100 -d {}s", seconds.max(4))),
    ];
    if implementation == Implementation::Kafka {
        journal.progress.step("Kafka zones: warm up");
        loads[0]()?;
    }
    for load in loads {
        for number in 1..=bench.plan.steady_runs {
            journal.progress.step(&format!("{implementation} zones: run {number}"));
            journal.add(load()?);
        }
    }
    nodes.iter_mut().try_for_each(Node::kill)
}

/// Sends records from one Java producer with its default settings, as fast as it can. The topic names the workload.
///
/// The result is the median rate of the run's seconds. The mean would charge the producer's warm-up mostly to the shorter run.
fn run_java(node: &Node, topic: &'static str, records: u64) -> Result<Run> {
    let arguments =
        format!("--topic {topic} --throughput -1 --record-size 1024 --num-records {records} --reporting-interval 1000");
    memory::prefault(records * 1024 * 3);
    let mut producer = Implementation::Kafka.command("org.apache.kafka.tools.ProducerPerformance", "");
    producer
        .args(arguments.split(' '))
        .args(["--bootstrap-server", &node.bootstrap()]);
    let output = program::output(&mut producer, RUN_TIME_MAX)?;
    let is_complete = output.contains(&format!("{records} records sent, "));
    ensure!(is_complete, "the producer did not send all records: {output}");
    let parse_rate = |line: &str| line.split_once(" records sent, ")?.1.split(' ').next()?.parse().ok();
    let mut rates: Vec<f64> = output.lines().filter_map(parse_rate).collect();
    rates.sort_by(f64::total_cmp);
    let rate = *rates.get(rates.len() / 2).context("the producer printed no rate")?;
    Ok(Run {
        implementation: node.implementation,
        workload: topic,
        command: format!("kafka-producer-perf-test {arguments}"),
        figures: figures([("rec_s", rate)]),
    })
}

/// Sends keyed records at a steady rate from librdkafka. Spaces separate its `settings`.
fn run_librdkafka(bench: &Bench, node: &Node, workload: &'static str, settings: &str) -> Result<Run> {
    let load = format!(
        "keyed {} {} {settings}",
        bench.plan.light_rate, bench.plan.steady_seconds
    );
    let mut producer = Command::new(prerequisites::confluent_kafka()?);
    producer
        .arg(layout::sources("keyed_producer.py"))
        .args(["-b", &node.bootstrap()])
        .args(load.split_whitespace());
    let run = bench.kload.run_command(producer, node.implementation, workload)?;
    ensure!(run.figure("errs")? == 0.0, "records failed: {run:?}");
    Ok(run)
}
