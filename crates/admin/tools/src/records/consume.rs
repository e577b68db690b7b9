//! `klamm consume`: prints the records of a topic. A group commits a record only after it was written to standard output.

use std::io::stdout;
use std::pin::pin;
use std::sync::Arc;

use klamm_client::{Client, ConsumerConfig, IsolationLevel, StartOffset};
use klamm_types::TopicPartition;
use rustix::fs::{FileType, fstat};

use super::parse_separator;
use super::printer::{Layout, Printer, print, print_in_background};
use super::selection::{SelectionArgs, list_ranges, report_open_transactions};
use super::tail::{Ranges, Tail};
use super::template::Template;
use crate::failure::{Failure, Outcome, bail, failure};
use crate::record_source::{RecordSource, Subscription, Topics};
use crate::terminal::{ShutdownSignals, Terminal};
use crate::verbs::Session;
use crate::{client_keys, consumer_config, java};

#[derive(Debug, clap::Args)]
pub(crate) struct ConsumeArgs {
    #[command(flatten)]
    selection: SelectionArgs,
    /// Exit after the records that the topic has now
    #[arg(long, short = 'e')]
    until_end: bool,
    /// Wait for new records after --tail
    #[arg(long, short, conflicts_with = "until_end")]
    follow: bool,
    /// Print the key and this separator before each value
    #[arg(long, value_name = "SEPARATOR", value_parser = parse_separator, conflicts_with = "json")]
    key_separator: Option<String>,
    /// Print each record in this form, such as '{time} {partition}@{offset} {key}\t{value} {headers}'
    #[arg(long, value_parser = Template::parse, conflicts_with_all = ["json", "key_separator"])]
    template: Option<Template>,
    /// Print each record as one line of JSON, which `klamm produce --json` accepts
    #[arg(long)]
    json: bool,
}

pub(crate) async fn run(args: &ConsumeArgs, session: &Session, terminal: &mut Terminal<'_>) -> Outcome {
    let selection = &args.selection;
    let filter = selection.record_filter()?;
    let mut printer = Printer::new(session, selection.formats.formats(), filter, args.layout(), terminal);
    let since = selection.since_ms(terminal)?;
    let properties = selection.client_properties(session);
    if args.json && selection.group.is_some() && writes_to_pipe(terminal) {
        terminal.error_line(PIPE_WARNING)?;
    }
    client_keys::warn_about_tuning(&properties, terminal)?;
    let mut config = consumer_config::from_properties(&properties)?;
    let client = &session.admin.client;
    let (partitions, _) = selection.find_partitions(client).await?;
    let ranges = args
        .find_ranges(client, &partitions, config.isolation, terminal)
        .await?;
    if let Some(count) = selection.tail {
        Tail {
            client,
            config: &config,
            count,
        }
        .print(&ranges, &mut printer, terminal)
        .await?;
        if !args.follow {
            return printer.check_all_decoded();
        }
    }
    if args.has_end() {
        config.end_offsets = Some(Arc::new(
            ranges
                .iter()
                .map(|(partition, range)| (partition.clone(), range.end))
                .collect(),
        ));
    }
    let start = args.start(since, &ranges, &config)?;
    let mut source = RecordSource::new(client, &properties, config)?;
    source.require_topic(&selection.topic);
    for partition in partitions {
        let after_tail = selection
            .tail
            .and(ranges.get(&partition))
            .map(|range| StartOffset::At(range.end));
        source.assign(partition, after_tail.unwrap_or(start));
    }
    if selection.partition.is_none() {
        source.subscribe(Subscription {
            topics: Topics::Named(selection.topic.clone()),
            start: Some(since.map_or(StartOffset::Earliest, StartOffset::Time)),
            creates_topic: false,
        });
    }
    print_and_commit(source, printer, selection.max_messages.unwrap_or(u64::MAX), terminal).await
}

async fn print_and_commit(
    mut source: RecordSource,
    mut printer: Printer<'_>,
    count_max: u64,
    terminal: &mut Terminal<'_>,
) -> Outcome {
    let mut signals = terminal.listen_for_signals()?;
    let outcome = Box::pin(print_records(
        &mut source,
        &mut printer,
        count_max,
        &mut signals,
        terminal,
    ))
    .await;
    let closing = async {
        match source.close().await {
            Ok(true) => Ok(()),
            Ok(false) => Err(failure!(
                "Cannot commit the offsets, because the group has removed this member or is rebalancing. \
                 The group will receive the last records again."
            )),
            Err(error) => Err(failure!(
                "Cannot commit the offsets and leave the group: {}",
                java::error_message(&error)
            )),
        }
    };
    let closed = signals.run_until_signal(closing).await;
    match outcome {
        Ok(()) | Err(Failure::Done) => closed.and(printer.check_all_decoded()),
        Err(signal @ Failure::Exit(_)) => closed.and(Err(signal)),
        failure => failure,
    }
}

impl ConsumeArgs {
    fn layout(&self) -> Layout<'_> {
        if self.json {
            Layout::Json
        } else if let Some(template) = &self.template {
            Layout::Template(template)
        } else {
            self.key_separator.as_deref().map_or(Layout::Value, Layout::KeyAndValue)
        }
    }

    fn has_end(&self) -> bool {
        self.until_end || self.selection.until.is_some() || self.selection.tail.is_some() && !self.follow
    }

    /// Returns the readable offsets of the selection, or no ranges if no option needs them.
    async fn find_ranges(
        &self,
        client: &Client,
        partitions: &[TopicPartition],
        isolation: IsolationLevel,
        terminal: &mut Terminal<'_>,
    ) -> Result<Ranges, Failure> {
        let selection = &self.selection;
        if !self.has_end() {
            if selection.tail.is_none() && selection.offset.is_none() {
                return Ok(Ranges::new());
            }
            return list_ranges(client, partitions, isolation).await;
        }
        let logs = list_ranges(client, partitions, IsolationLevel::ReadUncommitted).await?;
        let mut ranges = selection.apply_until(client, &logs, terminal).await?;
        let consequence = "The output stops there. To read further, add -X isolation.level=read_uncommitted.";
        let stable = report_open_transactions(client, &ranges, isolation, consequence, terminal).await?;
        for (range, stable) in ranges.values_mut().zip(stable.into_values()) {
            range.end = range.end.min(stable);
        }
        Ok(ranges)
    }

    fn start(&self, since: Option<i64>, ranges: &Ranges, config: &ConsumerConfig) -> Result<StartOffset, Failure> {
        let selection = &self.selection;
        let Some(offset) = selection.checked_offset(ranges)? else {
            if config.forbids_reset && since.is_none() && selection.group.is_none() && selection.tail.is_none() {
                bail!("With auto.offset.reset=none, specify --group, --offset, --since or --tail.");
            }
            return Ok(since.map_or(config.reset, StartOffset::Time));
        };
        Ok(StartOffset::At(offset))
    }
}

fn writes_to_pipe(terminal: &Terminal<'_>) -> bool {
    terminal.handles_signals
        && fstat(stdout()).is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode) == FileType::Fifo)
}

async fn print_records(
    source: &mut RecordSource,
    printer: &mut Printer<'_>,
    mut remaining: u64,
    signals: &mut ShutdownSignals,
    terminal: &mut Terminal<'_>,
) -> Outcome {
    let is_group = source.is_group();
    let mut lines = Vec::new();
    while remaining > 0
        && let Some(records) = signals.run_until_signal(source.next()).await?
    {
        let mut unprinted = &records[..];
        while remaining > 0 && !unprinted.is_empty() {
            let mut count = 0;
            lines.clear();
            let formatting = async {
                while remaining > 0
                    && lines.len() < WRITE_BYTES
                    && let Some(record) = unprinted.get(count)
                {
                    let length = lines.len();
                    let formatted = printer.format(record, &mut lines).await?;
                    if is_group && let Some(warning) = &formatted.warning {
                        lines.truncate(length);
                        bail!("{warning} The group stays at this record. To skip it, use klamm group seek.");
                    }
                    count += 1;
                    remaining -= u64::from(formatted.is_match);
                    formatted
                        .warning
                        .map_or(Ok(()), |warning| printer.warn(&warning, terminal))?;
                }
                Ok(())
            };
            let mut outcome: Outcome = signals.run_until_signal(formatting).await;
            if is_group {
                let mut write = pin!(print_in_background(&lines, terminal));
                let mut written = signals.run_until_signal(source.keep_alive_during(write.as_mut())).await;
                // Only a second signal abandons the write, because that leaves a partial line.
                if matches!(written, Err(Failure::Exit(_))) {
                    outcome = written;
                    written = signals.run_until_signal(source.keep_alive_during(write.as_mut())).await;
                }
                written?;
            } else {
                print(&lines, terminal)?;
            }
            let printed;
            (printed, unprinted) = unprinted.split_at(count);
            printed.iter().for_each(|record| source.mark(record));
            outcome?;
        }
    }
    Ok(())
}

const PIPE_WARNING: &str = "WARN The group commits each record that is written to the pipe, even if the reader fails. \
    To send records to another topic, use klamm copy --group.";
/// The default capacity of a pipe.
const WRITE_BYTES: usize = 64 << 10;
pub(crate) const EXAMPLES: &str = "Examples:
  klamm consume orders --tail 10 --json
  klamm consume orders --since 15m --until-end --filter 'value.total > 100'
  klamm consume orders --since 2h --until 1h --template '{time} {key} {value}'
  klamm consume orders --group billing";
