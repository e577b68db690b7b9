//! A dead letter queue as one share group sees it: what that gave up, and was not replayed yet.

use std::collections::{BTreeSet, VecDeque};

use klamm_client::{ConsumedRecord, EARLIEST_TIMESTAMP, LATEST_TIMESTAMP, ProducerRecord};
use klamm_types::{ErrorCode, TopicPartition};

use super::progress::Progress;
use super::reading::Reading;
use crate::admin::Admin;
use crate::failure::{Failure, Outcome};
use crate::offset_reset::{listed, partitions_of};

/// Up to where it ended when it was opened: what a replay adds to it is for the next.
pub(super) struct Queue<'a> {
    admin: &'a Admin,
    group: &'a str,
    /// Only records of these; of all topics if there are none.
    topics: Vec<String>,
    /// Of the letters that were read and are not replayed yet, be they wanted or not.
    topics_seen: BTreeSet<String>,
    /// Those with something to read. The first is being read.
    partitions: VecDeque<(Reading, Progress)>,
}

/// What the queue has of one record.
pub(super) struct Letter {
    /// Where the record stood, or still stands.
    pub(super) original: TopicPartition,
    pub(super) offset: i64,
    record: ConsumedRecord,
}

impl<'a> Queue<'a> {
    pub(super) async fn open(
        admin: &'a Admin,
        name: &str,
        group: &'a str,
        topics: Vec<String>,
    ) -> Result<Self, Failure> {
        let missing = [
            ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
            ErrorCode::INVALID_TOPIC_EXCEPTION,
        ];
        let partitions = match partitions_of(admin, name).await {
            // Brokers may be configured to make it for the first letter.
            Err(error) if error.code().is_some_and(|code| missing.contains(&code)) => Vec::new(),
            partitions => partitions?,
        };
        let partitions = partitions.into_iter().collect();
        let starts = listed(admin, &partitions, EARLIEST_TIMESTAMP).await?;
        let ends = listed(admin, &partitions, LATEST_TIMESTAMP).await?;
        let mut committed = admin.committed_with_metadata(&progress_group(group)).await?;
        let partitions = ends.iter().filter_map(|(partition, end)| {
            let progress = committed
                .remove(partition)
                .map(|(committed, metadata)| Progress::parse(committed.offset, &metadata));
            let progress = progress.unwrap_or_default();
            let start = starts
                .get(partition)
                .map_or(0, |start| progress.start(&topics).max(*start));
            let reading = Reading::new(&admin.client, partition, start, *end);
            (start < *end).then_some((reading, progress))
        });
        Ok(Self {
            admin,
            group,
            partitions: partitions.collect(),
            topics,
            topics_seen: BTreeSet::new(),
        })
    }

    /// The topics that have letters, if none of those that are wanted has any: a name may be misspelt.
    pub(super) fn other_topics(&self) -> Vec<&str> {
        match self.topics.is_empty() || self.topics.iter().any(|topic| self.topics_seen.contains(topic)) {
            true => Vec::new(),
            false => self.topics_seen.iter().map(String::as_str).collect(),
        }
    }

    /// The next letters, as many as one fetch brings, in the order of the records that they tell of. It may bring none that count;
    /// nothing at the end.
    pub(super) async fn next(&mut self) -> Result<Option<Vec<Letter>>, Failure> {
        while let Some((reading, progress)) = self.partitions.front_mut() {
            let records = reading.next().await?;
            if records.is_empty() {
                self.partitions.pop_front();
                continue;
            }
            let is_wanted = |letter: &Letter| {
                let topic = letter.original.topic.as_str();
                let is_named = self.topics.is_empty() || self.topics.iter().any(|named| named == topic);
                let is_open = !progress.is_done(topic, letter.record.offset);
                if is_open && !self.topics_seen.contains(topic) {
                    self.topics_seen.insert(topic.to_owned());
                }
                is_named && is_open
            };
            let letters = records.into_iter().filter_map(|record| Letter::of(record, self.group));
            let mut letters: Vec<Letter> = letters.filter(is_wanted).collect();
            // Those with a copy first: a leader that takes over writes again what the one before may have written.
            letters.sort_by_key(|letter| (letter.original.clone(), letter.offset, letter.copy().is_none()));
            letters.dedup_by(|a, b| (&a.original, a.offset) == (&b.original, b.offset));
            return Ok(Some(letters));
        }
        Ok(None)
    }

    /// Commits that nothing more is done than before. If that is refused, nothing may be replayed.
    pub(super) async fn begin(&mut self) -> Outcome {
        for (reading, progress) in &mut self.partitions {
            let start = progress.start(&self.topics);
            progress.advance(&self.topics, start);
            commit(self.admin, self.group, reading, progress).await?;
        }
        Ok(())
    }

    /// Commits that what was read of the queue is done.
    pub(super) async fn settle(&mut self) -> Outcome {
        let Some((reading, progress)) = self.partitions.front_mut() else {
            return Ok(());
        };
        progress.advance(&self.topics, reading.position());
        commit(self.admin, self.group, reading, progress).await
    }
}

async fn commit(admin: &Admin, group: &str, reading: &Reading, progress: &Progress) -> Outcome {
    let offset = (reading.partition(), progress.offset(), progress.metadata());
    let group = progress_group(group);
    Ok(admin
        .commit_offsets(&group, std::iter::once(offset), Some(RETENTION_MS))
        .await?)
}

impl Letter {
    /// Nothing for what is no letter, or another group's.
    fn of(record: ConsumedRecord, group: &str) -> Option<Self> {
        let partition = header(&record, "partition")?.parse().ok()?;
        let letter = Self {
            original: TopicPartition::new(header(&record, "topic")?, partition),
            offset: header(&record, "offset")?.parse().ok()?,
            record,
        };
        (header(&letter.record, "group")? == group).then_some(letter)
    }

    pub(super) fn deliveries(&self) -> Option<&str> {
        header(&self.record, "delivery.count")
    }

    pub(super) fn reason(&self) -> Option<&str> {
        header(&self.record, "message")
    }

    /// The record that was given up, if the group had it copied. Its headers were not.
    pub(super) fn copy(&self) -> Option<ProducerRecord> {
        let has_copy = self.record.key.is_some() || self.record.value.is_some();
        has_copy.then(|| ProducerRecord {
            headers: Vec::new(),
            ..again(&self.record, &self.original)
        })
    }

    /// False if its copy shows that another record has the offset now: the topic was made anew, or its log had lost its tail.
    pub(super) fn may_tell_of(&self, record: &ConsumedRecord) -> bool {
        self.copy().is_none() || (&self.record.key, &self.record.value) == (&record.key, &record.value)
    }

    /// The letter itself, for the end of the queue.
    pub(super) fn postponed(&self) -> ProducerRecord {
        again(&self.record, &self.record.partition)
    }
}

impl std::fmt::Display for Letter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let TopicPartition { topic, partition } = &self.original;
        write!(f, "{topic}-{partition}, offset {},", self.offset)
    }
}

/// A record as new: with its old timestamp, retention could remove it at once.
pub(super) fn again(record: &ConsumedRecord, partition: &TopicPartition) -> ProducerRecord {
    ProducerRecord {
        topic: partition.topic.to_string(),
        partition: Some(partition.partition.0),
        timestamp: None,
        key: record.key.clone(),
        value: record.value.clone(),
        headers: record.headers.clone(),
    }
}

fn header<'a>(record: &'a ConsumedRecord, name: &str) -> Option<&'a str> {
    let is_named = |key: &[u8]| key.strip_prefix(HEADERS.as_bytes()) == Some(name.as_bytes());
    let (_, value) = record.headers.iter().find(|(key, _)| is_named(key))?;
    std::str::from_utf8(value.as_ref()?).ok()
}

/// The consumer group whose committed offsets say how far a share group's letters are replayed. An access control list for what
/// begins with the name of the one covers the other.
fn progress_group(group: &str) -> String {
    format!("{group}.dead-letters")
}

/// What the names of a letter's own headers begin with.
const HEADERS: &str = "__dlq.errors.";
/// 100 years. By default offsets are forgotten after a week without a commit, and letters may be older.
const RETENTION_MS: i64 = 100 * 365 * 24 * 60 * 60 * 1000;
