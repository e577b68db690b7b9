//! Runs `status`, `brokers decommission`, `export` and `import`, and compares each success with the true state.

use std::path::Path;

use klamm_io::Disk;
use klamm_metadata::{ConfigResource, MetadataImage, PartitionRegistration};
use klamm_types::NodeId;
use serde_json::{Value, json};

use super::context::{TOPICS, choose, sleep_between};
use super::plan::Feature;
use super::shell::Shell;
use super::timeline::{Facts, partition_facts};
use super::{group_offsets, remote_commands};
use crate::coverage::Coverage;

/// Runs the commands of those of `features` that the run has, until the faults stop.
pub(super) async fn run(mut shell: Shell<'_>, features: &[Feature]) {
    let context = shell.context;
    let features: Vec<Feature> = features
        .iter()
        .copied()
        .filter(|feature| context.plan.has(*feature))
        .collect();
    while !features.is_empty() && !context.world.phase.is_liveness() {
        sleep_between(&shell.random, 200, 3000).await;
        let _turn = context.turn.read().await;
        match choose(&shell.random, &features) {
            Feature::Status => query_status(&mut shell).await,
            Feature::Decommission => decommission(&mut shell).await,
            // A failure is permitted during the faults.
            Feature::Backup => drop(export_and_import(&mut shell).await),
            _ => remote_commands::run_any(&mut shell).await,
        }
    }
}

async fn query_status(shell: &mut Shell<'_>) {
    let node = shell.context.pick_broker(&shell.random).id;
    let (line, objections): (String, fn(&MetadataImage, NodeId) -> Facts) = match shell.random.between(0, 2) {
        0 => (format!("status --safe-to-stop {node}"), outages_without),
        1 => (format!("status --in-sync {node}"), lag_of),
        _ => ("status".to_owned(), |image, _| {
            image.cluster.brokers.keys().flat_map(|id| lag_of(image, *id)).collect()
        }),
    };
    let output = shell.run(&line).await;
    shell
        .check_success(&output, Coverage::StatusChecked, |image| objections(image, node))
        .await;
}

fn outages_without(image: &MetadataImage, node: NodeId) -> Facts {
    partition_facts(image, &format!("needs broker {node}"), |topic, partition| {
        let levels = [ConfigResource::topic(topic), ConfigResource::default_broker()];
        let min: Option<usize> = levels
            .iter()
            .find_map(|level| image.configs.get(level, "min.insync.replicas")?.parse().ok());
        partition.has_leader() && partition.isr.contains(&node) && partition.isr.len() <= min.unwrap_or(1)
    })
}

fn lag_of(image: &MetadataImage, node: NodeId) -> Facts {
    let is_missing = |_: &str, partition: &PartitionRegistration| {
        partition.replicas.contains(&node)
            && !partition.isr.contains(&node)
            && !partition.adding_replicas.contains(&node)
    };
    let mut facts = partition_facts(image, &format!("is out of sync on broker {node}"), is_missing);
    if image.cluster.broker(node).is_some_and(|broker| broker.is_fenced) {
        facts.insert(format!("broker {node} is fenced"));
    }
    facts
}

async fn decommission(shell: &mut Shell<'_>) {
    let node = shell.context.pick_broker(&shell.random).id;
    let line = format!("brokers decommission {node}");
    let output = shell.run(&line).await;
    let text = format!("has a replica on broker {node}");
    let replicas =
        |image: &MetadataImage| partition_facts(image, &text, |_, partition| partition.replicas.contains(&node));
    shell
        .check_success(&output, Coverage::DecommissionChecked, replicas)
        .await;
    shell.run(&format!("{line} --cancel")).await;
}

/// Exports the cluster, adds a topic to the file, and imports the file into the same cluster.
pub(super) async fn export_and_import(shell: &mut Shell<'_>) -> Result<(), String> {
    let groups = group_offsets::permanent_groups(shell.context);
    let output = shell.run(&format!("export {FILE}")).await;
    output.to_result()?;
    let bytes = shell.host.disk.read(Path::new(FILE)).unwrap_or_default();
    let mut file: Value = serde_json::from_slice(&bytes).unwrap_or_default();
    let omissions = |image: &MetadataImage| -> Facts {
        let topics = TOPICS.iter().map(|(name, _)| *name).chain(IMPORTED);
        let topics =
            topics.filter(|name| image.topics.get_by_name(name).is_some() && !has_entry(&file["topics"], "name", name));
        topics.map(|name| format!("the file lacks the topic {name}")).collect()
    };
    shell.check_success(&output, Coverage::ExportChecked, omissions).await;
    if let Some(group) = groups.iter().find(|group| !has_entry(&file["offsets"], "group", group)) {
        shell.report(&output, &format!("the file lacks the offsets of {group}"));
    }
    // The import would rightly recreate a group that is deleted in the meantime.
    if let Some(offsets) = file.get_mut("offsets").and_then(Value::as_array_mut) {
        offsets.retain(|entry| groups.iter().any(|group| entry["group"] == *group));
    }
    let name = choose(&shell.random, &IMPORTED);
    let factor = shell.context.world.swarm.brokers().count().min(2);
    let topics = file["topics"].as_array_mut().ok_or("the file has no topics")?;
    topics.retain(|entry| entry["name"] != name);
    topics.push(json!({ "name": name, "partitions": 1, "replication_factor": factor }));
    shell
        .host
        .disk
        .replace(Path::new(FILE), file.to_string().as_bytes())
        .map_err(|error| error.to_string())?;
    let output = shell.run(&format!("import {FILE}")).await;
    let absence = |image: &MetadataImage| {
        Facts::from_iter(
            image
                .topics
                .get_by_name(name)
                .is_none()
                .then(|| format!("{name} does not exist")),
        )
    };
    shell.check_success(&output, Coverage::ImportChecked, absence).await;
    output.to_result()
}

fn has_entry(entries: &Value, field: &str, name: &str) -> bool {
    entries
        .as_array()
        .is_some_and(|entries| entries.iter().any(|entry| entry[field] == name))
}

const FILE: &str = "/backup.json";
const IMPORTED: [&str; 3] = ["operator-imported-0", "operator-imported-1", "operator-imported-2"];
