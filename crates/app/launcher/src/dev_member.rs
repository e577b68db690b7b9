//! `klamm dev --member`: a node that another `klamm dev` process supervises.
//!
//! Once it serves clients, the node writes its URLs to two files next to its properties file, because it may have chosen
//! their ports itself.

use std::os::unix::process::parent_id;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use klamm_config::NodeConfig;
use klamm_config::config_providers::Resolved;
use klamm_config_loader::{LocalSource, read_node_properties};
use klamm_io::{ProcessEnvironment, RealDisk};
use klamm_logging as logging;
use klamm_node::Node;

use crate::server;

/// Runs the node until it is stopped or its parent process exits.
pub(crate) fn run(file: &Path, supervisor: u32, to_stdout: bool) -> anyhow::Result<()> {
    // Use SIGKILL, because a graceful stop would wait for a quorum that is also exiting. The next start recovers the logs.
    klamm_io::platform::kill_on_parent_exit()?;
    anyhow::ensure!(
        parent_id() == supervisor,
        "the supervising process {supervisor} has exited"
    );
    let (config, resolved) = read_config(file)?;
    let log = Path::new(&config.metadata_log_dir()).join("klamm.log");
    logging::start_dev((!to_stdout).then_some(&log))?;
    server::log_warnings(&resolved.warnings);
    server::log_settings(&config, &resolved.provided_keys);
    let on_started = |node: &Node| {
        // The console's file is written last, because the parent process waits for it.
        for (extension, urls) in [(REGISTRY, node.registry_urls()), (CONSOLE, node.console_urls())] {
            let path = file.with_extension(extension);
            if let Err(error) = std::fs::write(&path, urls.join(" ") + "\n") {
                tracing::warn!(%error, "cannot write {}", path.display());
            }
        }
    };
    server::serve(Arc::new(config), on_started).map_err(server::explain_port_in_use)
}

pub(crate) fn read_config(file: &Path) -> anyhow::Result<(NodeConfig, Resolved)> {
    let source = LocalSource {
        disk: &RealDisk,
        environment: &ProcessEnvironment::real(),
    };
    let resolved = read_node_properties(source, file, &[])?;
    Ok((NodeConfig::from_properties(&resolved.properties, &[])?, resolved))
}

/// Removes the URLs of an earlier run, and returns the command that runs the node of a properties file.
pub(crate) fn prepare_command(file: &Path, to_stdout: bool) -> std::io::Result<Command> {
    for extension in [CONSOLE, REGISTRY] {
        let _ = std::fs::remove_file(file.with_extension(extension));
    }
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["dev", "--member"]).arg(file).stdin(Stdio::null());
    command.arg(format!("--supervisor={}", std::process::id()));
    command.args(to_stdout.then_some("--log-to-stdout"));
    Ok(command)
}

/// Returns whether the node has finished its latest start. It may have exited since.
pub(crate) fn has_started(file: &Path) -> bool {
    std::fs::read(file.with_extension(CONSOLE)).is_ok_and(|urls| urls.ends_with(b"\n"))
}

/// Returns the space-separated URLs in the file with this extension, or `None` if the node has reported none.
pub(crate) fn read_urls(file: &Path, extension: &str) -> Option<String> {
    let contents = std::fs::read_to_string(file.with_extension(extension)).ok()?;
    let urls = contents.strip_suffix('\n')?;
    (!urls.is_empty()).then(|| urls.to_owned())
}

/// The extensions of the files with the URLs.
pub(crate) const CONSOLE: &str = "console";
pub(crate) const REGISTRY: &str = "registry";
/// Without a quorum, a node waits for its controlled shutdown until it gets another signal.
pub(crate) const SIGTERM_REPEAT_INTERVAL: Duration = Duration::from_secs(3);
