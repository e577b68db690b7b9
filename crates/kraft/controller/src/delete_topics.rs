//! DeleteTopics, versions 1 to 6: by name, or from version 6 on by id (KIP-516).
//!
//! The caller has already authorized the request. A topic that appears twice in a request, even once by name and once
//! by ID, is not deleted.

use std::collections::BTreeMap;

use klamm_machine::Outcome;
use klamm_protocol::MetadataRecord;
use klamm_protocol::messages::delete_topics_response::{DeletableTopicResult, DeleteTopicsResponse};
use klamm_protocol::messages::{DeleteTopicsRequest, RemoveTopicRecord};
use klamm_types::{ErrorCode, Uuid};

use crate::controller::Decision;
use crate::error::code_and_message;
use crate::mutation_quotas::MutationQuota;
use crate::{ApiError, Controller, ControllerResponse, RECORDS_PER_REQUEST_MAX, RequestContext};

/// The number of occurrences of each topic name and ID in the request.
#[derive(Default)]
struct RequestedTopics {
    names: BTreeMap<String, usize>,
    ids: BTreeMap<Uuid, usize>,
    rejected: Vec<DeletableTopicResult>,
}

impl Controller {
    pub(crate) fn delete_topics(
        &self,
        context: &RequestContext,
        request: DeleteTopicsRequest,
        quota: &mut MutationQuota,
    ) -> Decision {
        let (records, responses) = self.try_delete_topics(context, request, quota);
        let response = DeleteTopicsResponse {
            throttle_time_ms: quota.throttle_ms(),
            responses,
            ..Default::default()
        };
        Outcome::new(records, ControllerResponse::DeleteTopics(response))
    }

    fn try_delete_topics(
        &self,
        context: &RequestContext,
        request: DeleteTopicsRequest,
        quota: &mut MutationQuota,
    ) -> (Vec<MetadataRecord>, Vec<DeletableTopicResult>) {
        let requested = RequestedTopics::from_request(request);
        if !self.config.delete_topic_enable {
            // Versions before 3 do not support `TOPIC_DELETION_DISABLED`.
            let code = match context.api_version {
                ..3 => ErrorCode::INVALID_REQUEST,
                3.. => ErrorCode::TOPIC_DELETION_DISABLED,
            };
            return (Vec::new(), requested.reject_all(code));
        }
        let (deleted, mut responses) = self.resolve(&requested);
        if deleted.len() > RECORDS_PER_REQUEST_MAX {
            return (Vec::new(), requested.reject_all(ErrorCode::POLICY_VIOLATION));
        }
        let mut records = Vec::with_capacity(deleted.len());
        for (topic_id, name) in deleted {
            let topic = self.image().topics.get(topic_id);
            let charged = quota.take(topic.map_or(0, |topic| topic.partitions.len()));
            if charged.is_ok() {
                records.push(MetadataRecord::RemoveTopic(RemoveTopicRecord {
                    topic_id,
                    ..Default::default()
                }));
            }
            responses.push(result(Some(&name), topic_id, charged));
        }
        (records, responses)
    }

    /// Returns the topics to delete, and error results for the others.
    fn resolve(&self, requested: &RequestedTopics) -> (BTreeMap<Uuid, String>, Vec<DeletableTopicResult>) {
        let invalid = |message: &str| ApiError::new(ErrorCode::INVALID_REQUEST, message);
        let topics = &self.image().topics;
        let mut rejected = requested.rejected.clone();
        let mut found = BTreeMap::new();
        for (id, count) in &requested.ids {
            match topics.get(*id) {
                _ if *count > 1 => rejected.push(result(None, *id, Err(invalid("Duplicate topic id.")))),
                Some(topic) => drop(found.insert(*id, topic.name.as_str().to_owned())),
                None => rejected.push(result(None, *id, Err(ApiError::from_code(ErrorCode::UNKNOWN_TOPIC_ID)))),
            }
        }
        for (name, count) in &requested.names {
            let unknown = || ApiError::from_code(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
            match topics.id(name) {
                _ if *count > 1 => {
                    let error = invalid("Duplicate topic name.");
                    rejected.push(result(Some(name), Uuid::ZERO, Err(error)));
                }
                Some(id) if requested.ids.contains_key(&id) => {
                    found.remove(&id);
                    let error = invalid("The provided topic name maps to an ID that was already supplied.");
                    rejected.push(result(Some(name), id, Err(error)));
                }
                Some(id) => drop(found.insert(id, name.clone())),
                None => rejected.push(result(Some(name), Uuid::ZERO, Err(unknown()))),
            }
        }
        (found, rejected)
    }
}

impl RequestedTopics {
    fn from_request(request: DeleteTopicsRequest) -> Self {
        let mut requested = Self::default();
        for name in request.topic_names {
            *requested.names.entry(name).or_default() += 1;
        }
        for topic in request.topics {
            let message = match (topic.name, topic.topic_id) {
                (None, Uuid::ZERO) => Err((None, "Neither topic name nor id were specified.")),
                (None, id) => {
                    *requested.ids.entry(id).or_default() += 1;
                    Ok(())
                }
                (Some(name), Uuid::ZERO) => {
                    *requested.names.entry(name).or_default() += 1;
                    Ok(())
                }
                (Some(name), _) => Err((Some(name), "You may not specify both topic name and topic id.")),
            };
            if let Err((name, message)) = message {
                let error = ApiError::new(ErrorCode::INVALID_REQUEST, message);
                requested
                    .rejected
                    .push(result(name.as_deref(), topic.topic_id, Err(error)));
            }
        }
        requested
    }

    /// Returns the results for a request that fails as a whole: an error code for each topic, without a message.
    fn reject_all(&self, code: ErrorCode) -> Vec<DeletableTopicResult> {
        let names = self.names.keys().map(|name| (Some(name.as_str()), Uuid::ZERO));
        let ids = self.ids.keys().map(|id| (None, *id));
        let all = names.chain(ids);
        all.map(|(name, id)| result(name, id, Err(ApiError::code_only(code))))
            .collect()
    }
}

fn result(name: Option<&str>, topic_id: Uuid, outcome: Result<(), ApiError>) -> DeletableTopicResult {
    let (error_code, error_message) = code_and_message(outcome);
    DeletableTopicResult {
        name: name.map(str::to_owned),
        topic_id,
        error_code,
        error_message,
        ..Default::default()
    }
}
