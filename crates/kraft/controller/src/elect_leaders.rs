//! ElectLeaders, versions 0 to 2: triggers a preferred leader election or, since version 1, an unclean one (KIP-183,
//! KIP-460). A request without a partition list covers all partitions, and its response omits those that needed no
//! election. An unclean election chooses the most complete log among the running replicas.

use klamm_machine::Outcome;
use klamm_metadata::TopicImage;
use klamm_protocol::MetadataRecord;
use klamm_protocol::messages::elect_leaders_request::ElectLeadersRequest;
use klamm_protocol::messages::elect_leaders_response::{ElectLeadersResponse, PartitionResult, ReplicaElectionResult};
use klamm_protocol::messages::partition_change_record::PartitionChangeRecord;
use klamm_types::{ErrorCode, NodeId, PartitionId, Timestamp};

use crate::controller::Decision;
use crate::error::code_and_message;
use crate::partition_change::Election;
use crate::unclean_recovery::{Comparison, ElectionLog};
use crate::{ApiError, Controller, ControllerResponse, RECORDS_PER_REQUEST_MAX, RequestContext};

/// The elections of one request.
struct Elections {
    now: Timestamp,
    election: Election,
    records: Vec<MetadataRecord>,
    log: ElectionLog,
    /// Whether a running broker has not reported the log of one of the partitions yet.
    awaits_logs: bool,
}

impl Controller {
    pub(crate) fn elect_leaders(
        &self,
        now: Timestamp,
        context: &RequestContext,
        request: ElectLeadersRequest,
    ) -> Decision {
        let election = match request.election_type {
            0 => Election::Preferred,
            1 => Election::Unclean,
            unknown => {
                let message = format!("Unknown election type {unknown}");
                return reject(&request, &ApiError::new(ErrorCode::INVALID_REQUEST, message));
            }
        };
        let mut elections = Elections {
            now,
            election,
            records: Vec::new(),
            log: ElectionLog::default(),
            awaits_logs: false,
        };
        let results = match &request.topic_partitions {
            Some(topics) => topics
                .iter()
                .map(|topic| self.elect_partitions(&topic.topic, &topic.partitions, &mut elections))
                .collect(),
            None => self.elect_all(&mut elections),
        };
        if elections.records.len() > RECORDS_PER_REQUEST_MAX {
            return reject(&request, &ApiError::excessively_large());
        }
        if elections.awaits_logs && context.may_await_logs {
            return Outcome::reply(ControllerResponse::AwaitingLogs);
        }
        let response = ElectLeadersResponse {
            replica_election_results: results,
            ..Default::default()
        };
        let mut decision = Decision::new(elections.records, ControllerResponse::ElectLeaders(response));
        decision.events = elections.log.into_events();
        decision
    }

    fn elect_partitions(&self, name: &str, partitions: &[i32], elections: &mut Elections) -> ReplicaElectionResult {
        let topic = self.image().topics.get_by_name(name);
        let results = partitions.iter().map(|id| {
            let unknown = || {
                let message = format!("No such topic as {name}");
                ApiError::new(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, message)
            };
            let elected = topic
                .ok_or_else(unknown)
                .and_then(|topic| self.elect(topic, PartitionId(*id), elections));
            result(*id, elected, &mut elections.records)
        });
        ReplicaElectionResult {
            topic: name.to_owned(),
            partition_result: results.collect(),
            ..Default::default()
        }
    }

    fn elect_all(&self, elections: &mut Elections) -> Vec<ReplicaElectionResult> {
        let names = self.image().topics.by_name.iter();
        let topics = names.filter_map(|(_, id)| self.image().topics.get(*id));
        topics
            .map(|topic| {
                let results = topic.partitions.keys().filter_map(|id| {
                    let elected = self.elect(topic, *id, elections);
                    let was_needed = !matches!(&elected, Err(e) if e.code == ErrorCode::ELECTION_NOT_NEEDED);
                    was_needed.then(|| result(id.0, elected, &mut elections.records))
                });
                ReplicaElectionResult {
                    topic: topic.name.as_str().to_owned(),
                    partition_result: results.collect(),
                    ..Default::default()
                }
            })
            .collect()
    }

    fn elect(
        &self,
        topic: &TopicImage,
        id: PartitionId,
        elections: &mut Elections,
    ) -> Result<PartitionChangeRecord, ApiError> {
        let election = elections.election;
        let partition = topic.partition(id).ok_or_else(|| {
            let message = format!("No such partition as {}-{id}", topic.name);
            ApiError::new(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, message)
        })?;
        let (is_unnecessary, not_available) = match election {
            Election::Unclean => (partition.has_leader(), ErrorCode::ELIGIBLE_LEADERS_NOT_AVAILABLE),
            Election::Preferred | Election::Online => (
                partition.has_preferred_leader(),
                ErrorCode::PREFERRED_LEADER_NOT_AVAILABLE,
            ),
        };
        if is_unnecessary {
            return Err(ApiError::from_code(ErrorCode::ELECTION_NOT_NEEDED));
        }
        if election == Election::Unclean
            && let Some(comparison) = Comparison::new(self, topic, id, election)
        {
            elections.awaits_logs |= !comparison.awaited_replicas(elections.now).is_empty();
            return comparison
                .elect(&mut elections.log)
                .ok_or_else(|| ApiError::from_code(not_available));
        }
        let may_lead = |broker: NodeId| self.image().cluster.is_active(broker);
        let mut change = self.partition_change(&may_lead, topic, id, partition);
        change.election = election;
        change.build().ok_or_else(|| ApiError::from_code(not_available))
    }
}

/// Rejects the request with a top-level error, repeated for each partition because version 0 has no top-level error.
fn reject(request: &ElectLeadersRequest, error: &ApiError) -> Decision {
    let topics = request.topic_partitions.iter().flatten();
    let results = topics.map(|topic| {
        let partitions = topic.partitions.iter();
        ReplicaElectionResult {
            topic: topic.topic.clone(),
            partition_result: partitions
                .map(|id| result(*id, Err(error.clone()), &mut Vec::new()))
                .collect(),
            ..Default::default()
        }
    });
    Outcome::reply(ControllerResponse::ElectLeaders(ElectLeadersResponse {
        error_code: error.code.0,
        replica_election_results: results.collect(),
        ..Default::default()
    }))
}

fn result(
    partition_id: i32,
    elected: Result<PartitionChangeRecord, ApiError>,
    records: &mut Vec<MetadataRecord>,
) -> PartitionResult {
    let elected = elected.map(|record| records.push(MetadataRecord::PartitionChange(record)));
    let (error_code, error_message) = code_and_message(elected);
    PartitionResult {
        partition_id,
        error_code,
        error_message,
        ..Default::default()
    }
}
