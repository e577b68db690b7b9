//! A Klamm node whose output a test reads from a pipe, in order to wait for log lines without polling.
//!
//! The methods are for `#[test]` functions, so they panic instead of returning errors.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::Duration;

use rustix::process::Signal;

use crate::process::{Process, send_signal};

/// A running node. It is killed on drop.
#[derive(Debug)]
pub struct PipedNode {
    pub process: Process,
    /// The node's output up to the log line that was awaited at startup.
    pub startup_log: String,
    /// The unread lines. A thread drains the pipe, because the node would otherwise drop lines.
    lines: Mutex<Receiver<String>>,
}

/// The result of stopping a [`PipedNode`].
#[derive(Debug)]
pub struct NodeExit {
    /// The node's remaining output, which the test had not read before the node stopped.
    pub log: String,
    /// `None` if a signal terminated the node.
    pub code: Option<i32>,
}

impl PipedNode {
    /// Starts a node that has the broker role, and waits until the broker serves requests.
    pub fn start(command: &mut Command) -> Self {
        let node = Self::start_any_role(command);
        let log = &node.startup_log;
        assert!(log.contains("Transitioning from RECOVERY to RUNNING"), "{log}");
        node
    }

    /// Like [`Self::start`], but the node may be a dedicated controller.
    pub fn start_any_role(command: &mut Command) -> Self {
        Self::start_until(command, "Kafka Server started")
    }

    /// Starts a node and waits until its output contains `expected`.
    pub fn start_until(command: &mut Command, expected: &str) -> Self {
        let mut process = Process::spawn(command.stdout(Stdio::piped())).unwrap();
        let stdout = BufReader::new(process.stdout.take().unwrap());
        let (sender, lines) = mpsc::channel();
        thread::spawn(move || {
            stdout
                .lines()
                .map_while(Result::ok)
                .try_for_each(|line| sender.send(line + "\n"))
        });
        let mut node = Self {
            process,
            startup_log: String::new(),
            lines: Mutex::new(lines),
        };
        node.startup_log = node.read_until(expected);
        node
    }

    /// Reads the output up to a line that contains `expected`.
    pub fn read_until(&mut self, expected: &str) -> String {
        let mut output = String::new();
        while !output.contains(expected) {
            let line = self.lines.get_mut().unwrap().recv();
            output += &line.unwrap_or_else(|_| panic!("the node exited before it printed `{expected}`:\n{output}"));
        }
        output
    }

    /// Reads the node's output until all processes that share the pipe have closed it.
    pub fn read_to_end(&mut self) -> String {
        self.lines.get_mut().unwrap().iter().collect()
    }

    /// Stops the process with SIGSTOP, and returns after `length`. SIGCONT resumes it.
    pub fn freeze_for(&self, length: Duration) {
        self.signal(Signal::STOP);
        thread::sleep(length);
    }

    pub fn signal(&self, signal: Signal) {
        send_signal(&self.process, signal).unwrap();
    }

    /// Sends SIGTERM and waits for the exit.
    pub fn stop(mut self) -> NodeExit {
        self.signal(Signal::TERM);
        let log = self.read_to_end();
        let code = self.process.wait().unwrap().code();
        NodeExit { log, code }
    }

    /// Like [`Self::stop`], but asserts exit code 0. Returns the output that had not been read before.
    #[track_caller]
    pub fn stop_cleanly(self) -> String {
        let NodeExit { log, code } = self.stop();
        assert_eq!(code, Some(0), "{log}");
        log
    }

    /// Sends SIGKILL and waits for the exit.
    pub fn kill(&mut self) {
        self.process.kill_and_wait().unwrap();
    }
}
