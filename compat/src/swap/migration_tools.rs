//! Runs `klamm check`, `status`, `export` and `import` against a node of either implementation during a swap.

use std::fs;
use std::path::Path;
use std::thread;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use serde_json::{Value, json};

use crate::external_tools::apache_kafka;
use crate::layout;
use crate::node::{Implementation, Node};
use crate::program::Program;

/// Checks that `klamm check` finds no obstacle and skips none of the local checks. `options` are further options.
pub(crate) fn expect_no_obstacles(properties_path: &Path, options: &[&str]) -> Result<()> {
    let path = properties_path.display().to_string();
    let program = Program::new(layout::klamm(), &["check", &path, "--json"]).arguments(options);
    let report: Value = serde_json::from_str(&program.run_checked()?.stdout)?;
    let skipped = if options.contains(&"--bootstrap-server") {
        json!([])
    } else {
        json!(["running cluster"])
    };
    ensure!(
        report["obstacles"] == json!([]) && report["skipped"] == skipped,
        "klamm check: {report:#}"
    );
    Ok(())
}

/// Follows the manual's steps for returning a stopped Klamm node to the selected release of Apache Kafka.
pub(crate) fn prepare_rollback(properties_path: &Path, log_directory: &Path) -> Result<()> {
    if apache_kafka::release() < (3, 7) {
        for entry in fs::read_dir(log_directory)? {
            let name = entry?.file_name();
            if name.to_string_lossy().ends_with("-stray") {
                fs::rename(log_directory.join(&name), log_directory.with_file_name(&name))?;
            }
        }
    }
    expect_no_obstacles(properties_path, &["--rollback-to", apache_kafka::version()])
}

/// Runs the commands that an operator runs before stopping a node. The node must be running.
pub(super) fn check_before_stop(node: &Node) -> Result<()> {
    expect_no_obstacles(&node.properties_path(), &["--bootstrap-server", &node.bootstrap()])?;
    let arguments = [
        "--wait-healthy",
        "--timeout",
        "60",
        "--safe-to-stop",
        "1",
        "--accept-downtime",
        "--json",
    ];
    let status: Value = serde_json::from_str(&run(node, "status", &arguments)?)?;
    let broker = &status["brokers"][0];
    let software = match node.implementation {
        Implementation::Kafka if apache_kafka::is_kafka_3() => "Kafka 3.",
        Implementation::Kafka => "Kafka 4.",
        Implementation::Klamm => "Klamm ",
    };
    let has_version = broker["version"]
        .as_str()
        .is_some_and(|version| version.starts_with(software));
    let has_replicas = broker["replicas"].as_u64() > Some(0) && broker["replicas"] == status["partitions"]["total"];
    let has_disk = broker["disks"][0]["freeBytes"].as_u64() > Some(0);
    ensure!(has_version && has_replicas && has_disk, "klamm status: {status:#}");
    Ok(())
}

/// Imports a backup, and checks that an export contains its entries. In later turns the import finds them unchanged.
pub(super) fn import_and_export(node: &Node, is_first_turn: bool) -> Result<()> {
    // Earlier releases cannot list these resources.
    let mut configs = Vec::new();
    if apache_kafka::release() >= (4, 1) {
        configs.push(json!({"type": "group", "name": "imported", "configs": {"consumer.session.timeout.ms": "50000"}}));
    }
    if apache_kafka::release() >= (3, 7) {
        configs.push(json!({"type": "client-metrics", "name": "imported", "configs": {"interval.ms": "60000"}}));
    }
    let expected_changes = if is_first_turn { 3 + configs.len() } else { 0 };
    let backup = json!({
        "version": 1,
        "topics": [{"name": "imported", "partitions": 2, "replication_factor": 1, "configs": {"retention.ms": "-1"}}],
        "configs": configs,
        "quotas": [{"entity": {"client-id": null, "user": "imported"}, "limits": {"producer_byte_rate": 1024.0}}],
        "offsets": [{"group": "imported", "topic": "imported", "partitions": {"0": 0, "1": 0}, "metadata": {"1": "m"}}],
    });
    let path = node.directory.join("backup.json");
    fs::write(&path, backup.to_string())?;
    let output = run(node, "import", &[&path.display().to_string()])?;
    let changes = output.lines().filter(|line| line.starts_with("applied")).count();
    ensure!(changes == expected_changes, "klamm import:\n{output}");
    let mut exported = Value::Null;
    // The broker applies a change shortly after the controller has confirmed it.
    for _ in 0..EXPORTS_MAX {
        exported = serde_json::from_str(&run(node, "export", &[])?)?;
        let has_section = |section: &&str| {
            let entries = |file: &Value| file[*section].as_array().cloned().unwrap_or_default();
            entries(&backup).iter().all(|entry| entries(&exported).contains(entry))
        };
        if ["topics", "configs", "quotas", "offsets"].iter().all(has_section) {
            return Ok(());
        }
        thread::sleep(Duration::from_millis(500));
    }
    bail!("klamm export lacks an imported entry: {exported:#}")
}

fn run(node: &Node, tool: &str, arguments: &[&str]) -> Result<String> {
    let program = Program::new(layout::klamm(), &[tool, "--bootstrap-server", &node.bootstrap()]);
    Ok(program.arguments(arguments).run_checked()?.stdout)
}

const EXPORTS_MAX: usize = 20;
