//! The permissions of one client.
//!
//! Requests require the same permissions as in Kafka. Without an authorizer, every operation is allowed and a check costs a
//! single comparison. With an authorizer, the ACLs in the latest metadata decide ([`super::authorizer`]).

use std::net::SocketAddr;
use std::sync::Arc;

use klamm_protocol::ApiKey;
use klamm_types::ErrorCode;

use super::authorizer::{AclSubject, Authorization, Purpose};
use super::node_service::NodeService;
use super::principal::Principal;
use super::resource::{Operation, Resource};
use crate::internal_topics::AUDIT_TOPIC;

/// The permissions of one client.
#[derive(Clone, Debug)]
pub(crate) enum Access {
    Everything,
    /// The permissions that the ACLs grant, checked for a request of this API.
    ByAcls(AclSubject, ApiKey),
    #[cfg(test)]
    Nothing,
    /// Allows only this operation, on any resource.
    #[cfg(test)]
    Only(Operation),
}

impl Access {
    /// Returns a client's permissions. Without an authorizer, the client may perform every operation.
    pub(crate) fn new(
        authorization: Option<&Authorization>,
        principal: &Principal,
        host: &str,
        listener: &Arc<str>,
        peer: SocketAddr,
    ) -> Self {
        authorization.map_or(Self::Everything, |authorization| {
            Self::ByAcls(
                AclSubject::new(authorization, principal, host, listener, peer),
                ApiKey::ApiVersions,
            )
        })
    }

    /// Authorizes an operation that the client requested. Fails with the resource type's authorization error.
    pub(crate) fn check(&self, operation: Operation, resource: Resource<'_>) -> Result<(), ErrorCode> {
        self.authorize(operation, resource, Purpose::Access)
    }

    /// Returns whether the client has a permission that it did not explicitly request. Used to filter a response, or when
    /// any of several permissions is sufficient.
    pub(crate) fn allows(&self, operation: Operation, resource: Resource<'_>) -> bool {
        self.authorize(operation, resource, Purpose::Filter).is_ok()
    }

    /// Checks a permission in order to list the client's authorized operations.
    pub(crate) fn would_allow(&self, operation: Operation, resource: Resource<'_>) -> bool {
        self.authorize(operation, resource, Purpose::Listing).is_ok()
    }

    /// Returns whether everything is allowed, so that resource names need not be resolved.
    pub(crate) fn is_unrestricted(&self) -> bool {
        matches!(self, Self::Everything)
    }

    /// Returns whether a request with this client ID comes from a node's own service. Without an authorizer, the ID suffices.
    pub(crate) fn is_node_service(&self, client_id: Option<&[u8]>) -> bool {
        NodeService::claimed_by(client_id).is_some()
            && match self {
                Self::ByAcls(subject, _) => subject.with_client_id(client_id).is_node_service(),
                other => other.is_unrestricted(),
            }
    }

    /// Returns the same permissions for a request with the given API and client ID.
    pub(crate) fn for_request(&self, api: ApiKey, client_id: Option<&[u8]>) -> Self {
        match self {
            Self::ByAcls(subject, _) => Self::ByAcls(subject.with_client_id(client_id), api),
            other => other.clone(),
        }
    }

    fn authorize(&self, operation: Operation, resource: Resource<'_>, purpose: Purpose) -> Result<(), ErrorCode> {
        match self {
            Self::Everything => Ok(()),
            Self::ByAcls(subject, api) => {
                subject.check(api.name(), operation, resource, purpose)?;
                // Changing the audit topic also requires Alter on the cluster, because full access to all topics must not
                // be enough to erase the audit log.
                if operation.changes_topic() && resource == Resource::Topic(AUDIT_TOPIC) {
                    subject
                        .check(api.name(), Operation::Alter, Resource::Cluster, purpose)
                        .map_err(|_| resource.denial_error())
                } else {
                    Ok(())
                }
            }
            #[cfg(test)]
            Self::Only(allowed) if *allowed == operation => Ok(()),
            #[cfg(test)]
            Self::Nothing | Self::Only(_) => Err(resource.denial_error()),
        }
    }
}
