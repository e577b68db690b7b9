//! Runs the command lines of `klamm remote` against a simulated cluster.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use klamm_io::sim::Simulation;
use klamm_types::Uuid;

use crate::tiered_storage::simulated_cluster::{Cluster, LATEST_TIERED, Records, sleep_seconds, until};

/// Returns whether the command succeeded, and its output followed by its error.
pub(super) async fn run(cluster: &Cluster, line: &str) -> (bool, String) {
    // A broker has started once a heartbeat unfences it, which its own metadata shows slightly later.
    until("a broker", async || !cluster.client.nodes().await.unwrap().is_empty()).await;
    let broker = cluster.client.nodes().await.unwrap().remove(0).endpoint;
    let line = format!(
        "{line} --bootstrap-server {broker} --url {}",
        cluster.storage().settings().describe()
    );
    let arguments: Vec<String> = line.split(' ').map(str::to_owned).collect();
    let lines = Arc::new(Mutex::new(Vec::new()));
    let sink = lines.clone();
    let print = Box::new(move |line: &str| sink.lock().unwrap().push(line.to_owned()));
    let outcome = Box::pin(klamm::execute_remote_command(cluster.client.io(), &arguments, print)).await;
    let mut lines = lines.lock().unwrap();
    lines.extend(outcome.as_ref().err().map(|error| format!("{error:#}")));
    (outcome.is_ok(), lines.join("\n"))
}

pub(super) async fn succeeds(cluster: &Cluster, line: &str, expected: &str) -> String {
    let (is_ok, output) = run(cluster, line).await;
    assert!(
        is_ok && output.contains(expected),
        "`{line}` must print `{expected}`:\n{output}"
    );
    output
}

pub(super) async fn fails(cluster: &Cluster, line: &str, expected: &str) -> String {
    let (is_ok, output) = run(cluster, line).await;
    assert!(
        !is_ok && output.contains(expected),
        "`{line}` must fail with `{expected}`:\n{output}"
    );
    output
}

/// Kills a command once it has added or deleted this number of objects.
pub(super) async fn interrupt(cluster: &Cluster, line: &str, objects: usize) {
    set_latency(cluster, 500);
    let count = cluster.bucket.keys().len();
    tokio::select! {
        biased;
        (_, output) = run(cluster, line) => panic!("`{line}` was not interrupted:\n{output}"),
        () = until("some progress", async || cluster.bucket.keys().len().abs_diff(count) >= objects) => {}
    }
    set_latency(cluster, 0);
}

pub(super) fn set_latency(cluster: &Cluster, milliseconds: u64) {
    cluster.set_latency(Duration::from_millis(milliseconds));
}

pub(super) async fn topic_id(cluster: &Cluster, name: &str) -> Uuid {
    cluster.client.metadata(Some(&[name.to_owned()])).await.unwrap().topics[0].topic_id
}

/// Waits for the uploads of a topic, and returns those of `records` that are in the bucket.
pub(super) async fn uploaded(cluster: &Cluster, topic: &str, mut records: Records) -> Records {
    sleep_seconds(5).await;
    let last = cluster.offset(topic, LATEST_TIERED).await;
    records.retain(|(offset, _)| *offset <= last);
    assert!(!records.is_empty());
    records
}

/// Starts a cluster, fills its topic `t` and loses the cluster. Returns the topic's ID and its uploaded records.
pub(super) async fn lose_topic(simulation: &Simulation, name: &'static str, properties: &str) -> (Uuid, Records) {
    let cluster = Cluster::start_named(simulation, name, 1, properties).await;
    let records = uploaded(&cluster, "t", cluster.tier(&[1]).await).await;
    let id = topic_id(&cluster, "t").await;
    lose(cluster).await;
    (id, records)
}

pub(super) async fn lose(mut cluster: Cluster) {
    cluster.kill(1).await;
    cluster.kill(0).await;
    age_segments(&cluster);
}

/// Makes all segments older than any later write. The simulated bucket uses the writer's clock, and the clock of a new host starts
/// at the same time as that of the first one did.
pub(super) fn age_segments(cluster: &Cluster) {
    for key in cluster.bucket.keys().iter().filter(|key| !key.contains("/klamm-")) {
        cluster.bucket.set_object(key, cluster.bucket.object(key));
    }
}

/// Returns the keys of a topic's objects with this suffix, by offset.
pub(super) fn keys_of(cluster: &Cluster, topic: Uuid, suffix: &str) -> Vec<String> {
    let keys = cluster.bucket.keys().into_iter();
    keys.filter(|key| key.contains(&format!("-{topic}/")) && key.ends_with(suffix))
        .collect()
}

/// Returns the command that deletes the source of a restore, without the waiting time.
pub(super) fn gc_line(topic: Uuid) -> String {
    format!("gc --topic-id {topic} --original-destroyed --min-age-hours 0 --execute")
}
