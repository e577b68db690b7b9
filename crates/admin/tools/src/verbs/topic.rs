//! `klamm topic`: lists, describes, creates, alters and deletes topics.

use clap::value_parser;
use klamm_client::{
    Admin, ClientError, EARLIEST_TIMESTAMP, IsolationLevel, LATEST_TIMESTAMP, new_topic, resource_type,
};
use klamm_config::Scope;
use klamm_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use klamm_protocol::messages::create_topics_response::CreatableTopicResult;
use klamm_protocol::messages::metadata_response::MetadataResponseTopic;
use klamm_types::{ErrorCode, TopicPartition};
use serde_json::{Value, json};

use super::output::{Columns, Output, format_fields, format_section, format_settings};
use super::session::{access_remedy, explain_change};
use super::topic_usage;
use super::{Actions, Session, reject_internal, retention, units};
use crate::admin::PARTITIONS_PER_PAGE;
use crate::balance::{self, LimitArgs, SessionOptions, WaitArgs};
use crate::failure::{Failure, Outcome, bail};
use crate::terminal::{Terminal, printable};
use crate::{suggestion, topics};

#[derive(clap::Subcommand)]
pub(super) enum Action {
    /// List the topics with their sizes and their last use
    #[command(alias = "ls")]
    List {
        /// Include Kafka's internal topics
        #[arg(short, long)]
        internal: bool,
    },
    /// Show the configs, replicas and offsets of topics
    Describe {
        #[arg(value_name = "TOPIC", required = true)]
        names: Vec<String>,
    },
    /// Create topics
    Create(CreateArgs),
    /// Change the configs or the replication factor of a topic, or add partitions
    Alter(AlterArgs),
    /// Delete topics with all their records
    #[command(alias = "rm")]
    Delete {
        #[arg(value_name = "TOPIC", required = true)]
        names: Vec<String>,
        /// Skip topics that do not exist
        #[arg(long)]
        if_exists: bool,
        /// Allow internal topics, which hold the cluster's offsets, transactions and schemas
        #[arg(long)]
        internal: bool,
        /// Do not prompt for a confirmation
        #[arg(short, long)]
        yes: bool,
    },
}

#[derive(clap::Args)]
pub(super) struct CreateArgs {
    #[arg(value_name = "NAME", required = true)]
    names: Vec<String>,
    /// The number of partitions [default: the cluster's]
    #[arg(short, long, value_name = "COUNT", value_parser = value_parser!(i32).range(1..))]
    partitions: Option<i32>,
    /// The replication factor [default: the cluster's]
    #[arg(short, long, alias = "replication-factor", value_name = "COUNT", value_parser = value_parser!(i16).range(1..))]
    replicas: Option<i16>,
    /// A topic config, such as retention.ms=7d or retention.bytes=10GiB; can be repeated
    #[arg(short, long, value_name = "KEY=VALUE", value_parser = parse_config)]
    config: Vec<(String, String)>,
    /// Skip topics that already exist
    #[arg(long)]
    if_not_exists: bool,
}

#[derive(clap::Args)]
#[command(group = clap::ArgGroup::new("change").required(true).multiple(true))]
pub(super) struct AlterArgs {
    #[arg(value_name = "TOPIC")]
    name: String,
    /// The new total number of partitions; keys then map to other partitions
    #[arg(short, long, value_name = "COUNT", group = "change")]
    partitions: Option<i32>,
    /// The new replication factor; the command waits until the replicas are copied
    #[arg(short, long, visible_alias = "replication-factor", value_name = "COUNT", group = "change", value_parser = value_parser!(i16).range(1..))]
    replicas: Option<i16>,
    /// Set a config, such as retention.ms=7d or retention.bytes=10GiB; can be repeated
    #[arg(short, long, value_name = "KEY=VALUE", value_parser = parse_config, group = "change")]
    config: Vec<(String, String)>,
    /// Return a config to its default; can be repeated
    #[arg(long, value_name = "KEY", group = "change")]
    unset: Vec<String>,
    /// Allow an internal topic; new partitions break its groups, transactions or schemas
    #[arg(long)]
    internal: bool,
    /// Do not prompt before a change that deletes records or replicas
    #[arg(short, long)]
    yes: bool,
    #[command(flatten, next_help_heading = "With --replicas")]
    limits: LimitArgs,
    #[command(flatten)]
    wait: WaitArgs,
}

pub(super) async fn run(args: &Actions<Action>, session: &Session, terminal: &mut Terminal<'_>) -> Outcome {
    let admin = &session.admin;
    let output = &mut Output::new(terminal, args.json);
    match &args.action {
        Action::List { internal } => {
            let topics = admin.list_topics().await?;
            let items = topics
                .iter()
                .filter(|topic| *internal || !topic.is_internal)
                .map(summarize);
            Box::pin(topic_usage::print_list(admin, Vec::from_iter(items), output)).await
        }
        Action::Describe { names } => describe(admin, names, output).await,
        Action::Create(args) => {
            session.name_profile(output.terminal)?;
            create(admin, args, output).await
        }
        Action::Alter(args) => alter(session, args, output).await,
        Action::Delete {
            names,
            if_exists,
            internal,
            yes,
        } => {
            let found = find(admin, names, *if_exists).await?;
            let names = Vec::from_iter(found.into_iter().filter_map(|topic| topic.name));
            if !*internal {
                reject_internal(
                    &admin.client,
                    &Vec::from_iter(names.iter().map(String::as_str)),
                    "delete",
                )
                .await?;
            }
            let mut results = Vec::new();
            if !names.is_empty() {
                if !*yes {
                    Box::pin(topic_usage::print_clients(admin, &names, output.terminal)).await?;
                }
                session
                    .confirm(
                        &format!("Delete {} with all records?", names.join(", ")),
                        *yes,
                        output.terminal,
                    )
                    .await?;
                results = admin.delete_topics(&names).await.map_err(explain_change)?;
            }
            output.print_results("Deleted", "topic", results)
        }
    }
}

/// Returns the metadata of topics. Unless `skips_missing` is set, a missing topic fails with the most similar name.
pub(super) async fn find(
    admin: &Admin,
    names: &[String],
    skips_missing: bool,
) -> Result<Vec<MetadataResponseTopic>, Failure> {
    let mut found = Vec::new();
    for topic in admin.client.metadata(Some(names)).await?.topics {
        let name = printable(topic.name.as_deref().unwrap_or_default());
        match ErrorCode(topic.error_code) {
            ErrorCode::NONE => found.push(topic),
            ErrorCode::UNKNOWN_TOPIC_OR_PARTITION if skips_missing => {}
            ErrorCode::UNKNOWN_TOPIC_OR_PARTITION | ErrorCode::INVALID_TOPIC_EXCEPTION => {
                let hint = suggestion::did_you_mean(&name, &list_names(admin).await?);
                bail!("The topic '{name}' does not exist.{hint}");
            }
            code => bail!(
                "Cannot describe the topic '{name}': {}{}",
                code.default_message(),
                access_remedy(Some(code))
            ),
        }
    }
    Ok(found)
}

pub(super) async fn list_names(admin: &Admin) -> Result<Vec<String>, ClientError> {
    Ok(admin
        .list_topics()
        .await?
        .into_iter()
        .filter_map(|topic| topic.name)
        .collect())
}

fn summarize(topic: &MetadataResponseTopic) -> Value {
    json!({
        "name": topic.name,
        "isInternal": topic.is_internal,
        "partitionCount": topic.partitions.len(),
        // A partition has additional replicas during its reassignment.
        "replicationFactor": topic.partitions.iter().map(|partition| partition.replica_nodes.len()).min(),
    })
}

async fn describe(admin: &Admin, names: &[String], output: &mut Output<'_, '_>) -> Outcome {
    find(admin, names, false).await?;
    let mut items = Vec::new();
    let mut sections = Vec::new();
    for topic in admin.describe_topics(names, PARTITIONS_PER_PAGE).await? {
        let mut item = topics::describe_as_json(admin, &topic).await?;
        if item["configs"].is_null() {
            output.terminal.error_line(format!(
                "Showing the configs of {} requires DescribeConfigs on it.",
                topic.name
            ))?;
        }
        let partition_at = |index| TopicPartition::new(&topic.name, index);
        for (field, timestamp) in [("startOffset", EARLIEST_TIMESTAMP), ("endOffset", LATEST_TIMESTAMP)] {
            let online = topic.partitions.iter().filter(|partition| partition.leader.is_some());
            let requested = online
                .map(|partition| (partition_at(partition.index), timestamp))
                .collect();
            let listed = admin
                .client
                .list_available_offsets(&requested, IsolationLevel::ReadUncommitted)
                .await?;
            for (row, partition) in item["partitions"]
                .as_array_mut()
                .into_iter()
                .flatten()
                .zip(&topic.partitions)
            {
                let found = listed.get(&partition_at(partition.index)).and_then(|found| found.ok());
                row[field] = json!(found.map(|found| found.offset));
            }
        }
        sections.extend([
            format_fields(SUMMARY, &item),
            format_settings("CONFIG", &item["configs"]),
            format_section(PARTITIONS, &item["partitions"]),
        ]);
        items.push(item);
    }
    output.print("topics", &items, &sections)
}

async fn create(admin: &Admin, args: &CreateArgs, output: &mut Output<'_, '_>) -> Outcome {
    // An unreachable cluster fails once instead of once per topic.
    let broker_count = admin.client.nodes().await?.len();
    let configs = Vec::from_iter(args.config.iter().map(|(key, value)| (key.as_str(), value.as_str())));
    let mut results = Vec::new();
    for name in &args.names {
        let mut topic = new_topic(name, &configs);
        topic.num_partitions = args.partitions.unwrap_or(topic.num_partitions);
        topic.replication_factor = args.replicas.unwrap_or(topic.replication_factor);
        match admin.create_and_describe_topic(topic).await {
            // A single broker can have no margin.
            Ok(created) if broker_count > 1 => {
                describe_missing_margin(&created).map_or(Ok(()), |note| output.terminal.error_line(note))?;
                results.push((name.clone(), Ok(())));
            }
            Err(error) if args.if_not_exists && error.code() == Some(ErrorCode::TOPIC_ALREADY_EXISTS) => {}
            result => results.push((name.clone(), result.map(drop))),
        }
    }
    output.print_results("Created", "topic", results)
}

fn describe_missing_margin(topic: &CreatableTopicResult) -> Option<String> {
    let entry = topic.configs.iter().flatten().find(|entry| entry.name == MIN_ISR)?;
    describe_margin(&topic.name, topic.replication_factor, entry.value.as_deref()?)
}

fn describe_margin(name: &str, factor: i16, min_isr: &str) -> Option<String> {
    let min_isr: i16 = min_isr.parse().ok()?;
    (factor <= min_isr).then(|| {
        format!(
            "Topic {name} has the replication factor {factor} and min.insync.replicas={min_isr}, so a partition rejects writes \
             with acks=all while one of its brokers restarts."
        )
    })
}

async fn alter(session: &Session, args: &AlterArgs, output: &mut Output<'_, '_>) -> Outcome {
    let admin = &session.admin;
    let name = &args.name;
    let found = find(admin, std::slice::from_ref(name), false).await?;
    if !args.internal {
        reject_internal(&admin.client, &[name], "alter").await?;
    }
    let current = found.first().map_or(0, |topic| topic.partitions.len() as i32);
    if args.partitions.is_some_and(|count| count < current) {
        bail!("The topic '{name}' has {current} partitions, and partitions cannot be removed. Nothing was changed.");
    }
    check_config_keys(admin, name, &args.unset).await?;
    let mut changes = Vec::from_iter(
        args.config
            .iter()
            .map(|(key, value)| (key.clone(), Some(value.clone()))),
    );
    changes.extend(args.unset.iter().map(|key| (key.clone(), None)));
    Box::pin(confirm_losses(session, args, &found, &changes, output.terminal)).await?;
    // A higher minimum would block writes until the new replicas have caught up.
    let needs_replicas = |(key, _): &mut (String, _)| key == MIN_ISR && args.replicas > Some(smallest_isr(&found));
    let late_changes = Vec::from_iter(changes.extract_if(.., needs_replicas));
    // The configs come first, because adding partitions cannot be undone.
    if !changes.is_empty() {
        admin
            .alter_configs(resource_type::TOPIC, name, &changes)
            .await
            .map_err(explain_change)?;
    }
    let growth = args
        .partitions
        .filter(|count| *count > current)
        .map(|count| CreatePartitionsTopic {
            name: name.clone(),
            count,
            assignments: None,
            ..Default::default()
        });
    let added = admin.create_partitions(Vec::from_iter(growth)).await;
    if added.is_err() && !changes.is_empty() {
        output
            .terminal
            .error_line("The configs were changed, but adding the partitions failed.")?;
    }
    added.map_err(explain_change)?;
    if let Some(factor) = args.replicas {
        let options = SessionOptions {
            limits: args.limits,
            wait: args.wait,
            ..SessionOptions::default()
        };
        let change =
            balance::change_replication_factor(&session.target, name, factor as usize, &options, output.terminal);
        let changed = Box::pin(change).await;
        if changed.is_err() && (!changes.is_empty() || args.partitions.is_some()) {
            output
                .terminal
                .error_line("The other changes were applied, but that of the replication factor is incomplete.")?;
        }
        changed?;
        Box::pin(finish_resize(admin, name, factor, &late_changes, output.terminal)).await?;
    }
    output.print_results("Altered", "topic", vec![(name.clone(), Ok(()))])
}

fn smallest_isr(found: &[MetadataResponseTopic]) -> i16 {
    let partitions = found.iter().flat_map(|topic| &topic.partitions);
    partitions
        .map(|partition| partition.isr_nodes.len() as i16)
        .min()
        .unwrap_or(0)
}

/// Applies the configs that have waited for new replicas, and reports a missing margin.
async fn finish_resize(
    admin: &Admin,
    name: &str,
    factor: i16,
    changes: &[(String, Option<String>)],
    terminal: &mut Terminal<'_>,
) -> Outcome {
    if !changes.is_empty() {
        admin
            .alter_configs(resource_type::TOPIC, name, changes)
            .await
            .map_err(explain_change)?;
    }
    let min_isr = match changes.last() {
        Some((_, value @ Some(_))) => value.clone(),
        _ => {
            let entries = admin.describe_configs(resource_type::TOPIC, name, false).await?;
            entries
                .into_iter()
                .find(|entry| entry.name == MIN_ISR)
                .and_then(|entry| entry.value)
        }
    };
    let note = min_isr.and_then(|min_isr| describe_margin(name, factor, &min_isr));
    Ok(note.map_or(Ok(()), |note| terminal.error_line(note))?)
}

/// Names the cluster, and asks before a change that deletes records or replicas.
async fn confirm_losses(
    session: &Session,
    args: &AlterArgs,
    found: &[MetadataResponseTopic],
    changes: &[(String, Option<String>)],
    terminal: &mut Terminal<'_>,
) -> Outcome {
    let name = &args.name;
    let mut losses = retention::describe_deletions(&session.admin, name, changes).await?;
    let question = if losses.is_empty() {
        format!("Delete replicas of {name}?")
    } else {
        format!("Delete the records of {name} that the new configs do not keep?")
    };
    let counts = found.iter().flat_map(|topic| &topic.partitions);
    let current = counts.map(|partition| partition.replica_nodes.len()).max().unwrap_or(0);
    let lower = args.replicas.filter(|factor| (*factor as usize) < current);
    losses.extend(lower.map(|factor| format!("This reduces the replication factor from {current} to {factor}.")));
    if losses.is_empty() {
        return session.name_cluster(terminal).await;
    }
    terminal.error_line(losses.join("\n"))?;
    session.confirm(&question, args.yes, terminal).await
}

/// Rejects unknown keys, because a broker reports success for deleting them. Other brokers can have more keys than Klamm.
async fn check_config_keys(admin: &Admin, topic: &str, keys: &[String]) -> Outcome {
    for key in keys {
        if Scope::Topic.find(key).is_some() {
            continue;
        }
        let entries = admin.describe_configs(resource_type::TOPIC, topic, false).await?;
        let known = Vec::from_iter(entries.into_iter().map(|entry| entry.name));
        if !known.contains(key) {
            let hint = suggestion::did_you_mean(key, &known);
            bail!("{key:?} is not a topic config.{hint} Nothing was changed.");
        }
    }
    Ok(())
}

fn parse_config(text: &str) -> Result<(String, String), String> {
    let (key, value) = text
        .split_once('=')
        .ok_or("expected KEY=VALUE, such as retention.ms=7d")?;
    Ok((key.trim().to_owned(), units::to_plain_value(key.trim(), value.trim())?))
}

const MIN_ISR: &str = "min.insync.replicas";
const SUMMARY: Columns<'_> = &[
    ("Topic", "name"),
    ("ID", "topicId"),
    ("Partitions", "partitionCount"),
    ("Replicas", "replicationFactor"),
];
const PARTITIONS: Columns<'_> = &[
    ("PARTITION", "partition"),
    ("LEADER", "leader"),
    ("REPLICAS", "replicas"),
    ("ISR", "isr"),
    ("START-OFFSET", "startOffset"),
    ("END-OFFSET", "endOffset"),
];
pub(super) const EXAMPLES: &str = "Examples:
  klamm topic create orders -p 6 -c cleanup.policy=compact
  klamm topic alter orders -c retention.ms=7d -c retention.bytes=10GiB
  klamm topic alter orders --replication-factor 3 --throttle 50MiB
  klamm topic describe orders

Kafka's options work too; see klamm topics --help.";
