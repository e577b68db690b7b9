//! `klamm import`: applies a backup file to a running cluster.
//!
//! An entry that the cluster rejects does not stop the import. An unreachable cluster or a signal does. In every case, the
//! output lists the changes that were applied.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind, Read};
use std::path::Path;

use klamm_client::{Admin, ClusterView};
use klamm_io::{Io, OpenMode};

use super::file::{Backup, ConfigEntry, ConfigKind};
use super::inventory::Inventory;
use super::journal::Journal;
use super::schemas::SchemaImport;
use super::section::Section;
use super::{Clients, STANDARD_STREAM, ScopeArgs, acls, configs, export, offsets, old_configs, quotas, topics};
use crate::connection::ConnectionArgs;
use crate::failure::{Failure, Outcome, failure};
use crate::java;
use crate::registry_locator::RegistryLocator;
use crate::terminal::{Terminal, printable};

#[derive(clap::Args)]
pub(crate) struct ImportArgs {
    /// A file from klamm export, or - for standard input
    #[arg(value_hint = clap::ValueHint::FilePath)]
    file: String,
    #[command(flatten)]
    scope: ScopeArgs,
    /// Import only this topic and the offsets in it; can be repeated
    #[arg(long, value_name = "TOPIC")]
    topic: Vec<String>,
    /// Print and validate the changes without applying them
    #[arg(long)]
    dry_run: bool,
    /// Also change configs, quotas, offsets, registry modes and soft deletions that have another value in the cluster, and the
    /// configs and partition counts of existing topics; remove their configs that the file lacks
    #[arg(long)]
    overwrite: bool,
    /// Do not prompt before a change that deletes records
    #[arg(short, long)]
    yes: bool,
    /// Keep every offset as it is in the file, even if its group then skips records
    #[arg(long)]
    exact_offsets: bool,
    /// Import offsets without proof that the records dated before the export are those that the groups have read
    #[arg(long)]
    assume_same_records: bool,
    /// Create missing tiered topics without records, instead of leaving them to klamm remote restore
    #[arg(long)]
    empty_tiered_topics: bool,
    /// Create all topics with this replication factor
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(i16).range(1..))]
    replication_factor: Option<i16>,
}

/// The cluster and the options of an import.
pub(super) struct Importer {
    pub(super) admin: Admin,
    pub(super) inventory: Inventory,
    pub(super) options: ImportOptions,
    /// Whether the file is from another cluster, or this cluster has lost some of its topics.
    pub(super) is_recovery: bool,
}

pub(super) struct ImportOptions {
    pub(super) is_dry_run: bool,
    pub(super) overwrites: bool,
    pub(super) is_confirmed: bool,
    /// Whether `--topic` has reduced the file.
    has_selected_topics: bool,
    pub(super) keeps_exact_offsets: bool,
    pub(super) assumes_same_records: bool,
    pub(super) replication_factor: Option<i16>,
    pub(super) creates_tiered_topics: bool,
    is_unverified: bool,
    sections: BTreeSet<Section>,
    /// Whether `--only` selected the sections.
    are_sections_explicit: bool,
}

pub(crate) async fn run(args: &ImportArgs, connection: &ConnectionArgs, terminal: &mut Terminal<'_>) -> Outcome {
    let Clients { cluster, registry } = args.scope.connect(connection, terminal)?;
    if let Some((target, _)) = &cluster {
        connection.name_cluster(target, terminal)?;
    }
    let admin = cluster.map(|(_, admin)| admin);
    let file = &args.file;
    let is_dry_run = args.dry_run;
    let import = ImportOptions {
        is_dry_run,
        is_unverified: args.scope.unverified,
        creates_tiered_topics: args.empty_tiered_topics,
        overwrites: args.overwrite,
        is_confirmed: args.yes,
        has_selected_topics: !args.topic.is_empty(),
        keeps_exact_offsets: args.exact_offsets,
        assumes_same_records: args.assume_same_records,
        replication_factor: args.replication_factor,
        sections: args.scope.sections(),
        are_sections_explicit: !args.scope.only.is_empty(),
    };
    let topics = args.topic.iter().map(String::as_str).collect();
    let bytes = read(file, terminal).map_err(|error| failure!("Cannot read {file}: {error}"))?;
    let backup = Backup::parse(&bytes).and_then(|backup| select_topics(backup, &topics));
    let mut backup =
        backup.map_err(|reason| Failure::message(printable(&format!("Cannot import {file}: {reason}"))))?;
    drop(bytes);
    // An import of only schemas, quotas and ACLs needs no permission on the file's topics.
    if import
        .sections
        .is_subset(&[Section::Schemas, Section::Quotas, Section::Acls].into())
    {
        backup.topics.clear();
        backup.offsets.clear();
    }

    let mut signals = terminal.listen_for_signals()?;
    let mut journal = Journal::new(terminal, is_dry_run, import.count_entries(&backup));
    let mut has_started = false;
    let result = signals
        .run_until_signal(Box::pin(apply(
            admin,
            &registry,
            import,
            &mut backup,
            &mut journal,
            &mut has_started,
        )))
        .await;
    let has_failures = journal.finish()?;
    print_not_exported(&backup, terminal)?;
    if result.is_ok() && !has_failures {
        return Ok(());
    }
    report_failure(result, is_dry_run || !has_started, terminal)
}

/// Prints why the import stopped or, if `result` is `Ok`, that some entries failed.
fn report_failure(result: Outcome, is_unchanged: bool, terminal: &mut Terminal<'_>) -> Outcome {
    let cause = match &result {
        Ok(()) => "Some entries failed".to_owned(),
        Err(Failure::Client(error)) => format!("The import stopped: {}", java::error_message(error)),
        Err(Failure::Exit(_)) => "The import was interrupted".to_owned(),
        Err(failure) => format!("The import stopped: {failure}"),
    };
    let state = match (is_unchanged, result.is_ok()) {
        (true, _) => "Nothing was changed.",
        (false, true) => "The other changes above were applied. Fix the cause and run the same command again.",
        (false, false) => {
            "The changes above were applied, and the last request may have been. Run the same command again to continue."
        }
    };
    terminal.error_line(printable(&format!("{}. {state}", cause.trim_end_matches('.'))))?;
    Err(match result {
        Err(Failure::Exit(code)) => Failure::Exit(code),
        _ => Failure::Reported,
    })
}

/// Imports the selected sections. Sets `has_started` once the checks that precede all changes have passed.
async fn apply(
    admin: Option<Admin>,
    registry: &RegistryLocator,
    options: ImportOptions,
    backup: &mut Backup,
    journal: &mut Journal<'_, '_>,
    has_started: &mut bool,
) -> Outcome {
    // A conflicting schema ID must stop the import before any section changes the cluster.
    let snapshot = std::mem::take(&mut backup.schemas);
    let mut schemas = None;
    if options.sections.contains(&Section::Schemas) && !snapshot.is_empty() {
        schemas = Some(Box::pin(SchemaImport::prepare(registry, admin.as_ref(), &snapshot, &options)).await?);
    }
    *has_started = true;
    let Some(admin) = admin else {
        return import_schemas(schemas, journal).await;
    };
    let view = super::find_view(&admin, options.is_unverified).await?;
    let admin = view.as_ref().map_or(admin, ClusterView::admin);
    old_configs::upgrade(&admin, &options.sections, backup, journal).await?;
    let backup = &*backup;
    let is_same_cluster = admin.describe_cluster(false).await?.cluster_id == backup.cluster_id;
    let inventory = Inventory::read(&admin, view.as_ref(), backup).await?;
    let importer = &Importer {
        is_recovery: !is_same_cluster || inventory.has_lost_topics(backup),
        admin,
        inventory,
        options,
    };
    let mut planned = topics::PartitionCounts::new();
    for &section in &importer.options.sections {
        let entries = config_entries(backup, section);
        match section {
            // These configs hold the addresses and paths of particular hosts, which another cluster does not have.
            Section::BrokerConfigs if !is_same_cluster && !importer.options.are_sections_explicit => {
                for entry in entries {
                    let reason = "the file is from another cluster; --only broker-configs imports them";
                    journal.skipped(section, &format!("the configs of {}", entry.subject()), reason)?;
                }
            }
            Section::Configs | Section::BrokerConfigs => configs::import(importer, section, &entries, journal).await?,
            Section::Topics => planned = topics::import(importer, backup, journal).await?,
            Section::Schemas => import_schemas(schemas.take(), journal).await?,
            Section::Quotas => quotas::import(importer, &backup.quotas, journal).await?,
            Section::Offsets => offsets::import(importer, backup, &planned, journal).await?,
            // ACLs are last, because they may deny this client the other changes.
            Section::Acls => acls::import(importer, &backup.acls, journal).await?,
        }
    }
    if importer.options.is_dry_run && !importer.options.has_selected_topics {
        Box::pin(list_surplus(importer, backup, journal)).await?;
    }
    Ok(())
}

/// Names the topics, configs, quotas and ACLs that only the cluster has, in the sections that the file has entries of.
async fn list_surplus(importer: &Importer, backup: &Backup, journal: &mut Journal<'_, '_>) -> Outcome {
    for &section in &importer.options.sections {
        let known = describe_entries(backup, section);
        let mut current = Backup::default();
        if !known.is_empty() || matches!(section, Section::Quotas | Section::Acls) {
            let read = export::read_section(&importer.admin, section, &importer.inventory.topics, &mut current).await;
            // An import needs no permission for a section that the file lacks.
            read.or_else(|error| if known.is_empty() { Ok(()) } else { Err(error) })?;
        }
        describe_entries(&current, section)
            .difference(&known)
            .try_for_each(|subject| journal.kept(subject))?;
    }
    Ok(())
}

fn describe_entries(backup: &Backup, section: Section) -> BTreeSet<String> {
    match section {
        Section::Configs | Section::BrokerConfigs => {
            let entries = config_entries(backup, section).into_iter();
            entries
                .map(|entry| format!("the configs of {}", entry.subject()))
                .collect()
        }
        Section::Topics => backup
            .topics
            .iter()
            .map(|topic| format!("topic {}", topic.name))
            .collect(),
        Section::Quotas => {
            let limits = backup
                .quotas
                .iter()
                .flat_map(|entry| entry.limits.keys().map(move |key| (key, entry)));
            limits
                .map(|(key, entry)| format!("{key} of {}", entry.subject()))
                .collect()
        }
        Section::Acls => backup
            .acls
            .iter()
            .map(|acl| format!("the ACL {}", acls::describe(acl)))
            .collect(),
        Section::Schemas | Section::Offsets => BTreeSet::new(),
    }
}

async fn import_schemas(schemas: Option<SchemaImport<'_>>, journal: &mut Journal<'_, '_>) -> Outcome {
    match schemas {
        Some(schemas) => Box::pin(schemas.apply(journal)).await,
        None => Ok(()),
    }
}

impl ImportOptions {
    /// Returns the number of journal entries that a complete import produces, not counting changes to existing topics.
    fn count_entries(&self, backup: &Backup) -> usize {
        let count = |&section: &Section| match section {
            Section::Configs | Section::BrokerConfigs => config_entries(backup, section).len(),
            Section::Topics => backup.topics.len(),
            Section::Schemas => backup.schemas.count_entries(),
            Section::Quotas => backup.quotas.len(),
            Section::Offsets => offsets::by_group(&backup.offsets).len(),
            Section::Acls => backup.acls.len(),
        };
        self.sections.iter().map(count).sum()
    }
}

fn config_entries(backup: &Backup, section: Section) -> Vec<&ConfigEntry> {
    let belongs = |entry: &&ConfigEntry| (entry.kind == ConfigKind::Broker) == (section == Section::BrokerConfigs);
    backup.configs.iter().filter(belongs).collect()
}

fn read(file: &str, terminal: &mut Terminal<'_>) -> io::Result<Vec<u8>> {
    if file != STANDARD_STREAM {
        return read_file(&terminal.io, Path::new(file));
    }
    let mut bytes = Vec::new();
    let mut buffer = vec![0; 64 << 10];
    loop {
        let count = terminal.input.read(&mut buffer)?;
        if count == 0 {
            return Ok(bytes);
        }
        check_size((bytes.len() + count) as u64)?;
        bytes.try_reserve(count)?;
        bytes.extend(&buffer[..count]);
    }
}

fn read_file(io: &Io, path: &Path) -> io::Result<Vec<u8>> {
    // The empty read rejects a named pipe, which would block `open`.
    match io.disk.read_small(path, 0) {
        Err(error) if error.kind() == ErrorKind::FileTooLarge => {}
        empty => return empty,
    }
    check_size(io.disk.open(path, OpenMode::Read)?.len()?)?;
    io.disk.read_small(path, FILE_BYTES_MAX)
}

fn check_size(bytes: u64) -> io::Result<()> {
    if bytes > FILE_BYTES_MAX as u64 {
        return Err(io::Error::other(format!(
            "it has more than {FILE_BYTES_MAX} bytes; export the sections to separate files with --only"
        )));
    }
    Ok(())
}

/// Reduces the backup to the named topics and the offsets in them. An empty set selects the whole backup.
fn select_topics(mut backup: Backup, names: &BTreeSet<&str>) -> Result<Backup, String> {
    if names.is_empty() {
        return Ok(backup);
    }
    backup.topics.retain(|topic| names.contains(topic.name.as_str()));
    backup.offsets.retain(|entry| names.contains(entry.topic.as_str()));
    if let Some(missing) = names.difference(&backup.topic_names()).next() {
        return Err(format!("the file has no topic {missing}"));
    }
    Ok(Backup {
        cluster_id: backup.cluster_id,
        exported_at: backup.exported_at,
        topic_ids: backup.topic_ids,
        fingerprints: backup.fingerprints,
        topics: backup.topics,
        offsets: backup.offsets,
        ..Backup::default()
    })
}

/// Lists the settings that the backup lacks on standard error.
pub(super) fn print_not_exported(backup: &Backup, terminal: &mut Terminal<'_>) -> io::Result<()> {
    for setting in backup.not_exported.iter().take(NOT_EXPORTED_SHOWN_MAX) {
        terminal.error_line(format!("Not in the backup: {}", printable(setting)))?;
    }
    match backup.not_exported.len().saturating_sub(NOT_EXPORTED_SHOWN_MAX) {
        0 => Ok(()),
        more => terminal.error_line(format!(
            "Not in the backup: {more} more settings, listed in not_exported"
        )),
    }
}

const FILE_BYTES_MAX: usize = 1 << 30;
const NOT_EXPORTED_SHOWN_MAX: usize = 10;
