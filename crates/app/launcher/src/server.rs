//! `klamm server`: runs a node from a properties file, or from environment variables as Kafka's container images do.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{anyhow, bail};
use klamm_config::config_providers::Resolved;
use klamm_config::{ConfigErrors, Environment, NodeConfig, ThreadCounts, non_default_settings};
use klamm_config_loader::{LocalSource, read_node_properties, resolve_node_properties};
use klamm_io::{Io, ProcessEnvironment, RealDisk, ServiceState, block_on, raise_open_files_limit};
use klamm_logging as logging;
use klamm_node::{Node, NodeOptions, parse_override, port_in_use, run_disk_step};
use klamm_quorum::{FormatError, FormatOptions, FormatStep, format_with_progress};
use tokio::signal::unix::{SignalKind, signal};

use crate::cluster_id;
use crate::stop_signals::StopSignals;

pub fn run(file: Option<&Path>, overrides: &[String]) -> anyhow::Result<()> {
    let overrides = overrides
        .iter()
        .map(|pair| parse_override(pair))
        .collect::<anyhow::Result<Vec<_>>>()?;
    let source = LocalSource {
        disk: &RealDisk,
        environment: &ProcessEnvironment::real(),
    };
    logging::start_server(source, file);
    check_jvm_options(source)?;
    let config = match file {
        Some(file) => node_config(&read_node_properties(source, file, &overrides)?)?,
        None => config_from_environment(source, &overrides)?,
    };
    serve(Arc::new(config), |_| {}).map_err(explain_port_in_use)
}

/// Rejects the JVM options that are unsafe to ignore, and warns about the other options that have no effect.
pub(crate) fn check_jvm_options(source: LocalSource<'_>) -> Result<(), ConfigErrors> {
    let jvm_options = source.unsupported_jvm_options();
    if !jvm_options.errors.is_empty() {
        return Err(ConfigErrors(jvm_options.errors));
    }
    log_warnings(jvm_options.warning.as_slice());
    Ok(())
}

/// Replaces the common "address in use" error with a message that has no OS error number.
pub(crate) fn explain_port_in_use(error: anyhow::Error) -> anyhow::Error {
    match port_in_use(&error) {
        Some(port) => {
            anyhow!("Socket server failed to bind to port {port}: Address already in use by another program.")
        }
        None => error,
    }
}

fn node_config(resolved: &Resolved) -> anyhow::Result<NodeConfig> {
    log_warnings(&resolved.warnings);
    let config = NodeConfig::from_properties(&resolved.properties, &[])?;
    log_settings(&config, &resolved.provided_keys);
    Ok(config)
}

/// Logs the settings that differ from their defaults. The values of secrets and of `provided_keys` are hidden.
pub(crate) fn log_settings(config: &NodeConfig, provided_keys: &[String]) {
    for setting in non_default_settings(config, provided_keys) {
        tracing::info!(target: "kafka.server.KafkaConfig", "Non-default setting: {setting}");
    }
}

pub(crate) fn log_warnings(warnings: &[String]) {
    for warning in warnings {
        tracing::warn!(target: "kafka.server.KafkaConfig", "{warning}");
    }
}

/// Runs a node until a signal or a fatal error. Calls `on_started` once the node is serving.
pub(crate) fn serve(config: Arc<NodeConfig>, on_started: impl FnOnce(&Node)) -> anyhow::Result<()> {
    serve_with_setup(config, |node| {
        on_started(node);
        Box::pin(async { Ok(()) })
    })
}

/// Work that runs while a node is serving. Its failure shuts the node down.
pub(crate) type Setup = std::pin::Pin<Box<dyn Future<Output = anyhow::Result<()>>>>;

/// Like [`serve`], and runs the work that `on_started` returns.
pub(crate) fn serve_with_setup(config: Arc<NodeConfig>, on_started: impl FnOnce(&Node) -> Setup) -> anyhow::Result<()> {
    // Connections and open logs share the file descriptor limit.
    if let Err(e) = raise_open_files_limit() {
        tracing::warn!(error = %e, "cannot raise the file descriptor limit");
    }
    let io = Io::real(ThreadCounts::disk(&config))?;
    let job_io = io.clone();
    let job_config = config.clone();
    let check = move || reject_unfinished_upgrade(&job_io, &job_config);
    block_on(run_disk_step(&io, &config.metadata_log_dir(), check))??;
    log_warnings(config.warnings());
    log_thread_counts(&config, io.cpu_count);
    io.warn_if_cores_are_limited();
    if let Some(bytes) = io.memory_limit {
        tracing::info!(bytes, "sizing the default buffers for the cgroup's memory limit");
    }
    block_on(async {
        let mut signals = StopSignals::listen()?;
        // Handle SIGXFSZ so that exceeding the file size limit fails the write instead of killing the process, as in a JVM.
        let _file_size_exceeded = signal(FILE_SIZE_EXCEEDED)?;
        logging::register_metrics(&io.metrics);
        let node_id = config.node_id();
        let starting = tokio::select! {
            biased;
            node = Node::start(io.clone(), NodeOptions::new(config)) => Some(node?),
            () = signals.recv() => None,
        };
        let Some(node) = starting else {
            // The node is stopped during startup, so logs that are already open are not closed cleanly. The next start
            // recovers them as it would after a crash.
            io.tasks.shutdown(EARLY_STOP_TIMEOUT).await;
            tracing::info!(target: "kafka.server.KafkaRaftServer", "[KafkaRaftServer nodeId={node_id}] stopped during startup");
            return Ok(());
        };
        tracing::info!(target: "kafka.server.KafkaRaftServer", "[KafkaRaftServer nodeId={node_id}] Kafka Server started");
        logging::mark_started();
        notify_service_manager(&io, ServiceState::Ready);
        let setup = on_started(&node);
        let outcome = tokio::select! {
            biased;
            // The failed task's state cannot be trusted, so exit as in a crash and recover at the next start.
            fatal = node.failed() => bail!("{} failed: {}", fatal.kind.name(), fatal.reason),
            () = signals.recv() => Ok(()),
            Err(error) = setup => Err(error),
        };
        notify_service_manager(&io, ServiceState::Stopping);
        leave_cluster(&node, &io, &mut signals).await;
        node.close().await;
        tracing::info!(target: "kafka.server.KafkaRaftServer", "[KafkaRaftServer nodeId={node_id}] Kafka Server stopped");
        outcome
    })?
}

/// Rejects a controller on which ZooKeeper-mode brokers may still depend, even if its properties no longer enable the migration.
/// Also rejects a cluster from before Kafka 3.3, which the controller would irreversibly bootstrap at the latest level.
fn reject_unfinished_upgrade(io: &Io, config: &NodeConfig) -> anyhow::Result<()> {
    if !config.is_controller() {
        return Ok(());
    }
    let directory = config.metadata_log_dir();
    let Some(settings) = klamm_quorum::StoredSettings::read_if_from_kafka_3(&io.disk, Path::new(&directory)) else {
        return Ok(());
    };
    if settings.is_below_minimum_version() {
        bail!(
            "The metadata log in {directory} has a metadata.version below 3.3-IV3, which is not supported. Run Kafka 3.3 to \
             3.9, and raise the level with kafka-features.sh upgrade."
        );
    }
    if settings.is_migrating {
        bail!(
            "The metadata log in {directory} shows that the migration from ZooKeeper is not finalized. Finalize it with \
             Kafka 3.9: move every broker to KRaft, then restart the controllers without zookeeper.metadata.migration.enable."
        );
    }
    Ok(())
}

fn log_thread_counts(config: &NodeConfig, cores: usize) {
    let ThreadCounts {
        network,
        tls_handshake,
        coordinator,
        ..
    } = ThreadCounts::new(config, cores);
    let disk = ThreadCounts::disk(config);
    tracing::info!(
        cores,
        network,
        tls_handshake,
        coordinator,
        disk,
        "sizing the thread pools"
    );
    if network < cores {
        tracing::warn!(
            "num.network.threads and num.io.threads limit this node to {network} network threads; remove these settings to use \
             all {cores} cores"
        );
    }
}

fn notify_service_manager(io: &Io, state: ServiceState) {
    if let Err(error) = state.notify(&io.environment) {
        tracing::warn!(%error, "cannot notify the service manager through NOTIFY_SOCKET");
    }
}

/// Waits for the node to leave the cluster, unless another signal arrives first.
async fn leave_cluster(node: &Node, io: &Io, signals: &mut StopSignals) {
    let requested_at = io.clock.monotonic();
    let second_signal = async {
        loop {
            signals.recv().await;
            if io.clock.monotonic().since(requested_at) >= DUPLICATE_SIGNAL_WINDOW {
                return;
            }
        }
    };
    tokio::select! {
        biased;
        () = node.leave() => {}
        () = second_signal => tracing::warn!(
            target: "kafka.server.KafkaRaftServer",
            "received a second signal; stopping without a controlled shutdown"
        ),
    }
}

/// Configures a node from `KAFKA_*` variables and formats empty directories, as Kafka's container images do.
fn config_from_environment(source: LocalSource<'_>, overrides: &[(String, String)]) -> anyhow::Result<NodeConfig> {
    let variables = source
        .environment
        .variables()
        .map(|(name, value)| (name.to_owned(), value.to_owned()));
    let environment = Environment::from_variables(variables, &source)?;
    log_warnings(&environment.warnings);
    if environment.properties.iter().next().is_none() {
        bail!(
            "USAGE: klamm server FILE.properties [--override property=value]*\n\
             Without a file the configuration comes from KAFKA_* variables, and there are none. \
             `klamm dev` needs neither."
        );
    }
    let config = node_config(&resolve_node_properties(source, environment.properties, overrides)?)?;
    let cluster_id = match environment.cluster_id {
        Some(cluster_id) => cluster_id,
        None => cluster_id::find_or_generate(&config)?,
    };
    format_missing_directories(&config, &cluster_id, None, |line| logging::print_progress(&line))?;
    Ok(config)
}

/// Formats the directories that are not formatted yet.
pub(crate) fn format_missing_directories(
    config: &NodeConfig,
    cluster_id: &str,
    initial_voters: Option<klamm_raft::VoterSet>,
    mut report: impl FnMut(String),
) -> Result<(), FormatError> {
    let io = Io::real(1).map_err(|e| FormatError::Write(e.into()))?;
    let options = FormatOptions {
        has_dynamic_quorum: initial_voters.is_some(),
        initial_voters,
        ..FormatOptions::for_node(config, cluster_id)
    };
    format_with_progress(&io, &options, &mut |step| {
        if let FormatStep::Directory {
            directory, done, total, ..
        } = step
        {
            let kind = directory.kind.description();
            let path = directory.path.display();
            report(format!("Formatting {kind} {path} ({}/{total})", done + 1));
        }
    })?;
    Ok(())
}

/// The stop timeout during startup. It can be short, because no client has been served yet.
const EARLY_STOP_TIMEOUT: Duration = Duration::from_secs(1);
/// Signals within this interval count as one, because a shell and an init process may each forward the same signal.
const DUPLICATE_SIGNAL_WINDOW: Duration = Duration::from_secs(1);
/// The number of SIGXFSZ on Linux and macOS.
const FILE_SIZE_EXCEEDED: SignalKind = SignalKind::from_raw(25);

#[cfg(test)]
mod tests {
    use klamm_config::Properties;

    use super::*;

    #[test]
    fn a_separate_metadata_directory_is_formatted() {
        let root = tempfile::tempdir().unwrap();
        let text = format!(
            "process.roles=broker,controller\nnode.id=1\ncontroller.quorum.voters=1@n1:9093\n\
             listeners=PLAINTEXT://n1:9092,CONTROLLER://n1:9093\ncontroller.listener.names=CONTROLLER\n\
             log.dirs={0}/data\nmetadata.log.dir={0}/metadata",
            root.path().display()
        );
        let config = NodeConfig::from_properties(&Properties::parse_text(&text).unwrap(), &[]).unwrap();
        format_missing_directories(&config, "MkU3OEVBNTcwNTJENDM2Qg", None, drop).unwrap();
        for directory in ["data", "metadata"] {
            assert!(root.path().join(directory).join("meta.properties").exists());
        }
    }
}
