//! `/subject?name=NAME`: one version of a subject with the list of all versions, and the difference between two versions.

use axum::extract::Query;
use axum::http::StatusCode;
use axum::http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use axum::response::{IntoResponse, Redirect};
use klamm_registry_client::{ErrorKind, RegisteredSchema};
use klamm_schema::{Guid, SchemaId, SchemaType};
use klamm_server::topic_of_subject;
use maud::{Html, html};
use serde::Deserialize;

use super::{FormResult, Page, PageResult, Section, Visit, confirmation, field, parse_number, subject_forms};
use crate::cluster::Cluster;
use crate::cluster::schemas::query;
use crate::failure::Failure;
use crate::render::{Paging, figure, name, or_dash, plural, schema_difference, schema_text, table, topic_link, url};
use crate::visitor::Visitor;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Params {
    name: String,
    /// The version to show, by default the latest.
    version: String,
    /// The version to compare it with.
    from: String,
    /// The schema ID or GUID to find.
    id: String,
    page: String,
    done: String,
}

pub(crate) async fn page(Visit(console, visitor): Visit, Query(params): Query<Params>) -> PageResult {
    let cluster = &console.cluster;
    let subject = params.name.as_str();
    let client = cluster.registry_client(&visitor)?;
    let schema = load_version(cluster, &visitor, subject, &params.version).await?;
    let live_versions = async {
        match client.versions(subject).await {
            // A record can link to a version of a subject that is soft-deleted.
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Some(Vec::new())),
            // A reference gives access to one version, but not to its subject.
            Err(error) if error.kind() == ErrorKind::Denied && !cluster.guards_subjects() => Ok(None),
            result => result.map(Some),
        }
    };
    let versions = query(&visitor, "list the versions", live_versions).await?;
    let is_only_reference = versions.is_none();
    let versions = versions.unwrap_or_default();
    let level = if is_only_reference {
        Ok(None)
    } else {
        query(
            &visitor,
            "read the compatibility level",
            client.compatibility_level(subject),
        )
        .await
    };
    let number = schema.version.unwrap_or_default();
    let topic = topic_of_subject(subject);
    let summary = html! {
        div.title { h1 { (name(subject)) } (subject_forms::links(cluster, &visitor, subject, number)) }
        (confirmation(&params.done))
        @if let Err(failure) = &level { (failure) }
        dl.figures.small {
            (figure("Format", or_dash(schema.parsed_type().ok().map(SchemaType::title))))
            (figure("Compatibility", or_dash(level.as_ref().ok().and_then(Option::as_deref).map(name))))
            (figure("Schema ID", or_dash(schema.id)))
            @if let Some(guid) = &schema.guid { (figure("GUID", name(guid))) }
            @if visitor.sees_topic(topic) && cluster.topic(topic).is_ok() { (figure("Topic", topic_link(topic))) }
        }
        div.title {
            h2 {
                "Version " (number)
                @if versions.last() == Some(&number) { " " span.tag.good { "latest" } }
                @if schema.deleted.unwrap_or(!is_only_reference && !versions.contains(&number)) { " " span.tag.warn { "deleted" } }
            }
            a.button href=(url("/subject/text", &[("name", subject), ("version", &number.to_string())])) download { "Download" }
        }
    };
    let is_guarded = cluster.guards_subjects();
    let content = cluster
        .io
        .disk_threads
        .compute(move || content(&schema, |subject| !is_guarded || visitor.sees_subject(subject)))
        .await;
    Ok(Page::new(
        Section::Schemas,
        subject,
        html! { (summary) (content) (version_list(&params, &versions, number)) },
    ))
}

pub(crate) async fn difference_page(Visit(console, visitor): Visit, Query(params): Query<Params>) -> PageResult {
    let subject = params.name.as_str();
    let old = load_version(&console.cluster, &visitor, subject, &params.from).await?;
    let new = load_version(&console.cluster, &visitor, subject, &params.version).await?;
    let link = |schema: &RegisteredSchema| html! { a href=(subject_url(subject, schema.version)) { "version " (or_dash(schema.version)) } };
    let heading = html! {
        h1 { (name(subject)) }
        form.row {
            input type="hidden" name="name" value=(subject);
            (field("From version", "from", &params.from, "latest")) (field("To version", "version", &params.version, "latest"))
            button { "Compare" }
        }
        h2 { "Changes from " (link(&old)) " to " (link(&new)) }
    };
    let compare = move || {
        let [old_details, new_details] = [&old, &new].map(|schema| {
            let schema_type = schema.schema_type.as_deref().unwrap_or("AVRO");
            serde_json::json!({"schemaType": schema_type, "references": schema.qualified_references(), "metadata": schema.metadata}).to_string()
        });
        html! {
            (schema_difference(&old.schema, &new.schema))
            @if old_details != new_details { h2 { "Format, references and metadata" } (schema_difference(&old_details, &new_details)) }
        }
    };
    let changes = console.cluster.io.disk_threads.compute(compare).await;
    Ok(Page::new(
        Section::Schemas,
        &format!("{subject} · Changes"),
        html! { (heading) (changes) },
    ))
}

/// Serves the stored text as an attachment, so that a browser never renders or executes it.
pub(crate) async fn text(Visit(console, visitor): Visit, Query(params): Query<Params>) -> FormResult {
    let schema = load_version(&console.cluster, &visitor, &params.name, &params.version).await?;
    let extension = match schema.parsed_type() {
        Ok(SchemaType::Avro) => "avsc",
        Ok(SchemaType::Json) => "json",
        Ok(SchemaType::Protobuf) => "proto",
        Err(_) => "txt",
    };
    let file = format!(
        "attachment; filename=\"schema-{}.{extension}\"",
        schema.id.unwrap_or_default()
    );
    Ok((
        [(CONTENT_TYPE, "application/octet-stream"), (CONTENT_DISPOSITION, &file)],
        schema.schema,
    )
        .into_response())
}

/// Redirects from the schema ID of a record to a version with that schema, preferably in the record's subject.
pub(crate) async fn find(Visit(console, visitor): Visit, Query(params): Query<Params>) -> FormResult {
    let client = console.cluster.registry_client(&visitor)?;
    let id = params
        .id
        .parse()
        .ok()
        .map(SchemaId::Number)
        .or(Guid::parse(&params.id).map(SchemaId::Guid));
    let id = id.ok_or_else(|| Failure::invalid("The schema ID must be a number or a GUID."))?;
    let versions = query(&visitor, &format!("find {id}"), client.versions_with(id, &params.name)).await?;
    let found = versions
        .iter()
        .find(|found| !console.cluster.guards_subjects() || visitor.sees_subject(&found.subject));
    let found = found.ok_or_else(|| Failure::not_found(format!("No subject that you may read has {id}.")))?;
    Ok(Redirect::to(&subject_url(&found.subject, Some(found.version))).into_response())
}

pub(super) fn subject_url(subject: &str, version: Option<i32>) -> String {
    let version = version.filter(|number| *number > 0).map(|number| number.to_string());
    url(
        "/subject",
        &[("name", subject), ("version", &version.unwrap_or_default())],
    )
}

pub(super) async fn load_version(
    cluster: &Cluster,
    visitor: &Visitor,
    subject: &str,
    version: &str,
) -> Result<RegisteredSchema, Failure> {
    let client = cluster.registry_client(visitor)?;
    if cluster.guards_subjects() {
        visitor.require_subject(subject)?;
    }
    let number = if version.trim() == "latest" {
        None
    } else {
        parse_number("The version", version)?
    };
    let schema = query(
        visitor,
        &format!("read subject {subject}"),
        client.version(subject, number),
    )
    .await
    .map_err(|failure| {
        if failure.status == StatusCode::FORBIDDEN && !visitor.sees_subject(subject) {
            visitor.subject_denial(subject)
        } else {
            failure
        }
    })?;
    if cluster.guards_subjects() {
        // The subject can be an alias of another one.
        visitor.require_subject(schema.subject.as_deref().unwrap_or(subject))?;
    }
    Ok(schema)
}

/// Renders a schema's text, references and metadata. A reference is a link if `is_readable` accepts its subject.
fn content(schema: &RegisteredSchema, is_readable: impl Fn(&str) -> bool) -> Html {
    let references = schema.qualified_references();
    let rows = html! {
        @for reference in &references {
            tr {
                td.name { (name(&reference.name)) }
                td.name {
                    @if is_readable(&reference.subject) {
                        a href=(subject_url(&reference.subject, Some(reference.version))) { (name(&reference.subject)) }
                    } @else { (name(&reference.subject)) }
                }
                td.n { (reference.version) }
            }
        }
    };
    html! {
        (schema_text(&schema.schema))
        @if !references.is_empty() {
            h2 { (plural(references.len(), "reference")) }
            (table("References", html! { th { "Name" } th { "Subject" } th.n { "Version" } }, rows))
        }
        @if let Some(metadata) = &schema.metadata { h2 { "Metadata" } (schema_text(&metadata.to_string())) }
    }
}

/// Renders the ascending `versions` with the newest first.
fn version_list(params: &Params, versions: &[i32], shown: i32) -> Html {
    let subject = params.name.as_str();
    let paging = Paging::new(&params.page, versions.len());
    let rows = html! {
        @for (index, number) in paging.select(versions.iter().enumerate().rev()) {
            tr.set[*number == shown] {
                td { a href=(subject_url(subject, Some(*number))) aria-current=[(*number == shown).then_some("page")] { "Version " (number) } }
                td {
                    @if let Some(previous) = versions[..index].last() {
                        @let link = url("/subject/changes", &[("name", subject), ("from", &previous.to_string()), ("version", &number.to_string())]);
                        a href=(link) { "Compare with version " (previous) }
                    } @else { span.faint { "–" } }
                }
            }
        }
    };
    html! {
        @if !versions.is_empty() {
            h2 { (plural(versions.len(), "version")) }
            (table("Versions", html! { th { "Version" } th { "Changes" } }, rows))
            (paging.links("/subject", &[("name", subject), ("version", &params.version)], "page"))
        }
    }
}
