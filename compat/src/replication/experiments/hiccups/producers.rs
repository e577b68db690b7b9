//! Runs real client libraries side by side, and records when each record was sent and how its delivery ended.
//!
//! Every client is a program that sends one record for each input line `TOPIC PARTITION KEY VALUE_BYTES`. It prints
//! `KEY acknowledged` or `KEY failed ERROR` when its library reports the result, and exits at the end of its input. The test
//! takes all times from its own clock. With `acks=0`, a library reports a record as acknowledged once it is sent.

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{ChildStdin, ChildStdout, Command, Stdio};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use klamm_testkit::{Process, wait_while};

use crate::external_tools;
use crate::replication::experiments::workers::Workers;

/// All kinds of acknowledgements and retries. Together, the clients send about 250 kB per second.
pub(super) const STEADY_LOAD: Load = Load {
    clients: &[
        DEFAULT_JAVA,
        Client::new("java-acks-0", Acks::None, JAVA, &["acks=0"]),
        Client::new("java-no-retries", Acks::All, JAVA, &["retries=0"]),
        DEFAULT_LIBRDKAFKA,
        Client::new("librdkafka-acks-1", Acks::Leader, LIBRDKAFKA, &["acks=1"]),
        DEFAULT_SARAMA,
        Client::new("kafka-go", Acks::None, &["kafka-go"], &[]),
    ],
    send_interval: Duration::from_millis(28),
    value_bytes: 1000,
    pending_count_max: usize::MAX,
};
/// Default clients that write quickly enough to have many requests in flight when a leader changes.
pub(super) const FAST_LOAD: Load = Load {
    clients: &[DEFAULT_JAVA, DEFAULT_LIBRDKAFKA, DEFAULT_FRANZ_GO, DEFAULT_SARAMA],
    send_interval: Duration::from_millis(4),
    value_bytes: 100,
    // librdkafka sends a request for each record. Without a limit, they queue up at a busy broker until they time out.
    pending_count_max: 250,
};
const DEFAULT_JAVA: Client = Client::new("java", Acks::AllIdempotent, JAVA, &[]);
const DEFAULT_LIBRDKAFKA: Client = Client::new("librdkafka", Acks::All, LIBRDKAFKA, &[]);
const DEFAULT_FRANZ_GO: Client = Client::new("franz-go", Acks::AllIdempotent, &["franz-go", "line-producer"], &[]);
const DEFAULT_SARAMA: Client = Client::new("sarama", Acks::Leader, &["sarama", "line-producer"], &[]);
const JAVA: &[&str] = &["java-client", "LineProducer"];
const LIBRDKAFKA: &[&str] = &["confluent-kafka-python", "-B", "-m", "line_producer"];

/// The time to wait for outstanding results. It exceeds the delivery timeout of the Java producer.
const RESULT_TIMEOUT: Duration = Duration::from_secs(150);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const WARM_UP_ROUNDS_MAX: usize = 20;

/// The clients of a cell, and the records that each of them sends.
#[derive(Clone, Copy)]
pub(super) struct Load {
    pub(super) clients: &'static [Client],
    send_interval: Duration,
    value_bytes: usize,
    /// A client receives no record while the one that was sent this many records earlier has no result.
    pub(super) pending_count_max: usize,
}

/// A client library with its settings.
#[derive(Clone, Copy, Debug)]
pub(super) struct Client {
    pub(super) name: &'static str,
    /// The guarantee that results from the library's defaults and `settings`.
    pub(super) acks: Acks,
    /// The words before the bootstrap servers on the command line.
    command: &'static [&'static str],
    settings: &'static [&'static str],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Acks {
    None,
    Leader,
    All,
    AllIdempotent,
}

#[derive(Clone, Debug)]
pub(super) struct Record {
    pub(super) client: Client,
    pub(super) key: String,
    pub(super) topic: String,
    pub(super) partition: i32,
    /// The time at which the test passed the record to the client. The record cannot have reached a broker earlier.
    pub(super) sent_at: Instant,
    pub(super) delivery: Delivery,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Delivery {
    Pending,
    Acknowledged(Instant),
    Failed(Instant, String),
}

/// One running program for each client of a [`Load`].
pub(super) struct Producers {
    /// The processes are dropped first, which unblocks a worker that writes to a full pipe.
    processes: Vec<Process>,
    workers: Workers,
    producers: Vec<Arc<Producer>>,
    /// The number of records that each client sent during the warm-up.
    warm_up_count: usize,
}

struct Producer {
    client: Client,
    /// The topics and partitions, which receive records in turn.
    partitions: Vec<(String, i32)>,
    value_bytes: usize,
    input: Mutex<ChildStdin>,
    /// The records by the number at the end of their key.
    records: Mutex<Vec<Record>>,
}

impl Client {
    const fn new(
        name: &'static str,
        acks: Acks,
        command: &'static [&'static str],
        settings: &'static [&'static str],
    ) -> Self {
        Self {
            name,
            acks,
            command,
            settings,
        }
    }
}

impl Producers {
    /// Starts the clients, waits until each has written to every partition, and starts the load. A client's error
    /// output goes to `NAME.log` in `directory`.
    pub(super) fn start(directory: &Path, bootstrap: &str, partitions: &[(String, i32)], load: Load) -> Result<Self> {
        let mut all = Self {
            processes: Vec::new(),
            workers: Workers::default(),
            producers: Vec::new(),
            warm_up_count: 0,
        };
        for &client in load.clients {
            let mut command = Command::new(external_tools::commands().join(client.command[0]));
            command.args(&client.command[1..]).arg(bootstrap).args(client.settings);
            command.stderr(File::create(directory.join(format!("{}.log", client.name)))?);
            let mut process = Process::spawn(command.stdin(Stdio::piped()).stdout(Stdio::piped()))?;
            let output = process.stdout.take().context("stdout")?;
            let producer = Arc::new(Producer {
                client,
                partitions: partitions.to_vec(),
                value_bytes: load.value_bytes,
                input: Mutex::new(process.stdin.take().context("stdin")?),
                records: Mutex::default(),
            });
            all.processes.push(process);
            all.producers.push(Arc::clone(&producer));
            thread::spawn(move || producer.read_results(output));
        }
        all.warm_up(partitions.len())?;
        for producer in all.producers.iter().map(Arc::clone) {
            all.workers.repeat(move || {
                thread::sleep(load.send_interval);
                if producer.is_backlogged(load.pending_count_max) {
                    return Ok(());
                }
                producer.send()
            });
        }
        Ok(all)
    }

    /// Stops the load, waits for the results, and returns the records after the warm-up. The clients keep running, because a
    /// closed connection could discard `acks=0` requests.
    pub(super) fn finish(&mut self) -> Result<Vec<Record>> {
        self.workers.stop()?;
        self.wait_for_results()?;
        Ok(self.records_from(self.warm_up_count))
    }

    /// Sends one record per client and partition until all succeed. The first writes to a new topic can fail without a fault.
    fn warm_up(&mut self, partition_count: usize) -> Result<()> {
        let mut failure = None;
        for _ in 0..WARM_UP_ROUNDS_MAX {
            for producer in &self.producers {
                (0..partition_count).try_for_each(|_| producer.send())?;
            }
            self.wait_for_results()?;
            let mut records = self.records_from(self.warm_up_count).into_iter();
            self.warm_up_count += partition_count;
            failure = records.find(|record| !matches!(record.delivery, Delivery::Acknowledged(_)));
            if failure.is_none() {
                break;
            }
            thread::sleep(10 * POLL_INTERVAL);
        }
        ensure!(failure.is_none(), "writes fail before the fault: {failure:?}");
        Ok(())
    }

    fn wait_for_results(&mut self) -> Result<()> {
        wait_while(RESULT_TIMEOUT, POLL_INTERVAL, || {
            for (process, producer) in self.processes.iter_mut().zip(&self.producers) {
                let name = producer.client.name;
                ensure!(process.try_wait()?.is_none(), "{name} has exited; see {name}.log");
                let records = lock(&producer.records);
                if let Some(record) = records.iter().find(|record| record.delivery == Delivery::Pending) {
                    return Ok(Some(format!(
                        "record {} has no result after {RESULT_TIMEOUT:?}",
                        record.key
                    )));
                }
            }
            Ok(None)
        })
    }

    fn records_from(&self, number: usize) -> Vec<Record> {
        let producers = self.producers.iter();
        producers
            .flat_map(|producer| lock(&producer.records)[number..].to_vec())
            .collect()
    }
}

impl Producer {
    fn is_backlogged(&self, pending_count_max: usize) -> bool {
        let records = lock(&self.records);
        let oldest = records.len().checked_sub(pending_count_max);
        oldest.is_some_and(|number| records[number].delivery == Delivery::Pending)
    }

    fn send(&self) -> Result<()> {
        let mut records = lock(&self.records);
        let (topic, partition) = self.partitions[records.len() % self.partitions.len()].clone();
        let key = format!("{}:{}", self.client.name, records.len());
        let line = format!("{topic} {partition} {key} {}\n", self.value_bytes);
        records.push(Record {
            client: self.client,
            key,
            topic,
            partition,
            sent_at: Instant::now(),
            delivery: Delivery::Pending,
        });
        drop(records);
        let written = lock(&self.input).write_all(line.as_bytes());
        written.with_context(|| format!("{0} has exited; see {0}.log", self.client.name))
    }

    /// Reads the program's output until it exits. An invalid line leaves its record pending, which fails the run.
    fn read_results(&self, output: ChildStdout) {
        for line in BufReader::new(output).lines().map_while(Result::ok) {
            if let Some((number, delivery)) = parse_result(&line)
                && let Some(record) = lock(&self.records).get_mut(number)
            {
                record.delivery = delivery;
            }
        }
    }
}

fn parse_result(line: &str) -> Option<(usize, Delivery)> {
    let (key, result) = line.split_once(' ')?;
    let delivery = match result {
        "acknowledged" => Delivery::Acknowledged(Instant::now()),
        _ => Delivery::Failed(Instant::now(), result.strip_prefix("failed ")?.to_owned()),
    };
    Some((key.rsplit_once(':')?.1.parse().ok()?, delivery))
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
