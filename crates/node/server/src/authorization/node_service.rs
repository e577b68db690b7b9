//! The services of a node that send Kafka requests to their own cluster, and the permissions that each has without an ACL.
//!
//! A client ID only claims to be a service. The claim holds if the request arrived on the inter-broker listener or a controller
//! listener, and its principal has ClusterAction. Decision 43 has the safety argument.

use klamm_config::NodeConfig;
use klamm_config::keys::{self, BALANCER_STATE_PREFIX, MIRROR_STATE_PREFIX};
use klamm_metadata::{ConfigResource, MetadataImage};
use klamm_mirror::HISTORY_TOPIC;

use super::resource::{Operation, Resource};
use crate::audit::AUDIT_CLIENT;
use crate::broker::LAG_CLIENT;
use crate::internal_topics::{AUDIT_TOPIC, INTERNAL_TOPICS};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NodeService {
    SchemaRegistry,
    TieredStorage,
    Audit,
    Mirror,
    Balancer,
    LagMetrics,
    /// Readiness checks, self-healing and the storage quota, which only describe the cluster.
    HealthChecks,
    /// A node with empty directories, which requests the cluster ID from a controller.
    Formatting,
}

/// The settings that determine the permissions of the services.
#[derive(Debug)]
pub(super) struct ServicePermissions {
    /// The inter-broker listener and the controller listeners.
    listeners: Vec<String>,
    schemas_topic: String,
    /// Whether the properties file enables the continuous balancer.
    balances: bool,
}

impl NodeService {
    /// Returns the service that a client ID claims to be.
    pub(crate) fn claimed_by(client_id: Option<&[u8]>) -> Option<Self> {
        let client_id = client_id?;
        let entry = CLIENT_ID_PREFIXES
            .iter()
            .find(|(prefix, _)| client_id.starts_with(prefix.as_bytes()));
        entry.map(|(_, service)| *service)
    }
}

impl ServicePermissions {
    pub(super) fn new(config: &NodeConfig) -> Self {
        let mut listeners = config.listeners().controller_names().to_vec();
        listeners.push(config.listeners().inter_broker().0.to_owned());
        Self {
            listeners,
            schemas_topic: config.get(keys::KLAMM_SCHEMA_REGISTRY_TOPIC),
            balances: config.get(keys::KLAMM_BALANCER_MODE) == "auto",
        }
    }

    pub(super) fn apply_to_listener(&self, listener: &str) -> bool {
        self.listeners.iter().any(|name| name.eq_ignore_ascii_case(listener))
    }

    /// Returns whether the service needs the operation for a request of `api`. Mirrors and the balancer change the users'
    /// resources, so they have those permissions only after an administrator has enabled them.
    pub(super) fn include(
        &self,
        service: NodeService,
        api: &str,
        operation: Operation,
        resource: Resource<'_>,
        image: &MetadataImage,
    ) -> bool {
        use NodeService::{Balancer, Formatting, Mirror};
        use Operation::{Alter, AlterConfigs, Create, Describe, DescribeConfigs, Read, Write};
        use Resource::{Cluster, Group, Topic};
        match (service, operation, resource) {
            (_, Describe | DescribeConfigs, Cluster | Topic(_) | Group(_)) => true,
            (_, Create | Read | Write, Topic(name)) if self.own_topic(service) == Some(name) => true,
            (Formatting, Alter, Cluster) => api == "DescribeCluster",
            (Mirror, _, Topic(name)) if name == AUDIT_TOPIC || INTERNAL_TOPICS.contains(&name) => false,
            (Mirror, Create | Read | Alter | AlterConfigs, Topic(_))
            | (Mirror, Read, Group(_))
            | (Mirror, AlterConfigs, Cluster) => has_state(image, MIRROR_STATE_PREFIX),
            (Mirror, Alter, Cluster) => {
                matches!(api, "CreateAcls" | "DeleteAcls") && has_state(image, MIRROR_STATE_PREFIX)
            }
            (Balancer, AlterConfigs, Cluster | Topic(_)) | (Balancer, Alter, Cluster) => {
                BALANCER_APIS.contains(&api) && self.is_balancer_in_use(image)
            }
            _ => false,
        }
    }

    fn own_topic(&self, service: NodeService) -> Option<&str> {
        match service {
            NodeService::SchemaRegistry => Some(&self.schemas_topic),
            NodeService::TieredStorage => Some("__remote_log_metadata"),
            NodeService::Audit => Some(AUDIT_TOPIC),
            NodeService::Mirror => Some(HISTORY_TOPIC),
            NodeService::Balancer | NodeService::LagMetrics | NodeService::HealthChecks | NodeService::Formatting => {
                None
            }
        }
    }

    fn is_balancer_in_use(&self, image: &MetadataImage) -> bool {
        let defaults = ConfigResource::default_broker();
        let mode = image.configs.get(&defaults, keys::KLAMM_BALANCER_MODE.name());
        mode.map_or(self.balances, |mode| mode.trim() == "auto") || has_state(image, BALANCER_STATE_PREFIX)
    }
}

/// Returns whether the name of any cluster-wide config starts with `prefix`.
fn has_state(image: &MetadataImage, prefix: &str) -> bool {
    let defaults = ConfigResource::default_broker();
    image
        .configs
        .for_resource(&defaults)
        .any(|(key, _)| key.starts_with(prefix))
}

/// A service with several connections appends their purpose to its client ID.
const CLIENT_ID_PREFIXES: [(&str, NodeService); 11] = [
    ("klamm-schema-registry", NodeService::SchemaRegistry),
    ("klamm-remote-log-metadata", NodeService::TieredStorage),
    ("__remote_log_metadata_client", NodeService::TieredStorage),
    (AUDIT_CLIENT, NodeService::Audit),
    // The command `klamm mirror` has the client ID `klamm-mirror`, and is an ordinary client.
    ("klamm-mirror-", NodeService::Mirror),
    ("klamm-balancer", NodeService::Balancer),
    (LAG_CLIENT, NodeService::LagMetrics),
    ("klamm-formatting", NodeService::Formatting),
    ("klamm-readiness", NodeService::HealthChecks),
    ("klamm-self-healing", NodeService::HealthChecks),
    ("klamm-storage-quota", NodeService::HealthChecks),
];
const BALANCER_APIS: [&str; 5] = [
    "AlterPartitionReassignments",
    "AlterReplicaLogDirs",
    "ElectLeaders",
    "IncrementalAlterConfigs",
    "UnregisterBroker",
];
