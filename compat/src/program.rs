//! Runs external programs with a timeout and captures their output.

use std::io::Write;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use klamm_testkit::{Output, Runner, format_storage};

use crate::external_tools::kerberos;

/// The timeout of one installation step; registries can be slow.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(600);

/// A program to run in its own process group, so that it can be killed together with its children.
#[derive(Debug)]
pub(crate) struct Program {
    command: Command,
    runner: Runner,
}

fn is_cargo_package_variable(variable: &str) -> bool {
    variable.starts_with("CARGO_MANIFEST_") || variable.starts_with("CARGO_PKG_")
}

impl Program {
    pub(crate) fn new(program: impl AsRef<Path>, arguments: &[&str]) -> Self {
        let mut command = Command::new(program.as_ref());
        command.args(arguments);
        command.env("KRB5_CONFIG", kerberos::configuration());
        // Cargo sets these variables for this process. A nested Cargo that inherited them would rebuild everything.
        for (name, _) in std::env::vars().filter(|(name, _)| is_cargo_package_variable(name)) {
            command.env_remove(name);
        }
        let runner = Runner {
            timeout: Duration::from_secs(90),
            uses_process_group: true,
        };
        Self { command, runner }
    }

    /// Appends arguments.
    pub(crate) fn arguments(mut self, arguments: &[&str]) -> Self {
        self.command.args(arguments);
        self
    }

    pub(crate) fn directory(mut self, directory: &Path) -> Self {
        self.command.current_dir(directory);
        self
    }

    pub(crate) fn variable(mut self, name: &str, value: impl AsRef<std::ffi::OsStr>) -> Self {
        self.command.env(name, value);
        self
    }

    pub(crate) fn timeout(mut self, timeout: Duration) -> Self {
        self.runner.timeout = timeout;
        self
    }

    /// Runs the program to completion and accepts any exit code. Fails if the program cannot start, or if it is killed for
    /// exceeding its timeout.
    pub(crate) fn run(mut self) -> Result<Output> {
        self.runner.run(&mut self.command)
    }

    /// Runs the program and fails unless it exits with code 0.
    pub(crate) fn run_checked(mut self) -> Result<Output> {
        self.runner.run_checked(&mut self.command)
    }

    /// Runs an installation step, which has a longer timeout and must succeed.
    pub(crate) fn run_installer(self) -> Result<()> {
        self.timeout(INSTALL_TIMEOUT).run_checked().map(drop)
    }

    /// Runs this program, which must be a `kafka-storage`, to format the log directories of a properties file.
    pub(crate) fn format_storage(mut self, cluster_id: &str, properties_path: &Path, options: &[&str]) -> Result<()> {
        format_storage(self.runner, &mut self.command, cluster_id, properties_path, options)
    }
}

/// Writes an executable file.
pub(crate) fn write_script(path: &Path, text: &str) -> Result<()> {
    use std::os::unix::fs::OpenOptionsExt;
    if let Some(parent) = path.parent() {
        std::fs::create_dir_all(parent)?;
    }
    let mut file = std::fs::OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o755)
        .open(path)
        .with_context(|| format!("write {}", path.display()))?;
    Ok(file.write_all(text.as_bytes())?)
}
