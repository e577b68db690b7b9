//! CreateTopics, versions 2 to 7.
//!
//! All topics of a request that pass validation are written as one batch. Version 5 adds the effective configuration to
//! the response, and version 7 the topic ID. A validate-only request gets the same response but writes no records.
//! The built-in topic policy takes the place of `create.topic.policy.class.name`, which names a Java class.

use std::collections::BTreeMap;

use klamm_config::Overrides;
use klamm_machine::Outcome;
use klamm_metadata::ConfigResource;
use klamm_protocol::MetadataRecord;
use klamm_protocol::messages::create_topics_request::{CreatableTopic, CreateTopicsRequest};
use klamm_protocol::messages::create_topics_response::{
    CreatableTopicConfigs, CreatableTopicResult, CreateTopicsResponse,
};
use klamm_protocol::messages::topic_record::TopicRecord;
use klamm_types::{ErrorCode, PartitionId, TopicName, Uuid, validate_topic_name};

use crate::alter_configs::ConfigChange;
use crate::controller::Decision;
use crate::mutation_quotas::MutationQuota;
use crate::random::Random;
use crate::replica_assigner::ReplicaAssigner;
use crate::{ApiError, Controller, ControllerResponse, RECORDS_PER_REQUEST_MAX, RequestContext};

impl Controller {
    pub(crate) fn create_topics(
        &self,
        context: &RequestContext,
        request: CreateTopicsRequest,
        quota: &mut MutationQuota,
    ) -> Decision {
        let names = count_names(&request);
        let creation = TopicCreation {
            controller: self,
            context,
            quota,
            random: Random::new(context.seed),
        };
        let decided = creation.create_all(&request, &names);
        let (records, mut topics) = decided.unwrap_or_else(|error| {
            let accepted = request.topics.iter().filter(|topic| is_accepted(topic, &names));
            let rejected = accepted.map(|topic| error_result(&topic.name, error.clone()));
            (Vec::new(), rejected.collect())
        });
        topics.extend(rejected_names(&names));
        let response = CreateTopicsResponse {
            throttle_time_ms: quota.throttle_ms(),
            topics,
            ..Default::default()
        };
        let records = if request.validate_only { Vec::new() } else { records };
        Outcome::new(records, ControllerResponse::CreateTopics(response))
    }
}

/// One CreateTopics request in progress. Its topics share the client's quota and one sequence of random choices.
struct TopicCreation<'a> {
    controller: &'a Controller,
    context: &'a RequestContext,
    quota: &'a mut MutationQuota,
    random: Random,
}

impl<'a> TopicCreation<'a> {
    fn create_all(
        mut self,
        request: &CreateTopicsRequest,
        names: &BTreeMap<&str, usize>,
    ) -> Result<(Vec<MetadataRecord>, Vec<CreatableTopicResult>), ApiError> {
        let requested: Vec<&CreatableTopic> = request
            .topics
            .iter()
            .filter(|topic| is_accepted(topic, names))
            .collect();
        self.check_total_partitions(&requested)?;
        // Index the existing topics by normalized name, because scanning all topics for each name of a very large request
        // would take minutes.
        let has_several_candidates = requested
            .iter()
            .filter(|topic| may_collide(&topic.name))
            .nth(1)
            .is_some();
        let normalized = has_several_candidates.then(|| self.normalized_names());
        let mut records = Vec::new();
        let mut results = Vec::with_capacity(requested.len());
        for topic in requested {
            let created = self
                .check_new_name(&topic.name, normalized.as_ref())
                .and_then(|()| self.create(topic));
            match created {
                Ok((topic_records, result)) => {
                    records.extend(topic_records);
                    results.push(result);
                }
                Err(error) => results.push(error_result(&topic.name, error)),
            }
            if records.len() > RECORDS_PER_REQUEST_MAX {
                return Err(ApiError::excessively_large());
            }
        }
        Ok((records, results))
    }

    fn check_total_partitions(&self, topics: &[&CreatableTopic]) -> Result<(), ApiError> {
        let counts = topics.iter().map(|topic| match topic.num_partitions {
            _ if !topic.assignments.is_empty() => topic.assignments.len() as i64,
            -1 => self.controller.config.default_partitions.into(),
            count => count.max(0).into(),
        });
        if counts.sum::<i64>() > PARTITIONS_PER_REQUEST_MAX {
            let message = "Excessively large number of partitions per request.";
            return Err(ApiError::new(ErrorCode::POLICY_VIOLATION, message));
        }
        Ok(())
    }

    fn create(&mut self, topic: &CreatableTopic) -> Result<(Vec<MetadataRecord>, CreatableTopicResult), ApiError> {
        let config_records = self.config_records(topic)?;
        let assigner = ReplicaAssigner::new(self.controller);
        let assignments = assigner.assign_topic(&mut self.random, topic)?;
        let factor = assignments.first().map_or(0, Vec::len);
        let controller = self.controller;
        let policy = &controller.config.topic_policy;
        let schema = &controller.config.schema;
        let effective = || schema.effective_topic_values(controller.image(), &requested_overrides(topic));
        policy.check_new_topic(&topic.name, assignments.len(), factor, effective)?;
        self.quota.take(assignments.len())?;
        let topic_id = self.random.uuid();
        let mut records = vec![MetadataRecord::Topic(TopicRecord {
            name: topic.name.clone(),
            topic_id,
            ..Default::default()
        })];
        let result = self.success_result(topic, topic_id, assignments.len(), factor);
        records.extend(config_records);
        for (id, replicas) in (0..).zip(assignments) {
            records.push(assigner.new_partition(topic_id, PartitionId(id), &replicas));
        }
        Ok((records, result))
    }

    /// Returns the existing topics that a new name can collide with, keyed by normalized name.
    fn normalized_names(&self) -> BTreeMap<String, &'a TopicName> {
        let topics = &self.controller.image().topics;
        let names = topics.by_name.keys().filter(|name| may_collide(name));
        let mut normalized = BTreeMap::new();
        for name in names {
            normalized.entry(TopicName::collision_key(name)).or_insert(name);
        }
        normalized
    }

    fn check_new_name(&self, name: &str, normalized: Option<&BTreeMap<String, &TopicName>>) -> Result<(), ApiError> {
        let topics = &self.controller.image().topics;
        if topics.by_name.contains_key(name) {
            let message = format!("Topic '{name}' already exists.");
            return Err(ApiError::new(ErrorCode::TOPIC_ALREADY_EXISTS, message));
        }
        let invalid = |message: String| ApiError::new(ErrorCode::INVALID_TOPIC_EXCEPTION, message);
        validate_topic_name(name).map_err(|error| invalid(error.to_string()))?;
        if !may_collide(name) {
            return Ok(());
        }
        let colliding = match normalized {
            Some(normalized) => normalized.get(&TopicName::collision_key(name)).copied(),
            None => topics.by_name.keys().find(|existing| existing.collides_with(name)),
        };
        match colliding {
            Some(existing) => Err(invalid(format!(
                "Topic '{name}' collides with existing topic: {existing}"
            ))),
            None => Ok(()),
        }
    }

    fn config_records(&self, topic: &CreatableTopic) -> Result<Vec<MetadataRecord>, ApiError> {
        let without_value = topic.configs.iter().filter(|config| config.value.is_none());
        let without_value: Vec<&str> = without_value.map(|config| config.name.as_str()).collect();
        if !without_value.is_empty() {
            let message = format!(
                "Null value not supported for topic configs: {}",
                without_value.join(",")
            );
            return Err(ApiError::new(ErrorCode::INVALID_CONFIG, message));
        }
        if topic.configs.is_empty() {
            return Ok(Vec::new());
        }
        let changes: BTreeMap<String, ConfigChange> = topic
            .configs
            .iter()
            .map(|config| (config.name.clone(), ConfigChange::set(config.value.clone())))
            .collect();
        self.controller
            .change_configs(self.context, &ConfigResource::topic(&topic.name), &changes, true)
    }

    fn success_result(
        &self,
        topic: &CreatableTopic,
        topic_id: Uuid,
        partitions: usize,
        factor: usize,
    ) -> CreatableTopicResult {
        let result = CreatableTopicResult {
            name: topic.name.clone(),
            topic_id,
            error_message: None,
            ..Default::default()
        };
        if !self.context.may_describe(&topic.name) {
            return CreatableTopicResult {
                topic_config_error_code: ErrorCode::TOPIC_AUTHORIZATION_FAILED.0,
                ..result
            };
        }
        let overrides = requested_overrides(topic);
        let effective = self.controller.config.schema.effective_topic_configs(
            self.controller.image(),
            self.controller.config.node_id,
            &overrides,
        );
        let configs = effective.into_iter().map(|entry| CreatableTopicConfigs {
            name: entry.name,
            value: entry.value.filter(|_| !entry.is_sensitive),
            config_source: entry.source.code(),
            is_sensitive: entry.is_sensitive,
            ..Default::default()
        });
        CreatableTopicResult {
            num_partitions: i32::try_from(partitions).unwrap_or(i32::MAX),
            replication_factor: i16::try_from(factor).unwrap_or(i16::MAX),
            configs: Some(configs.collect()),
            ..result
        }
    }
}

fn requested_overrides(topic: &CreatableTopic) -> Overrides {
    let configs = topic.configs.iter();
    configs
        .filter_map(|config| Some((config.name.clone(), config.value.clone()?)))
        .collect()
}

fn may_collide(name: &str) -> bool {
    name.contains(['.', '_'])
}

fn is_accepted(topic: &CreatableTopic, names: &BTreeMap<&str, usize>) -> bool {
    names.get(topic.name.as_str()) == Some(&1) && topic.name != METADATA_TOPIC
}

fn count_names(request: &CreateTopicsRequest) -> BTreeMap<&str, usize> {
    let mut names = BTreeMap::new();
    for topic in &request.topics {
        *names.entry(topic.name.as_str()).or_default() += 1;
    }
    names
}

fn rejected_names(names: &BTreeMap<&str, usize>) -> Vec<CreatableTopicResult> {
    let rejected = names.iter().filter_map(|(name, count)| {
        let message = match *count {
            1 if *name != METADATA_TOPIC => return None,
            1 => format!("Creation of internal topic {METADATA_TOPIC} is prohibited."),
            _ => "Duplicate topic name.".to_owned(),
        };
        Some(error_result(name, ApiError::new(ErrorCode::INVALID_REQUEST, message)))
    });
    rejected.collect()
}

fn error_result(name: &str, error: ApiError) -> CreatableTopicResult {
    CreatableTopicResult {
        name: name.to_owned(),
        error_code: error.code.0,
        error_message: error.message,
        ..Default::default()
    }
}

const METADATA_TOPIC: &str = "__cluster_metadata";
const PARTITIONS_PER_REQUEST_MAX: i64 = 10_000;
