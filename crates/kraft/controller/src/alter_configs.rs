//! AlterConfigs, versions 0 to 2, and IncrementalAlterConfigs, versions 0 and 1 (KIP-339): dynamic configurations of
//! topics, brokers, groups and client metrics.
//!
//! AlterConfigs replaces all values of a resource, while IncrementalAlterConfigs sets, deletes, appends and subtracts.
//! Each resource succeeds or fails atomically and independently. A broker value is written even if it is unchanged, so
//! that the broker reloads its files (KAFKA-14136). Logger levels are not metadata and are not handled here.

use std::collections::{BTreeMap, BTreeSet};

use klamm_config::Overrides;
use klamm_machine::Outcome;
use klamm_metadata::{ConfigResource, MetadataImage, ResourceType};
use klamm_protocol::MetadataRecord;
use klamm_protocol::messages::alter_configs_response::{self as legacy, AlterConfigsResponse};
use klamm_protocol::messages::incremental_alter_configs_request::{AlterableConfig, IncrementalAlterConfigsRequest};
use klamm_protocol::messages::incremental_alter_configs_response::{
    self as incremental, IncrementalAlterConfigsResponse,
};
use klamm_protocol::messages::{AlterConfigsRequest, ClearElrRecord, ConfigRecord};
use klamm_types::{ErrorCode, NodeId, validate_topic_name};

use crate::controller::Decision;
use crate::error::code_and_message;
use crate::mirror_revisions::check_mirror_revisions;
use crate::{ApiError, ConfigSchema, Controller, ControllerResponse, RECORDS_PER_REQUEST_MAX, RequestContext};

/// The operation to apply to one configuration value.
#[derive(Clone, Debug)]
pub(crate) enum ConfigChange {
    Set(Option<String>),
    Append(String),
    Subtract(String),
}

/// One resource of a request, before validation.
struct ResourceChanges {
    kind: i8,
    name: String,
    changes: Result<BTreeMap<String, ConfigChange>, ApiError>,
}

struct ResourceResult {
    kind: i8,
    name: String,
    outcome: Result<(), ApiError>,
}

impl ConfigChange {
    pub(crate) fn set(value: Option<String>) -> Self {
        Self::Set(value)
    }
}

impl Controller {
    pub(crate) fn alter_configs(&self, context: &RequestContext, request: AlterConfigsRequest) -> Decision {
        let resources = request.resources.into_iter().map(|resource| {
            let configs = resource.configs.into_iter();
            let mut changes: BTreeMap<String, ConfigChange> = configs
                .map(|config| (config.name, ConfigChange::Set(config.value)))
                .collect();
            if let Some(kind) = ResourceType::from_id(resource.resource_type) {
                let config_resource = ConfigResource::new(kind, &resource.resource_name);
                for (name, _) in self.image().configs.for_resource(&config_resource) {
                    changes.entry(name.to_owned()).or_insert(ConfigChange::Set(None));
                }
            }
            ResourceChanges {
                kind: resource.resource_type,
                name: resource.resource_name,
                changes: Ok(changes),
            }
        });
        let (records, results) = self.alter_resources(context, resources.collect(), request.validate_only);
        let responses = results.into_iter().map(|result| {
            let (error_code, error_message) = code_and_message(result.outcome);
            legacy::AlterConfigsResourceResponse {
                error_code,
                error_message,
                resource_type: result.kind,
                resource_name: result.name,
                ..Default::default()
            }
        });
        let response = AlterConfigsResponse {
            responses: responses.collect(),
            ..Default::default()
        };
        Outcome::new(records, ControllerResponse::AlterConfigs(response))
    }

    pub(crate) fn incremental_alter_configs(
        &self,
        context: &RequestContext,
        request: IncrementalAlterConfigsRequest,
    ) -> Decision {
        let resources = request.resources.into_iter().map(|resource| ResourceChanges {
            kind: resource.resource_type,
            name: resource.resource_name,
            changes: incremental_changes(resource.configs),
        });
        let (records, results) = self.alter_resources(context, resources.collect(), request.validate_only);
        let responses = results.into_iter().map(|result| {
            let (error_code, error_message) = code_and_message(result.outcome);
            incremental::AlterConfigsResourceResponse {
                error_code,
                error_message,
                resource_type: result.kind,
                resource_name: result.name,
                ..Default::default()
            }
        });
        let response = IncrementalAlterConfigsResponse {
            responses: responses.collect(),
            ..Default::default()
        };
        Outcome::new(records, ControllerResponse::IncrementalAlterConfigs(response))
    }

    fn alter_resources(
        &self,
        context: &RequestContext,
        resources: Vec<ResourceChanges>,
        validate_only: bool,
    ) -> (Vec<MetadataRecord>, Vec<ResourceResult>) {
        let duplicates = duplicates(&resources);
        let mut reported = BTreeSet::new();
        let mut records = Vec::new();
        let mut results = Vec::new();
        for ResourceChanges { kind, name, changes } in resources {
            let key = (kind, name.clone());
            let outcome = match ResourceType::from_id(kind) {
                None => Err(ApiError::new(
                    ErrorCode::UNSUPPORTED_VERSION,
                    format!("Unknown resource type {kind}."),
                )),
                Some(_) if duplicates.contains(&key) && !reported.insert(key.clone()) => continue,
                Some(_) if duplicates.contains(&key) => {
                    Err(ApiError::new(ErrorCode::INVALID_REQUEST, "Duplicate resource."))
                }
                Some(kind) => {
                    let resource = ConfigResource::new(kind, &name);
                    changes.and_then(|changes| self.change_configs(context, &resource, &changes, false))
                }
            };
            let outcome = outcome.map(|changed| records.extend(changed));
            results.push(ResourceResult { kind, name, outcome });
        }
        // Partition change records do not count toward the per-request record limit. The client did not request them: they
        // only preserve the leader candidates of leaderless partitions.
        let is_requested = |record: &&MetadataRecord| !matches!(record, MetadataRecord::PartitionChange(_));
        if records.iter().filter(is_requested).count() > RECORDS_PER_REQUEST_MAX {
            for result in &mut results {
                result.outcome = Err(ApiError::excessively_large());
            }
            records.clear();
        }
        if validate_only {
            records.clear();
        }
        (records, results)
    }

    /// Validates the configuration changes to one resource and returns the records that apply them. `is_new` means that the
    /// resource is a topic that the same request creates.
    pub(crate) fn change_configs(
        &self,
        context: &RequestContext,
        resource: &ConfigResource,
        changes: &BTreeMap<String, ConfigChange>,
        is_new: bool,
    ) -> Result<Vec<MetadataRecord>, ApiError> {
        let validator = ConfigValidator {
            image: self.image(),
            schema: &self.config.schema,
            context,
            resource,
            is_new,
        };
        let current_values = self.image().configs.for_resource(resource);
        let existing: Overrides = current_values.map(|(k, v)| (k.to_owned(), v.to_owned())).collect();
        let mut requested = existing.clone();
        let mut records = Vec::new();
        for (name, change) in changes {
            let current = existing.get(name);
            let value = change.apply(resource.kind, name, current)?;
            if value.as_ref() == current && resource.kind != ResourceType::Broker {
                continue;
            }
            validator.check_change(name, value.as_deref(), current)?;
            match &value {
                Some(value) => drop(requested.insert(name.clone(), value.clone())),
                None => drop(requested.remove(name)),
            }
            records.push(config_record(resource, name, value));
        }
        validator.check_resource(&requested, &existing)?;
        check_mirror_revisions(&existing, &requested)?;
        // CreateTopics checks a new topic against the policy itself, so that one error lists all violations.
        if resource.kind == ResourceType::Topic && !is_new {
            let policy = &self.config.topic_policy;
            let schema = &self.config.schema;
            let effective = || schema.effective_topic_values(self.image(), &requested);
            policy.check_config_change(&resource.name, &existing, &requested, effective)?;
        }
        if self.image().features.elr_enabled() && changes_min_isr(&records) {
            records.push(clear_elr_record(resource));
            records.extend(self.restore_leaderless_elrs(resource));
        }
        Ok(records)
    }
}

/// Validates the configuration changes to one resource.
struct ConfigValidator<'a> {
    image: &'a MetadataImage,
    schema: &'a ConfigSchema,
    context: &'a RequestContext,
    resource: &'a ConfigResource,
    /// Whether the resource is a topic that the same request creates.
    is_new: bool,
}

impl ConfigValidator<'_> {
    /// Checks the rules that depend on the cluster's features and are therefore not in the configuration schema.
    fn check_change(&self, name: &str, value: Option<&str>, current: Option<&String>) -> Result<(), ApiError> {
        let invalid = |message: &str| Err(ApiError::new(ErrorCode::INVALID_CONFIG, message));
        let is_broker = self.resource.kind == ResourceType::Broker;
        let elr_enabled = self.image.features.elr_enabled();
        if is_broker && name == MIN_ISR && elr_enabled {
            if !self.resource.name.is_empty() {
                return invalid("Broker-level min.insync.replicas cannot be altered while ELR is enabled.");
            }
            if value.is_none() {
                return invalid("Cluster-level min.insync.replicas cannot be removed while ELR is enabled.");
            }
        }
        if is_broker && name == CORDONED_LOG_DIRS {
            if !self.image.metadata_version().supports_cordoned_log_dirs() {
                return invalid(
                    "The cordoned.log.dirs configuration value cannot be set because it requires metadata.version >= \
                     4.3-IV0",
                );
            }
            if !self.context.is_forwarded && !is_subset(value, current) {
                return invalid(
                    "When updating cordoned.log.dirs via controllers,  the new value must be a subset of the current \
                     configuration value.",
                );
            }
        }
        // Limit the value's length in bytes. Kafka limits the number of characters instead, and can then fail to serialize
        // the record.
        if value.is_some_and(|value| value.len() > VALUE_BYTES_MAX) {
            return invalid(
                "The configuration value cannot be added because it exceeds the maximum value size of 32767 bytes.",
            );
        }
        Ok(())
    }

    fn check_resource(&self, requested: &Overrides, existing: &Overrides) -> Result<(), ApiError> {
        let name = self.resource.name.as_str();
        check_resource_name(self.resource.kind, name)?;
        let validated = self.schema.validate(self.resource, requested, existing);
        validated.map_err(|error| {
            let code = if error.is_invalid_request() {
                ErrorCode::INVALID_REQUEST
            } else {
                ErrorCode::INVALID_CONFIG
            };
            ApiError::new(code, error.message())
        })?;
        match self.resource.kind {
            ResourceType::Topic if !self.is_new && self.image.topics.id(name).is_none() => Err(ApiError::new(
                ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
                format!("The topic '{name}' does not exist."),
            )),
            ResourceType::Broker if !name.is_empty() && !self.is_known_node(name) => Err(ApiError::new(
                ErrorCode::BROKER_ID_NOT_REGISTERED,
                format!("No node with id {name} found."),
            )),
            _ => Ok(()),
        }
    }

    fn is_known_node(&self, name: &str) -> bool {
        let cluster = &self.image.cluster;
        name.parse().map(NodeId).is_ok_and(|id| {
            cluster.broker(id).is_some() || cluster.controller(id).is_some() || self.context.voters.contains(&id)
        })
    }
}

impl ConfigChange {
    fn apply(&self, kind: ResourceType, key: &str, current: Option<&String>) -> Result<Option<String>, ApiError> {
        let (operation, items) = match self {
            Self::Set(value) => return Ok(value.clone()),
            Self::Append(items) => ("APPEND", items),
            Self::Subtract(items) => ("SUBTRACT", items),
        };
        if !ConfigSchema::is_list(kind, key) {
            let message = format!("Can't {operation} to key {key} because its type is not LIST.");
            return Err(ApiError::new(ErrorCode::INVALID_CONFIG, message));
        }
        let text = current
            .map(String::as_str)
            .or_else(|| ConfigSchema::default_text(kind, key));
        let mut list: Vec<&str> = text
            .unwrap_or_default()
            .split(',')
            .filter(|item| !item.is_empty())
            .collect();
        for item in items.split(',') {
            let index = list.iter().position(|existing| *existing == item);
            match (self, index) {
                (Self::Subtract(_), Some(index)) => drop(list.remove(index)),
                (Self::Append(_), None) => list.push(item),
                _ => {}
            }
        }
        Ok(Some(list.join(",")))
    }
}

fn incremental_changes(configs: Vec<AlterableConfig>) -> Result<BTreeMap<String, ConfigChange>, ApiError> {
    let invalid = |message: String| ApiError::new(ErrorCode::INVALID_REQUEST, message);
    let needs_value = configs.iter().filter(|config| config.config_operation != DELETE);
    let without_value: Vec<&str> = needs_value
        .filter(|config| config.value.is_none())
        .map(|config| config.name.as_str())
        .collect();
    if !without_value.is_empty() {
        return Err(invalid(format!(
            "Null value not supported for : {}",
            without_value.join(",")
        )));
    }
    let mut changes = BTreeMap::new();
    for config in configs {
        let value = config.value.unwrap_or_default();
        let change = match config.config_operation {
            SET => ConfigChange::Set(Some(value)),
            DELETE => ConfigChange::Set(None),
            APPEND => ConfigChange::Append(value),
            SUBTRACT => ConfigChange::Subtract(value),
            unknown => return Err(invalid(format!("Unknown operations type {unknown}"))),
        };
        if changes.insert(config.name, change).is_some() {
            return Err(invalid("Error due to duplicate config keys".to_owned()));
        }
    }
    Ok(changes)
}

fn check_resource_name(kind: ResourceType, name: &str) -> Result<(), ApiError> {
    let invalid = |message: &str| Err(ApiError::new(ErrorCode::INVALID_REQUEST, message));
    match kind {
        ResourceType::Topic if name.is_empty() => invalid("Default topic resources are not allowed."),
        ResourceType::Topic => validate_topic_name(name)
            .map_err(|error| ApiError::new(ErrorCode::INVALID_TOPIC_EXCEPTION, error.to_string())),
        ResourceType::Broker if name.is_empty() => Ok(()),
        ResourceType::Broker => match name.parse::<i32>() {
            Err(_) => invalid("Unable to parse broker name as a base 10 number."),
            Ok(..0) => invalid("Invalid negative broker ID."),
            Ok(_) => Ok(()),
        },
        ResourceType::Group if name.is_empty() => invalid("Default group resources are not allowed."),
        ResourceType::ClientMetrics if name.is_empty() => invalid("Subscription name can't be empty"),
        ResourceType::Group | ResourceType::ClientMetrics => Ok(()),
        ResourceType::BrokerLogger => invalid("Unknown resource type BROKER_LOGGER"),
    }
}

fn duplicates(resources: &[ResourceChanges]) -> BTreeSet<(i8, String)> {
    let mut seen = BTreeSet::new();
    let keys = resources.iter().map(|resource| (resource.kind, resource.name.clone()));
    keys.filter(|key| !seen.insert(key.clone())).collect()
}

/// Returns whether a configuration change only uncordons log directories. A request that cordons a directory must go
/// through the broker that owns the directory.
fn is_subset(requested: Option<&str>, current: Option<&String>) -> bool {
    let requested = requested.map(str::trim).unwrap_or_default();
    let current: Vec<&str> = current
        .map(|current| current.trim().split(',').map(str::trim).collect())
        .unwrap_or_default();
    requested.is_empty()
        || requested
            .split(',')
            .all(|directory| current.contains(&directory.trim()))
}

fn config_record(resource: &ConfigResource, name: &str, value: Option<String>) -> MetadataRecord {
    MetadataRecord::Config(ConfigRecord {
        resource_type: resource.kind.id(),
        resource_name: resource.name.clone(),
        name: name.to_owned(),
        value,
        ..Default::default()
    })
}

fn changes_min_isr(records: &[MetadataRecord]) -> bool {
    let is_min_isr =
        |record: &MetadataRecord| matches!(record, MetadataRecord::Config(config) if config.name == MIN_ISR);
    records.iter().any(is_min_isr)
}

/// Returns the record that clears the eligible leader replicas, which a change of `min.insync.replicas` invalidates.
pub(crate) fn clear_elr_record(resource: &ConfigResource) -> MetadataRecord {
    let topic_name = match resource.kind {
        ResourceType::Topic => resource.name.clone(),
        _ => String::new(),
    };
    MetadataRecord::ClearElr(ClearElrRecord {
        topic_name,
        ..Default::default()
    })
}

const MIN_ISR: &str = "min.insync.replicas";
const CORDONED_LOG_DIRS: &str = "cordoned.log.dirs";
const VALUE_BYTES_MAX: usize = 32_767;

const SET: i8 = 0;
const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;
