//! `/new-topic`, `/topics/NAME/extend`, `/topics/NAME/empty` and `/topics/NAME/delete`. Irreversible changes show a warning
//! and require confirmation.

use std::sync::Arc;

use axum::Extension;
use axum::extract::{Form, Path};
use klamm_client::new_topic;
use klamm_metadata::TopicImage;
use klamm_protocol::messages::create_topics_request::CreatableTopic;
use maud::{Html, html};
use serde::Deserialize;

use super::{
    FormResult, Page, PageResult, Section, Visit, acl_note, configs, field, finish_form, groups, parse_number,
    text_area, topic,
};
use crate::cluster::Cluster;
use crate::console::Console;
use crate::failure::Failure;
use crate::render::{bytes, first_few, freshness, group_link, plural, topic_url};
use crate::visitor::{Permission, Visitor, VisitorExtension};

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct CreateForm {
    name: String,
    partitions: String,
    replicas: String,
    configs: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct ExtendForm {
    count: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct DeleteForm {
    /// The topic name as the user typed it.
    name: String,
    /// The ID of the topic that the confirmation form was shown for.
    id: String,
}

pub(crate) async fn create_page(Extension(visitor): VisitorExtension) -> PageResult {
    visitor.require_write_access()?;
    Ok(creation_form(&CreateForm::default(), None))
}

pub(crate) async fn create(Visit(console, visitor): Visit, Form(form): Form<CreateForm>) -> FormResult {
    let created = async {
        if !visitor.may(Permission::CreateAnyTopic) {
            visitor.require(Permission::CreateTopic(form.name.trim()))?;
        }
        let settings = form.configs.lines().filter(|line| !line.trim().is_empty()).map(|line| {
            let (key, value) = line
                .split_once('=')
                .ok_or_else(|| Failure::invalid(format!("Invalid configuration “{line}”: expected key=value.")))?;
            Ok((key.trim(), configs::parse_value(key.trim(), value)?))
        });
        let settings = settings.collect::<Result<Vec<_>, Failure>>()?;
        let settings = Vec::from_iter(settings.iter().map(|(key, value)| (*key, value.as_str())));
        let topic = CreatableTopic {
            num_partitions: parse_number("The number of partitions", &form.partitions)?.unwrap_or(-1),
            replication_factor: parse_number("The replication factor", &form.replicas)?.unwrap_or(-1),
            ..new_topic(form.name.trim(), &settings)
        };
        if console.cluster.is_internal(&topic.name) {
            return Err(Failure::invalid(
                "This is an internal topic. Brokers create it automatically when it is needed.",
            ));
        }
        console.cluster.on_behalf_of(&visitor).create_topic(topic).await?;
        if !visitor.sees_topic(form.name.trim()) {
            return Ok("/topics?done=created".to_owned());
        }
        Ok(topic_url(form.name.trim(), "?done=created"))
    };
    finish_form(created.await, |failure| creation_form(&form, failure))
}

fn creation_form(form: &CreateForm, failure: Option<&Failure>) -> Page {
    let body = html! {
        h1 { "Create a topic" }
        @if let Some(failure) = failure { (failure) }
        form.column method="post" {
            (field("Name", "name", &form.name, "letters, digits, . _ -"))
            (field("Partitions", "partitions", &form.partitions, "cluster default"))
            (field("Replication factor", "replicas", &form.replicas, "cluster default"))
            (text_area("Configuration, one key=value per line", "configs", &form.configs, "retention.ms=7d"))
            button.first { "Create" }
        }
    };
    Page::new(Section::Topics, "Create a topic", body)
}

pub(crate) async fn extend_page(Visit(console, visitor): Visit, Path(name): Path<String>) -> PageResult {
    visitor.require(Permission::AddPartitions(&name))?;
    Ok(extension_form(
        &console.cluster,
        &visitor,
        &*writable_topic(&console.cluster, &name)?,
        "",
        None,
    ))
}

pub(crate) async fn extend(
    Visit(console, visitor): Visit,
    Path(name): Path<String>,
    Form(form): Form<ExtendForm>,
) -> FormResult {
    visitor.require(Permission::AddPartitions(&name))?;
    let topic = writable_topic(&console.cluster, &name)?;
    let extended = async {
        let count = parse_number("The number of partitions", &form.count)?;
        let count = count.ok_or_else(|| Failure::invalid("Enter the new total number of partitions."))?;
        console
            .cluster
            .on_behalf_of(&visitor)
            .extend_topic(&name, count)
            .await?;
        Ok(topic_url(&name, "?done=extended"))
    };
    finish_form(extended.await, |failure| {
        extension_form(&console.cluster, &visitor, &topic, &form.count, failure)
    })
}

fn extension_form(
    cluster: &Cluster,
    visitor: &Visitor,
    topic: &TopicImage,
    count: &str,
    failure: Option<&Failure>,
) -> Page {
    let body = html! {
        h2 { "Add partitions?" }
        @if let Some(failure) = failure { (failure) }
        p.prose {
            "The topic has " (plural(topic.partitions.len(), "partition"))
            ". Partitions cannot be removed later. Existing records are "
            "not moved, so new records with the same key may go to another partition and be consumed before older ones."
        }
        form.column method="post" { (field("Total partitions", "count", count, "")) button.first { "Add partitions" } }
    };
    topic::topic_layout(cluster, visitor, topic, "/extend", body)
}

pub(crate) async fn empty_page(Visit(console, visitor): Visit, Path(name): Path<String>) -> PageResult {
    visitor.require(Permission::EmptyTopic(&name))?;
    Ok(emptying_form(&console, &visitor, &*writable_topic(&console.cluster, &name)?, None).await)
}

pub(crate) async fn empty(
    Visit(console, visitor): Visit,
    Path(name): Path<String>,
    Form(form): Form<DeleteForm>,
) -> FormResult {
    visitor.require(Permission::EmptyTopic(&name))?;
    let topic = writable_topic(&console.cluster, &name)?;
    let emptied = async {
        form.confirm(&topic)?;
        check_cleanup_policy(&console.cluster, &name)?;
        let failures = console.cluster.on_behalf_of(&visitor).empty_topic(&topic).await;
        let total = topic.partitions.len();
        let failed = failures.len();
        // Log the deletion, because it leaves no metadata record.
        tracing::info!(user = visitor.user, topic = %topic.name, partitions = total, failed, "topic emptied from the console");
        let Some((partition, failure)) = failures.first_key_value() else {
            return Ok(topic_url(&name, "?done=emptied"));
        };
        let reason = format!(
            "Emptied {} of {}. Partition {partition} failed: {} You can submit the form again.",
            total.saturating_sub(failed),
            plural(total, "partition"),
            failure.reason
        );
        Err(Failure::new(failure.status, reason))
    }
    .await;
    let page = emptying_form(&console, &visitor, &topic, emptied.as_ref().err()).await;
    finish_form(emptied, |_| page)
}

/// Fails if the topic is only compacted, because brokers reject DeleteRecords for such a topic.
fn check_cleanup_policy(cluster: &Cluster, topic: &str) -> Result<(), Failure> {
    let config = cluster.topic_config(topic);
    if config.is_compacted() && !config.has_delete_policy() {
        return Err(Failure::invalid(
            "This topic cannot be emptied, because its cleanup.policy is compact. Set retention.ms to -1 and cleanup.policy to \
             compact,delete first, and restore both afterwards.",
        ));
    }
    Ok(())
}

async fn emptying_form(console: &Console, visitor: &Visitor, topic: &TopicImage, failure: Option<&Failure>) -> Page {
    let (size, readers) = tokio::join!(
        formatted_size(console, visitor, topic),
        readers_warning(console, visitor, topic)
    );
    let obstacle = check_cleanup_policy(&console.cluster, &topic.name).err();
    let body = html! {
        h2 { "Empty this topic?" }
        @if let Some(failure) = failure.or(obstacle.as_ref()) { (failure) }
        @if obstacle.is_none() {
            p.prose {
                "All records in its " (plural(topic.partitions.len(), "partition")) @if let Some(size) = size { " (" (size) ")" }
                " will be deleted permanently. The topic keeps its configuration, and offsets continue from where they are. A "
                "group that has not consumed all records continues according to its auto.offset.reset."
            }
            (readers)
            (confirmation_form(topic, "Delete all records"))
        }
    };
    topic::topic_layout(&console.cluster, visitor, topic, "/empty", body)
}

pub(crate) async fn delete_page(Visit(console, visitor): Visit, Path(name): Path<String>) -> PageResult {
    visitor.require(Permission::DeleteTopic(&name))?;
    Ok(deletion_form(&console, &visitor, &*writable_topic(&console.cluster, &name)?, None).await)
}

pub(crate) async fn delete(
    Visit(console, visitor): Visit,
    Path(name): Path<String>,
    Form(form): Form<DeleteForm>,
) -> FormResult {
    visitor.require(Permission::DeleteTopic(&name))?;
    let topic = writable_topic(&console.cluster, &name)?;
    let deleted = match form.confirm(&topic) {
        Ok(()) => console.cluster.on_behalf_of(&visitor).delete_topic(topic.id).await,
        Err(failure) => Err(failure),
    };
    let page = deletion_form(&console, &visitor, &topic, deleted.as_ref().err()).await;
    finish_form(deleted.map(|()| "/topics?done=deleted".to_owned()), |_| page)
}

async fn deletion_form(console: &Console, visitor: &Visitor, topic: &TopicImage, failure: Option<&Failure>) -> Page {
    let (size, readers) = tokio::join!(
        formatted_size(console, visitor, topic),
        readers_warning(console, visitor, topic)
    );
    let body = html! {
        h2 { "Delete this topic?" }
        @if let Some(failure) = failure { (failure) }
        p.prose {
            "Its " (plural(topic.partitions.len(), "partition")) @if let Some(size) = size { " with " (size) " of records" }
            " will be deleted permanently, along with all committed offsets for this topic."
        }
        (readers)
        @if Section::Clients.is_open_to(visitor) {
            p.prose { "Writers, and readers without a group, are among " a href=(topic_url(&topic.name, "/clients")) { "the topic's clients" } "." }
        }
        (confirmation_form(topic, "Delete the topic"))
    };
    topic::topic_layout(&console.cluster, visitor, topic, "/delete", body)
}

impl DeleteForm {
    /// Fails unless the user typed the name of the topic for which the form was shown.
    fn confirm(&self, topic: &TopicImage) -> Result<(), Failure> {
        if self.name.trim() != topic.name.as_str() {
            Err(Failure::invalid(
                "The name does not match this topic. Nothing was deleted.",
            ))
        } else if self.id != topic.id.to_string() {
            Err(Failure::invalid(
                "The topic was recreated after this form was loaded. Nothing was deleted.",
            ))
        } else {
            Ok(())
        }
    }
}

fn confirmation_form(topic: &TopicImage, button: &str) -> Html {
    html! {
        form.column method="post" {
            input type="hidden" name="id" value=(topic.id);
            (field("Type the topic name to confirm", "name", "", ""))
            button.danger { (button) }
        }
    }
}

/// Returns the formatted size of the topic, if it is known and the visitor may see it.
async fn formatted_size(console: &Console, visitor: &Visitor, topic: &TopicImage) -> Option<String> {
    Some(bytes(console.disks(visitor).await?.topic_bytes(topic)? as f64))
}

/// Renders a warning that names the groups with offsets in the topic.
async fn readers_warning(console: &Console, visitor: &Visitor, topic: &TopicImage) -> Html {
    let lags = console.lags(visitor).await;
    let readers = lags.as_ref().map_or(&[][..], |lags| lags.groups_of(&topic.name));
    html! {
        (freshness("Consumer groups", lags.as_ref()))
        @if let Some(lags) = &lags { (groups::missing_groups_notice(lags)) }
        @if !readers.is_empty() {
            p.notice.warn {
                "This topic is consumed by " (plural(readers.len(), "group")) ": " (first_few(readers, GROUPS_SHOWN, |(group, _)| group_link(group)))
            }
        }
        (acl_note(visitor, "groups"))
    }
}

/// Returns the named topic. Fails if the topic is internal, because the console must not modify internal topics.
pub(super) fn writable_topic(cluster: &Cluster, name: &str) -> Result<Arc<TopicImage>, Failure> {
    if cluster.is_internal(name) {
        Err(Failure::invalid(format!(
            "{name} is an internal topic and is read-only in the console."
        )))
    } else {
        cluster.topic(name)
    }
}

const GROUPS_SHOWN: usize = 10;
