//! Describes and alters the configs of topics, brokers, broker loggers, client metrics and groups.

use std::collections::BTreeSet;

use klamm_client::{Admin, ClientError, Target, resource_type};
use klamm_protocol::messages::describe_configs_response::DescribeConfigsResourceResult;
use klamm_protocol::messages::list_config_resources_request::ListConfigResourcesRequest;
use klamm_protocol::messages::list_config_resources_response::ListConfigResourcesResponse;
use klamm_types::{ErrorCode, validate_topic_name};
use serde_json::{Value, json};

use super::Changes;
use crate::failure::{Failure, Outcome, bail};
use crate::java;
use crate::json_output;
use crate::progress_bar::ProgressBar;
use crate::terminal::Terminal;

pub(super) async fn alter(admin: &Admin, kind: &str, name: &str, changes: &Changes) -> Outcome {
    if kind == "broker-loggers" {
        let known = admin
            .describe_configs(resource_type::BROKER_LOGGER, name, false)
            .await?;
        let all = changes.delete.iter().chain(changes.add.iter().map(|(key, _)| key));
        let unknown: Vec<&str> = all
            .filter(|logger| !known.iter().any(|k| k.name == **logger))
            .map(String::as_str)
            .collect();
        if !unknown.is_empty() {
            bail!("Invalid broker logger(s): {}", unknown.join(","));
        }
    }
    let delete = changes.delete.iter().map(|key| (key.clone(), None));
    let add = changes
        .add
        .iter()
        .map(|(key, value)| (key.clone(), Some(value.clone())));
    let changes: Vec<(String, Option<String>)> = delete.chain(add).collect();
    admin.alter_configs(resource_type(kind), name, &changes).await?;
    Ok(())
}

/// Describes one entity, or all entities of a type if `name` is `None`. Unless `all` is set, only the entity's own
/// overrides are shown.
pub(super) async fn describe(
    admin: &Admin,
    kind: &str,
    name: Option<&str>,
    all: bool,
    terminal: &mut Terminal<'_>,
) -> Outcome {
    let singular = &kind[..kind.len() - 1];
    if let Some(name) = name
        && !all
        && !exists(admin, kind, name).await?
    {
        terminal.line(format!(
            "The {singular} '{name}' doesn't exist and doesn't have dynamic config."
        ))?;
        return Ok(());
    }
    let names = match name {
        Some(name) => vec![name.to_owned()],
        None => list(admin, kind).await?,
    };
    for name in names {
        if name.is_empty() {
            terminal.line(format!("Default configs for {kind} in the cluster are:"))?;
        } else {
            let scope = if all { "All" } else { "Dynamic" };
            terminal.line(format!("{scope} configs for {singular} {name} are:"))?;
        }
        for config in fetch_configs(admin, kind, &name, all).await? {
            terminal.line(format_config(&config))?;
        }
    }
    Ok(())
}

/// Like [`describe`], as JSON. An entity that does not exist is omitted.
pub(crate) async fn print_json(
    admin: &Admin,
    kind: &str,
    name: Option<&str>,
    all: bool,
    terminal: &mut Terminal<'_>,
) -> Outcome {
    let mut names = match name {
        Some(name) if all || exists(admin, kind, name).await? => vec![name.to_owned()],
        Some(_) => Vec::new(),
        None => list(admin, kind).await?,
    };
    names.sort();
    let mut entities = Vec::new();
    let mut bar = ProgressBar::new("entities described", names.len() as u64, terminal);
    for name in names {
        let configs: Value = fetch_configs(admin, kind, &name, all)
            .await?
            .iter()
            .map(config_to_json)
            .collect();
        entities
            .push(json!({"entityType": kind, "entityName": (!name.is_empty()).then_some(&name), "configs": configs}));
        bar.advance(1, terminal)?;
    }
    bar.clear();
    json_output::print_list("entities", entities, terminal)
}

/// Returns an entity's configs, sorted by name. Unless `all` is set, only the entity's own overrides are returned.
async fn fetch_configs(
    admin: &Admin,
    kind: &str,
    name: &str,
    all: bool,
) -> Result<Vec<DescribeConfigsResourceResult>, ClientError> {
    let mut configs = admin.describe_configs(resource_type(kind), name, true).await?;
    configs.sort_by(|a, b| java::compare_text(&a.name, &b.name));
    let source = if all { None } else { dynamic_source(kind, name) };
    configs.retain(|config| source.is_none_or(|source| config.config_source == source));
    Ok(configs)
}

fn config_to_json(config: &DescribeConfigsResourceResult) -> Value {
    let synonyms = config.synonyms.iter();
    let synonyms = synonyms.map(|s| json!({"name": s.name, "value": s.value, "source": source_name(s.source)}));
    json!({
        "name": config.name,
        "value": config.value,
        "source": source_name(config.config_source),
        "isSensitive": config.is_sensitive,
        "synonyms": synonyms.collect::<Value>(),
    })
}

fn format_config(config: &DescribeConfigsResourceResult) -> String {
    let text = |value: &Option<String>| value.clone().unwrap_or_else(|| "null".to_owned());
    let synonym = |s: &klamm_protocol::messages::describe_configs_response::DescribeConfigsSynonym| {
        format!("{}:{}={}", source_name(s.source), s.name, text(&s.value))
    };
    let synonyms: Vec<String> = config.synonyms.iter().map(synonym).collect();
    let name = &config.name;
    let value = text(&config.value);
    let is_sensitive = config.is_sensitive;
    format!(
        "  {name}={value} sensitive={is_sensitive} synonyms={{{}}}",
        synonyms.join(", ")
    )
}

async fn exists(admin: &Admin, kind: &str, name: &str) -> Result<bool, Failure> {
    Ok(match kind {
        "topics" => {
            validate_topic_name(name).map_err(|error| Failure::message(error.to_string()))?;
            list(admin, kind).await?.iter().any(|known| known == name)
        }
        "brokers" | "broker-loggers" if name.is_empty() => true,
        _ => list(admin, kind).await?.iter().any(|known| known == name),
    })
}

async fn list(admin: &Admin, kind: &str) -> Result<Vec<String>, Failure> {
    Ok(match kind {
        "topics" => {
            let mut names: Vec<String> = admin.list_topics().await?.into_iter().filter_map(|t| t.name).collect();
            java::sort_in_hash_order(&mut names, 16, |name| java::hash_text(name));
            names
        }
        "brokers" | "broker-loggers" => {
            let cluster = admin.describe_cluster(false).await?;
            let ids = cluster.brokers.iter().map(|broker| broker.broker_id.to_string());
            // List the cluster-wide default, whose name is the empty string, after the individual brokers.
            ids.chain([String::new()]).collect()
        }
        "client-metrics" => list_resources(admin, resource_type::CLIENT_METRICS).await?,
        _ => {
            let groups = admin.list_groups(&[], &[]).await?;
            let mut names: BTreeSet<String> = groups.into_iter().map(|group| group.group_id).collect();
            names.extend(list_resources(admin, resource_type::GROUP).await?);
            names.into_iter().collect()
        }
    })
}

pub(crate) async fn list_resources(admin: &Admin, resource_type: i8) -> Result<Vec<String>, Failure> {
    let request = ListConfigResourcesRequest {
        resource_types: vec![resource_type],
        ..ListConfigResourcesRequest::default()
    };
    let code = |r: &ListConfigResourcesResponse| ErrorCode(r.error_code);
    let response = admin.call("listConfigResources", Target::Any, &request, code).await?;
    ClientError::check(response.error_code, None)?;
    Ok(response
        .config_resources
        .into_iter()
        .map(|resource| resource.resource_name)
        .collect())
}

fn resource_type(kind: &str) -> i8 {
    match kind {
        "topics" => resource_type::TOPIC,
        "brokers" => resource_type::BROKER,
        "broker-loggers" => resource_type::BROKER_LOGGER,
        "client-metrics" => resource_type::CLIENT_METRICS,
        _ => resource_type::GROUP,
    }
}

/// Returns the `ConfigSource` of the entity's own overrides, or `None` if all its configs count as overrides.
fn dynamic_source(kind: &str, name: &str) -> Option<i8> {
    match kind {
        "topics" => Some(1),
        "brokers" if name.is_empty() => Some(3),
        "brokers" => Some(2),
        "client-metrics" => Some(7),
        "groups" => Some(8),
        _ => None,
    }
}

fn source_name(source: i8) -> &'static str {
    match source {
        1 => "DYNAMIC_TOPIC_CONFIG",
        2 => "DYNAMIC_BROKER_CONFIG",
        3 => "DYNAMIC_DEFAULT_BROKER_CONFIG",
        4 => "STATIC_BROKER_CONFIG",
        5 => "DEFAULT_CONFIG",
        6 => "DYNAMIC_BROKER_LOGGER_CONFIG",
        7 => "DYNAMIC_CLIENT_METRICS_CONFIG",
        8 => "DYNAMIC_GROUP_CONFIG",
        _ => "UNKNOWN",
    }
}
