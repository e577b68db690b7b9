//! The outcome of a combination, and the file with the outcomes that were recorded from Apache Kafka.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Write as _};
use std::fs;
use std::path::Path;
use std::str::FromStr;

use anyhow::{Context, Result};

use super::matrix;

const HEADER: &str = "\
# The records that a consumer can read after both brokers have restarted, for each combination of src/damage/matrix.rs.
# Records 0-99 were acknowledged. Of a compacted topic, only the latest record of each key is listed.
";
const SEPARATOR: &str = " => ";
const EXITED: &str = "; exited brokers: ";
const NO_RECORDS: &str = "none";

/// The outcome of one combination. Its text form is, for example, `0-44,50-99` or `none; exited brokers: 1`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Outcome {
    /// The numbers of the test records that a consumer could still read.
    pub(super) records: BTreeSet<i64>,
    /// The number of brokers that exited because of their damaged files.
    pub(super) exited_brokers: usize,
}

/// Outcomes by the names of their combinations.
pub(super) type Outcomes = BTreeMap<String, Outcome>;

pub(super) fn read(file: &Path) -> Result<Outcomes> {
    let text = fs::read_to_string(file).with_context(|| format!("read {}", file.display()))?;
    let parse = |line: &str| {
        let (name, outcome) = line.split_once(SEPARATOR).context("no separator")?;
        anyhow::Ok((name.to_owned(), outcome.parse()?))
    };
    let lines = text.lines().filter(|line| !line.starts_with('#'));
    lines
        .map(|line| parse(line).with_context(|| format!("parse `{line}` in {}", file.display())))
        .collect()
}

/// Writes the outcomes to `file` in the order of the test matrix. Outcomes of combinations that are no longer in the matrix
/// are dropped.
pub(super) fn write(file: &Path, source: &str, outcomes: &Outcomes) -> Result<()> {
    let mut text = format!("{HEADER}# Recorded from {source}.\n");
    for name in matrix::all().iter().map(ToString::to_string) {
        if let Some(outcome) = outcomes.get(&name) {
            writeln!(text, "{name}{SEPARATOR}{outcome}")?;
        }
    }
    fs::write(file, text).with_context(|| format!("write {}", file.display()))
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let numbers: Vec<i64> = self.records.iter().copied().collect();
        let ranges = numbers.chunk_by(|a, b| a + 1 == *b);
        let ranges: Vec<String> = ranges.map(|run| format!("{}-{}", run[0], run[run.len() - 1])).collect();
        if ranges.is_empty() {
            f.write_str(NO_RECORDS)?;
        }
        f.write_str(&ranges.join(","))?;
        if self.exited_brokers > 0 {
            write!(f, "{EXITED}{}", self.exited_brokers)?;
        }
        Ok(())
    }
}

impl FromStr for Outcome {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        let (ranges, exited_brokers) = text.split_once(EXITED).unwrap_or((text, "0"));
        let mut records = BTreeSet::new();
        for range in ranges.split(',').filter(|range| *range != NO_RECORDS) {
            let (first, last) = range.split_once('-').context("not a range")?;
            records.extend(first.parse::<i64>()?..=last.parse()?);
        }
        Ok(Self {
            records,
            exited_brokers: exited_brokers.parse()?,
        })
    }
}
