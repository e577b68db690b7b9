//! The only way for handlers to access topics, groups and transactional IDs. Every access is authorized first.
//!
//! A broker's partitions, coordinators and metadata are private to this module. A handler has a [`Session`], which returns
//! authorized handles: a [`Topic`] opens partitions, a [`Group`] reaches its coordinator, and [`Metadata`] shows the topics
//! that the client may see. Each request requires the same ACL operation as in Kafka.

mod group;
mod metadata;
mod readiness;
mod resources;
mod response_estimate;
mod share_group;
mod share_state;
mod topic;
mod transactional_id;

use std::sync::Arc;

use klamm_authorizer::Acls;
use klamm_coordinator_runtime::MarkerWriter;
use klamm_replica::ReplicaManager;
use klamm_types::{ErrorCode, NodeId, PartitionId};

use crate::authorization::{Access, Operation, Resource};
use crate::broker::{Broker, CONSOLE_CLIENT};
use crate::request::{Call, ClusterAccess};

pub(crate) use group::PendingGroupCall;
pub(crate) use metadata::{Metadata, MetadataView, NodeAddress, address, to_acl_resource};
pub(crate) use readiness::RequestedPartition;
pub(crate) use resources::Resources;
pub(crate) use response_estimate::{
    estimate_large_response, estimate_large_response_on_broker, record_listing_size, visits_many_entries,
    visits_many_entries_on_broker,
};
pub(crate) use share_group::ShareGroup;
pub(crate) use topic::{InternalTopicError, Topic};
pub(crate) use transactional_id::TransactionalId;

/// The context in which a broker handles one request of a client.
#[derive(Clone, Copy)]
pub(crate) struct Session<'a> {
    pub(crate) broker: &'a Arc<Broker>,
    pub(crate) call: Call<'a>,
}

impl<'a> Session<'a> {
    pub(crate) fn new(broker: &'a Arc<Broker>, call: Call<'a>) -> Self {
        Self { broker, call }
    }

    fn access(&self) -> Access {
        self.call.access()
    }

    fn resources(&self) -> &'a Resources {
        &self.broker.resources
    }

    /// Authorizes an operation by resource name, without looking up the resource.
    pub(crate) fn check(&self, operation: Operation, resource: Resource<'_>) -> Result<(), ErrorCode> {
        self.access().check(operation, resource)
    }

    /// Like [`Session::check`], but for a permission that is only one of several sufficient permissions.
    pub(crate) fn allows(&self, operation: Operation, resource: Resource<'_>) -> bool {
        self.access().allows(operation, resource)
    }

    /// Returns whether the request comes from a broker that reads records for the console. These reads are exempt from
    /// consumer metrics and quotas.
    pub(crate) fn is_inspection(&self) -> bool {
        self.call.client_id == Some(CONSOLE_CLIENT.as_bytes())
            && self.allows(Operation::ClusterAction, Resource::Cluster)
    }

    /// Returns the current ACLs, so that a cached authorization result can be invalidated when they change.
    pub(crate) fn acls(&self) -> Arc<Acls> {
        let newest = self.resources().metadata.newest();
        let mut local = self.broker.local_acls.local().lock();
        if !local.is_same_version(&newest.image.acls) {
            *local = Arc::new(newest.image.acls.clone());
        }
        Arc::clone(&local)
    }

    /// Returns the current metadata, restricted to what the client may see.
    pub(crate) fn metadata(&self) -> Metadata {
        self.resources().metadata.visible_to(self.access())
    }

    /// Returns the brokers in the client's rack, as candidate read replicas (KIP-392). The list is empty if this broker
    /// is in that rack or rack-aware selection is not configured.
    pub(crate) fn brokers_in_client_rack(&self, rack: &str) -> Vec<NodeId> {
        if rack.is_empty() || !self.broker.redirects_to_racks {
            return Vec::new();
        }
        let metadata = self.metadata();
        let is_in_rack = |broker: &NodeId| {
            let at = metadata.endpoint(*broker, &self.call.client.listener);
            at.is_some_and(|at| at.rack.as_deref() == Some(rack))
        };
        let brokers = metadata.cluster().brokers.keys().copied();
        let in_rack: Vec<NodeId> = brokers.filter(is_in_rack).collect();
        if in_rack.contains(&self.broker.node_id) {
            Vec::new()
        } else {
            in_rack
        }
    }

    /// Returns the address of the leader of a coordinator topic's partition. The topic is created on the first lookup.
    fn find_coordinator(&self, topic: &str, partition: PartitionId) -> Result<NodeAddress, ErrorCode> {
        let metadata = self.metadata();
        let Some(image) = metadata.published.image.topics.get_by_name(topic) else {
            self.resources().topic_creation.create(&[topic.to_owned()], None);
            return Err(ErrorCode::COORDINATOR_NOT_AVAILABLE);
        };
        let leader = image
            .partition(partition)
            .map_or(NodeId::NONE, |partition| partition.leader);
        let address = metadata.endpoint(leader, &self.call.client.listener);
        address.ok_or(ErrorCode::COORDINATOR_NOT_AVAILABLE)
    }

    /// Returns the writer of transaction markers for the partitions that this broker leads.
    pub(crate) fn marker_writer(&self, _: &ClusterAccess) -> &'a MarkerWriter {
        &self.resources().markers
    }

    /// Returns the replica manager, with access to all partitions and log directories.
    pub(crate) fn replicas(&self, _: &ClusterAccess) -> &'a Arc<ReplicaManager> {
        &self.resources().replicas
    }
}
