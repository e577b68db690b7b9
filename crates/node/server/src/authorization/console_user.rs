//! The permissions of a console user who is limited by ACLs.
//!
//! The console sends its requests with the broker's principal, so it checks the user's own permissions first. The checks use
//! the same rules, authorizer log and audit events as the requests of a Kafka client.

use std::net::SocketAddr;

use klamm_config::CONSOLE_LISTENER;
use klamm_protocol::ApiKey;
use klamm_types::ErrorCode;

use super::authorizer::AclSubject;
use super::{Access, Authorization, Operation, Resource, SubjectAccess};

/// The permissions of the principal `User:NAME` at the address of the user's browser.
#[derive(Clone, Debug)]
pub struct ConsoleUserAccess(AclSubject);

impl ConsoleUserAccess {
    pub fn new(authorization: &Authorization, user: &str, peer: SocketAddr) -> Self {
        Self(AclSubject::for_user(authorization, user, CONSOLE_LISTENER, peer))
    }

    /// Returns the user's permissions for one request to the schema registry.
    pub fn subjects(&self, operation: &'static str) -> SubjectAccess {
        SubjectAccess::for_client(self.0.clone(), operation)
    }

    /// Authorizes an operation that the user requested. A denial is logged and audited as a request of `api`.
    pub fn check(&self, api: ApiKey, operation: Operation, resource: Resource<'_>) -> Result<(), ErrorCode> {
        Access::ByAcls(self.0.clone(), api).check(operation, resource)
    }

    /// Returns whether the user has a permission. Used to filter a page, so a missing permission is not audited.
    pub fn allows(&self, api: ApiKey, operation: Operation, resource: Resource<'_>) -> bool {
        Access::ByAcls(self.0.clone(), api).would_allow(operation, resource)
    }
}
