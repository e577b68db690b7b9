//! The file with the summaries that were recorded from Apache Kafka. Each line is `CELL => SUMMARY`.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result};

use super::matrix::{CELLS, Cell};
use crate::external_tools::apache_kafka;
use crate::layout;

const HEADER: &str = "\
# The outcome of each cell of src/replication/experiments/hiccups/matrix.rs. After the changes of the partitions, a line
# lists the failed, lost and duplicated records by topic and client, if there are any.
";

pub(super) fn read(cell: Cell) -> Result<String> {
    let text = read_file()?;
    let summary =
        find(&text, cell).with_context(|| format!("{cell} is not recorded yet; run with --against kafka --record"))?;
    Ok(summary.to_owned())
}

/// Replaces the summary of one cell, and keeps those of the others.
pub(super) fn write(cell: Cell, summary: &str) -> Result<()> {
    let previous = read_file()?;
    let mut text = format!("{HEADER}# Recorded from Apache Kafka {}.\n", apache_kafka::version());
    for other in CELLS {
        let summary = if other == cell {
            Some(summary)
        } else {
            find(&previous, other)
        };
        text.extend(summary.map(|summary| format!("{other} => {summary}\n")));
    }
    fs::write(path(), text).with_context(|| format!("write {}", path().display()))
}

fn find(text: &str, cell: Cell) -> Option<&str> {
    let prefix = format!("{cell} => ");
    text.lines().find_map(|line| line.strip_prefix(&prefix))
}

fn read_file() -> Result<String> {
    fs::read_to_string(path()).with_context(|| format!("read {}", path().display()))
}

fn path() -> PathBuf {
    layout::sources("scenarios").join("hiccups.txt")
}
