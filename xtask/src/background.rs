//! Runs a CPU-bound program at the lowest priority, so that it uses the CPU only while tests are waiting for timers and
//! processes.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};

use anyhow::{Context, Result, ensure};

use crate::{command, target};

/// A running program whose output goes to a log file. Dropping the value kills the program.
pub(crate) struct Background {
    child: Child,
    line: String,
    log: PathBuf,
}

impl Background {
    /// Returns a command that runs `program` at the lowest priority.
    pub(crate) fn command(program: impl AsRef<OsStr>) -> Command {
        let mut command = command::new("nice");
        command.args(["-n", "19"]).arg(program);
        command
    }

    /// Starts a command with its output in `target/xtask/NAME.log`.
    pub(crate) fn start(name: &str, command: &mut Command) -> Result<Self> {
        let directory = target().join("xtask");
        fs::create_dir_all(&directory)?;
        let log = directory.join(format!("{name}.log"));
        let file = File::create(&log).with_context(|| format!("cannot create {}", log.display()))?;
        let line = command::line(command);
        eprintln!("$ {line} &");
        let child = command
            .stdin(Stdio::null())
            .stdout(file.try_clone()?)
            .stderr(file)
            .spawn()
            .with_context(|| format!("cannot start `{line}`"))?;
        Ok(Self { child, line, log })
    }

    /// Waits for the program and returns its exit status and output.
    pub(crate) fn wait(&mut self) -> Result<(ExitStatus, String)> {
        let status = self.child.wait()?;
        Ok((status, String::from_utf8_lossy(&fs::read(&self.log)?).into_owned()))
    }

    /// Waits for the program and prints its output; an exit code other than 0 is an error.
    pub(crate) fn finish(mut self) -> Result<()> {
        let (status, output) = self.wait()?;
        eprint!("{output}");
        ensure!(status.success(), "`{}` failed ({status})", self.line);
        Ok(())
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        // Errors are ignored, because killing and waiting are harmless if the program has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
