//! `/topics/NAME/configs`, `/brokers/ID/configs` and `/group/configs?id=ID`: each configuration key with its value, source,
//! default and description. The keys can be searched by name, value and description.

use axum::extract::{Form, Path, Query};
use axum::http::StatusCode;
use axum::response::IntoResponse;
use klamm_config::{ConfigSource, DefaultValue, Scope, hide_secrets};
use klamm_metadata::{ConfigResource, ResourceType, TopicImage};
use klamm_protocol::messages::describe_configs_response::DescribeConfigsResourceResult as Entry;
use klamm_record_text::units;
use maud::{Html, html};
use serde::Deserialize;

use super::{
    FormResult, Page, PageResult, Visit, broker, config_confirmation, confirmation, field, finish_form, group,
    select_field, topic, topic_forms,
};
use crate::cluster::Cluster;
use crate::failure::Failure;
use crate::render::{Name, bytes, duration, name, table, topic_url};
use crate::visitor::{Permission, Visitor};

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Setting {
    key: String,
    value: String,
    /// Set by the button that removes the topic's override.
    unset: Option<String>,
    /// The ID of the topic for which the user has confirmed that the change deletes records.
    confirmed: String,
    done: String,
    /// The text to search for.
    q: String,
    /// The group ID.
    id: String,
}

pub(crate) async fn topic_page(
    Visit(console, visitor): Visit,
    Path(name): Path<String>,
    Query(params): Query<Setting>,
) -> PageResult {
    visitor.require(Permission::DescribeTopicConfigs(&name))?;
    let topic = console.cluster.topic(&name)?;
    let entries = console.cluster.configs(&ConfigResource::topic(&name)).await?;
    Ok(render_topic_page(
        &console.cluster,
        &visitor,
        &topic,
        &entries,
        &params,
        None,
    ))
}

pub(crate) async fn alter(
    Visit(console, visitor): Visit,
    Path(name): Path<String>,
    Form(form): Form<Setting>,
) -> FormResult {
    visitor.require(Permission::AlterTopicConfigs(&name))?;
    let topic = topic_forms::writable_topic(&console.cluster, &name)?;
    let entries = console.cluster.configs(&ConfigResource::topic(&name)).await?;
    let value = form
        .unset
        .is_none()
        .then(|| parse_value(&form.key, &form.value))
        .transpose();
    if let Ok(value) = &value
        && form.confirmed != topic.id.to_string()
        && let Some(question) =
            config_confirmation::question(&console.cluster, &visitor, &topic, &form.key, value.as_deref())
    {
        let page = topic::topic_layout(&console.cluster, &visitor, &topic, "/configs", question);
        // A script must not mistake the question for success.
        let status = StatusCode::CONFLICT;
        return Ok(Page { status, ..page }.into_response());
    }
    let altered = async {
        if form.key.is_empty() {
            return Err(Failure::invalid("Choose a key."));
        }
        let cluster = console.cluster.on_behalf_of(&visitor);
        cluster.alter_config(&name, &form.key, value?.as_deref()).await?;
        Ok(if visitor.may(Permission::DescribeTopicConfigs(&name)) {
            topic_url(&name, "/configs?done=altered")
        } else {
            "/topics?done=altered".to_owned()
        })
    };
    finish_form(altered.await, |failure| {
        render_topic_page(&console.cluster, &visitor, &topic, &entries, &form, failure)
    })
}

/// Converts a value with a unit, such as `7d` or `10GiB`, to its number.
pub(super) fn parse_value(key: &str, text: &str) -> Result<String, Failure> {
    units::to_plain_value(key, text.trim())
        .map_err(|reason| Failure::invalid(format!("Invalid value “{text}”: {reason}.")))
}

pub(crate) async fn broker_page(
    Visit(console, visitor): Visit,
    Path(id): Path<i32>,
    Query(params): Query<Setting>,
) -> PageResult {
    visitor.require(Permission::DescribeClusterConfigs)?;
    let broker = broker::registration(&console.cluster, id)?;
    let entries = if broker.is_fenced {
        Err(Failure::unavailable(
            "The broker is fenced, so its configuration cannot be retrieved.",
        ))
    } else {
        console.cluster.configs(&ConfigResource::broker(broker.id)).await
    };
    let body = html! { @match entries { Ok(entries) => (listing(Scope::Broker, &entries, &params)), Err(failure) => (failure) } };
    Ok(broker::broker_layout(&visitor, broker.id, "/configs", body))
}

pub(crate) async fn group_page(Visit(console, visitor): Visit, Query(params): Query<Setting>) -> PageResult {
    visitor.require(Permission::DescribeGroupConfigs(&params.id))?;
    let entries = console
        .cluster
        .configs(&ConfigResource::new(ResourceType::Group, &params.id))
        .await?;
    let body = html! {
        (listing(Scope::Group, &entries, &params))
        p.faint { "The start of a key names the group type that uses it. Use klamm configs --entity-type groups to change a value." }
    };
    Ok(group::group_layout(&visitor, &params.id, "/configs", body))
}

fn render_topic_page(
    cluster: &Cluster,
    visitor: &Visitor,
    topic: &TopicImage,
    entries: &[Entry],
    form: &Setting,
    failure: Option<&Failure>,
) -> Page {
    let mut keys: Vec<(&str, &str)> = entries
        .iter()
        .map(|entry| (entry.name.as_str(), entry.name.as_str()))
        .collect();
    keys.push(("", "Choose one"));
    keys.sort_unstable();
    let body = html! {
        (confirmation(&form.done))
        @if let Some(failure) = failure { (failure) }
        @if !cluster.is_internal(&topic.name) && visitor.may(Permission::AlterTopicConfigs(&topic.name)) {
            form.row method="post" action=(topic_url(&topic.name, "/configs")) {
                (select_field("Key", "key", &form.key, &keys))
                (field("Value", "value", &form.value, "such as 7d or 10GiB"))
                button.first { "Set" }
                button name="unset" value="" { "Reset to default" }
            }
        }
        @if visitor.may(Permission::DescribeTopicConfigs(&topic.name)) { (listing(Scope::Topic, entries, form)) }
    };
    topic::topic_layout(cluster, visitor, topic, "/configs", body)
}

/// Renders the search form and the keys that match it, with explicitly set keys before defaults.
fn listing(scope: Scope, entries: &[Entry], params: &Setting) -> Html {
    let filter = params.q.to_lowercase();
    let is_match = |entry: &&Entry| {
        let description = scope
            .find(&entry.name)
            .map_or("", |definition| definition.documentation);
        let value = entry
            .value
            .as_deref()
            .filter(|_| !entry.is_sensitive)
            .map(hide_secrets)
            .unwrap_or_default();
        let text = format!("{} {value} {description}", entry.name).to_lowercase();
        filter.split_whitespace().all(|word| text.contains(word))
    };
    let is_default = |entry: &Entry| entry.config_source == ConfigSource::Default.code();
    let mut entries: Vec<&Entry> = entries.iter().filter(is_match).collect();
    entries.sort_by_key(|entry| (is_default(entry), entry.config_source, &entry.name));
    let rows = html! {
        @for entry in entries.iter().copied() {
            @let definition = scope.find(&entry.name);
            tr.set[!is_default(entry)] {
                td.name { code { (name(&entry.name)) } }
                td.name { @if entry.is_sensitive { span.faint { "hidden" } } @else { (value(&entry.name, entry.value.as_deref())) } }
                td { (source(entry.config_source)) }
                td.name {
                    @match definition.map(|definition| definition.default) {
                        Some(DefaultValue::Text(text)) => (value(&entry.name, Some(text))),
                        _ => (value(&entry.name, None)),
                    }
                }
                // Use Klamm's own description of the key, because the description that a Kafka broker returns contains
                // HTML.
                td.prose { (definition.map_or("", |definition| definition.documentation)) }
            }
        }
    };
    let head = html! { th { "Key" } th { "Value" } th { "Source" } th { "Default" } th { "Description" } };
    html! {
        form.row role="search" {
            @if !params.id.is_empty() { input type="hidden" name="id" value=(params.id); }
            (field("Find in the configuration", "q", &params.q, "name, value or description"))
            button { "Search" }
        }
        @if entries.is_empty() { p.notice { "No keys match the search." } } @else { (table("Configuration", head, rows)) }
    }
}

/// Renders a configuration value without secrets. A value in milliseconds or bytes is also shown in a larger unit.
fn value(key: &str, text: Option<&str>) -> Html {
    let amount = text
        .and_then(|text| text.parse::<i64>().ok())
        .filter(|amount| *amount >= 1000);
    let readable = amount.and_then(|amount| match amount {
        i64::MAX => Some("no limit".to_owned()),
        _ if key.ends_with(".ms") => Some(duration(amount as f64 / 1000.0)),
        _ => key.ends_with(".bytes").then(|| bytes(amount as f64)),
    });
    html! {
        @match text { Some("") => span.faint { "empty" }, Some(text) => code { (Name(&hide_secrets(text), 1000)) }, None => span.faint { "none" } }
        @if let Some(readable) = readable { div.faint { (readable) } }
    }
}

fn source(code: i8) -> &'static str {
    let labels = [
        (ConfigSource::Topic, "topic override"),
        (ConfigSource::Group, "group override"),
        (ConfigSource::DynamicBroker, "dynamic broker config"),
        (ConfigSource::DynamicDefaultBroker, "dynamic cluster default"),
        (ConfigSource::StaticBroker, "static broker config"),
        (ConfigSource::Default, "default"),
    ];
    labels
        .into_iter()
        .find(|(source, _)| source.code() == code)
        .map_or("unknown", |(_, labels)| labels)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_credentials_of_a_url_are_neither_shown_nor_searchable() {
        let entries = [Entry {
            name: "sasl.oauthbearer.jwks.endpoint.url".to_owned(),
            value: Some("https://user:canary@idp/keys?key=canary".to_owned()),
            ..Entry::default()
        }];
        let search = |text: &str| {
            let params = Setting {
                q: text.to_owned(),
                ..Setting::default()
            };
            listing(Scope::Broker, &entries, &params).into_string()
        };
        let page = search("");
        assert!(page.contains("idp") && !page.contains("canary"), "{page}");
        assert!(search("canary").contains("No keys match"));
    }
}
