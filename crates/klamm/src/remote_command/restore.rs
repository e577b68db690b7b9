//! `klamm remote restore`: selects the topics in a bucket, prints what the bucket has of them, and restores them.

use std::sync::Arc;

use anyhow::bail;
use klamm_client::Admin;
use klamm_remote::tools::{self, RestoreOptions, RestoredPartition, StoredTopic, TopicPlan};
use klamm_remote::{SegmentStorage, StorageSettings};
use klamm_types::{TopicName, Uuid};

use super::{Connection, Session, format_size, open_bucket, plural};
use crate::server::parse_override;

#[derive(Debug, clap::Args)]
pub(crate) struct RestoreCommand {
    #[command(flatten)]
    pub(super) connection: Connection,
    /// The bucket to read [default: the cluster's bucket]
    #[arg(long, value_name = "URL")]
    from: Option<String>,
    /// Restore this topic [default: all topics in the bucket that the cluster does not have]
    #[arg(long = "topic", value_name = "NAME")]
    topics: Vec<String>,
    /// Restore the topic with this ID, if the bucket has several topics of one name
    #[arg(long = "topic-id", value_name = "ID", allow_hyphen_values = true)]
    topic_ids: Vec<Uuid>,
    /// The name of the restored topic [default: its former name]
    #[arg(long, value_name = "NAME")]
    rename: Option<String>,
    /// The former number of partitions, if the last ones had uploaded nothing
    #[arg(long, value_name = "COUNT", default_value_t = 1, hide_default_value = true)]
    partitions: i32,
    /// The replication factor [default: the cluster's default]
    #[arg(long, value_name = "COUNT")]
    replication_factor: Option<i16>,
    /// A config of the restored topics, which otherwise have unlimited retention
    #[arg(long = "config", value_name = "KEY=VALUE", value_parser = parse_override)]
    configs: Vec<(String, String)>,
    /// Restore the topics, instead of only listing them
    #[arg(long)]
    execute: bool,
}

impl RestoreCommand {
    fn selects_all(&self) -> bool {
        self.topics.is_empty() && self.topic_ids.is_empty()
    }
}

pub(super) async fn run(session: &Session, command: &RestoreCommand) -> anyhow::Result<()> {
    let source = match &command.from {
        Some(url) => open_bucket(session.client.io(), StorageSettings::new(&session.config, Some(url))?).await?,
        None => session.storage.clone(),
    };
    let existing = session.client.metadata(None).await?.topics;
    let is_existing = |topic: &StoredTopic| existing.iter().any(|existing| existing.topic_id == topic.id);
    let (admin, mut topics) = (Admin::new(session.client.clone()), Vec::new());
    let stored = tools::list_topics(&source).await?;
    if stored.is_empty() {
        let url = source.settings().describe();
        bail!("The bucket has no topic in {url}. Check the URL, which must end with the former cluster's prefix.");
    }
    for topic in stored {
        // An interrupted command may have restored some topics already, and they have new IDs.
        let is_name_taken = existing
            .iter()
            .any(|existing| existing.name.as_deref() == Some(topic.name.as_str()));
        let may_skip = command.selects_all() && command.rename.is_none() && is_name_taken && !is_existing(&topic);
        if may_skip && !tools::is_being_restored(&admin, &topic.name).await? {
            session.print(&format!(
                "Skipping the topic {} with ID {}, because the cluster has a topic with that name. If that is not its \
                 restored copy, pass --topic-id and --rename.",
                topic.name, topic.id
            ));
        } else {
            topics.push(topic);
        }
    }
    let topics = select(topics, command, is_existing)?;
    for topic in &topics {
        let plan = topic.plan(&source).await?;
        print_plan(session, topic, &plan);
        if command.execute {
            restore(session, &source, topic, &plan, command).await?;
        }
    }
    if !command.execute {
        session.print(&format!("Add --execute to restore {}.", plural(topics.len(), "topic")));
    }
    Ok(())
}

/// Returns the requested topics. A topic that the cluster still has is selected only by its ID.
fn select(
    mut topics: Vec<StoredTopic>,
    command: &RestoreCommand,
    is_existing: impl Fn(&StoredTopic) -> bool,
) -> anyhow::Result<Vec<StoredTopic>> {
    let is_all = command.selects_all();
    let is_named = |topic: &StoredTopic| is_all || command.topics.iter().any(|name| *name == *topic.name);
    topics.retain(|topic| command.topic_ids.contains(&topic.id) || (is_named(topic) && !is_existing(topic)));
    if let Some(name) = command
        .topics
        .iter()
        .find(|name| topics.iter().all(|topic| **name != *topic.name))
    {
        bail!("The bucket has no complete segment of a topic {name} that the cluster does not have.");
    }
    if let Some(id) = command
        .topic_ids
        .iter()
        .find(|id| topics.iter().all(|topic| topic.id != **id))
    {
        bail!("The bucket has no complete segment of a topic with ID {id}.");
    }
    if topics.is_empty() {
        bail!("The bucket has no topic that the cluster does not have.");
    }
    let same_name = topics.windows(2).find(|pair| pair[0].name == pair[1].name);
    if let Some([first, second]) = same_name.filter(|_| command.execute) {
        let (name, first, second) = (&first.name, first.id, second.id);
        bail!("The bucket has several topics named {name}, such as {first} and {second}. Select one with --topic-id.");
    }
    if command.rename.is_some() && topics.len() > 1 {
        bail!("--rename requires a single topic. Select one with --topic or --topic-id.");
    }
    Ok(topics)
}

fn print_plan(session: &Session, topic: &StoredTopic, plan: &TopicPlan) {
    session.print(&format!("Topic {} with ID {}:", topic.name, topic.id));
    for (partition, planned) in &plan.partitions {
        let (offsets, size) = (planned.offsets(), format_size(planned.size_bytes()));
        session.print(&format!(
            "  partition {partition}: offsets {} to {} ({size})",
            offsets.start,
            offsets.end - 1
        ));
        for gap in planned.gaps() {
            session.print(&format!(
                "  partition {partition}: offsets {} to {} are missing",
                gap.start,
                gap.end - 1
            ));
        }
    }
    for error in &plan.skipped {
        session.print(&format!("  skipped: {error}"));
    }
}

async fn restore(
    session: &Session,
    source: &Arc<SegmentStorage>,
    topic: &StoredTopic,
    plan: &TopicPlan,
    command: &RestoreCommand,
) -> anyhow::Result<()> {
    let options = RestoreOptions {
        topic: command
            .rename
            .as_deref()
            .map_or_else(|| topic.name.clone(), TopicName::new),
        partitions: command.partitions,
        replication_factor: command.replication_factor.unwrap_or(-1),
        configs: command.configs.clone(),
    };
    let restored = tools::restore(&session.client, [source, &session.storage], plan, &options).await?;
    session.print(&format!("Restored as {}:", options.topic));
    for partition in &restored {
        session.print(&describe_tail(partition));
    }
    Ok(())
}

/// Describes where the restored records end, because the bucket cannot tell how many records followed.
fn describe_tail(restored: &RestoredPartition) -> String {
    let RestoredPartition {
        partition,
        offsets,
        log_end_offset,
        last_timestamp,
    } = restored;
    let time = jiff::Timestamp::from_millisecond(last_timestamp.0)
        .ok()
        .filter(|_| last_timestamp.0 >= 0);
    let time = time.map_or_else(String::new, |time| format!(" (written after about {time})"));
    let aborted = match log_end_offset.0 - offsets.end.0 {
        0 => String::new(),
        count => format!("; aborted {}", plural(count, "open transaction")),
    };
    format!(
        "  partition {partition}: any records from offset {}{time} had not been uploaded{aborted}",
        offsets.end
    )
}
