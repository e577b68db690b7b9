//! Exports and imports dynamic configs. Passwords, keys and the values of unknown configs are never exported or printed.

use std::collections::BTreeMap;

use klamm_client::{Admin, ClientError, Target, requests, resource_type};
use klamm_config::keys::{BALANCER_STATE_PREFIX, MIN_INSYNC_REPLICAS, MIRROR_STATE_PREFIX};
use klamm_config::{Scope, broker_synonyms, hide_secrets, is_hidden, is_secret_key};
use klamm_protocol::messages::incremental_alter_configs_request::AlterableConfig;
use klamm_protocol::messages::{
    DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse, IncrementalAlterConfigsResponse,
};
use klamm_types::ErrorCode;

use super::file::{Backup, ConfigEntry, ConfigKind};
use super::import::Importer;
use super::journal::{HAS_OTHER_VALUE, Journal};
use super::section::Section;
use crate::config_overrides::{VisibleOverrides, read_overrides};
use crate::failure::{Failure, Outcome};
use crate::topic_scan::list_config_resources;
use crate::verbs::retention::{describe_default_deletions, describe_deletions};

/// The configs that the file specifies for one resource, and those that the resource has.
pub(super) struct ConfigComparison<'a> {
    pub(super) resource_type: i8,
    pub(super) name: &'a str,
    /// The resource's name in messages.
    pub(super) subject: String,
    pub(super) wanted: &'a BTreeMap<String, String>,
    pub(super) current: &'a VisibleOverrides,
    /// Whether the configs apply to topics that applications may already use.
    pub(super) affects_live_topics: bool,
}

/// Exports the broker defaults, and the configs of groups and client metrics subscriptions.
pub(super) async fn export_cluster_wide(admin: &Admin, backup: &mut Backup) -> Result<(), ClientError> {
    export_resources(admin, ConfigKind::BrokerDefaults, &[String::new()], backup).await?;
    for kind in [ConfigKind::Group, ConfigKind::ClientMetrics] {
        let names = list_config_resources(admin, type_id(kind)).await?;
        export_resources(admin, kind, &names, backup).await?;
    }
    // No API returns SCRAM credentials, so the file only names the users that need a new password after a restore.
    let request = DescribeUserScramCredentialsRequest {
        users: None,
        ..Default::default()
    };
    let response = admin.call("describeUserScramCredentials", Target::Any, &request, |_| {
        ErrorCode::NONE
    });
    let users = scram_users(response.await)?.into_iter();
    backup
        .not_exported
        .extend(users.map(|user| format!("the SCRAM credentials of user {user}")));
    Ok(())
}

fn scram_users(result: Result<DescribeUserScramCredentialsResponse, ClientError>) -> Result<Vec<String>, ClientError> {
    let response = match result {
        // A KRaft cluster before Kafka 3.5 has neither the API nor SCRAM users.
        Err(ClientError::UnsupportedVersion { .. }) => return Ok(Vec::new()),
        result => result?,
    };
    ClientError::check(response.error_code, response.error_message.as_deref())?;
    Ok(response.results.into_iter().map(|result| result.user).collect())
}

pub(super) async fn export_per_broker(admin: &Admin, backup: &mut Backup) -> Result<(), ClientError> {
    let running: Vec<String> = running_brokers(admin).await?;
    export_resources(admin, ConfigKind::Broker, &running, backup).await?;
    let registered = list_config_resources(admin, resource_type::BROKER).await?;
    let stopped = registered.iter().filter(|id| !running.contains(id));
    backup
        .not_exported
        .extend(stopped.map(|id| format!("the configs of broker {id}, which was not running")));
    Ok(())
}

async fn running_brokers(admin: &Admin) -> Result<Vec<String>, ClientError> {
    Ok(admin
        .client
        .nodes()
        .await?
        .iter()
        .map(|node| node.id.to_string())
        .collect())
}

async fn export_resources(
    admin: &Admin,
    kind: ConfigKind,
    names: &[String],
    backup: &mut Backup,
) -> Result<(), ClientError> {
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let resources = match type_id(kind) {
        resource_type::BROKER => read_without_balancer_changes(admin, &names).await?,
        other => read_overrides(admin, other, &names).await?,
    };
    for (name, overrides) in resources {
        let mut entry = ConfigEntry {
            kind,
            name,
            configs: BTreeMap::new(),
        };
        entry.configs = remove_secrets(overrides, &entry.subject(), &mut backup.not_exported);
        if !entry.configs.is_empty() {
            backup.configs.push(entry);
        }
    }
    Ok(())
}

/// Reads broker configs without the state of mirrors and of the balancer, and with the values from before the balancer's
/// throttles and cordons. A restored cluster would otherwise keep them forever.
async fn read_without_balancer_changes(
    admin: &Admin,
    names: &[&str],
) -> Result<BTreeMap<String, VisibleOverrides>, ClientError> {
    let mut brokers = BTreeMap::new();
    for &name in names {
        // The state is stored in the defaults. It must come from the same response, because a run can end at any time.
        let mut resources = vec![name, ""];
        resources.dedup();
        let mut described = read_overrides(admin, resource_type::BROKER, &resources).await?;
        let default_keys = described.get("").into_iter().flat_map(BTreeMap::keys);
        let state = klamm_balancer::Journal::from_keys(default_keys.map(String::as_str));
        let Some(mut overrides) = described.remove(name) else {
            continue;
        };
        overrides.retain(|key, _| !key.starts_with(BALANCER_STATE_PREFIX) && !key.starts_with(MIRROR_STATE_PREFIX));
        for (key, previous) in name.parse().into_iter().flat_map(|id| state.replaced_configs(id)) {
            match previous {
                Some(value) => overrides.insert(key.to_owned(), Some(value)),
                None => overrides.remove(key),
            };
        }
        brokers.insert(name.to_owned(), overrides);
    }
    Ok(brokers)
}

/// Returns the values that may be exported, and adds a description of each other key to `not_exported`.
pub(super) fn remove_secrets(
    overrides: VisibleOverrides,
    subject: &str,
    not_exported: &mut Vec<String>,
) -> BTreeMap<String, String> {
    let mut values = BTreeMap::new();
    for (key, value) in overrides {
        match value.filter(|value| !is_secret_key(&key) && !is_url_with_secrets(&key, value)) {
            Some(value) => drop(values.insert(key, value)),
            None => not_exported.push(format!("the hidden value of {key} of {subject}")),
        }
    }
    values
}

pub(super) async fn import(
    importer: &Importer,
    section: Section,
    entries: &[&ConfigEntry],
    journal: &mut Journal<'_, '_>,
) -> Outcome {
    let running = running_brokers(&importer.admin).await?;
    for entry in entries {
        let resource_type = type_id(entry.kind);
        let name = entry.name.as_str();
        let subject = entry.subject();
        let change = format!("set the configs of {subject}");
        if entry.kind == ConfigKind::Broker && !running.contains(&entry.name) {
            journal.failed(section, &change, "the cluster has no such running broker")?;
            continue;
        }
        let current = match read_overrides(&importer.admin, resource_type, &[name]).await {
            Ok(mut overrides) => overrides.remove(name).unwrap_or_default(),
            Err(error @ ClientError::Code { .. }) => {
                journal.record(section, &change, Err(error))?;
                continue;
            }
            Err(error) => return Err(error.into()),
        };
        let comparison = ConfigComparison {
            resource_type,
            name,
            subject,
            wanted: &entry.configs,
            current: &current,
            affects_live_topics: resource_type == resource_type::BROKER && importer.inventory.may_have_live_topics(),
        };
        if !apply(importer, section, &comparison, journal).await? {
            journal.unchanged(section);
        }
    }
    Ok(())
}

/// Sets the missing configs of one resource. Configs that differ, that the file lacks or that change a live topic need `--overwrite`.
/// Returns whether the file and the resource differ.
pub(super) async fn apply(
    importer: &Importer,
    section: Section,
    comparison: &ConfigComparison<'_>,
    journal: &mut Journal<'_, '_>,
) -> Result<bool, Failure> {
    let ConfigComparison { subject, current, .. } = comparison;
    let scope = scope_of(comparison.resource_type);
    let mut changes = Vec::new();
    let mut differs = false;
    for (key, value) in comparison.wanted {
        let existing = current.get(key);
        let visible = existing.and_then(Option::as_deref);
        if visible.is_some_and(|visible| is_same_value(scope, key, visible, value)) {
            continue;
        }
        differs = true;
        let changes_live_topics = comparison.affects_live_topics && (scope == Scope::Topic || is_topic_default(key));
        // The controller of every new cluster sets this default (KIP-966), so a lower value is not the operator's choice.
        let raises_min_isr = scope == Scope::Broker
            && key == MIN_INSYNC_REPLICAS.name()
            && value.trim().parse::<i32>().ok() > visible.unwrap_or("1").parse().ok();
        let setting = format!("{} of {subject}", describe_setting(scope, key, value));
        if key.starts_with(MIRROR_STATE_PREFIX) {
            journal.skipped(section, &setting, "only klamm mirror changes the state of mirrors")?;
        } else if importer.options.overwrites || !changes_live_topics && (existing.is_none() || raises_min_isr) {
            changes.push((key.clone(), Some(value.clone())));
        } else if raises_min_isr && importer.is_recovery {
            journal.failed(section, &format!("set {setting}"), WEAKER_MIN_ISR)?;
        } else {
            let reason = if existing.is_some() {
                HAS_OTHER_VALUE
            } else {
                CHANGES_LIVE_TOPICS
            };
            journal.skipped(section, &setting, reason)?;
        }
    }
    for (key, value) in find_surplus(comparison) {
        differs = true;
        let setting = format!("{} of {subject}", describe_setting(scope, key, value));
        match scope {
            // A broker's configs can belong to its host, and the controller sets some defaults itself.
            Scope::Broker => journal.kept(&setting)?,
            _ if importer.options.overwrites => changes.push((key.clone(), None)),
            _ => journal.skipped(section, &setting, "only the cluster has it; --overwrite removes it")?,
        }
    }
    if !changes.is_empty() {
        Box::pin(change_configs(importer, section, comparison, &changes, journal)).await?;
    }
    Ok(differs)
}

/// Returns the resource's configs that an export would have included, but that the file lacks.
fn find_surplus<'a>(comparison: &ConfigComparison<'a>) -> Vec<(&'a String, &'a str)> {
    // The overrides of a topic that a restore has just created are those of its bucket.
    if comparison.resource_type == resource_type::TOPIC && !comparison.affects_live_topics {
        return Vec::new();
    }
    let visible = comparison
        .current
        .iter()
        .filter_map(|(key, value)| Some((key, value.as_deref()?)));
    let is_surplus = |(key, value): &(&String, &str)| {
        let is_state = key.starts_with(BALANCER_STATE_PREFIX) || key.starts_with(MIRROR_STATE_PREFIX);
        let is_exported =
            !is_state && !is_throttle_list(key) && !is_secret_key(key) && !is_url_with_secrets(key, value);
        is_exported && !comparison.wanted.contains_key(*key)
    };
    visible.filter(is_surplus).collect()
}

pub(super) fn is_throttle_list(key: &str) -> bool {
    key.ends_with(".replication.throttled.replicas")
}

/// Sets configs, or removes those without a value. It asks before a change that deletes records, as `klamm topic alter` does.
async fn change_configs(
    importer: &Importer,
    section: Section,
    comparison: &ConfigComparison<'_>,
    changes: &[(String, Option<String>)],
    journal: &mut Journal<'_, '_>,
) -> Outcome {
    let ConfigComparison { name, subject, .. } = comparison;
    let scope = scope_of(comparison.resource_type);
    let describe = |(key, value): &(String, Option<String>)| match value {
        Some(value) => describe_setting(scope, key, value),
        None => format!("{key} to its default"),
    };
    let change = format!(
        "set {} for {subject}",
        Vec::from_iter(changes.iter().map(describe)).join(", ")
    );
    if comparison.affects_live_topics {
        let (losses, topics) = match scope {
            Scope::Topic => (
                describe_deletions(&importer.admin, name, changes).await?,
                format!("Topic {name}"),
            ),
            _ => (
                describe_default_deletions(&importer.admin, changes).await,
                "Topics with the default".to_owned(),
            ),
        };
        let losses = Vec::from_iter(losses.iter().map(|loss| format!("{topics}: {loss}")));
        let question = format!("Delete the records that the file's configs of {subject} do not keep?");
        let asks = !losses.is_empty() && !importer.options.is_dry_run && !importer.options.is_confirmed;
        if !journal.confirm(&losses, asks.then_some(&question))? {
            return Ok(journal.failed(section, &change, "it was not confirmed")?);
        }
    }
    let result = set_configs(importer, comparison, changes).await?;
    Ok(journal.record(section, &change, result)?)
}

/// Compares two values as the broker parses them, because it describes `0.50` as `0.5` and `a, b` as `a,b`.
pub(super) fn is_same_value(scope: Scope, key: &str, first: &str, second: &str) -> bool {
    let without_listener = key.strip_prefix("listener.name.").and_then(|rest| rest.split_once('.'));
    let definition = scope.find(without_listener.map_or(key, |(_, key)| key));
    let parse = |text| definition?.config_type.parse(key, text).ok();
    first == second || parse(first).is_some_and(|value| Some(value) == parse(second))
}

/// Returns whether topics inherit the value of a broker key.
fn is_topic_default(key: &str) -> bool {
    Scope::Topic
        .definitions()
        .keys()
        .any(|topic_key| broker_synonyms(topic_key).contains(&key))
}

/// Sends one change. The outer error means that the cluster did not respond, and the inner one that it rejected the change.
async fn set_configs(
    importer: &Importer,
    comparison: &ConfigComparison<'_>,
    changes: &[(String, Option<String>)],
) -> Result<Result<(), ClientError>, ClientError> {
    let config = |(key, value): &(String, Option<String>)| AlterableConfig {
        name: key.clone(),
        config_operation: if value.is_some() { SET } else { DELETE },
        value: value.clone(),
        ..Default::default()
    };
    let resource = (comparison.name.to_owned(), changes.iter().map(config).collect());
    let mut request = requests::alter_configs(comparison.resource_type, vec![resource]);
    request.validate_only = importer.options.is_dry_run;
    // A broker validates its own configs before it forwards the request.
    let broker = comparison
        .name
        .parse()
        .ok()
        .filter(|_| comparison.resource_type == resource_type::BROKER);
    let target = broker.map_or(Target::Any, Target::Node);
    let code =
        |r: &IncrementalAlterConfigsResponse| ErrorCode(r.responses.first().map_or(0, |result| result.error_code));
    let response = importer
        .admin
        .call("incrementalAlterConfigs", target, &request, code)
        .await?;
    let result = response.responses.first().ok_or(ClientError::Closed)?;
    Ok(ClientError::check(result.error_code, result.error_message.as_deref()))
}

/// Formats a setting for the output. The value of a password or an unknown key, which a user may have added, is left out.
fn describe_setting(scope: Scope, key: &str, value: &str) -> String {
    if is_hidden(scope, key) || is_url_with_secrets(key, value) {
        key.to_owned()
    } else {
        format!("{key}={value}")
    }
}

/// Returns whether a value is a URL with credentials or a query, which DescribeConfigs returns in full.
fn is_url_with_secrets(key: &str, value: &str) -> bool {
    key.ends_with(".url") && hide_secrets(value) != value
}

fn scope_of(kind: i8) -> Scope {
    match kind {
        resource_type::TOPIC => Scope::Topic,
        resource_type::GROUP => Scope::Group,
        resource_type::CLIENT_METRICS => Scope::ClientMetrics,
        _ => Scope::Broker,
    }
}

fn type_id(kind: ConfigKind) -> i8 {
    match kind {
        ConfigKind::BrokerDefaults | ConfigKind::Broker => resource_type::BROKER,
        ConfigKind::Group => resource_type::GROUP,
        ConfigKind::ClientMetrics => resource_type::CLIENT_METRICS,
    }
}

const CHANGES_LIVE_TOPICS: &str = "it could change an existing topic; --overwrite sets it";
const WEAKER_MIN_ISR: &str = "it could change an existing topic, but the imported topics are less durable without it; \
    --only configs --overwrite sets it";
/// The operations of IncrementalAlterConfigs.
const SET: i8 = 0;
const DELETE: i8 = 1;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_with_credentials_is_neither_exported_nor_printed() {
        let key = "sasl.oauthbearer.jwks.endpoint.url";
        for (url, is_public) in [
            ("https://idp/keys", true),
            ("https://user:canary@idp/keys", false),
            ("https://idp/keys?key=canary", false),
        ] {
            let mut not_exported = Vec::new();
            let overrides = VisibleOverrides::from([(key.to_owned(), Some(url.to_owned()))]);
            let exported = remove_secrets(overrides, "broker 1", &mut not_exported);
            let is_printed = describe_setting(Scope::Broker, key, url).contains("idp");
            assert_eq!(
                [exported.contains_key(key), not_exported.is_empty(), is_printed],
                [is_public; 3],
                "{url}"
            );
        }
    }

    #[test]
    fn a_broker_without_the_scram_api_has_no_users() {
        let api = klamm_protocol::ApiKey::DescribeUserScramCredentials;
        let unsupported = ClientError::UnsupportedVersion { api, offered: None };
        assert!(scram_users(Err(unsupported)).unwrap().is_empty());
        assert!(scram_users(Err(ClientError::Closed)).is_err());
    }
}
