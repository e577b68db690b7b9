//! Authorization: principals, the operations and resources of Kafka's ACLs, and a client's permissions.

mod access;
pub(crate) mod authorized_operations;
mod authorizer;
mod console_user;
mod node_service;
mod principal;
mod resource;
mod subject_access;

pub(crate) use access::Access;
pub use authorizer::Authorization;
pub use console_user::ConsoleUserAccess;
pub(crate) use node_service::NodeService;
pub(crate) use principal::Principal;
pub use resource::{Operation, Resource};
pub use subject_access::{SubjectAccess, topic_of_subject};
