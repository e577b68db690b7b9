//! Limits the time that a network thread spends on a response whose size depends on the cluster instead of the request.
//!
//! The unit of work is an entry: a partition, group, member, ACL or config key.

use klamm_io::time;
use klamm_protocol::Message;
use klamm_protocol::messages::{
    ConsumerGroupDescribeResponse, DescribeGroupsResponse, DescribeLogDirsResponse, DescribeShareGroupOffsetsResponse,
    DescribeTransactionsResponse, ListGroupsResponse, ListTransactionsResponse, OffsetFetchResponse,
    ShareGroupDescribeResponse, StreamsGroupDescribeResponse,
};

/// Yields to the other connections of a network thread at regular intervals during a loop over entries.
#[derive(Debug, Default)]
pub(crate) struct EntryBudget {
    spent: usize,
}

impl EntryBudget {
    /// Counts `entries`, and yields if the budget is exhausted.
    pub(crate) async fn spend(&mut self, entries: usize) {
        self.spent += entries;
        if self.spent >= INLINE_ENTRIES_MAX {
            self.spent = 0;
            time::yield_now().await;
        }
    }
}

/// A response whose size is known only after a coordinator or a disk thread has supplied its entries.
pub(crate) trait Listing: Message + Send + 'static {
    /// Counts the entries. Counting may stop once the result exceeds [`INLINE_ENTRIES_MAX`].
    fn count_entries(&self) -> usize;
}

impl Listing for ConsumerGroupDescribeResponse {
    fn count_entries(&self) -> usize {
        sum(&self.groups, |group| {
            sum(&group.members, |member| member.assignment.topic_partitions.len())
        })
    }
}

impl Listing for DescribeGroupsResponse {
    fn count_entries(&self) -> usize {
        sum(&self.groups, |group| group.members.len())
    }
}

impl Listing for DescribeLogDirsResponse {
    fn count_entries(&self) -> usize {
        sum(&self.results, |directory| {
            sum(&directory.topics, |topic| topic.partitions.len())
        })
    }
}

impl Listing for DescribeShareGroupOffsetsResponse {
    fn count_entries(&self) -> usize {
        sum(&self.groups, |group| sum(&group.topics, |topic| topic.partitions.len()))
    }
}

impl Listing for DescribeTransactionsResponse {
    fn count_entries(&self) -> usize {
        sum(&self.transaction_states, |transaction| transaction.topics.len())
    }
}

impl Listing for ListGroupsResponse {
    fn count_entries(&self) -> usize {
        self.groups.len()
    }
}

impl Listing for ListTransactionsResponse {
    fn count_entries(&self) -> usize {
        self.transaction_states.len()
    }
}

impl Listing for OffsetFetchResponse {
    fn count_entries(&self) -> usize {
        let batched = sum(&self.groups, |group| sum(&group.topics, |topic| topic.partitions.len()));
        batched + sum(&self.topics, |topic| topic.partitions.len())
    }
}

impl Listing for ShareGroupDescribeResponse {
    fn count_entries(&self) -> usize {
        sum(&self.groups, |group| {
            sum(&group.members, |member| member.assignment.topic_partitions.len())
        })
    }
}

impl Listing for StreamsGroupDescribeResponse {
    fn count_entries(&self) -> usize {
        sum(&self.groups, |group| {
            sum(&group.members, |member| member.assignment.active_tasks.len())
        })
    }
}

/// Counts `entries` and their nested entries, until the result exceeds [`INLINE_ENTRIES_MAX`].
fn sum<T>(entries: &[T], count_nested: impl Fn(&T) -> usize) -> usize {
    let mut count = entries.len();
    for entry in entries {
        if count > INLINE_ENTRIES_MAX {
            break;
        }
        count += count_nested(entry);
    }
    count
}

/// The maximum number of entries that a network thread processes without interruption.
pub(crate) const INLINE_ENTRIES_MAX: usize = 1000;
