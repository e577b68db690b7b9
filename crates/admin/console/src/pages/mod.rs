//! The console's pages, one per file, and their shared layout.
//!
//! A page checks the [`Visitor`]'s permissions, parses its query or form, calls [`crate::cluster`], and returns a [`Page`].
//! An accepted form leads to a redirect, and a rejected form is shown again with the reason.
//! The console's JavaScript refreshes the elements marked `data-live`.

pub(crate) mod acl_forms;
pub(crate) mod acls;
pub(crate) mod balance;
pub(crate) mod broker;
pub(crate) mod changes;
pub(crate) mod clients;
mod config_confirmation;
pub(crate) mod configs;
pub(crate) mod group;
pub(crate) mod group_forms;
pub(crate) mod group_telemetry;
pub(crate) mod groups;
mod header_text;
pub(crate) mod login;
pub(crate) mod message;
pub(crate) mod messages;
pub(crate) mod mirrors;
pub(crate) mod offsets;
pub(crate) mod overview;
pub(crate) mod produce;
pub(crate) mod quota_forms;
pub(crate) mod quotas;
mod record_encoding;
pub(crate) mod resend;
mod streams;
pub(crate) mod subject;
pub(crate) mod subject_forms;
pub(crate) mod subjects;
pub(crate) mod time_zone;
pub(crate) mod topic;
pub(crate) mod topic_forms;
pub(crate) mod topics;
pub(crate) mod unhealthy;
pub(crate) mod users;

use std::str::FromStr;
use std::sync::Arc;

use axum::Extension;
use axum::extract::rejection::ExtensionRejection;
use axum::extract::{FromRequestParts, State};
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Redirect, Response};
use maud::{DOCTYPE, Html, html};
use serde::Deserialize;

use crate::cluster::Cluster;
use crate::console::Console;
use crate::failure::Failure;
use crate::render::{name, url};
use crate::time_zone::current_name;
use crate::visitor::{Permission, Visitor};

/// The content of a page. It is stored in the response until the guard middleware, which knows the logged-in user, wraps it
/// in the layout.
#[derive(Clone, Debug)]
pub(crate) struct Page {
    section: Section,
    title: String,
    body: Html,
    status: StatusCode,
    /// The refresh interval of the elements marked `data-live`, in milliseconds.
    live_ms: Option<u32>,
}

/// The navigation section of a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Section {
    Cluster,
    Topics,
    Groups,
    Clients,
    Schemas,
    Mirrors,
    Balance,
    Changes,
    Acls,
    Users,
    Quotas,
    None,
}

/// Extracts the console and the visitor that the guard middleware has identified.
pub(crate) struct Visit(Arc<Console>, Visitor);

impl FromRequestParts<Arc<Console>> for Visit {
    type Rejection = ExtensionRejection;

    async fn from_request_parts(parts: &mut Parts, console: &Arc<Console>) -> Result<Self, Self::Rejection> {
        let Extension(visitor) = Extension::<Visitor>::from_request_parts(parts, console).await?;
        Ok(Self(console.clone(), visitor))
    }
}

type ConsoleState = State<Arc<Console>>;
type PageResult = Result<Page, Failure>;
/// The response to a submitted form: a redirect on success, or the same form with an error message.
type FormResult = Result<Response, Failure>;

impl Page {
    pub(crate) fn new(section: Section, title: &str, body: Html) -> Self {
        Self {
            section,
            title: title.to_owned(),
            body,
            status: StatusCode::OK,
            live_ms: None,
        }
    }

    fn live(self) -> Self {
        self.live_every(Some(2000))
    }

    fn live_every(self, live_ms: Option<u32>) -> Self {
        Self { live_ms, ..self }
    }

    /// Sets the page's HTTP status to the status of `failure`, if there is a failure.
    pub(crate) fn failed(self, failure: Option<&Failure>) -> Self {
        let status = failure.map_or(self.status, |failure| failure.status);
        Self { status, ..self }
    }

    /// Wraps the page in the layout. `target` is the URL that shows the page again, or empty.
    pub(crate) fn in_layout(self, console: &Console, visitor: &Visitor, target: &str) -> Html {
        let cluster = &console.cluster;
        // Before the login, a page reveals only the configured name of the cluster.
        let is_admitted = !console.sessions.requires_login() || visitor.user.is_some();
        let cluster_name = if is_admitted {
            Some(cluster.name())
        } else {
            cluster.configured_name()
        };
        let warning = is_admitted.then(|| console.metadata_warning(visitor)).flatten();
        let is_shown = |section: Section| section.is_open_to(visitor) && section.is_in_use(cluster);
        html! {
            (DOCTYPE)
            html lang="en" {
                head {
                    meta charset="utf-8";
                    meta name="viewport" content="width=device-width, initial-scale=1";
                    title { (name(&self.title)) @if let Some(cluster) = &cluster_name { " · " (name(cluster)) } " · Klamm" }
                    link rel="icon" href="/assets/icon.svg";
                    link rel="stylesheet" href="/assets/console.css";
                    script src="/assets/console.js" defer {}
                }
                body {
                    header {
                        a.skip href="#main" { "Skip to content" }
                        a.brand href="/" { img src="/assets/icon.svg" alt="" width="24" height="24"; "Klamm" }
                        @if let Some(cluster) = &cluster_name { span.cluster-name title="Cluster" { (name(cluster)) } }
                        div.corner {
                            span #trouble role="status" {}
                            @if self.live_ms.is_some() { button #pause type="button" hidden { "Pause updates" } }
                            @if is_admitted { a.button href=(url("/time-zone", &[("next", target)])) title="Time zone" { (current_name()) } }
                            @if let Some(user) = &visitor.user {
                                @if visitor.is_read_only { span.tag { "read-only" } }
                                @if visitor.is_limited_by_acls() { span.tag { "limited by ACLs" } }
                                form method="post" action="/logout" { button { "Log out " span.user { (name(user)) } } }
                            }
                        }
                        @if is_admitted {
                            nav aria-label="Main" {
                                @for (section, path, label) in SECTIONS.into_iter().filter(|(section, ..)| is_shown(*section)) {
                                    a href=(path) aria-current=[(section == self.section).then_some("true")] { (label) }
                                }
                            }
                        }
                    }
                    main #main data-every=[self.live_ms] {
                        div #controller data-live { @if let Some(warning) = warning { p.notice.bad { (warning) } } }
                        (self.body)
                    }
                }
            }
        }
    }
}

impl Section {
    /// Returns the permissions on the cluster that the section's page requires.
    fn permissions(self) -> &'static [Permission<'static>] {
        match self {
            Self::Mirrors | Self::Balance | Self::Changes => {
                &[Permission::DescribeCluster, Permission::DescribeClusterConfigs]
            }
            Self::Clients | Self::Acls | Self::Users => &[Permission::DescribeCluster],
            Self::Quotas => &[Permission::DescribeClusterConfigs],
            Self::Cluster | Self::Topics | Self::Groups | Self::Schemas | Self::None => &[],
        }
    }

    fn is_in_use(self, cluster: &Cluster) -> bool {
        match self {
            Self::Schemas => cluster.has_schema_registry(),
            Self::Mirrors => !cluster.mirror_state().is_empty(),
            _ => true,
        }
    }

    fn is_open_to(self, visitor: &Visitor) -> bool {
        self.permissions().iter().all(|permission| visitor.may(*permission))
    }

    fn require_access(self, visitor: &Visitor) -> Result<(), Failure> {
        self.permissions()
            .iter()
            .try_for_each(|permission| visitor.require(*permission))
    }
}

impl IntoResponse for Page {
    fn into_response(self) -> Response {
        let mut response = self.status.into_response();
        response.extensions_mut().insert(self);
        response
    }
}

/// Completes a form submission. On success, redirects to the URL in `outcome`. On failure, calls `render_form` to show the
/// form with the error.
fn finish_form(outcome: Result<String, Failure>, render_form: impl FnOnce(Option<&Failure>) -> Page) -> FormResult {
    Ok(match outcome {
        Ok(url) => Redirect::to(&url).into_response(),
        Err(failure) => render_form(Some(&failure)).failed(Some(&failure)).into_response(),
    })
}

/// Renders a page with a form below its heading, and the reason why the form was rejected.
fn form_page(section: Section, title: &str, failure: Option<&Failure>, form: Html) -> Page {
    Page::new(
        section,
        title,
        html! { h1 { (name(title)) } @if let Some(failure) = failure { (failure) } (form) },
    )
}

/// The fields of a form in which names repeat or come from a table.
#[derive(Default, Deserialize)]
#[serde(transparent)]
pub(crate) struct FieldList(Vec<(String, String)>);

impl FieldList {
    /// Returns the trimmed value of a field, which is empty if the field is missing.
    fn get(&self, key: &str) -> &str {
        let field = self.0.iter().find(|(name, _)| name == key);
        field.map_or("", |(_, value)| value.trim())
    }

    /// Returns whether a field differs from the value with which the form was loaded. Sending the other fields would undo the
    /// changes that others have made since then.
    fn is_edited(&self, key: &str) -> bool {
        self.all(&format!("{LOADED_PREFIX}{key}")).first() != Some(&self.get(key))
    }

    /// Renders the hidden field for [`Self::is_edited`].
    fn loaded_value(&self, key: &str) -> Html {
        let name = format!("{LOADED_PREFIX}{key}");
        html! { input type="hidden" name=(name) value=(self.all(&name).first().unwrap_or(&self.get(key))); }
    }

    fn all(&self, key: &str) -> Vec<&str> {
        self.0
            .iter()
            .filter(|(name, _)| name == key)
            .map(|(_, value)| value.trim())
            .collect()
    }
}

/// Renders the confirmation after a change. The query only selects a fixed sentence, so a link cannot inject text.
fn confirmation(done: &str) -> Html {
    let sentence = match done {
        "created" => "Topic created.",
        "extended" => "Partitions added.",
        "deleted" => "Topic deleted.",
        "emptied" => "All records deleted.",
        "acls-created" => "ACLs created.",
        "acl-deleted" => "ACL deleted.",
        "user-created" => "User created.",
        "password-changed" => "Password changed.",
        "user-deleted" => "User deleted.",
        "quotas-altered" => "Quotas updated.",
        "registered" => "Schema registered.",
        "known" => "The subject already has this schema. Nothing was changed.",
        "unedited" => "No field was edited. Nothing was changed.",
        "schema-deleted" => "Schema deleted.",
        "group-deleted" => "Group deleted.",
        "altered" => "Configuration updated.",
        "produced" => "Message produced.",
        "moved" => "Offsets reset.",
        _ => return html! {},
    };
    html! { p.notice.good role="status" { (sentence) } }
}

/// Parses a non-negative form field, allowing thousands separators. Returns `None` if the field is empty.
fn parse_number<T: FromStr + PartialOrd + Default>(label: &str, text: &str) -> Result<Option<T>, Failure> {
    let digits = text.trim().replace(',', "");
    if text.trim().is_empty() {
        return Ok(None);
    }
    // A list such as `0,1` must not be read as one number.
    let is_one_number = !text.contains(',') || crate::render::count(digits.trim_start_matches('0')) == text.trim();
    let parsed = digits
        .parse()
        .ok()
        .filter(|number| is_one_number && *number >= T::default());
    let invalid = || {
        Failure::invalid(format!(
            "{label} must be a non-negative integer within range, not “{text}”."
        ))
    };
    parsed.map(Some).ok_or_else(invalid)
}

/// Renders a text input with its label above it.
fn field(label: &str, key: &str, value: &str, hint: &str) -> Html {
    html! {
        label { span { (label) } input name=(key) value=(value) placeholder=(hint) autocomplete="off" autocapitalize="off" spellcheck="false"; }
    }
}

/// Like [`field`], for multiline text.
fn text_area(label: &str, key: &str, value: &str, hint: &str) -> Html {
    text_area_with_rows(label, key, value, hint, 4)
}

/// Like [`text_area`], with at least `rows_min` rows. A longer text gets more rows.
fn text_area_with_rows(label: &str, key: &str, value: &str, hint: &str, rows_min: usize) -> Html {
    let rows = (value.lines().count() + 1).clamp(rows_min, TEXT_ROWS_MAX);
    // Start the content with a line break, because a browser drops the first line break after the `<textarea>` tag.
    html! { label { span { (label) } textarea name=(key) rows=(rows) placeholder=(hint) spellcheck="false" { "\n" (value) } } }
}

/// Like [`field`], for a choice among `(value, text)` options.
fn select_field(label: &str, key: &str, selected_value: &str, options: &[(&str, &str)]) -> Html {
    html! {
        label {
            span { (label) }
            select name=(key) { @for (value, text) in options { option value=(value) selected[*value == selected_value] { (text) } } }
        }
    }
}

/// One tab of a topic, group or broker.
struct Tab<'a> {
    /// The end of the tab's path, after the path of the topic, group or broker.
    suffix: &'a str,
    label: &'a str,
    /// The permission without which the tab is hidden.
    permission: Option<Permission<'a>>,
}

impl<'a> Tab<'a> {
    fn new(suffix: &'a str, label: &'a str, permission: impl Into<Option<Permission<'a>>>) -> Self {
        let permission = permission.into();
        Self {
            suffix,
            label,
            permission,
        }
    }
}

/// A page that shows one tab of a topic, group or broker.
struct TabbedPage<'a> {
    section: Section,
    heading: &'a str,
    tabs: &'a [Tab<'a>],
    /// The suffix of the selected tab.
    selected: &'a str,
}

impl TabbedPage<'_> {
    /// Wraps `body` in the heading and the tabs that the visitor may open. `url_of` builds a tab's URL from its suffix.
    fn render(self, visitor: &Visitor, url_of: impl Fn(&str) -> String, body: Html) -> Page {
        let label = self
            .tabs
            .iter()
            .find(|tab| tab.suffix == self.selected)
            .map_or("", |tab| tab.label);
        let is_open = |tab: &&Tab<'_>| tab.permission.is_none_or(|permission| visitor.may(permission));
        let body = html! {
            h1 { (name(self.heading)) }
            nav.tabs aria-label="Tabs" {
                @for tab in self.tabs.iter().filter(is_open) {
                    a href=(url_of(tab.suffix)) aria-current=[(tab.suffix == self.selected).then_some("page")] { (tab.label) }
                }
            }
            (body)
        };
        Page::new(self.section, &format!("{} · {label}", self.heading), body)
    }
}

/// Renders a note for a visitor whose ACLs may hide some of the `resources` of a list.
fn acl_note(visitor: &Visitor, resources: &str) -> Html {
    html! { @if visitor.is_limited_by_acls() { p.faint { "Only " (resources) " that your ACLs allow you to describe are shown." } } }
}

/// Renders the header of a sortable column.
fn sortable_header(label: &str, is_number: bool, is_selected: bool, url: &str) -> Html {
    let order = if is_number { "descending" } else { "ascending" };
    html! { th.n[is_number] aria-sort=[is_selected.then_some(order)] { a href=(url) { (label) } } }
}

const LOADED_PREFIX: &str = "loaded.";
const TEXT_ROWS_MAX: usize = 30;
const SECTIONS: [(Section, &str, &str); 11] = [
    (Section::Cluster, "/", "Cluster"),
    (Section::Topics, "/topics", "Topics"),
    (Section::Groups, "/groups", "Groups"),
    (Section::Clients, "/clients", "Clients"),
    (Section::Schemas, "/subjects", "Schemas"),
    (Section::Mirrors, "/mirrors", "Mirrors"),
    (Section::Balance, "/balance", "Balance"),
    (Section::Changes, "/changes", "Changes"),
    (Section::Acls, "/acls", "ACLs"),
    (Section::Users, "/users", "Users"),
    (Section::Quotas, "/quotas", "Quotas"),
];
