//! Reads the ends of a broker's logs with Kafka's requests, even for partitions without a leader.
//!
//! Any replica returns its log end offset to the debugging replica's ListOffsets request, and Klamm adds a summary. Kafka returns
//! only the current leader epoch, so the last record's epoch takes a binary search: a fetch at the log end diverges before that
//! offset exactly if its last fetched epoch is too old (KIP-595). A last fetch checks that the log has a record at its end.
//! These fetches need Read on the topic. They cannot find a gap before the last record, so the summary marks its gaps as unknown.

use std::collections::BTreeMap;

use klamm_client::{
    BrokerSender, ClientError, LATEST_TIMESTAMP, fetch_partition, fetch_topic, fetched_bytes, requests,
};
use klamm_metadata::LogSummary;
use klamm_protocol::Decoder;
use klamm_protocol::messages::fetch_request::{FetchPartition, FetchRequest};
use klamm_protocol::messages::fetch_response::{FetchResponse, PartitionData};
use klamm_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};
use klamm_protocol::private_tags::LOG_SUMMARY_TAG;
use klamm_types::{ErrorCode, LeaderEpoch, NodeId, Offset, TopicPartition, Uuid};

pub(crate) type ProbedLogs = BTreeMap<TopicPartition, Result<LogSummary, ErrorCode>>;

/// The search for the leader epoch of a log's last record, which is between `low` and `high`.
struct EpochSearch {
    current_epoch: i32,
    end: i64,
    low: i32,
    high: i32,
    /// The end offset of the epochs below `low`.
    start: i64,
    /// Whether a response has shown that the log has leader epochs.
    has_epochs: bool,
}

/// Returns the logs of `broker`. Each partition has the leader epoch that the broker must be in, or -1 for any.
pub(crate) async fn probe_logs(
    brokers: &impl BrokerSender,
    broker: NodeId,
    partitions: &BTreeMap<TopicPartition, LeaderEpoch>,
) -> Result<ProbedLogs, ClientError> {
    let mut logs = ProbedLogs::new();
    let mut searches = BTreeMap::new();
    let mut unverified = BTreeMap::new();
    let response = brokers.send_request(broker.0, &list_ends(partitions), i16::MAX).await?;
    for topic in response.topics {
        for listed in topic.partitions {
            let name = TopicPartition::new(&topic.name, listed.partition_index);
            let field = listed
                .unknown_tagged_fields
                .iter()
                .find(|(tag, _)| *tag == LOG_SUMMARY_TAG);
            if listed.error_code != 0 {
                logs.insert(name, Err(ErrorCode(listed.error_code)));
            } else if let Some(summary) = field.and_then(|(_, field)| LogSummary::decode(&mut Decoder::new(field))) {
                logs.insert(name, Ok(summary));
            } else if listed.offset >= 0 && listed.leader_epoch >= 0 {
                searches.insert(name, EpochSearch::new(listed.offset, listed.leader_epoch));
            }
        }
    }
    while !searches.is_empty() {
        let response = brokers
            .send_request(broker.0, &fetch_at_ends(&searches), FETCH_VERSION)
            .await?;
        // A search that the response omits is abandoned, so every round makes progress.
        let mut requested = std::mem::take(&mut searches);
        for topic in response.responses {
            for data in topic.partitions {
                let name = TopicPartition::new(&topic.topic, data.partition_index);
                let Some(mut search) = requested.remove(&name) else {
                    continue;
                };
                match search.advance(&data).transpose() {
                    Some(Ok(log)) if log.last_epoch().is_some() => drop(unverified.insert(name, log)),
                    Some(result) => drop(logs.insert(name, result)),
                    None => _ = searches.insert(name, search),
                }
            }
        }
    }
    while !unverified.is_empty() {
        let response = brokers
            .send_request(broker.0, &fetch_last_records(&unverified), FETCH_VERSION)
            .await?;
        unverified = verify_ends(&response, unverified, &mut logs);
    }
    Ok(logs)
}

/// Adds the logs to `logs`, and returns those that need another fetch. After a power loss, Kafka's log end offset can be the
/// base offset of an empty segment that follows a gap. The end of such a log is unknown, so its result is `CORRUPT_MESSAGE`.
fn verify_ends(
    response: &FetchResponse,
    mut requested: BTreeMap<TopicPartition, LogSummary>,
    logs: &mut ProbedLogs,
) -> BTreeMap<TopicPartition, LogSummary> {
    let mut remaining = BTreeMap::new();
    // The size limits apply only after the first batch of a response.
    let mut is_limited = false;
    for topic in &response.responses {
        for data in &topic.partitions {
            let name = TopicPartition::new(&topic.topic, data.partition_index);
            let Some(log) = requested.remove(&name) else { continue };
            if data.error_code != 0 {
                logs.insert(name, Err(ErrorCode(data.error_code)));
            } else if !fetched_bytes(data).is_empty() {
                is_limited = true;
                logs.insert(name, Ok(log));
            } else if is_limited {
                remaining.insert(name, log);
            } else {
                logs.insert(name, Err(ErrorCode::CORRUPT_MESSAGE));
            }
        }
    }
    remaining
}

impl EpochSearch {
    fn new(end: i64, current_epoch: i32) -> Self {
        Self {
            current_epoch,
            end,
            low: 0,
            high: current_epoch,
            start: 0,
            has_epochs: false,
        }
    }

    fn next_epoch(&self) -> i32 {
        self.low.midpoint(self.high)
    }

    /// Applies the response for [`Self::next_epoch`], and returns the summary once the search is complete.
    fn advance(&mut self, data: &PartitionData) -> Result<Option<LogSummary>, ErrorCode> {
        let epoch_end = data.diverging_epoch.end_offset;
        match ErrorCode(data.error_code) {
            ErrorCode::NONE if (0..self.end).contains(&epoch_end) => {
                self.low = self.next_epoch().saturating_add(1);
                self.start = epoch_end;
            }
            // The log has no later record, or no epoch as high as the requested one.
            ErrorCode::NONE | ErrorCode::OFFSET_OUT_OF_RANGE => self.high = self.next_epoch(),
            code => return Err(code),
        }
        self.has_epochs |= data.error_code == 0 && data.log_start_offset < self.end;
        let last = self.has_epochs.then_some((LeaderEpoch(self.high), Offset(self.start)));
        let end = Offset(self.end);
        Ok((self.low >= self.high).then(|| LogSummary::new(end, last.into_iter()).with_gaps_unknown(true)))
    }
}

fn list_ends(partitions: &BTreeMap<TopicPartition, LeaderEpoch>) -> ListOffsetsRequest {
    let mut topics: BTreeMap<&str, Vec<_>> = BTreeMap::new();
    for (name, epoch) in partitions {
        topics.entry(&name.topic).or_default().push(ListOffsetsPartition {
            current_leader_epoch: epoch.0,
            unknown_tagged_fields: vec![(LOG_SUMMARY_TAG, Default::default())],
            ..requests::offset_query(name.partition.0, LATEST_TIMESTAMP)
        });
    }
    let topics = topics.into_iter().map(|(name, partitions)| ListOffsetsTopic {
        name: name.to_owned(),
        partitions,
        ..Default::default()
    });
    ListOffsetsRequest {
        replica_id: DEBUGGING_REPLICA,
        topics: topics.collect(),
        ..Default::default()
    }
}

fn fetch_at_ends(searches: &BTreeMap<TopicPartition, EpochSearch>) -> FetchRequest {
    let mut topics: BTreeMap<&str, Vec<_>> = BTreeMap::new();
    for (name, search) in searches {
        topics.entry(&name.topic).or_default().push(FetchPartition {
            current_leader_epoch: search.current_epoch,
            last_fetched_epoch: search.next_epoch(),
            ..fetch_partition(name.partition.0, search.end, 1)
        });
    }
    let topics = topics
        .into_iter()
        .map(|(name, partitions)| fetch_topic(name, Uuid::ZERO, partitions));
    FetchRequest {
        max_wait_ms: 0,
        topics: topics.collect(),
        ..Default::default()
    }
}

fn fetch_last_records(logs: &BTreeMap<TopicPartition, LogSummary>) -> FetchRequest {
    let mut topics: BTreeMap<&str, Vec<_>> = BTreeMap::new();
    for (name, log) in logs {
        let last = fetch_partition(name.partition.0, log.end.0 - 1, FETCH_BYTES_MAX);
        topics.entry(&name.topic).or_default().push(last);
    }
    let topics = topics
        .into_iter()
        .map(|(name, partitions)| fetch_topic(name, Uuid::ZERO, partitions));
    FetchRequest {
        replica_id: FUTURE_REPLICA,
        max_wait_ms: 0,
        max_bytes: FETCH_BYTES_MAX,
        topics: topics.collect(),
        ..Default::default()
    }
}

const DEBUGGING_REPLICA: i32 = -2;
/// The only replica ID for which a Kafka follower returns records above its high watermark.
const FUTURE_REPLICA: i32 = -3;
const FETCH_BYTES_MAX: i32 = 8 << 20;
/// The only version with both topic names and the last fetched epoch.
const FETCH_VERSION: i16 = 12;

#[cfg(test)]
mod tests {
    use klamm_protocol::messages::fetch_response::FetchableTopicResponse;

    use super::*;

    #[test]
    fn the_gaps_of_a_probed_log_are_unknown() {
        let log = EpochSearch::new(150, 0)
            .advance(&PartitionData::default())
            .unwrap()
            .unwrap();
        assert_eq!(log.clone().with_gaps_unknown(true), log);
    }

    #[test]
    fn a_log_without_a_record_at_its_end_is_not_compared() {
        let name = TopicPartition::new("t", 0);
        let log = LogSummary::new(Offset(150), std::iter::empty());
        let response = FetchResponse {
            responses: vec![FetchableTopicResponse {
                topic: "t".to_owned(),
                partitions: vec![PartitionData::default()],
                ..Default::default()
            }],
            ..Default::default()
        };
        let mut logs = ProbedLogs::new();
        assert!(verify_ends(&response, [(name.clone(), log)].into(), &mut logs).is_empty());
        assert_eq!(logs.remove(&name), Some(Err(ErrorCode::CORRUPT_MESSAGE)));
    }
}
