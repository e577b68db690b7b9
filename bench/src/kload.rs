//! Runs `kload`, the load generator. One invocation is one run of a workload.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Map, Value};

use crate::implementation::Implementation;
use crate::journal::Run;
use crate::node::Node;
use crate::{layout, program};

const TIME_MAX: Duration = Duration::from_secs(420);

#[derive(Clone, Debug)]
pub(crate) struct Kload {
    pub(crate) binary: PathBuf,
}

impl Kload {
    /// Runs the load generator against a node. Any error response fails the run.
    pub(crate) fn run(&self, node: &Node, workload: &'static str, arguments: &[&str]) -> Result<Run> {
        check_errors(self.run_with_errors(node, workload, arguments)?)
    }

    /// Runs the load generator like [`Self::run`], but counts error responses instead of failing the run.
    pub(crate) fn run_with_errors(&self, node: &Node, workload: &'static str, arguments: &[&str]) -> Result<Run> {
        let command = self.command_on(std::slice::from_ref(node), arguments)?;
        self.run_command(command, node.implementation, workload)
    }

    /// Runs the load generator against a cluster, and measures the processes of all nodes together.
    pub(crate) fn run_on(&self, nodes: &[Node], workload: &'static str, arguments: &[&str]) -> Result<Run> {
        let implementation = nodes.first().context("the cluster has no nodes")?.implementation;
        self.run_command(self.command_on(nodes, arguments)?, implementation, workload)
    }

    pub(crate) fn command_on(&self, nodes: &[Node], arguments: &[&str]) -> Result<Command> {
        let addresses: Vec<String> = nodes.iter().map(Node::bootstrap).collect();
        let ids = nodes.iter().map(|node| Ok(node.process()?.id().to_string()));
        let mut command = Command::new(&self.binary);
        command.args([
            "-b",
            &addresses.join(","),
            "-pid",
            &ids.collect::<Result<Vec<_>>>()?.join(","),
        ]);
        if let Some(listener) = nodes.first().and_then(|node| node.tls.as_ref()) {
            let (option, path) = &listener.client_option;
            command.arg(option).arg(path);
        }
        command.args(arguments);
        Ok(command)
    }

    pub(crate) fn run_command(
        &self,
        mut command: Command,
        implementation: Implementation,
        workload: &'static str,
    ) -> Result<Run> {
        let line = layout::relative(&program::command_line(&command));
        let output = program::output(&mut command, TIME_MAX)?;
        let figures: Map<String, Value> =
            serde_json::from_str(&output).with_context(|| format!("`{line}` printed {output:?}"))?;
        Ok(Run {
            implementation,
            workload,
            command: line,
            figures,
        })
    }
}

/// Fails if the run received an error response.
pub(crate) fn check_errors(run: Run) -> Result<Run> {
    let errors = run.figures.get("errs").and_then(Value::as_f64).unwrap_or(0.0);
    ensure!(
        errors == 0.0,
        "`{}` received {errors} error responses: {:?}",
        run.command,
        run.figures
    );
    Ok(run)
}
