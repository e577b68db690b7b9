//! Runs the commands of a runbook as the manual prints them, and kills and repeats each one.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use klamm_testkit::Process;

use crate::layout;
use crate::program::Program;

pub(super) struct Operator {
    pub(super) directory: PathBuf,
    variables: BTreeMap<&'static str, String>,
}

impl Operator {
    pub(super) fn new(directory: &Path) -> Self {
        Self {
            directory: directory.to_owned(),
            variables: BTreeMap::new(),
        }
    }

    /// Defines `$name` for the following commands.
    pub(super) fn set(&mut self, name: &'static str, value: impl ToString) {
        self.variables.insert(name, value.to_string());
    }

    /// Runs a command to completion, and returns its standard output.
    pub(super) fn run(&self, line: &str) -> Result<String> {
        let (program, arguments) = self.expand(line)?;
        let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
        Ok(Program::new(program, &arguments)
            .directory(&self.directory)
            .variable(ADDRESS_VARIABLE, &self.variables["BROKERS"])
            .timeout(TIMEOUT)
            .run_checked()?
            .stdout)
    }

    /// Kills a command after ever longer times until one run succeeds, and then repeats it.
    pub(super) fn run_with_kills(&self, line: &str) -> Result<()> {
        let (program, arguments) = self.expand(line)?;
        let path = self.directory.join("command.log");
        let mut delay = Duration::ZERO;
        let mut kills = 0;
        let status = loop {
            ensure!(delay < TIMEOUT, "`{line}` does not finish");
            let log = File::create(&path)?;
            let mut command = Command::new(&program);
            command
                .args(&arguments)
                .current_dir(&self.directory)
                .env(ADDRESS_VARIABLE, &self.variables["BROKERS"])
                .stdout(log.try_clone()?)
                .stderr(log);
            let mut process = Process::spawn(&mut command)?;
            match process.wait_timeout(delay)? {
                Some(status) => break status,
                None => process.kill_and_wait()?,
            }
            (delay, kills) = (delay * 5 / 4 + Duration::from_millis(2), kills + 1);
        };
        ensure!(
            status.success(),
            "`{line}` failed after {kills} kills:\n{}",
            fs::read_to_string(path)?
        );
        println!("  killed {kills} times: {line}");
        self.run(line).map(drop)
    }

    fn expand(&self, line: &str) -> Result<(PathBuf, Vec<String>)> {
        let substitute = |word: &str| {
            self.variables.iter().fold(word.to_owned(), |word, (name, value)| {
                word.replace(&format!("${name}"), value)
            })
        };
        let (program, arguments) = line.split_once(' ').context("the command has no arguments")?;
        let program = if program == "klamm" {
            layout::klamm()
        } else {
            program.into()
        };
        Ok((program, arguments.split(' ').map(substitute).collect()))
    }
}

/// Returns the commands in one section of a page in `docs/operating`, except for diagnostic commands that are expected to fail.
pub(super) fn commands(page: &str, heading: &str) -> Result<Vec<String>> {
    let text = fs::read_to_string(layout::project().join("docs/operating").join(page))?;
    let section = text
        .split("\n## ")
        .find(|section| section.starts_with(heading))
        .unwrap_or_default();
    let blocks = section.split("```").filter_map(|part| part.strip_prefix("sh\n"));
    let commands: Vec<String> = blocks
        .flat_map(str::lines)
        .filter(|line| !line.contains("# exits with "))
        .map(str::to_owned)
        .collect();
    ensure!(!commands.is_empty(), "{page} has no commands under {heading}");
    Ok(commands)
}

/// Stands in for the profile that the runbooks assume.
const ADDRESS_VARIABLE: &str = "KLAMM_BOOTSTRAP_SERVER";
const TIMEOUT: Duration = Duration::from_secs(180);
