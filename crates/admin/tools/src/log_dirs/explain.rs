//! `--explain`, which Apache Kafka does not have: shows which topics fill a disk, and which command frees the most space.

use std::collections::BTreeMap;

use klamm_channels::BrokerQuery;
use klamm_client::{Admin, resource_type};
use klamm_protocol::messages::describe_log_dirs_response::DescribeLogDirsResult;

use crate::failure::{Failure, Outcome};
use crate::terminal::Terminal;

/// A topic's disk usage in one log directory.
#[derive(Debug, Default)]
struct TopicUsage {
    bytes: u64,
    partitions: Vec<u64>,
}

/// A suggested lower size limit for a topic with the `delete` cleanup policy, and the space that it would free.
struct Advice {
    topic: String,
    /// The suggested value of `retention.bytes`, which limits the size of each partition.
    retention_bytes: u64,
    freed_bytes: u64,
}

pub(super) async fn explain(
    admin: &Admin,
    servers: &str,
    described: &[(i32, Vec<DescribeLogDirsResult>)],
    topics: &[&str],
    terminal: &mut Terminal<'_>,
) -> Outcome {
    for (broker, dirs) in described {
        let report = BrokerQuery::Storage
            .send(&admin.client, *broker)
            .await?
            .storage
            .unwrap_or_default();
        for dir in dirs {
            if dir.error_code != 0 {
                terminal.line(format!(
                    "Broker {broker}, {}: offline or hung, so its usage is unknown. Run klamm status.",
                    dir.log_dir
                ))?;
                continue;
            }
            let total = bytes(dir.total_bytes);
            let usable = bytes(dir.usable_bytes);
            let percent = (usable * 100).checked_div(total).unwrap_or(0);
            terminal.line(format!(
                "Broker {broker}, {}: {} of {} free ({percent} %)",
                dir.log_dir,
                format_size(usable),
                format_size(total)
            ))?;
            let largest = largest_topics(dir, topics);
            for (topic, usage) in largest.iter().take(TOPICS_SHOWN) {
                let partitions = usage.partitions.len();
                terminal.line(format!(
                    "  {topic}: {} in {partitions} partition(s)",
                    format_size(usage.bytes)
                ))?;
            }
            let strays = report.strays_in(&dir.log_dir);
            if strays.directories > 0 {
                terminal.line(format!(
                    "  {}.",
                    describe_strays(&dir.log_dir, strays.directories, strays.bytes)
                ))?;
            }
            match advise(admin, &largest).await? {
                Some(advice) => terminal.line(format!(
                    "  To free the most space (about {}), run: kafka-configs.sh --bootstrap-server {servers} --alter \
                     --entity-type topics --entity-name {} --add-config retention.bytes={}",
                    format_size(advice.freed_bytes),
                    advice.topic,
                    advice.retention_bytes
                ))?,
                None => {
                    terminal.line("  No topic in this directory has complete segments that retention can delete.")?
                }
            }
        }
    }
    Ok(())
}

/// Describes the stray partition directories of a log directory, with the remedy.
pub(crate) fn describe_strays(log_dir: &str, directories: u64, bytes: u64) -> String {
    let noun = if directories == 1 { "directory" } else { "directories" };
    format!(
        "{} of stray data in {directories} {noun} ({log_dir}/*-stray). A stray that remains may be the only copy of its \
         records: inspect it with `klamm dump-log`, then recover or delete it",
        format_size(bytes)
    )
}

/// Returns the topics in a directory, largest first. If `requested` is not empty, only those topics are included.
fn largest_topics(dir: &DescribeLogDirsResult, requested: &[&str]) -> Vec<(String, TopicUsage)> {
    let mut topics: BTreeMap<&str, TopicUsage> = BTreeMap::new();
    let is_requested = |name: &str| requested.is_empty() || requested.contains(&name);
    for topic in dir.topics.iter().filter(|topic| is_requested(&topic.name)) {
        let usage = topics.entry(&topic.name).or_default();
        for partition in &topic.partitions {
            usage.bytes += bytes(partition.partition_size);
            usage.partitions.push(bytes(partition.partition_size));
        }
    }
    let mut topics: Vec<(String, TopicUsage)> = topics
        .into_iter()
        .map(|(name, usage)| (name.to_owned(), usage))
        .collect();
    topics.sort_by_key(|(_, usage)| std::cmp::Reverse(usage.bytes));
    topics
}

async fn advise(admin: &Admin, largest: &[(String, TopicUsage)]) -> Result<Option<Advice>, Failure> {
    let mut best: Option<Advice> = None;
    for (topic, usage) in largest.iter().take(TOPICS_SHOWN) {
        let configs = admin.describe_configs(resource_type::TOPIC, topic, false).await?;
        let value = |name: &str| {
            let config = configs.iter().find(|config| config.name == name);
            config.and_then(|config| config.value.as_deref())
        };
        let number = |name: &str| value(name).and_then(|value| value.parse::<u64>().ok());
        if !value("cleanup.policy").is_some_and(|policy| policy.contains("delete")) {
            continue;
        }
        let Some((retention_bytes, freed_bytes)) = usage.suggest_retention(number("segment.bytes").unwrap_or(1)) else {
            continue;
        };
        // Do not suggest a limit if the topic already has the same or a lower limit that retention has not applied yet.
        let is_new = number("retention.bytes").is_none_or(|limit| limit > retention_bytes);
        if is_new && best.as_ref().is_none_or(|best| best.freed_bytes < freed_bytes) {
            best = Some(Advice {
                topic: topic.clone(),
                retention_bytes,
                freed_bytes,
            });
        }
    }
    Ok(best)
}

impl TopicUsage {
    /// Returns a suggested per-partition size limit and the number of bytes that it would free. The limit is chosen to
    /// remove half of the largest partition, or failing that, the partition's oldest segment. Retention deletes a segment
    /// only if the partition is still at least as large as the limit afterward.
    fn suggest_retention(&self, segment_bytes: u64) -> Option<(u64, u64)> {
        let largest = self.partitions.iter().max().copied()?;
        let segment_bytes = segment_bytes.max(1);
        let freed = |limit: u64| -> u64 {
            let excess = self.partitions.iter().map(|size| size.saturating_sub(limit));
            excess.map(|bytes| bytes / segment_bytes * segment_bytes).sum()
        };
        let limits = [largest / 2, largest.saturating_sub(segment_bytes)];
        limits
            .map(|limit| (limit, freed(limit)))
            .into_iter()
            .find(|(_, freed)| *freed > 0)
    }
}

fn bytes(value: i64) -> u64 {
    u64::try_from(value).unwrap_or(0)
}

fn format_size(bytes: u64) -> bytesize::Display {
    bytesize::ByteSize(bytes).display().si()
}

const TOPICS_SHOWN: usize = 5;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_segments_count_as_freed() {
        let suggest = |partitions: &[u64]| {
            let usage = TopicUsage {
                bytes: partitions.iter().sum(),
                partitions: partitions.to_vec(),
            };
            usage.suggest_retention(100)
        };
        assert_eq!(suggest(&[1000, 350]), Some((500, 500)));
        assert_eq!(suggest(&[1000, 850]), Some((500, 800)));
        assert_eq!(suggest(&[150]), Some((50, 100)));
        assert_eq!(suggest(&[99, 40]), None, "all data is in active segments");
    }
}
