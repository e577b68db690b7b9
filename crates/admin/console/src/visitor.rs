//! The user of a page, with the user's role and permissions.
//!
//! The console sends most requests with the broker's principal, so every page must check the visitor's own permissions. A
//! page calls [`Visitor::require`] for what the visitor requested, and [`Visitor::may`] to filter lists and links.

use axum::Extension;
use axum::http::StatusCode;
use klamm_io::SocketAddr;
use klamm_protocol::ApiKey;
use klamm_registry::Access;
use klamm_server::{ConsoleClient, ConsoleUserAccess, Operation, Resource, topic_of_subject};

use crate::failure::Failure;

#[derive(Clone, Debug, Default)]
pub(crate) struct Visitor {
    /// The logged-in user; `None` on a console without a login.
    pub(crate) user: Option<String>,
    /// The address of the browser or its proxy; `None` for the console's own queries.
    pub(crate) address: Option<SocketAddr>,
    pub(crate) is_read_only: bool,
    /// The user's ACLs, or `None` if the user is not limited by them.
    pub(crate) acls: Option<ConsoleUserAccess>,
    /// The client to which the user's quotas apply, or `None` if the user is not limited by ACLs.
    pub(crate) client: Option<ConsoleClient>,
}

pub(crate) type VisitorExtension = Extension<Visitor>;

/// An action in the console, with the name of its topic or group.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Permission<'a> {
    DescribeCluster,
    DescribeClusterConfigs,
    /// Traffic, connected clients, their telemetry and the requesters of changes, which brokers report only to brokers.
    ViewActivity,
    CreateAcls,
    DeleteAcls,
    AlterUsers,
    AlterQuotas,
    CreateAnyTopic,
    CreateTopic(&'a str),
    DescribeTopic(&'a str),
    DescribeTopicConfigs(&'a str),
    AlterTopicConfigs(&'a str),
    ReadMessages(&'a str),
    Produce(&'a str),
    AddPartitions(&'a str),
    EmptyTopic(&'a str),
    DeleteTopic(&'a str),
    DescribeGroup(&'a str),
    DescribeGroupConfigs(&'a str),
    ResetOffsets(&'a str),
    DeleteGroup(&'a str),
}

/// The Kafka request that corresponds to a [`Permission`], and the ACL that it needs.
struct Requirement<'a> {
    api: ApiKey,
    operation: Operation,
    resource: Resource<'a>,
    is_change: bool,
}

impl Visitor {
    /// Returns whether the visitor has a permission.
    pub(crate) fn may(&self, permission: Permission<'_>) -> bool {
        let Requirement {
            api,
            operation,
            resource,
            is_change,
        } = permission.requirement();
        let is_allowed = self
            .acls
            .as_ref()
            .is_none_or(|acls| acls.allows(api, operation, resource));
        is_allowed && !(is_change && self.is_read_only) && permission.prerequisite().is_none_or(|other| self.may(other))
    }

    /// Fails with the missing permission. A denial by the ACLs is logged and audited.
    pub(crate) fn require(&self, permission: Permission<'_>) -> Result<(), Failure> {
        let Requirement {
            api,
            operation,
            resource,
            is_change,
        } = permission.requirement();
        if is_change {
            self.require_write_access()?;
        }
        if self
            .acls
            .as_ref()
            .is_none_or(|acls| acls.check(api, operation, resource).is_ok())
        {
            return permission.prerequisite().map_or(Ok(()), |other| self.require(other));
        }
        let resource = match resource {
            Resource::Topic(topic) => format!("topic {topic}"),
            Resource::Group(group) => format!("group {group}"),
            _ => "the cluster".to_owned(),
        };
        let user = self.user.as_deref().unwrap_or_default();
        let reason = format!("User:{user} lacks the {operation:?} permission on {resource}.");
        Err(Failure::new(StatusCode::FORBIDDEN, reason))
    }

    /// Fails if the visitor has the read-only role.
    pub(crate) fn require_write_access(&self) -> Result<(), Failure> {
        if self.is_read_only {
            return Err(Failure::new(
                StatusCode::FORBIDDEN,
                "Your role in the console is read-only.",
            ));
        }
        Ok(())
    }

    pub(crate) fn sees_topic(&self, topic: &str) -> bool {
        self.may(Permission::DescribeTopic(topic))
    }

    pub(crate) fn sees_subject(&self, subject: &str) -> bool {
        self.acls
            .as_ref()
            .is_none_or(|acls| acls.subjects("ListSubjects").can_read(subject))
    }

    /// Like [`Self::require`], for reading a subject of the schema registry.
    pub(crate) fn require_subject(&self, subject: &str) -> Result<(), Failure> {
        let access = self.acls.as_ref().map(|acls| acls.subjects("GetVersion"));
        let Some(denied) = access.filter(|access| !access.can_read(subject)) else {
            return Ok(());
        };
        denied.record_denial();
        Err(self.subject_denial(subject))
    }

    pub(crate) fn subject_denial(&self, subject: &str) -> Failure {
        let user = self.user.as_deref().unwrap_or_default();
        let topic = topic_of_subject(subject);
        let reason =
            format!("User:{user} needs the Read or Write permission on topic {topic} to read subject {subject}.");
        Failure::new(StatusCode::FORBIDDEN, reason)
    }

    /// Returns whether the visitor may see the brokers' addresses. Metadata returns only the listener that a client uses, and
    /// the others are part of the brokers' configuration.
    pub(crate) fn sees_listeners(&self) -> bool {
        self.may(Permission::DescribeClusterConfigs)
    }

    /// Returns the user and the address for an audit event, or `None` for the console's own queries.
    pub(crate) fn requester(&self) -> Option<(&str, SocketAddr)> {
        Some((self.user.as_deref().unwrap_or("ANONYMOUS"), self.address?))
    }

    pub(crate) fn is_limited_by_acls(&self) -> bool {
        self.acls.is_some()
    }
}

impl<'a> Permission<'a> {
    /// Returns the permission for the current state that the action's page shows. The action's own ACL implies it,
    /// unless a DENY rule removes it.
    fn prerequisite(self) -> Option<Self> {
        match self {
            Self::ReadMessages(topic)
            | Self::Produce(topic)
            | Self::AddPartitions(topic)
            | Self::EmptyTopic(topic)
            | Self::DeleteTopic(topic) => Some(Self::DescribeTopic(topic)),
            Self::DeleteAcls | Self::AlterUsers => Some(Self::DescribeCluster),
            Self::AlterQuotas => Some(Self::DescribeClusterConfigs),
            _ => None,
        }
    }

    fn requirement(self) -> Requirement<'a> {
        use Operation::{Alter, AlterConfigs, ClusterAction, Create, Delete, Describe, DescribeConfigs, Read, Write};
        use Resource::{Cluster, Group, Topic};
        let (api, operation, resource) = match self {
            Self::DescribeCluster => (ApiKey::DescribeCluster, Describe, Cluster),
            Self::DescribeClusterConfigs => (ApiKey::DescribeConfigs, DescribeConfigs, Cluster),
            Self::ViewActivity => (ApiKey::DescribeLogDirs, ClusterAction, Cluster),
            Self::CreateAcls => (ApiKey::CreateAcls, Alter, Cluster),
            Self::DeleteAcls => (ApiKey::DeleteAcls, Alter, Cluster),
            Self::AlterUsers => (ApiKey::AlterUserScramCredentials, Alter, Cluster),
            Self::AlterQuotas => (ApiKey::AlterClientQuotas, AlterConfigs, Cluster),
            Self::CreateAnyTopic => (ApiKey::CreateTopics, Create, Cluster),
            Self::CreateTopic(topic) => (ApiKey::CreateTopics, Create, Topic(topic)),
            Self::DescribeTopic(topic) => (ApiKey::Metadata, Describe, Topic(topic)),
            Self::DescribeTopicConfigs(topic) => (ApiKey::DescribeConfigs, DescribeConfigs, Topic(topic)),
            Self::AlterTopicConfigs(topic) => (ApiKey::IncrementalAlterConfigs, AlterConfigs, Topic(topic)),
            Self::ReadMessages(topic) => (ApiKey::Fetch, Read, Topic(topic)),
            Self::Produce(topic) => (ApiKey::Produce, Write, Topic(topic)),
            Self::AddPartitions(topic) => (ApiKey::CreatePartitions, Alter, Topic(topic)),
            Self::EmptyTopic(topic) => (ApiKey::DeleteRecords, Delete, Topic(topic)),
            Self::DeleteTopic(topic) => (ApiKey::DeleteTopics, Delete, Topic(topic)),
            Self::DescribeGroup(group) => (ApiKey::DescribeGroups, Describe, Group(group)),
            Self::DescribeGroupConfigs(group) => (ApiKey::DescribeConfigs, DescribeConfigs, Group(group)),
            Self::ResetOffsets(group) => (ApiKey::OffsetCommit, Read, Group(group)),
            Self::DeleteGroup(group) => (ApiKey::DeleteGroups, Delete, Group(group)),
        };
        let is_change = api != ApiKey::Fetch && !matches!(operation, Describe | DescribeConfigs | ClusterAction);
        Requirement {
            api,
            operation,
            resource,
            is_change,
        }
    }
}
