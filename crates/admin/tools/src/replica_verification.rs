//! `kafka-replica-verification`: fetches each partition from all its replicas and reports batches that differ. It runs
//! until it is stopped.
//!
//! Only data below a replica's high watermark is compared. A partition advances at the pace of its slowest replica, and
//! stalls while one of its brokers is down.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use klamm_client::{
    Admin, ClientError, EndpointKind, IsolationLevel, LATEST_TIMESTAMP, Target, fetch_partition, fetched_bytes,
};
use klamm_config::Properties;
use klamm_io::Monotonic;
use klamm_protocol::messages::fetch_request::{FetchPartition, FetchRequest, FetchTopic, ReplicaState};
use klamm_protocol::messages::fetch_response::{FetchResponse, PartitionData};
use klamm_records::{Batch, Batches};
use klamm_types::{TopicPartition, Uuid};

use crate::admin;
use crate::failure::{Failure, Outcome, bail};
use crate::java;
use crate::options::{Opt, Options, integer, long, text};
use crate::terminal::Terminal;
use crate::topic_filter::TopicFilter;

pub(crate) const OPTIONS: &[Opt] = &[
    text(
        "broker-list",
        "hostname:port,...,hostname:port",
        "REQUIRED: The brokers to connect to.",
    ),
    text(
        "topics-include",
        "Java regex (String)",
        "Topics to verify, as a regular expression (default: .*)",
    ),
    long(
        "time",
        "timestamp/-1(latest)/-2(earliest)",
        "Start at the first offset at or after this timestamp. (default: -1)",
    ),
    integer(
        "fetch-size",
        "bytes",
        "The maximum bytes per partition in each fetch. (default: 1048576)",
    ),
    integer(
        "max-wait-ms",
        "ms",
        "The maximum time that a fetch waits for new records. (default: 1000)",
    ),
    long(
        "report-interval-ms",
        "ms",
        "The interval between reports of the maximum lag. (default: 30000)",
    ),
];

/// The partitions that are compared.
struct Verification {
    topics: BTreeMap<Uuid, String>,
    partitions: Vec<Partition>,
    fetch_size: i32,
    wait: Duration,
}

struct Partition {
    id: TopicPartition,
    topic_id: Uuid,
    replicas: Vec<i32>,
    /// The offset up to which all replicas have been verified as equal. Data before the starting offset is not verified.
    offset: i64,
}

/// The report entry for the partition with the largest lag.
#[derive(Debug, PartialEq, Eq)]
struct Lag {
    records: i64,
    partition: TopicPartition,
    offset: i64,
}

/// The fetched data of one partition's replicas, by broker.
type ReplicaData = BTreeMap<i32, PartitionData>;

/// The result of comparing a partition's replicas.
#[derive(Debug, Default, PartialEq, Eq)]
struct Comparison {
    next_offset: Option<i64>,
    /// Batches whose checksums differ.
    differences: Vec<String>,
    /// A description of the divergence if corresponding batches end at different offsets. The replicas cannot be compared
    /// beyond that point.
    divergence: Option<String>,
}

pub(crate) async fn run(args: &[String], terminal: &mut Terminal<'_>) -> Outcome {
    let options = Options::parse(OPTIONS, args)?;
    options.handle_help_and_version(
        "Validate that all replicas for a set of topics have the same data.",
        terminal,
    )?;
    options.require(&["broker-list"])?;
    terminal.error_line("This tool is deprecated and may be removed in a future major release.")?;
    let servers = options.value("broker-list")?.unwrap_or_default();
    admin::check_servers(servers)?;
    let report_interval = options.number("report-interval-ms")?.unwrap_or(REPORT_INTERVAL_MS);
    let admin = admin::connect(terminal, servers, EndpointKind::Brokers, &Properties::new())?;
    let mut verification = Verification::new(&admin, &options).await?;
    let mut signals = terminal.listen_for_signals()?;
    let started = format_now(terminal);
    terminal.line(format!("{started}: verification process is started"))?;
    terminal.out.flush()?;
    let work = async {
        let mut reported_at = terminal.io.clock.monotonic();
        loop {
            let lag = verification.verify_once(&admin, terminal).await?;
            report_lag(
                &lag,
                verification.partitions.len(),
                report_interval,
                &mut reported_at,
                terminal,
            )?;
            terminal.out.flush()?;
        }
    };
    signals.run_until_signal(work).await
}

fn report_lag(
    lag: &Lag,
    partitions: usize,
    interval_ms: u64,
    reported_at: &mut Monotonic,
    terminal: &mut Terminal<'_>,
) -> Outcome {
    let now = terminal.io.clock.monotonic();
    if now.since(*reported_at) <= Duration::from_millis(interval_ms) {
        return Ok(());
    }
    *reported_at = now;
    let Lag {
        records,
        partition,
        offset,
    } = lag;
    let time = format_now(terminal);
    terminal.line(format!(
        "{time}: max lag is {records} for partition {partition} at offset {offset} among {partitions} partitions"
    ))?;
    Ok(())
}

impl Verification {
    async fn new(admin: &Admin, options: &Options) -> Result<Self, Failure> {
        let filter = TopicFilter::new(options.value("topics-include")?.unwrap_or(".*"))?;
        let start_timestamp = options.number("time")?.unwrap_or(LATEST_TIMESTAMP);
        let mut topics = BTreeMap::new();
        let mut partitions = Vec::new();
        for topic in admin.list_topics().await? {
            let name = topic.name.unwrap_or_default();
            if !filter.matches(&name)? {
                continue;
            }
            partitions.extend(topic.partitions.into_iter().map(|partition| Partition {
                id: TopicPartition::new(&name, partition.partition_index),
                topic_id: topic.topic_id,
                replicas: partition.replica_nodes,
                offset: 0,
            }));
            topics.insert(topic.topic_id, name);
        }
        if partitions.is_empty() {
            bail!(
                "No topics found. [topics-include] if specified, is either filtering out all topics or there is no topic."
            );
        }
        java::sort_in_hash_order(&mut partitions, 16, |partition| java::hash_partition(&partition.id));
        // Look up the end offsets first, so that a partition with no record at or after the start time starts at its end
        // offset.
        for timestamp in [LATEST_TIMESTAMP, start_timestamp] {
            let requested = partitions
                .iter()
                .map(|partition| (partition.id.clone(), timestamp))
                .collect();
            let listed = admin
                .client
                .list_offsets(&requested, IsolationLevel::ReadUncommitted)
                .await?;
            for partition in &mut partitions {
                if let Some(Ok(found)) = listed.get(&partition.id)
                    && found.offset >= 0
                {
                    partition.offset = found.offset;
                }
            }
        }
        Ok(Self {
            topics,
            partitions,
            fetch_size: options.number("fetch-size")?.unwrap_or(FETCH_SIZE),
            wait: Duration::from_millis(options.number("max-wait-ms")?.unwrap_or(WAIT_MS)),
        })
    }

    /// Fetches from each broker once and compares the results.
    async fn verify_once(&mut self, admin: &Admin, terminal: &mut Terminal<'_>) -> Result<Lag, Failure> {
        let brokers: BTreeSet<i32> = self
            .partitions
            .iter()
            .flat_map(|partition| partition.replicas.iter().copied())
            .collect();
        let mut fetched: BTreeMap<TopicPartition, ReplicaData> = BTreeMap::new();
        for broker in brokers {
            let Ok(response) = self.fetch(admin, broker).await else {
                // This broker's partitions do not advance until it responds.
                admin.client.backoff().wait().await;
                continue;
            };
            for topic in response.responses {
                let Some(name) = self.topics.get(&topic.topic_id) else {
                    continue;
                };
                for partition in topic.partitions {
                    let id = TopicPartition::new(name, partition.partition_index);
                    fetched.entry(id).or_default().insert(broker, partition);
                }
            }
        }
        let mut largest: Option<Lag> = None;
        for partition in &mut self.partitions {
            let fetched = fetched.remove(&partition.id).unwrap_or_default();
            let comparison = compare(&partition.replicas, &fetched);
            for line in comparison.differences.iter().chain(&comparison.divergence) {
                let time = format_now(terminal);
                terminal.line(format!("{time}: partition {}{line}", partition.id))?;
            }
            if comparison.divergence.is_some() {
                return Err(Failure::Reported);
            }
            partition.offset = comparison.next_offset.unwrap_or(partition.offset);
            let high_watermark = fetched.values().map(|replica| replica.high_watermark).max();
            let records = high_watermark.unwrap_or(-1) - partition.offset;
            if largest.as_ref().is_none_or(|largest| records > largest.records) {
                largest = Some(Lag {
                    records,
                    partition: partition.id.clone(),
                    offset: partition.offset,
                });
            }
        }
        largest.ok_or_else(|| Failure::message("there are no partitions"))
    }

    /// Fetches from a broker as a debugging consumer, which followers also serve.
    async fn fetch(&self, admin: &Admin, broker: i32) -> Result<FetchResponse, ClientError> {
        let mut topics: BTreeMap<Uuid, FetchTopic> = BTreeMap::new();
        for partition in self
            .partitions
            .iter()
            .filter(|partition| partition.replicas.contains(&broker))
        {
            let topic = topics.entry(partition.topic_id).or_insert_with(|| FetchTopic {
                topic_id: partition.topic_id,
                ..Default::default()
            });
            topic.partitions.push(FetchPartition {
                log_start_offset: 0,
                ..fetch_partition(partition.id.partition.0, partition.offset, self.fetch_size)
            });
        }
        let request = FetchRequest {
            replica_state: ReplicaState {
                replica_id: DEBUGGING_CONSUMER,
                ..Default::default()
            },
            max_wait_ms: i32::try_from(self.wait.as_millis()).unwrap_or(i32::MAX),
            min_bytes: 1,
            max_bytes: RESPONSE_BYTES_MAX,
            topics: topics.into_values().collect(),
            ..Default::default()
        };
        let connection = admin.client.connection(Target::Node(broker)).await?;
        connection.send_with_extra_timeout(&request, self.wait).await
    }
}

/// Compares replicas batch by batch, as far as all of them have data below their high watermarks.
fn compare(replicas: &[i32], fetched: &ReplicaData) -> Comparison {
    let mut comparison = Comparison::default();
    let mut all: Vec<(i32, i64, Batches<'_>)> = Vec::new();
    for replica in replicas {
        let Some(partition) = fetched.get(replica) else {
            return comparison;
        };
        let records = fetched_bytes(partition);
        all.push((*replica, partition.high_watermark, Batches::new(records)));
    }
    loop {
        let mut first: Option<(i32, Batch<'_>)> = None;
        for (replica, high_watermark, batches) in &mut all {
            let Some(Ok(batch)) = batches.next() else {
                return comparison;
            };
            let last_offset = batch.header().last_offset().0;
            let crc = batch.header().crc();
            if last_offset >= *high_watermark {
                return comparison;
            }
            let Some((other, expected)) = &first else {
                first = Some((*replica, batch));
                continue;
            };
            let expected = expected.header();
            if expected.last_offset().0 != last_offset {
                comparison.divergence = Some(format!(
                    ": replica {other}'s offset {} doesn't match replica {replica}'s offset {last_offset}",
                    expected.last_offset()
                ));
                return comparison;
            }
            if expected.crc() != crc {
                comparison.differences.push(format!(
                    " has unmatched checksum at offset {last_offset}; replica {other}'s checksum {}; replica \
                     {replica}'s checksum {crc}",
                    expected.crc()
                ));
            }
        }
        let Some((_, batch)) = first else { return comparison };
        comparison.next_offset = Some(batch.header().next_offset().0);
    }
}

/// Formats the current time with Java's pattern `yyyy-MM-dd HH:mm:ss,SSS`.
fn format_now(terminal: &Terminal<'_>) -> String {
    let wall = jiff::Timestamp::from_millisecond(terminal.io.clock.wall().0).unwrap_or_default();
    let local = wall.to_zoned_datetime(jiff::tz::TimeZone::system());
    local.strftime("%Y-%m-%d %H:%M:%S,%3f").to_string()
}

/// `FetchRequest.DEBUGGING_CONSUMER_ID`.
const DEBUGGING_CONSUMER: i32 = -2;
const FETCH_SIZE: i32 = 1 << 20;
const RESPONSE_BYTES_MAX: i32 = 50 << 20;
const WAIT_MS: u64 = 1000;
const REPORT_INTERVAL_MS: u64 = 30_000;

#[cfg(test)]
mod tests {
    use klamm_records::{BatchBuilder, BatchSpec};
    use klamm_types::{Offset, Timestamp};

    use super::*;

    fn batch(offset: i64, value: &str) -> Vec<u8> {
        let mut builder = BatchBuilder::new(BatchSpec {
            base_offset: Offset(offset),
            ..Default::default()
        });
        builder.push(Timestamp(0), None, Some(value.as_bytes()));
        builder.build()
    }

    #[test]
    fn replicas_are_compared_below_their_high_watermarks() {
        let check = |replicas: [(i64, &[(i64, &str)]); 2], expected: (Option<i64>, &[&str], Option<&str>)| {
            let fetched = (1..).zip(replicas).map(|(broker, (high_watermark, batches))| {
                let records: Vec<u8> = batches
                    .iter()
                    .flat_map(|(offset, value)| batch(*offset, value))
                    .collect();
                let partition = PartitionData {
                    high_watermark,
                    records: Some(records.into()),
                    ..Default::default()
                };
                (broker, partition)
            });
            let comparison = compare(&[1, 2], &fetched.collect());
            let differences = comparison
                .differences
                .iter()
                .map(|line| line.split(';').next().unwrap());
            assert_eq!(comparison.next_offset, expected.0);
            assert!(differences.eq(expected.1.iter().copied()), "{comparison:?}");
            assert_eq!(comparison.divergence.as_deref(), expected.2);
        };
        let three: &[(i64, &str)] = &[(0, "a"), (1, "b"), (2, "c")];
        check([(3, three), (3, three)], (Some(3), &[], None));
        check([(3, three), (2, three)], (Some(2), &[], None));
        check([(3, three), (3, &three[..1])], (Some(1), &[], None));
        check([(3, three), (3, &[])], (None, &[], None));
        check(
            [(3, three), (3, &[(0, "a"), (1, "x"), (2, "c")])],
            (Some(3), &[" has unmatched checksum at offset 1"], None),
        );
        check(
            [(3, three), (4, &[(0, "a"), (2, "c")])],
            (
                Some(1),
                &[],
                Some(": replica 1's offset 1 doesn't match replica 2's offset 2"),
            ),
        );
    }

    #[test]
    fn partition_does_not_advance_while_a_broker_is_down() {
        assert_eq!(
            compare(&[1, 2], &ReplicaData::from([(1, PartitionData::default())])),
            Comparison::default()
        );
    }
}
