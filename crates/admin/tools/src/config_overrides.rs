//! Reads the dynamic configs of many resources with few requests.

use std::collections::BTreeMap;

use klamm_client::{Admin, ClientError, Target, requests, resource_type};
use klamm_config::ConfigSource;
use klamm_protocol::messages::describe_configs_response::DescribeConfigsResourceResult;
use klamm_types::ErrorCode;

/// The dynamic configs of one resource. A value is `None` if the broker hides it.
pub(crate) type VisibleOverrides = BTreeMap<String, Option<String>>;

/// Returns the dynamic configs of each named resource of one type. The empty broker name selects the cluster-wide
/// defaults. A topic that does not exist is omitted.
pub(crate) async fn read_overrides(
    admin: &Admin,
    kind: i8,
    names: &[&str],
) -> Result<BTreeMap<String, VisibleOverrides>, ClientError> {
    let select = |name: &str, entries: Vec<DescribeConfigsResourceResult>| -> VisibleOverrides {
        let source = own_source(kind, name).code();
        let dynamic = entries.into_iter().filter(|entry| entry.config_source == source);
        let visible = dynamic.map(|entry| (entry.name, entry.value.filter(|_| !entry.is_sensitive)));
        visible.collect()
    };
    describe_each(admin, kind, names, None, select).await
}

/// Returns the effective `min.insync.replicas` of each topic. A topic that does not exist is omitted.
pub(crate) async fn read_min_isr(admin: &Admin, topics: &[&str]) -> Result<BTreeMap<String, usize>, ClientError> {
    let select = |_: &str, entries: Vec<DescribeConfigsResourceResult>| {
        let entry = entries.into_iter().find(|entry| entry.name == MIN_ISR);
        entry.and_then(|entry| entry.value?.parse().ok()).unwrap_or(1)
    };
    describe_each(admin, resource_type::TOPIC, topics, Some(MIN_ISR), select).await
}

/// Describes one key or all keys of each resource, and keeps only what `select` returns for it.
async fn describe_each<T>(
    admin: &Admin,
    kind: i8,
    names: &[&str],
    key: Option<&str>,
    select: impl Fn(&str, Vec<DescribeConfigsResourceResult>) -> T,
) -> Result<BTreeMap<String, T>, ClientError> {
    let is_broker = kind == resource_type::BROKER;
    let mut selected = BTreeMap::new();
    // Each broker describes only its own configs, and the defaults if they follow its name.
    let groups = names.chunk_by(|_, next| !is_broker || next.is_empty());
    for names in groups.flat_map(|group| group.chunks(RESOURCES_PER_REQUEST_MAX)) {
        let broker = names.first().filter(|_| is_broker).and_then(|name| name.parse().ok());
        let request = requests::describe_configs(kind, names, key.as_ref().map(std::slice::from_ref));
        let target = broker.map_or(Target::Any, Target::Node);
        let response = admin
            .call("describeConfigs", target, &request, |_| ErrorCode::NONE)
            .await?;
        for result in response.results {
            match ErrorCode(result.error_code) {
                ErrorCode::NONE => {
                    let value = select(&result.resource_name, result.configs);
                    selected.insert(result.resource_name, value);
                }
                ErrorCode::UNKNOWN_TOPIC_OR_PARTITION => {}
                code => {
                    let reason = result.error_message.filter(|message| !message.is_empty());
                    let reason = reason.unwrap_or_else(|| code.default_message().to_owned());
                    let message = Some(format!(
                        "DescribeConfigs failed for '{}': {reason}",
                        result.resource_name
                    ));
                    return Err(ClientError::Code { code, message });
                }
            }
        }
    }
    Ok(selected)
}

/// Returns the config source that marks a value as set on the resource itself.
fn own_source(kind: i8, name: &str) -> ConfigSource {
    match kind {
        resource_type::BROKER if name.is_empty() => ConfigSource::DynamicDefaultBroker,
        resource_type::BROKER => ConfigSource::DynamicBroker,
        resource_type::GROUP => ConfigSource::Group,
        resource_type::CLIENT_METRICS => ConfigSource::ClientMetrics,
        _ => ConfigSource::Topic,
    }
}

const MIN_ISR: &str = "min.insync.replicas";
const RESOURCES_PER_REQUEST_MAX: usize = 200;
