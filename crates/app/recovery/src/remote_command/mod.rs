//! `klamm remote`: verifies a bucket, deletes its orphaned objects, and restores topics from it.

mod audit;
mod restore;
mod restore_report;
mod restore_selection;

use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, anyhow};
use klamm_client::Client;
use klamm_config::{Environment, NodeConfig, Properties, keys};
use klamm_config_loader::{LocalSource, read_node_properties, resolve_node_properties};
use klamm_io::{Io, LocalBoxFuture, block_on};
use klamm_node::parse_override;
use klamm_remote::{SegmentStorage, StorageSettings};
use klamm_tools::{ClusterProbe, ConnectionArgs};

#[derive(Debug, clap::Parser)]
#[command(no_binary_name = true)]
struct Arguments {
    #[command(subcommand)]
    command: RemoteCommand,
}

#[derive(Debug, clap::Subcommand)]
pub enum RemoteCommand {
    /// Compare the remote log metadata with the bucket; exits with 1 if records are missing or corrupt, or if that is unknown
    Verify(audit::VerifyOptions),
    /// List or delete the objects that are certainly unused
    Gc(audit::GcOptions),
    /// Recreate topics from the segments in a bucket
    Restore(restore::RestoreCommand),
}

/// The options that select the cluster and its bucket.
#[derive(Debug, clap::Args)]
struct Connection {
    /// A broker's properties file, or a file with only its tiered storage settings. Without one, the settings come from the
    /// KAFKA_* environment variables
    #[arg(value_name = "FILE.properties")]
    file: Option<PathBuf>,
    /// Override a property from the file
    #[arg(long = "override", value_name = "KEY=VALUE", value_parser = parse_override)]
    overrides: Vec<(String, String)>,
    /// The cluster's bucket; short for --override klamm.remote.storage.url=URL
    #[arg(long, value_name = "URL")]
    url: Option<String>,
    #[command(flatten)]
    cluster: ConnectionArgs,
}

struct Session {
    client: Client,
    config: NodeConfig,
    /// The cluster's bucket.
    storage: Arc<SegmentStorage>,
    output: Output,
}

/// The receiver of the lines of standard output.
type Output = Box<dyn Fn(&str) + Send + Sync>;

pub fn run(command: &RemoteCommand) -> anyhow::Result<()> {
    let io = Io::real(1)?;
    // Ignore a write error, so that a closed pipe does not interrupt a deletion or a restore.
    let output = |line: &str| drop(writeln!(std::io::stdout(), "{line}"));
    block_on(dispatch(&io, command, Box::new(output)))?
}

/// Runs `klamm remote` with the arguments after `remote`, and passes each line of standard output to `print`.
pub fn execute<'a>(io: &'a Io, args: &'a [String], print: Output) -> LocalBoxFuture<'a, anyhow::Result<()>> {
    Box::pin(async move {
        let arguments = <Arguments as clap::Parser>::try_parse_from(args)?;
        dispatch(io, &arguments.command, print).await
    })
}

async fn dispatch(io: &Io, command: &RemoteCommand, output: Output) -> anyhow::Result<()> {
    let connection = match command {
        RemoteCommand::Verify(options) => &options.connection,
        RemoteCommand::Gc(options) => &options.connection,
        RemoteCommand::Restore(options) => &options.connection,
    };
    let session = Session::open(io, connection, output).await?;
    match command {
        RemoteCommand::Verify(options) => audit::verify(&session, options).await,
        RemoteCommand::Gc(options) => audit::collect(&session, options).await,
        RemoteCommand::Restore(options) => restore::run(&session, options).await,
    }
}

impl Session {
    async fn open(io: &Io, connection: &Connection, output: Output) -> anyhow::Result<Self> {
        let url = connection
            .url
            .iter()
            .map(|url| (keys::KLAMM_REMOTE_STORAGE_URL.name().to_owned(), url.clone()));
        let overrides: Vec<_> = connection.overrides.iter().cloned().chain(url).collect();
        let config = read_config(io, connection.file.as_deref(), &overrides)?;
        let settings = StorageSettings::of_node(&config)?;
        let settings = settings.context("No bucket is configured. Pass a broker's properties file, or --url.")?;
        let cluster = ClusterProbe::new(io, &connection.cluster).map_err(|reason| anyhow!(reason))?;
        if connection.cluster.bootstrap_server.is_none() {
            // A closed standard error does not stop the command.
            let _ = writeln!(std::io::stderr(), "Cluster: {}", cluster.name);
        }
        Ok(Self {
            client: cluster.client(),
            storage: open_bucket(io, settings).await?,
            config,
            output,
        })
    }

    /// Returns the brokers' bucket if it is known to differ from this session's.
    async fn other_cluster_url(&self) -> anyhow::Result<Option<String>> {
        let Some(url) = klamm_remote::tools::cluster_url(&self.client).await? else {
            return Ok(None);
        };
        let own = self.storage.settings().describe();
        let disk = &self.client.io().disk;
        let is_other = match url.strip_prefix("file://").zip(own.strip_prefix("file://")) {
            // A machine without the brokers' path may have mounted their directory elsewhere.
            Some((used, given)) => {
                let used = disk.canonical(Path::new(used));
                let given = disk.canonical(Path::new(given))?;
                used.is_ok_and(|used| used != given)
            }
            None => StorageSettings::new(&self.config, Some(&url))
                .ok()
                .is_none_or(|used| used.describe() != own),
        };
        Ok(is_other.then_some(url))
    }

    /// Prints a line. Control characters are replaced, because a terminal would interpret them in the keys of a bucket.
    fn print(&self, line: &str) {
        (self.output)(&line.replace(char::is_control, " "));
    }
}

async fn open_bucket(io: &Io, settings: StorageSettings) -> anyhow::Result<Arc<SegmentStorage>> {
    let name = settings.describe();
    let storage = SegmentStorage::new(io, settings)?;
    storage.probe().await.with_context(|| format!("Cannot access {name}"))?;
    Ok(Arc::new(storage.with_persistent_retries()))
}

fn read_config(io: &Io, file: Option<&Path>, overrides: &[(String, String)]) -> anyhow::Result<NodeConfig> {
    let source = LocalSource::new(io);
    let resolved = match file {
        Some(file) => read_node_properties(source, file, overrides)?,
        None => {
            let variables = source
                .environment
                .variables()
                .map(|(name, value)| (name.to_owned(), value.to_owned()));
            resolve_node_properties(
                source,
                Environment::from_variables(variables, &source)?.properties,
                overrides,
            )?
        }
    };
    Ok(NodeConfig::from_properties(&with_identity(resolved.properties), &[])?)
}

/// Completes a file that has only tiered storage settings, so that it passes the validation of a broker's configuration.
fn with_identity(mut properties: Properties) -> Properties {
    if properties.get(keys::PROCESS_ROLES.name()).is_none() {
        properties.set(keys::PROCESS_ROLES.name(), "broker");
        properties.set(keys::NODE_ID.name(), "0");
        properties.set(keys::CONTROLLER_LISTENER_NAMES.name(), "CONTROLLER");
        properties.set(keys::CONTROLLER_QUORUM_BOOTSTRAP_SERVERS.name(), "localhost:9093");
    }
    properties
}

fn plural(count: impl TryInto<u64>, noun: &str) -> String {
    let count = count.try_into().unwrap_or(u64::MAX);
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
