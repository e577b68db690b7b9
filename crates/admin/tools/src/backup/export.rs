//! `klamm export`: writes the backup file of a running cluster.
//!
//! The file is written only after everything has been read, so a failed export never replaces a good backup.

use std::collections::BTreeSet;
use std::time::Duration;

use indicatif::ProgressBar;
use klamm_client::{Admin, ClientError, ClusterView};

use super::destination::Destination;
use super::file::{Backup, VERSION};
use super::inventory::{Topics, read_topics};
use super::schemas;
use super::section::Section;
use super::{Clients, STANDARD_STREAM, ScopeArgs, acls, configs, offsets, quotas, topics};
use crate::connection::ConnectionArgs;
use crate::failure::{Failure, Outcome};
use crate::java;
use crate::registry_locator::RegistryLocator;
use crate::terminal::{Terminal, printable};

#[derive(clap::Args)]
pub(crate) struct ExportArgs {
    /// The file to write, or - for standard output
    #[arg(default_value = STANDARD_STREAM, value_hint = clap::ValueHint::FilePath)]
    file: String,
    #[command(flatten)]
    scope: ScopeArgs,
    /// Read the cluster and print the summary, but write no file
    #[arg(long)]
    dry_run: bool,
}

pub(crate) async fn run(args: &ExportArgs, connection: &ConnectionArgs, terminal: &mut Terminal<'_>) -> Outcome {
    let file = Some(args.file.as_str()).filter(|path| *path != STANDARD_STREAM);
    let destination = Destination::resolve(&terminal.io, file)?;
    let Clients { cluster, registry } = args.scope.connect(connection, terminal)?;
    let admin = cluster.map(|(_, admin)| admin);
    let spinner = if terminal.is_interactive {
        ProgressBar::new_spinner()
    } else {
        ProgressBar::hidden()
    };
    spinner.enable_steady_tick(SPINNER_INTERVAL);
    let backup = read(admin.as_ref(), &registry, &args.scope, &spinner).await;
    spinner.finish_and_clear();
    let backup = backup?;
    if !args.dry_run {
        let json = backup.to_json().map_err(std::io::Error::from)?;
        destination.write(&json, terminal)?;
    }
    super::import::print_not_exported(&backup, terminal)?;
    let verb = if args.dry_run { "Would export" } else { "Exported" };
    Ok(terminal.error_line(format!("{verb} {}.", summarize(&backup)))?)
}

async fn read(
    admin: Option<&Admin>,
    registry: &RegistryLocator,
    scope: &ScopeArgs,
    spinner: &ProgressBar,
) -> Result<Backup, Failure> {
    let sections = &scope.sections();
    let mut backup = match admin {
        Some(admin) => read_cluster(admin, scope.unverified, sections, spinner).await?,
        None => Backup {
            version: VERSION,
            ..Backup::default()
        },
    };
    // The schemas are read last, so that they cover every record from before `exported_at`.
    if sections.contains(&Section::Schemas) {
        spinner.set_message("Reading the schemas");
        let result = Box::pin(schemas::export(registry, admin, !scope.only.is_empty(), &mut backup)).await;
        result.map_err(|failure| section_failure(Section::Schemas, &failure.to_string()))?;
    }
    backup.not_exported.sort();
    Ok(backup)
}

async fn read_cluster(
    admin: &Admin,
    is_unverified: bool,
    sections: &BTreeSet<Section>,
    spinner: &ProgressBar,
) -> Result<Backup, Failure> {
    spinner.set_message("Reading the metadata");
    let view = super::find_view(admin, is_unverified).await?;
    let admin = &view.as_ref().map_or_else(|| admin.clone(), ClusterView::admin);
    let mut backup = Backup {
        version: VERSION,
        cluster_id: admin.describe_cluster(false).await?.cluster_id,
        not_exported: Vec::from_iter(is_unverified.then(|| UNVERIFIED_CONTENT.to_owned())),
        ..Backup::default()
    };
    // The topics are read before the offsets, so that an offset of a deleted topic never gets the ID of its replacement.
    let mut existing = Topics::new();
    if sections.contains(&Section::Topics) || sections.contains(&Section::Offsets) {
        existing = read_topics(admin, view.as_ref()).await?;
        if let Some(view) = &view {
            view.prove_complete(|name| existing.contains_key(name))
                .await
                .map_err(super::unproven_view)?;
        }
    }
    for &section in sections {
        spinner.set_message(format!("Reading the {}", section.name()));
        read_section(admin, section, &existing, &mut backup)
            .await
            .map_err(|error| section_failure(section, &java::error_message(&error)))?;
    }
    let names = backup.topic_names();
    existing.retain(|name, topic| names.contains(name.as_str()) && !topic.id.is_zero());
    backup.topic_ids = existing
        .into_iter()
        .map(|(name, topic)| (name, topic.id.to_string()))
        .collect();
    // The time is taken last, because an import relies on the groups having read no later record.
    let now = jiff::Timestamp::from_second(admin.client.io().clock.wall().0 / 1000);
    backup.exported_at = now.unwrap_or_default().to_string();
    backup.configs.sort_by_key(|entry| entry.kind as u8);
    Ok(backup)
}

pub(super) async fn read_section(
    admin: &Admin,
    section: Section,
    existing: &Topics,
    backup: &mut Backup,
) -> Result<(), ClientError> {
    match section {
        Section::Configs => configs::export_cluster_wide(admin, backup).await,
        Section::BrokerConfigs => configs::export_per_broker(admin, backup).await,
        Section::Topics => topics::export(admin, existing, backup).await,
        Section::Schemas => Ok(()),
        Section::Quotas => quotas::export(admin, backup).await,
        Section::Offsets => offsets::export(admin, existing, backup).await,
        Section::Acls => acls::export(admin, backup).await,
    }
}

fn section_failure(section: Section, reason: &str) -> Failure {
    Failure::message(printable(&format!(
        "Cannot export the {}: {}. No backup was written. To export the other sections, use --only.",
        section.name(),
        reason.trim_end_matches('.')
    )))
}

fn summarize(backup: &Backup) -> String {
    let partitions: i64 = backup.topics.iter().map(|topic| i64::from(topic.partitions)).sum();
    let groups: BTreeSet<&str> = backup.offsets.iter().map(|entry| entry.group.as_str()).collect();
    let schemas = match backup.schemas.versions.len() {
        0 => String::new(),
        count => format!(", schema versions: {count}"),
    };
    format!(
        "topics: {} (partitions: {partitions}), config entries: {}, ACLs: {}, quotas: {}, groups with offsets: {}{schemas}",
        backup.topics.len(),
        backup.configs.len(),
        backup.acls.len(),
        backup.quotas.len(),
        groups.len()
    )
}

const SPINNER_INTERVAL: Duration = Duration::from_millis(200);
const UNVERIFIED_CONTENT: &str = "anything that ACLs hid or that the broker had not received, because of --unverified";
