//! Simulates a reader at a terminal: runs a block's commands in order in a fresh directory, and also runs the commands that
//! `klamm dev` prints for pasting.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Duration;

use klamm_testkit::{Signal, send_signal_to_group};

use super::extraction::{Block, expected_exit_code, takes_minutes};
use crate::process;

/// The directory in which a block runs. It is inside the project, so that cargo finds it, and has copies of `bin` and
/// `config`.
///
/// The only differences from a reader's terminal are that ports 8081 and 9092 to 9095 are remapped, `/tmp/kraft-…` is inside the
/// directory, and `cargo xtask dev` runs the binary built for the tests. A sandbox that is [as
/// written](Place::as_written) uses the real cargo and the documented ports.
pub(crate) struct Sandbox {
    dir: tempfile::TempDir,
    port: u16,
    is_cargo_real: bool,
}

/// A running command and its output so far.
pub(crate) struct RunningCommand {
    child: Child,
    lines: Receiver<String>,
    pub(crate) output: String,
}

/// Whether a command exited or is serving.
#[derive(PartialEq, Eq)]
pub(crate) enum Outcome {
    Exited,
    Serving,
}

impl Sandbox {
    pub(crate) fn new(root: &Path) -> Self {
        Self::with(root, process::reserve_port_pairs(2), false)
    }

    /// Creates a sandbox that uses the documented ports. Only one such sandbox can exist at a time.
    pub(crate) fn as_written(root: &Path) -> Self {
        Self::with(root, 9092, true)
    }

    fn with(root: &Path, port: u16, is_cargo_real: bool) -> Self {
        let sandbox = Self {
            dir: tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap(),
            port,
            is_cargo_real,
        };
        for folder in ["bin", "config"] {
            std::fs::create_dir(sandbox.path(folder)).unwrap();
            let entries = std::fs::read_dir(root.join(folder)).unwrap();
            for from in entries.map(|entry| entry.unwrap().path()).filter(|path| path.is_file()) {
                let to = sandbox.path(folder).join(from.file_name().unwrap());
                let text = std::fs::read_to_string(&from).unwrap();
                std::fs::write(&to, sandbox.adapt(&text)).unwrap();
                std::fs::set_permissions(&to, from.metadata().unwrap().permissions()).unwrap();
            }
        }
        sandbox.write_cargo();
        // Put the binary on the PATH, as an installation does.
        std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_klamm"), sandbox.path("path/klamm")).unwrap();
        sandbox
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(crate) fn adapt(&self, text: &str) -> String {
        let local = self.dir.path().join("kraft-").display().to_string();
        // The schema registry takes the last of the remapped ports.
        let mut text = text
            .replace(":8081", ":9095")
            .replace(" 8081", " 9095")
            .replace("/tmp/kraft-", &local);
        for (written, port) in (9092..=9095).zip(self.port..) {
            text = text.replace(&written.to_string(), &port.to_string());
        }
        text
    }

    /// Writes a `cargo` stub. The stub accepts only one cargo command, so that any other, untested cargo command in the
    /// documentation fails the test.
    fn write_cargo(&self) {
        std::fs::create_dir(self.path("path")).unwrap();
        if self.is_cargo_real {
            return;
        }
        let port = self.port;
        // The node of another test may have the default port, and the tools cannot discover a dynamic one.
        let registry_port = self.adapt("--schema-registry-port 8081");
        let script = format!(
            "#!/bin/sh\n\
             case \"$*\" in\n\
             \"xtask dev\"*) shift; exec \"$KLAMM_BIN\" \"$@\" --listen localhost:{port} {registry_port};;\n\
             *) echo \"no stand-in for cargo $*\" >&2; exit 1;;\n\
             esac\n"
        );
        let cargo = self.path("path/cargo");
        std::fs::write(&cargo, script).unwrap();
        std::fs::set_permissions(&cargo, std::fs::Permissions::from_mode(0o755)).unwrap();
    }

    /// Runs the commands in order. A server keeps running in the background.
    pub(crate) fn run(&self, block: &Block) {
        let mut variables = BTreeMap::new();
        let mut servers = Vec::new();
        let mut printed = String::new();
        for line in block.lines.iter().filter(|line| !takes_minutes(line)) {
            let location = &block.location;
            if line.contains("=$(") {
                self.run_command(location, line, &mut variables);
                continue;
            }
            let mut running = self.start(&self.adapt(line), &variables);
            let outcome = running.wait_for_outcome(location, line);
            printed += &running.output;
            if outcome == Outcome::Exited {
                running.check_exit_code(location, line);
                continue;
            }
            // Run the commands that are printed for pasting.
            let (_, offered) = running.output.split_once("paste:\n").unwrap_or_default();
            let offered: Vec<String> = offered
                .lines()
                .filter_map(|line| line.strip_prefix("  "))
                .map(str::to_owned)
                .collect();
            servers.push(running);
            for line in offered {
                self.start(&line, &variables).finish(location, &line);
            }
        }
        block.output.check(&block.location, &printed);
        for server in servers.into_iter().rev() {
            server.interrupt();
        }
    }

    /// Runs a command to completion. A variable that it sets is kept for later commands.
    pub(crate) fn run_command(&self, location: &str, line: &str, variables: &mut BTreeMap<String, String>) {
        let Some((name, _)) = line.split_once("=$(").filter(|(name, _)| !name.contains(' ')) else {
            return self.start(&self.adapt(line), variables).finish(location, line);
        };
        let mut running = self.start(&format!("{}\necho ${name}", self.adapt(line)), variables);
        running.finish(location, line);
        variables.insert(name.to_owned(), running.output.trim().to_owned());
    }

    pub(crate) fn start(&self, line: &str, variables: &BTreeMap<String, String>) -> RunningCommand {
        let path = std::env::var("PATH").unwrap_or_default();
        let mut command = Command::new("sh");
        process::remove_kafka_variables(&mut command);
        // Remove the package environment variables that Cargo sets for this test. A reader's shell does not have them, and
        // they would trigger a full rebuild.
        let is_cargo_package_variable =
            |name: &str| name.starts_with("CARGO_MANIFEST_") || name.starts_with("CARGO_PKG_") || name == "OUT_DIR";
        for (name, _) in std::env::vars().filter(|(name, _)| is_cargo_package_variable(name)) {
            command.env_remove(name);
        }
        // This address stands in for the profile that the documents assume.
        let brokers = variables.get("BROKERS").cloned();
        let brokers = brokers.unwrap_or_else(|| self.adapt("localhost:9092"));
        command
            .args(["-c", &format!("exec 2>&1\n{line}")])
            .current_dir(self.dir.path())
            .envs(variables)
            .env("PATH", format!("{}:{path}", self.path("path").display()))
            .env("KLAMM_CONFIG_DIR", self.path("profiles"))
            .env("KLAMM_BOOTSTRAP_SERVER", brokers)
            .env("KLAMM_BIN", env!("CARGO_BIN_EXE_klamm"))
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .process_group(0);
        let mut child = command.spawn().unwrap();
        let (sender, lines) = channel();
        let printed = BufReader::new(child.stdout.take().unwrap());
        std::thread::spawn(move || {
            for line in printed.lines().map_while(Result::ok) {
                if sender.send(line).is_err() {
                    return;
                }
            }
        });
        RunningCommand {
            child,
            lines,
            output: String::new(),
        }
    }
}

impl RunningCommand {
    /// Waits until the command has exited or is serving.
    pub(crate) fn wait_for_outcome(&mut self, location: &str, line: &str) -> Outcome {
        loop {
            match self.lines.recv_timeout(TIMEOUT) {
                Ok(text) => {
                    self.output.push_str(&text);
                    self.output.push('\n');
                    // These texts appear in the last startup line of `klamm dev` and of `klamm server`, respectively.
                    if text.ends_with("Ctrl-C stops.") || text.contains("Kafka Server started") {
                        return Outcome::Serving;
                    }
                }
                Err(RecvTimeoutError::Disconnected) => return Outcome::Exited,
                Err(RecvTimeoutError::Timeout) => {
                    panic!(
                        "{location}: `{line}` neither exited nor started serving. Output:\n{}",
                        self.output
                    )
                }
            }
        }
    }

    pub(crate) fn finish(&mut self, location: &str, line: &str) {
        let outcome = self.wait_for_outcome(location, line);
        assert!(outcome == Outcome::Exited, "{location}: `{line}` started a server");
        self.check_exit_code(location, line);
        // The test prints this output if a later command fails, because a successful command may have printed the cause.
        println!("{line}\n{}", self.output);
    }

    /// Waits for the exit, and returns whether its code is the one that `line` specifies.
    pub(crate) fn has_expected_exit_code(&mut self, line: &str) -> bool {
        self.child.wait().unwrap().code() == Some(expected_exit_code(line))
    }

    fn check_exit_code(&mut self, location: &str, line: &str) {
        let status = self.child.wait().unwrap();
        assert!(
            status.code() == Some(expected_exit_code(line)),
            "{location}: `{line}` exited unexpectedly ({status}). Output:\n{}",
            self.output
        );
    }

    /// Sends Ctrl-C and waits for the exit.
    pub(crate) fn interrupt(mut self) {
        send_signal_to_group(&self.child, Signal::INT).unwrap();
        while self.lines.recv().is_ok() {}
        self.child.wait().unwrap();
    }
}

/// Ensures that a failing test leaves no process running.
impl Drop for RunningCommand {
    fn drop(&mut self) {
        if matches!(self.child.try_wait(), Ok(None)) {
            send_signal_to_group(&self.child, Signal::KILL).unwrap();
            let _ = self.child.wait();
        }
    }
}

/// How long a command may run without printing output. The limit is long enough for a cargo build.
const TIMEOUT: Duration = Duration::from_secs(120);
