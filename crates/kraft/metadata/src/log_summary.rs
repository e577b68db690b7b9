//! Describes the end of a replica's log, and finds the most complete log of a leaderless partition (decision 41).
//!
//! ```text
//! end offset i64 │ end offset again i64 │ zero i8 │ may have a gap i8 │ count i8
//! per leader epoch: epoch i32 │ start offset i64
//! ```
//! Readers skip the second and third fields. Release 0.5.0 reads the summary by position, so without them an election during a
//! rolling upgrade could not compare the logs.

use std::fmt;

use klamm_protocol::{Decoder, Encoder};
use klamm_types::{LeaderEpoch, NodeId, Offset};

use crate::PartitionRegistration;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogSummary {
    pub end: Offset,
    /// Whether a power loss may have left a gap, because the broker does not sync a segment when it rolls it.
    may_have_gap: bool,
    /// Whether the log is known to have no records, because it starts at its end.
    is_empty: bool,
    /// The last leader epochs that have records, with their start offsets, in increasing order.
    epochs: Vec<(LeaderEpoch, Offset)>,
}

/// The metadata that decides between the logs of a leaderless partition.
#[derive(Clone, Copy, Debug)]
pub struct LogRanking<'a> {
    pub replicas: &'a [NodeId],
    pub isr: &'a [NodeId],
    pub last_known_elr: &'a [NodeId],
}

impl LogSummary {
    /// Summarizes a log. `epochs` are its leader epochs and their start offsets, in increasing order.
    pub fn new(end: Offset, epochs: impl DoubleEndedIterator<Item = (LeaderEpoch, Offset)>) -> Self {
        let with_records = epochs.rev().filter(|(_, start)| *start < end);
        let mut epochs: Vec<_> = with_records.take(EPOCHS_MAX).collect();
        epochs.reverse();
        Self {
            end,
            may_have_gap: false,
            is_empty: false,
            epochs,
        }
    }

    pub fn with_gaps_unknown(self, may_have_gap: bool) -> Self {
        Self { may_have_gap, ..self }
    }

    pub fn with_start(self, start: Offset) -> Self {
        let is_empty = self.end > Offset::ZERO && start >= self.end;
        Self { is_empty, ..self }
    }

    /// Returns the leader epoch of the last record, or `None` if the log is empty or has an old message format.
    pub fn last_epoch(&self) -> Option<LeaderEpoch> {
        self.epoch_before(self.end)
    }

    fn epoch_before(&self, offset: Offset) -> Option<LeaderEpoch> {
        let found = self.epochs.iter().rfind(|(_, start)| *start < offset);
        found.map(|(epoch, _)| *epoch)
    }

    /// Returns the offset to which this log is truncated if it follows `leader`. Older epochs than those in the summaries are
    /// assumed to match.
    pub fn shared_end(&self, leader: &Self) -> Offset {
        let end = self.end.min(leader.end);
        let starts = self.epochs.iter().chain(&leader.epochs).map(|(_, start)| *start);
        let matches = |offset: &Offset| {
            let epochs = self.epoch_before(*offset).zip(leader.epoch_before(*offset));
            *offset <= end && epochs.is_none_or(|(own, other)| own == other)
        };
        starts.chain([end]).filter(matches).max().unwrap_or(Offset::ZERO)
    }

    /// Returns whether this log provably has every record of `other`. An epoch that this summary no longer lists proves nothing.
    pub fn contains(&self, other: &Self) -> bool {
        let has_last_record = |epoch| self.end >= other.end && self.epoch_before(other.end) == Some(epoch);
        other.end == Offset::ZERO
            || (other.is_empty && self.end >= other.end)
            || other.last_epoch().is_some_and(has_last_record)
    }

    fn is_more_complete_than(&self, other: &Self) -> bool {
        match self.last_epoch().zip(other.last_epoch()) {
            Some((own, others)) if own != others => own > others,
            _ => self.end > other.end,
        }
    }

    pub fn encode(&self, out: &mut Encoder) {
        out.i64(self.end.0);
        out.i64(self.end.0);
        out.i8(0);
        out.i8(self.may_have_gap.into());
        // An epoch that starts at the end marks an empty log.
        let marker = self.is_empty.then_some((LeaderEpoch::NONE, self.end));
        out.i8(self.epochs.len() as i8 + i8::from(self.is_empty));
        for (epoch, start) in self.epochs.iter().chain(&marker) {
            out.i32(epoch.0);
            out.i64(start.0);
        }
    }

    /// Returns `None` if the input is incomplete or has a negative offset.
    pub fn decode(input: &mut Decoder<'_>) -> Option<Self> {
        let read_offset = |input: &mut Decoder<'_>| input.i64().ok().filter(|offset| *offset >= 0).map(Offset);
        let end = read_offset(input)?;
        input.i64().ok()?;
        input.i8().ok()?;
        let may_have_gap = input.i8().ok()? != 0;
        let mut epochs = Vec::new();
        for _ in 0..input.i8().ok()? {
            epochs.push((LeaderEpoch(input.i32().ok()?), read_offset(input)?));
        }
        let is_empty = epochs.last() == Some(&(LeaderEpoch::NONE, end));
        let summary = Self::new(end, epochs.into_iter());
        Some(Self {
            may_have_gap,
            is_empty,
            ..summary
        })
    }
}

impl fmt::Display for LogSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ends at offset {}", self.end)?;
        if let Some(epoch) = self.last_epoch() {
            write!(f, " in leader epoch {epoch}")?;
        }
        Ok(())
    }
}

impl<'a> LogRanking<'a> {
    pub fn of(partition: &'a PartitionRegistration) -> Self {
        Self {
            replicas: &partition.replicas,
            isr: &partition.isr,
            last_known_elr: &partition.last_known_elr,
        }
    }

    /// Returns the replicas in the order in which an election without a comparison tries them. Some appear twice.
    pub fn preference(self) -> impl Iterator<Item = NodeId> {
        self.isr.iter().chain(self.last_known_elr).chain(self.replicas).copied()
    }

    /// Returns the replica with the most complete log, among those for which `log_of` returns one.
    ///
    /// The first preference is Kafka's choice, and only a log that contains its log can replace it. A later epoch alone proves
    /// nothing, because an earlier unclean election may have abandoned it. A log that may have a gap could lack any record, so it
    /// wins only if the first log is empty.
    pub fn most_complete<'l>(self, log_of: &dyn Fn(NodeId) -> Option<&'l LogSummary>) -> Option<NodeId> {
        let first = self.preference().find_map(log_of)?;
        let logs = self
            .preference()
            .filter_map(|replica| Some((replica, log_of(replica)?)));
        let best = logs.reduce(|best, (replica, log)| {
            let is_better = (first.end == Offset::ZERO || !log.may_have_gap)
                && log.is_more_complete_than(best.1)
                && log.contains(first);
            if is_better { (replica, log) } else { best }
        });
        best.map(|(replica, _)| replica)
    }
}

const EPOCHS_MAX: usize = 8;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_longer_log_replaces_an_empty_one_but_not_one_with_unknown_epochs() {
        let longer = LogSummary::new(Offset(8), [(LeaderEpoch(0), Offset(1))].into_iter());
        let nodes = [NodeId(1), NodeId(2)];
        let ranking = LogRanking {
            replicas: &nodes,
            isr: &[],
            last_known_elr: &nodes[..1],
        };
        for (start, end, expected) in [(1, 1, 2), (0, 1, 1), (9, 9, 1)] {
            let first = LogSummary::new(Offset(end), std::iter::empty()).with_start(Offset(start));
            let mut out = Encoder::new();
            first.encode(&mut out);
            assert_eq!(LogSummary::decode(&mut Decoder::new(&out.into_vec())).unwrap(), first);
            let log_of = |node| Some(if node == nodes[0] { &first } else { &longer });
            assert_eq!(ranking.most_complete(&log_of), Some(NodeId(expected)), "{first:?}");
        }
    }
}
