//! `klamm copy`: sends the selected records of one topic to another.
//!
//! The command commits a position only after the destination has acknowledged all earlier records of its partition.
//! It does not join its group, so a run after a kill need not wait for a session to expire.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use klamm_client::{Client, ConsumedRecord, IsolationLevel, ProducerRecord, StartOffset};
use klamm_io::time;
use klamm_types::{ErrorCode, TopicPartition};

use super::announce_flush;
use super::copy_sender::{CopySender, SourceOffset};
use super::destination::{Destination, ReplayArgs};
use super::key_order::KeyOrderCheck;
use super::printer::{Layout, Printer};
use super::schema_mapper::SchemaMapper;
use super::selection::{
    SelectionArgs, find_offsets_at, find_open_transaction, list_ends, list_ranges, report_open_transactions,
};
use super::tail::{Ranges, Tail};
use crate::connection::ConnectionArgs;
use crate::failure::{Failure, Outcome, bail, failure};
use crate::progress_bar::ProgressBar;
use crate::record_source::{RecordSource, Subscription, Topics};
use crate::terminal::{Terminal, printable};
use crate::verbs::Session;
use crate::{consumer_config, java};

#[derive(Debug, clap::Args)]
pub(crate) struct CopyArgs {
    #[command(flatten)]
    selection: SelectionArgs,
    /// The topic to write to, which must exist
    #[arg(value_name = "DESTINATION")]
    destination: String,
    /// Exit after the records that the topic has now, which is the default
    #[arg(long, short = 'e')]
    until_end: bool,
    /// Keep copying new records
    #[arg(long, short, conflicts_with_all = ["until_end", "dry_run"])]
    follow: bool,
    #[command(flatten)]
    replay: ReplayArgs,
    /// With --repartition, also copy keys that may be in several partitions, whose order is then unknown
    #[arg(long, requires = "repartition")]
    ignore_key_order: bool,
    /// Read and check the records, but send and commit nothing
    #[arg(long)]
    dry_run: bool,
    /// The profile of the destination's cluster [default: the source's cluster]
    #[arg(long, value_name = "PROFILE", group = "to")]
    to_profile: Option<String>,
    /// The brokers of the destination's cluster, without a profile
    #[arg(long, value_name = "HOST:PORT,...", group = "to")]
    to_bootstrap_server: Option<String>,
    /// A client property for the destination's cluster; can be repeated
    #[arg(long, value_name = "KEY=VALUE", requires = "to")]
    to_property: Vec<String>,
}

struct Copier<'a> {
    args: &'a CopyArgs,
    session: &'a Session,
    target: &'a Session,
    filter: Printer<'a>,
    schemas: SchemaMapper<'a>,
    destination: Destination<'a>,
    sender: &'a CopySender,
    key_order: Option<KeyOrderCheck>,
    selected_count: u64,
    /// Whether a transaction in the selection was open at the start.
    awaits_transaction: bool,
}

/// Commits the acknowledged prefix of each source partition to the group.
struct Committer<'a> {
    args: &'a CopyArgs,
    session: &'a Session,
    sender: &'a CopySender,
    committed: BTreeMap<i32, i64>,
}

/// A source record, with its copy unless the filter excludes it.
struct Step {
    source: SourceOffset,
    copy: Option<ProducerRecord>,
}

pub(crate) async fn run(args: &CopyArgs, session: &Session, terminal: &mut Terminal<'_>) -> Outcome {
    let connection = ConnectionArgs {
        profile: args.to_profile.clone(),
        bootstrap_server: args.to_bootstrap_server.clone(),
        command_config: None,
        command_property: args.to_property.clone(),
    };
    let other = connection.is_specified().then(|| Session::open(&connection, terminal));
    let other = other.transpose()?;
    let target = other.as_ref().unwrap_or(session);
    target.name_profile(terminal)?;
    let (partitions, partition_count) = args.selection.find_partitions(&session.admin.client).await?;
    let sender = &CopySender::new(target, terminal)?;
    let copier = Box::pin(Copier::new(args, session, target, sender, partition_count, terminal)).await;
    let mut copier = copier.map_err(|failure| target.explain(failure))?;
    let (mut source, ranges) = Box::pin(copier.open_source(&partitions, terminal)).await?;
    let mut committer = Committer {
        args,
        session,
        sender,
        committed: BTreeMap::new(),
    };
    // This fails before the first record if the group has members or denies access.
    committer.commit().await?;
    let mut signals = terminal.listen_for_signals()?;
    let copying = Box::pin(copier.copy_records(&mut source, &ranges, terminal));
    let outcome = signals
        .run_until_signal(Box::pin(committer.commit_during(copying)))
        .await;
    announce_flush(&outcome, sender.pending_count(), terminal);
    // After a signal or a failure, the producer still sends its buffer. Another signal ends the wait for it.
    let flushed = signals
        .run_until_signal(Box::pin(committer.commit_during(sender.flush())))
        .await;
    let mut committed = signals.run_until_signal(committer.commit()).await;
    if matches!(committed, Err(Failure::Exit(_))) {
        // A signal only limits the time for the last commit.
        let retried = time::timeout(LAST_COMMIT_TIMEOUT, committer.commit()).await;
        committed = retried.unwrap_or(Ok(())).and(committed);
    }
    sender.report_failures(&args.selection.topic, terminal)?;
    let finished = committed.and(flushed);
    let outcome = match outcome {
        Err(signal @ Failure::Exit(_)) => finished.and(Err(signal)),
        outcome => outcome.and(finished),
    };
    copier.summarize(outcome.is_ok(), terminal).and(outcome)
}

impl<'a> Copier<'a> {
    async fn new(
        args: &'a CopyArgs,
        session: &'a Session,
        target: &'a Session,
        sender: &'a CopySender,
        source_partition_count: usize,
        terminal: &mut Terminal<'_>,
    ) -> Result<Self, Failure> {
        let selection = &args.selection;
        let filter = selection.record_filter()?;
        let destination = Destination::find(&args.replay, target, &args.destination).await?;
        let topic = printable(&args.destination);
        if destination.partition_count == 0 {
            bail!(
                "Topic {topic} does not exist. To create it on the destination's cluster, run: \
                 klamm topic create {topic} --partitions {source_partition_count}{}",
                target.cluster_option()
            );
        }
        if selection.topic == args.destination && is_same_topic(&selection.topic, session, target).await? {
            bail!("The source and the destination are the same topic. For another cluster, add --to-profile.");
        }
        let checks_order = args.replay.repartition && !args.ignore_key_order;
        let schemas = SchemaMapper::new(selection, session, &args.destination, target, terminal);
        Ok(Self {
            args,
            session,
            target,
            schemas: Box::pin(schemas).await?,
            filter: Printer::new(session, selection.formats.formats(), filter, Layout::Nothing, terminal),
            destination,
            sender,
            key_order: checks_order.then(|| KeyOrderCheck::new(source_partition_count)),
            selected_count: 0,
            awaits_transaction: false,
        })
    }

    /// Returns a consumer at the start of the selection, and the offsets that it will read.
    async fn open_source(
        &mut self,
        partitions: &[TopicPartition],
        terminal: &mut Terminal<'_>,
    ) -> Result<(RecordSource, Ranges), Failure> {
        let selection = &self.args.selection;
        let admin_client = &self.session.admin.client;
        // A fetch that waits for records must not delay the other requests on its connection.
        let client = &Client::new(admin_client.io().clone(), admin_client.config().clone());
        let mut config = consumer_config::from_properties(&selection.client_properties(self.session))?;
        // A reset would silently skip the records that retention has deleted during the copy.
        config.forbids_reset = true;
        // The end is the high watermark, because committed records can follow an open transaction.
        let logs = list_ranges(client, partitions, IsolationLevel::ReadUncommitted).await?;
        let mut ranges = selection.apply_until(client, &logs, terminal).await?;
        let starts = if let Some(count) = selection.tail {
            let consequence = "The last records are counted from there.";
            let stable = report_open_transactions(client, &ranges, config.isolation, consequence, terminal).await?;
            for (range, stable) in ranges.values_mut().zip(stable.values()) {
                range.end = range.end.min(*stable);
            }
            let tail = Tail {
                client,
                config: &config,
                count,
            };
            tail.find_starts(&ranges, &mut self.filter, terminal).await?
        } else {
            self.find_starts(client, &logs, terminal).await?
        };
        for (partition, range) in &mut ranges {
            range.start = starts.get(partition).copied().unwrap_or(range.start);
            self.sender.advance(partition.partition.0, range.start);
        }
        if !self.args.follow {
            let stable =
                report_open_transactions(client, &ranges, config.isolation, "The copy waits for it.", terminal).await?;
            self.awaits_transaction = find_open_transaction(&stable, &ranges).is_some();
            let ends = ranges.iter().map(|(partition, range)| (partition.clone(), range.end));
            config.end_offsets = Some(Arc::new(ends.collect()));
        }
        let mut source = RecordSource::for_partitions(client, config);
        source.require_topic(&selection.topic);
        for (partition, range) in &ranges {
            source.assign(partition.clone(), StartOffset::At(range.start));
        }
        if self.args.follow && selection.partition.is_none() {
            source.subscribe(Subscription {
                topics: Topics::Named(selection.topic.clone()),
                start: Some(StartOffset::Earliest),
                creates_topic: false,
            });
        }
        Ok((source, ranges))
    }

    /// Returns the first offsets of the selection. The other partitions start with their oldest record.
    async fn find_starts(
        &self,
        client: &Client,
        ranges: &Ranges,
        terminal: &Terminal<'_>,
    ) -> Result<BTreeMap<TopicPartition, i64>, Failure> {
        let selection = &self.args.selection;
        if let Some(since) = selection.since_ms(terminal)? {
            return find_offsets_at(client, ranges, since).await;
        }
        let Some(group) = &selection.group else {
            let offset = selection.checked_offset(ranges)?;
            return Ok(ranges.keys().cloned().zip(offset).collect());
        };
        let mut starts = BTreeMap::new();
        for (partition, committed) in self.session.admin.committed_offsets(group).await? {
            let offset = committed.offset;
            if let Some(range) = ranges.get(&partition)
                && !(range.start..=range.end).contains(&offset)
            {
                bail!(
                    "The group is at offset {offset} of {partition}, which has the offsets {} to {}. Records were \
                     deleted before they were copied, or the topic was recreated. To continue, run klamm group seek.",
                    range.start,
                    range.end
                );
            }
            starts.insert(partition, offset);
        }
        Ok(starts)
    }

    async fn copy_records(
        &mut self,
        source: &mut RecordSource,
        ranges: &Ranges,
        terminal: &mut Terminal<'_>,
    ) -> Outcome {
        let total = ranges
            .values()
            .map(|range| (range.end - range.start).max(0).unsigned_abs());
        let mut bar = (!self.args.follow).then(|| ProgressBar::new("offsets", total.sum(), terminal));
        let count_max = self.args.selection.max_messages.unwrap_or(u64::MAX);
        while self.selected_count < count_max {
            let records = if self.args.follow {
                source.poll(COMMIT_INTERVAL).await?
            } else if let Some(records) = self.read_next(source, ranges).await? {
                records
            } else {
                // The last offsets can be transaction markers.
                for (partition, range) in ranges {
                    self.sender.advance(partition.partition.0, range.end.max(range.start));
                }
                break;
            };
            let read_count = records.len() as u64;
            if read_count > 0 {
                self.destination.count_partitions(terminal).await?;
            }
            let now_ms = terminal.io.clock.wall().0;
            for step in self.prepare(records, count_max - self.selected_count, terminal).await? {
                let is_selected = step.copy.is_some();
                match step.copy.filter(|_| !self.args.dry_run) {
                    Some(copy) => self.sender.send(copy, step.source, now_ms).await?,
                    None => self.sender.advance(step.source.partition, step.source.offset + 1),
                }
                self.selected_count += u64::from(is_selected);
            }
            self.sender.check_deliveries()?;
            if self.args.follow && self.selected_count < count_max {
                // A group that stayed before a marker would report a loss after retention has deleted that marker.
                for (partition, position) in source.positions() {
                    self.sender.advance(partition, position);
                }
            }
            if let Some(bar) = &mut bar {
                bar.advance(read_count, terminal)?;
            }
        }
        self.sender.flush().await
    }

    /// Returns the next records, and names an open transaction if that is why none arrive.
    async fn read_next(
        &self,
        source: &mut RecordSource,
        ranges: &Ranges,
    ) -> Result<Option<Vec<ConsumedRecord>>, Failure> {
        let result = source.next().await;
        if self.awaits_transaction
            && matches!(result, Err(Failure::Message(_)))
            && let Ok(stable) = Box::pin(list_ends(
                &self.session.admin.client,
                ranges,
                IsolationLevel::ReadCommitted,
            ))
            .await
            && let Some((partition, offset)) = find_open_transaction(&stable, ranges)
        {
            bail!(
                "The copy stopped at offset {offset} of {partition}, because the transaction there is still open. \
                 Repeat it after that transaction has ended; klamm transactions find-hanging shows whether it hangs."
            );
        }
        result
    }

    /// Checks the records of one poll before any of them is sent, until `remaining` records match the filter.
    async fn prepare(
        &mut self,
        records: Vec<ConsumedRecord>,
        mut remaining: u64,
        terminal: &mut Terminal<'_>,
    ) -> Result<Vec<Step>, Failure> {
        let mut steps = Vec::with_capacity(records.len());
        for record in records {
            if remaining == 0 {
                break;
            }
            let is_match = self.filter.matches(&record).await?;
            remaining -= u64::from(is_match);
            steps.push(Step {
                source: SourceOffset {
                    partition: record.partition.partition.0,
                    offset: record.offset,
                },
                copy: if is_match {
                    Some(self.convert(record, terminal).await?)
                } else {
                    None
                },
            });
        }
        Ok(steps)
    }

    async fn convert(
        &mut self,
        record: ConsumedRecord,
        terminal: &mut Terminal<'_>,
    ) -> Result<ProducerRecord, Failure> {
        let mut copy = ProducerRecord {
            topic: self.args.destination.clone(),
            partition: Some(record.partition.partition.0),
            timestamp: Some(record.timestamp).filter(|ms| *ms >= 0),
            key: record.key,
            value: record.value,
            headers: record.headers,
        };
        let reject = |reason: String| {
            let reason = printable(&reason);
            failure!(
                "Cannot copy offset {} of {}: {reason}.",
                record.offset,
                record.partition
            )
        };
        if let Some((order, key)) = self.key_order.as_mut().zip(copy.key.as_deref()) {
            order.check(key, record.partition.partition.0).map_err(reject)?;
        }
        self.schemas.map(&mut copy).await.map_err(reject)?;
        let inspected = self.destination.inspect(&copy, terminal).await;
        inspected.map_err(|failure| self.target.explain(failure))?;
        self.destination.prepare(&mut copy, None).map_err(reject)?;
        Ok(copy)
    }

    fn summarize(&self, is_complete: bool, terminal: &mut Terminal<'_>) -> Outcome {
        let (verb, count) = if self.args.dry_run {
            ("Would copy", self.selected_count)
        } else {
            ("Copied", self.sender.delivered_count())
        };
        let noun = if count == 1 { "record" } else { "records" };
        let advice = match &self.args.selection.group {
            _ if is_complete => "",
            _ if self.args.dry_run => " The check is incomplete.",
            Some(_) => " To resume, run the command again.",
            None => " The copy is incomplete. Without --group, another run starts over.",
        };
        let [source, destination] = [&self.args.selection.topic, &self.args.destination].map(|topic| printable(topic));
        terminal.print_checked(format!(
            "{verb} {count} {noun} from {source} to {destination}.{advice}\n"
        ))
    }
}

impl Committer<'_> {
    /// Runs `work`, and commits periodically even while it is blocked. A failed commit cancels `work`.
    async fn commit_during(&mut self, work: impl Future<Output = Outcome>) -> Outcome {
        tokio::select! {
            biased;
            outcome = self.commit_periodically() => outcome,
            outcome = work => outcome,
        }
    }

    async fn commit_periodically(&mut self) -> Outcome {
        loop {
            time::sleep(COMMIT_INTERVAL).await;
            self.commit().await?;
        }
    }

    /// Canceling this is safe, because the next call commits the same or later positions.
    async fn commit(&mut self) -> Outcome {
        let selection = &self.args.selection;
        let positions = self.sender.acknowledged_positions();
        let is_needed = !self.args.dry_run && positions != self.committed;
        let Some(group) = selection.group.as_ref().filter(|_| is_needed) else {
            return Ok(());
        };
        let offsets = positions.iter();
        let offsets = offsets.map(|(index, offset)| (TopicPartition::new(&selection.topic, *index), *offset));
        let committed = self.session.admin.alter_offsets(group, &offsets.collect()).await;
        committed.map_err(|error| match error.code() {
            Some(ErrorCode::UNKNOWN_MEMBER_ID) => {
                failure!(
                    "Group {} has members. Stop them, or use another group.",
                    printable(group)
                )
            }
            Some(ErrorCode::GROUP_AUTHORIZATION_FAILED) => error.into(),
            _ => failure!("Cannot commit the offsets: {}", java::error_message(&error)),
        })?;
        self.committed = positions;
        Ok(())
    }
}

/// Compares the topic IDs too, because clusters from one container image can have the same ID.
async fn is_same_topic(topic: &str, first: &Session, second: &Session) -> Result<bool, Failure> {
    let mut ids = Vec::new();
    for session in [first, second] {
        let metadata = session.admin.client.metadata(Some(&[topic.to_owned()])).await?;
        ids.push((metadata.cluster_id, metadata.topics.first().map(|topic| topic.topic_id)));
    }
    Ok(ids.first() == ids.last())
}

/// A kill repeats the records of about this time.
const COMMIT_INTERVAL: Duration = Duration::from_secs(1);
const LAST_COMMIT_TIMEOUT: Duration = Duration::from_secs(3);
pub(crate) const EXAMPLES: &str = "Examples:
  klamm copy orders-dlq orders --repartition --group replay
  klamm copy orders orders --since 2d --to-profile staging --new-timestamps
  klamm copy orders large --filter 'value.total > 100' --dry-run";
