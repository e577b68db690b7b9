//! Formats, starts, stops and kills a server of either implementation in its own directory.

use std::fs;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use klamm_testkit::{NodeProcess, Process, Runner, format_storage, ports, properties_text};

use crate::implementation::Implementation;
use crate::layout;

const FORMAT_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout for a clean shutdown. A Kafka broker with 14,000 partitions takes six seconds to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(120);

/// A Kafka or Klamm server process. Its data stays on disk until [`remove_data`] is called.
#[derive(Debug)]
pub(crate) struct Server {
    pub(crate) implementation: Implementation,
    directory: PathBuf,
    process: Option<NodeProcess>,
    /// Environment variables for the server process.
    pub(crate) variables: Vec<(&'static str, &'static str)>,
}

impl Server {
    /// Writes the properties and formats the log directory with the implementation's own tool. `name` is the directory
    /// name, and `log.dirs` is added to `properties`.
    pub(crate) fn format(implementation: Implementation, name: &str, properties: &[(&str, &str)]) -> Result<Self> {
        let directory = layout::scratch(&format!("{implementation}-{name}"));
        if directory.exists() {
            fs::remove_dir_all(&directory)?;
        }
        fs::create_dir_all(&directory)?;
        let server = Self {
            implementation,
            directory,
            process: None,
            variables: Vec::new(),
        };
        let text = format!("log.dirs={}\n", server.log_dir().display()) + &properties_text(properties.iter().copied());
        fs::write(server.properties_path(), text)?;
        server.format_log_dir(CLUSTER_ID)?;
        Ok(server)
    }

    pub(crate) fn format_log_dir(&self, cluster_id: &str) -> Result<()> {
        let mut tool = self.implementation.command("kafka.tools.StorageTool", "storage");
        format_storage(
            Runner::new(FORMAT_TIMEOUT),
            &mut tool,
            cluster_id,
            &self.properties_path(),
            &[],
        )
    }

    /// Starts the process without waiting for it to be ready.
    pub(crate) fn spawn(&mut self) -> Result<()> {
        let mut server = self.implementation.command("kafka.Kafka", "server");
        server.arg(self.properties_path()).envs(self.variables.iter().copied());
        self.process = Some(NodeProcess::spawn(self.implementation, &mut server, &self.log_path())?);
        Ok(())
    }

    pub(crate) fn process(&self) -> Result<&Process> {
        Ok(&self.process.as_ref().context("the server is not running")?.process)
    }

    /// Fails if the process is not running. After an unexpected exit, the error names the log file.
    pub(crate) fn check_alive(&mut self) -> Result<()> {
        self.process
            .as_mut()
            .context("the server is not running")?
            .check_alive()
    }

    pub(crate) fn stop(&mut self) -> Result<()> {
        self.process
            .take()
            .context("the server is not running")?
            .stop(STOP_TIMEOUT)
    }

    pub(crate) fn kill(&mut self) -> Result<()> {
        self.process.take().context("the server is not running")?.kill()
    }

    pub(crate) fn log_dir(&self) -> PathBuf {
        self.directory.join(DATA_DIRECTORY)
    }

    /// Returns the path of the file with the process's output.
    pub(crate) fn log_path(&self) -> PathBuf {
        self.directory.join("node.log")
    }

    fn properties_path(&self) -> PathBuf {
        self.directory.join("server.properties")
    }
}

/// Removes the data of all servers, which must be stopped. Their log files remain for diagnosing failures.
///
/// Do not call this function right before a measurement, because it can slow down file creation. On ext4 without a journal,
/// an inode is not reused for a minute after its deletion, and every file creation in that minute scans all the recently
/// deleted inodes.
pub(crate) fn remove_data() -> Result<()> {
    for entry in fs::read_dir(layout::scratch(""))? {
        let data = entry?.path().join(DATA_DIRECTORY);
        if data.exists() {
            fs::remove_dir_all(&data).with_context(|| format!("remove {}", data.display()))?;
        }
    }
    Ok(())
}

/// Returns a free port, a different one on each call.
pub(crate) fn free_port() -> Result<u16> {
    static NEXT_PORT: AtomicU16 = AtomicU16::new(ports::BENCH.start);
    let unused = std::iter::repeat_with(|| NEXT_PORT.fetch_add(1, Ordering::Relaxed));
    let found = ports::find_free(unused.take_while(|port| ports::BENCH.contains(port)));
    let [port] = found.with_context(|| format!("no free port in {:?}", ports::BENCH))?;
    Ok(port)
}

/// The name of the `log.dirs` directory inside a server's directory.
const DATA_DIRECTORY: &str = "logs";
/// The ID of every benchmark cluster, except for the destination of a mirror.
pub(crate) const CLUSTER_ID: &str = "tKl7mBenchSeJ0nGgH2a3Q";
