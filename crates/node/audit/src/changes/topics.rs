//! Audited changes to topics, partitions and replica assignments.

use std::collections::BTreeMap;

use klamm_config::Scope;
use klamm_protocol::messages::*;
use klamm_types::ErrorCode;
use serde_json::{Value, json};

use super::configs::setting;
use super::{Activity, AuditedRequest, Change, ITEMS_PER_EVENT_MAX, ResponseErrors, chunks};
use crate::truncate::truncate;

impl AuditedRequest for CreateTopicsRequest {
    fn changes(&self, response: Option<&CreateTopicsResponse>, emit: &mut dyn FnMut(Change)) {
        let results = response.iter().flat_map(|response| &response.topics);
        let results: BTreeMap<&str, _> = results.map(|result| (result.name.as_str(), result)).collect();
        let topics = self.topics.iter().filter(|_| !self.validate_only);
        for topic in topics {
            let result = results.get(topic.name.as_str());
            // If the request leaves a value to the cluster default, take the actual value from the response. The response
            // includes the value only if the client is authorized to see it.
            let partitions = result.map_or(-1, |result| result.num_partitions);
            let replicas = result.map_or(-1, |result| result.replication_factor);
            for configs in chunks(&topic.configs) {
                let configs = configs.iter();
                let configs = configs.map(|config| setting(Scope::Topic, &config.name, config.value.as_deref(), None));
                emit(Change {
                    activity: Activity::Create,
                    kind: TOPIC,
                    name: topic.name.clone(),
                    details: json!({
                        "partitions": if partitions > 0 { partitions } else { topic.num_partitions },
                        "replication_factor": if replicas > 0 { replicas } else { topic.replication_factor },
                        "configs": configs.collect::<Vec<_>>(),
                    }),
                    error: result.map(|result| ErrorCode(result.error_code)),
                });
            }
        }
    }
}

impl AuditedRequest for DeleteTopicsRequest {
    /// Takes the topic names from the response if there is one, because the request may identify topics only by ID.
    fn changes(&self, response: Option<&DeleteTopicsResponse>, emit: &mut dyn FnMut(Change)) {
        let change = |name: Option<&String>, id: klamm_types::Uuid, error| Change {
            activity: Activity::Delete,
            kind: TOPIC,
            name: name.cloned().unwrap_or_else(|| id.to_string()),
            details: if id.is_zero() {
                json!({})
            } else {
                json!({"id": id.to_string()})
            },
            error,
        };
        match response {
            Some(response) => {
                let results = response.responses.iter();
                let changes = results.map(|result| {
                    change(
                        result.name.as_ref(),
                        result.topic_id,
                        Some(ErrorCode(result.error_code)),
                    )
                });
                changes.for_each(emit);
            }
            None => {
                let by_name = self
                    .topic_names
                    .iter()
                    .map(|name| change(Some(name), Default::default(), None));
                let by_either = self
                    .topics
                    .iter()
                    .map(|topic| change(topic.name.as_ref(), topic.topic_id, None));
                by_name.chain(by_either).for_each(emit);
            }
        }
    }
}

impl AuditedRequest for CreatePartitionsRequest {
    fn changes(&self, response: Option<&CreatePartitionsResponse>, emit: &mut dyn FnMut(Change)) {
        let errors = ResponseErrors::new(response, |response| {
            response
                .results
                .iter()
                .map(|result| (result.name.as_str(), result.error_code))
        });
        let topics = self.topics.iter().filter(|_| !self.validate_only);
        let changes = topics.map(|topic| Change {
            activity: Activity::Update,
            kind: TOPIC,
            name: topic.name.clone(),
            details: json!({"partitions": topic.count}),
            error: errors.get(&topic.name.as_str()),
        });
        changes.for_each(emit);
    }
}

impl AuditedRequest for ElectLeadersRequest {
    /// A request without partitions applies to all of them, so the response is used to report the elections that took place.
    fn changes(&self, response: Option<&ElectLeadersResponse>, emit: &mut dyn FnMut(Change)) {
        let election = if self.election_type == 0 {
            "preferred"
        } else {
            "unclean"
        };
        let change = |topic: &str, partition: i32, error| {
            partition_change(topic, partition, [("election", election.into())], error)
        };
        let Some(response) = response else {
            if self.topic_partitions.is_none() {
                emit(change("*", -1, None));
            }
            let named = self.topic_partitions.iter().flatten();
            let named = named.flat_map(|topic| topic.partitions.iter().map(|index| change(&topic.topic, *index, None)));
            return named.for_each(emit);
        };
        let results = response.replica_election_results.iter();
        let changes = results.flat_map(|topic| {
            let partitions = topic.partition_result.iter();
            partitions.map(|result| change(&topic.topic, result.partition_id, Some(ErrorCode(result.error_code))))
        });
        changes
            .filter(|change| change.error != Some(ErrorCode::ELECTION_NOT_NEEDED))
            .for_each(emit);
    }
}

impl AuditedRequest for AlterPartitionReassignmentsRequest {
    fn changes(&self, response: Option<&AlterPartitionReassignmentsResponse>, emit: &mut dyn FnMut(Change)) {
        let errors = ResponseErrors::new(response, |response| {
            response.responses.iter().flat_map(|topic| {
                let partitions = topic.partitions.iter();
                partitions.map(|result| ((topic.name.as_str(), result.partition_index), result.error_code))
            })
        });
        let errors = errors.with_top_level(response.map(|response| response.error_code));
        let changes = self.topics.iter().flat_map(|topic| {
            topic.partitions.iter().map(|partition| {
                let key = (topic.name.as_str(), partition.partition_index);
                // Null replicas cancel the reassignment in progress.
                let replicas = partition.replicas.as_ref();
                let replicas = replicas.map(|ids| ids.iter().take(ITEMS_PER_EVENT_MAX).collect::<Vec<_>>());
                partition_change(
                    &topic.name,
                    partition.partition_index,
                    [("replicas", json!(replicas))],
                    errors.get(&key),
                )
            })
        });
        changes.for_each(emit);
    }
}

impl AuditedRequest for AlterReplicaLogDirsRequest {
    fn changes(&self, response: Option<&AlterReplicaLogDirsResponse>, emit: &mut dyn FnMut(Change)) {
        let errors = ResponseErrors::new(response, |response| {
            response.results.iter().flat_map(|topic| {
                let partitions = topic.partitions.iter();
                partitions.map(|result| ((topic.topic_name.as_str(), result.partition_index), result.error_code))
            })
        });
        let topics = self
            .dirs
            .iter()
            .flat_map(|dir| dir.topics.iter().map(move |topic| (dir, topic)));
        let changes = topics.flat_map(|(dir, topic)| {
            topic.partitions.iter().map(|index| {
                let key = (topic.name.as_str(), *index);
                partition_change(
                    &topic.name,
                    *index,
                    [("log_dir", truncate(&dir.path).into())],
                    errors.get(&key),
                )
            })
        });
        changes.for_each(emit);
    }
}

/// Returns a change to one partition.
pub(super) fn partition_change<const N: usize>(
    topic: &str,
    partition: i32,
    extra_details: [(&str, Value); N],
    error: Option<ErrorCode>,
) -> Change {
    let mut details = json!({"partition": partition});
    for (name, value) in extra_details {
        details[name] = value;
    }
    Change {
        activity: Activity::Update,
        kind: TOPIC,
        name: truncate(topic),
        details,
        error,
    }
}

pub(super) const TOPIC: &str = "topic";
