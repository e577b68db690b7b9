//! `/acls/new` and `/acls/delete?id=ID`: creates the ACLs of one principal on one resource, and deletes one ACL.

use axum::extract::{Form, Query};
use klamm_authorizer::{
    Acl, AddressRange, CLUSTER_NAME, Operation, PatternType, PermissionType, ResourceType, WILDCARD, check_principal,
    java_host_address,
};
use maud::html;

use super::acls::{RESOURCE_TYPES, authorizer_note};
use super::{FieldList, FormResult, Page, PageResult, Section, Visit, field, finish_form, form_page, select_field};
use crate::cluster::{Cluster, security};
use crate::failure::Failure;
use crate::render::{Name, figure, list, name, url};
use crate::visitor::Permission;

pub(crate) async fn create_page(Visit(console, visitor): Visit, Query(fields): Query<FieldList>) -> PageResult {
    visitor.require(Permission::CreateAcls)?;
    Ok(creation_form(&console.cluster, &fields, None))
}

pub(crate) async fn create(Visit(console, visitor): Visit, Form(fields): Form<FieldList>) -> FormResult {
    visitor.require(Permission::CreateAcls)?;
    let created = async {
        security::create_acls(&console.cluster.on_behalf_of(&visitor), &parse_acls(&fields)?).await?;
        Ok(url(
            "/acls",
            &[("principal", fields.get("principal")), ("done", "acls-created")],
        ))
    };
    finish_form(created.await, |failure| {
        creation_form(&console.cluster, &fields, failure)
    })
}

pub(crate) async fn delete_page(Visit(console, visitor): Visit, Query(params): Query<FieldList>) -> PageResult {
    visitor.require(Permission::DeleteAcls)?;
    Ok(deletion_form(
        &console.cluster,
        &find(&console.cluster, params.get("id"))?,
        None,
    ))
}

pub(crate) async fn delete(Visit(console, visitor): Visit, Query(params): Query<FieldList>) -> FormResult {
    visitor.require(Permission::DeleteAcls)?;
    let acl = find(&console.cluster, params.get("id"))?;
    let deleted = security::delete_acl(&console.cluster.on_behalf_of(&visitor), &acl).await;
    let deleted = deleted.map(|()| "/acls?done=acl-deleted".to_owned());
    finish_form(deleted, |failure| deletion_form(&console.cluster, &acl, failure))
}

fn find(cluster: &Cluster, id: &str) -> Result<Acl, Failure> {
    let published = cluster.published();
    let acl = id.parse().ok().and_then(|id| published.image.acls.get(id));
    acl.cloned()
        .ok_or_else(|| Failure::not_found("This ACL does not exist. It may already have been deleted."))
}

/// Rejects the ACLs that the controller would store although they can never match, because such a denial protects nothing.
fn parse_acls(fields: &FieldList) -> Result<Vec<Acl>, Failure> {
    let unselected = |label: &str| Failure::invalid(format!("Select {label}."));
    let resource_type = ResourceType::from_title(fields.get("kind")).ok_or_else(|| unselected("a resource type"))?;
    let pattern_type = PatternType::from_title(fields.get("pattern")).ok_or_else(|| unselected("a pattern type"))?;
    let permission_type =
        PermissionType::from_title(fields.get("permission")).ok_or_else(|| unselected("a permission"))?;
    let principal = fields.get("principal");
    check_principal(principal).map_err(Failure::invalid)?;
    if !principal.starts_with("User:") {
        return Err(Failure::invalid(
            "The principal must start with User:, the only type that this broker's clients have.",
        ));
    }
    let resource_name = parse_resource_name(fields.get("resource"), resource_type, pattern_type)?;
    let host = parse_host(fields.get("host"))?;
    let supported = resource_type.operations();
    let mut acls = Vec::new();
    for title in fields.all("operation") {
        let operation = Operation::from_title(title)
            .filter(|operation| *operation == Operation::ALL || supported.contains(operation));
        let operation = operation.ok_or_else(|| {
            let choices = list(supported.iter().map(|operation| operation.title()));
            Failure::invalid(format!(
                "A {} has no operation {title}. Select among All, {choices}.",
                resource_type.title()
            ))
        })?;
        if acls.iter().all(|acl: &Acl| acl.operation != operation) {
            acls.push(Acl {
                resource_type,
                resource_name: resource_name.to_owned(),
                pattern_type,
                principal: principal.to_owned(),
                host: host.clone(),
                operation,
                permission_type,
            });
        }
    }
    if acls.is_empty() {
        Err(unselected("at least one operation"))
    } else {
        Ok(acls)
    }
}

fn parse_resource_name(name: &str, resource_type: ResourceType, pattern_type: PatternType) -> Result<&str, Failure> {
    let separators: &[char] = if resource_type == ResourceType::TOPIC {
        &[',', ' ']
    } else if resource_type == ResourceType::USER {
        // The name of a certificate's owner contains commas.
        &[]
    } else {
        &[',']
    };
    let reason = match name {
        "" if resource_type == ResourceType::CLUSTER => return Ok(CLUSTER_NAME),
        "" => "Enter the resource's name, or * for all resources of the type.",
        WILDCARD if pattern_type == PatternType::LITERAL => return Ok(WILDCARD),
        _ if name.contains('*') => {
            "* is a wildcard only as the whole, literal name. For a prefix, omit it and select Prefixed."
        }
        _ if name.contains(separators) => "Enter one resource name, and submit the form again for each further name.",
        _ => return Ok(name),
    };
    Err(Failure::invalid(reason))
}

fn parse_host(text: &str) -> Result<String, Failure> {
    match text {
        "" | WILDCARD => Ok(WILDCARD.to_owned()),
        range if range.contains('/') && AddressRange::parse(range).is_ok() => Ok(range.to_owned()),
        address => address.parse().map(java_host_address).map_err(|_| {
            Failure::invalid(
                "The host must be an IP address, a range such as 10.0.0.0/8, or *. Host names never match.",
            )
        }),
    }
}

fn creation_form(cluster: &Cluster, fields: &FieldList, failure: Option<&Failure>) -> Page {
    let selected = fields.all("operation");
    let operations = Operation::ALL_NAMED
        .iter()
        .filter(|operation| **operation != Operation::ANY);
    let form = html! {
        (authorizer_note(cluster))
        form.column method="post" action="/acls/new" {
            div.fields {
                (field("Principal", "principal", fields.get("principal"), "User:alice"))
                (select_field("Permission", "permission", fields.get("permission"), &[("Allow", "Allow"), ("Deny", "Deny")]))
                (select_field("Resource type", "kind", fields.get("kind"), &RESOURCE_TYPES[1..]))
                (field("Resource name", "resource", fields.get("resource"), "orders, or * for all"))
                (select_field("Pattern type", "pattern", fields.get("pattern"), &[("Literal", "Literal"), ("Prefixed", "Prefixed")]))
                (field("Host", "host", fields.get("host"), "any IP address"))
            }
            fieldset {
                legend { "Operations" }
                @for title in operations.map(|operation| operation.title()) {
                    label.tick { input type="checkbox" name="operation" value=(title) checked[selected.contains(&title.as_str())]; (title) }
                }
            }
            p.faint { "A producer needs Write on the topic. A consumer needs Read on the topic and on its group." }
            div.actions { button.first { "Create ACLs" } a.button href="/acls" { "Cancel" } }
        }
    };
    form_page(Section::Acls, "Create ACLs", failure, form)
}

fn deletion_form(cluster: &Cluster, acl: &Acl, failure: Option<&Failure>) -> Page {
    let form = html! {
        (authorizer_note(cluster))
        dl.figures.small {
            (figure("Principal", Name(&acl.principal, 1000)))
            (figure(&acl.permission_type.title(), acl.operation.title()))
            (figure(&acl.resource_type.title(), name(&acl.resource_name)))
            (figure("Pattern type", acl.pattern_type.title()))
            (figure("Host", name(&acl.host)))
        }
        p.prose { "The change applies immediately to the connected clients of cluster " b { (name(&cluster.name())) } "." }
        form.row method="post" { button.danger { "Delete the ACL" } a.button href="/acls" { "Cancel" } }
    };
    form_page(Section::Acls, "Delete this ACL?", failure, form)
}
