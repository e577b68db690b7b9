//! `klamm container`: the steps behind the start scripts of the container image.
//!
//! Apache Kafka's image configures, formats and starts a node in one script, which `start` replaces. `start` keeps the
//! configuration in memory, so it works on a read-only root file system. Confluent's image has one script per step, and
//! Testcontainers edits and runs those scripts separately. `configure` and `format` replace the first two of them. The Helm
//! chart uses `prepare` and `validate`. `setup` replaces the class `KafkaDockerWrapper`, which custom entry points call.

mod configuration;
mod installation_id;
mod preparation;
mod validation;
pub(crate) mod variables;
mod volumes;

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, bail};
use klamm_config::{NodeConfig, Properties};
use klamm_config_loader::{LocalSource, read_node_properties, resolve_node_properties};
use klamm_io::{ProcessEnvironment, RealDisk};
use klamm_log::MetaProperties;
use klamm_logging as logging;
use klamm_quorum::METADATA_LOG_DIR;
use klamm_raft::ElectionState;

use self::configuration::{ConfigFiles, ContainerConfig};
use crate::{cluster_id, server};

#[derive(clap::Subcommand, Debug)]
pub enum ContainerStep {
    /// Configure a node from files and KAFKA_* variables, format its empty directories, and run it
    Start {
        #[command(flatten)]
        files: ConfigFiles,
        /// Save the resulting properties in this file, if it is writable
        #[arg(long, value_name = "FILE")]
        output: Option<PathBuf>,
    },
    /// Validate the configuration from files and KAFKA_* variables, and save it as a properties file
    Configure {
        #[command(flatten)]
        files: ConfigFiles,
        /// The properties file to write
        #[arg(long, value_name = "FILE")]
        output: PathBuf,
    },
    /// Format the empty directories of a properties file with the ID in CLUSTER_ID, or else with the voters' ID
    Format {
        #[arg(value_name = "FILE.properties")]
        file: PathBuf,
    },
    /// Write server.properties from files and KAFKA_* variables, and format its empty directories
    Setup {
        /// The directory of the default server.properties
        #[arg(long = "default-configs-dir", short = 'D', value_name = "DIRECTORY")]
        defaults: PathBuf,
        /// The directory of the user's server.properties and log4j2.yaml, which need not exist
        #[arg(long = "mounted-configs-dir", short = 'M', value_name = "DIRECTORY")]
        mounted: PathBuf,
        /// The directory to write to
        #[arg(long = "final-configs-dir", short = 'F', value_name = "DIRECTORY")]
        output: PathBuf,
    },
    /// Format an empty node to join the quorum, or to found it if all other nodes report that they are empty
    Prepare(preparation::PrepareOptions),
    /// Validate the properties on standard input, without the node's files and config providers
    Validate,
}

pub fn run(step: &ContainerStep) -> anyhow::Result<()> {
    let source = LocalSource {
        disk: &RealDisk,
        environment: &ProcessEnvironment::real(),
    };
    match step {
        ContainerStep::Start { files, output } => start(source, files, output.as_deref()),
        ContainerStep::Configure { files, output } => configure(source, files, output),
        ContainerStep::Prepare(options) => preparation::run(options),
        ContainerStep::Validate => validation::validate(&io::read_to_string(io::stdin())?),
        ContainerStep::Format { file } => format_from_file(source, file),
        ContainerStep::Setup {
            defaults,
            mounted,
            output,
        } => set_up(source, defaults, mounted, output),
    }
}

fn start(source: LocalSource<'_>, files: &ConfigFiles, output: Option<&Path>) -> anyhow::Result<()> {
    logging::start_server(source, files.mounted.as_deref());
    server::check_jvm_options(source)?;
    let container = ContainerConfig::read(source.environment, &source, files)?;
    server::log_warnings(&container.warnings);
    let resolved = resolve_node_properties(source, container.properties.clone(), &[])?;
    server::log_warnings(&resolved.warnings);
    let config = container.validate(&resolved.properties)?;
    server::log_settings(&config, &resolved.provided_keys);
    check_default_quorum(&config, &container)?;
    volumes::check_writable(&config)?;
    if let Some(path) = output
        && let Err(error) = save(&container.properties, path)
    {
        tracing::info!("not saving a copy of the configuration in {}: {error}", path.display());
    }
    format(&config, &container)?;
    server::serve(Arc::new(config), |_| {}).map_err(server::explain_port_in_use)
}

fn configure(source: LocalSource<'_>, files: &ConfigFiles, output: &Path) -> anyhow::Result<()> {
    let container = ContainerConfig::read(source.environment, &source, files)?;
    for warning in &container.warnings {
        eprintln!("WARNING: {warning}");
    }
    let resolved = resolve_node_properties(source, container.properties.clone(), &[])?;
    let config = container.validate(&resolved.properties)?;
    check_default_quorum(&config, &container)?;
    volumes::check_writable(&config)?;
    save(&container.properties, output).with_context(|| format!("cannot write {}", output.display()))
}

fn set_up(source: LocalSource<'_>, defaults: &Path, mounted: &Path, output: &Path) -> anyhow::Result<()> {
    let files = ConfigFiles {
        mounted: Some(mounted.join("server.properties")),
        defaults: Some(defaults.join("server.properties")),
    };
    let file = output.join("server.properties");
    configure(source, &files, &file)?;
    // The node reads the log levels next to its properties file. Copying a file to itself would truncate it.
    let levels = mounted.join("log4j2.yaml");
    let copy = output.join("log4j2.yaml");
    if levels.exists() && fs::read(&levels).ok() != fs::read(&copy).ok() {
        fs::copy(&levels, &copy).with_context(|| format!("cannot copy {} to {}", levels.display(), copy.display()))?;
    }
    format_from_file(source, &file)
}

fn format_from_file(source: LocalSource<'_>, file: &Path) -> anyhow::Result<()> {
    let config = NodeConfig::from_properties(&read_node_properties(source, file, &[])?.properties, &[])?;
    let container = ContainerConfig::read(source.environment, &source, &ConfigFiles::default())?;
    volumes::check_writable(&config)?;
    format(&config, &container)
}

/// Rejects the single-node defaults for a member of a larger cluster whose configuration is missing. As the only voter, it
/// would found a second quorum on the cluster's data. A dynamic quorum is safe, because it ignores the configured voters.
fn check_default_quorum(config: &NodeConfig, container: &ContainerConfig) -> anyhow::Result<()> {
    let path = Path::new(&config.metadata_log_dir())
        .join(METADATA_LOG_DIR)
        .join("quorum-state");
    if !container.has_default_quorum || !path.exists() {
        return Ok(());
    }
    let text = fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
    let voters = ElectionState::decode(&text)?.voters;
    if let Some(other) = voters.into_iter().find(|voter| *voter != config.node_id()) {
        bail!(
            "The image's defaults describe a single node, but {} names node {other} as a voter. Mount this node's \
             server.properties, or set KAFKA_NODE_ID, KAFKA_PROCESS_ROLES and KAFKA_CONTROLLER_QUORUM_VOTERS.",
            path.display()
        );
    }
    Ok(())
}

/// Formats the empty directories. If no cluster ID is set or stored, the node obtains one together with the voters.
fn format(config: &NodeConfig, container: &ContainerConfig) -> anyhow::Result<()> {
    let stored = MetaProperties::read(&RealDisk, Path::new(&config.metadata_log_dir()))?;
    if stored.is_none() && config.is_controller() && config.voters().is_empty() {
        bail!(
            "A new controller needs the list of voters. Set KAFKA_CONTROLLER_QUORUM_VOTERS, as in 1@kafka:9093. For a \
             dynamic quorum, format the data directory with kafka-storage.sh before you start the container."
        );
    }
    let cluster_id = match container.choose_cluster_id(stored.map(|stored| stored.cluster_id)) {
        Some(cluster_id) => cluster_id,
        None => cluster_id::find_or_generate(config)?,
    };
    server::format_missing_directories(config, &cluster_id, None, |line| logging::print_progress(&line))?;
    Ok(())
}

/// Writes a properties file that other users cannot read, because it may contain passwords. The file is replaced by a
/// rename, which fails instead of overwriting a file that is mounted from the host.
fn save(properties: &Properties, path: &Path) -> io::Result<()> {
    let temporary = path.with_extension("tmp");
    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(true).mode(0o640);
    let written = options.open(&temporary)?.write_all(properties.to_text().as_bytes());
    let saved = written.and_then(|()| fs::rename(&temporary, path));
    if saved.is_err() {
        let _ = fs::remove_file(&temporary);
    }
    saved
}
