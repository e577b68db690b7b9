//! `klamm produce`: sends the lines of standard input, or the records of a segment file. It succeeds only if every record was acknowledged.

use std::path::{Path, PathBuf};

use klamm_client::{Producer, ProducerRecord};

use super::destination::{Destination, ReplayArgs};
use super::line_encoder::{EncodedLine, EncodingArgs, LineEncoder, OTHER_FORM};
use super::segment_file::{Choice, SegmentFile};
use super::superseded::LastRecords;
use super::tombstone::find_tombstones;
use super::{announce_flush, describe_rejection};
use crate::balance::counted;
use crate::failure::{Failure, Outcome, bail, failure};
use crate::line_reader::{LineSplitter, line_bytes_max};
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
    /// Find --key in the topic, and send a record without a value, which deletes it from a compacted topic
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
    undecided: Option<Choice>,
    /// With --from-segment, what to do with a key that may have a newer value in a compacted topic
    #[arg(long, value_name = "CHOICE", requires = "from_segment")]
    undated: Option<Choice>,
}

/// Sends encoded lines to their topic.
struct LineSender<'a> {
    args: &'a ProduceArgs,
    destination: Destination<'a>,
    sink: RecordSink,
}

pub(crate) async fn run(args: &ProduceArgs, session: &Session, terminal: &mut Terminal<'_>) -> Outcome {
    client_keys::warn_about_tuning(&session.properties, terminal)?;
    let config = producer_config::from_properties(&session.properties)?;
    session.name_profile(terminal)?;
    let client = &session.admin.client;
    let mut destination = Destination::find(&args.replay, session, &args.topic).await?;
    // A segment returns to its own topic.
    if args.encoding.has_key_format() || args.from_segment.is_some() {
        destination.key_origin = None;
    }
    if let Some(path) = &args.from_segment {
        let sink = RecordSink::new(Producer::new(client.clone(), config), report_failures("offset"));
        return Box::pin(send_segment(path, args, &mut destination, sink, terminal)).await;
    }
    let mut encoder = None;
    if !args.tombstone || args.encoding.selects_key_encoding() {
        encoder = Some(
            Box::pin(LineEncoder::new(
                &args.encoding,
                &mut destination,
                !args.tombstone,
                terminal,
            ))
            .await?,
        );
    }
    let mut sender = LineSender {
        args,
        destination,
        sink: RecordSink::new(Producer::new(client.clone(), config), report_failures("line")),
    };
    let mut signals = terminal.listen_for_signals()?;
    let outcome = signals
        .run_until_signal(Box::pin(sender.send_input(encoder.as_mut(), terminal)))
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
    outcome.and(flushed)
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
    let origin = file.partition().map(|origin| origin.partition.0);
    let partition = args.partition.or(origin).filter(|_| !args.replay.repartition);
    match partition {
        None if !args.replay.repartition => {
            bail!("The name of the file has no partition. Pass --partition or --repartition.")
        }
        Some(partition) if !(0..partition_count as i32).contains(&partition) => {
            bail!("Topic {topic} has no partition {partition}. Pass --partition or --repartition.")
        }
        _ => {}
    }
    let last_records = Box::pin(compare_with_topic(&mut file, args, destination, partition, terminal)).await?;
    let mut skipped_count = 0;
    let mut signals = terminal.listen_for_signals()?;
    let send = async {
        while let Some(mut records) = file.next_batch(&args.topic)? {
            let superseded = records.extract_if(.., |stored| {
                last_records.as_ref().is_some_and(|last| last.is_superseded(stored))
            });
            skipped_count += superseded.count();
            let first = records.first().map_or(0, |stored| stored.offset);
            for stored in &mut records {
                destination.inspect(&stored.record, partition, terminal).await?;
                destination.prepare(&mut stored.record, partition).map_err(|reason| {
                    let offset = stored.offset;
                    failure!(
                        "Cannot produce offset {offset}: {reason}. Offset {first} and all later offsets were not sent."
                    )
                })?;
            }
            for stored in records {
                sink.send(stored.record, stored.offset.unsigned_abs(), terminal).await?;
            }
        }
        Ok(())
    };
    let outcome = signals.run_until_signal(send).await;
    announce_flush(&outcome, sink.pending_count(), terminal);
    let flushed = signals.run_until_signal(sink.flush(terminal)).await;
    terminal.error_line(format!(
        "Produced {} to {topic}.",
        counted(sink.delivered_count as usize, "record")
    ))?;
    if skipped_count > 0 {
        terminal.error_line(format!(
            "Skipped {} with a later record of the same key.",
            counted(skipped_count, "record")
        ))?;
    }
    if file.omitted_count > 0 {
        terminal.error_line(format!(
            "Omitted {} record(s) of transactions that were not committed.",
            file.omitted_count
        ))?;
    }
    outcome.and(flushed)
}

/// Returns `None` if the topic is not compacted, so that no record can overwrite another.
async fn compare_with_topic(
    file: &mut SegmentFile,
    args: &ProduceArgs,
    destination: &mut Destination<'_>,
    partition: Option<i32>,
    terminal: &mut Terminal<'_>,
) -> Result<Option<LastRecords>, Failure> {
    let Some(configs) = destination.configs().await? else {
        bail!("No records were sent, because checking whether the topic is compacted requires DescribeConfigs on it.");
    };
    if !configs.is_compacted {
        return Ok(None);
    }
    let client = &destination.session.admin.client;
    let partitions = destination.list_partitions(partition);
    LastRecords::find(file, client, &partitions, args.undated, terminal)
        .await
        .map(Some)
}

impl LineSender<'_> {
    async fn send_input(&mut self, encoder: Option<&mut LineEncoder<'_>>, terminal: &mut Terminal<'_>) -> Outcome {
        let Some(encoder) = encoder else {
            return Box::pin(self.send_tombstones(None, terminal)).await;
        };
        if self.args.tombstone || self.args.file.is_some() {
            let value = match &self.args.file {
                Some(path) => Some(self.read_file(path, terminal).await?),
                None => None,
            };
            let line = encoder.encode_whole(value.as_deref()).await;
            let line = line.map_err(|reason| failure!("Cannot produce the record: {}.", printable(&reason)))?;
            if self.args.tombstone {
                return Box::pin(self.send_tombstones(Some(line.record), terminal)).await;
            }
            return self.send(vec![line], terminal).await;
        }
        if terminal.is_interactive {
            terminal.error_line("Type one record per line, and press Ctrl-D to finish.")?;
        }
        let mut splitter = LineSplitter::default();
        let bytes_max = line_bytes_max(&terminal.io);
        loop {
            let chunk = self.sink.read_input(terminal).await?;
            let mut lines = Vec::new();
            let mut outcome = Ok(());
            for line in splitter.split(&chunk) {
                match encoder.encode(&line).await {
                    Ok(encoded) => lines.extend(encoded),
                    Err(reason) if reason.contains(OTHER_FORM) && !lines.is_empty() => {
                        return Err(invalid_block(encoder.line_number(), &reason, &lines));
                    }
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
            if splitter.partial_bytes() > bytes_max {
                return Err(invalid_line(
                    encoder.line_number() + 1,
                    &format!("it is longer than {} MiB", bytes_max >> 20),
                ));
            }
        }
    }

    /// `encoded` has the key's bytes if an option determines them.
    async fn send_tombstones(&mut self, encoded: Option<ProducerRecord>, terminal: &mut Terminal<'_>) -> Outcome {
        if self.destination.partition_count == 0 {
            return Err(self.destination.describe_absence());
        }
        let bytes = encoded.and_then(|record| record.key);
        for record in find_tombstones(
            &self.destination,
            self.args.partition,
            &self.args.encoding,
            bytes,
            terminal,
        )
        .await?
        {
            self.sink.send(record, 1, terminal).await?;
        }
        if self
            .destination
            .configs()
            .await?
            .is_some_and(|configs| !configs.is_compacted)
        {
            terminal
                .error_line("The topic is not compacted, so it keeps the key's earlier records until they expire.")?;
        }
        Ok(())
    }

    async fn read_file(&mut self, path: &Path, terminal: &mut Terminal<'_>) -> Result<Vec<u8>, Failure> {
        let bytes_max = line_bytes_max(&terminal.io);
        if path != Path::new("-") {
            return terminal.io.disk.read_small(path, bytes_max).map_err(|error| {
                failure!(
                    "Cannot read {}: {error}. Pass a regular file, or - for standard input.",
                    path.display()
                )
            });
        }
        let mut bytes = Vec::new();
        while bytes.len() <= bytes_max {
            let chunk = self.sink.read_input(terminal).await?;
            if chunk.is_empty() {
                return Ok(bytes);
            }
            bytes.extend(chunk);
        }
        bail!(
            "The input is larger than {} MiB. Split it into several records.",
            bytes_max >> 20
        )
    }

    /// Checks all lines before it sends one, because the first lines of an unsuitable dump can pass by chance.
    async fn send(&mut self, mut lines: Vec<EncodedLine>, terminal: &mut Terminal<'_>) -> Outcome {
        self.destination.count_partitions(terminal).await?;
        for index in 0..lines.len() {
            let line = &mut lines[index];
            let origin = line.record.partition.filter(|_| line.is_copy);
            line.record.partition = line.record.partition.filter(|_| !self.args.replay.repartition);
            // A partition in a line that is no copy is the user's own choice.
            let selected = self.args.partition.or(line.record.partition.filter(|_| !line.is_copy));
            self.destination.inspect(&line.record, selected, terminal).await?;
            let prepared = match selected {
                Some(partition) if !(0..self.destination.partition_count as i32).contains(&partition) => {
                    let remedy = if self.args.partition.is_some() {
                        "correct --partition"
                    } else {
                        "use --repartition"
                    };
                    Err(format!(
                        "topic {} has no partition {partition}; {remedy}",
                        self.args.topic
                    ))
                }
                _ => {
                    let dumped = line.record.key.as_deref().zip(origin);
                    let checked = dumped.map_or(Ok(()), |(key, origin)| self.destination.check_dump(key, origin));
                    checked.and_then(|()| self.destination.prepare(&mut line.record, selected))
                }
            };
            let number = line.number;
            prepared.map_err(|reason| invalid_block(number, &reason, &lines))?;
        }
        for line in lines {
            self.sink.send(line.record, line.number, terminal).await?;
        }
        Ok(())
    }
}

fn invalid_block(number: u64, reason: &str, block: &[EncodedLine]) -> Failure {
    let first = block.first().map_or(number, |line| line.number);
    failure!(
        "Cannot produce line {number}: {}. Line {first} and all later lines were not sent.",
        printable(reason)
    )
}

fn invalid_line(number: u64, reason: &str) -> Failure {
    failure!(
        "Cannot produce line {number}: {}. This line and all later lines were not sent.",
        printable(reason)
    )
}

const FAILURES_SHOWN: u64 = 10;
pub(crate) const EXAMPLES: &str = "Examples:
  echo hello | klamm produce orders
  klamm produce orders --schema order.avsc < orders.jsonl
  klamm produce images --key logo --file logo.png
  klamm produce customers --key ada --tombstone
  klamm produce orders --from-segment FILE.committed.log
  klamm produce orders --json < dump.jsonl

To send the records of another topic, use klamm copy.";
