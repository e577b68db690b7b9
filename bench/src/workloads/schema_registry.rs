//! Measures the schema registry: loading many versions, lookups by ID, and the cost of ID validation for producers. Apache Kafka
//! has no schema registry.

use std::time::{Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Result, ensure};
use klamm_records::{BatchBuilder, BatchSpec};
use klamm_types::{ErrorCode, Timestamp};
use serde_json::{Value, json};

use super::load::TOPIC;
use crate::implementation::Implementation;
use crate::journal::{Journal, figures};
use crate::memory;
use crate::node::Node;
use crate::server::free_port;
use crate::wire::{produce_batch_frame, produce_frame};
use crate::workloads::{Bench, console, wait_until};

pub(super) fn measure(bench: &Bench, journal: &mut Journal, implementation: Implementation) -> Result<()> {
    if implementation != Implementation::Klamm {
        return Ok(());
    }
    let versions = bench.plan.schema_versions;
    journal.progress.step(&format!("schema registry: {versions} versions"));
    let port = free_port()?;
    let address = format!("127.0.0.1:{port}");
    let mut node = Node::format(implementation, "with-registry", &[(LISTENERS, &address)])?;
    let mut baseline = Node::format(implementation, "without-registry", &[])?;
    node.start_with_topic("started", 1)?;
    baseline.start_with_topic("started", 1)?;
    let baseline_mib = baseline.process()?.resident_mib()?;
    let text_mib = write_schemas(&node, versions)? as f64 / f64::from(1 << 20);
    for _ in 0..bench.plan.load_runs {
        node.stop()?;
        let start = Instant::now();
        node.spawn()?;
        wait_until("the last schema is served", || {
            Ok(console::get(port, &format!("/schemas/ids/{versions}")).is_ok())
        })?;
        let seconds = start.elapsed().as_secs_f64();
        let more_mib = node.process()?.peak_resident_mib()? - baseline_mib;
        let measured = [
            ("s", seconds),
            ("text_mib", text_mib),
            ("more_mib", more_mib),
            ("excess_mib", (more_mib - 2.0 * text_mib).max(0.0)),
        ];
        let method = "restart until the last ID is served; VmHWM minus VmRSS of a node without the registry";
        journal.add_measured(implementation, "schema-load", method, measured);

        let count = versions.to_string();
        let duration = format!("{}s", bench.plan.schema_lookup_seconds);
        let arguments = [
            "-m",
            "lookups",
            "-registry",
            &address,
            "-n",
            &count,
            "-c",
            "32",
            "-d",
            &duration,
        ];
        let mut run = bench.kload.run(&node, "schema-lookup", &arguments)?;
        let per_core = 1e6 / run.figure("cpu_us_per_req")?;
        run.figures.extend(figures([("core_req_s", per_core)]));
        journal.add(run);
    }
    measure_validation(bench, journal, &mut node, &mut baseline)?;
    baseline.stop()?;
    node.stop()
}

/// Alternates between the three configurations, so that background noise affects them equally.
fn measure_validation(bench: &Bench, journal: &mut Journal, node: &mut Node, baseline: &mut Node) -> Result<()> {
    for number in 1..=bench.plan.load_runs {
        journal.progress.step(&format!("schema validation: run {number}"));
        let disabled = measure_produce(bench, baseline, false)?;
        let unvalidated = measure_produce(bench, node, false)?;
        let validated = measure_produce(bench, node, true)?;
        let measured = [
            ("disabled_cpu", disabled),
            ("unvalidated_cpu", unvalidated),
            ("validated_cpu", validated),
            ("unvalidated_times", unvalidated / disabled),
            ("validated_times", validated / unvalidated),
        ];
        let method =
            "kload -m produce -schema 1 without the registry, with it, and with confluent.value.schema.validation";
        journal.add_measured(node.implementation, "schema-validation", method, measured);
    }
    Ok(())
}

/// Produces to a new topic, and returns the CPU seconds per GB.
fn measure_produce(bench: &Bench, node: &mut Node, is_validated: bool) -> Result<f64> {
    node.create_topic(TOPIC, 6)?;
    if is_validated {
        let mut connection = node.connect()?;
        connection.set_topic_configs(TOPIC, &[("confluent.value.schema.validation", "true")])?;
        let frame = produce_frame(TOPIC, 0, b"no schema ID")?;
        wait_until("validation is in effect", || {
            Ok(connection.produce(&frame)? == ErrorCode::INVALID_RECORD)
        })?;
    }
    memory::prefault(bench.plan.produce_bytes * 3 / 2);
    let bytes = bench.plan.produce_bytes.to_string();
    let arguments = ["-m", "produce", "-keep", "-schema", "1", "-bytes", &bytes];
    let run = bench.kload.run(node, "schema-validation", &arguments)?;
    node.delete_topic(TOPIC)?;
    run.figure("cpu_s_per_GB")
}

/// Fills `_schemas` as another registry would, and returns the total size of the schemas' texts.
fn write_schemas(node: &Node, versions: usize) -> Result<usize> {
    let mut connection = node.connect()?;
    let code = connection.create_topic(SCHEMAS_TOPIC, 1)?;
    ensure!(code.is_none(), "CreateTopics failed with {code:?}");
    connection.set_topic_configs(SCHEMAS_TOPIC, &[("cleanup.policy", "compact")])?;
    let now = Timestamp(SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis().try_into()?);
    let mut text_bytes = 0;
    for index in 0..versions {
        let number = index / VERSIONS_PER_SUBJECT;
        let version = index % VERSIONS_PER_SUBJECT + 1;
        let subject = if number == 0 {
            format!("{TOPIC}-value")
        } else {
            format!("topic-{number}-value")
        };
        let field = |field| json!({"name": format!("field_{field}"), "type": ["null", "string"], "default": null});
        let fields: Value = (0..version + 2).map(field).collect();
        let schema = json!({"type": "record", "name": format!("Event{number}"), "fields": fields}).to_string();
        text_bytes += schema.len();
        let key = json!({"keytype": "SCHEMA", "subject": subject, "version": version, "magic": 1});
        let value =
            json!({"subject": subject, "version": version, "id": index + 1, "schema": schema, "deleted": false});
        // Every registration is its own batch, which is slower to load than large batches.
        let mut batch = BatchBuilder::new(BatchSpec::default());
        batch.push(
            now,
            Some(key.to_string().as_bytes()),
            Some(value.to_string().as_bytes()),
        );
        let frame = produce_batch_frame(SCHEMAS_TOPIC, 0, batch.build())?;
        wait_until("a schema is written", || Ok(connection.produce(&frame)?.is_none()))?;
    }
    Ok(text_bytes)
}

const LISTENERS: &str = "klamm.schema.registry.listeners";
const SCHEMAS_TOPIC: &str = "_schemas";
const VERSIONS_PER_SUBJECT: usize = 10;
