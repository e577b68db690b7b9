//! The format of bench/results.jsonl: one JSON object per line, each a run with the environment in which it was measured.

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::journal::Run;
use crate::machine::Environment;

/// One benchmark run, stored as one line of bench/results.jsonl.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(super) struct StoredRun {
    /// The server that was measured: `kafka` or `klamm`.
    pub(super) server: String,
    #[serde(rename = "work")]
    pub(super) workload: String,
    pub(super) command: String,
    /// The metric values by name.
    pub(super) figures: Map<String, Value>,
    pub(super) environment: Environment,
}

impl StoredRun {
    pub(super) fn new(run: &Run, environment: &Environment) -> Self {
        Self {
            server: run.implementation.name().to_owned(),
            workload: run.workload.to_owned(),
            command: replace_variable_arguments(&run.command),
            figures: run.figures.clone(),
            environment: environment.clone(),
        }
    }

    /// Returns the value of a metric, or `None` if the run lacks the metric.
    pub(super) fn value(&self, metric: &str) -> Option<f64> {
        self.figures.get(metric).and_then(Value::as_f64)
    }
}

pub(super) fn parse(text: &str) -> Result<Vec<StoredRun>> {
    let lines = text.lines().zip(1_usize..);
    lines
        .map(|(line, number)| serde_json::from_str(line).with_context(|| format!("invalid run on line {number}")))
        .collect()
}

pub(super) fn format(runs: &[StoredRun]) -> Result<String> {
    runs.iter().map(|run| Ok(serde_json::to_string(run)? + "\n")).collect()
}

/// Replaces the stored runs of each workload that occurs in `new_runs`, and keeps the runs of all other workloads.
pub(super) fn replace_workloads(runs: &mut Vec<StoredRun>, new_runs: Vec<StoredRun>) {
    runs.retain(|run| new_runs.iter().all(|new| new.workload != run.workload));
    runs.extend(new_runs);
}

/// Replaces the arguments that differ between runs, such as ports and process IDs, with placeholders.
fn replace_variable_arguments(command: &str) -> String {
    let mut words: Vec<&str> = command.split(' ').collect();
    for (option, placeholder) in [("-b", "ADDRESS"), ("-pid", "PID"), ("-first", "VALUE")] {
        let index = words.iter().position(|word| *word == option);
        if let Some(word) = index.and_then(|index| words.get_mut(index + 1)) {
            *word = placeholder;
        }
    }
    words.join(" ")
}
