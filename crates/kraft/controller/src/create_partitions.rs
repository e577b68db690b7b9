//! CreatePartitions, versions 0 to 3: adds partitions to a topic. The partition count can never decrease.

use std::collections::BTreeMap;

use klamm_machine::Outcome;
use klamm_protocol::MetadataRecord;
use klamm_protocol::messages::create_partitions_request::{CreatePartitionsRequest, CreatePartitionsTopic};
use klamm_protocol::messages::create_partitions_response::{CreatePartitionsResponse, CreatePartitionsTopicResult};
use klamm_types::{ErrorCode, PartitionId};

use crate::controller::Decision;
use crate::error::code_and_message;
use crate::mutation_quotas::MutationQuota;
use crate::random::Random;
use crate::replica_assigner::ReplicaAssigner;
use crate::{ApiError, Controller, ControllerResponse, RECORDS_PER_REQUEST_MAX, RequestContext};

impl Controller {
    pub(crate) fn create_partitions(
        &self,
        context: &RequestContext,
        request: CreatePartitionsRequest,
        quota: &mut MutationQuota,
    ) -> Decision {
        let mut random = Random::new(context.seed);
        let mut records = Vec::new();
        let mut results = Vec::with_capacity(request.topics.len());
        let mut counts = BTreeMap::<&str, usize>::new();
        for topic in &request.topics {
            *counts.entry(&topic.name).or_default() += 1;
        }
        let distinct = request
            .topics
            .iter()
            .filter(|topic| counts.get(&*topic.name) == Some(&1));
        let additional = distinct.map(|topic| self.additional_partitions(topic));
        if additional.fold(0, usize::saturating_add) > RECORDS_PER_REQUEST_MAX {
            return Outcome::reply(ControllerResponse::CreatePartitions(too_many_partitions(
                &request, quota,
            )));
        }
        for topic in &request.topics {
            // Return one result per name, even if the name is repeated.
            match counts.get_mut(&*topic.name).map_or(0, std::mem::take) {
                1 => {}
                0 => continue,
                _ => {
                    let error = ApiError::new(ErrorCode::INVALID_REQUEST, "Duplicate topic name.");
                    results.push(result(&topic.name, Err(error)));
                    continue;
                }
            }
            let added = self.add_partitions(&mut random, topic, quota);
            results.push(result(&topic.name, added.as_ref().map(|_| ()).map_err(ApiError::clone)));
            records.extend(added.unwrap_or_default());
        }
        if request.validate_only {
            records.clear();
        }
        let response = CreatePartitionsResponse {
            throttle_time_ms: quota.throttle_ms(),
            results,
            ..Default::default()
        };
        Outcome::new(records, ControllerResponse::CreatePartitions(response))
    }

    /// Returns the number of partitions that `requested` adds, which is 0 for an unknown topic or a count that is too low.
    fn additional_partitions(&self, requested: &CreatePartitionsTopic) -> usize {
        let count = usize::try_from(requested.count).unwrap_or(0);
        let topic = self.image().topics.get_by_name(&requested.name);
        topic.map_or(0, |topic| count.saturating_sub(topic.partitions.len()))
    }

    fn add_partitions(
        &self,
        random: &mut Random,
        requested: &CreatePartitionsTopic,
        quota: &mut MutationQuota,
    ) -> Result<Vec<MetadataRecord>, ApiError> {
        let topic = self.image().topics.get_by_name(&requested.name);
        let topic = topic.ok_or_else(|| ApiError::code_only(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION))?;
        let current_count = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
        let additional = check_partition_count(requested, current_count)?;
        let policy = &self.config.topic_policy;
        policy.check_expansion(&requested.name, topic.partitions.len() + additional)?;
        quota.take(additional)?;
        let assigner = ReplicaAssigner::new(self);
        let assignments = assigner.assign_additional_partitions(random, requested, topic, current_count, additional)?;
        let ids = (current_count..).map(PartitionId);
        let records = ids.zip(assignments);
        Ok(records
            .map(|(id, replicas)| assigner.new_partition(topic.id, id, &replicas))
            .collect())
    }
}

/// Validates the requested partition count and returns the number of partitions to add.
fn check_partition_count(requested: &CreatePartitionsTopic, current_count: i32) -> Result<usize, ApiError> {
    let invalid = |message: String| Err(ApiError::new(ErrorCode::INVALID_PARTITIONS, message));
    if requested.count == current_count {
        return invalid(format!("Topic already has {current_count} partition(s)."));
    }
    let additional = requested
        .count
        .checked_sub(current_count)
        .and_then(|n| usize::try_from(n).ok());
    let Some(additional) = additional else {
        return invalid(format!(
            "The topic {} currently has {current_count} partition(s); {} would not be an increase.",
            requested.name, requested.count
        ));
    };
    match &requested.assignments {
        Some(manual) if manual.len() != additional => Err(ApiError::new(
            ErrorCode::INVALID_REPLICA_ASSIGNMENT,
            format!(
                "Attempted to add {additional} additional partition(s), but only {} assignment(s) were specified.",
                manual.len()
            ),
        )),
        _ => Ok(additional),
    }
}

/// Rejects every topic of a request that exceeds the limit on additional partitions.
fn too_many_partitions(request: &CreatePartitionsRequest, quota: &MutationQuota) -> CreatePartitionsResponse {
    let message = "Excessively large number of additional partitions per request.";
    let reject =
        |topic: &CreatePartitionsTopic| result(&topic.name, Err(ApiError::new(ErrorCode::POLICY_VIOLATION, message)));
    CreatePartitionsResponse {
        throttle_time_ms: quota.throttle_ms(),
        results: request.topics.iter().map(reject).collect(),
        ..Default::default()
    }
}

fn result(name: &str, outcome: Result<(), ApiError>) -> CreatePartitionsTopicResult {
    let (error_code, error_message) = code_and_message(outcome);
    CreatePartitionsTopicResult {
        name: name.to_owned(),
        error_code,
        error_message,
        ..Default::default()
    }
}
