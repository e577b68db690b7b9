//! `klamm remote verify` and `klamm remote gc`.

use std::time::Duration;

use anyhow::{Context, bail};
use bytesize::ByteSize;
use klamm_remote::tools::{self, Orphan, OrphanFilter, Verdict, Verification};
use klamm_types::Uuid;

use super::{Connection, Session, plural};

#[derive(Debug, clap::Args)]
pub struct VerifyOptions {
    #[command(flatten)]
    pub(super) connection: Connection,
    /// Also download every segment and verify the checksums of its batches
    #[arg(long)]
    deep: bool,
    /// Accept that the bucket has segments of another cluster that no restore has copied into this one
    #[arg(long)]
    ignore_unrestored: bool,
}

#[derive(Debug, clap::Args)]
pub struct GcOptions {
    #[command(flatten)]
    pub(super) connection: Connection,
    /// Delete the objects, instead of only listing them
    #[arg(long)]
    execute: bool,
    /// Skip the objects that were written more recently, and reject a --topic-id that has any
    #[arg(long, value_name = "HOURS", default_value_t = 24)]
    min_age_hours: u32,
    /// Also delete all objects of this topic of a former cluster, after its restore has finished
    #[arg(long = "topic-id", value_name = "ID", allow_hyphen_values = true)]
    topic_ids: Vec<Uuid>,
    /// Delete those topics even if no restore has copied their records. For a topic that the cluster has, delete its segments
    /// without metadata
    #[arg(long, requires = "topic_ids")]
    discard: bool,
    /// Confirm that the cluster that wrote those topics can never start again, or has deleted them. Never use this on the source of
    /// a drill
    #[arg(long, requires = "topic_ids")]
    original_destroyed: bool,
}

pub(super) async fn verify(session: &Session, options: &VerifyOptions) -> anyhow::Result<()> {
    let bucket = session.storage.settings().describe();
    if let Some(url) = session.other_cluster_url().await.context(UNKNOWN)? {
        if options.connection.url.is_none() {
            bail!(
                "The brokers use {url}, not {bucket}. Pass this cluster's properties file, or name a copy of its bucket with \
                 --url."
            );
        }
        session.print(&format!(
            "The brokers use {url}, so this result applies only to {bucket}."
        ));
    }
    let mut found = tools::verify(&session.client, &session.storage, options.deep)
        .await
        .context(UNKNOWN)?;
    print_findings(session, &found);
    let segments = plural(found.segments, "segment");
    session.print(&format!("Checked {segments} ({}) in {bucket}.", ByteSize(found.bytes)));
    let mut scope = "";
    if options.ignore_unrestored && !found.unrestored_segments.is_empty() {
        found.unrestored_segments.clear();
        scope = " of this cluster's topics";
    }
    match found.verdict() {
        Verdict::Complete => session.print(&format!(
            "No records{scope} are missing. Records that were never uploaded are not checked."
        )),
        Verdict::Incomplete => bail!(
            "Found {}. Consumers cannot read the listed offsets.",
            plural(found.problem_count(), "problem")
        ),
        Verdict::Unknown if found.unknowns.is_empty() => bail!(
            "{UNKNOWN}, because the bucket has unrestored segments of {}. Copy them with klamm remote restore. If this \
             cluster does not need them, add --ignore-unrestored.",
            plural(found.unrestored_segments.len(), "topic")
        ),
        Verdict::Unknown => bail!(
            "{UNKNOWN} in the {} listed above.",
            plural(found.unknowns.len(), "partition")
        ),
    }
    Ok(())
}

fn print_findings(session: &Session, found: &Verification) {
    for problem in found.problems.iter().chain(&found.discarded) {
        session.print(&problem.to_string());
    }
    for copy in &found.unfinished_restores {
        session.print(&format!("The {copy} is unfinished. Run klamm remote restore again."));
    }
    for (partition, cause) in &found.unknowns {
        session.print(&format!("{partition}: {cause}"));
    }
    for (id, name) in &found.unknown_topics {
        session.print(&match found.unrestored_segments.get(id) {
            Some(count) => format!(
                "The bucket has {} of the topic {name} with ID {id} that no restore has copied into this cluster.",
                plural(*count, "segment")
            ),
            None => {
                format!("The bucket has segments of the topic {name} with ID {id} that this cluster does not know.")
            }
        });
    }
    if !found.orphans.is_empty() {
        session.print(&format!(
            "{} are unused; klamm remote gc deletes them.",
            summarize(&found.orphans)
        ));
    }
    if found.has_restored_topics {
        session.print(
            "A restored topic can lack records or partitions that were never uploaded, which the bucket cannot show.",
        );
    }
}

pub(super) async fn collect(session: &Session, options: &GcOptions) -> anyhow::Result<()> {
    let filter = OrphanFilter {
        age_min: Duration::from_secs(u64::from(options.min_age_hours) * 3600),
        foreign_topics: options.topic_ids.iter().copied().collect(),
        discards_records: options.discard,
        is_original_destroyed: options.original_destroyed,
    };
    let orphans = tools::find_orphans(&session.client, &session.storage, &filter).await?;
    for group in orphans.chunk_by(|a, b| a.reason() == b.reason()) {
        session.print(&format!("These objects are unused, because {}:", group[0].reason()));
        for object in group.iter().flat_map(Orphan::objects) {
            session.print(&object.key);
        }
    }
    if orphans.is_empty() {
        session.print("Found no orphaned objects.");
        if options.min_age_hours > 0 {
            let age = plural(options.min_age_hours, "hour");
            session.print(&format!("Objects newer than {age} are skipped; see --min-age-hours."));
        }
    } else if options.execute {
        tools::delete_orphans(&session.storage, &orphans).await?;
        session.print(&format!("Deleted {}.", summarize(&orphans)));
    } else {
        session.print(&format!(
            "Would delete {}. Add --execute to delete them.",
            summarize(&orphans)
        ));
    }
    Ok(())
}

fn summarize(orphans: &[Orphan]) -> String {
    let objects = || orphans.iter().flat_map(Orphan::objects);
    let bytes = objects().map(|object| object.size_bytes).sum();
    format!("{} ({})", plural(objects().count(), "object"), ByteSize(bytes))
}

const UNKNOWN: &str = "Cannot determine whether records are missing";
