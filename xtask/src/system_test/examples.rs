//! Runs the examples that need a JVM or PostgreSQL, and the replay of the metadata log. The package tests run the others.

use std::fs;
use std::path::Path;

use anyhow::{Result, ensure};

use crate::steps::Steps;
use crate::{command, lock, programs, root};

const DEBEZIUM: &str = "the Debezium example";
const PYTEST: &str = "the Scala, PostgreSQL and metadata examples";

pub(super) fn run(steps: &mut Steps, node: &Path) {
    steps.attempt(DEBEZIUM, || debezium(node));
    steps.attempt(PYTEST, || pytest(node));
}

pub(super) fn skip(steps: &mut Steps) {
    steps.skip(DEBEZIUM);
    steps.skip(PYTEST);
}

/// Compares the change events with those that the example's README shows.
fn debezium(node: &Path) -> Result<()> {
    for (program, package) in [
        ("pg_ctlcluster", "postgresql"),
        ("mvn", "maven"),
        ("curl", "curl"),
        ("jq", "jq"),
    ] {
        programs::require(program, package)?;
    }
    let example = root().join("examples/debezium");
    let _ports = lock::acquire(lock::DEFAULT_PORTS)?;
    let events = command::capture(command::new(example.join("run.sh")).env("KLAMM_BIN", node))?;
    let readme = fs::read_to_string(example.join("README.md"))?;
    ensure!(
        readme.contains(&format!("```json\n{}\n```", events.trim_end())),
        "the example's README does not show these events:\n{events}"
    );
    Ok(())
}

/// Takes the fixtures from the checkout, so that no wheel has to be built.
fn pytest(node: &Path) -> Result<()> {
    programs::require("pg_ctlcluster", "postgresql")?;
    programs::require("mvn", "maven")?;
    let requirements = fs::read_to_string(root().join("examples/postgres/requirements.txt"))?;
    let packages: Vec<&str> = requirements.lines().chain(["pytest"]).collect();
    let home = programs::install_python_packages("examples", &packages)?;
    let mut pytest = command::new(home.join("bin/pytest"));
    pytest.args(["-p", "klamm.pytest_plugin", "-p", "no:cacheprovider"]);
    pytest.args(["examples/metadata", "examples/postgres", "examples/scala"]);
    pytest.env("PYTHONPATH", root().join("packaging/python"));
    // The packages include the examples' directories, so leave no bytecode in them.
    pytest.env("PYTHONDONTWRITEBYTECODE", "1");
    command::execute(pytest.env("KLAMM_BIN", node))
}
