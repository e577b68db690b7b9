//! The forms that register a schema, set a subject's compatibility level, and soft-delete a version or a subject.

use axum::Extension;
use axum::extract::{Form, Query};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Redirect};
use klamm_registry_client::{RegisteredSchema, RegistryClient};
use maud::{Html, html};
use serde::Deserialize;

use super::subject::{load_version, subject_url};
use super::{
    FieldList, FormResult, Page, PageResult, Section, Visit, field, finish_form, form_page, parse_number, select_field,
    text_area,
};
use crate::cluster::Cluster;
use crate::cluster::schema_changes::SubjectChange;
use crate::cluster::schemas::query;
use crate::failure::Failure;
use crate::guard::Peer;
use crate::render::{indent_json, name, url};
use crate::visitor::Visitor;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Fields {
    name: String,
    version: String,
    format: String,
    schema: String,
    /// A JSON array, as in the REST API.
    references: String,
    /// The selected button or option: `check`, or `subject` to delete all versions.
    action: String,
}

type PeerExtension = Extension<Peer>;

/// Renders the links to the forms that the visitor may submit.
pub(super) fn links(cluster: &Cluster, visitor: &Visitor, subject: &str, version: i32) -> Html {
    let forms = [
        (SubjectChange::Register, "/subject/register", "New version"),
        (SubjectChange::Configure, "/subject/compatibility", "Set compatibility"),
        (SubjectChange::Delete, "/subject/delete", "Delete"),
    ];
    html! {
        div.actions {
            @for (change, path, label) in forms {
                @if change.is_allowed(cluster, visitor, subject) {
                    a.button href=(url(path, &[("name", subject), ("version", &version.to_string())])) { (label) }
                }
            }
        }
    }
}

pub(crate) async fn register_page(Visit(console, visitor): Visit, Query(mut fields): Query<Fields>) -> PageResult {
    visitor.require_write_access()?;
    // Without a registry, the form is not shown.
    console.cluster.registry_client(&visitor)?;
    if !fields.version.is_empty() {
        let template = load_version(&console.cluster, &visitor, &fields.name, &fields.version).await?;
        let references = template.references.filter(|references| !references.is_empty());
        fields.references = references
            .map(|references| serde_json::json!(references).to_string())
            .unwrap_or_default();
        fields.format = template.schema_type.unwrap_or_default();
        fields.schema = console
            .cluster
            .io
            .disk_threads
            .compute(move || indent_json(&template.schema))
            .await;
    }
    Ok(registration_form(&fields, None, ""))
}

pub(crate) async fn register(
    Visit(console, visitor): Visit,
    Extension(peer): PeerExtension,
    Form(fields): Form<Fields>,
) -> FormResult {
    let subject = fields.name.trim();
    let outcome = async {
        let schema = fields.parse_schema()?;
        let client = SubjectChange::Register.authorize(&console.cluster, &visitor, peer, subject)?;
        if fields.action == "check" {
            return check(&visitor, &client, subject, &schema)
                .await
                .map(|verdict| registration_form(&fields, None, verdict).into_response());
        }
        let before = list_versions(&visitor, &client, subject).await?;
        if let Err(failure) = query(
            &visitor,
            "register the schema",
            client.register(subject, &schema, false),
        )
        .await
        {
            // The check lists the incompatibilities one by one.
            let checked = check(&visitor, &client, subject, &schema).await.err();
            return Err(checked.filter(|checked| !checked.details.is_empty()).unwrap_or(failure));
        }
        let is_new = list_versions(&visitor, &client, subject).await? != before;
        let done = if is_new { "registered" } else { "known" };
        Ok(Redirect::to(&url("/subject", &[("name", subject), ("done", done)])).into_response())
    };
    Box::pin(outcome)
        .await
        .or_else(|failure| finish_form(Err(failure), |failure| registration_form(&fields, failure, "")))
}

/// Returns the sentence about a schema that the subject would accept.
async fn check(
    visitor: &Visitor,
    client: &RegistryClient,
    subject: &str,
    schema: &RegisteredSchema,
) -> Result<&'static str, Failure> {
    let details = query(visitor, "check the schema", client.check_compatibility(subject, schema)).await?;
    if !details.is_empty() {
        return Err(Failure {
            details,
            ..Failure::invalid("The schema is incompatible:")
        });
    }
    if list_versions(visitor, client, subject).await?.is_empty() {
        return Err(Failure::not_found(format!(
            "Subject {subject} does not exist, so there is no version to compare with. Correct its name, or register its first version."
        )));
    }
    Ok("The schema is compatible. The check has changed nothing.")
}

async fn list_versions(visitor: &Visitor, client: &RegistryClient, subject: &str) -> Result<Vec<i32>, Failure> {
    match query(visitor, "list the versions", client.versions(subject)).await {
        Err(failure) if failure.status == StatusCode::NOT_FOUND => Ok(Vec::new()),
        versions => versions,
    }
}

pub(crate) async fn level_page(
    Visit(console, visitor): Visit,
    Extension(peer): PeerExtension,
    Query(params): Query<Fields>,
) -> PageResult {
    let client = SubjectChange::Configure.authorize(&console.cluster, &visitor, peer, &params.name)?;
    let level = query(
        &visitor,
        "read the compatibility level",
        client.compatibility_level(&params.name),
    )
    .await?;
    let fields = FieldList(vec![("level".to_owned(), level.unwrap_or_default())]);
    Ok(level_form(&params.name, &fields, None))
}

pub(crate) async fn set_level(
    Visit(console, visitor): Visit,
    Extension(peer): PeerExtension,
    Query(params): Query<Fields>,
    Form(fields): Form<FieldList>,
) -> FormResult {
    let subject = params.name.as_str();
    let client = SubjectChange::Configure.authorize(&console.cluster, &visitor, peer, subject)?;
    if !fields.is_edited("level") {
        return Ok(Redirect::to(&url("/subject", &[("name", subject), ("done", "unedited")])).into_response());
    }
    let outcome = query(
        &visitor,
        "set the compatibility level",
        client.set_compatibility_level(subject, fields.get("level")),
    )
    .await;
    let outcome = outcome.map(|()| url("/subject", &[("name", subject), ("done", "altered")]));
    finish_form(outcome, |failure| level_form(subject, &fields, failure))
}

pub(crate) async fn delete_page(
    Visit(console, visitor): Visit,
    Extension(peer): PeerExtension,
    Query(params): Query<Fields>,
) -> PageResult {
    SubjectChange::Delete.authorize(&console.cluster, &visitor, peer, &params.name)?;
    Ok(deletion_form(&console.cluster, &params, "", None))
}

pub(crate) async fn delete(
    Visit(console, visitor): Visit,
    Extension(peer): PeerExtension,
    Query(params): Query<Fields>,
    Form(fields): Form<Fields>,
) -> FormResult {
    let client = SubjectChange::Delete.authorize(&console.cluster, &visitor, peer, &params.name)?;
    let deleted = async {
        if fields.name.trim() != params.name.trim() {
            return Err(Failure::invalid("The name does not match. Nothing was deleted."));
        }
        let version = match parse_number("The version", &params.version)? {
            _ if fields.action == "subject" => None,
            None => {
                return Err(Failure::invalid(
                    "The URL has no version. Open the version that you want to delete.",
                ));
            }
            version => version,
        };
        query(
            &visitor,
            "delete the schema",
            client.delete(&params.name, version, false),
        )
        .await?;
        Ok("/subjects?done=schema-deleted".to_owned())
    };
    finish_form(deleted.await, |failure| {
        deletion_form(&console.cluster, &params, &fields.action, failure)
    })
}

impl Fields {
    fn parse_schema(&self) -> Result<RegisteredSchema, Failure> {
        if self.name.trim().is_empty() || self.schema.trim().is_empty() {
            return Err(Failure::invalid("Enter a subject and a schema."));
        }
        let references = Some(self.references.trim()).filter(|text| !text.is_empty());
        let references = references.map(serde_json::from_str).transpose().map_err(|error| {
            Failure::invalid(format!(
                "The references are invalid: {error}. Use the form {REFERENCES_EXAMPLE}."
            ))
        })?;
        Ok(RegisteredSchema {
            // A browser sends each line break as CRLF.
            schema: self.schema.trim_start_matches('\u{feff}').replace("\r\n", "\n"),
            schema_type: Some(self.format.clone()).filter(|format| !format.is_empty()),
            references,
            ..RegisteredSchema::default()
        })
    }
}

fn registration_form(fields: &Fields, failure: Option<&Failure>, verdict: &str) -> Page {
    let formats = [("AVRO", "Avro"), ("PROTOBUF", "Protobuf"), ("JSON", "JSON Schema")];
    let form = html! {
        @if !verdict.is_empty() { p.notice.good role="status" { (verdict) } }
        form.column.schema method="post" action="/subject/register" {
            div.fields { (field("Subject", "name", &fields.name, "orders-value")) (select_field("Format", "format", &fields.format, &formats)) }
            (text_area("Schema text", "schema", &fields.schema, ""))
            details open[!fields.references.is_empty()] {
                summary { "References" }
                (text_area("Schemas that this one uses, as JSON", "references", &fields.references, REFERENCES_EXAMPLE))
            }
            div.actions { button.first { "Register" } button name="action" value="check" { "Check compatibility" } }
        }
    };
    form_page(Section::Schemas, "Register a schema", failure, form)
}

fn level_form(subject: &str, fields: &FieldList, failure: Option<&Failure>) -> Page {
    let form = html! {
        p.prose {
            "With BACKWARD, a new schema must be able to read the records of the previous version. FORWARD requires the reverse, "
            "and FULL requires both. A transitive level checks all earlier versions."
        }
        form.row method="post" {
            (select_field("Compatibility level", "level", fields.get("level"), &LEVELS.map(|level| (level, level))))
            (fields.loaded_value("level"))
            button.first { "Save" } a.button href=(subject_url(subject, None)) { "Cancel" }
        }
    };
    form_page(Section::Schemas, &format!("Compatibility of {subject}"), failure, form)
}

fn deletion_form(cluster: &Cluster, params: &Fields, action: &str, failure: Option<&Failure>) -> Page {
    let version = format!("Only version {:.10}", params.version);
    let form = html! {
        p.prose {
            "This is a soft deletion in the registry of cluster " b { (name(&cluster.name())) } ". Consumers can still decode "
            "existing records, but producers can no longer look the schema up."
        }
        form.column method="post" {
            (select_field("Versions", "action", action, &[("version", &version), ("subject", "All versions")]))
            (field("Type the subject name", "name", "", ""))
            div.actions { button.danger { "Delete" } a.button href=(subject_url(&params.name, None)) { "Cancel" } }
        }
    };
    form_page(
        Section::Schemas,
        &format!("Delete from {}?", params.name),
        failure,
        form,
    )
}

const REFERENCES_EXAMPLE: &str = r#"[{"name": "geo.Address", "subject": "address", "version": 1}]"#;
const LEVELS: [&str; 7] = [
    "BACKWARD",
    "BACKWARD_TRANSITIVE",
    "FORWARD",
    "FORWARD_TRANSITIVE",
    "FULL",
    "FULL_TRANSITIVE",
    "NONE",
];
