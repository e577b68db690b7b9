//! `/users`: lists, creates and deletes SCRAM users, and changes their passwords. No page contains a password.

use std::collections::BTreeSet;

use axum::extract::{Form, Query};
use axum::http::StatusCode;
use klamm_sasl::{ITERATIONS_MIN, ScramMechanism};
use maud::{Html, html};
use serde::Deserialize;

use super::{FormResult, Page, PageResult, Section, Visit, confirmation, field, finish_form, form_page, select_field};
use crate::cluster::Cluster;
use crate::cluster::security::{credentials_of, delete_user, require_other_than_node, set_password};
use crate::failure::Failure;
use crate::render::{Paging, name, table, url};
use crate::visitor::{Permission, Visitor};

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Params {
    name: String,
    q: String,
    page: String,
    done: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Fields {
    name: String,
    /// The mechanism of a new user, or empty for both.
    mechanism: String,
    password: String,
    repeated: String,
}

pub(crate) async fn page(Visit(console, visitor): Visit, Query(params): Query<Params>) -> PageResult {
    Section::Users.require_access(&visitor)?;
    let published = console.cluster.published();
    let filter = params.q.trim().to_lowercase();
    let all = published.image.scram.keys().map(|(_, user)| user.as_str());
    let users: BTreeSet<&str> = all.filter(|user| user.to_lowercase().contains(&filter)).collect();
    let paging = Paging::new(&params.page, users.len());
    let may_edit = visitor.may(Permission::AlterUsers);
    let rows = html! {
        @for user in paging.select(users.iter()) {
            tr {
                td.name { (name(user)) }
                td.name { @for (mechanism, _) in credentials_of(&published.image, user) { span.tag { (mechanism.name()) } " " } }
                td {
                    div.actions {
                        a href=(url("/acls", &[("principal", &format!("User:{user}"))])) { "ACLs" }
                        @if may_edit {
                            a href=(url("/users/password", &[("name", user)])) { "Password" }
                            a href=(url("/users/delete", &[("name", user)])) { "Delete" }
                        }
                    }
                }
            }
        }
    };
    let body = html! {
        div.title { h1 { "Users" } @if may_edit { a.button.first href="/users/new" { "Create a user" } } }
        (confirmation(&params.done))
        form.row role="search" { (field("Name contains", "q", &params.q, "")) button { "Search" } }
        div #users data-live {
            @if users.is_empty() {
                p.notice { @if filter.is_empty() { "No users yet." } @else { "No users match the search." } }
            } @else {
                (table("Users", html! { th { "User" } th { "Mechanisms" } th.n { "Actions" } }, rows))
                (paging.links("/users", &[("q", &params.q)], "page"))
            }
        }
        p.faint { "These users have SCRAM passwords. The cluster does not store the users of certificates, tokens or single sign-on." }
    };
    Ok(Page::new(Section::Users, "Users", body).live())
}

pub(crate) async fn create_page(Visit(_, visitor): Visit) -> PageResult {
    visitor.require(Permission::AlterUsers)?;
    Ok(creation_form(&Fields::default(), None))
}

pub(crate) async fn create(Visit(console, visitor): Visit, Form(fields): Form<Fields>) -> FormResult {
    visitor.require(Permission::AlterUsers)?;
    let user = fields.name.trim();
    let created = async {
        if user.is_empty() || user.starts_with("User:") {
            return Err(Failure::invalid("Enter the user's name, without the prefix User:."));
        }
        if find_credentials(&console.cluster, user).is_ok() {
            return Err(Failure::invalid(format!(
                "User {user} already exists. Change the password instead."
            )));
        }
        let credentials = match ScramMechanism::from_name(&fields.mechanism) {
            Some(mechanism) => vec![(mechanism, ITERATIONS_MIN)],
            None if fields.mechanism.is_empty() => ScramMechanism::ALL
                .map(|mechanism| (mechanism, ITERATIONS_MIN))
                .to_vec(),
            None => return Err(Failure::invalid("Select SCRAM-SHA-256, SCRAM-SHA-512 or both.")),
        };
        set_password(
            &console.cluster.on_behalf_of(&visitor),
            user,
            fields.password()?,
            credentials,
        )
        .await?;
        Ok("/users?done=user-created".to_owned())
    };
    finish_form(created.await, |failure| creation_form(&fields, failure))
}

pub(crate) async fn password_page(Visit(console, visitor): Visit, Query(params): Query<Params>) -> PageResult {
    visitor.require(Permission::AlterUsers)?;
    find_editable(&console.cluster, &params.name)?;
    Ok(password_form(&params.name, None))
}

/// Replaces all of the user's credentials, so that the old password works with no mechanism.
pub(crate) async fn change_password(
    Visit(console, visitor): Visit,
    Query(params): Query<Params>,
    Form(fields): Form<Fields>,
) -> FormResult {
    visitor.require(Permission::AlterUsers)?;
    let credentials = find_editable(&console.cluster, &params.name)?;
    let changed = async {
        set_password(
            &console.cluster.on_behalf_of(&visitor),
            &params.name,
            fields.password()?,
            credentials,
        )
        .await?;
        Ok("/users?done=password-changed".to_owned())
    };
    finish_form(changed.await, |failure| password_form(&params.name, failure))
}

pub(crate) async fn delete_page(Visit(console, visitor): Visit, Query(params): Query<Params>) -> PageResult {
    visitor.require(Permission::AlterUsers)?;
    find_editable(&console.cluster, &params.name)?;
    require_other_than_visitor(&visitor, &params.name)?;
    Ok(deletion_form(&console.cluster, &params.name, None))
}

pub(crate) async fn delete(
    Visit(console, visitor): Visit,
    Query(params): Query<Params>,
    Form(fields): Form<Fields>,
) -> FormResult {
    visitor.require(Permission::AlterUsers)?;
    require_other_than_node(&console.cluster, &params.name)?;
    require_other_than_visitor(&visitor, &params.name)?;
    let deleted = async {
        if fields.name.trim() != params.name.trim() {
            return Err(Failure::invalid("The name does not match. Nothing was deleted."));
        }
        delete_user(&console.cluster.on_behalf_of(&visitor), &params.name).await?;
        Ok("/users?done=user-deleted".to_owned())
    };
    finish_form(deleted.await, |failure| {
        deletion_form(&console.cluster, &params.name, failure)
    })
}

/// Keeps one administrator in every case, because only another administrator can delete a user.
fn require_other_than_visitor(visitor: &Visitor, user: &str) -> Result<(), Failure> {
    if visitor.user.as_deref() != Some(user) {
        return Ok(());
    }
    let reason = "You cannot delete your own user, because that could lock everyone out. Another administrator can.";
    Err(Failure::new(StatusCode::CONFLICT, reason))
}

impl Fields {
    fn password(&self) -> Result<&str, Failure> {
        if self.password.is_empty() || self.password != self.repeated {
            return Err(Failure::invalid(
                "The passwords are empty or differ. Enter the same password twice.",
            ));
        }
        Ok(&self.password)
    }
}

fn find_credentials(cluster: &Cluster, user: &str) -> Result<Vec<(ScramMechanism, i32)>, Failure> {
    let credentials = Some(credentials_of(&cluster.published().image, user)).filter(|found| !found.is_empty());
    credentials.ok_or_else(|| Failure::not_found(format!("User {user} does not exist.")))
}

/// Like [`find_credentials`], for a form that replaces or deletes them.
fn find_editable(cluster: &Cluster, user: &str) -> Result<Vec<(ScramMechanism, i32)>, Failure> {
    require_other_than_node(cluster, user)?;
    find_credentials(cluster, user)
}

fn creation_form(fields: &Fields, failure: Option<&Failure>) -> Page {
    let [sha256, sha512] = ScramMechanism::ALL.map(|mechanism| (mechanism.name(), mechanism.name()));
    let form = html! {
        form.column method="post" {
            div.fields {
                (field("Name", "name", &fields.name, "alice"))
                (select_field("Mechanism", "mechanism", &fields.mechanism, &[("", "Both"), sha256, sha512]))
            }
            (password_fields())
            div.actions { button.first { "Create the user" } a.button href="/users" { "Cancel" } }
        }
    };
    form_page(Section::Users, "Create a user", failure, form)
}

fn password_form(user: &str, failure: Option<&Failure>) -> Page {
    let form = html! {
        p.prose { (CONNECTIONS_NOTE) }
        form.column method="post" {
            (password_fields())
            div.actions { button.first { "Change the password" } a.button href="/users" { "Cancel" } }
        }
    };
    form_page(Section::Users, &format!("Password of {user}"), failure, form)
}

fn password_fields() -> Html {
    html! {
        div.fields {
            @for (label, key) in [("New password", "password"), ("Repeat the password", "repeated")] {
                label { span { (label) } input name=(key) type="password" autocomplete="new-password" required; }
            }
        }
    }
}

fn deletion_form(cluster: &Cluster, user: &str, failure: Option<&Failure>) -> Page {
    let form = html! {
        p.prose { "The user's passwords will be deleted from cluster " b { (name(&cluster.name())) } ". The user's ACLs and quotas remain." }
        p.prose { (CONNECTIONS_NOTE) }
        form.column method="post" {
            (field("Type the user name", "name", "", ""))
            div.actions { button.danger { "Delete the user" } a.button href="/users" { "Cancel" } }
        }
    };
    form_page(Section::Users, &format!("Delete user {user}?"), failure, form)
}

const CONNECTIONS_NOTE: &str = "Clients with the current password stay connected, but cannot authenticate again. \
    If another broker or a controller authenticates as this user, its replication will stop.";
