//! The controller's queries for the logs of leaderless partitions, and the brokers' reports (decision 41).
//!
//! Both are lists in a tagged field of BrokerHeartbeat. A report repeats its query, so that the controller can discard it
//! after an election or a restart of the broker.
//!
//! ```text
//! query:  broker i32 │ broker epoch i64 │ topic ID │ partition i32 │ leader epoch i32
//! report: query │ has summary bool │ summary
//! ```

use std::collections::BTreeSet;

use bytes::Bytes;
use klamm_protocol::private_tags::{LOG_QUERY_TAG, UNCOPIED_GAPS_TAG};
use klamm_protocol::{Decoder, Encoder};
use klamm_types::{BrokerEpoch, LeaderEpoch, NodeId, PartitionId, Uuid};

use crate::LogSummary;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogQuery {
    /// The broker that has the replica. If it does not report its own logs, another broker receives the query.
    pub broker: NodeId,
    pub broker_epoch: BrokerEpoch,
    pub topic_id: Uuid,
    pub partition: PartitionId,
    pub leader_epoch: LeaderEpoch,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogReport {
    pub query: LogQuery,
    /// `None` if the replica's broker does not reveal the log, so that waiting would not help.
    pub log: Option<LogSummary>,
}

impl LogQuery {
    /// The maximum number of queries in a response, and of reports in a request.
    pub const COUNT_MAX: usize = 2_000;

    pub fn to_tagged_field(queries: &[Self]) -> (u32, Bytes) {
        let mut out = Encoder::new();
        queries.iter().for_each(|query| query.encode(&mut out));
        (LOG_QUERY_TAG, out.into_vec().into())
    }

    /// Returns the complete queries in the tagged fields of a response.
    pub fn read_all(fields: &[(u32, Bytes)]) -> Vec<Self> {
        read_list(fields, LOG_QUERY_TAG, Self::decode).unwrap_or_default()
    }

    fn encode(&self, out: &mut Encoder) {
        out.i32(self.broker.0);
        out.i64(self.broker_epoch.0);
        out.uuid(self.topic_id);
        out.i32(self.partition.0);
        out.i32(self.leader_epoch.0);
    }

    fn decode(input: &mut Decoder<'_>) -> Option<Self> {
        Some(Self {
            broker: NodeId(input.i32().ok()?),
            broker_epoch: BrokerEpoch(input.i64().ok()?),
            topic_id: input.uuid().ok()?,
            partition: PartitionId(input.i32().ok()?),
            leader_epoch: LeaderEpoch(input.i32().ok()?),
        })
    }
}

impl LogReport {
    pub fn to_tagged_field(reports: &[Self]) -> (u32, Bytes) {
        let mut out = Encoder::new();
        for report in reports {
            report.query.encode(&mut out);
            out.bool(report.log.is_some());
            report.log.iter().for_each(|log| log.encode(&mut out));
        }
        (LOG_QUERY_TAG, out.into_vec().into())
    }

    /// Returns the complete reports in the tagged fields of a request, or `None` if its broker does not support queries.
    pub fn read_all(fields: &[(u32, Bytes)]) -> Option<Vec<Self>> {
        read_list(fields, LOG_QUERY_TAG, Self::decode)
    }

    fn decode(input: &mut Decoder<'_>) -> Option<Self> {
        let query = LogQuery::decode(input)?;
        let log = if input.bool().ok()? {
            Some(LogSummary::decode(input)?)
        } else {
            None
        };
        Some(Self { query, log })
    }
}

/// The partitions in which a broker's log has a gap that it has not copied yet. A full list stands for all its partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UncopiedGaps(BTreeSet<(Uuid, PartitionId)>);

impl UncopiedGaps {
    pub fn new(partitions: impl IntoIterator<Item = (Uuid, PartitionId)>) -> Self {
        let distinct = BTreeSet::from_iter(partitions);
        Self(distinct.into_iter().take(LogQuery::COUNT_MAX).collect())
    }

    pub fn union(&self, other: &Self) -> Self {
        Self::new(self.0.union(&other.0).copied())
    }

    pub fn contains(&self, partition: (Uuid, PartitionId)) -> bool {
        self.0.len() == LogQuery::COUNT_MAX || self.0.contains(&partition)
    }

    /// Returns `None` if the list is empty.
    pub fn to_tagged_field(&self) -> Option<(u32, Bytes)> {
        let mut out = Encoder::new();
        for (topic_id, partition) in &self.0 {
            out.uuid(*topic_id);
            out.i32(partition.0);
        }
        (!self.0.is_empty()).then(|| (UNCOPIED_GAPS_TAG, out.into_vec().into()))
    }

    pub fn read(fields: &[(u32, Bytes)]) -> Self {
        let partitions = read_list(fields, UNCOPIED_GAPS_TAG, |input| {
            Some((input.uuid().ok()?, PartitionId(input.i32().ok()?)))
        });
        Self::new(partitions.unwrap_or_default())
    }
}

fn read_list<T>(fields: &[(u32, Bytes)], wanted: u32, decode: fn(&mut Decoder<'_>) -> Option<T>) -> Option<Vec<T>> {
    let (_, field) = fields.iter().find(|(tag, _)| *tag == wanted)?;
    let mut input = Decoder::new(field);
    Some((0..LogQuery::COUNT_MAX).map_while(|_| decode(&mut input)).collect())
}
