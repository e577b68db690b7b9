//! `klamm remote verify` and `klamm remote gc`.

use std::time::Duration;

use anyhow::bail;
use klamm_remote::tools::{self, Orphan, OrphanFilter};
use klamm_types::Uuid;

use super::{Connection, Session, format_size, plural};

#[derive(Debug, clap::Args)]
pub(crate) struct VerifyOptions {
    #[command(flatten)]
    pub(super) connection: Connection,
    /// Also download every segment and verify the checksums of its batches
    #[arg(long)]
    deep: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct GcOptions {
    #[command(flatten)]
    pub(super) connection: Connection,
    /// Delete the objects, instead of only listing them
    #[arg(long)]
    execute: bool,
    /// Skip the objects that were written more recently
    #[arg(long, value_name = "HOURS", default_value_t = 24)]
    min_age_hours: u32,
    /// Also delete all objects of this topic of a former cluster, for example after a restore
    #[arg(long = "topic-id", value_name = "ID", allow_hyphen_values = true)]
    topic_ids: Vec<Uuid>,
}

pub(super) async fn verify(session: &Session, options: &VerifyOptions) -> anyhow::Result<()> {
    let found = tools::verify(&session.client, &session.storage, options.deep).await?;
    for problem in &found.problems {
        let (partition, first, last) = (&problem.partition, problem.first_offset, problem.last_offset);
        session.print(&format!(
            "{partition}, offsets {first} to {last}: {}",
            problem.description
        ));
    }
    for (id, name) in &found.unknown_topics {
        session.print(&format!(
            "The bucket has segments of the topic {name} with ID {id} that this cluster does not know."
        ));
    }
    if !found.orphans.is_empty() {
        session.print(&format!(
            "{} have no metadata; klamm remote gc deletes them.",
            summarize(&found.orphans)
        ));
    }
    let (segments, size) = (plural(found.segments, "segment"), format_size(found.bytes));
    session.print(&format!(
        "Checked {segments} ({size}) in {}.",
        session.storage.settings().describe()
    ));
    if !found.problems.is_empty() {
        bail!(
            "Found {}. Consumers cannot read the listed offsets.",
            plural(found.problems.len(), "problem")
        );
    }
    session.print("No records are missing.");
    Ok(())
}

pub(super) async fn collect(session: &Session, options: &GcOptions) -> anyhow::Result<()> {
    let filter = OrphanFilter {
        age_min: Duration::from_secs(u64::from(options.min_age_hours) * 3600),
        foreign_topics: options.topic_ids.iter().copied().collect(),
    };
    let orphans = tools::find_orphans(&session.client, &session.storage, &filter).await?;
    for object in orphans.iter().flat_map(|orphan| &orphan.objects) {
        session.print(&object.key);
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
    let objects = || orphans.iter().flat_map(|orphan| &orphan.objects);
    let bytes = objects().map(|object| object.size_bytes).sum();
    format!("{} ({})", plural(objects().count(), "object"), format_size(bytes))
}
