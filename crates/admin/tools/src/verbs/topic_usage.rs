//! The sizes and the recent use of topics, for `klamm topic list` and `klamm topic delete`.

use std::collections::BTreeMap;

use bytesize::ByteSize;
use futures_util::future::join_all;
use klamm_channels::{ClusterUsage, Grouping, Usage, UsageQuery};
use klamm_client::{Admin, ClientError};
use klamm_io::time;
use serde_json::{Value, json};

use super::output::{Columns, Output, format_table};
use super::time::{format_age, format_time};
use super::top::query_usage;
use crate::failure::Outcome;
use crate::terminal::{Terminal, printable};

/// Prints the summaries of topics with their sizes and their last use.
pub(super) async fn print_list(admin: &Admin, mut items: Vec<Value>, output: &mut Output<'_, '_>) -> Outcome {
    let query = UsageQuery::new(Grouping::Topic, Vec::new());
    let (usage, sizes) = tokio::try_join!(query_usage(admin, &query), read_sizes(admin))?;
    let by_topic = BTreeMap::from_iter(usage.rows.iter().map(|(key, usage)| (key.topic.as_str(), usage)));
    let now_ms = admin.client.io().clock.wall().0;
    let mut rows = Vec::new();
    for item in &mut items {
        let name = item["name"].as_str().unwrap_or_default();
        let partitions = sizes.get(name).filter(|sizes| item["partitionCount"] == sizes.len());
        let size = partitions.map(|sizes| sizes.values().sum::<u64>());
        let used = by_topic.get(name).map(|usage| **usage).unwrap_or_default();
        let mut row = item.clone();
        (item["sizeBytes"], row["sizeBytes"]) = (
            json!(size),
            json!(size.map_or("?".to_owned(), |size| ByteSize(size).to_string())),
        );
        for (field, time) in [("lastWriteAt", used.last_write), ("lastReadAt", used.last_read)] {
            let unknown = (!usage.uncounted.is_empty()).then(|| "?".to_owned());
            (item[field], row[field]) = (json!(time), json!(time.map(|ms| format_age(ms, now_ms)).or(unknown)));
        }
        item["usageKnownSince"] = json!(usage.since.filter(|_| usage.uncounted.is_empty()));
        rows.push(row);
    }
    output.print("topics", &items, &[format_table(LIST, &rows)])?;
    if output.is_json || items.is_empty() {
        return Ok(());
    }
    let since = usage
        .since
        .map(|ms| format!("Writes and reads are known since {}.", format_time(ms)));
    print_notes(since, &usage, output.terminal)
}

/// Names the clients that have written or read each topic.
pub(super) async fn print_clients(admin: &Admin, topics: &[String], terminal: &mut Terminal<'_>) -> Outcome {
    let now_ms = admin.client.io().clock.wall().0;
    let mut usage = ClusterUsage::default();
    for topic in topics.iter().take(TOPICS_MAX) {
        usage = query_usage(admin, &UsageQuery::new(Grouping::Instance, vec![topic.clone()])).await?;
        let Some(since) = usage.since else { break };
        usage
            .rows
            .sort_by_key(|(_, usage)| std::cmp::Reverse(usage.last_request));
        for (key, used) in usage.rows.iter().take(CLIENTS_SHOWN) {
            let client = if key.is_other {
                "other clients".to_owned()
            } else {
                format!("{:?} of {} at {}", key.client_id, key.user, key.address)
            };
            terminal.error_line(printable(&format!(
                "{topic} was {} by {client}.",
                describe_use(used, now_ms)
            )))?;
        }
        match usage.rows.len() {
            0 => terminal.error_line(format!("No use of {topic} is known since {}.", format_time(since)))?,
            1..=CLIENTS_SHOWN => {}
            count => terminal.error_line(format!("{topic} had {} more clients.", count - CLIENTS_SHOWN))?,
        }
    }
    let rest = (topics.len() > TOPICS_MAX).then(|| format!("Only the first {TOPICS_MAX} topics were checked."));
    print_notes(rest, &usage, terminal)
}

fn describe_use(usage: &Usage, now_ms: i64) -> String {
    let times = [("written", usage.last_write), ("read", usage.last_read)];
    let mut uses = Vec::from_iter(times.into_iter().filter_map(|(verb, time)| Some((verb, time?))));
    if uses.is_empty() {
        uses.extend(usage.last_request.map(|ms| ("requested", ms)));
    }
    Vec::from_iter(
        uses.iter()
            .map(|(verb, ms)| format!("{verb} {}", format_age(*ms, now_ms))),
    )
    .join(" and ")
}

fn print_notes(first: Option<String>, usage: &ClusterUsage, terminal: &mut Terminal<'_>) -> Outcome {
    for note in first.into_iter().chain(usage.describe_uncounted()) {
        terminal.error_line(printable(&note))?;
    }
    Ok(())
}

/// Returns the size of each partition's largest replica, among the brokers that respond and that this user may query.
async fn read_sizes(admin: &Admin) -> Result<BTreeMap<String, BTreeMap<i32, u64>>, ClientError> {
    let nodes = admin.client.nodes().await?;
    let queries = nodes
        .iter()
        .map(|node| time::timeout(SIZE_TIMEOUT, admin.describe_log_dirs(node.id, None)));
    let mut sizes = BTreeMap::<String, BTreeMap<i32, u64>>::new();
    let directories = join_all(queries).await.into_iter().flatten().flatten().flatten();
    for topic in directories.flat_map(|directory| directory.topics) {
        let partitions = sizes.entry(topic.name).or_default();
        for replica in topic.partitions {
            let size = partitions.entry(replica.partition_index).or_default();
            *size = (*size).max(replica.partition_size.unsigned_abs());
        }
    }
    Ok(sizes)
}

const LIST: Columns<'_> = &[
    ("TOPIC", "name"),
    ("PARTITIONS", "partitionCount"),
    ("REPLICAS", "replicationFactor"),
    ("SIZE", "sizeBytes"),
    ("LAST-WRITE", "lastWriteAt"),
    ("LAST-READ", "lastReadAt"),
];
const SIZE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(3);
const TOPICS_MAX: usize = 20;
const CLIENTS_SHOWN: usize = 5;
