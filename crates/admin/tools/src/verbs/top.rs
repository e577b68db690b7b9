//! `klamm top`: shows the busiest clients, users or topics of the whole cluster, from the brokers' tables of usage.

use std::io::{IsTerminal, stdout};
use std::time::Duration;

use bytesize::ByteSize;
use klamm_channels::{ClusterUsage, Grouping, Usage, UsageKey, UsageQuery};
use klamm_client::{Admin, ClientError};
use klamm_io::{Monotonic, time};
use serde_json::{Value, json};

use super::output::{Columns, format_section, format_table};
use super::{Session, topic};
use crate::failure::{Failure, Outcome, bail};
use crate::records::hot_keys::sample_keys;
use crate::terminal::{Terminal, printable};
use crate::value_parsers::{one_of, seconds};

#[derive(clap::Args)]
pub(super) struct TopArgs {
    /// What a row stands for
    #[arg(long, value_name = "FIELD", default_value = "client", value_parser = one_of(Grouping::NAMED))]
    by: Grouping,
    /// Count only this topic, and also show its partitions and its hottest keys
    #[arg(long, value_name = "TOPIC")]
    topic: Option<String>,
    /// The order of the rows; the load is the bytes plus 1 kB per request
    #[arg(long, value_name = "RATE", default_value = "load", value_parser = one_of(ORDERS))]
    sort: Rate,
    /// The period of the rates, from 10s to 60s
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = seconds)]
    window: Duration,
    /// The number of rows; the rest is summed up
    #[arg(short = 'n', long, value_name = "COUNT", default_value_t = 20)]
    limit: usize,
    /// Print once, which is the default unless the output is a terminal
    #[arg(long)]
    once: bool,
    /// Print once, as one JSON object
    #[arg(long)]
    json: bool,
}

type Rate = fn(&Usage) -> f64;

pub(super) async fn run(args: &TopArgs, session: &Session, terminal: &mut Terminal<'_>) -> Outcome {
    if !(Duration::from_secs(10)..=UsageQuery::WINDOW_MAX).contains(&args.window) {
        bail!("--window must be from 10s to 60s. For longer periods, use the metrics klamm_user_*.");
    }
    if args.once || args.json || !terminal.handles_signals || !stdout().is_terminal() {
        let view = View::read(args, &mut None, session, terminal).await?;
        terminal.print_checked(if args.json {
            format!("{}\n", view.to_json(args))
        } else {
            view.to_text(args)
        })?;
        return view.check_complete();
    }
    let mut signals = terminal.listen_for_signals()?;
    let mut is_first = true;
    let mut sample = None;
    let refresh = async {
        loop {
            let text = match View::read(args, &mut sample, session, terminal).await {
                Ok(view) => format!("{}\n{}", view.to_text(args), view.usage.describe_uncounted().join("\n")),
                Err(failure) if is_first => return Err(failure),
                Err(failure) => failure.to_string(),
            };
            is_first = false;
            // Clears the screen.
            terminal.print_checked(format!("\x1b[2J\x1b[H{}\n", text.trim_end()))?;
            terminal.out.flush()?;
            time::sleep(REFRESH_INTERVAL).await;
        }
    };
    signals.run_until_signal(Box::pin(refresh)).await
}

/// Sums the usage of all registered brokers.
pub(super) async fn query_usage(admin: &Admin, query: &UsageQuery) -> Result<ClusterUsage, ClientError> {
    let brokers = admin.describe_cluster(true).await?.brokers;
    let brokers = Vec::from_iter(brokers.iter().map(|broker| (broker.broker_id, broker.is_fenced)));
    Ok(query.send(&admin.client, &brokers).await)
}

struct KeySample {
    at: Monotonic,
    keys: Result<Vec<(Option<String>, f64)>, String>,
}

struct View {
    usage: ClusterUsage,
    partitions: Vec<Value>,
    keys: Value,
    /// The reason why the keys were not sampled.
    key_error: Option<String>,
}

impl View {
    async fn read(
        args: &TopArgs,
        sample: &mut Option<KeySample>,
        session: &Session,
        terminal: &mut Terminal<'_>,
    ) -> Result<Self, Failure> {
        let topics = Vec::from_iter(args.topic.clone());
        let found = topic::find(&session.admin, &topics, false).await?;
        let query = UsageQuery {
            window: args.window,
            ..UsageQuery::new(args.by, topics)
        };
        let mut usage = query_usage(&session.admin, &query).await?;
        if usage.since.is_none() {
            bail!(
                "No broker has reported its usage. {}",
                printable(&usage.describe_uncounted().join(" "))
            );
        }
        usage
            .rows
            .retain(|(_, usage)| usage.weight() > 0.0 || usage.throttled > 0.0);
        usage
            .rows
            .sort_by(|(_, a), (_, b)| (args.sort)(b).total_cmp(&(args.sort)(a)));
        let mut rates = Vec::new();
        for partition in found.iter().flat_map(|topic| &topic.partitions) {
            let is_counted =
                partition.leader_id >= 0 && usage.uncounted.iter().all(|(id, _)| *id != partition.leader_id);
            let rate = usage.partitions.get(&partition.partition_index).copied().unwrap_or(0.0);
            rates.push((partition.partition_index, is_counted.then_some(rate)));
        }
        rates.sort_by(|a, b| b.1.unwrap_or(-1.0).total_cmp(&a.1.unwrap_or(-1.0)).then(a.0.cmp(&b.0)));
        let now = terminal.io.clock.monotonic();
        // Reading the sample is traffic too, so it is not repeated for each refresh.
        if let Some(topic) = &args.topic
            && sample.as_ref().is_none_or(|sample| {
                sample.keys.as_ref().is_ok_and(Vec::is_empty) || now.since(sample.at) >= args.window
            })
        {
            let keys = Box::pin(sample_keys(session, topic, &usage.partitions, args.window, terminal)).await;
            *sample = Some(KeySample {
                at: now,
                keys: keys.map_err(|failure| failure.to_string()),
            });
        }
        let keys = sample.as_ref().map(|sample| &sample.keys);
        let to_key = |(key, share): &(Option<String>, f64)| json!({"key": key, "percent": 100.0 * share});
        Ok(Self {
            usage,
            partitions: rates
                .iter()
                .map(|(index, rate)| json!({"partition": index, "offsetsPerSecond": rate}))
                .collect(),
            keys: keys
                .into_iter()
                .flatten()
                .flatten()
                .take(KEYS_SHOWN)
                .filter(|(_, share)| *share >= HOT_SHARE_MIN)
                .map(to_key)
                .collect(),
            key_error: keys.and_then(|keys| keys.clone().err()),
        })
    }

    /// Returns the busiest rows, and one with the sum of the rest.
    fn rows(&self, limit: usize) -> Vec<(UsageKey, Usage)> {
        let mut rows = Vec::new();
        let mut rest = None;
        for (key, usage) in &self.usage.rows {
            if key.is_other || rows.len() == limit {
                rest.get_or_insert_with(Usage::default).add(usage);
            } else {
                rows.push((key.clone(), *usage));
            }
        }
        let other = UsageKey {
            is_other: true,
            ..UsageKey::default()
        };
        rows.extend(rest.map(|usage| (other, usage)));
        rows
    }

    fn to_json(&self, args: &TopArgs) -> Value {
        let uncounted = self
            .usage
            .uncounted
            .iter()
            .map(|(id, reason)| json!({"brokerId": id, "reason": reason}));
        json!({
            "windowSeconds": args.window.as_secs(),
            "rows": Vec::from_iter(self.rows(args.limit).iter().map(|(key, usage)| row_to_json(args.by, key, usage))),
            "partitions": self.partitions,
            "keys": self.keys,
            "keysError": self.key_error,
            "uncountedBrokers": Vec::from_iter(uncounted),
        })
    }

    fn to_text(&self, args: &TopArgs) -> String {
        let names = name_columns(args.by);
        let format_row = |(key, usage): &(UsageKey, Usage)| {
            let mut row = row_to_json(args.by, key, usage);
            if key.is_other {
                row[names[0].1] = "(others)".into();
            }
            row["bytesInPerSecond"] = ByteSize(usage.bytes_in.round() as u64).to_string().into();
            row["bytesOutPerSecond"] = ByteSize(usage.bytes_out.round() as u64).to_string().into();
            row["throttledPercent"] = format!("{:.0}%", 100.0 * usage.throttled).into();
            row
        };
        let rows = Vec::from_iter(self.rows(args.limit).iter().map(format_row));
        let partitions = self.partitions.iter().take(args.limit).cloned().collect();
        let omitted = self.partitions.len().saturating_sub(args.limit);
        let sections = [
            format_table(&[names, RATES].concat(), &rows),
            format_section(PARTITIONS, &partitions),
            (omitted > 0)
                .then(|| format!("{omitted} quieter partitions are not shown.\n"))
                .into_iter()
                .collect(),
            format_section(KEYS, &self.keys),
            self.key_error
                .iter()
                .map(|reason| format!("The topic's records could not be read to sample the keys: {reason}\n"))
                .collect(),
        ];
        Vec::from_iter(sections.into_iter().filter(|text| !text.is_empty())).join("\n")
    }

    /// Fails if the figures lack a broker, so that a script does not take them for the whole cluster.
    fn check_complete(&self) -> Outcome {
        match &self.usage.describe_uncounted()[..] {
            [] => Ok(()),
            sentences => Err(Failure::Message(
                Vec::from_iter(sentences.iter().map(|text| printable(text))).join("\n"),
            )),
        }
    }
}

fn row_to_json(grouping: Grouping, key: &UsageKey, usage: &Usage) -> Value {
    let mut row = json!({
        "isOthers": key.is_other,
        "bytesInPerSecond": usage.bytes_in,
        "bytesOutPerSecond": usage.bytes_out,
        "recordsInPerSecond": usage.records_in,
        "requestsPerSecond": usage.requests,
        "errorsPerSecond": usage.errors,
        "throttledPercent": 100.0 * usage.throttled,
    });
    let names = json!({"clientId": key.client_id, "user": key.user, "address": key.address, "software": key.software, "topic": key.topic});
    for (_, field) in name_columns(grouping) {
        row[field] = if key.is_other {
            Value::Null
        } else {
            names[field].clone()
        };
    }
    row
}

fn name_columns(grouping: Grouping) -> Columns<'static> {
    match grouping {
        Grouping::Instance | Grouping::Client => &[("CLIENT", "clientId"), ("USER", "user")],
        Grouping::User => &[("USER", "user")],
        Grouping::Address => &[("ADDRESS", "address")],
        Grouping::Software => &[("SOFTWARE", "software")],
        Grouping::Topic => &[("TOPIC", "topic")],
    }
}

const ORDERS: [(&str, Rate); 7] = [
    ("load", Usage::weight),
    ("in", |usage| usage.bytes_in),
    ("out", |usage| usage.bytes_out),
    ("records", |usage| usage.records_in),
    ("requests", |usage| usage.requests),
    ("errors", |usage| usage.errors),
    ("throttled", |usage| usage.throttled),
];
const RATES: Columns<'_> = &[
    ("IN/S", "bytesInPerSecond"),
    ("OUT/S", "bytesOutPerSecond"),
    ("RECORDS-IN/S", "recordsInPerSecond"),
    ("REQUESTS/S", "requestsPerSecond"),
    ("ERRORS/S", "errorsPerSecond"),
    ("THROTTLED", "throttledPercent"),
];
const PARTITIONS: Columns<'_> = &[("PARTITION", "partition"), ("OFFSETS/S", "offsetsPerSecond")];
const KEYS: Columns<'_> = &[("KEY", "key"), ("PERCENT", "percent")];
const HOT_SHARE_MIN: f64 = 0.01;
const KEYS_SHOWN: usize = 5;
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
pub(super) const EXAMPLES: &str = "Examples:
  klamm top
  klamm top --by user --once
  klamm top --sort errors
  klamm top --topic orders";
