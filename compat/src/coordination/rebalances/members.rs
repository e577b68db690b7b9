//! Controls the members that a client program runs, and tracks the owners of their partitions.
//!
//! The program reads the commands `join N [REQUEST_TIMEOUT_MS]`, `commit N` and `leave N`, where N numbers a member. It prints
//! `assigned N PARTITION`, `revoked N PARTITION` and `lost N PARTITION` from its rebalance callbacks, and `committed N` or
//! `closed N` when a command has finished. A share consumer or Streams instance prints `consumed N` for its first record.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use klamm_testkit::Process;

use crate::external_tools;

/// A running client program. It is killed on drop.
pub(super) struct Members {
    process: Process,
    lines: Receiver<String>,
    owners: BTreeMap<usize, usize>,
    /// The printed lines that are not about a partition, until a caller waits for them.
    events: BTreeSet<String>,
    /// The number of partitions that members have revoked.
    pub(super) revocations: usize,
}

impl Members {
    pub(super) fn start(program: &str, arguments: &[&str]) -> Result<Self> {
        let mut command = Command::new(external_tools::commands().join(program));
        let mut process = Process::spawn(command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()))?;
        let output = BufReader::new(process.stdout.take().context("stdout")?);
        let (sender, lines) = mpsc::channel();
        thread::spawn(move || {
            output
                .lines()
                .map_while(Result::ok)
                .try_for_each(|line| sender.send(line))
        });
        Ok(Self {
            process,
            lines,
            owners: BTreeMap::new(),
            events: BTreeSet::new(),
            revocations: 0,
        })
    }

    /// Sends a command, and returns the time just before it was sent.
    pub(super) fn send(&mut self, command: &str) -> Result<Instant> {
        let now = Instant::now();
        writeln!(self.process.stdin.as_mut().context("stdin")?, "{command}")?;
        Ok(now)
    }

    pub(super) fn await_event(&mut self, event: &str) -> Result<()> {
        ensure!(
            self.read_until(TIMEOUT, |members| members.events.remove(event))?,
            "the client did not print `{event}`"
        );
        Ok(())
    }

    /// Waits until all partitions are spread evenly over `size` members.
    pub(super) fn await_balance(&mut self, size: usize) -> Result<()> {
        let is_balanced = self.read_until(TIMEOUT, |members| members.is_balanced(size))?;
        ensure!(
            is_balanced,
            "the group of {size} is not balanced; owners by partition: {:?}",
            self.owners
        );
        Ok(())
    }

    pub(super) fn observe(&mut self, duration: Duration) -> Result<()> {
        self.read_until(duration, |_| false).map(drop)
    }

    fn is_balanced(&self, size: usize) -> bool {
        let mut counts = BTreeMap::<usize, usize>::new();
        for owner in self.owners.values() {
            *counts.entry(*owner).or_default() += 1;
        }
        let share = PARTITIONS / size..=PARTITIONS.div_ceil(size);
        self.owners.len() == PARTITIONS && counts.len() == size && counts.values().all(|count| share.contains(count))
    }

    /// Applies the program's output, and returns whether `condition` held before the timeout.
    fn read_until(&mut self, timeout: Duration, condition: impl Fn(&mut Self) -> bool) -> Result<bool> {
        let start = Instant::now();
        while !condition(self) {
            match self.lines.recv_timeout(timeout.saturating_sub(start.elapsed())) {
                Ok(line) => self.apply(&line)?,
                Err(RecvTimeoutError::Timeout) => return Ok(false),
                Err(RecvTimeoutError::Disconnected) => bail!("the client exited unexpectedly"),
            }
        }
        Ok(true)
    }

    fn apply(&mut self, line: &str) -> Result<()> {
        match line.split(' ').collect::<Vec<_>>()[..] {
            ["assigned", member, partition] => {
                if let Some(owner) = self.owners.insert(partition.parse()?, member.parse()?) {
                    bail!("member {member} received partition {partition}, which member {owner} owns");
                }
            }
            ["revoked", _, partition] => {
                self.owners.remove(&partition.parse::<usize>()?);
                self.revocations += 1;
            }
            ["lost", member, _] => bail!("member {member} was fenced"),
            _ => drop(self.events.insert(line.to_owned())),
        }
        Ok(())
    }
}

pub(super) const PARTITIONS: usize = 60;
const TIMEOUT: Duration = Duration::from_secs(60);
