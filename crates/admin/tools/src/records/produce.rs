//! `klamm produce`: sends the lines of standard input, or the records of a segment file. It succeeds only if every record was acknowledged.

use std::path::{Path, PathBuf};

use klamm_client::{Client, Producer};

use super::find_topic;
use super::line_encoder::{EncodingArgs, LineEncoder};
use super::segment_file::{SegmentFile, Undecided};
use crate::failure::{Failure, Outcome, bail, failure};
use crate::line_reader::LineSplitter;
use crate::record_sink::{FailureReporter, RecordSink};
use crate::terminal::{Terminal, printable};
use crate::verbs::Session;
use crate::{client_keys, java, producer_config};

#[derive(Debug, clap::Args)]
pub(crate) struct ProduceArgs {
    /// The topic to write to
    #[arg(value_name = "TOPIC")]
    topic: String,
    #[command(flatten)]
    encoding: EncodingArgs,
    /// Send all records to this partition
    #[arg(long, value_name = "NUMBER")]
    partition: Option<i32>,
    /// Ignore the partitions in the JSON records, and partition them by key
    #[arg(long, conflicts_with = "partition")]
    repartition: bool,
    /// Send the records of a set-aside file or a segment, to the partition that they came from
    #[arg(long, value_name = "FILE", conflicts_with_all = ["key_source", "header", "schema", "key_format", "value_format"])]
    from_segment: Option<PathBuf>,
    /// With --from-segment, what to do with a transaction that has no commit or abort marker in the file
    #[arg(long, value_name = "CHOICE", requires = "from_segment")]
    undecided: Option<Undecided>,
}

/// The topic that receives the records.
struct Destination<'a> {
    args: &'a ProduceArgs,
    client: &'a Client,
    /// The number of partitions, or `None` while the topic does not exist.
    partition_count: Option<usize>,
}

pub(crate) async fn run(args: &ProduceArgs, session: &Session, terminal: &mut Terminal<'_>) -> Outcome {
    client_keys::warn_about_tuning(&session.properties, terminal)?;
    let config = producer_config::from_properties(&session.properties)?;
    let client = &session.admin.client;
    let mut destination = Destination {
        args,
        client,
        partition_count: find_topic(client, &args.topic, false).await?,
    };
    if let Some(path) = &args.from_segment {
        let sink = RecordSink::new(Producer::new(client.clone(), config), report_failures("offset"));
        return Box::pin(send_segment(path, &destination, sink, terminal)).await;
    }
    let mut encoder = Box::pin(LineEncoder::new(&args.encoding, &args.topic, session, terminal)).await?;
    let mut sink = RecordSink::new(Producer::new(client.clone(), config), report_failures("line"));
    if terminal.is_interactive {
        terminal.error_line("Type one record per line, and press Ctrl-D to finish.")?;
    }
    let mut signals = terminal.listen_for_signals()?;
    let outcome = signals
        .run_until_signal(send_lines(&mut encoder, &mut destination, &mut sink, terminal))
        .await;
    // The records before an invalid line or a signal are still sent. Only a second signal interrupts the flush.
    let flushed = signals.run_until_signal(sink.flush(terminal)).await;
    let unconfirmed = match sink.failed_count + sink.pending_count() as u64 {
        0 => String::new(),
        count => format!(
            " Not acknowledged: {count}. The input after line {} was not sent.",
            encoder.line_number()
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
                printable(&java::error_message(error))
            )?;
        }
        Err(Failure::Reported)
    })
}

async fn send_segment(
    path: &Path,
    destination: &Destination<'_>,
    mut sink: RecordSink,
    terminal: &mut Terminal<'_>,
) -> Outcome {
    let args = destination.args;
    let topic = printable(&args.topic);
    let Some(partition_count) = destination.partition_count else {
        bail!("Topic {topic} does not exist. To create it, run: klamm topic create {topic}");
    };
    let mut file = SegmentFile::open(path, args.undecided, terminal)?;
    let partition = args.partition.or(file.partition()).filter(|_| !args.repartition);
    match partition {
        None if !args.repartition => bail!("The name of the file has no partition. Pass --partition or --repartition."),
        Some(partition) if !(0..partition_count as i32).contains(&partition) => {
            bail!("Topic {topic} has no partition {partition}. Pass --partition or --repartition.")
        }
        _ => {}
    }
    let mut signals = terminal.listen_for_signals()?;
    let send = async {
        while let Some(records) = file.next_batch(&args.topic)? {
            for (offset, mut record) in records {
                record.partition = partition;
                sink.send(record, offset.0.unsigned_abs(), terminal).await?;
            }
        }
        Ok(())
    };
    let outcome = signals.run_until_signal(send).await;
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

async fn send_lines(
    encoder: &mut LineEncoder<'_>,
    destination: &mut Destination<'_>,
    sink: &mut RecordSink,
    terminal: &mut Terminal<'_>,
) -> Outcome {
    let mut splitter = LineSplitter::default();
    loop {
        let chunk = sink.read_input(terminal).await?;
        for line in splitter.split(&chunk) {
            let encoded = encoder.encode(&line).await;
            let number = encoder.line_number();
            let Some(mut record) = encoded.map_err(|reason| invalid_line(number, &reason))? else {
                continue;
            };
            record.partition = destination.select_partition(record.partition, number, terminal).await?;
            sink.send(record, number, terminal).await?;
        }
        if chunk.is_empty() {
            return Ok(());
        }
        if splitter.partial_bytes() > LINE_BYTES_MAX {
            return Err(invalid_line(
                encoder.line_number() + 1,
                &format!("it is longer than {} MiB", LINE_BYTES_MAX >> 20),
            ));
        }
    }
}

impl Destination<'_> {
    /// Returns the partition for a line. The broker creates a missing topic only now, so that invalid input creates none.
    async fn select_partition(
        &mut self,
        in_line: Option<i32>,
        number: u64,
        terminal: &mut Terminal<'_>,
    ) -> Result<Option<i32>, Failure> {
        let topic = &self.args.topic;
        if self.partition_count.is_none() {
            self.partition_count = Box::pin(find_topic(self.client, topic, true)).await?;
            if self.partition_count.is_none() {
                bail!("Topic {topic} does not exist. To create it, run: klamm topic create {topic}");
            }
            terminal.error_line(format!("Created topic {topic}."))?;
        }
        match self.args.partition.or(in_line.filter(|_| !self.args.repartition)) {
            Some(partition) if partition < 0 || Some(partition as usize) >= self.partition_count => {
                let remedy = if self.args.partition.is_some() {
                    "correct --partition"
                } else {
                    "add partitions, or use --repartition"
                };
                Err(invalid_line(
                    number,
                    &format!("topic {topic} has no partition {partition}; {remedy}"),
                ))
            }
            partition => Ok(partition),
        }
    }
}

fn invalid_line(number: u64, reason: &str) -> Failure {
    failure!(
        "Cannot produce line {number}: {}. This line and all later lines were not sent.",
        printable(reason)
    )
}

const FAILURES_SHOWN: u64 = 10;
const LINE_BYTES_MAX: usize = 256 << 20;
pub(crate) const EXAMPLES: &str = "Examples:
  echo hello | klamm produce orders
  klamm produce orders --schema order.avsc < orders.jsonl
  klamm produce orders --from-segment FILE.committed.log
  klamm consume orders --until-end --json | klamm produce copy --json";
