//! `klamm remote restore`: starts the restores of all selected topics, and then finishes them. One failure does not stop the others.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, bail};
use klamm_node::parse_override;
use klamm_remote::tools::{self, LineageChoice, RestoreOptions, RestoreStatus, Restorer};
use klamm_remote::{SegmentStorage, StorageSettings};
use klamm_types::PartitionId;

use super::restore_report::{print_partition_count, print_plan, print_result};
use super::restore_selection::{Job, Selection};
use super::{Connection, Session, open_bucket, plural, read_config};

#[derive(Debug, clap::Args)]
pub struct RestoreCommand {
    #[command(flatten)]
    pub(super) connection: Connection,
    /// The bucket to read [default: the cluster's bucket]
    #[arg(long, value_name = "URL")]
    from: Option<String>,
    /// A properties file with the bucket to read and its key prefix, endpoint, credentials and encryption keys, such as a former
    /// broker's [default: the cluster's settings]
    #[arg(long, value_name = "FILE")]
    from_config: Option<PathBuf>,
    #[command(flatten)]
    selection: Selection,
    /// The lineage to restore where a partition's segments conflict, by its number in the listing
    #[arg(long = "lineage", value_name = "[PARTITION:]NUMBER", value_parser = parse_lineage)]
    lineages: Vec<(Option<i32>, usize)>,
    /// Leave out the offsets of missing and corrupt segments, instead of failing
    #[arg(long)]
    skip_corrupt: bool,
    /// The former number of partitions, if the last ones had uploaded nothing
    #[arg(long, value_name = "COUNT")]
    partitions: Option<i32>,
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
    fn options(&self, job: &Job<'_>) -> RestoreOptions {
        let mut lineages = LineageChoice::default();
        for &(partition, number) in &self.lineages {
            match partition {
                Some(partition) => lineages.by_partition.extend([(PartitionId(partition), number)]),
                None => lineages.default = Some(number),
            }
        }
        RestoreOptions {
            topic: job.target.clone(),
            partitions: self.partitions.unwrap_or(1),
            replication_factor: self.replication_factor.unwrap_or(-1),
            configs: self.configs.clone(),
            lineages,
            skips_corrupt: self.skip_corrupt,
        }
    }
}

pub(super) async fn run(session: &Session, command: &RestoreCommand) -> anyhow::Result<()> {
    let source = open_source(session, command).await?;
    let mut stored = tools::list_topics(&source).await?;
    let mut restorer = Restorer::new(&session.client, [&source, &session.storage]).await?;
    // The copies must not go to another bucket than the brokers', such as the original's in a drill.
    if command.execute
        && let Some(url) = session.other_cluster_url().await?
    {
        let target = session.storage.settings().describe();
        bail!(
            "The brokers use {url}, so they could not read copies in {target}. Pass this cluster's properties file or \
             --url, and name the source with --from."
        );
    }
    restorer.add_former_sources(&mut stored);
    if stored.is_empty() {
        let url = source.settings().describe();
        bail!("The bucket has no topic in {url}. Check the URL, which must end with the former cluster's prefix.");
    }
    let jobs = command.selection.select(session, &stored, restorer.state())?;
    let mut started = Vec::new();
    let mut pending_count = 0_usize;
    let mut rejected_count = 0_usize;
    let mut failures = Vec::new();
    let mut fail = |job: &Job<'_>, error: anyhow::Error| {
        let message = format!("Cannot restore {}: {error}", job.topic.name);
        session.print(&message);
        failures.push(message);
    };
    // All intents are stored before the first copy, so that other commands see every topic that is still to be restored.
    for job in &jobs {
        match start(session, &source, &mut restorer, job, command).await {
            Ok(Some(RestoreStatus::Unfinished { target_id })) if command.execute => started.push((job, target_id)),
            Ok(Some(RestoreStatus::Finished { .. })) => {}
            Ok(Some(_)) => pending_count += 1,
            Ok(None) => rejected_count += 1,
            Err(error) if command.execute => fail(job, error),
            Err(error) => return Err(error),
        }
    }
    for (job, target_id) in started {
        match restorer.finish(job.topic, target_id, &command.options(job)).await {
            Ok(restored) => print_result(session, &job.target, &restored),
            Err(error) => fail(job, error.into()),
        }
    }
    if let Some(first) = failures.first() {
        bail!(
            "{} of {} failed. {}",
            failures.len(),
            plural(jobs.len(), "topic"),
            first.replace(char::is_control, " ")
        );
    }
    if rejected_count > 0 {
        let topics = plural(rejected_count, "topic");
        session.print(&format!(
            "Resolve the problem that is listed for {topics}, and repeat the command."
        ));
    } else if pending_count > 0 {
        session.print(&format!("Add --execute to restore {}.", plural(pending_count, "topic")));
    }
    Ok(())
}

async fn open_source(session: &Session, command: &RestoreCommand) -> anyhow::Result<Arc<SegmentStorage>> {
    let io = session.client.io();
    let config = command
        .from_config
        .as_deref()
        .map(|file| read_config(io, Some(file), &[]))
        .transpose()?;
    let settings = match (&command.from, &config) {
        (Some(url), _) => StorageSettings::new(config.as_ref().unwrap_or(&session.config), Some(url))?,
        (None, Some(config)) => {
            StorageSettings::of_node(config)?.context("The file of --from-config names no bucket. Add --from URL.")?
        }
        (None, None) => return Ok(session.storage.clone()),
    };
    open_bucket(io, settings).await
}

/// Prints the state or the plan of a restore. With `--execute`, also stores the intent of a new one. A dry run returns `None`
/// if the restore would be rejected.
async fn start(
    session: &Session,
    source: &Arc<SegmentStorage>,
    restorer: &mut Restorer<'_>,
    job: &Job<'_>,
    command: &RestoreCommand,
) -> anyhow::Result<Option<RestoreStatus>> {
    let topic = job.topic;
    let target = &job.target;
    let options = command.options(job);
    session.print(&format!("Topic {} with ID {}:", topic.name, topic.id));
    let status = restorer.status(topic, &options);
    if let Ok(RestoreStatus::Finished { uncopied_segments }) = status {
        session.print(&format!("  already restored as {target}"));
        if uncopied_segments > 0 {
            let segments = plural(uncopied_segments, "segment");
            session.print(&format!(
                "  the copy lacks {segments}: uploaded later, corrupt, or of another lineage"
            ));
        }
        return Ok(Some(status?));
    }
    if restorer.state().has_topic(topic.id) {
        session.print("  the cluster has this topic; deleting it deletes these segments");
    }
    if let Ok(RestoreStatus::Unfinished { .. }) = status {
        session.print(&format!(
            "  its restore as {target} is unfinished, and resumes with the segments that it first selected"
        ));
        return Ok(Some(status?));
    }
    let plan = topic.plan(source).await?;
    print_plan(session, topic, &plan);
    print_partition_count(session, &plan, command.partitions);
    let lineages = match check_name(job).and_then(|()| Ok(status.and_then(|_| plan.check(&options))?)) {
        Ok(lineages) => lineages,
        Err(error) if command.execute => return Err(error),
        Err(error) => {
            session.print(&format!("  {error}"));
            return Ok(None);
        }
    };
    for (partition, number) in lineages {
        session.print(&format!("  partition {partition}: selected lineage {number}"));
    }
    if !command.execute {
        return Ok(Some(RestoreStatus::NotStarted));
    }
    let target_id = restorer.start(topic, &plan, &options).await?;
    Ok(Some(RestoreStatus::Unfinished { target_id }))
}

fn check_name(job: &Job<'_>) -> anyhow::Result<()> {
    let name = &job.topic.name;
    let first = job.topic.id;
    if let Some(second) = job.competitor {
        bail!("The bucket has several topics named {name}, such as {first} and {second}. Select one with --topic-id.");
    }
    Ok(())
}

fn parse_lineage(text: &str) -> Result<(Option<i32>, usize), String> {
    let (partition, number) = text
        .split_once(':')
        .map_or((None, text), |(partition, number)| (Some(partition), number));
    match (partition.map(str::parse::<i32>).transpose(), number.parse::<usize>()) {
        (Ok(partition), Ok(number @ 1..)) => Ok((partition, number)),
        _ => Err("expected a lineage's number from the listing, such as 2, or 0:2 for partition 0".to_owned()),
    }
}
