//! Parses a history, which has one event per line in the order in which the clients observed the events.
//!
//! | line | meaning |
//! |---|---|
//! | `send VALUE PRODUCER TRANSACTION` | A producer is about to send a value. Values are unique and ascend for each producer. Transaction 0 means none. |
//! | `acked VALUE PARTITION OFFSET` | The broker acknowledged the value. |
//! | `committing TRANSACTION`, `committed TRANSACTION` | A commit is about to be requested, or has succeeded. |
//! | `read GROUP VALUE PARTITION OFFSET` | A `read_committed` member of a consumer group or share group received the value. |
//! | `accepted VALUE` | The broker confirmed that a share consumer accepted the value. |
//! | `offset-committed GROUP PARTITION OFFSET` | An offset commit succeeded. |
//! | `offset-delayed GROUP PARTITION OFFSET` | An offset commit failed or may have been retried, so a copy can still arrive. |
//! | `offset-fetched GROUP PARTITION OFFSET LINES` | A fetch that started after `LINES` lines returned this committed offset. |
//! | `final VALUE PARTITION OFFSET` | The `read_committed` scan after the last fault found the value. |
//! | `note TEXT` | Information for debugging. |
//! | `end` | The history is complete. |

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, bail, ensure};

#[derive(Default)]
pub(super) struct History<'a> {
    /// The writes by value.
    pub(super) writes: BTreeMap<u64, Write>,
    pub(super) acknowledged: BTreeMap<u64, Position>,
    pub(super) committing: BTreeSet<u64>,
    pub(super) committed: BTreeSet<u64>,
    pub(super) reads_by_group: BTreeMap<&'a str, BTreeSet<(Position, u64)>>,
    pub(super) accepted: Vec<u64>,
    /// The offset operations by group and partition.
    pub(super) offsets: BTreeMap<(&'a str, &'a str), OffsetOperations>,
    pub(super) final_log: BTreeMap<Position, u64>,
}

pub(super) struct Write {
    pub(super) producer: u64,
    pub(super) transaction: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position {
    pub(super) partition: i32,
    pub(super) offset: i64,
}

#[derive(Default)]
pub(super) struct OffsetOperations {
    /// The line index and the offset of each successful commit.
    pub(super) commits: Vec<(usize, i64)>,
    pub(super) delayed: BTreeSet<i64>,
    /// The number of lines before the start of each fetch, and its result.
    pub(super) fetches: Vec<(usize, i64)>,
}

impl<'a> History<'a> {
    pub(super) fn parse(text: &'a str) -> Result<Self> {
        let events = text.strip_suffix("end\n").context("the history is incomplete")?;
        let mut history = Self::default();
        for (index, line) in events.lines().enumerate() {
            history
                .add(index, line)
                .with_context(|| format!("line {} of the history: {line}", index + 1))?;
        }
        ensure!(
            !history.acknowledged.is_empty(),
            "the history has no acknowledged write"
        );
        Ok(history)
    }

    fn add(&mut self, index: usize, line: &'a str) -> Result<()> {
        match line.split(' ').collect::<Vec<_>>()[..] {
            ["send", value, producer, transaction] => {
                let transaction = Some(transaction.parse()?).filter(|id| *id != 0);
                let producer = producer.parse()?;
                self.writes.insert(value.parse()?, Write { producer, transaction });
            }
            ["acked", value, partition, offset] => {
                self.acknowledged.insert(value.parse()?, position(partition, offset)?);
            }
            ["committing", transaction] => {
                self.committing.insert(transaction.parse()?);
            }
            ["committed", transaction] => {
                self.committed.insert(transaction.parse()?);
            }
            ["read", group, value, partition, offset] => {
                let reads = self.reads_by_group.entry(group).or_default();
                reads.insert((position(partition, offset)?, value.parse()?));
            }
            ["accepted", value] => self.accepted.push(value.parse()?),
            ["offset-committed", group, partition, offset] => {
                self.offsets_of(group, partition).commits.push((index, offset.parse()?));
            }
            ["offset-delayed", group, partition, offset] => {
                self.offsets_of(group, partition).delayed.insert(offset.parse()?);
            }
            ["offset-fetched", group, partition, offset, start] => {
                let fetch = (start.parse()?, offset.parse()?);
                self.offsets_of(group, partition).fetches.push(fetch);
            }
            ["final", value, partition, offset] => {
                let previous = self.final_log.insert(position(partition, offset)?, value.parse()?);
                ensure!(previous.is_none(), "the scan returned this offset twice");
            }
            ["note", ..] => {}
            _ => bail!("unknown event"),
        }
        Ok(())
    }

    fn offsets_of(&mut self, group: &'a str, partition: &'a str) -> &mut OffsetOperations {
        self.offsets.entry((group, partition)).or_default()
    }
}

fn position(partition: &str, offset: &str) -> Result<Position> {
    Ok(Position {
        partition: partition.parse()?,
        offset: offset.parse()?,
    })
}
