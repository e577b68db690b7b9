//! Describes the groups in log directories written by Apache Kafka, which are test fixtures of `klamm-log`. The output
//! must be the same for both server implementations and for both sets of tools.

use std::fs;
use std::net::{Ipv4Addr, TcpListener};

use anyhow::{Context, Result};

use crate::case::CaseContext;
use crate::node::{Node, Properties};
use crate::program::Program;
use crate::scenario::{self, Scenario};
use crate::{layout, slot};

/// The port of the only voter, as recorded in the fixtures' metadata.
const CONTROLLER_PORT: u16 = 9093;

pub(crate) fn check(context: &CaseContext<'_>) -> Result<()> {
    let _ports = slot::lock(slot::DEFAULT_PORTS)?;
    for fixture in ["clean", "killed"] {
        let mut node = start_on_fixture(context, fixture)?;
        let name = format!("foreign-groups-{fixture}");
        if !context.options.record {
            // Run Klamm's faster tools first, because the stored members' sessions expire while Kafka's tools run.
            let scenario = Scenario::read(&name)?;
            scenario
                .check_with_klamm_tools(&node)
                .with_context(|| format!("{name}, Klamm's tools"))?;
        }
        scenario::run(&name, &node, context.options.record)?;
        node.stop()?;
    }
    Ok(())
}

/// Starts a node on a log directory written by Apache Kafka. The caller must hold the lock [`slot::DEFAULT_PORTS`].
pub(crate) fn start_on_fixture(context: &CaseContext<'_>, fixture: &str) -> Result<Node> {
    let free = TcpListener::bind((Ipv4Addr::UNSPECIFIED, CONTROLLER_PORT));
    free.with_context(|| format!("port {CONTROLLER_PORT} is in use"))?;
    // Prevent the fixtures' offsets and records from expiring.
    let properties = Properties::default()
        .with("log.retention.ms", "-1")
        .with("offsets.retention.minutes", "2147483647");
    let directory = context.directory.join(fixture);
    extract_fixture(fixture, &directory)?;
    let mut node = Node::adopt(context.implementation, &directory, CONTROLLER_PORT, &properties)?;
    node.start()?;
    Ok(node)
}

/// Extracts a fixture to `logs` in `directory`.
pub(crate) fn extract_fixture(fixture: &str, directory: &std::path::Path) -> Result<()> {
    let fixtures = layout::project().join("crates/storage/log/tests/fixtures");
    let compressed = fs::read(fixtures.join(format!("kafka-4.3.1-{fixture}.tar.zst")))?;
    fs::create_dir_all(directory)?;
    let archive = directory.join("archive.tar");
    fs::write(&archive, zstd::decode_all(compressed.as_slice())?)?;
    Program::new("tar", &["-xf", "archive.tar"])
        .directory(directory)
        .run_checked()?;
    fs::rename(directory.join("1"), directory.join("logs"))?;
    Ok(fs::remove_file(archive)?)
}
