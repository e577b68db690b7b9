//! `klamm copy`: sends the selected records of one topic to another.
//!
//! The command commits a position only after the destination has acknowledged all earlier records of its partition.
//! It does not join its group, so a run after a kill need not wait for a session to expire.

use std::collections::BTreeMap;

use klamm_client::{Client, ConsumedRecord, ConsumerConfig, IsolationLevel, ProducerRecord, StartOffset};
use klamm_record_text::{Format, KeyPlacement};
use klamm_types::TopicPartition;

use super::announce_flush;
use super::copy_committer::{COMMIT_INTERVAL, Committer};
use super::copy_sender::{CopySender, SourceOffset};
use super::destination::{Destination, ReplayArgs};
use super::printer::{Layout, Printer};
use super::scan::{count_offsets, end_offsets};
use super::schema_mapper::SchemaMapper;
use super::selection::{SelectionArgs, Times, find_offsets_at, list_ranges};
use super::stored_position::StoredPosition;
use super::tail::{Ranges, Tail};
use crate::connection::ConnectionArgs;
use crate::consumer_config;
use crate::failure::{Failure, Outcome, bail, failure};
use crate::progress_bar::ProgressBar;
use crate::record_source::{RecordSource, Subscription, Topics};
use crate::terminal::{Terminal, printable};
use crate::verbs::Session;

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
    filter: Printer<'a>,
    schemas: SchemaMapper<'a>,
    destination: Destination<'a>,
    sender: &'a CopySender,
    /// The source's partitioner. If one hash explains all keys, none is in two partitions, whose order would be unknown.
    source_placement: KeyPlacement,
    source_partition_count: usize,
    times: Times,
    selected_count: u64,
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
    let found = Box::pin(find_destination(args, session, target, partition_count)).await;
    let (mut destination, identity) = found.map_err(|failure| target.explain(failure))?;
    let stored = StoredPosition::read(&session.admin, &args.selection, Some(identity)).await?;
    let batch_bytes_max = Box::pin(destination.configs())
        .await?
        .and_then(|configs| configs.batch_bytes_max);
    let sender = &CopySender::new(target, batch_bytes_max, terminal)?;
    let copier = Box::pin(Copier::new(
        args,
        session,
        destination,
        sender,
        partition_count,
        terminal,
    ))
    .await;
    let mut copier = copier.map_err(|failure| target.explain(failure))?;
    let client = &session.admin.client;
    // The end is the high watermark, because committed records can follow an open transaction.
    let mut ranges = list_ranges(client, &partitions, IsolationLevel::ReadUncommitted).await?;
    let starts = Box::pin(copier.find_starts(&ranges, &stored, terminal)).await?;
    let rest = args
        .selection
        .split_for_group(client, &mut ranges, copier.times, &stored.offsets)
        .await?;
    let mut source = copier.open_source(&mut ranges, &starts)?;
    let group = args.selection.group.as_deref().filter(|_| !args.dry_run);
    let mut committer = Committer::new(&session.admin, group, &args.selection.topic, &stored.metadata, sender);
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
    let committed = committer.commit_at_exit(&mut signals).await;
    sender.report_failures(&args.selection.topic, terminal)?;
    let finished = committed.and(flushed);
    let outcome = match outcome {
        Err(signal @ Failure::Exit(_)) => finished.and(Err(signal)),
        Ok(()) if finished.is_ok() => {
            Box::pin(args.selection.check_rest(session, &rest, &mut copier.filter, terminal)).await
        }
        outcome => outcome.and(finished),
    };
    copier.summarize(outcome.is_ok(), terminal).and(outcome)
}

/// Returns the destination with its identity.
async fn find_destination<'a>(
    args: &'a CopyArgs,
    session: &Session,
    target: &'a Session,
    source_partition_count: usize,
) -> Result<(Destination<'a>, String), Failure> {
    let destination = Destination::find(&args.replay, target, &args.destination).await?;
    let topic = printable(&args.destination);
    if destination.partition_count == 0 {
        bail!(
            "Topic {topic} does not exist. To create it on the destination's cluster, run: \
             klamm topic create {topic} --partitions {source_partition_count}{}",
            target.cluster_option()
        );
    }
    let identity = identify_topic(&args.destination, target).await?;
    if args.selection.topic == args.destination && identity == identify_topic(&args.destination, session).await? {
        bail!("The source and the destination are the same topic. For another cluster, add --to-profile.");
    }
    Ok((destination, identity))
}

impl<'a> Copier<'a> {
    async fn new(
        args: &'a CopyArgs,
        session: &'a Session,
        mut destination: Destination<'a>,
        sender: &'a CopySender,
        source_partition_count: usize,
        terminal: &mut Terminal<'_>,
    ) -> Result<Self, Failure> {
        let selection = &args.selection;
        let times = selection.times(terminal)?;
        let filter = selection.record_filter(times)?;
        if selection.formats.formats().key != Format::Auto {
            destination.key_origin = None;
        }
        destination.source = Some((session, &selection.topic));
        let schemas = Box::pin(SchemaMapper::new(selection, session, &mut destination)).await?;
        Ok(Self {
            args,
            session,
            schemas,
            filter: Printer::new(session, selection.formats.formats(), filter, Layout::Nothing, terminal),
            destination,
            sender,
            source_placement: KeyPlacement::default(),
            source_partition_count,
            times,
            selected_count: 0,
        })
    }

    fn consumer_config(&self) -> Result<ConsumerConfig, Failure> {
        let config = consumer_config::from_properties(&self.args.selection.client_properties(self.session))?;
        // A reset would silently skip the records that retention has deleted during the copy.
        Ok(ConsumerConfig {
            forbids_reset: true,
            ..config
        })
    }

    /// Moves the `ranges` to their `starts`, and returns a consumer for them.
    fn open_source(
        &self,
        ranges: &mut Ranges,
        starts: &BTreeMap<TopicPartition, i64>,
    ) -> Result<RecordSource, Failure> {
        let selection = &self.args.selection;
        let admin_client = &self.session.admin.client;
        // A fetch that waits for records must not delay the other requests on its connection.
        let client = &Client::new(admin_client.io().clone(), admin_client.config().clone());
        let mut config = self.consumer_config()?;
        for (partition, range) in &mut *ranges {
            range.start = starts.get(partition).copied().unwrap_or(range.start);
            self.sender.advance(partition.partition.0, range.start);
        }
        config.end_offsets = (!self.args.follow).then(|| end_offsets(ranges));
        let mut source = RecordSource::for_partitions(client, config);
        source.require_topic(&selection.topic);
        for (partition, range) in &*ranges {
            source.assign(partition.clone(), StartOffset::At(range.start));
        }
        if self.args.follow && selection.partition.is_none() {
            source.subscribe(Subscription {
                topics: Topics::Named(selection.topic.clone()),
                start: Some(StartOffset::Earliest),
                creates_topic: false,
            });
        }
        Ok(source)
    }

    /// Returns the first offsets of the selection. The other partitions start with their oldest record.
    async fn find_starts(
        &mut self,
        ranges: &Ranges,
        stored: &StoredPosition,
        terminal: &mut Terminal<'_>,
    ) -> Result<BTreeMap<TopicPartition, i64>, Failure> {
        let selection = &self.args.selection;
        let client = &self.session.admin.client;
        if let Some(count) = selection.tail {
            let config = &self.consumer_config()?;
            return Tail { client, config, count }
                .find_starts(ranges, &mut self.filter, terminal)
                .await;
        }
        if let Some(since) = self.times.since_ms {
            return find_offsets_at(client, ranges, since).await;
        }
        if let Some(offset) = selection.checked_offset(ranges)? {
            return Ok(ranges.keys().cloned().zip([offset]).collect());
        }
        stored.check_within(ranges)?;
        Ok(stored.offsets.clone())
    }

    async fn copy_records(
        &mut self,
        source: &mut RecordSource,
        ranges: &Ranges,
        terminal: &mut Terminal<'_>,
    ) -> Outcome {
        let mut bar = (!self.args.follow).then(|| ProgressBar::new("offsets", count_offsets(ranges), terminal));
        let count_max = self.args.selection.max_messages.unwrap_or(u64::MAX);
        while self.selected_count < count_max {
            let records = if self.args.follow {
                source.poll(COMMIT_INTERVAL).await?
            } else if let Some(records) = source.next().await? {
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
        let checks_order = self.args.replay.repartition && !self.args.ignore_key_order;
        if let Some(key) = copy.key.as_deref().filter(|_| checks_order)
            && !self
                .source_placement
                .observe(key, record.partition.partition.0, self.source_partition_count)
        {
            return Err(reject(UNKNOWN_ORDER.to_owned()));
        }
        self.schemas.map(&mut copy).await.map_err(reject)?;
        let inspected = self.destination.inspect(&copy, None, terminal).await;
        inspected.map_err(|failure| self.destination.session.explain(failure))?;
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
            Some(_) => " The next run with this group resumes the copy.",
            None => " The copy is incomplete. Without --group, another run starts over.",
        };
        let [source, destination] = [&self.args.selection.topic, &self.args.destination].map(|topic| printable(topic));
        terminal.print_checked(format!(
            "{verb} {count} {noun} from {source} to {destination}.{advice}\n"
        ))
    }
}

/// Includes the topic's ID, because clusters from one container image can have the same ID.
async fn identify_topic(topic: &str, session: &Session) -> Result<String, Failure> {
    let metadata = session.admin.client.metadata(Some(&[topic.to_owned()])).await?;
    let id = metadata.topics.first().map(|topic| topic.topic_id).unwrap_or_default();
    Ok(format!("{} {topic} {id}", metadata.cluster_id.unwrap_or_default()))
}

const UNKNOWN_ORDER: &str = "its key may also be in another partition, because the source was expanded or is not \
                             partitioned by key, so a newer value could arrive before an older one; if that is acceptable, \
                             add --ignore-key-order";
pub(crate) const EXAMPLES: &str = "Examples:
  klamm copy orders-dlq orders --repartition --group replay
  klamm copy orders orders --since 2d --to-profile staging --new-timestamps
  klamm copy orders large --filter 'value.total > 100' --dry-run";
