//! DescribeConfigs, versions 1 to 4: returns the configs of topics, this node, groups and client metrics subscriptions,
//! together with the source of each value. Also returns the level of each logger.
//!
//! Version 3 adds config types and documentation. A node describes only its own configs, and an empty broker name selects
//! the cluster-wide defaults. Errors are reported per resource, but an unknown resource type fails the whole request.
//!
//! Each resource is encoded as soon as it is described, because its result takes ten times as much memory as its encoding.

use std::cell::RefCell;

use klamm_config::keys::{BALANCER_STATE_PREFIX, MIRROR_STATE_PREFIX};
use klamm_config::{
    BrokerConfigs, ConfigEntry, ConfigErrors, ConfigSource, ConfigSynonym, Overrides, describe_broker,
    describe_client_metrics, describe_default_broker, describe_group, describe_topic,
};
use klamm_metadata::{ConfigResource, ResourceType};
use klamm_protocol::messages::describe_configs_request::{DescribeConfigsRequest, DescribeConfigsResource};
use klamm_protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResponse, DescribeConfigsResult, DescribeConfigsSynonym,
};
use klamm_protocol::{Message, Structure, UnknownTaggedFields};
use klamm_types::{ErrorCode, NodeId, validate_topic_name};

use crate::authorization::Operation;
use crate::config::LogLevels;
use crate::controller::ControllerNode;
use crate::error_code::Failure;
use crate::request::{Call, HandlerOutcome, RequestError, ResponseBuffer, keep_first_two};
use crate::session::{Metadata, Session};

/// The sources of a node's configuration.
struct Sources<'a> {
    node_id: NodeId,
    metadata: Metadata,
    layers: &'a BrokerConfigs,
    log_levels: &'a dyn LogLevels,
    /// The overrides and entries of the request's previous topic. Most topics of a large request have equal overrides.
    previous_topic: RefCell<Option<(Overrides, Vec<ConfigEntry>)>>,
}

pub(crate) fn handle(
    session: &Session<'_>,
    body: &[u8],
    out: &mut ResponseBuffer,
) -> Result<HandlerOutcome, RequestError> {
    let broker = session.broker;
    let sources = Sources {
        node_id: broker.node_id,
        metadata: session.metadata(),
        layers: &broker.configs.layers(),
        log_levels: &*broker.log_levels,
        previous_topic: RefCell::default(),
    };
    respond(&sources, session.call, body, out)
}

pub(crate) fn on_controller(
    node: &ControllerNode,
    call: Call<'_>,
    body: &[u8],
    out: &mut ResponseBuffer,
) -> Result<HandlerOutcome, RequestError> {
    let sources = Sources {
        node_id: node.config.node_id(),
        metadata: node.metadata.visible_to(call.access()),
        layers: &node.configs.layers(),
        log_levels: &*node.log_levels,
        previous_topic: RefCell::default(),
    };
    respond(&sources, call, body, out)
}

fn respond(
    sources: &Sources<'_>,
    call: Call<'_>,
    body: &[u8],
    out: &mut ResponseBuffer,
) -> Result<HandlerOutcome, RequestError> {
    let mut request: DescribeConfigsRequest = call.decode(body)?;
    let resources = &mut request.resources;
    let mut is_retained = keep_first_two(resources.iter().map(|r| (r.resource_type, &r.resource_name)));
    resources.retain(|_| is_retained.next() == Some(true));
    let version = call.to.version;
    let is_flexible = version >= DescribeConfigsResponse::FLEXIBLE_FROM;
    out.reply_with::<DescribeConfigsResponse>(call.to, &[], |e| {
        e.throttle_time_ms(0);
        e.length(
            is_flexible,
            Some(request.resources.len()),
            "DescribeConfigsResponse.results",
        )?;
        describe_all(sources, &request).try_for_each(|result| result.write(e, version))?;
        if is_flexible {
            e.unknown_tags(&UnknownTaggedFields::new())?;
        }
        Ok(())
    })?;
    Ok(HandlerOutcome::Done)
}

/// Returns one result for each resource of the request.
fn describe_all(
    sources: &Sources<'_>,
    request: &DescribeConfigsRequest,
) -> impl Iterator<Item = DescribeConfigsResult> {
    let mut unbounded_count = 0;
    let is_unknown = |resource: &DescribeConfigsResource| ResourceType::from_id(resource.resource_type).is_none();
    let has_unknown_type = request.resources.iter().any(is_unknown);
    request.resources.iter().map(move |resource| {
        let described = if has_unknown_type {
            Err(invalid(UNKNOWN_TYPE))
        } else {
            unbounded_count += usize::from(is_unbounded(resource));
            if unbounded_count <= UNBOUNDED_RESOURCES_MAX {
                sources.describe(resource)
            } else {
                Err(invalid(
                    "Too many groups and client metrics subscriptions in one request",
                ))
            }
        };
        let (configs, failure) = match described {
            Ok(entries) => (to_results(resource, entries, request), Failure::default()),
            Err(failure) => (Vec::new(), failure),
        };
        DescribeConfigsResult {
            error_code: failure.code.0,
            error_message: Some(
                failure
                    .message
                    .unwrap_or_else(|| default_message(failure.code).to_owned()),
            ),
            resource_type: resource.resource_type,
            resource_name: resource.resource_name.clone(),
            configs,
            ..Default::default()
        }
    })
}

/// Returns whether this resource type is described even if the named resource does not exist.
fn is_unbounded(resource: &DescribeConfigsResource) -> bool {
    let kind = ResourceType::from_id(resource.resource_type);
    matches!(kind, Some(ResourceType::Group | ResourceType::ClientMetrics))
}

impl Sources<'_> {
    fn describe(&self, resource: &DescribeConfigsResource) -> Result<Vec<ConfigEntry>, Failure> {
        let name = resource.resource_name.as_str();
        let kind = ResourceType::from_id(resource.resource_type).ok_or_else(|| invalid(UNKNOWN_TYPE))?;
        let config_resource = ConfigResource::new(kind, name);
        let overrides = self.metadata.overrides(&config_resource, Operation::DescribeConfigs)?;
        match kind {
            ResourceType::Topic => self.describe_topic(resource, &overrides),
            ResourceType::Broker if name.is_empty() => Ok(describe_defaults(self.layers, &overrides)),
            ResourceType::Broker => match broker_id(name)? {
                id if id == self.node_id => Ok(describe_broker(self.layers)),
                _ => Err(invalid(format!(
                    "Unexpected broker id, expected {} or empty string, but received {name}",
                    self.node_id
                ))),
            },
            ResourceType::BrokerLogger if name.is_empty() => Err(invalid("Broker id must not be empty")),
            ResourceType::BrokerLogger => match broker_id(name)? {
                id if id == self.node_id => Ok(self.log_levels.all().into_iter().map(level_entry).collect()),
                _ => Err(invalid(format!(
                    "Unexpected broker id, expected {} but received {name}",
                    self.node_id
                ))),
            },
            ResourceType::ClientMetrics if name.is_empty() => {
                Err(invalid("Client metrics subscription name must not be empty"))
            }
            ResourceType::ClientMetrics => describe_client_metrics(&overrides).map_err(map_config_errors),
            ResourceType::Group if name.is_empty() => Err(invalid("Group name must not be empty")),
            ResourceType::Group => describe_group(self.layers, &overrides).map_err(map_config_errors),
        }
    }

    fn describe_topic(
        &self,
        resource: &DescribeConfigsResource,
        overrides: &Overrides,
    ) -> Result<Vec<ConfigEntry>, Failure> {
        let name = resource.resource_name.as_str();
        validate_topic_name(name)
            .map_err(|error| Failure::new(ErrorCode::INVALID_TOPIC_EXCEPTION, error.to_string()))?;
        self.metadata.topic(name, Operation::DescribeConfigs)?;
        let mut previous = self.previous_topic.borrow_mut();
        previous.take_if(|(described, _)| *described != *overrides);
        let (_, entries) = previous.get_or_insert_with(|| (overrides.clone(), describe_topic(self.layers, overrides)));
        Ok(entries
            .iter()
            .filter(|entry| is_requested(resource, entry))
            .cloned()
            .collect())
    }
}

/// Describes the cluster-wide defaults. The state of mirrors and of the balancer comes from the metadata, which its readers
/// prove current, because `layers` follows the metadata with a delay.
fn describe_defaults(layers: &BrokerConfigs, stored: &Overrides) -> Vec<ConfigEntry> {
    let is_state = |name: &str| name.starts_with(MIRROR_STATE_PREFIX) || name.starts_with(BALANCER_STATE_PREFIX);
    let source = ConfigSource::DynamicDefaultBroker;
    let mut entries = describe_default_broker(layers);
    entries.retain(|entry| !is_state(&entry.name));
    entries.extend(stored.keys().filter(|name| is_state(name)).map(|name| ConfigEntry {
        name: name.clone(),
        value: None,
        source,
        is_sensitive: true,
        is_read_only: true,
        config_type: None,
        documentation: None,
        synonyms: vec![ConfigSynonym {
            name: name.clone(),
            value: None,
            source,
        }],
    }));
    entries
}

fn to_results(
    resource: &DescribeConfigsResource,
    entries: Vec<ConfigEntry>,
    request: &DescribeConfigsRequest,
) -> Vec<DescribeConfigsResourceResult> {
    let requested = entries.into_iter().filter(|entry| is_requested(resource, entry));
    let results = requested.map(|entry| {
        let config_type = entry.config_type_code();
        let synonyms = entry.synonyms.into_iter().map(|synonym| DescribeConfigsSynonym {
            name: synonym.name,
            value: synonym.value,
            source: synonym.source.code(),
            ..Default::default()
        });
        let documentation = entry.documentation.filter(|_| request.include_documentation);
        DescribeConfigsResourceResult {
            name: entry.name,
            value: entry.value,
            read_only: entry.is_read_only,
            config_source: entry.source.code(),
            is_sensitive: entry.is_sensitive,
            synonyms: synonyms.filter(|_| request.include_synonyms).collect(),
            config_type,
            documentation: documentation.map(str::to_owned),
            ..Default::default()
        }
    });
    results.collect()
}

fn is_requested(resource: &DescribeConfigsResource, entry: &ConfigEntry) -> bool {
    let keys = resource.configuration_keys.as_deref().unwrap_or_default();
    keys.is_empty() || keys.contains(&entry.name)
}

fn level_entry((logger, level): (String, String)) -> ConfigEntry {
    ConfigEntry {
        name: logger,
        value: Some(level),
        source: ConfigSource::DynamicBrokerLogger,
        is_sensitive: false,
        is_read_only: false,
        config_type: None,
        documentation: None,
        synonyms: Vec::new(),
    }
}

/// Kafka explains a denial, and otherwise sends an empty message instead of null.
fn default_message(code: ErrorCode) -> &'static str {
    match code {
        ErrorCode::TOPIC_AUTHORIZATION_FAILED
        | ErrorCode::GROUP_AUTHORIZATION_FAILED
        | ErrorCode::CLUSTER_AUTHORIZATION_FAILED => code.default_message(),
        _ => "",
    }
}

fn broker_id(name: &str) -> Result<NodeId, Failure> {
    let id = name.parse().map(NodeId);
    id.map_err(|_| invalid(format!("Broker id must be an integer, but it is: {name}")))
}

fn invalid(message: impl Into<String>) -> Failure {
    Failure::new(ErrorCode::INVALID_REQUEST, message)
}

/// Converts validation errors in stored configs to a client error. A stored config can be invalid for Klamm if different
/// validation rules applied when the config was set.
fn map_config_errors(errors: ConfigErrors) -> Failure {
    Failure::new(ErrorCode::INVALID_CONFIG, errors.to_string())
}

/// Maximum number of group and client metrics resources per request. They are described even if they do not exist, so
/// nothing else limits their number.
const UNBOUNDED_RESOURCES_MAX: usize = 10_000;
/// Kafka's default message for INVALID_REQUEST.
const UNKNOWN_TYPE: &str = "This most likely occurs because of a request being malformed by the client library or the \
                            message was sent to an incompatible broker. See the broker logs for more details.";

#[cfg(test)]
mod tests {
    use klamm_config::{NodeConfig, Properties};

    use super::*;

    #[test]
    fn stored_state_is_current_while_the_configuration_lags() {
        let text = "process.roles=broker\nnode.id=1\ncontroller.quorum.bootstrap.servers=localhost:9093\n\
                    controller.listener.names=CONTROLLER\n";
        let properties = Properties::parse(text.as_bytes()).unwrap();
        let mut layers = BrokerConfigs::new(NodeConfig::from_properties(&properties, &[]).unwrap());
        for prefix in [MIRROR_STATE_PREFIX, BALANCER_STATE_PREFIX] {
            let state = |name: &str| Overrides::from([(format!("{prefix}{name}"), "true".to_owned())]);
            layers.set_all_overrides(&state("old"), &Overrides::new());
            let described = describe_defaults(&layers, &state("new"));
            layers.set_all_overrides(&state("new"), &Overrides::new());
            assert_eq!(described, describe_default_broker(&layers));
        }
    }
}
