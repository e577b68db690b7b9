//! `kafka-console-consumer`: prints records from topics to standard output.
//!
//! If a group is specified, the tool joins it with either group protocol. Otherwise it assigns itself all partitions.
//!
//! If no group is specified, Kafka's tool joins a group with a generated name (`console-consumer-12345`), which requires
//! Read permission on that group. Klamm's tool creates no group and needs only Read permission on the topic, like Kafka's
//! tool with `--partition`.

use std::time::Duration;

use klamm_client::{Client, ClientError, StartOffset};
use klamm_config::Properties;
use klamm_io::time;
use klamm_types::TopicPartition;

use crate::admin;
use crate::client_keys;
use crate::client_properties;
use crate::common_options;
use crate::consumer_config;
use crate::failure::{Failure, Outcome, bail_usage, failure};
use crate::formatter::{self, Formatter};
use crate::java;
use crate::options::{Opt, Options, flag, integer, long, text};
use crate::properties;
use crate::record_source::{RecordSource, Subscription, Topics};
use crate::terminal::Terminal;
use crate::topic_filter::TopicFilter;

pub(crate) const OPTIONS: &[Opt] = &[
    text("topic", "topic", "The topic to consume."),
    common_options::INCLUDE,
    integer(
        "partition",
        "partition",
        "The partition to consume from. Consumption starts at its end unless --offset is specified.",
    ),
    text(
        "offset",
        "consume offset",
        "An offset, 'earliest' or 'latest'. (default: latest)",
    ),
    common_options::CONSUMER_PROPERTY,
    common_options::CONSOLE_COMMAND_PROPERTY,
    text("consumer.config", "config file", "Deprecated: use --command-config."),
    text("command-config", "config file", "A properties file for the consumer."),
    common_options::FORMATTER,
    text("property", "prop", "Deprecated: use --formatter-property."),
    text(
        "formatter-property",
        "prop",
        "A formatter property, as key=value: print.timestamp, print.key, print.offset, print.epoch, print.partition, \
         print.headers, print.value, key.separator, line.separator, headers.separator, null.literal, \
         key.deserializer, value.deserializer, header.deserializer. To print Avro, Protobuf and JSON Schema \
         records as JSON: schema.registry.url, print.schema.ids, schema.id.separator.",
    ),
    common_options::FORMATTER_CONFIG,
    flag(
        "from-beginning",
        "Start with the earliest record rather than the latest.",
    ),
    common_options::MAX_MESSAGES,
    long(
        "timeout-ms",
        "timeout_ms",
        "Exit if no record arrives within this time.",
    ),
    flag(
        "skip-message-on-error",
        "Skip a record that cannot be formatted instead of exiting.",
    ),
    common_options::REQUIRED_BOOTSTRAP_SERVER,
    common_options::KEY_DESERIALIZER,
    common_options::VALUE_DESERIALIZER,
    flag(
        "enable-systest-events",
        "Print lifecycle events of the consumer, for system tests.",
    ),
    text(
        "isolation-level",
        "",
        "read_committed or read_uncommitted. (default: read_uncommitted)",
    ),
    text("group", "consumer group id", "The consumer group."),
];

/// Deprecated options and their new names.
const RENAMED: [(&str, &str); 2] = [
    ("consumer-property", "command-property"),
    ("consumer.config", "command-config"),
];

/// The output format and the stop conditions.
struct Settings {
    messages_max: Option<u64>,
    timeout: Option<Duration>,
    formatter: Formatter,
    skips_errors: bool,
}

pub(crate) async fn run(args: &[String], terminal: &mut Terminal<'_>) -> Outcome {
    let options = Options::parse_with_usage_errors(OPTIONS, args)?;
    options.handle_help_and_version(
        "This tool helps to read data from Kafka topics and outputs it to standard output.",
        terminal,
    )?;
    check(&options)?;
    let properties = consumer_properties(&options, terminal)?;
    let properties = client_properties::prepare(terminal, &properties)?;
    let settings = Settings::from_options(&options, terminal)?;
    let servers = options.value("bootstrap-server")?.unwrap_or_default();
    let client = admin::broker_client(&terminal.io, servers, &properties)?;
    client_keys::warn_about_tuning(&properties, terminal)?;
    let mut source = open_source(&client, &options, &properties)?;
    let mut count = 0;
    let mut signals = terminal.listen_for_signals()?;
    let mut outcome = signals
        .run_until_signal(consume(&client, &mut source, &settings, &mut count, terminal))
        .await;
    terminal.out.flush()?;
    let closing = async {
        match source.close().await {
            // An unreachable coordinator removes the member anyway when its session expires.
            Err(ClientError::Timeout(_)) => Ok(()),
            closed => closed.map(drop).map_err(Failure::Client),
        }
    };
    outcome = outcome.and(signals.run_until_signal(closing).await);
    let outcome = match outcome {
        Err(Failure::Client(error)) => {
            terminal.error_line(
                "ERROR Error processing message, terminating consumer process:  \
                 (org.apache.kafka.tools.consumer.ConsoleConsumer)",
            )?;
            terminal.error_line(java::format_exception(&error))?;
            Ok(())
        }
        other => other,
    };
    terminal.error_line(format!("Processed a total of {count} messages"))?;
    outcome
}

fn check(options: &Options) -> Outcome {
    options.require_exactly_one("topic", "include")?;
    if options.has("partition") {
        if !options.has("topic") {
            bail_usage!("The topic is required when partition is specified.");
        }
        if options.has("from-beginning") && options.has("offset") {
            bail_usage!("Options from-beginning and offset cannot be specified together.");
        }
    } else if options.has("offset") {
        bail_usage!("The partition is required when offset is specified.");
    }
    options.require(&["bootstrap-server"])?;
    options.reject_both_names(&RENAMED)
}

fn consumer_properties(options: &Options, terminal: &mut Terminal<'_>) -> Result<Properties, Failure> {
    options.warn_deprecated(&RENAMED, terminal)?;
    let mut properties = properties::from_command_config(options, "consumer.config", terminal)?;
    let pairs = options
        .values("consumer-property")
        .chain(options.values("command-property"));
    properties::add_pairs(&mut properties, pairs);
    if let Some(group) = options.value("group")? {
        if properties.get("group.id").is_some_and(|other| other != group) {
            bail_usage!(
                "The group ids provided in different places (directly using '--group', via '--consumer-property', or via \
                 '--consumer.config') do not match."
            );
        }
        properties.set("group.id", group);
    }
    if properties.get("group.id").is_some() && options.has("partition") {
        bail_usage!("Options group and partition cannot be specified together.");
    }
    if let Some(level) = options.value("isolation-level")? {
        properties.set("isolation.level", level);
    }
    properties::set_default(&mut properties, "client.id", "console-consumer");
    match (
        properties.get("auto.offset.reset").map(str::to_owned),
        options.has("from-beginning"),
    ) {
        (Some(reset), true) if reset != "earliest" => Err(failure!(
            "Can't simultaneously specify --from-beginning and 'auto.offset.reset={reset}', please remove one option"
        )),
        (None, from_beginning) => {
            properties.set("auto.offset.reset", if from_beginning { "earliest" } else { "latest" });
            Ok(properties)
        }
        _ => Ok(properties),
    }
}

fn open_source(client: &Client, options: &Options, properties: &Properties) -> Result<RecordSource, Failure> {
    let config = consumer_config::from_properties(properties)?;
    let start = match options.value("offset")? {
        None => config.reset,
        Some(text) => match (text.to_lowercase().as_str(), text.parse()) {
            ("earliest", _) => StartOffset::Earliest,
            ("latest", _) => StartOffset::Latest,
            (_, Ok(offset)) if offset >= 0 => StartOffset::At(offset),
            _ => {
                bail_usage!(
                    "The provided offset value '{text}' is incorrect. Valid values are 'earliest', 'latest', or a \
                     non-negative long."
                );
            }
        },
    };

    let mut source = RecordSource::new(client, properties, config, String::new())?;
    let topic = options.value("topic")?.unwrap_or_default();
    if let Some(partition) = options.number::<i32>("partition")? {
        source.assign(TopicPartition::new(topic, partition), start);
        return Ok(source);
    }
    let topics = match options.value("include")? {
        None => Topics::Named(topic.to_owned()),
        Some(pattern) => Topics::Matching {
            filter: Box::new(TopicFilter::verbatim(pattern)?),
            excludes_internal: properties::boolean(properties, "exclude.internal.topics")?.unwrap_or(true),
        },
    };
    source.subscribe(Subscription {
        topics,
        start: None,
        creates_topic: properties::boolean(properties, "allow.auto.create.topics")?.unwrap_or(true),
    });
    Ok(source)
}

impl Settings {
    fn from_options(options: &Options, terminal: &mut Terminal<'_>) -> Result<Self, Failure> {
        let timeout: Option<i64> = options.number("timeout-ms")?;
        Ok(Self {
            messages_max: options
                .number::<i32>("max-messages")?
                .and_then(|max| u64::try_from(max).ok()),
            timeout: timeout.and_then(|ms| u64::try_from(ms).ok()).map(Duration::from_millis),
            formatter: formatter::from_options(options, terminal)?,
            skips_errors: options.has("skip-message-on-error"),
        })
    }
}

async fn consume(
    client: &Client,
    source: &mut RecordSource,
    settings: &Settings,
    count: &mut u64,
    terminal: &mut Terminal<'_>,
) -> Outcome {
    let clock = terminal.io.clock.clone();
    let is_done = |count: u64| settings.messages_max.is_some_and(|max| count >= max);
    let mut last_record = clock.monotonic();
    if let Some(timeout) = settings.timeout {
        // Apply --timeout-ms to an unreachable cluster too, which would otherwise take the whole call timeout.
        let connected = time::timeout(timeout.max(CONNECT_TIMEOUT_MIN), client.nodes()).await;
        connected.map_err(|_| ClientError::Timeout("No bootstrap server responded.".to_owned()))??;
    }
    while !is_done(*count) {
        let idle = clock.monotonic().since(last_record);
        let remaining = settings
            .timeout
            .map_or(Duration::MAX, |timeout| timeout.saturating_sub(idle));
        let records = source.poll(remaining).await?;
        if records.is_empty() {
            if settings
                .timeout
                .is_some_and(|timeout| clock.monotonic().since(last_record) >= timeout)
            {
                return Err(ClientError::Timeout(String::new()).into());
            }
            continue;
        }
        for record in records {
            if is_done(*count) {
                break;
            }
            // A commit must not include buffered records. A later write reports a failure of the output.
            if source.is_heartbeat_due() && terminal.out.flush().is_ok() {
                source.keep_alive().await?;
            }
            // Mark the record only after decoding it, so that a failure or a signal does not commit past it.
            let decoded = match settings.formatter.decode(&record).await {
                Ok(decoded) => Some(decoded),
                Err(failure) => failure
                    .skip(settings.skips_errors, "skip-message-on-error", terminal)
                    .map(|()| None)?,
            };
            *count += 1;
            source.mark(&record);
            let Some(record) = decoded else { continue };
            match settings.formatter.write(&record, terminal.out) {
                Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => {
                    terminal.error_line("Unable to write to standard out, closing consumer.")?;
                    return Ok(());
                }
                Err(error) if !settings.skips_errors => return Err(error.into()),
                _ => {}
            }
        }
        terminal.out.flush()?;
        last_record = clock.monotonic();
    }
    Ok(())
}

/// The time that a connection and its authentication may take, even if `--timeout-ms` is shorter.
const CONNECT_TIMEOUT_MIN: Duration = Duration::from_secs(3);
