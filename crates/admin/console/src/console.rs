//! A broker's web console: its components and its routes.

use std::sync::{Arc, Weak};

use axum::Router;
use axum::body::Body;
use axum::extract::DefaultBodyLimit;
use axum::http::header::CONTENT_TYPE;
use axum::middleware::from_fn_with_state;
use axum::routing::{MethodRouter, get, post};
use klamm_client::ClientSecurity;
use klamm_http::{HttpListener, Monitoring};
use klamm_io::{Io, NetworkThreads};
use klamm_oauth::CALLBACK_PATH;
use klamm_quorum::{MetadataCache, QuorumHandle};
use klamm_registry_runtime::Registry;
use klamm_server::{Audit, Authorization, Broker, DynamicConfigs};
use tower_service::Service;

use crate::cluster::disks::Disks;
use crate::cluster::history::History;
use crate::cluster::lags::Lags;
use crate::cluster::traffic::Traffic;
use crate::cluster::{ChangeLog, Cluster, Surveys, metadata_check};
use crate::failure::Failure;
use crate::guard::{self, Peer};
use crate::pages::{
    acl_forms, acls, balance, broker, changes, clients, configs, group, group_forms, group_telemetry, groups, login,
    message, messages, mirrors, offsets, overview, produce, quota_forms, quotas, resend, subject, subject_forms,
    subjects, time_zone, topic, topic_forms, topics, unhealthy, users,
};
use crate::sessions::Sessions;
use crate::single_sign_on::{START_PATH, SingleSignOn};
use crate::site::Site;
use crate::submissions::Submissions;
use crate::survey::SurveyResult;
use crate::visitor::{Permission, Visitor};

/// The state shared by all pages.
pub struct Console {
    pub(crate) cluster: Cluster,
    pub(crate) surveys: Surveys,
    pub(crate) changes: Arc<ChangeLog>,
    pub(crate) sessions: Sessions,
    pub(crate) submissions: Submissions,
    pub(crate) single_sign_on: Option<SingleSignOn>,
    pub(crate) site: Site,
    pub(crate) history: History,
    pub(crate) monitoring: Monitoring,
}

/// The dependencies of a console.
pub struct ConsoleParts {
    pub io: Io,
    pub cluster_id: String,
    pub metadata: MetadataCache,
    pub quorum: QuorumHandle,
    pub configs: Arc<DynamicConfigs>,
    /// The security settings for the inter-broker listener.
    pub security: ClientSecurity,
    /// The security settings for the controller listener.
    pub controller_security: Option<ClientSecurity>,
    pub changes: Arc<ChangeLog>,
    pub monitoring: Monitoring,
    pub audit: Audit,
    /// The node's authorizer, or `None` if none is configured.
    pub authorization: Option<Authorization>,
    /// The broker that applies the quotas of users who are limited by ACLs.
    pub broker: Weak<Broker>,
    /// The node's own schema registry, or `None` if it is off.
    pub registry: Option<Registry>,
}

impl Console {
    /// Starts serving the console on `listeners`, using the network threads in `threads`.
    pub fn open(parts: ConsoleParts, listeners: Vec<HttpListener>, threads: &Arc<NetworkThreads>) {
        let cluster = Cluster::new(&parts);
        let site = Site::new(&cluster.config());
        let console = Arc::new(Self {
            single_sign_on: SingleSignOn::configured(&parts, &site),
            site: site.clone(),
            history: History::default(),
            surveys: Surveys::start(&cluster, threads),
            sessions: Sessions::new(&parts),
            submissions: Submissions::new(&parts.io),
            changes: parts.changes,
            monitoring: parts.monitoring,
            cluster,
        });
        let router = routes().layer(from_fn_with_state(console.clone(), guard::guard));
        let router = router.with_state(console);
        for listener in listeners {
            let router = router.clone();
            let site = site.clone();
            let has_tls = listener.has_tls();
            tracing::info!("The console is at {}", listener.url());
            listener.open(threads.clone(), move |request, address| {
                let mut router = router.clone();
                let mut request = request.map(Body::new);
                if let Some(target) = site.strip_base_path(request.uri()) {
                    *request.uri_mut() = target;
                }
                request.extensions_mut().insert(Peer { address, has_tls });
                async move {
                    let Ok(response) = router.call(request).await;
                    response
                }
            });
        }
    }

    /// Returns the lag of the groups and topics that the visitor may see.
    pub(crate) async fn lags(&self, visitor: &Visitor) -> Option<SurveyResult<Lags>> {
        let lags = self.surveys.lags.get().await?;
        Some(if visitor.is_limited_by_acls() {
            lags.with_value(lags.visible_to(visitor))
        } else {
            lags
        })
    }

    /// Returns the log directories and sizes, if the visitor may describe them.
    pub(crate) async fn disks(&self, visitor: &Visitor) -> Option<SurveyResult<Disks>> {
        visitor
            .may(Permission::DescribeCluster)
            .then_some(&self.surveys.disks)?
            .get()
            .await
    }

    /// Returns the rates, remote sizes and requesters that the brokers report, if the visitor may see them.
    pub(crate) async fn traffic(&self, visitor: &Visitor) -> Option<SurveyResult<Traffic>> {
        visitor
            .may(Permission::ViewActivity)
            .then_some(&self.surveys.traffic)?
            .get()
            .await
    }

    /// Returns whether this broker's metadata was recently proven to be current. Load the image after this call.
    pub(crate) async fn has_current_metadata(&self) -> bool {
        let check = self.surveys.metadata.get().await;
        check.is_some_and(|check| check.is_ok() && check.age < metadata_check::VALIDITY)
            && self.cluster.has_controller()
    }

    /// Returns the warning for the top of every page if this broker's metadata may be out of date.
    pub(crate) fn metadata_warning(&self, visitor: &Visitor) -> Option<String> {
        let check = self
            .surveys
            .metadata
            .peek()
            .filter(|check| check.age < metadata_check::WARNING_AGE_MAX);
        if self.lacks_controller() {
            return Some(NO_CONTROLLER_WARNING.to_owned());
        }
        let cause = check?.as_ref().err()?.to_string();
        // The cause can contain the address of an internal listener.
        let cause = visitor.sees_listeners().then(|| {
            format!(
                ": {}",
                cause.trim_end_matches('.').trim_end_matches(", or use another broker")
            )
        });
        Some(format!(
            "This broker's metadata may be out of date{}. Use the console of another broker.",
            cause.unwrap_or_default()
        ))
    }

    /// Returns whether this broker has no active controller. A hung controller is detected only when a request to it gets
    /// no response.
    fn lacks_controller(&self) -> bool {
        let quorum = self.surveys.quorum.peek().filter(|quorum| !quorum.is_stale());
        !self.cluster.has_controller() || quorum.is_some_and(|quorum| quorum.as_ref().is_err_and(Failure::is_transient))
    }
}

/// Builds the router. GET requests never modify the cluster. A group ID or subject is passed in the query string instead of
/// the path, because it may be any text, even `..`.
fn routes() -> Router<Arc<Console>> {
    Router::new()
        .route("/", get(overview::page))
        .route("/unhealthy", get(unhealthy::page))
        .route("/brokers/{id}", get(broker::page))
        .route("/brokers/{id}/clients", get(clients::broker_page))
        .route("/clients", get(clients::page))
        .route("/topics/{name}/clients", get(clients::topic_page))
        .route("/brokers/{id}/configs", get(configs::broker_page))
        .route("/topics", get(topics::page))
        .route("/new-topic", get(topic_forms::create_page).post(topic_forms::create))
        .route("/topics/{name}", get(topic::page))
        .route("/topics/{name}/messages", get(messages::page))
        .route("/topics/{name}/messages/{partition}/{offset}", get(message::page))
        .route(
            "/topics/{name}/messages/{partition}/{offset}/value",
            get(message::value),
        )
        .route(
            "/topics/{name}/messages/{partition}/{offset}/resend",
            get(resend::page).post(resend::submit),
        )
        .route("/topics/{name}/messages/download", get(messages::download))
        .route("/topics/{name}/produce", get(produce::page).post(produce::submit))
        .route("/topics/{name}/configs", get(configs::topic_page).post(configs::alter))
        .route(
            "/topics/{name}/extend",
            get(topic_forms::extend_page).post(topic_forms::extend),
        )
        .route(
            "/topics/{name}/delete",
            get(topic_forms::delete_page).post(topic_forms::delete),
        )
        .route(
            "/topics/{name}/empty",
            get(topic_forms::empty_page).post(topic_forms::empty),
        )
        .route("/groups", get(groups::page))
        .route("/group", get(group::page))
        .route("/group/offsets", get(offsets::page).post(offsets::preview))
        .route("/group/offsets/set", post(offsets::set))
        .route("/group/metrics", get(group_telemetry::page))
        .route("/group/configs", get(configs::group_page))
        .route("/group/delete", get(group_forms::delete_page).post(group_forms::delete))
        .route("/subjects", get(subjects::page))
        .route("/subject", get(subject::page))
        .route("/subject/changes", get(subject::difference_page))
        .route("/subject/text", get(subject::text))
        .route("/schema", get(subject::find))
        .route("/mirrors", get(mirrors::page))
        .route("/balance", get(balance::page))
        .route("/changes", get(changes::page))
        .route("/changes/history", get(changes::history_page))
        .merge(administration_routes())
        .merge(visitor_routes())
        .route(
            "/assets/console.css",
            asset("text/css", include_str!("../assets/console.css")),
        )
        .route(
            "/assets/console.js",
            asset("text/javascript", include_str!("../assets/console.js")),
        )
        .route(
            "/assets/icon.svg",
            asset("image/svg+xml", include_str!("../assets/icon.svg")),
        )
        .layer(DefaultBodyLimit::max(FORM_BYTES_MAX))
}

fn administration_routes() -> Router<Arc<Console>> {
    Router::new()
        .route("/acls", get(acls::page))
        .route("/acls/new", get(acl_forms::create_page).post(acl_forms::create))
        .route("/acls/delete", get(acl_forms::delete_page).post(acl_forms::delete))
        .route("/users", get(users::page))
        .route("/users/new", get(users::create_page).post(users::create))
        .route(
            "/users/password",
            get(users::password_page).post(users::change_password),
        )
        .route("/users/delete", get(users::delete_page).post(users::delete))
        .route("/quotas", get(quotas::page))
        .route("/quotas/edit", get(quota_forms::page).post(quota_forms::submit))
        .route(
            "/subject/register",
            get(subject_forms::register_page).post(subject_forms::register),
        )
        .route(
            "/subject/compatibility",
            get(subject_forms::level_page).post(subject_forms::set_level),
        )
        .route(
            "/subject/delete",
            get(subject_forms::delete_page).post(subject_forms::delete),
        )
}

/// Builds the routes that affect only the visitor's own browser.
fn visitor_routes() -> Router<Arc<Console>> {
    Router::new()
        .route("/login", get(login::page).post(login::submit))
        .route(START_PATH, get(login::start_single_sign_on))
        .route(CALLBACK_PATH, get(login::finish_single_sign_on))
        .route("/logout", post(login::log_out))
        .route("/time-zone", get(time_zone::page).post(time_zone::submit))
        .layer(DefaultBodyLimit::max(LOGIN_BYTES_MAX))
}

fn asset(kind: &'static str, text: &'static str) -> MethodRouter<Arc<Console>> {
    get(move || async move { ([(CONTENT_TYPE, kind)], text) })
}

const NO_CONTROLLER_WARNING: &str = "This broker has no active controller: a majority of the controllers is down or unreachable. \
    The brokers, leaders and groups shown may be out of date, and changes are not possible.";
/// The maximum size of a form body. It is large enough for a 1 MiB record with every byte percent-encoded.
pub(crate) const FORM_BYTES_MAX: usize = 3 << 20;
const LOGIN_BYTES_MAX: usize = 16 << 10;
