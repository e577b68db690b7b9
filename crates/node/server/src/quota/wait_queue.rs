//! The order in which a memory pool admits waiting connections.
//!
//! In arrival order, a healthy client would wait until every stalled client before it has been admitted and has expired.
//! The queue therefore alternates between two waiters: the oldest, so that none starves, and the newest of those with the
//! smallest size, which is the least likely to belong to a backlog. A connection waits at most once at a time, so the
//! connection limits also limit the queue.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug)]
pub(super) struct WaitQueue<T> {
    by_arrival: BTreeMap<Ticket, (SizeClass, T)>,
    by_size: BTreeSet<(SizeClass, Reverse<Ticket>)>,
    next_ticket: u64,
    is_turn_of_oldest: bool,
}

/// Identifies a waiter. Tickets ascend in arrival order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Ticket(u64);

/// The binary logarithm of a size, so that similar sizes compare as equal.
type SizeClass = u32;

impl<T> WaitQueue<T> {
    pub(super) fn push(&mut self, bytes: u64, waiter: T) -> Ticket {
        let ticket = Ticket(self.next_ticket);
        let size_class = bytes.max(1).ilog2();
        self.next_ticket += 1;
        self.by_arrival.insert(ticket, (size_class, waiter));
        self.by_size.insert((size_class, Reverse(ticket)));
        ticket
    }

    pub(super) fn pop(&mut self) -> Option<T> {
        let ticket = if self.is_turn_of_oldest {
            *self.by_arrival.keys().next()?
        } else {
            self.by_size.first().map(|(_, Reverse(ticket))| *ticket)?
        };
        self.is_turn_of_oldest = !self.is_turn_of_oldest;
        self.remove(ticket)
    }

    pub(super) fn remove(&mut self, ticket: Ticket) -> Option<T> {
        let (size_class, waiter) = self.by_arrival.remove(&ticket)?;
        self.by_size.remove(&(size_class, Reverse(ticket)));
        Some(waiter)
    }

    pub(super) fn len(&self) -> usize {
        self.by_arrival.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_arrival.is_empty()
    }
}

impl<T> Default for WaitQueue<T> {
    fn default() -> Self {
        Self {
            by_arrival: BTreeMap::new(),
            by_size: BTreeSet::new(),
            next_ticket: 0,
            is_turn_of_oldest: true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_waiter_alternates_with_the_newest_small_one() {
        let mut queue = WaitQueue::default();
        for (bytes, name) in [(900, 'a'), (900, 'b'), (10, 'c'), (900, 'd'), (1000, 'e')] {
            queue.push(bytes, name);
        }
        let order: String = std::iter::from_fn(|| queue.pop()).collect();
        assert_eq!(order, "acbed");
    }
}
