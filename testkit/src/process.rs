//! Wraps a child process that is killed on drop. The wrapper sends signals, waits with a timeout, and reads resource usage
//! from `/proc`.

use std::fs;
use std::ops::{Deref, DerefMut};
use std::process::{Child, Command, ExitStatus};
use std::time::Duration;

use anyhow::{Context, Result};
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, kill_process_group, waitid};

use crate::runner::command_line;
use crate::waiting::retry_with_backoff;

/// The polling interval while waiting for an exit. It is also the resolution of the benchmark's shutdown times.
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// A [`Child`] that is killed on drop, so that a failing test leaves no process running.
#[derive(Debug)]
pub struct Process(Child);

impl Process {
    pub fn spawn(command: &mut Command) -> Result<Self> {
        let child = command.spawn();
        Ok(Self(child.with_context(|| {
            format!("cannot start `{}`", command_line(command))
        })?))
    }

    /// Waits for the exit. Returns `None` if the process is still running after `timeout`.
    pub fn wait_timeout(&mut self, timeout: Duration) -> Result<Option<ExitStatus>> {
        let exit = retry_with_backoff(timeout, EXIT_POLL_INTERVAL, || self.0.try_wait().transpose().ok_or(()));
        Ok(exit.ok().transpose()?)
    }

    /// Sends SIGKILL and waits for the exit.
    pub fn kill_and_wait(&mut self) -> Result<()> {
        self.0.kill()?;
        self.0.wait()?;
        Ok(())
    }

    /// Returns the total CPU time of all threads, in seconds.
    pub fn cpu_seconds(&self) -> Result<f64> {
        let ticks = parse_cpu_ticks(&self.read_proc("stat")?).context("/proc/PID/stat has no CPU times")?;
        Ok(ticks as f64 / rustix::param::clock_ticks_per_second() as f64)
    }

    /// Returns a size from `/proc/PID/status`: `VmRSS` is the current resident memory and `VmHWM` is its peak.
    pub fn memory_kib(&self, field: &str) -> Result<i64> {
        Ok(parse_field(&self.read_proc("status")?, field)? as i64)
    }

    /// Returns the current resident memory, in MiB.
    pub fn resident_mib(&self) -> Result<f64> {
        Ok(self.memory_kib("VmRSS")? as f64 / 1024.0)
    }

    /// Returns the peak resident memory, in MiB.
    pub fn peak_resident_mib(&self) -> Result<f64> {
        Ok(self.memory_kib("VmHWM")? as f64 / 1024.0)
    }

    /// Returns the amount read from disk, excluding page cache hits, in MiB.
    pub fn disk_read_mib(&self) -> Result<f64> {
        Ok(parse_field(&self.read_proc("io")?, "read_bytes")? / f64::from(1 << 20))
    }

    fn read_proc(&self, file: &str) -> Result<String> {
        Ok(fs::read_to_string(format!("/proc/{}/{file}", self.0.id()))?)
    }
}

impl Deref for Process {
    type Target = Child;

    fn deref(&self) -> &Child {
        &self.0
    }
}

impl DerefMut for Process {
    fn deref_mut(&mut self) -> &mut Child {
        &mut self.0
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Ignore errors: the process may have exited already, and `drop` has no way to report any other error.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Signals a child. After SIGSTOP, waits until all its threads have stopped, because they keep running until one of them
/// handles the signal.
pub fn send_signal(child: &Child, signal: Signal) -> Result<()> {
    let pid = Pid::from_child(child);
    kill_process(pid, signal).with_context(|| format!("send signal {}", signal.as_raw()))?;
    if signal == Signal::STOP {
        let options = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        waitid(WaitId::Pid(pid), options).context("wait for the process to stop")?;
    }
    Ok(())
}

/// Signals a child and its descendants, as a terminal does. The child must have been started in its own process group.
pub fn send_signal_to_group(child: &Child, signal: Signal) -> Result<()> {
    kill_process_group(Pid::from_child(child), signal).with_context(|| format!("send signal {}", signal.as_raw()))
}

/// Returns the sum of user and system time from fields 14 and 15 of `/proc/PID/stat`. Field 2, the program name in
/// parentheses, may contain spaces.
fn parse_cpu_ticks(stat: &str) -> Option<u64> {
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace().skip(11);
    let user: u64 = fields.next()?.parse().ok()?;
    let system: u64 = fields.next()?.parse().ok()?;
    Some(user + system)
}

/// Parses the number in a line such as `NAME: 12 kB`.
fn parse_field(text: &str, name: &str) -> Result<f64> {
    let value = text
        .lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
        .and_then(|rest| rest.split_whitespace().next())
        .with_context(|| format!("no field {name}"))?;
    Ok(value.parse()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proc_fields_are_matched_by_their_whole_name() {
        let text = "VmHWM:\t    2048 kB\nVmRSSx: 9 kB\nVmRSS:\t    1024 kB\nread_bytes: 7\n";
        for (name, expected) in [("VmHWM", 2048.0), ("VmRSS", 1024.0), ("read_bytes", 7.0)] {
            assert_eq!(parse_field(text, name).unwrap(), expected, "{name}");
        }
        assert!(parse_field(text, "VmSwap").is_err());
    }

    #[test]
    fn cpu_time_is_parsed_after_any_program_name() {
        let stat = "7 (a (b) c) S 1 7 7 0 -1 4194560 100 0 0 0 250 50 0 0 20 0 4 0 100";
        assert_eq!(parse_cpu_ticks(stat), Some(300));
        assert_eq!(parse_cpu_ticks("7 (x"), None);
    }
}
