//! `klamm lag`: prints the consumer lag of groups of all types, in records and in seconds.
//!
//! Kafka has no such tool. The lag in seconds is the time for which the first unread record has been in the broker, so for a
//! stopped consumer it grows by one per second regardless of the produce rate.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use klamm_client::{Admin, ClientError, GroupPosition, UnreadRecords, WaitTime, fetch_group_positions};
use klamm_io::time;
use klamm_types::{ErrorCode, TopicPartition};
use serde_json::{Value, json};

use crate::connection::ConnectionArgs;
use crate::failure::{Failure, Outcome};
use crate::terminal::{Terminal, format_table, printable};
use crate::{admin, java, json_output};

#[derive(clap::Args)]
pub(crate) struct LagArgs {
    /// Show only these groups [default: all]
    #[arg(value_name = "GROUP")]
    groups: Vec<String>,
    /// Show only this group; can be repeated
    #[arg(long, value_name = "GROUP")]
    group: Vec<String>,
    /// Refresh every two seconds until Ctrl-C
    #[arg(long)]
    watch: bool,
    /// Print the lag as JSON
    #[arg(long)]
    json: bool,
}

pub(crate) async fn run(args: &LagArgs, connection: &ConnectionArgs, terminal: &mut Terminal<'_>) -> Outcome {
    let target = connection.resolve(terminal)?;
    let properties = target.prepare_properties(args.watch, terminal)?;
    let admin = Admin::new(admin::broker_client(&terminal.io, &target.servers, &properties)?);
    let groups: BTreeSet<&str> = args.group.iter().chain(&args.groups).map(String::as_str).collect();
    let mut signals = terminal.listen_for_signals()?;
    loop {
        let fetch = async { Ok(fetch_lags(&admin, &groups).await?) };
        let Lags {
            committed: lags,
            uncommitted,
        } = signals.run_until_signal(fetch).await?;
        if args.watch && terminal.is_interactive && !args.json {
            // Clears the screen.
            write!(terminal.out, "\x1b[2J\x1b[H")?;
        }
        if args.json {
            json_output::print_list("lags", lags.iter().map(Lag::to_json), terminal)?;
        } else {
            print(&lags, terminal)?;
        }
        explain_figures(&lags, terminal)?;
        if let Some((first, _)) = uncommitted.first() {
            terminal.error_line(printable(&format!(
                "Partitions with records but no committed offset have no row, such as {} for the group '{}'. `klamm group describe` lists them.",
                first.partition, first.group
            )))?;
        }
        let missing = missing_lag_message(&lags, &groups);
        if !args.watch {
            return missing.map_or(Ok(()), |missing| Err(Failure::message(missing)));
        }
        match missing {
            Some(missing) if args.json => terminal.error_line(missing)?,
            Some(missing) => terminal.line(missing)?,
            None => {}
        }
        match terminal.out.flush() {
            Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => return Ok(()),
            flushed => flushed?,
        }
        let wait = async {
            time::sleep(REFRESH_INTERVAL).await;
            Ok(())
        };
        signals.run_until_signal(wait).await?;
    }
}

/// A group's lag in one partition.
pub(crate) struct Lag {
    pub(crate) position: GroupPosition,
    unread: Result<UnreadRecords, ErrorCode>,
}

pub(crate) struct Lags {
    pub(crate) committed: Vec<Lag>,
    /// The partitions of the groups' topics that have records but no committed offset, with their end offsets.
    pub(crate) uncommitted: Vec<(GroupPosition, Option<i64>)>,
}

/// Returns the lag of the groups in `requested`, or of all groups if `requested` is empty.
pub(crate) async fn fetch_lags(admin: &Admin, requested: &BTreeSet<&str>) -> Result<Lags, ClientError> {
    let fetch = || async {
        let committed = fetch_committed(admin, requested).await?;
        let uncommitted = fetch_uncommitted(admin, &committed).await?;
        Ok(Lags { committed, uncommitted })
    };
    Box::pin(query_current_brokers(admin, fetch)).await
}

/// Repeats a query after a retriable error, such as that of a moving coordinator, and whenever the brokers change. It thus waits
/// for a hung broker only until that is fenced.
pub(crate) async fn query_current_brokers<T, F: Future<Output = Result<T, ClientError>>>(
    admin: &Admin,
    query: impl Fn() -> F,
) -> Result<T, ClientError> {
    let mut retry = admin.client.retry();
    loop {
        let brokers = admin.client.nodes().await?;
        let change = async {
            loop {
                time::sleep(BROKER_POLL_INTERVAL).await;
                if admin.client.nodes().await.is_ok_and(|current| current != brokers) {
                    return;
                }
            }
        };
        tokio::select! {
            biased;
            result = query() => match result {
                Err(error) => retry.backoff_after(error).await?,
                found => return found,
            },
            () = change => {}
        }
    }
}

async fn fetch_committed(admin: &Admin, requested: &BTreeSet<&str>) -> Result<Vec<Lag>, ClientError> {
    let is_requested = |group: &str| requested.is_empty() || requested.contains(group);
    let mut position = Vec::new();
    for node in admin.client.nodes().await? {
        position.extend(fetch_group_positions(&admin.client, node.id, is_requested).await?);
    }
    position.sort();
    let unread = admin.client.unread(&position).await?;
    let lag = |position: GroupPosition| Lag {
        unread: position.find_in(&unread),
        position,
    };
    Ok(position.into_iter().map(lag).collect())
}

async fn fetch_uncommitted(admin: &Admin, lags: &[Lag]) -> Result<Vec<(GroupPosition, Option<i64>)>, ClientError> {
    let positions = Vec::from_iter(lags.iter().map(|lag| lag.position.clone()));
    let topics = BTreeSet::from_iter(positions.iter().map(|position| position.partition.topic.as_str()));
    let topics = Vec::from_iter(topics.into_iter().map(str::to_owned));
    let topics = admin.client.metadata(Some(&topics)).await?.topics;
    let counts = BTreeMap::from_iter(
        topics
            .iter()
            .map(|topic| (topic.name.as_deref(), topic.partitions.len())),
    );
    let mut uncommitted =
        GroupPosition::find_uncommitted(&positions, |name| counts.get(&Some(name)).copied().unwrap_or(0));
    let unread = admin.client.unread(&uncommitted).await?;
    uncommitted.retain(|position| position.may_have_records(&unread));
    let with_end = |position: GroupPosition| {
        let end = position.find_in(&unread).ok().map(|found| found.end_offset);
        (position, end)
    };
    Ok(uncommitted.into_iter().map(with_end).collect())
}

/// Returns a message about a requested group or partition whose lag is missing from the table.
pub(crate) fn missing_lag_message(lags: &[Lag], requested: &BTreeSet<&str>) -> Option<String> {
    if let Some(group) = requested
        .iter()
        .find(|group| lags.iter().all(|lag| *lag.position.group != ***group))
    {
        return Some(format!(
            "Group '{group}' does not exist, has no committed offsets, or this client is not authorized to describe it."
        ));
    }
    let (partition, code) = lags
        .iter()
        .find_map(|lag| Some((&lag.position.partition, lag.unread.err()?)))?;
    Some(format!("Cannot determine the lag for {partition}: {}", explain(code)))
}

/// Returns the reason why the lag in a partition is unknown.
fn explain(code: ErrorCode) -> String {
    let reason = match code {
        ErrorCode::LEADER_NOT_AVAILABLE => "The partition has no leader. Start a broker that has one of its replicas.",
        ErrorCode::NOT_LEADER_OR_FOLLOWER => "The partition's leader has just changed. Run the command again.",
        ErrorCode::UNKNOWN_SERVER_ERROR => "The leader returned no result for the partition. Check the leader's log.",
        code => return java::error_message(&ClientError::Code { code, message: None }),
    };
    reason.to_owned()
}

fn print(lags: &[Lag], terminal: &mut Terminal<'_>) -> Outcome {
    let header = [
        "GROUP",
        "TOPIC",
        "PARTITION",
        "CURRENT-OFFSET",
        "LOG-END-OFFSET",
        "LAG",
        "LAG-SECONDS",
    ];
    let mut rows = vec![header.map(str::to_owned)];
    rows.extend(lags.iter().map(Lag::row));
    terminal.print_checked(format_table(&rows))
}

/// Explains the first negative lag and the first inexact time on standard error.
pub(crate) fn explain_figures(lags: &[Lag], terminal: &mut Terminal<'_>) -> Outcome {
    let is_lower_limit = |lag: &&Lag| {
        lag.unread
            .is_ok_and(|unread| lag.measure(&unread).1.is_some_and(|wait| wait.is_lower_limit))
    };
    if let Some(lag) = lags.iter().find(is_lower_limit) {
        terminal.error_line(format!(
            "Records that are older than their leader's last start, as in {}, may have waited longer than LAG-SECONDS.",
            lag.position.partition
        ))?;
    }
    let lacks_time = |lag: &&Lag| {
        lag.unread
            .is_ok_and(|unread| matches!(lag.measure(&unread), (1.., None)))
    };
    if let Some(lag) = lags.iter().find(lacks_time) {
        terminal.error_line(format!(
            "The leader of {} has not reported LAG-SECONDS. Apache Kafka and Klamm 0.5.0 cannot measure it.",
            lag.position.partition
        ))?;
    }
    if let Some(lag) = lags
        .iter()
        .find(|lag| lag.unread.is_ok_and(|unread| lag.measure(&unread).0 < 0))
    {
        terminal.error_line(format!(
            "WARN The offset of group '{}' is beyond the end of {}, so the group can skip new records. Reset it with `klamm group seek`.",
            printable(&lag.position.group),
            lag.position.partition
        ))?;
    }
    Ok(())
}

/// Returns the fields of [`Lag::to_json`] for a partition without a committed offset.
pub(crate) fn unknown_to_json(group: &str, partition: &TopicPartition) -> Value {
    let mut row = json!({"groupId": group, "topic": partition.topic.as_str(), "partition": partition.partition.0});
    for field in [
        "currentOffset",
        "logEndOffset",
        "lag",
        "lagSeconds",
        "isLagSecondsLowerLimit",
        "error",
    ] {
        row[field] = Value::Null;
    }
    row
}

impl Lag {
    /// Returns the lag in records and in seconds. The end is read after the group's offset, so a negative lag is no race.
    fn measure(&self, unread: &UnreadRecords) -> (i64, Option<WaitTime>) {
        match unread.end_offset.saturating_sub(self.position.offset) {
            records @ ..0 => (records, None),
            _ => self.position.lag(unread),
        }
    }

    pub(crate) fn to_json(&self) -> Value {
        let lag = self.unread.ok().map(|unread| self.measure(&unread));
        json!({
            "groupId": &*self.position.group,
            "topic": self.position.partition.topic.as_str(),
            "partition": self.position.partition.partition.0,
            "currentOffset": self.position.offset,
            "logEndOffset": self.unread.ok().map(|unread| unread.end_offset),
            "lag": lag.map(|(records, _)| records),
            "lagSeconds": lag.and_then(|(_, wait)| Some(wait?.seconds())),
            "isLagSecondsLowerLimit": lag.and_then(|(_, wait)| Some(wait?.is_lower_limit)),
            "error": self.unread.err().map(explain),
        })
    }

    fn row(&self) -> [String; 7] {
        let [end, lag, seconds] = match self.unread {
            Ok(unread) => {
                let (records, wait) = self.measure(&unread);
                [
                    unread.end_offset.to_string(),
                    records.to_string(),
                    wait.map_or_else(|| "-".to_owned(), |wait| format!("{:.1}", wait.seconds())),
                ]
            }
            Err(_) => ["-"; 3].map(str::to_owned),
        };
        [
            // Replace control characters, because clients choose the group ID and a terminal would interpret them.
            self.position.group.replace(char::is_control, "\u{fffd}"),
            self.position.partition.topic.to_string(),
            self.position.partition.partition.to_string(),
            self.position.offset.to_string(),
            end,
            lag,
            seconds,
        ]
    }
}

const BROKER_POLL_INTERVAL: Duration = Duration::from_secs(1);
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
