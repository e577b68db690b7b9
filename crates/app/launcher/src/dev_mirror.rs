//! `klamm dev --mirror`: creates a mirror named `dev` once the nodes are serving.
//!
//! It runs `klamm mirror create` as a child process, so that the checks and messages are those of the command. Client
//! properties are copied to `dev.properties` in the data directory, where the nodes also find them after a restart.

use std::fs::OpenOptions;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, bail};
use klamm_config::{Properties, keys};
use klamm_io::time;

#[derive(clap::Args, Clone, Debug)]
pub(crate) struct MirrorOptions {
    /// Keep a read-only copy of the topics of this Kafka cluster, with the same offsets
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_servers)]
    mirror: Option<String>,
    /// Mirror only the topics that match this regular expression
    #[arg(long, value_name = "REGEX", requires = "mirror")]
    mirror_topics: Option<String>,
    /// Mirror only the records since this time, such as 2026-01-31T12:00:00Z, or of this age, such as 2h
    #[arg(long, value_name = "TIME", requires = "mirror")]
    mirror_from: Option<String>,
    /// The client properties for the mirrored cluster; they are copied to the data directory
    #[arg(long, value_name = "FILE", requires = "mirror")]
    mirror_config: Option<PathBuf>,
}

/// The mirror of a development cluster. It has no `Debug` implementation, because it holds credentials.
pub(crate) struct DevMirror {
    options: MirrorOptions,
    data_dir: PathBuf,
    /// The contents of the source's file, or `None` without `--mirror-config`.
    source_properties: Option<Vec<u8>>,
}

/// A child process that is killed when it is dropped, so that it does not outlive the nodes.
struct ToolProcess(Child);

impl DevMirror {
    pub(crate) fn new(options: &MirrorOptions, data_dir: &Path) -> anyhow::Result<Self> {
        let mut source_properties = None;
        if let (Some(servers), Some(file)) = (&options.mirror, &options.mirror_config) {
            let bytes = std::fs::read(file).with_context(|| format!("cannot read {}", file.display()))?;
            let text = replace_servers(&bytes, servers).with_context(|| format!("cannot parse {}", file.display()))?;
            source_properties = Some(text.into_bytes());
        }
        Ok(Self {
            options: options.clone(),
            data_dir: std::path::absolute(data_dir).unwrap_or_else(|_| data_dir.to_owned()),
            source_properties,
        })
    }

    /// Adds the directory of the source's file to a node's properties, if this run or an earlier one writes that file.
    pub(crate) fn configure(&self, mut properties: Properties) -> Properties {
        if self.source_properties.is_some() || self.source_file().is_file() {
            properties.set(
                keys::KLAMM_MIRROR_SOURCES_DIR.name(),
                self.data_dir.display().to_string(),
            );
        }
        properties
    }

    /// Writes the source's file, readable only by its owner. The data directory must exist.
    pub(crate) fn write_source_file(&self) -> anyhow::Result<()> {
        let Some(bytes) = &self.source_properties else {
            return Ok(());
        };
        let path = self.source_file();
        let file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(&path);
        file.and_then(|mut file| file.write_all(bytes))
            .with_context(|| format!("cannot write {}", path.display()))
    }

    /// Creates the mirror on the cluster at `servers`. If an earlier run has created it, a failure is only a warning, so
    /// that the copy stays readable without its source.
    pub(crate) async fn create(&self, servers: &str) -> anyhow::Result<()> {
        let Some(source) = &self.options.mirror else {
            return Ok(());
        };
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["mirror", "create", NAME, "--bootstrap-server", servers]);
        if self.source_properties.is_some() {
            command.arg("--source-config").arg(self.source_file());
        } else {
            command.arg(format!("--source={source}"));
        }
        command.args(
            self.options
                .mirror_topics
                .iter()
                .map(|pattern| format!("--topics={pattern}")),
        );
        command.args(self.options.mirror_from.iter().map(|time| format!("--from={time}")));
        // Flush, so that the banner precedes the command's output.
        klamm_logging::flush();
        let mut process = ToolProcess(
            command
                .stdin(Stdio::null())
                .spawn()
                .context("cannot run klamm mirror create")?,
        );
        let status = loop {
            match process.0.try_wait()? {
                Some(status) => break status,
                None => time::sleep(POLL_INTERVAL).await,
            }
        };
        let marker = self.data_dir.join(CREATED_MARKER);
        if status.success() {
            return std::fs::write(&marker, "").with_context(|| format!("cannot write {}", marker.display()));
        }
        if !marker.exists() {
            bail!("cannot mirror {source}");
        }
        eprintln!("The mirror keeps its earlier settings and data. For a new copy, use another --data-dir.");
        Ok(())
    }

    fn source_file(&self) -> PathBuf {
        self.data_dir.join(NAME).with_extension("properties")
    }
}

impl Drop for ToolProcess {
    fn drop(&mut self) {
        // An error means that the process has already exited.
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// Returns the text of a client properties file with `servers` as its `bootstrap.servers`.
fn replace_servers(file: &[u8], servers: &str) -> anyhow::Result<String> {
    let mut properties = Properties::parse_client_file(file)?;
    properties.set("bootstrap.servers", servers);
    Ok(properties.to_text())
}

fn parse_servers(text: &str) -> Result<String, &'static str> {
    let is_valid = |server: &str| {
        server
            .rsplit_once(':')
            .is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok())
    };
    text.split(',')
        .all(is_valid)
        .then(|| text.to_owned())
        .ok_or("expected HOST:PORT")
}

const NAME: &str = "dev";
/// The file that records that the mirror was created.
const CREATED_MARKER: &str = ".klamm_mirror_created";
const POLL_INTERVAL: Duration = Duration::from_millis(20);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_is_replaced_in_every_encoding() {
        let text = "\u{feff}bootstrap.servers=old:1\r\nclient.id=é";
        let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for file in [text.as_bytes(), utf16.as_slice()] {
            assert_eq!(
                replace_servers(file, "new:2").unwrap(),
                "bootstrap.servers=new:2\nclient.id=\\u00E9\n"
            );
        }
    }
}
