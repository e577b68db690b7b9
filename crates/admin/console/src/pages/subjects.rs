//! `/subjects`: the subjects of the schema registry, searchable by name and topic.

use axum::extract::Query;
use klamm_registry_client::split_context;
use klamm_server::topic_of_subject;
use maud::html;
use serde::Deserialize;

use super::subject::subject_url;
use super::{Page, PageResult, Section, Visit, confirmation, field};
use crate::cluster::schemas::query;
use crate::render::{Paging, name, or_dash, table, topic_link};

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Params {
    q: String,
    topic: String,
    page: String,
    done: String,
}

pub(crate) async fn page(Visit(console, visitor): Visit, Query(params): Query<Params>) -> PageResult {
    let cluster = &console.cluster;
    let client = cluster.registry_client(&visitor)?;
    let mut subjects = query(&visitor, "list the subjects", client.subjects()).await?;
    let text = params.q.trim().to_lowercase();
    let topic = params.topic.trim().to_owned();
    let is_search = !text.is_empty() || !topic.is_empty();
    let reader = cluster.guards_subjects().then(|| visitor.clone());
    // All pages share the console's thread, and a registry can have 100,000 subjects.
    let filter = move || {
        subjects.retain(|subject| {
            (topic.is_empty() || topic_of_subject(subject) == topic)
                && subject.to_lowercase().contains(&text)
                && reader.as_ref().is_none_or(|reader| reader.sees_subject(subject))
        });
        subjects.sort_unstable_by(|left, right| split_context(left).cmp(&split_context(right)));
        subjects
    };
    let subjects = cluster.io.disk_threads.compute(filter).await;
    let paging = Paging::new(&params.page, subjects.len());
    let rows = html! {
        @for subject in paging.rows(&subjects) {
            @let (context, unqualified) = split_context(subject);
            @let topic = topic_of_subject(subject);
            tr {
                td.name { a.wide href=(subject_url(subject, None)) { (name(unqualified)) } }
                td.name { @if context.is_empty() { span.faint { "default" } } @else { (name(context.trim_matches(':'))) } }
                td.name { (or_dash((visitor.sees_topic(topic) && cluster.topic(topic).is_ok()).then(|| topic_link(topic)))) }
            }
        }
    };
    let body = html! {
        div.title { h1 { "Schemas" } @if !visitor.is_read_only { a.button.first href="/subject/register" { "Register a schema" } } }
        (confirmation(&params.done))
        form.row role="search" {
            (field("Subject contains", "q", &params.q, "")) (field("Topic", "topic", &params.topic, "any")) button { "Search" }
        }
        @if subjects.is_empty() {
            p.notice { @if is_search { "No subjects match the search." } @else { "No subjects yet. Serializers register their schemas when they produce." } }
        } @else {
            (table("Subjects", html! { th { "Subject" } th { "Context" } th { "Topic" } }, rows))
            (paging.links("/subjects", &[("q", &params.q), ("topic", &params.topic)], "page"))
        }
        @if visitor.is_limited_by_acls() { p.faint { "Only the subjects of topics that your ACLs allow you to read or write are shown." } }
    };
    Ok(Page::new(Section::Schemas, "Schemas", body))
}
