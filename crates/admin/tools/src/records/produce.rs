//! `klamm produce`: sends the lines of standard input, or the records of a segment file. It succeeds only if every record was acknowledged.

use std::path::{Path, PathBuf};

use klamm_client::Producer;

use super::destination::{Destination, ReplayArgs};
use super::line_encoder::{EncodedLine, EncodingArgs, LineEncoder};
use super::segment_file::{SegmentFile, Undecided};
use super::{announce_flush, describe_rejection};
use crate::failure::{Failure, Outcome, bail, failure};
use crate::line_reader::LineSplitter;
use crate::record_sink::{FailureReporter, RecordSink};
use crate::terminal::{Terminal, printable};
use crate::verbs::Session;
use crate::{client_keys, producer_config};

#[derive(Debug, clap::Args)]
pub(crate) struct ProduceArgs {
    /// The topic to write to
    #[arg(value_name = "TOPIC")]
    topic: String,
    #[command(flatten)]
    encoding: EncodingArgs,
    /// Send this whole file as one record; - is standard input
    #[arg(long, value_name = "FILE", conflicts_with_all = ["json", "key_separator", "from_segment"])]
    file: Option<PathBuf>,
    /// Send one record without a value, which deletes --key from a compacted topic
    #[arg(long, requires = "key", conflicts_with_all = ["json", "key_separator", "file", "schema", "from_segment"])]
    tombstone: bool,
    /// Send all records to this partition
    #[arg(long, value_name = "NUMBER", conflicts_with_all = ["repartition", "keep_partitions"])]
    partition: Option<i32>,
    #[command(flatten)]
    replay: ReplayArgs,
    /// Send the records of a set-aside file or a segment, to the partition that they came from
    #[arg(long, value_name = "FILE", conflicts_with_all = ["key_source", "header", "schema", "key_format", "value_format"])]
    from_segment: Option<PathBuf>,
    /// With --from-segment, what to do with a transaction that has no commit or abort marker in the file
    #[arg(long, value_name = "CHOICE", requires = "from_segment")]
    undecided: Option<Undecided>,
}

/// Sends encoded lines to their topic.
struct LineSender<'a> {
    args: &'a ProduceArgs,
    destination: Destination<'a>,
    sink: RecordSink,
    has_copies: bool,
}

pub(crate) async fn run(args: &ProduceArgs, session: &Session, terminal: &mut Terminal<'_>) -> Outcome {
    client_keys::warn_about_tuning(&session.properties, terminal)?;
    let config = producer_config::from_properties(&session.properties)?;
    session.name_profile(terminal)?;
    let client = &session.admin.client;
    let mut destination = Destination::find(&args.replay, session, &args.topic).await?;
    if let Some(path) = &args.from_segment {
        let sink = RecordSink::new(Producer::new(client.clone(), config), report_failures("offset"));
        return Box::pin(send_segment(path, args, &mut destination, sink, terminal)).await;
    }
    let mut encoder = Box::pin(LineEncoder::new(&args.encoding, &args.topic, session, terminal)).await?;
    let mut sender = LineSender {
        args,
        destination,
        sink: RecordSink::new(Producer::new(client.clone(), config), report_failures("line")),
        has_copies: false,
    };
    let mut signals = terminal.listen_for_signals()?;
    let outcome = signals
        .run_until_signal(Box::pin(sender.send_input(&mut encoder, terminal)))
        .await;
    let sink = &mut sender.sink;
    announce_flush(&outcome, sink.pending_count(), terminal);
    // The records before an invalid line or a signal are still sent. Only a second signal interrupts the flush.
    let flushed = signals.run_until_signal(sink.flush(terminal)).await;
    let unconfirmed = match sink.failed_count + sink.pending_count() as u64 {
        0 => String::new(),
        count => format!(
            " Not acknowledged: {count}. The input after line {} was not sent.",
            sink.last_line
        ),
    };
    let noun = if sink.delivered_count == 1 { "record" } else { "records" };
    terminal.error_line(format!(
        "Produced {} {noun} to {}.{unconfirmed}",
        sink.delivered_count,
        printable(&args.topic)
    ))?;
    let outcome = outcome.and(flushed);
    if outcome.is_err() && sender.has_copies {
        terminal.error_line(GROUP_WARNING)?;
    }
    outcome
}

/// `unit` is what the number of a record counts.
fn report_failures(unit: &'static str) -> FailureReporter {
    let mut count = 0;
    Box::new(move |summary, error, err| {
        count += 1;
        if count <= FAILURES_SHOWN {
            writeln!(
                err,
                "Cannot produce {unit} {}: {}",
                summary.line,
                describe_rejection(error, summary.key_bytes.unwrap_or(0) + summary.value_bytes.unwrap_or(0))
            )?;
        }
        Err(Failure::Reported)
    })
}

async fn send_segment(
    path: &Path,
    args: &ProduceArgs,
    destination: &mut Destination<'_>,
    mut sink: RecordSink,
    terminal: &mut Terminal<'_>,
) -> Outcome {
    let topic = printable(&args.topic);
    let partition_count = destination.partition_count;
    if partition_count == 0 {
        return Err(destination.describe_absence());
    }
    let mut file = SegmentFile::open(path, args.undecided, terminal)?;
    let partition = args.partition.or(file.partition()).filter(|_| !args.replay.repartition);
    match partition {
        None if !args.replay.repartition => {
            bail!("The name of the file has no partition. Pass --partition or --repartition.")
        }
        Some(partition) if !(0..partition_count as i32).contains(&partition) => {
            bail!("Topic {topic} has no partition {partition}. Pass --partition or --repartition.")
        }
        _ => {}
    }
    let mut signals = terminal.listen_for_signals()?;
    let send = async {
        while let Some(mut records) = file.next_batch(&args.topic)? {
            let first = records.first().map_or(0, |(offset, _)| offset.0);
            for (offset, record) in &mut records {
                record.partition = partition;
                destination.inspect(record, terminal).await?;
                destination.prepare(record, partition).map_err(|reason| {
                    failure!(
                        "Cannot produce offset {offset}: {reason}. Offset {first} and all later offsets were not sent."
                    )
                })?;
            }
            for (offset, record) in records {
                sink.send(record, offset.0.unsigned_abs(), terminal).await?;
            }
        }
        Ok(())
    };
    let outcome = signals.run_until_signal(send).await;
    announce_flush(&outcome, sink.pending_count(), terminal);
    let flushed = signals.run_until_signal(sink.flush(terminal)).await;
    let noun = if sink.delivered_count == 1 { "record" } else { "records" };
    terminal.error_line(format!("Produced {} {noun} to {topic}.", sink.delivered_count))?;
    if file.omitted_count > 0 {
        terminal.error_line(format!(
            "Omitted {} record(s) of transactions that were not committed.",
            file.omitted_count
        ))?;
    }
    outcome.and(flushed)
}

impl LineSender<'_> {
    async fn send_input(&mut self, encoder: &mut LineEncoder<'_>, terminal: &mut Terminal<'_>) -> Outcome {
        if self.args.tombstone || self.args.file.is_some() {
            let value = match &self.args.file {
                Some(path) => Some(self.read_file(path, terminal).await?),
                None => None,
            };
            let line = encoder.encode_whole(value.as_deref()).await;
            let line = line.map_err(|reason| failure!("Cannot produce the record: {}.", printable(&reason)))?;
            return self.send(vec![line], terminal).await;
        }
        if terminal.is_interactive {
            terminal.error_line("Type one record per line, and press Ctrl-D to finish.")?;
        }
        let mut splitter = LineSplitter::default();
        loop {
            let chunk = self.sink.read_input(terminal).await?;
            let mut lines = Vec::new();
            let mut outcome = Ok(());
            for line in splitter.split(&chunk) {
                match encoder.encode(&line).await {
                    Ok(encoded) => lines.extend(encoded),
                    Err(reason) => {
                        outcome = Err(invalid_line(encoder.line_number(), &reason));
                        break;
                    }
                }
            }
            self.send(lines, terminal).await?;
            outcome?;
            if chunk.is_empty() {
                let registered = encoder.register_schemas().await;
                return registered.map_err(|reason| failure!("The input is empty, and {}.", printable(&reason)));
            }
            if splitter.partial_bytes() > LINE_BYTES_MAX {
                return Err(invalid_line(
                    encoder.line_number() + 1,
                    &format!("it is longer than {} MiB", LINE_BYTES_MAX >> 20),
                ));
            }
        }
    }

    async fn read_file(&mut self, path: &Path, terminal: &mut Terminal<'_>) -> Result<Vec<u8>, Failure> {
        if path != Path::new("-") {
            return terminal.io.disk.read_small(path, LINE_BYTES_MAX).map_err(|error| {
                failure!(
                    "Cannot read {}: {error}. Pass a regular file, or - for standard input.",
                    path.display()
                )
            });
        }
        let mut bytes = Vec::new();
        while bytes.len() <= LINE_BYTES_MAX {
            let chunk = self.sink.read_input(terminal).await?;
            if chunk.is_empty() {
                return Ok(bytes);
            }
            bytes.extend(chunk);
        }
        bail!(
            "The input is larger than {} MiB. Split it into several records.",
            LINE_BYTES_MAX >> 20
        )
    }

    /// Checks all lines before it sends one, because the first lines of an unsuitable dump can pass by chance.
    async fn send(&mut self, mut lines: Vec<EncodedLine>, terminal: &mut Terminal<'_>) -> Outcome {
        let first = lines.first().map_or(0, |line| line.number);
        self.destination.count_partitions(terminal).await?;
        for line in &mut lines {
            self.has_copies |= line.is_copy;
            self.destination.inspect(&line.record, terminal).await?;
            let count = self.destination.partition_count;
            if let Some(partition) = self.args.partition.filter(|index| !(0..count as i32).contains(index)) {
                let topic = &self.args.topic;
                let reason = format!("topic {topic} has no partition {partition}; correct --partition");
                return Err(invalid_line(line.number, &reason));
            }
            line.record.partition = line.record.partition.filter(|_| !self.args.replay.repartition);
            // A partition in a line that is no copy is the user's own choice.
            let is_chosen = |partition: &i32| !line.is_copy && (0..count as i32).contains(partition);
            let selected = self.args.partition.or(line.record.partition.filter(is_chosen));
            self.destination.prepare(&mut line.record, selected).map_err(|reason| {
                failure!(
                    "Cannot produce line {}: {}. Line {first} and all later lines were not sent.",
                    line.number,
                    printable(&reason)
                )
            })?;
        }
        for line in lines {
            self.sink.send(line.record, line.number, terminal).await?;
        }
        Ok(())
    }
}

fn invalid_line(number: u64, reason: &str) -> Failure {
    failure!(
        "Cannot produce line {number}: {}. This line and all later lines were not sent.",
        printable(reason)
    )
}

const GROUP_WARNING: &str = "If the input came from klamm consume --group, the group has also committed records that were not \
    sent. Rewind it with klamm group seek, and use klamm copy --group, which commits only acknowledged records.";
const FAILURES_SHOWN: u64 = 10;
const LINE_BYTES_MAX: usize = 256 << 20;
pub(crate) const EXAMPLES: &str = "Examples:
  echo hello | klamm produce orders
  klamm produce orders --schema order.avsc < orders.jsonl
  klamm produce images --key logo --file logo.png
  klamm produce customers --key ada --tombstone
  klamm produce orders --from-segment FILE.committed.log
  klamm produce orders --json < dump.jsonl

To send the records of another topic, use klamm copy.";
