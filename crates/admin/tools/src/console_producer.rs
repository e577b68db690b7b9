//! `kafka-console-producer`: sends lines from standard input to a topic.

use klamm_client::{Client, Producer};
use klamm_config::Properties;
use klamm_io::time;
use klamm_protocol::messages::metadata_response::MetadataResponseTopic;
use klamm_schema::SchemaType;
use klamm_types::ErrorCode;

use crate::admin;
use crate::client_keys;
use crate::client_properties;
use crate::failure::{Failure, Outcome, bail};
use crate::java;
use crate::line_reader::{LineReader, LineSplitter};
use crate::options::{Opt, Options, flag, integer, long, optional_text, text};
use crate::producer_config;
use crate::properties;
use crate::record_sink::{FailureReporter, RecordSink};
use crate::record_source::AUTO_CREATION_TIME_MAX;
use crate::schema_registry::{RecordEncoder, format_of_class};
use crate::terminal::Terminal;

pub(crate) const OPTIONS: &[Opt] = &[
    text("topic", "topic", "REQUIRED: The topic to produce to."),
    text(
        "bootstrap-server",
        "server to connect to",
        "REQUIRED: The brokers to connect to: HOST1:PORT1,HOST2:PORT2.",
    ),
    flag("sync", "Send records synchronously, one at a time."),
    optional_text(
        "compression-codec",
        "The compression codec: none, gzip, snappy, lz4 or zstd. Without a value, gzip is used.",
    ),
    integer(
        "batch-size",
        "size",
        "The batch size in bytes: batch.size. (default: 16384)",
    ),
    integer(
        "message-send-max-retries",
        "",
        "The maximum number of retries: retries. (default: 3)",
    ),
    long(
        "retry-backoff-ms",
        "",
        "The backoff before a retry: retry.backoff.ms. (default: 100)",
    ),
    long(
        "timeout",
        "timeout_ms",
        "The maximum time that a batch waits for more records: linger.ms. (default: 1000; 0 on a terminal)",
    ),
    text(
        "request-required-acks",
        "request required acks",
        "The required acknowledgements: acks. (default: -1)",
    ),
    integer(
        "request-timeout-ms",
        "request timeout ms",
        "The request timeout in milliseconds. (default: 1500)",
    ),
    long(
        "metadata-expiry-ms",
        "metadata expiration interval",
        "The metadata refresh interval: metadata.max.age.ms. (default: 300000)",
    ),
    long(
        "max-block-ms",
        "max block on send",
        "The maximum time that a send may block, in milliseconds. (default: 60000)",
    ),
    long(
        "max-memory-bytes",
        "total memory in bytes",
        "The memory for buffering records, in bytes: buffer.memory. (default: 33554432)",
    ),
    integer(
        "max-partition-memory-bytes",
        "memory in bytes per partition",
        "Deprecated: use --batch-size.",
    ),
    text(
        "line-reader",
        "reader_class",
        "The class that reads lines. (default: org.apache.kafka.tools.LineMessageReader)",
    ),
    integer(
        "socket-buffer-size",
        "size",
        "The socket send buffer size in bytes: send.buffer.bytes. (default: 102400)",
    ),
    text("property", "prop", "Deprecated: use --reader-property."),
    text(
        "reader-property",
        "prop",
        "A reader property, as key=value: parse.key, parse.headers, ignore.error, key.separator, headers.delimiter, \
         headers.separator, headers.key.separator, null.marker. To encode JSON as Avro, Protobuf or JSON Schema: \
         schema.registry.url, and optionally value.schema, value.schema.file or value.schema.id, and the same for key. \
         Set avro.json.encoding=true for input in Avro's JSON encoding.",
    ),
    text("reader-config", "config file", "A properties file for the reader."),
    text(
        "producer-property",
        "producer_prop",
        "Deprecated: use --command-property.",
    ),
    text(
        "command-property",
        "producer_prop",
        "A producer property, as key=value.",
    ),
    text("producer.config", "config file", "Deprecated: use --command-config."),
    text("command-config", "config file", "A properties file for the producer."),
];

/// Options that are aliases for producer configs, with their defaults.
const CONFIGS: [(&str, &str, Option<&str>); 11] = [
    ("timeout", "linger.ms", Some("1000")),
    ("request-required-acks", "acks", Some("-1")),
    ("request-timeout-ms", "request.timeout.ms", Some("1500")),
    ("message-send-max-retries", "retries", Some("3")),
    ("retry-backoff-ms", "retry.backoff.ms", Some("100")),
    ("max-memory-bytes", "buffer.memory", Some("33554432")),
    ("batch-size", "batch.size", Some("16384")),
    ("max-partition-memory-bytes", "batch.size", None),
    ("max-block-ms", "max.block.ms", Some("60000")),
    ("metadata-expiry-ms", "metadata.max.age.ms", None),
    ("socket-buffer-size", "send.buffer.bytes", None),
];

pub(crate) async fn run(args: &[String], terminal: &mut Terminal<'_>) -> Outcome {
    // Like Kafka's console producer, print the option table after the message for an invalid command line.
    let options = Options::parse_with_usage_errors(OPTIONS, args)?;
    options.handle_help_and_version(
        "This tool helps to read data from standard input and publish it to Kafka.",
        terminal,
    )?;
    options.require(&["topic"])?;
    options.reject_both_names(&[
        ("command-config", "producer.config"),
        ("command-property", "producer-property"),
        ("reader-property", "property"),
    ])?;
    for (old, new) in [
        ("producer-property", "command-property"),
        ("producer.config", "command-config"),
        ("property", "reader-property"),
    ] {
        if options.has(old) {
            terminal.line(format!(
                "Warning: --{old} is deprecated and will be removed in a future version. Use --{new} instead."
            ))?;
        }
    }
    if options.has("max-partition-memory-bytes") {
        terminal.line(
            "Warning: --max-partition-memory-bytes is deprecated and will be removed in Apache Kafka 5.0. Use \
             --batch-size instead.",
        )?;
    }
    produce(&options, terminal).await
}

async fn produce(options: &Options, terminal: &mut Terminal<'_>) -> Outcome {
    let servers = options.value("bootstrap-server")?.unwrap_or_default();
    admin::check_servers(servers)?;
    let topic = options.value("topic")?.unwrap_or_default();
    let reader_format = reader_format(options)?;
    let reader_properties = reader_properties(options, terminal)?;
    let reader = LineReader::new(topic, &reader_properties)?;
    let properties = producer_properties(options, terminal)?;
    let properties = client_properties::prepare(terminal, &properties)?;
    let client = admin::broker_client(&terminal.io, servers, &properties)?;
    let producer = Producer::new(client.clone(), producer_config::from_properties(&properties)?);
    let encoder = Box::pin(RecordEncoder::from_properties(
        topic,
        reader_format,
        &reader_properties,
        terminal,
    ))
    .await?;
    client_keys::warn_about_tuning(&properties, terminal)?;
    let mut signals = terminal.listen_for_signals()?;
    let is_encoded = encoder.is_some();
    let is_sync = options.has("sync");
    let mut sink = RecordSink::new(producer, report_failures(topic.to_owned(), is_encoded, is_sync));
    let sending = send_lines(reader, encoder, is_sync, &mut sink, terminal);
    let outcome = signals.run_until_signal(sending).await;
    // Still send the records that were read before an invalid line or a signal. Only a second signal interrupts the flush.
    let flushing = sink.flush(terminal);
    if !matches!(outcome, Err(Failure::Exit(_))) {
        signals.run_until_signal(flushing).await?;
        return outcome.and(if is_encoded && sink.failed_count > 0 {
            Err(Failure::Reported)
        } else {
            Ok(())
        });
    }
    let is_flushed = async {
        tokio::select! {
            biased;
            flushed = flushing => flushed.map(|()| true),
            () = wait_until_topic_is_missing(&client, topic) => Ok(false),
        }
    };
    if !signals.run_until_signal(is_flushed).await? {
        terminal.error_line(format!(
            "ERROR {} messages were not sent: topic {topic} does not exist",
            sink.pending_count()
        ))?;
    }
    outcome
}

/// Checks periodically whether the topic exists. This function returns only if the topic is still missing after
/// auto-creation has had time to finish.
async fn wait_until_topic_is_missing(client: &Client, topic: &str) {
    loop {
        time::sleep(AUTO_CREATION_TIME_MAX).await;
        let Ok(metadata) = client.metadata(Some(&[topic.to_owned()])).await else {
            continue;
        };
        let is_missing = |topic: &MetadataResponseTopic| topic.error_code == ErrorCode::UNKNOWN_TOPIC_OR_PARTITION.0;
        if metadata.topics.iter().any(is_missing) {
            return;
        }
    }
}

/// Returns the format of Confluent's reader class, or `None` for Kafka's.
fn reader_format(options: &Options) -> Result<Option<SchemaType>, Failure> {
    match options.value("line-reader")? {
        None | Some("org.apache.kafka.tools.LineMessageReader") => Ok(None),
        Some(class) => match format_of_class(class, "MessageReader") {
            None => bail!("java.lang.ClassNotFoundException: {class}"),
            format => Ok(format),
        },
    }
}

fn reader_properties(options: &Options, terminal: &Terminal<'_>) -> Result<Properties, Failure> {
    let mut properties = properties::from_option(options, "reader-config", terminal)?;
    properties::add_pairs(
        &mut properties,
        options.values("property").chain(options.values("reader-property")),
    );
    Ok(properties)
}

fn producer_properties(options: &Options, terminal: &Terminal<'_>) -> Result<Properties, Failure> {
    let mut properties = properties::from_command_config(options, "producer.config", terminal)?;
    let pairs = options
        .values("producer-property")
        .chain(options.values("command-property"));
    properties::add_pairs(&mut properties, pairs);
    let codec = if options.has("compression-codec") {
        options.value("compression-codec")?.unwrap_or("gzip")
    } else {
        "none"
    };
    properties.set("compression.type", codec);
    properties::set_default(&mut properties, "client.id", "console-producer");
    for (option, key, default) in CONFIGS {
        let default = match key {
            // Interactive input never fills a batch, so lingering would only delay each line by a second.
            "linger.ms" if terminal.is_interactive => Some("0"),
            _ => default,
        };
        // An option on the command line overrides the properties, but an option's default value does not.
        match (options.value(option)?, default) {
            (Some(value), _) => properties.set(key, value),
            (None, Some(default)) if properties.get(key).is_none() => properties.set(key, default),
            _ => {}
        }
    }
    Ok(properties)
}

async fn send_lines(
    mut reader: LineReader,
    encoder: Option<RecordEncoder>,
    is_sync: bool,
    sink: &mut RecordSink,
    terminal: &mut Terminal<'_>,
) -> Outcome {
    let mut lines = LineSplitter::default();
    let line_bytes_max = crate::line_reader::line_bytes_max(&terminal.io);
    prompt(terminal)?;
    loop {
        let chunk = sink.read_input(terminal).await?;
        for line in lines.split(&chunk) {
            let record = match &encoder {
                Some(encoder) => encoder.encode_line(&mut reader, &line)?,
                None => Some(reader.parse(&String::from_utf8_lossy(&line))?),
            };
            if let Some(record) = record {
                sink.send(record, reader.line_number(), terminal).await?;
            }
            if is_sync {
                sink.flush(terminal).await?;
            }
            prompt(terminal)?;
        }
        if chunk.is_empty() {
            return Ok(());
        }
        if lines.partial_bytes() > line_bytes_max {
            let (number, limit) = (reader.line_number() + 1, line_bytes_max >> 20);
            bail!("Line {number} is longer than {limit} MiB. This line and all later lines were not sent.");
        }
    }
}

fn prompt(terminal: &mut Terminal<'_>) -> Outcome {
    if terminal.is_interactive {
        write!(terminal.out, ">")?;
        terminal.out.flush()?;
    }
    Ok(())
}

/// As in Kafka, a failed delivery stops the tool only with `--sync`. Otherwise it changes the exit code only if the tool uses
/// a schema registry.
fn report_failures(topic: String, is_encoded: bool, is_sync: bool) -> FailureReporter {
    Box::new(move |summary, error, err| {
        if is_sync && is_encoded {
            bail!("Cannot send line {}: {}", summary.line, java::error_message(error));
        } else if is_sync {
            return Err(error.clone().into());
        }
        let size = |bytes: Option<usize>| bytes.map_or("null".to_owned(), |n| format!("{n} bytes"));
        writeln!(
            err,
            "ERROR Error when sending message to topic {topic} with key: {}, value: {} with error: \
             (org.apache.kafka.clients.producer.internals.ErrorLoggingCallback)",
            size(summary.key_bytes),
            size(summary.value_bytes)
        )?;
        writeln!(err, "{}", java::format_exception(error))?;
        if is_encoded {
            writeln!(err, "The record is from line {}.", summary.line)?;
        }
        Ok(())
    })
}
