//! The cluster's metadata as one client may see it.

use std::collections::BTreeSet;
use std::sync::Arc;

use klamm_config::Overrides;
use klamm_metadata::{
    BrokerRegistration, ClusterImage, ConfigResource, DelegationToken, Endpoint, FeaturesImage, MetadataImage,
    ResourceType, TopicImage,
};
use klamm_quorum::{MetadataCache, PublishedImage};
use klamm_sasl::{ScramCredential, ScramMechanism};
use klamm_types::{ErrorCode, NodeId, Offset, PartitionId, TopicName, Uuid};

use crate::authorization::{Access, Operation, Resource};
use crate::request::{ClusterAccess, TokenAccess};

/// A handle to this node's latest metadata.
#[derive(Clone, Debug)]
pub(crate) struct MetadataView(MetadataCache);

/// A consistent metadata snapshot for one client. Nodes and features are visible to every client. Topics and configs are
/// visible only if the client is authorized for the requested operation.
#[derive(Clone, Debug)]
pub(crate) struct Metadata {
    pub(super) published: Arc<PublishedImage>,
    access: Access,
}

/// Broker, topic and partition counts, for metrics.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Counts {
    pub(crate) active_brokers: usize,
    pub(crate) fenced_brokers: usize,
    pub(crate) topics: usize,
    pub(crate) partitions: usize,
    /// Partitions without a leader.
    pub(crate) offline_partitions: usize,
    /// Partitions not led by their preferred replica.
    pub(crate) imbalanced_partitions: usize,
}

/// A node's address as returned in responses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NodeAddress {
    pub(crate) id: NodeId,
    pub(crate) host: String,
    pub(crate) port: u16,
    pub(crate) rack: Option<String>,
}

impl MetadataView {
    pub(crate) fn new(cache: MetadataCache) -> Self {
        Self(cache)
    }

    pub(crate) fn visible_to(&self, access: Access) -> Metadata {
        Metadata {
            published: self.newest(),
            access,
        }
    }

    /// Returns a user's SCRAM credential.
    pub(crate) fn scram_credential(&self, mechanism: ScramMechanism, user: &str) -> Option<ScramCredential> {
        let key = (mechanism as i8, user.to_owned());
        self.newest().image.scram.get(&key).cloned()
    }

    /// Looks up a delegation token by ID.
    pub(crate) fn delegation_token(&self, id: &str) -> Option<DelegationToken> {
        self.newest().image.delegation_tokens.get(id).cloned()
    }

    pub(super) fn newest(&self) -> Arc<PublishedImage> {
        self.0.load()
    }

    pub(super) fn last_offset(&self) -> Offset {
        self.0.last_offset()
    }

    pub(crate) fn counts(&self) -> Counts {
        let newest = self.newest();
        let MetadataImage { cluster, topics, .. } = &newest.image;
        let fenced_brokers = cluster.brokers.values().filter(|broker| broker.is_fenced).count();
        let counts = topics.counts();
        Counts {
            active_brokers: cluster.brokers.len() - fenced_brokers,
            fenced_brokers,
            topics: topics.by_id.len(),
            partitions: counts.total,
            offline_partitions: counts.offline,
            imbalanced_partitions: counts.imbalanced,
        }
    }

    /// Waits until this node's metadata includes all records below `end`.
    pub(crate) async fn reaches(&self, end: Offset) {
        self.0.wait_for_offset(end).await;
    }

    /// Waits until this node's metadata has the finalized features.
    pub(crate) async fn wait_for_features(&self) {
        let has_features = |newest: &PublishedImage| newest.image.features.metadata_version.is_some();
        self.0.wait_until(has_features).await;
    }

    /// Waits until a broker's registration has exactly these cordoned directories, unless it reports none at all.
    pub(super) async fn wait_for_cordon(&self, broker: NodeId, expected: &BTreeSet<Uuid>) {
        let is_registered = |newest: &PublishedImage| {
            let registration = newest.image.cluster.broker(broker);
            let cordoned = registration.and_then(|registration| registration.cordoned_directories.as_ref());
            cordoned.is_none_or(|ids| BTreeSet::from_iter(ids.iter().copied()) == *expected)
        };
        self.0.wait_until(is_registered).await;
    }
}

impl Metadata {
    #[cfg(test)]
    pub(crate) fn of(published: Arc<PublishedImage>, access: Access) -> Self {
        Self { published, access }
    }

    pub(crate) fn cluster(&self) -> &ClusterImage {
        &self.published.image.cluster
    }

    pub(crate) fn features(&self) -> &FeaturesImage {
        &self.published.image.features
    }

    /// Returns the offset of the last record in this snapshot.
    pub(crate) fn last_offset(&self) -> Offset {
        self.published.last_offset
    }

    /// Returns the whole image, given proof of cluster authorization.
    pub(crate) fn whole(&self, _: &ClusterAccess) -> &MetadataImage {
        &self.published.image
    }

    /// Authorizes an operation by resource name, without looking up the resource.
    pub(crate) fn check(&self, operation: Operation, resource: Resource<'_>) -> Result<(), ErrorCode> {
        self.access.check(operation, resource)
    }

    /// Like [`Metadata::check`], for resources that the client did not name explicitly.
    pub(crate) fn allows(&self, operation: Operation, resource: Resource<'_>) -> bool {
        self.access.allows(operation, resource)
    }

    /// Returns whether the client may see all metadata.
    pub(crate) fn is_unrestricted(&self) -> bool {
        self.access.is_unrestricted()
    }

    /// Returns a fetched topic's name if the client may read it. Followers with ClusterAction may read every topic.
    pub(crate) fn fetchable_topic_name(&self, id: Uuid, is_follower: bool) -> Option<&TopicName> {
        let name = &self.published.image.topics.get(id)?.name;
        let may_replicate = is_follower && self.allows(Operation::ClusterAction, Resource::Cluster);
        (may_replicate || self.allows(Operation::Read, Resource::Topic(name))).then_some(name)
    }

    /// Authorizes a topic deletion. If the topic is missing from this snapshot, a client that has only Describe gets an
    /// unknown-topic error. A client that has Delete is allowed even then, because the controller may already know the
    /// topic.
    pub(crate) fn check_topic_deletion(&self, name: &str) -> Result<(), ErrorCode> {
        if self.allows(Operation::Delete, Resource::Cluster) {
            return Ok(());
        }
        match self.topic(name, Operation::Describe) {
            Ok(_) => self.check(Operation::Delete, Resource::Topic(name)),
            Err(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION) if self.allows(Operation::Delete, Resource::Topic(name)) => {
                Ok(())
            }
            Err(error) => Err(error),
        }
    }

    /// Authorizes an operation that may be granted on the cluster or on this topic.
    pub(crate) fn check_topic(&self, operation: Operation, name: &str) -> Result<(), ErrorCode> {
        if self.access.allows(operation, Resource::Cluster) {
            Ok(())
        } else {
            self.check(operation, Resource::Topic(name))
        }
    }

    pub(crate) fn topic(&self, name: &str, operation: Operation) -> Result<&TopicImage, ErrorCode> {
        // Authorize first, so that unauthorized clients cannot learn whether the topic exists.
        self.access.check(operation, Resource::Topic(name))?;
        let topic = self.published.image.topics.get_by_name(name);
        topic.ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)
    }

    /// Returns whether a partition exists. The caller must already have authorized the topic.
    pub(crate) fn has_partition(&self, topic: &str, partition: PartitionId) -> bool {
        let topic = self.published.image.topics.get_by_name(topic);
        topic.is_some_and(|topic| topic.partition(partition).is_some())
    }

    /// Looks up a topic by ID, then authorizes the operation. The lookup can come first because the existence of a topic ID
    /// is not secret.
    pub(crate) fn topic_with_id(&self, id: Uuid, operation: Operation) -> Result<&TopicImage, ErrorCode> {
        let topic = self.published.image.topics.get(id).ok_or(ErrorCode::UNKNOWN_TOPIC_ID)?;
        self.access.check(operation, Resource::Topic(&topic.name))?;
        Ok(topic)
    }

    /// Returns all topics on which the client may perform `operation`, sorted by name.
    pub(crate) fn topics(&self, operation: Operation) -> impl Iterator<Item = &TopicImage> {
        let topics = &self.published.image.topics;
        let all = topics.by_name.values().filter_map(|id| topics.get(*id));
        all.filter(move |topic| self.access.allows(operation, Resource::Topic(&topic.name)))
    }

    /// Returns the delegation tokens that the principal `requester` may see. A token is visible to its owner, its requester
    /// and its renewers, and to principals whose ACLs allow describing it. `named` restricts the result to tokens whose
    /// owner, requester or renewer is one of the listed principals.
    pub(crate) fn delegation_tokens(
        &self,
        _: &TokenAccess,
        requester: &str,
        named: Option<&BTreeSet<String>>,
    ) -> impl Iterator<Item = (&String, &DelegationToken)> {
        let names = |token: &DelegationToken, matches: &dyn Fn(&String) -> bool| {
            matches(&token.owner) || matches(&token.requester) || token.renewers.iter().any(matches)
        };
        self.published
            .image
            .delegation_tokens
            .iter()
            .filter(move |(id, token)| {
                let is_requested = named.is_none_or(|named| names(token, &|principal| named.contains(principal)));
                is_requested
                    && (names(token, &|principal| principal == requester)
                        || self.allows(Operation::Describe, Resource::DelegationToken(id))
                        || self.allows(Operation::DescribeTokens, Resource::User(&token.owner)))
            })
    }

    /// Authorizes `operation` on a config resource and returns its dynamic configs.
    pub(crate) fn overrides(&self, resource: &ConfigResource, operation: Operation) -> Result<Overrides, ErrorCode> {
        self.check(operation, to_acl_resource(resource.kind, &resource.name))?;
        let values = self.published.image.configs.for_resource(resource);
        Ok(values.map(|(key, value)| (key.to_owned(), value.to_owned())).collect())
    }

    /// Returns a broker's address on `listener`, or `None` if it is fenced, unknown, or has no such listener.
    pub(crate) fn endpoint(&self, broker: NodeId, listener: &str) -> Option<NodeAddress> {
        let registration = self.cluster().broker(broker).filter(|broker| !broker.is_fenced)?;
        address(registration, listener)
    }
}

/// Returns the ACL resource that protects a config resource: the topic, the group, or otherwise the cluster.
pub(crate) fn to_acl_resource(kind: ResourceType, name: &str) -> Resource<'_> {
    match kind {
        ResourceType::Topic => Resource::Topic(name),
        ResourceType::Group => Resource::Group(name),
        ResourceType::Broker | ResourceType::BrokerLogger | ResourceType::ClientMetrics => Resource::Cluster,
    }
}

/// Returns a registered broker's address on `listener`.
pub(crate) fn address(broker: &BrokerRegistration, listener: &str) -> Option<NodeAddress> {
    let endpoint: &Endpoint = broker.listeners.iter().find(|endpoint| endpoint.name == listener)?;
    Some(NodeAddress {
        id: broker.id,
        host: endpoint.host.clone(),
        port: endpoint.port,
        rack: broker.rack.clone(),
    })
}
