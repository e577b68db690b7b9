//! The replay progress in one partition of a dead-letter queue.
//!
//! The progress is stored as a committed offset, and all records before that offset have been replayed. If the user
//! replayed only some topics, the offset's metadata stores a separate offset for each of those topics:
//! `orders=0000000000000000017`.

use std::collections::BTreeMap;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Progress {
    all: i64,
    /// The replay offset of each topic that has been replayed further than the common offset `all`.
    ahead: BTreeMap<String, i64>,
}

impl Progress {
    pub(super) fn parse(offset: i64, metadata: &str) -> Self {
        let topics = metadata.split(',').filter_map(|part| {
            let (topic, offset) = part.split_once('=')?;
            Some((topic.to_owned(), offset.parse().ok()?))
        });
        Self {
            all: offset,
            ahead: topics.collect(),
        }
    }

    pub(super) fn offset(&self) -> i64 {
        self.all
    }

    /// Returns the offset metadata. Its length does not depend on the offsets, so if one commit fits the broker's size
    /// limit, later commits fit too.
    pub(super) fn metadata(&self) -> String {
        let topics = self.ahead.iter().map(|(topic, offset)| format!("{topic}={offset:019}"));
        topics.collect::<Vec<_>>().join(",")
    }

    pub(super) fn is_done(&self, topic: &str, offset: i64) -> bool {
        offset < self.topic_offset(topic)
    }

    /// Returns the first offset that may need replaying for `topics`, or for all topics if `topics` is empty.
    pub(super) fn start(&self, topics: &[String]) -> i64 {
        topics
            .iter()
            .map(|topic| self.topic_offset(topic))
            .min()
            .unwrap_or(self.all)
    }

    /// Marks all records before offset `to` as replayed for `topics`, or for all topics if `topics` is empty.
    pub(super) fn advance(&mut self, topics: &[String], to: i64) {
        if topics.is_empty() {
            self.all = self.all.max(to);
            self.ahead.retain(|_, offset| *offset > to);
        }
        for topic in topics {
            let offset = self.topic_offset(topic).max(to);
            self.ahead.insert(topic.clone(), offset);
        }
    }

    fn topic_offset(&self, topic: &str) -> i64 {
        self.ahead.get(topic).map_or(self.all, |offset| self.all.max(*offset))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topic_progress_can_be_ahead_of_the_committed_offset() {
        let orders = ["orders".to_owned()];
        let mut progress = Progress::parse(3, "");
        progress.advance(&orders, 10);
        assert_eq!(progress.metadata(), "orders=0000000000000000010");
        let mut progress = Progress::parse(progress.offset(), &progress.metadata());
        assert_eq!((progress.start(&[]), progress.start(&orders)), (3, 10));
        assert!(progress.is_done("orders", 9) && !progress.is_done("orders", 10));
        assert!(progress.is_done("other", 2) && !progress.is_done("other", 3));
        progress.advance(&[], 9);
        assert!(progress.is_done("orders", 9) && !progress.is_done("other", 9));
        progress.advance(&[], 10);
        assert_eq!(progress, Progress::parse(10, ""));
    }
}
