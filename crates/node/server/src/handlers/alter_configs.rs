//! AlterConfigs, versions 0 to 2, and IncrementalAlterConfigs, versions 0 and 1.
//!
//! The broker validates its own new configuration, and applies log levels itself without persisting them (KIP-412,
//! incremental only). The rest is forwarded to the controller, and the results are merged in request order. The response to a
//! change of `cordoned.log.dirs` waits until the controller places replicas accordingly.

use std::collections::{BTreeMap, BTreeSet};

use klamm_config::{BrokerConfigs, ConfigType, DefaultValue, Overrides, Scope};
use klamm_controller::check_mirror_revisions;
use klamm_metadata::{ConfigResource, ResourceType};
use klamm_protocol::messages::incremental_alter_configs_request::AlterableConfig;
use klamm_protocol::messages::{
    AlterConfigsRequest, AlterConfigsResponse, EnvelopeRequest, IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse, alter_configs_request, alter_configs_response, incremental_alter_configs_request,
    incremental_alter_configs_response,
};
use klamm_protocol::{EncodeError, Encoder, Message};
use klamm_types::{ErrorCode, NodeId};

use crate::authorization::{Access, Operation, Resource};
use crate::broker::{Broker, envelope};
use crate::config::{BrokerChange, BrokerChanges, LEVELS, ListenerChange, LogLevels, ROOT_LOGGER};
use crate::controller::ControllerNode;
use crate::error_code::Failure;
use crate::request::{Call, HandlerOutcome, Origin, RequestError, ResponseBuffer};
use crate::session::Session;

/// A resource's type and name, as sent in the request.
type ResourceId = (i8, String);

/// The results for resources handled locally; the controller handles the others.
type ResourceResults = BTreeMap<ResourceId, Failure>;

pub(crate) fn legacy(
    session: &Session<'_>,
    request: AlterConfigsRequest,
    _: &mut ResponseBuffer,
) -> Result<HandlerOutcome, RequestError> {
    let ids: Vec<ResourceId> = request
        .resources
        .iter()
        .map(|r| (r.resource_type, r.resource_name.clone()))
        .collect();
    let mut local_results = reject_duplicates(&ids);
    let mut changes = BrokerChanges::default();
    for (resource, id) in request.resources.iter().zip(&ids) {
        if local_results.contains_key(id) {
            continue;
        }
        match check_legacy(session, resource) {
            Ok(change) => changes.add(id, change, request.validate_only),
            Err(failure) => drop(local_results.insert(id.clone(), failure)),
        }
    }
    let mut remaining = request;
    let broker = session.broker.clone();
    let to = session.call.to;
    let header = envelope(session.call, |_| Ok(()))?;
    Ok(HandlerOutcome::defer(to, async move {
        local_results.extend(rehearse(changes.listeners).await);
        remaining
            .resources
            .retain(|r| !local_results.contains_key(&(r.resource_type, r.resource_name.clone())));
        let envelope = with_body(header, &remaining, to.version)?;
        let mut results = local_results;
        if !remaining.resources.is_empty() {
            let response = broker.forwarder.forward(&envelope, to, &remaining).await?;
            results.extend(response.responses.into_iter().map(|r| {
                let failure = failure(r.error_code, r.error_message);
                ((r.resource_type, r.resource_name), failure)
            }));
        }
        if let Some((id, paths)) = changes.cordon
            && results.get(&id).is_some_and(|result| result.code == ErrorCode::NONE)
        {
            broker.resources.wait_for_cordon(broker.node_id, &paths).await;
        }
        let responses = pair_with_results(ids, &results);
        let responses = responses.map(
            |((kind, name), failure)| alter_configs_response::AlterConfigsResourceResponse {
                error_code: failure.code.0,
                error_message: failure.message,
                resource_type: kind,
                resource_name: name,
                ..Default::default()
            },
        );
        let response = AlterConfigsResponse {
            responses: responses.collect(),
            ..Default::default()
        };
        Ok(response)
    }))
}

pub(crate) fn incremental(
    session: &Session<'_>,
    request: IncrementalAlterConfigsRequest,
    _: &mut ResponseBuffer,
) -> Result<HandlerOutcome, RequestError> {
    let ids = resource_ids(&request);
    let mut local_results = reject_duplicates(&ids);
    let mut changes = BrokerChanges::default();
    for (resource, id) in request.resources.iter().zip(&ids) {
        if local_results.contains_key(id) {
            continue;
        }
        match check_incremental(session, resource, request.validate_only) {
            Ok(NextStep::Forward(change)) => changes.add(id, change, request.validate_only),
            Ok(NextStep::Done) => drop(local_results.insert(id.clone(), Failure::default())),
            Err(failure) => drop(local_results.insert(id.clone(), failure)),
        }
    }
    let mut remaining = request;
    let broker = session.broker.clone();
    let to = session.call.to;
    let header = envelope(session.call, |_| Ok(()))?;
    Ok(HandlerOutcome::defer(to, async move {
        local_results.extend(rehearse(changes.listeners).await);
        remaining
            .resources
            .retain(|r| !local_results.contains_key(&(r.resource_type, r.resource_name.clone())));
        let envelope = with_body(header, &remaining, to.version)?;
        let response = if remaining.resources.is_empty() {
            IncrementalAlterConfigsResponse::default()
        } else {
            broker.forwarder.forward(&envelope, to, &remaining).await?
        };
        if let Some(((kind, name), paths)) = changes.cordon
            && response
                .responses
                .iter()
                .any(|r| (r.resource_type, &r.resource_name, r.error_code) == (kind, &name, 0))
        {
            broker.resources.wait_for_cordon(broker.node_id, &paths).await;
        }
        Ok(assemble(ids, local_results, response))
    }))
}

/// Handles a request that a client sent directly to a controller. Applies changes to this controller's log levels, and
/// passes all other resources to the state machine.
pub(crate) fn log_levels(
    node: &ControllerNode,
    call: Call<'_>,
    origin: Origin,
    request: IncrementalAlterConfigsRequest,
) -> HandlerOutcome {
    let is_logger = |r: &incremental_alter_configs_request::AlterConfigsResource| {
        r.resource_type == ResourceType::BrokerLogger.id()
    };
    if !request.resources.iter().any(is_logger) {
        return node.decide_per_resource(call, origin, request);
    }
    let ids = resource_ids(&request);
    let mut local_results = ResourceResults::new();
    for (resource, id) in request.resources.iter().zip(&ids).filter(|(r, _)| is_logger(r)) {
        let altered = alter_log_levels(
            call.access(),
            &*node.log_levels,
            node.config.node_id(),
            resource,
            request.validate_only,
        );
        local_results.insert(id.clone(), altered.err().unwrap_or_default());
    }
    let mut remaining = request;
    remaining.resources.retain(|r| !is_logger(r));
    let decision = node.submit_per_resource(call, origin, remaining);
    HandlerOutcome::defer(call.to, async move {
        let response = decision.await?;
        Ok(assemble(ids, local_results, response))
    })
}

/// Merges the results of the resources handled locally with the results from the controller, in request order.
fn assemble(
    ids: Vec<ResourceId>,
    mut results: ResourceResults,
    response: IncrementalAlterConfigsResponse,
) -> IncrementalAlterConfigsResponse {
    results.extend(response.responses.into_iter().map(|r| {
        let failure = failure(r.error_code, r.error_message);
        ((r.resource_type, r.resource_name), failure)
    }));
    let responses = pair_with_results(ids, &results).map(|((kind, name), failure)| {
        incremental_alter_configs_response::AlterConfigsResourceResponse {
            error_code: failure.code.0,
            error_message: failure.message,
            resource_type: kind,
            resource_name: name,
            ..Default::default()
        }
    });
    IncrementalAlterConfigsResponse {
        responses: responses.collect(),
        ..Default::default()
    }
}

fn resource_ids(request: &IncrementalAlterConfigsRequest) -> Vec<ResourceId> {
    let resources = request.resources.iter();
    resources.map(|r| (r.resource_type, r.resource_name.clone())).collect()
}

/// Whether a resource still has to go to the controller.
enum NextStep {
    /// The resource is forwarded, unless it has a listener change whose rehearsal fails.
    Forward(BrokerChange),
    Done,
}

fn check_legacy(
    session: &Session<'_>,
    resource: &alter_configs_request::AlterConfigsResource,
) -> Result<BrokerChange, Failure> {
    let configs = &resource.configs;
    check_keys(
        configs
            .iter()
            .map(|config| (config.name.as_str(), config.value.is_none())),
    )?;
    match ResourceType::from_id(resource.resource_type) {
        Some(ResourceType::Broker) => {
            // Authorize first, because validation reads the files that the configs name.
            session.check(Operation::AlterConfigs, Resource::Cluster)?;
            let pairs = configs.iter();
            let updated: Overrides = pairs
                .map(|config| (config.name.clone(), config.value.clone().unwrap_or_default()))
                .collect();
            let stored = stored_overrides(session, &resource.resource_name)?;
            check_broker(session.broker, &resource.resource_name, &stored, &updated)
        }
        Some(ResourceType::Topic | ResourceType::ClientMetrics | ResourceType::Group) => Ok(BrokerChange::default()),
        // Only IncrementalAlterConfigs can change log levels.
        Some(ResourceType::BrokerLogger) | None => Err(unknown_type(resource.resource_type)),
    }
}

fn check_incremental(
    session: &Session<'_>,
    resource: &incremental_alter_configs_request::AlterConfigsResource,
    validate_only: bool,
) -> Result<NextStep, Failure> {
    let broker = session.broker;
    let configs = &resource.configs;
    let is_null = |config: &AlterableConfig| {
        config.value.is_none() && ConfigOperation::of(config) != Some(ConfigOperation::Delete)
    };
    check_keys(configs.iter().map(|config| (config.name.as_str(), is_null(config))))?;
    match ResourceType::from_id(resource.resource_type) {
        Some(ResourceType::BrokerLogger) => {
            let access = session.call.access();
            alter_log_levels(access, &*broker.log_levels, broker.node_id, resource, validate_only)?;
            Ok(NextStep::Done)
        }
        Some(ResourceType::Broker) => {
            let stored = stored_overrides(session, &resource.resource_name)?;
            let updated = apply(&stored, configs)?;
            check_broker(broker, &resource.resource_name, &stored, &updated).map(NextStep::Forward)
        }
        Some(ResourceType::Topic | ResourceType::ClientMetrics | ResourceType::Group) => {
            Ok(NextStep::Forward(BrokerChange::default()))
        }
        None => Err(unknown_type(resource.resource_type)),
    }
}

/// An incremental config operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ConfigOperation {
    Set,
    Delete,
    Append,
    Subtract,
}

impl ConfigOperation {
    fn of(config: &AlterableConfig) -> Option<Self> {
        match config.config_operation {
            0 => Some(Self::Set),
            1 => Some(Self::Delete),
            2 => Some(Self::Append),
            3 => Some(Self::Subtract),
            _ => None,
        }
    }
}

/// Rejects duplicate keys and null values. Each item is a key name and whether its value is null.
fn check_keys<'a>(keys: impl Iterator<Item = (&'a str, bool)>) -> Result<(), Failure> {
    let mut seen = BTreeSet::new();
    let mut nulls = Vec::new();
    let mut has_duplicates = false;
    for (name, is_null) in keys {
        has_duplicates |= !seen.insert(name);
        if is_null {
            nulls.push(name);
        }
    }
    match (has_duplicates, nulls.as_slice()) {
        (true, _) => Err(invalid("Error due to duplicate config keys")),
        (false, []) => Ok(()),
        (false, nulls) => Err(invalid(format!("Null value not supported for : {}", nulls.join(", ")))),
    }
}

/// Validates new configs for this broker, or for all brokers if the name is empty.
fn check_broker(broker: &Broker, name: &str, stored: &Overrides, updated: &Overrides) -> Result<BrokerChange, Failure> {
    let is_per_broker = !name.is_empty();
    if is_per_broker {
        let id: i32 = name
            .parse()
            .map_err(|_| invalid(format!("Node id must be an integer, but it is: {name}")))?;
        if id != broker.node_id.0 {
            return Err(invalid(format!(
                "Unexpected broker id, expected {}, but received {name}",
                broker.node_id
            )));
        }
    }
    check_mirror_revisions(stored, updated).map_err(|error| failure(error.code.0, error.message))?;
    let layers = broker.configs.layers();
    let mut settings = updated.clone();
    settings.retain(|key, _| !key.starts_with(klamm_config::keys::MIRROR_STATE_PREFIX));
    layers
        .validate(&settings, is_per_broker)
        .map_err(|error| invalid(error.message().to_owned()))?;
    // A key store that has since become invalid must not block changes to other configs.
    let keys = stored.keys().chain(updated.keys());
    let changed: BTreeSet<&str> = keys
        .filter(|key| key.contains(".ssl.") && stored.get(*key) != updated.get(*key))
        .map(String::as_str)
        .collect();
    if is_per_broker {
        check_cordon(&layers, updated)?;
        check_security(broker, &layers, updated, &changed)
    } else {
        Ok(BrokerChange::default())
    }
}

/// Validates the cordon even if it is unchanged, as Kafka does. A cordon that names a removed directory is skipped as a whole, so
/// it must be corrected before its other directories receive replicas.
fn check_cordon(layers: &BrokerConfigs, updated: &Overrides) -> Result<(), Failure> {
    let key = klamm_config::keys::CORDONED_LOG_DIRS.name();
    let Some(cordon) = updated.get(key) else {
        return Ok(());
    };
    let mut without_overrides = layers.clone();
    without_overrides.set_broker_overrides(&Overrides::new());
    without_overrides
        .validate(&Overrides::from([(key.to_owned(), cordon.clone())]), true)
        .map_err(|error| invalid(error.message().to_owned()))
}

/// Checks that the new key stores and trust stores can replace the current stores, and returns the change's effects.
/// The stores are read on the calling thread, because they are small and only an operator changes them.
fn check_security(
    broker: &Broker,
    layers: &BrokerConfigs,
    updated: &Overrides,
    changed: &BTreeSet<&str>,
) -> Result<BrokerChange, Failure> {
    let config = layers.with_broker_overrides(updated);
    let config = config.map_err(|errors| invalid(errors.to_string()))?;
    if !changed.is_empty() {
        broker.security.check_stores(&config, changed).map_err(|error| {
            invalid_dynamic_config(&format!(
                "Validation of dynamic config update of SSLFactory failed: \
                 org.apache.kafka.common.config.ConfigException: {error}"
            ))
        })?;
    }
    Ok(BrokerChange::between(&broker.security, broker.configs.node(), config))
}

/// Returns an error for each resource whose listener change would prevent the broker's next start.
async fn rehearse(changes: Vec<(ResourceId, ListenerChange)>) -> ResourceResults {
    let mut failures = ResourceResults::new();
    for (id, change) in changes {
        if let Err(reason) = change.rehearse().await {
            failures.insert(id, invalid_dynamic_config(&reason));
        }
    }
    failures
}

/// Appends a request's body to an envelope that has only the request's header.
fn with_body(
    mut envelope: EnvelopeRequest,
    request: &impl Message,
    version: i16,
) -> Result<EnvelopeRequest, EncodeError> {
    let mut body = Encoder::new();
    request.encode(&mut body, version)?;
    envelope.request_data = [&envelope.request_data[..], &body.into_vec()].concat().into();
    Ok(envelope)
}

fn invalid_dynamic_config(reason: &str) -> Failure {
    invalid(format!(
        "Invalid value org.apache.kafka.common.config.ConfigException: {reason} for configuration Invalid dynamic configuration"
    ))
}

/// Returns a broker's dynamic configs, or the cluster-wide defaults, from the metadata.
fn stored_overrides(session: &Session<'_>, name: &str) -> Result<Overrides, ErrorCode> {
    let resource = ConfigResource::new(ResourceType::Broker, name);
    session.metadata().overrides(&resource, Operation::AlterConfigs)
}

fn apply(stored: &Overrides, configs: &[AlterableConfig]) -> Result<Overrides, Failure> {
    let mut updated = stored.clone();
    for config in configs {
        let name = &config.name;
        let value = config.value.as_deref().unwrap_or_default();
        let operation = ConfigOperation::of(config)
            .ok_or_else(|| invalid(format!("Unknown operations type {}", config.config_operation)))?;
        match operation {
            ConfigOperation::Set => drop(updated.insert(name.clone(), value.to_owned())),
            ConfigOperation::Delete => drop(updated.remove(name)),
            ConfigOperation::Append | ConfigOperation::Subtract => {
                let mut items = list_items(&updated, name, operation)?;
                let operands = value.split(',').map(str::to_owned);
                if operation == ConfigOperation::Append {
                    let new: Vec<String> = operands.filter(|item| !items.contains(item)).collect();
                    items.extend(new);
                } else {
                    let operands: Vec<String> = operands.collect();
                    items.retain(|item| !operands.contains(item));
                }
                updated.insert(name.clone(), items.join(","));
            }
        }
    }
    Ok(updated)
}

/// Returns the current items of a list config, or its default items.
fn list_items(updated: &Overrides, name: &str, operation: ConfigOperation) -> Result<Vec<String>, Failure> {
    let invalid = |message: String| Failure::new(ErrorCode::INVALID_CONFIG, message);
    let definition = Scope::Broker.find(name);
    let definition = definition.ok_or_else(|| invalid(format!("Unknown config name: {name}")))?;
    if definition.config_type != ConfigType::List {
        let verb = match operation {
            ConfigOperation::Append => "append",
            _ => "subtract",
        };
        return Err(invalid(format!(
            "Config value {verb} is not allowed for config key: {name}"
        )));
    }
    let default = match definition.default {
        DefaultValue::Text(text) => text,
        DefaultValue::Null | DefaultValue::Required => "",
    };
    let text = updated.get(name).map_or(default, String::as_str);
    let items = text.split(',').filter(|item| !item.is_empty());
    Ok(items.map(str::to_owned).collect())
}

/// Validates all log levels of a resource, then sets them.
fn alter_log_levels(
    access: Access,
    log_levels: &dyn LogLevels,
    node_id: NodeId,
    resource: &incremental_alter_configs_request::AlterConfigsResource,
    validate_only: bool,
) -> Result<(), Failure> {
    access.check(Operation::AlterConfigs, Resource::Cluster)?;
    let node = &resource.resource_name;
    let configs = &resource.configs;
    let id: i32 = node
        .parse()
        .map_err(|_| invalid(format!("Node id must be an integer, but it is: {node}")))?;
    if id != node_id.0 {
        return Err(invalid(format!(
            "Unexpected node id. Expected {node_id}, but received {id}"
        )));
    }
    let loggers = log_levels.all();
    for config in configs {
        check_log_level(config, loggers.contains_key(&config.name))?;
    }
    for config in configs.iter().filter(|_| !validate_only) {
        let logger = &config.name;
        let is_done = match config.value.as_deref() {
            Some(level) if ConfigOperation::of(config) == Some(ConfigOperation::Set) => log_levels.set(logger, level),
            _ => log_levels.unset(logger),
        };
        let level = log_levels.all().remove(logger).unwrap_or_default();
        tracing::warn!(target: "kafka.server.ConfigAdminManager", is_done, "Updated the log level of {logger} to {level}");
    }
    Ok(())
}

fn check_log_level(config: &AlterableConfig, is_known: bool) -> Result<(), Failure> {
    let logger = &config.name;
    let bad_value = |message: String| Failure::new(ErrorCode::INVALID_CONFIG, message);
    let unknown_logger = || bad_value(format!("Logger {logger} does not exist!"));
    let not_allowed = |operation: &str| {
        invalid(format!(
            "{operation} operation is not allowed for the BROKER_LOGGER resource"
        ))
    };
    match ConfigOperation::of(config) {
        Some(ConfigOperation::Set | ConfigOperation::Delete) if !is_known => Err(unknown_logger()),
        Some(ConfigOperation::Set) => {
            let level = config.value.as_deref().unwrap_or_default();
            if LEVELS.contains(&level) {
                Ok(())
            } else {
                Err(bad_value(format!(
                    "Cannot set the log level of {logger} to {level} as it is not a supported log level. Valid log \
                 levels are {}",
                    LEVELS.join(", ")
                )))
            }
        }
        Some(ConfigOperation::Delete) if logger == ROOT_LOGGER => Err(invalid(format!(
            "Removing the log level of the {ROOT_LOGGER} logger is not allowed"
        ))),
        Some(ConfigOperation::Delete) => Ok(()),
        Some(ConfigOperation::Append) => Err(not_allowed("APPEND")),
        Some(ConfigOperation::Subtract) => Err(not_allowed("SUBTRACT")),
        // Kafka throws an unexpected exception in this case, so its clients also get UNKNOWN_SERVER_ERROR.
        None => Err(ErrorCode::UNKNOWN_SERVER_ERROR.into()),
    }
}

fn reject_duplicates(ids: &[ResourceId]) -> ResourceResults {
    let mut seen = BTreeSet::new();
    let duplicates = ids.iter().filter(|id| !seen.insert(*id));
    duplicates
        .map(|id| (id.clone(), invalid("Each resource must appear at most once.")))
        .collect()
}

/// Pairs each resource with its result. A resource that the controller omitted gets UNKNOWN_SERVER_ERROR.
fn pair_with_results(ids: Vec<ResourceId>, results: &ResourceResults) -> impl Iterator<Item = (ResourceId, Failure)> {
    ids.into_iter().map(|id| {
        let result = results.get(&id).cloned();
        let result = result.unwrap_or_else(|| {
            tracing::error!(
                kind = id.0,
                name = id.1,
                "the controller's response has no result for a config resource"
            );
            Failure::bare(ErrorCode::UNKNOWN_SERVER_ERROR)
        });
        (id, result)
    })
}

fn failure(code: i16, message: Option<String>) -> Failure {
    Failure {
        code: ErrorCode(code),
        message,
        ..Failure::default()
    }
}

fn invalid(message: impl Into<String>) -> Failure {
    Failure::new(ErrorCode::INVALID_REQUEST, message)
}

fn unknown_type(kind: i8) -> Failure {
    invalid(format!("Unknown resource type {kind}"))
}
