//! Runs the command lines of `klamm` on a simulated host, each as a process that can be killed.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use klamm_io::sim::{SimHost, SimRandom, Simulation};
use klamm_io::{Io, Random, time};
use klamm_tools::Terminal;
use parking_lot::Mutex;

use crate::coverage::Coverage;
use crate::link::CLIENT_PORT;
use crate::world::World;

/// A shell for the cluster of a run's context `C`.
pub(crate) struct Shell<'a, C> {
    pub(crate) context: &'a C,
    pub(crate) host: SimHost,
    pub(crate) random: SimRandom,
}

pub(crate) struct Output {
    line: String,
    pub(crate) started_ms: u64,
    /// The exit code, or `None` if the command was killed.
    pub(crate) code: Option<u8>,
    pub(crate) out: String,
    err: String,
}

impl<'a, C: AsRef<World>> Shell<'a, C> {
    pub(crate) fn new(context: &'a C, simulation: &Simulation, name: &str) -> Self {
        Self {
            context,
            host: simulation.host(name),
            random: context.as_ref().random.fork(name),
        }
    }

    /// Runs a command. During the faults, the command is often killed first and then repeated, or only killed.
    pub(crate) async fn run(&mut self, line: &str) -> Output {
        if self.context.as_ref().phase.is_liveness() {
            return self.run_for(line, LIMIT_MS).await;
        }
        while self.random.one_in(3) {
            let limit_ms = self.random.between(1, 1 << self.random.between(6, 12));
            let output = self.run_for(line, limit_ms).await;
            if self.random.one_in(3) {
                return output;
            }
        }
        self.run_for(line, LIMIT_DURING_FAULTS_MS).await
    }

    /// Runs a command with the brokers in a random order as its bootstrap servers, and kills it after `limit_ms`.
    pub(crate) async fn run_for(&mut self, line: &str, limit_ms: u64) -> Output {
        let world = self.context.as_ref();
        let mut servers: Vec<String> = world
            .swarm
            .brokers()
            .map(|broker| format!("{}:{CLIENT_PORT}", broker.host))
            .collect();
        servers.sort_by_cached_key(|_| self.random.next_u64());
        let line = format!("{line} --bootstrap-server {}", servers.join(","));
        let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        let started_ms = world.verdict.now_ms();
        let mut out = Vec::new();
        let mut err = Vec::new();
        let command = Box::pin(execute(self.host.io(), &words, &mut out, &mut err));
        let code = time::timeout(Duration::from_millis(limit_ms), command).await.ok();
        self.host.kill();
        world.counters.add(Coverage::CommandKilled, code.is_none().into());
        let [out, err] = [out, err].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        let output = Output {
            line,
            started_ms,
            code,
            out,
            err,
        };
        world.verdict.trace(|| format!("operator: {output}"));
        output
    }
}

impl Output {
    pub(crate) fn is_success(&self) -> bool {
        self.code == Some(0)
    }

    pub(crate) fn to_result(&self) -> Result<(), String> {
        self.is_success().then_some(()).ok_or_else(|| self.to_string())
    }
}

impl fmt::Display for Output {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let end = self
            .code
            .map_or("was killed".to_owned(), |code| format!("exited with {code}"));
        write!(f, "`klamm {}`, started at {} ms, {end}", self.line, self.started_ms)?;
        self.out
            .lines()
            .chain(self.err.lines())
            .try_for_each(|line| write!(f, "\n    | {line}"))
    }
}

async fn execute(io: Io, words: &[String], out: &mut Vec<u8>, err: &mut Vec<u8>) -> u8 {
    let tool = &words[0];
    let args = &words[1..];
    if tool != "remote" {
        return klamm_tools::execute(tool, args, &mut Terminal::in_memory(out, err, io)).await;
    }
    let printed = Arc::new(Mutex::new(String::new()));
    let sink = printed.clone();
    let print = Box::new(move |line: &str| sink.lock().extend([line, "\n"]));
    let result = klamm::execute_remote_command(&io, args, print).await;
    out.extend(printed.lock().bytes());
    if let Err(error) = &result {
        err.extend(format!("{error:#}").bytes());
    }
    result.is_err().into()
}

pub(crate) const LIMIT_MS: u64 = 60_000;
const LIMIT_DURING_FAULTS_MS: u64 = 10_000;
