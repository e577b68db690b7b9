//! A node's authorizer (`StandardAuthorizer`): checks clients against the configuration and latest ACLs, and logs the results.
//!
//! Until the metadata is loaded, only super users are allowed; other clients get an error and must retry. Results go to
//! Kafka's `kafka.authorizer.logger`: denied requests at INFO, allowed ones at DEBUG, and at TRACE the lookups that only
//! filter a response or list authorized operations.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use klamm_audit::Denial;
use klamm_authorizer::{Acls, Authorizer, InvalidPrincipal, Rule, Subject, audit_line, java_host_address};
use klamm_config::{NodeConfig, keys};
use klamm_io::Io;
use klamm_quorum::MetadataCache;
use klamm_types::{ErrorCode, Offset};
use tracing::Level;

use super::node_service::{NodeService, ServicePermissions};
use super::principal::Principal;
use super::resource::{Operation, Resource};
use crate::audit::{Audit, Requester};
use crate::metrics::AuthorizationCounts;

/// The authorizer shared by all listeners of a node.
#[derive(Clone, Debug)]
pub struct Authorization(Arc<Inner>, Option<Arc<AuthorizationCounts>>);

#[derive(Debug)]
struct Inner {
    authorizer: Authorizer,
    services: ServicePermissions,
    metadata: MetadataCache,
    audit: Audit,
    /// Whether this node has already logged that it denied another node's request because the metadata was not loaded yet.
    has_logged_early_denial: AtomicBool,
}

/// A client to be authorized.
#[derive(Clone, Debug)]
pub(crate) struct AclSubject {
    identity: Arc<Identity>,
    /// The client ID, which is set only if denials are audited.
    client_id: Option<Arc<[u8]>>,
    /// The service that the client ID claims to be, if the listener is one that nodes use.
    service: Option<NodeService>,
}

#[derive(Debug)]
struct Identity {
    authorization: Authorization,
    principal: String,
    host: String,
    listener: Arc<str>,
    peer: SocketAddr,
}

/// The reason for an authorization check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// The client requested the operation.
    Access,
    /// The check filters a response, or tries one of several sufficient permissions.
    Filter,
    /// The check lists the client's authorized operations.
    Listing,
}

impl Authorization {
    /// Creates the authorizer. Returns `None` if `authorizer.class.name` is not set.
    pub fn new(config: &NodeConfig, metadata: MetadataCache, audit: Audit) -> Result<Option<Self>, InvalidPrincipal> {
        let inner = |authorizer| Inner {
            authorizer,
            services: ServicePermissions::new(config),
            metadata,
            audit,
            has_logged_early_denial: AtomicBool::new(false),
        };
        Ok(Self::configured(config)?.map(|authorizer| Self(Arc::new(inner(authorizer)), None)))
    }

    /// Returns the same authorizer, counting its checks in the metrics of `role`.
    pub(crate) fn with_metrics(self, io: &Io, role: &'static str) -> Self {
        let counts = AuthorizationCounts::register(io, role, self.0.metadata.clone());
        Self(self.0, Some(counts))
    }

    /// Builds the authorizer from `super.users` and `allow.everyone.if.no.acl.found`. These keys belong to the authorizer
    /// and are not part of Kafka's node configuration.
    pub fn configured(config: &NodeConfig) -> Result<Option<Authorizer>, InvalidPrincipal> {
        if config.get(keys::AUTHORIZER_CLASS_NAME).is_empty() {
            return Ok(None);
        }
        let property = |key: &str| config.properties().get(key).unwrap_or_default().trim();
        let allows_without_acls = property("allow.everyone.if.no.acl.found").eq_ignore_ascii_case("true");
        Authorizer::new(property("super.users"), allows_without_acls).map(Some)
    }
}

impl AclSubject {
    /// Identifies a client to the authorizer. `host` is in Java's address format: `/10.0.0.1`.
    pub(crate) fn new(
        authorization: &Authorization,
        principal: &Principal,
        host: &str,
        listener: &Arc<str>,
        peer: SocketAddr,
    ) -> Self {
        let identity = Identity {
            authorization: authorization.clone(),
            principal: principal.to_string(),
            host: host.trim_start_matches('/').to_owned(),
            listener: listener.clone(),
            peer,
        };
        Self {
            identity: Arc::new(identity),
            client_id: None,
            service: None,
        }
    }

    /// Identifies the principal `User:NAME` on an HTTP listener.
    pub(super) fn for_user(authorization: &Authorization, user: &str, listener: &str, peer: SocketAddr) -> Self {
        let principal = Principal::user(user.to_owned());
        Self::new(
            authorization,
            &principal,
            &java_host_address(peer.ip()),
            &listener.into(),
            peer,
        )
    }

    /// Returns the same client with a different client ID.
    pub(crate) fn with_client_id(&self, client_id: Option<&[u8]>) -> Self {
        let services = &self.identity.authorization.0.services;
        let service =
            NodeService::claimed_by(client_id).filter(|_| services.apply_to_listener(&self.identity.listener));
        let client_id = client_id.filter(|_| self.identity.authorization.0.audit.records_denials());
        Self {
            identity: self.identity.clone(),
            client_id: client_id.map(Arc::from),
            service,
        }
    }

    /// Returns whether the client ID, the listener and the principal are those of a node's own service.
    pub(super) fn is_node_service(&self) -> bool {
        let metadata = &self.identity.authorization.0.metadata;
        self.service.is_some() && self.decide_cluster_action(&metadata.load().image.acls).allows()
    }

    pub(crate) fn check(
        &self,
        api: &str,
        operation: Operation,
        resource: Resource<'_>,
        purpose: Purpose,
    ) -> Result<(), ErrorCode> {
        let Identity {
            authorization,
            principal,
            host,
            ..
        } = &*self.identity;
        let Inner {
            authorizer,
            services,
            metadata,
            ..
        } = &*authorization.0;
        let subject = Subject { principal, host };
        let published = metadata.load();
        if published.last_offset == Offset::UNKNOWN && !authorizer.is_super_user(principal) {
            if operation == Operation::ClusterAction {
                self.log_early_denial();
            }
            return Err(NOT_READY);
        }
        let acls = &published.image.acls;
        let name = match resource {
            Resource::Cluster => klamm_authorizer::CLUSTER_NAME,
            Resource::Topic(name)
            | Resource::Group(name)
            | Resource::TransactionalId(name)
            | Resource::DelegationToken(name)
            | Resource::User(name) => name,
            Resource::AnyTopic => {
                if authorizer.allows_any(acls, &subject, operation.code(), resource.kind()) {
                    return Ok(());
                }
                self.audit_denial(api, operation, resource, klamm_authorizer::WILDCARD, &Rule::DefaultDeny);
                return Err(resource.denial_error());
            }
        };
        let target = (resource.kind(), name);
        let is_needed = |service| services.include(service, api, operation, resource, &published.image);
        let rule = match authorizer.decide(acls, &subject, operation.code(), target) {
            Rule::DefaultAllow if resource.grants_impersonation() => Rule::DefaultDeny,
            Rule::DefaultDeny if self.service.is_some_and(is_needed) => match self.decide_cluster_action(acls) {
                // A permission that every client has does not identify a node.
                Rule::DefaultAllow => Rule::DefaultDeny,
                rule => rule,
            },
            rule => rule,
        };
        if let Some(counts) = &authorization.1 {
            counts.count(rule.allows());
        }
        log_decision(&rule, purpose, || {
            audit_line(&rule, &subject, operation.code(), target, (api, 1))
        });
        if rule.allows() {
            return Ok(());
        }
        if purpose == Purpose::Access {
            self.audit_denial(api, operation, resource, name, &rule);
        }
        Err(resource.denial_error())
    }

    fn decide_cluster_action<'a>(&self, acls: &'a Acls) -> Rule<'a> {
        let Identity {
            authorization,
            principal,
            host,
            ..
        } = &*self.identity;
        let cluster = (Resource::Cluster.kind(), klamm_authorizer::CLUSTER_NAME);
        let operation = Operation::ClusterAction.code();
        authorization
            .0
            .authorizer
            .decide(acls, &Subject { principal, host }, operation, cluster)
    }

    fn log_early_denial(&self) {
        let Identity {
            authorization,
            principal,
            ..
        } = &*self.identity;
        if !authorization.0.has_logged_early_denial.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                "denied ClusterAction to {principal}: this node has no metadata yet, and the principal is not in \
                 super.users. If it is a controller, add it to super.users, or no leader can be elected"
            );
        }
    }

    fn audit_denial(&self, api: &str, operation: Operation, resource: Resource<'_>, name: &str, rule: &Rule<'_>) {
        let Identity {
            authorization,
            principal,
            listener,
            peer,
            ..
        } = &*self.identity;
        let requester = Requester {
            principal: Some(principal),
            peer: *peer,
            listener,
            client_id: self.client_id.as_deref(),
        };
        let denial = Denial {
            api,
            operation: operation.code(),
            kind: resource.kind(),
            name,
            error: resource.denial_error(),
            rule,
        };
        authorization.0.audit.record_denial(&requester, &denial);
    }
}

/// Logs an authorization result, formatting the line only if its level is enabled.
fn log_decision(rule: &Rule<'_>, purpose: Purpose, line: impl Fn() -> String) {
    match (rule.allows(), purpose) {
        (false, Purpose::Access) => tracing::info!(target: TARGET, "{}", line()),
        (true, Purpose::Access | Purpose::Filter) if tracing::enabled!(target: TARGET, Level::DEBUG) => {
            tracing::debug!(target: TARGET, "{}", line());
        }
        _ if tracing::enabled!(target: TARGET, Level::TRACE) => tracing::trace!(target: TARGET, "{}", line()),
        _ => {}
    }
}

const TARGET: &str = "kafka.authorizer.logger";
/// The error code that Kafka returns for `AuthorizerNotReadyException`, which has no dedicated code.
const NOT_READY: ErrorCode = ErrorCode::UNKNOWN_SERVER_ERROR;
