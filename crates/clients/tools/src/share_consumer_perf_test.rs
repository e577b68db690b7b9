//! `kafka-share-consumer-perf-test`: measures the maximum throughput of share group consumers.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::tz::TimeZone;
use klamm_client::{AcquiredRecord, ClientError, ShareConsumer};
use klamm_config::Properties;
use klamm_io::{Clock, time};

use crate::admin;
use crate::client_properties;
use crate::common_options;
use crate::date_format::DateFormat;
use crate::failure::{Failure, Outcome};
use crate::java;
use crate::options::{Opt, Options, ValueKind, flag, integer, long, text};
use crate::progress_bar::ProgressBar;
use crate::properties;
use crate::share_consumer_config;
use crate::terminal::Terminal;

pub(crate) const OPTIONS: &[Opt] = &[
    common_options::REQUIRED_BOOTSTRAP_SERVER,
    text("topic", "topic", "REQUIRED: The topic to consume."),
    text("group", "gid", "The share group. (default: perf-share-consumer)"),
    integer("fetch-size", "size", "The maximum bytes per fetch. (default: 1048576)"),
    common_options::PERF_COMMAND_PROPERTY,
    common_options::SOCKET_BUFFER_SIZE,
    text("consumer.config", "config file", "Deprecated: use --command-config."),
    text("command-config", "config file", "A properties file for the consumers."),
    flag("print-metrics", "Print request metrics at the end of the test."),
    flag("show-detailed-stats", "Print progress in each reporting interval."),
    Opt {
        name: "timeout",
        value_kind: ValueKind::OptionalLong,
        help: "Exit if no record arrives for this many milliseconds. (default: 10000)",
    },
    long("messages", "count", "Deprecated: use --num-records."),
    long("num-records", "count", "REQUIRED: The number of records to consume."),
    long(
        "reporting-interval",
        "interval_ms",
        "The interval between progress reports in milliseconds. (default: 5000)",
    ),
    common_options::DATE_FORMAT,
    flag("hide-header", "Do not print the header line."),
    integer("threads", "count", "The number of share consumers. (default: 1)"),
    flag("show-consumer-stats", "Also print statistics for each consumer."),
];

const ABOUT: &str = "This tool is used to verify the share consumer performance.";

struct Settings {
    records: u64,
    timeout: Duration,
    interval: Duration,
    format: DateFormat,
    shows_progress: bool,
}

/// The records and bytes consumed so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Count {
    records: u64,
    bytes: u64,
}

/// A time interval in wall-clock milliseconds.
#[derive(Clone, Copy, Debug)]
struct Period {
    from: i64,
    to: i64,
}

/// One consumer and its counters.
struct MeasuredConsumer {
    client_id: String,
    consumer: ShareConsumer,
    count: Count,
    reported: Count,
    reported_at: i64,
}

pub(crate) async fn run(args: &[String], terminal: &mut Terminal<'_>) -> Outcome {
    let options = Options::parse_with_usage_errors(OPTIONS, args)?;
    options.handle_help_and_version(ABOUT, terminal)?;
    check(&options, terminal)?;
    let settings = Settings::from_options(&options)?;
    let properties = consumer_properties(&options, terminal)?;
    let properties = client_properties::prepare(&terminal.io, &properties)?;
    if !options.has("hide-header") {
        terminal.line(
            "start.time, end.time, data.consumed.in.MB, MB.sec, nMsg.sec, data.consumed.in.nMsg, fetch.time.ms",
        )?;
    }
    let mut consumers = create_consumers(&options, &properties, terminal)?;
    let mut signals = terminal.listen_for_signals()?;
    let outcome = signals
        .run_until_signal(measure(&mut consumers, &settings, &options, terminal))
        .await;
    for measured in consumers {
        // Closing may time out. An unreachable coordinator removes the member anyway when its session expires.
        let _ = time::timeout(CLOSE_TIMEOUT, measured.consumer.close()).await;
    }
    match outcome {
        Err(Failure::Client(error)) => {
            terminal.error_line(java::error_message(&error))?;
            terminal.error_line(java::format_exception(&error))?;
            Err(Failure::Reported)
        }
        outcome => outcome,
    }
}

fn check(options: &Options, terminal: &mut Terminal<'_>) -> Outcome {
    options.require(&["topic", "bootstrap-server"])?;
    if options.has("messages") == options.has("num-records") {
        return Err(Failure::usage(
            "Exactly one of the following arguments is required: [messages], [num-records]",
        ));
    }
    options.exclude("consumer.config", &["command-config"])?;
    if options.has("messages") {
        terminal.line("Warning: --messages is deprecated. Use --num-records instead.")?;
    }
    if options.has("consumer.config") {
        terminal.line("Warning: --consumer.config is deprecated. Use --command-config instead.")?;
    }
    Ok(())
}

impl Settings {
    fn from_options(options: &Options) -> Result<Self, Failure> {
        let records = match options.number::<i64>("messages")? {
            Some(records) => records,
            None => options.number("num-records")?.unwrap_or(0),
        };
        let ms = |name: &str, default: u64| Ok::<_, Failure>(options.number::<u64>(name)?.unwrap_or(default));
        let interval = ms("reporting-interval", 5_000)?;
        if interval == 0 {
            return Err(Failure::message("Reporting interval must be greater than 0."));
        }
        let pattern = options.value("date-format")?.unwrap_or("yyyy-MM-dd HH:mm:ss:SSS");
        Ok(Self {
            records: u64::try_from(records).unwrap_or(0),
            timeout: Duration::from_millis(ms("timeout", 10_000)?),
            interval: Duration::from_millis(interval),
            format: DateFormat::new(pattern, TimeZone::system())?,
            shows_progress: options.has("show-detailed-stats"),
        })
    }

    /// Formats a report line with the total megabytes, and the megabytes and records per second.
    fn format_stats(&self, total: Count, period: Period, since: Count) -> String {
        let seconds = (period.to - period.from) as f64 / 1000.0;
        let megabytes = |bytes: u64| bytes as f64 / f64::from(1 << 20);
        format!(
            "{}, {}, {:.4}, {:.4}, {:.4}, {}, {}",
            self.format.format(period.from),
            self.format.format(period.to),
            megabytes(total.bytes),
            megabytes(total.bytes - since.bytes) / seconds,
            (total.records - since.records) as f64 / seconds,
            total.records,
            period.to - period.from
        )
    }
}

fn consumer_properties(options: &Options, terminal: &Terminal<'_>) -> Result<Properties, Failure> {
    let file = if options.has("consumer.config") {
        "consumer.config"
    } else {
        "command-config"
    };
    let mut properties = properties::from_option(options, file, terminal)?;
    properties::add_pairs(&mut properties, options.values("command-property"));
    properties.set("group.id", options.value("group")?.unwrap_or("perf-share-consumer"));
    let fetch_size: i32 = options.number("fetch-size")?.unwrap_or(1 << 20);
    properties.set("fetch.max.bytes", fetch_size.to_string());
    if properties.get("client.id").is_none() {
        properties.set("client.id", "perf-share-consumer-client");
    }
    Ok(properties)
}

fn create_consumers(
    options: &Options,
    properties: &Properties,
    terminal: &Terminal<'_>,
) -> Result<Vec<MeasuredConsumer>, Failure> {
    let count: u32 = options.number("threads")?.unwrap_or(1);
    let name = properties.get("client.id").unwrap_or_default();
    let servers = options.value("bootstrap-server")?.unwrap_or_default();
    let topic = options.value("topic")?.unwrap_or_default();
    let mut consumers = Vec::new();
    for number in 1..=count {
        let client_id = match count {
            1 => name.to_owned(),
            _ => format!("{name}-{number}"),
        };
        let mut properties = properties.clone();
        properties.set("client.id", client_id.clone());
        // Each consumer has its own connections.
        let client = admin::broker_client(&terminal.io, servers, &properties)?;
        let mut consumer = ShareConsumer::new(&client, share_consumer_config::from_properties(&properties)?);
        consumer.subscribe(vec![topic.to_owned()]);
        consumers.push(MeasuredConsumer {
            client_id,
            consumer,
            count: Count::default(),
            reported: Count::default(),
            reported_at: 0,
        });
    }
    Ok(consumers)
}

async fn measure(
    consumers: &mut [MeasuredConsumer],
    settings: &Settings,
    options: &Options,
    terminal: &mut Terminal<'_>,
) -> Outcome {
    let clock = terminal.io.clock.clone();
    let from = clock.wall().0;
    let count = consume(consumers, settings, &*clock, terminal).await?;
    let period = Period {
        from,
        to: clock.wall().0,
    };
    if options.has("show-consumer-stats") {
        for (number, measured) in (1..).zip(consumers.iter()) {
            let stats = settings.format_stats(measured.count, period, Count::default());
            let client_id = &measured.client_id;
            terminal.line(format!(
                "Share consumer {number} having client id {client_id} consumption metrics- {stats}"
            ))?;
        }
    }
    if count.records < settings.records {
        terminal.line(format!(
            "WARNING: Exiting before consuming the expected number of records: timeout ({} ms) exceeded. You can use the \
             --timeout option to increase the timeout.",
            settings.timeout.as_millis()
        ))?;
    }
    for measured in consumers.iter_mut() {
        measured.consumer.commit().await?;
    }
    terminal.line(settings.format_stats(count, period, Count::default()))?;
    if options.has("print-metrics") {
        print_metrics(consumers, period, terminal)?;
    }
    Ok(())
}

/// Polls all consumers concurrently until enough records are consumed, or until no record arrives within the timeout.
async fn consume(
    consumers: &mut [MeasuredConsumer],
    settings: &Settings,
    clock: &dyn Clock,
    terminal: &mut Terminal<'_>,
) -> Result<Count, Failure> {
    let mut total = Count::default();
    let mut last_record = clock.monotonic();
    consumers
        .iter_mut()
        .for_each(|measured| measured.reported_at = clock.wall().0);
    let mut bar = ProgressBar::new("records consumed", settings.records, terminal);
    while total.records < settings.records && clock.monotonic().since(last_record) <= settings.timeout {
        for (index, records) in poll(consumers).await? {
            last_record = clock.monotonic();
            let Some(measured) = consumers.get_mut(index) else {
                continue;
            };
            let polled = Count::from_records(&records);
            measured.count.add(polled);
            total.add(polled);
            bar.advance(polled.records, terminal)?;
            let period = Period {
                from: measured.reported_at,
                to: clock.wall().0,
            };
            if u128::try_from(period.to - period.from).unwrap_or(0) < settings.interval.as_millis() {
                continue;
            }
            if settings.shows_progress {
                bar.clear();
                let stats = settings.format_stats(measured.count, period, measured.reported);
                terminal.line(format!("{stats} for share consumer {}", index + 1))?;
            }
            (measured.reported, measured.reported_at) = (measured.count, period.to);
        }
    }
    Ok(total)
}

/// Polls each consumer once, concurrently. Returns the index and the records of each consumer that received any.
async fn poll(consumers: &mut [MeasuredConsumer]) -> Result<Vec<(usize, Vec<AcquiredRecord>)>, ClientError> {
    let mut polls: Vec<_> = (consumers.iter_mut())
        .map(|measured| Box::pin(measured.consumer.poll(POLL_TIMEOUT)))
        .collect();
    let mut polled: BTreeMap<usize, Vec<AcquiredRecord>> = BTreeMap::new();
    let mut pending: Vec<usize> = (0..polls.len()).collect();
    std::future::poll_fn(|cx| {
        let mut failure = None;
        pending.retain(|index| match polls[*index].as_mut().poll(cx) {
            std::task::Poll::Pending => true,
            std::task::Poll::Ready(Ok(records)) => {
                polled.insert(*index, records);
                false
            }
            std::task::Poll::Ready(Err(error)) => {
                failure = Some(error);
                false
            }
        });
        match failure {
            Some(error) => std::task::Poll::Ready(Err(error)),
            None if pending.is_empty() => std::task::Poll::Ready(Ok(())),
            None => std::task::Poll::Pending,
        }
    })
    .await?;
    Ok(polled.into_iter().filter(|(_, records)| !records.is_empty()).collect())
}

impl Count {
    fn from_records(records: &[AcquiredRecord]) -> Self {
        let size = |bytes: &Option<bytes::Bytes>| bytes.as_ref().map_or(0, |bytes| bytes.len() as u64);
        let sizes = records.iter().map(|r| size(&r.record.key) + size(&r.record.value));
        Self {
            records: records.len() as u64,
            bytes: sizes.sum(),
        }
    }

    fn add(&mut self, other: Self) {
        self.records += other.records;
        self.bytes += other.bytes;
    }
}

/// Prints the subset of the Java client's metrics that Klamm's share consumers can also provide.
fn print_metrics(consumers: &[MeasuredConsumer], period: Period, terminal: &mut Terminal<'_>) -> Outcome {
    let seconds = (period.to - period.from) as f64 / 1000.0;
    let mut rows = Vec::new();
    for measured in consumers {
        let stats = [
            ("bytes-consumed-rate", measured.count.bytes as f64 / seconds),
            ("bytes-consumed-total", measured.count.bytes as f64),
            ("records-consumed-rate", measured.count.records as f64 / seconds),
            ("records-consumed-total", measured.count.records as f64),
        ];
        rows.extend(stats.map(|(name, value)| {
            let client_id = &measured.client_id;
            let name = format!("consumer-share-fetch-manager-metrics:{name}:{{client-id={client_id}}}");
            (name, format!("{value:.3}"))
        }));
    }
    let width = rows.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
    terminal.line(format!("\n{:<width$}   Value", "Metric Name"))?;
    for (name, value) in rows {
        terminal.line(format!("{name:<width$} : {value}"))?;
    }
    Ok(())
}

/// The poll timeout of Kafka's tool.
const POLL_TIMEOUT: Duration = Duration::from_millis(100);
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_line_matches_kafka() {
        let settings = Settings {
            records: 100,
            timeout: Duration::ZERO,
            interval: Duration::ZERO,
            format: DateFormat::new("yyyy-MM-dd HH:mm:ss:SSS", TimeZone::UTC).unwrap(),
            shows_progress: false,
        };
        let total = Count {
            records: 100,
            bytes: 3 << 20,
        };
        let since = Count {
            records: 50,
            bytes: 1 << 20,
        };
        let period = Period { from: 0, to: 2_000 };
        assert_eq!(
            settings.format_stats(total, period, since),
            "1970-01-01 00:00:00:000, 1970-01-01 00:00:02:000, 3.0000, 1.0000, 25.0000, 100, 2000"
        );
    }
}
