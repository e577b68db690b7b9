//! Authorization with access control lists, following the semantics of Kafka's StandardAuthorizer.
//!
//! An [`Acl`] allows or denies one operation on a resource pattern for a principal and host. [`Acls`] holds all ACLs,
//! indexed so that a check visits only the patterns that match the resource name. An [`Authorizer`] adds the node's
//! configuration, and returns the [`Rule`] that determined the result. An [`AclFilter`] selects ACLs to describe or
//! delete.
//!
//! This crate does not depend on the cluster metadata, which stores the ACLs, and does not log decisions itself.

mod acl;
mod acls;
mod authorizer;
mod code;
mod filter;
mod host;
mod index;
mod principal;

pub use acl::Acl;
pub use acls::Acls;
pub use authorizer::{Authorizer, InvalidPrincipal, Rule, Subject, audit_line};
pub use code::{Operation, PatternType, PermissionType, ResourceType};
pub use filter::AclFilter;
pub use host::{AddressRange, InvalidRange, java_host_address};
pub use index::Match;
pub use principal::check_principal;

/// In an ACL, matches every host or every resource of its type.
pub const WILDCARD: &str = "*";
/// In an ACL, matches every principal of any type.
pub const WILDCARD_PRINCIPAL: &str = "User:*";
/// The only valid name of the `CLUSTER` resource.
pub const CLUSTER_NAME: &str = "kafka-cluster";
