//! Authorizes requests to the schema registry with topic ACLs, because Kafka's ACL records have no resource type for subjects.
//!
//! | subject, in any context | topic |
//! |---|---|
//! | `orders-key`, `orders-value` | `orders` |
//! | `orders-com.acme.Order`, where the record's name starts with a capital letter | `orders` |
//! | any other, such as `com.acme.Order` or `shared-types.proto` | the subject's name; the topic need not exist |
//!
//! Reading a subject needs Read or Write on its topic, registering needs Write, deleting needs Delete, and its mode and config need
//! AlterConfigs. `klamm-registry` adds the rules that depend on the stored schemas: references, and record names in lower case.

use std::net::SocketAddr;

use klamm_config::REGISTRY_LISTENER;
use klamm_registry::split_subject;
use parking_lot::Mutex;

use super::authorizer::{AclSubject, Purpose};
use super::{Authorization, Operation, Resource};

/// The permissions of a user for one request to the schema registry.
#[derive(Debug)]
pub struct SubjectAccess {
    client: AclSubject,
    /// The name of the request in the authorizer log and in audit events.
    request: &'static str,
    /// The first operation that was denied on the most recently denied resource: a topic, or `None` for the cluster.
    denied: Mutex<Option<(Operation, Option<String>)>>,
}

impl SubjectAccess {
    pub fn new(authorization: &Authorization, user: &str, peer: SocketAddr, request: &'static str) -> Self {
        Self::for_client(
            AclSubject::for_user(authorization, user, REGISTRY_LISTENER, peer),
            request,
        )
    }

    pub(super) fn for_client(client: AclSubject, request: &'static str) -> Self {
        let denied = Mutex::default();
        Self {
            client,
            request,
            denied,
        }
    }

    /// Logs and audits the missing permission for which the request was rejected. The checks themselves are not audited,
    /// because they also filter lists.
    pub fn record_denial(&self) {
        let denied = self.denied.lock().take();
        if let Some((operation, topic)) = denied {
            let resource = topic.as_deref().map_or(Resource::Cluster, Resource::Topic);
            let _ = self.client.check(self.request, operation, resource, Purpose::Access);
        }
    }

    fn allows(&self, operation: Operation, topic: Option<&str>) -> bool {
        let resource = topic.map_or(Resource::Cluster, Resource::Topic);
        self.client
            .check(self.request, operation, resource, Purpose::Filter)
            .is_ok()
    }

    /// Checks whether `operation` or the `alternative` is allowed, and otherwise remembers the denial.
    fn check(&self, operation: Operation, alternative: Option<Operation>, topic: Option<&str>) -> bool {
        if self.allows(operation, topic) || alternative.is_some_and(|operation| self.allows(operation, topic)) {
            return true;
        }
        let mut denied = self.denied.lock();
        if denied.as_ref().is_none_or(|(_, previous)| previous.as_deref() != topic) {
            *denied = Some((operation, topic.map(str::to_owned)));
        }
        false
    }
}

impl klamm_registry::Access for SubjectAccess {
    fn can_read(&self, subject: &str) -> bool {
        self.check(Operation::Read, Some(Operation::Write), Some(topic_of_subject(subject)))
    }

    fn can_write(&self, subject: &str) -> bool {
        self.check(Operation::Write, None, Some(topic_of_subject(subject)))
    }

    fn can_delete(&self, subject: &str) -> bool {
        self.check(Operation::Delete, None, Some(topic_of_subject(subject)))
    }

    fn can_configure(&self, subject: &str) -> bool {
        self.check(Operation::AlterConfigs, None, Some(topic_of_subject(subject)))
    }

    fn can_configure_contexts(&self) -> bool {
        self.check(Operation::AlterConfigs, Some(Operation::Alter), None)
    }

    fn can_administer(&self) -> bool {
        self.check(Operation::Alter, None, None)
    }
}

/// Returns the name of the topic whose ACLs apply to a subject.
pub fn topic_of_subject(subject: &str) -> &str {
    let (_, name) = split_subject(subject);
    let is_record_name = |suffix: &str| {
        suffix
            .rsplit('.')
            .next()
            .is_some_and(|name| name.starts_with(char::is_uppercase))
    };
    match name.rsplit_once('-') {
        Some((topic, suffix)) if !topic.is_empty() && (matches!(suffix, "key" | "value") || is_record_name(suffix)) => {
            topic
        }
        _ => name,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_subject_belongs_to_one_topic() {
        for (subject, topic) in [
            ("orders-key", "orders"),
            ("eu-orders-value", "eu-orders"),
            ("orders-key-value", "orders-key"),
            (":.eu:orders-value", "orders"),
            ("orders-com.acme.Order", "orders"),
            ("orders-Order", "orders"),
            ("com.acme.Order", "com.acme.Order"),
            ("shared-types.proto", "shared-types.proto"),
            ("orders-archive", "orders-archive"),
            ("-value", "-value"),
        ] {
            assert_eq!(topic_of_subject(subject), topic, "{subject}");
        }
    }
}
