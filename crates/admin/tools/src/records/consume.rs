//! `klamm consume`: prints the records of a topic. A group commits a record only after it has left standard output.

use std::pin::pin;
use std::time::Duration;

use klamm_client::{ConsumerConfig, IsolationLevel, StartOffset};
use klamm_io::time;

use super::printer::{Layout, Printer, print, print_in_background};
use super::scan::end_offsets;
use super::selection::{SelectionArgs, list_ranges};
use super::stored_position::StoredPosition;
use super::tail::{Ranges, Tail};
use super::template::Template;
use super::{parse_separator, pipe};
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
    let times = selection.times(terminal)?;
    let filter = selection.record_filter(times)?;
    let mut printer = Printer::new(session, selection.formats.formats(), filter, args.layout(), terminal);
    let since = times.since_ms;
    let properties = selection.client_properties(session);
    client_keys::warn_about_tuning(&properties, terminal)?;
    let mut config = consumer_config::from_properties(&properties)?;
    let client = &session.admin.client;
    let (partitions, _) = selection.find_partitions(client).await?;
    let stored = StoredPosition::read(&session.admin, selection, None).await?;
    let mut ranges = if args.has_end() {
        // The end is the high watermark, because committed records can follow an open transaction.
        list_ranges(client, &partitions, IsolationLevel::ReadUncommitted).await?
    } else if selection.tail.is_some() || selection.offset.is_some() {
        list_ranges(client, &partitions, config.isolation).await?
    } else {
        Ranges::new()
    };
    if args.has_end() && session.properties.get("auto.offset.reset").is_none() {
        stored.check_within(&ranges)?;
    }
    let rest = selection
        .split_for_group(client, &mut ranges, times, &stored.offsets)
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
    config.end_offsets = args.has_end().then(|| end_offsets(&ranges));
    let start = args.start(since, &ranges, &config)?;
    let mut source = RecordSource::new(client, &properties, config, stored.metadata)?;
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
    print_and_commit(
        source,
        &mut printer,
        selection.max_messages.unwrap_or(u64::MAX),
        terminal,
    )
    .await?;
    Box::pin(selection.check_rest(session, &rest, &mut printer, terminal)).await
}

async fn print_and_commit(
    mut source: RecordSource,
    printer: &mut Printer<'_>,
    count_max: u64,
    terminal: &mut Terminal<'_>,
) -> Outcome {
    let mut signals = terminal.listen_for_signals()?;
    let has_reader = source.is_group() && terminal.handles_signals && pipe::is_output_a_pipe();
    let printing = async {
        let printed = Box::pin(print_records(&mut source, printer, count_max, &mut signals, terminal)).await;
        if has_reader {
            time::sleep(READER_EXIT_TIME).await;
        }
        printed
    };
    let mut outcome = tokio::select! {
        biased;
        () = pipe::wait_until_closed(), if has_reader => Err(Failure::Done),
        printed = printing => printed,
    };
    if has_reader && matches!(outcome, Err(Failure::Done)) {
        source.stop_committing();
        outcome = Err(failure!(
            "The reader has closed the pipe, so the group did not commit the last records. To take only some, replace head with --max-messages."
        ));
    }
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

/// The wait before the last commit for a reader such as `head`, which takes a whole block from the pipe and then exits.
const READER_EXIT_TIME: Duration = Duration::from_millis(100);
/// The default capacity of a pipe.
const WRITE_BYTES: usize = 64 << 10;
pub(crate) const EXAMPLES: &str = "Examples:
  klamm consume orders --tail 10 --json
  klamm consume orders --since 15m --until-end --filter 'value.total > 100'
  klamm consume orders --since 2h --until 1h --template '{time} {key} {value}'
  klamm consume orders --group billing";
