//! Follows the sections of a runbook on nodes that a test has prepared, and checks the output of each step.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use klamm_testkit::{WAIT_TIMEOUT, retry_with_backoff};

use super::extraction::{Block, Document};
use super::shell::{Outcome, RunningCommand, Sandbox};

pub(super) struct Operator {
    pub(super) document: &'static str,
    nodes: Vec<RunningCommand>,
    pub(super) sandbox: Sandbox,
    pub(super) variables: BTreeMap<String, String>,
}

impl Operator {
    pub(super) fn new(document: &'static str, variables: &[(&str, &str)]) -> Self {
        let sandbox = Sandbox::new(&super::root());
        let variables = COMMON_VARIABLES
            .iter()
            .chain(variables)
            .map(|&(name, value)| (name.to_owned(), sandbox.adapt(value)))
            .collect();
        Self {
            document,
            nodes: Vec::new(),
            sandbox,
            variables,
        }
    }

    pub(super) fn set(&mut self, variable: &str, value: &str) {
        self.variables.insert(variable.to_owned(), value.to_owned());
    }

    /// Appends properties to `$CONFIG`, and limits its listeners to the loopback interface.
    pub(super) fn configure(&self, properties: &str) {
        let file = self.sandbox.path(&self.variables["CONFIG"]);
        let defaults = fs::read_to_string(&file).unwrap().replace("://:", "://localhost:");
        fs::write(file, format!("{defaults}\n{properties}\n")).unwrap();
    }

    pub(super) fn start_cluster(&mut self) {
        self.run("klamm storage format --standalone --cluster-id $CLUSTER_ID --config $CONFIG");
        self.run("klamm server $CONFIG");
    }

    /// Stops the node that was started last.
    pub(super) fn stop_node(&mut self) {
        self.nodes.pop().unwrap().interrupt();
    }

    pub(super) fn follow(&mut self, heading: &str) {
        for step in self.steps(heading) {
            self.run_step(&step);
        }
    }

    pub(super) fn steps(&self, heading: &str) -> Vec<Block> {
        let root = super::root();
        let mut blocks = Document::read(&root, &root.join(self.document)).blocks();
        blocks.retain(|block| block.heading == heading);
        assert!(!blocks.is_empty(), "{} has no commands under {heading}", self.document);
        blocks
    }

    /// Runs a block, and checks and returns its output.
    pub(super) fn run_step(&mut self, step: &Block) -> String {
        let printed: String = step.lines.iter().map(|line| self.run(line)).collect();
        step.output.check(&step.location, &printed);
        printed
    }

    /// Repeats a block that only observes the cluster until it has the shown output and exit codes, and returns the output.
    pub(super) fn await_step(&self, step: &Block) -> String {
        let attempt = || {
            let mut printed = String::new();
            for line in &step.lines {
                let mut running = self.sandbox.start(&self.sandbox.adapt(line), &self.variables);
                running.wait_for_outcome(&step.location, line);
                println!("{line}\n{}", running.output);
                if !running.has_expected_exit_code(line) {
                    return Err(format!("`{line}` has an unexpected exit code"));
                }
                printed += &running.output;
            }
            match step.output.find_missing(&printed) {
                Some(pattern) => Err(format!("the output lacks `{pattern}`")),
                None => Ok(printed),
            }
        };
        retry_with_backoff(WAIT_TIMEOUT, Duration::from_millis(500), attempt).expect(&step.location)
    }

    /// Runs a command and returns its output. A node keeps running in the background.
    pub(super) fn run(&mut self, line: &str) -> String {
        let mut running = self.sandbox.start(&self.sandbox.adapt(line), &self.variables);
        if !line.starts_with("klamm server ") && !line.starts_with("klamm dev ") {
            running.finish(self.document, line);
            return running.output.clone();
        }
        let outcome = running.wait_for_outcome(self.document, line);
        let printed = running.output.clone();
        assert!(outcome == Outcome::Serving, "{printed}");
        self.nodes.push(running);
        printed
    }
}

const COMMON_VARIABLES: [(&str, &str); 4] = [
    ("BROKERS", "localhost:9092"),
    ("CONFIG", "config/server.properties"),
    ("CLUSTER_ID", "5L6g3nShT-eMCtK--X86sw"),
    ("TOPIC", "orders"),
];
