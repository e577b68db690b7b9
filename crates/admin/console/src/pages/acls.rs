//! `/acls`: the ACLs in the cluster metadata, filtered by principal and by the resource that they apply to.

use axum::extract::Query;
use klamm_authorizer::{
    Acl, AclFilter, PatternType, PermissionType, ResourceType, WILDCARD, WILDCARD_PRINCIPAL, check_principal,
};
use maud::{Html, html};
use serde::Deserialize;

use super::{Page, PageResult, Section, Visit, confirmation, field, select_field};
use crate::cluster::Cluster;
use crate::render::{Name, Paging, name, table, url};
use crate::visitor::Permission;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Params {
    principal: String,
    /// The resource type, such as `Topic`.
    kind: String,
    resource: String,
    page: String,
    done: String,
}

pub(crate) async fn page(Visit(console, visitor): Visit, Query(params): Query<Params>) -> PageResult {
    Section::Acls.require_access(&visitor)?;
    let published = console.cluster.published();
    let all = &published.image.acls;
    let principal = params.principal.trim().to_lowercase();
    let filter = AclFilter {
        resource_type: ResourceType::from_title(&params.kind).unwrap_or(ResourceType::ANY),
        resource_name: Some(params.resource.trim().to_owned()).filter(|resource| !resource.is_empty()),
        pattern_type: PatternType::MATCH,
        ..AclFilter::ANY
    };
    let is_complete = check_principal(params.principal.trim()).is_ok();
    let applies_to_principal = |acl: &Acl| match acl.principal.as_str() {
        WILDCARD_PRINCIPAL => true,
        name if is_complete => name == params.principal.trim(),
        name => name.to_lowercase().contains(&principal),
    };
    let mut acls: Vec<_> = all
        .iter()
        .filter(|(_, acl)| filter.matches(acl) && applies_to_principal(acl))
        .collect();
    acls.sort_unstable_by_key(|(_, acl)| *acl);
    acls.dedup_by_key(|(_, acl)| *acl);
    let paging = Paging::new(&params.page, acls.len());
    let query = [
        ("principal", params.principal.as_str()),
        ("kind", &params.kind),
        ("resource", &params.resource),
    ];
    let may_delete = visitor.may(Permission::DeleteAcls);
    let rows = html! {
        @for (id, acl) in paging.rows(&acls) {
            tr { (cells(acl)) @if may_delete { td.n { a href=(url("/acls/delete", &[("id", &id.to_string())])) { "Delete" } } } }
        }
    };
    let head = html! {
        th { "Resource type" } th { "Resource" } th { "Principal" } th { "Permission" } th { "Operation" } th { "Host" }
        @if may_delete { th.n { "Actions" } }
    };
    let body = html! {
        div.title { h1 { "ACLs" } @if visitor.may(Permission::CreateAcls) { a.button.first href="/acls/new" { "Create ACLs" } } }
        (confirmation(&params.done))
        (authorizer_note(&console.cluster))
        form.row role="search" {
            (field("Principal", "principal", &params.principal, "User:alice, or a part of a name"))
            (select_field("Resource type", "kind", &params.kind, &RESOURCE_TYPES))
            (field("Applies to resource", "resource", &params.resource, "its full name"))
            button { "Search" }
        }
        div.stacked #acls data-live {
            @if acls.is_empty() {
                p.notice { @if all.is_empty() { "No ACLs yet." } @else { "No ACLs match the search." } }
            } @else {
                (table("ACLs", head, rows))
                (paging.links("/acls", &query, "page"))
            }
        }
        p.faint { "A search includes wildcard and prefixed ACLs that apply. Use klamm acls explain to find the cause of a denial." }
    };
    Ok(Page::new(Section::Acls, "ACLs", body).live())
}

pub(super) fn authorizer_note(cluster: &Cluster) -> Html {
    let config = cluster.config();
    let default = config.properties().get("allow.everyone.if.no.acl.found");
    html! {
        @if !cluster.has_authorizer() {
            p.notice.warn { "This broker has no authorizer, so it allows every operation. Set authorizer.class.name to enforce ACLs." }
        } @else if default.is_some_and(|default| default.trim().eq_ignore_ascii_case("true")) {
            p.notice.warn { "A resource without ACLs is open to every user, because allow.everyone.if.no.acl.found is true." }
        } @else {
            p.faint { "Only super users can access a resource without ACLs. A deny ACL overrides all allow ACLs." }
        }
    }
}

fn cells(acl: &Acl) -> Html {
    let is_allowed = acl.permission_type == PermissionType::ALLOW;
    html! {
        td data-label="Resource type" { (acl.resource_type.title()) }
        td.name data-label="Resource" {
            (name(&acl.resource_name))
            @if acl.pattern_type == PatternType::PREFIXED { " " span.tag { "prefix" } }
            @else if acl.resource_name == WILDCARD { " " span.tag { "all" } }
        }
        td.name data-label="Principal" { (Name(&acl.principal, 1000)) }
        td data-label="Permission" { span.tag.good[is_allowed].bad[!is_allowed] { (acl.permission_type.title()) } }
        td data-label="Operation" { (acl.operation.title()) }
        td data-label="Host" { (name(&acl.host)) }
    }
}

pub(super) const RESOURCE_TYPES: [(&str, &str); 7] = [
    ("", "any"),
    ("Topic", "Topic"),
    ("Group", "Group"),
    ("Cluster", "Cluster"),
    ("TransactionalId", "TransactionalId"),
    ("DelegationToken", "DelegationToken"),
    ("User", "User"),
];
