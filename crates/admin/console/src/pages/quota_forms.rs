//! `/quotas/edit`: adds quotas, or with `?entity=JSON` changes and removes those of an existing entity.

use axum::extract::{Form, Query};
use klamm_metadata::{CLIENT_ID, ClientQuotaEntity, IP, USER};
use klamm_record_text::units;
use maud::html;

use super::{FieldList, FormResult, Page, PageResult, Section, Visit, field, finish_form, form_page};
use crate::cluster::security::alter_quotas;
use crate::failure::Failure;
use crate::render::{list, url};
use crate::visitor::Permission;

pub(crate) async fn page(Visit(console, visitor): Visit, Query(params): Query<FieldList>) -> PageResult {
    visitor.require(Permission::AlterQuotas)?;
    let existing = existing_entity(&params)?;
    let published = console.cluster.published();
    let stored = existing
        .as_ref()
        .and_then(|entity| published.image.client_quotas.get(entity));
    let values = stored
        .into_iter()
        .flatten()
        .map(|(key, value)| (key.clone(), value.to_string()));
    Ok(form(existing.as_ref(), &FieldList(values.collect()), None))
}

pub(crate) async fn submit(
    Visit(console, visitor): Visit,
    Query(params): Query<FieldList>,
    Form(fields): Form<FieldList>,
) -> FormResult {
    visitor.require(Permission::AlterQuotas)?;
    let existing = existing_entity(&params)?;
    let altered = async {
        let entity = existing.clone().map_or_else(|| parse_entity(&fields), Ok)?;
        let limits = parse_limits(&fields, &entity, existing.is_some())?;
        if limits.is_empty() {
            return Ok("/quotas?done=unedited".to_owned());
        }
        let published = console.cluster.published();
        let stored = published
            .image
            .client_quotas
            .get(&entity)
            .filter(|_| existing.is_none());
        if stored.is_some_and(|stored| limits.iter().any(|(key, _)| stored.contains_key(*key))) {
            return Err(Failure::invalid(
                "This limit is already set. To change it, select Edit in the list of quotas.",
            ));
        }
        alter_quotas(&console.cluster.on_behalf_of(&visitor), &entity, &limits).await?;
        Ok("/quotas?done=quotas-altered".to_owned())
    };
    finish_form(altered.await, |failure| form(existing.as_ref(), &fields, failure))
}

/// Encodes the entity as JSON, which distinguishes the default entity from every name.
pub(super) fn edit_url(entity: &ClientQuotaEntity) -> String {
    url("/quotas/edit", &[("entity", &serde_json::json!(entity.0).to_string())])
}

fn existing_entity(params: &FieldList) -> Result<Option<ClientQuotaEntity>, Failure> {
    let text = Some(params.get("entity")).filter(|text| !text.is_empty());
    let entity = text
        .map(|text| serde_json::from_str(text).map(ClientQuotaEntity))
        .transpose();
    entity.map_err(|_| Failure::invalid("The URL has an invalid entity. Select the entry in the list of quotas."))
}

fn parse_entity(fields: &FieldList) -> Result<ClientQuotaEntity, Failure> {
    let mut parts = Vec::new();
    // The metadata stores the parts in this order.
    for kind in [CLIENT_ID, IP, USER] {
        match fields.get(kind) {
            "" => {}
            name if name.ends_with('*') => {
                return Err(Failure::invalid(format!(
                    "Quotas have no wildcard. Enter a complete name, or {DEFAULT} instead of *."
                )));
            }
            name if kind == USER && name.starts_with("User:") => {
                return Err(Failure::invalid("Enter the user's name, without the prefix User:."));
            }
            name => parts.push((kind.to_owned(), (name != DEFAULT).then(|| name.to_owned()))),
        }
    }
    if parts.is_empty() || parts.len() > 1 && !fields.get(IP).is_empty() {
        return Err(Failure::invalid(
            "Enter a user, a client ID or both, or else only an IP address.",
        ));
    }
    Ok(ClientQuotaEntity(parts))
}

/// Parses the edited limits. An empty field removes its limit only if the form has shown the entity's current limits.
fn parse_limits(
    fields: &FieldList,
    entity: &ClientQuotaEntity,
    is_existing: bool,
) -> Result<Vec<(&'static str, Option<f64>)>, Failure> {
    let mut limits = Vec::new();
    for (key, label) in LIMITS {
        let text = fields.get(key);
        let removes_all = fields.get("action") == "remove";
        if !removes_all && !fields.is_edited(key) {
            continue;
        }
        if text.is_empty() || removes_all {
            limits.extend((is_existing && applies_to(key, entity)).then_some((key, None)));
        } else if !applies_to(key, entity) {
            return Err(Failure::invalid(format!(
                "Clear “{label}”: connections are limited per IP address, and the rest per user or client ID."
            )));
        } else {
            let invalid = |expected| Failure::invalid(format!("“{label}” must be {expected}, not “{text}”."));
            limits.push((key, Some(units::parse_quota(key, text).map_err(invalid)?)));
        }
    }
    if limits.is_empty() && !is_existing {
        Err(Failure::invalid("Enter at least one limit."))
    } else {
        Ok(limits)
    }
}

fn applies_to(key: &str, entity: &ClientQuotaEntity) -> bool {
    (key == "connection_creation_rate") == entity.name_of_type(IP).is_some()
}

fn form(existing: Option<&ClientQuotaEntity>, fields: &FieldList, failure: Option<&Failure>) -> Page {
    let title = existing.map_or_else(
        || "Add a quota".to_owned(),
        |entity| {
            let parts = entity
                .0
                .iter()
                .rev()
                .map(|(kind, name)| format!("{kind} {}", name.as_deref().unwrap_or(DEFAULT)));
            format!("Quotas of {}", list(parts))
        },
    );
    let form = html! {
        form.column method="post" {
            @if existing.is_none() {
                div.fields {
                    @for (kind, label) in [(USER, "User"), (CLIENT_ID, "Client ID"), (IP, "IP address")] { (field(label, kind, fields.get(kind), "")) }
                }
                p.faint { "Enter a user, a client ID or both, or else an IP address. " code { (DEFAULT) } " stands for each name without its own entry." }
            }
            div.fields {
                @for (key, label) in LIMITS {
                    @if existing.is_none_or(|entity| applies_to(key, entity)) { (field(label, key, fields.get(key), "not set")) }
                    @if existing.is_some() { (fields.loaded_value(key)) }
                }
            }
            p.faint { "Each limit applies per broker." }
            div.actions {
                button.first { "Save" }
                @if existing.is_some() { button name="action" value="remove" { "Remove all limits" } }
                a.button href="/quotas" { "Cancel" }
            }
        }
    };
    form_page(Section::Quotas, &title, failure, form)
}

const DEFAULT: &str = "<default>";
const LIMITS: [(&str, &str); 5] = [
    ("producer_byte_rate", "Produced bytes per second"),
    ("consumer_byte_rate", "Consumed bytes per second"),
    ("request_percentage", "Request time, percent of a thread"),
    ("controller_mutation_rate", "Partition changes per second"),
    ("connection_creation_rate", "New connections per second"),
];
