//! `kafka-producer-perf-test`: sends records at the requested rate and reports throughput and latency.

mod generator;
mod splittable_random;

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use klamm_client::{Delivery, Producer, ProducerConfig, ProducerRecord};
use klamm_config::Properties;
use klamm_io::{Monotonic, time};

use self::generator::{Generator, Keys, Payload};
use crate::admin;
use crate::client_properties;
use crate::failure::{Failure, Outcome, bail};
use crate::java;
use crate::producer_config;
use crate::progress_bar::ProgressBar;
use crate::properties;
use crate::subcommands::{Group, Number, ParsedArgs, Program, switch, valued};
use crate::terminal::Terminal;
use crate::text_file;

pub(crate) const PROGRAM: Program = Program {
    name: "kafka-producer-perf-test",
    about: "This tool is used to verify the producer performance.",
    usage: "usage: kafka-producer-perf-test
       [-h] [--bootstrap-server BOOTSTRAP-SERVER] --topic TOPIC
       --num-records NUM-RECORDS [--payload-delimiter PAYLOAD-DELIMITER]
       --throughput THROUGHPUT
       [--producer-props PROP-NAME=PROP-VALUE [PROP-NAME=PROP-VALUE ...]]
       [--command-property PROP-NAME=PROP-VALUE [PROP-NAME=PROP-VALUE ...]]
       [--producer.config CONFIG-FILE] [--command-config CONFIG-FILE]
       [--print-metrics] [--transactional-id TRANSACTIONAL-ID]
       [--transaction-duration-ms TRANSACTION-DURATION]
       [--warmup-records WARMUP-RECORDS] [--reporting-interval INTERVAL-MS]
       [--record-key-range KEY-RANGE] [--key-distribution KEY-DISTRIBUTION]
       [--random-seed RANDOM-SEED] (--record-size RECORD-SIZE |
       --payload-file PAYLOAD-FILE | --payload-monotonic)",
    args: &[
        valued("--bootstrap-server", "The brokers to connect to."),
        valued("--topic", "The topic to produce to.").required(),
        valued("--num-records", "The number of records to produce.")
            .number(Number::Long)
            .required(),
        valued(
            "--payload-delimiter",
            "The delimiter between payloads in the payload file. (default: \\n)",
        ),
        valued("--throughput", "The maximum records per second, or -1 for no limit.")
            .number(Number::Double)
            .required(),
        valued("--producer-props", "Deprecated: use --command-property.").many(),
        valued("--command-property", "A producer property, as key=value.").many(),
        valued("--producer.config", "Deprecated: use --command-config."),
        valued("--command-config", "A properties file for the producer."),
        switch(
            "--print-metrics",
            "Print metrics at the end of the test. (default: false)",
        ),
        valued("--transactional-id", "The transactional id to use."),
        valued(
            "--transaction-duration-ms",
            "The duration of each transaction in milliseconds.",
        )
        .number(Number::Long),
        valued(
            "--warmup-records",
            "The number of warmup records to exclude from the steady-state summary. (default: 0)",
        )
        .number(Number::Long),
        valued(
            "--reporting-interval",
            "The interval between progress reports in milliseconds. (default: 5000)",
        )
        .number(Number::Long),
        valued(
            "--record-key-range",
            "The number of distinct keys, which are the integers from 0.",
        )
        .number(Number::Integer),
        valued(
            "--key-distribution",
            "'none' for null keys, 'range' for round-robin keys, or 'random'. (default: none)",
        )
        .choices(&["none", "range", "random"]),
        valued("--random-seed", "The seed for random keys and payloads. (default: 0)").number(Number::Long),
        valued("--record-size", "The record size in bytes.").number(Number::Integer),
        valued("--payload-file", "A file of payloads to choose from."),
        switch(
            "--payload-monotonic",
            "Use a monotonically increasing integer as the payload.",
        ),
    ],
    groups: &[Group {
        names: &["--record-size", "--payload-file", "--payload-monotonic"],
        is_required: true,
    }],
    commands: &[],
};

/// A record's size, send time and pending delivery.
struct InFlightRecord {
    size: usize,
    sent_at: Monotonic,
    delivery: Delivery,
}

pub(crate) async fn run(args: &[String], terminal: &mut Terminal<'_>) -> Outcome {
    let parsed = PROGRAM.parse_or_print_help(args, terminal)?;
    if let Some(text) = find_invalid_argument(&parsed) {
        return Err(PROGRAM.usage_error(text, terminal));
    }
    let payload = load_payload(&parsed, terminal)?;
    let properties = producer_properties(&parsed, terminal)?;
    let mut properties = client_properties::prepare(terminal, &properties)?;
    let transactional_id = transactional_id(&parsed, &mut properties, terminal);
    let servers = properties.get("bootstrap.servers").unwrap_or_default().to_owned();
    let client = admin::broker_client(&terminal.io, &servers, &properties)?;
    let config = ProducerConfig {
        transactional_id,
        ..producer_config::from_properties(&properties)?
    };
    if config.transactional_id.is_some() && !config.is_idempotent {
        bail!("Cannot set a transactional.id without also enabling idempotence.");
    }
    let mut test = PerfTest {
        transaction_duration: config
            .transactional_id
            .is_some()
            .then(|| parse_duration_ms(&parsed, "--transaction-duration-ms", TRANSACTION_DURATION_MS)),
        producer: Producer::new(client, config),
        topic: parsed.value("--topic").unwrap_or_default().to_owned(),
        generator: Generator::new(
            parse_keys(&parsed),
            payload,
            parsed.number("--random-seed").unwrap_or(0),
        ),
        count: parsed.number("--num-records").unwrap_or_default(),
        throughput: parsed.number("--throughput").unwrap_or(-1.0),
        // A negative count means no warm-up.
        warmup: parsed.number("--warmup-records").unwrap_or_default(),
        interval: parse_duration_ms(&parsed, "--reporting-interval", REPORTING_INTERVAL_MS),
        in_flight: VecDeque::new(),
        bar: ProgressBar::new(
            "records sent",
            parsed.number("--num-records").unwrap_or_default(),
            terminal,
        ),
    };
    test.run(terminal).await
}

/// Returns an error message if a syntactically valid command line has invalid values or combinations.
fn find_invalid_argument(parsed: &ParsedArgs) -> Option<&'static str> {
    let number = |name: &str, default: i64| parsed.number(name).unwrap_or(default);
    let count = number("--num-records", 0);
    let has_keys = parsed.value("--key-distribution").is_some_and(|name| name != "none");
    let sources = [
        "--bootstrap-server",
        "--command-property",
        "--producer-props",
        "--producer.config",
        "--command-config",
    ];
    let rules = [
        (count <= 0, "--num-records should be greater than zero."),
        (
            number("--warmup-records", 0).max(0) >= count,
            "The value for --warmup-records must be strictly fewer than the number of records in the test, --num-records.",
        ),
        (
            number("--record-size", 1) <= 0,
            "--record-size should be greater than zero.",
        ),
        (
            !sources.iter().any(|name| parsed.has(name)),
            "At least one of --bootstrap-server, --command-property, --producer-props, --producer.config or \
             --command-config must be specified.",
        ),
        (
            parsed.has("--command-property") && parsed.has("--producer-props"),
            "--command-property and --producer-props cannot be specified together.",
        ),
        (
            parsed.has("--command-config") && parsed.has("--producer.config"),
            "--command-config and --producer.config cannot be specified together.",
        ),
        (
            number("--transaction-duration-ms", 1) <= 0,
            "--transaction-duration-ms should be greater than zero.",
        ),
        (
            number("--reporting-interval", 1) <= 0,
            "--reporting-interval should be greater than zero.",
        ),
        (
            number("--record-key-range", 1) <= 0,
            "--record-key-range should be greater than zero.",
        ),
        (
            has_keys && !parsed.has("--record-key-range"),
            "--record-key-range is required when --key-distribution is 'range' or 'random'.",
        ),
        (
            !has_keys && parsed.has("--record-key-range"),
            "--key-distribution must be 'range' or 'random' when --record-key-range is specified.",
        ),
    ];
    rules
        .into_iter()
        .find(|(is_broken, _)| *is_broken)
        .map(|(_, text)| text)
}

fn parse_duration_ms(parsed: &ParsedArgs, name: &str, default: u64) -> Duration {
    Duration::from_millis(parsed.number(name).unwrap_or(default))
}

fn parse_keys(parsed: &ParsedArgs) -> Keys {
    match (parsed.value("--key-distribution"), parsed.number("--record-key-range")) {
        (Some("range"), Some(range)) => Keys::RoundRobin(range),
        (Some("random"), Some(range)) => Keys::Random(range),
        _ => Keys::None,
    }
}

fn load_payload(parsed: &ParsedArgs, terminal: &mut Terminal<'_>) -> Result<Payload, Failure> {
    if let Some(path) = parsed.value("--payload-file") {
        let formatted = std::path::absolute(path).unwrap_or_else(|_| path.into());
        terminal.line(format!("Reading payloads from: {}", formatted.display()))?;
        let mut text = match text_file::read(path, terminal) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                bail!("Unable to read file {path}: {error}");
            }
            read => read.unwrap_or_default(),
        };
        if text.is_empty() {
            bail!("File does not exist or empty file provided.");
        }
        let delimiter = parsed
            .value("--payload-delimiter")
            .unwrap_or("\\n")
            .replace("\\n", "\n")
            .replace("\\t", "\t");
        if !parsed.has("--payload-delimiter") {
            text = text.replace("\r\n", "\n");
        }
        let text = text.strip_suffix(&delimiter).unwrap_or(&text);
        let payloads: Vec<Bytes> = text
            .split(&delimiter)
            .map(|p| Bytes::copy_from_slice(p.as_bytes()))
            .collect();
        terminal.line(format!("Number of records read: {}", payloads.len()))?;
        return Ok(Payload::FromList(payloads));
    }
    if parsed.has("--payload-monotonic") {
        return Ok(Payload::Number);
    }
    let size = parsed.number("--record-size").unwrap_or_default();
    Ok(Payload::Random { size })
}

fn producer_properties(parsed: &ParsedArgs, terminal: &mut Terminal<'_>) -> Result<Properties, Failure> {
    for (old, new) in [
        ("--producer-props", "--command-property"),
        ("--producer.config", "--command-config"),
    ] {
        if parsed.has(old) {
            terminal.line(format!(
                "Option {old} has been deprecated and will be removed in a future version. Use {new} instead."
            ))?;
        }
    }
    let mut properties = properties::load_optional(
        parsed.value("--command-config").or(parsed.value("--producer.config")),
        terminal,
    )?;
    for pair in parsed
        .values("--producer-props")
        .chain(parsed.values("--command-property"))
    {
        let Some((key, value)) = pair.split_once('=').filter(|(_, value)| !value.contains('=')) else {
            bail!("Invalid property: {}", klamm_config::hide_secrets(pair));
        };
        properties.set(key, value);
    }
    if let Some(servers) = parsed.value("--bootstrap-server") {
        properties.set("bootstrap.servers", servers);
    }
    properties::set_default(&mut properties, "client.id", "perf-producer-client");
    Ok(properties)
}

/// Returns the transactional ID from the options or properties, or a random one if only a transaction duration is given.
fn transactional_id(parsed: &ParsedArgs, properties: &mut Properties, terminal: &Terminal<'_>) -> Option<String> {
    let configured = properties.get("transactional.id").map(str::to_owned);
    // Remove `transactional.id` from the properties, because the configuration parser is shared with tools that do not
    // support transactions and rejects this key.
    properties.remove("transactional.id");
    let given = parsed.value("--transactional-id").map(str::to_owned).or(configured);
    let random_id = || format!("performance-producer-{}", terminal.io.random.uuid());
    given.or_else(|| parsed.has("--transaction-duration-ms").then(random_id))
}

struct PerfTest {
    producer: Producer,
    /// The time after which a transaction is committed, or `None` if transactions are not used.
    transaction_duration: Option<Duration>,
    topic: String,
    generator: Generator,
    count: u64,
    throughput: f64,
    warmup: u64,
    interval: Duration,
    in_flight: VecDeque<InFlightRecord>,
    bar: ProgressBar,
}

impl PerfTest {
    async fn run(&mut self, terminal: &mut Terminal<'_>) -> Outcome {
        let clock = terminal.io.clock.clone();
        if self.warmup > 0 {
            terminal.line(format!(
                "Warmup first {} records. Steady state results will print after the complete test summary.",
                self.warmup
            ))?;
        }
        if self.transaction_duration.is_some() {
            self.producer.init_transactions().await?;
        }
        let mut transaction_start = None;
        let start = clock.monotonic();
        let mut all = Statistics::new(start, "");
        let mut steady: Option<Statistics> = None;
        for i in 0..self.count {
            if self.warmup > 0 && i == self.warmup {
                steady = Some(Statistics::new(clock.monotonic(), " steady state"));
            }
            let (key, value) = self.generator.record(i);
            let size = value.len();
            let record = ProducerRecord {
                topic: self.topic.clone(),
                key,
                value: Some(value),
                ..ProducerRecord::default()
            };
            let sent_at = clock.monotonic();
            let delivery = self.producer.send(record, terminal.io.clock.wall().0).await?;
            self.in_flight.push_back(InFlightRecord {
                size,
                sent_at,
                delivery,
            });
            if let Some(duration) = self.transaction_duration
                && sent_at.since(*transaction_start.get_or_insert(sent_at)) >= duration
            {
                self.producer.commit().await?;
                transaction_start = None;
            }
            self.collect(IN_FLIGHT_MAX, &mut all, &mut steady, terminal).await?;
            self.bar.advance(1, terminal)?;
            if self.throughput > 0.0 {
                let due = Duration::from_secs_f64((i + 1) as f64 / self.throughput);
                time::sleep_until(&*clock, start.plus(due)).await;
            }
        }
        self.producer.flush().await?;
        if transaction_start.is_some() {
            self.producer.commit().await?;
        }
        self.collect(0, &mut all, &mut steady, terminal).await?;
        self.bar.clear();
        let now = clock.monotonic();
        terminal.line(all.format_summary(now))?;
        if let Some(mut steady) = steady {
            terminal.line(steady.format_summary(now))?;
        }
        Ok(())
    }

    /// Adds completed deliveries to the statistics, and waits while more than `in_flight_max` records are in flight.
    async fn collect(
        &mut self,
        in_flight_max: usize,
        all: &mut Statistics,
        steady: &mut Option<Statistics>,
        terminal: &mut Terminal<'_>,
    ) -> Outcome {
        while self.in_flight.len() > in_flight_max
            || self.in_flight.front().is_some_and(|record| record.delivery.is_ready())
        {
            let Some(record) = self.in_flight.pop_front() else {
                break;
            };
            match record.delivery.await {
                Err(error) => {
                    self.bar.clear();
                    terminal.error_line(java::format_exception(&error))?;
                }
                Ok(acked) => {
                    let latency = acked.acked_at.since(record.sent_at);
                    if let Some(steady) = steady {
                        steady.record(latency, record.size);
                    }
                    all.record(latency, record.size);
                }
            }
            let now = terminal.io.clock.monotonic();
            let window = steady.as_mut().unwrap_or(all);
            if now.since(window.window_start) >= self.interval {
                let line = window.finish_window(now);
                self.bar.clear();
                terminal.line(line)?;
                terminal.out.flush()?;
            }
        }
        Ok(())
    }
}

/// Counts and latencies since the start and for the current reporting window.
struct Statistics {
    label: &'static str,
    start: Monotonic,
    count: u64,
    bytes: u64,
    /// A histogram of latencies by millisecond. The last bucket holds all longer latencies.
    latencies: Vec<u64>,
    latency_sum_ms: f64,
    latency_max_ms: u64,
    window_start: Monotonic,
    window_count: u64,
    window_bytes: u64,
    window_sum_ms: f64,
    window_max_ms: u64,
}

impl Statistics {
    fn new(start: Monotonic, label: &'static str) -> Self {
        Self {
            label,
            start,
            count: 0,
            bytes: 0,
            latencies: vec![0; LATENCIES_MAX_MS + 1],
            latency_sum_ms: 0.0,
            latency_max_ms: 0,
            window_start: start,
            window_count: 0,
            window_bytes: 0,
            window_sum_ms: 0.0,
            window_max_ms: 0,
        }
    }

    fn record(&mut self, latency: Duration, bytes: usize) {
        let ms = u64::try_from(latency.as_millis()).unwrap_or(u64::MAX);
        self.count += 1;
        self.bytes += bytes as u64;
        self.latencies[usize::try_from(ms).unwrap_or(usize::MAX).min(LATENCIES_MAX_MS)] += 1;
        self.latency_sum_ms += ms as f64;
        self.latency_max_ms = self.latency_max_ms.max(ms);
        self.window_count += 1;
        self.window_bytes += bytes as u64;
        self.window_sum_ms += ms as f64;
        self.window_max_ms = self.window_max_ms.max(ms);
    }

    fn finish_window(&mut self, now: Monotonic) -> String {
        let seconds = now.since(self.window_start).as_secs_f64();
        let line = format!(
            "{} records sent, {:.1} records/sec ({:.2} MB/sec), {:.1} ms avg latency, {:.1} ms max latency.",
            self.window_count,
            self.window_count as f64 / seconds,
            self.window_bytes as f64 / seconds / MEBIBYTE,
            self.window_sum_ms / self.window_count as f64,
            self.window_max_ms as f64,
        );
        self.window_start = now;
        (
            self.window_count,
            self.window_bytes,
            self.window_sum_ms,
            self.window_max_ms,
        ) = (0, 0, 0.0, 0);
        line
    }

    fn format_summary(&mut self, now: Monotonic) -> String {
        let seconds = now.since(self.start).as_secs_f64();
        format!(
            "{}{} records sent, {:.6} records/sec ({:.2} MB/sec), {:.2} ms avg latency, {:.2} ms max latency, {} ms 50th, \
             {} ms 95th, {} ms 99th, {} ms 99.9th.",
            self.count,
            self.label,
            self.count as f64 / seconds,
            self.bytes as f64 / seconds / MEBIBYTE,
            self.latency_sum_ms / self.count as f64,
            self.latency_max_ms as f64,
            self.percentile(0.5),
            self.percentile(0.95),
            self.percentile(0.99),
            self.percentile(0.999),
        )
    }

    /// Returns the latency at `quantile`, from 0 to 1.
    fn percentile(&self, quantile: f64) -> usize {
        let rank = (quantile * self.count as f64) as u64;
        let mut cumulative = 0;
        let at = self.latencies.iter().position(|count| {
            cumulative += count;
            cumulative > rank
        });
        at.unwrap_or(0)
    }
}

/// The maximum number of in-flight records.
const IN_FLIGHT_MAX: usize = 500_000;
/// The largest latency in the histogram, which has one bucket per millisecond up to one minute.
const LATENCIES_MAX_MS: usize = 60_000;
/// The default transaction duration.
const TRANSACTION_DURATION_MS: u64 = 3000;
const REPORTING_INTERVAL_MS: u64 = 5000;
const MEBIBYTE: f64 = 1024.0 * 1024.0;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_lines_match_kafka() {
        let mut statistics = Statistics::new(Monotonic(0), "");
        for ms in 1..=1000 {
            statistics.record(Duration::from_millis(ms), 1 << 20);
        }
        assert_eq!(
            statistics.format_summary(Monotonic(2_000_000_000)),
            "1000 records sent, 500.000000 records/sec (500.00 MB/sec), 500.50 ms avg latency, 1000.00 ms max latency, \
             501 ms 50th, 951 ms 95th, 991 ms 99th, 1000 ms 99.9th."
        );
        assert_eq!(
            statistics.finish_window(Monotonic(1_000_000_000)),
            "1000 records sent, 1000.0 records/sec (1000.00 MB/sec), 500.5 ms avg latency, 1000.0 ms max latency."
        );
    }
}
