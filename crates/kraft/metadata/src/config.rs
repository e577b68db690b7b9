//! Dynamic configuration, by resource.

use imbl::{OrdMap, OrdSet};

/// The resource that a configuration applies to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConfigResource {
    pub kind: ResourceType,
    /// The topic name, broker ID, group ID or subscription name. Empty for the cluster-wide broker defaults.
    pub name: String,
}

/// Config resource types, in the order of their wire IDs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ResourceType {
    Topic,
    Broker,
    BrokerLogger,
    ClientMetrics,
    Group,
}

/// Dynamic config values, by resource, then by key. Resources without values are omitted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConfigsImage {
    pub resources: OrdMap<ConfigResource, OrdMap<String, String>>,
    /// The resource name and key of each replayed config whose resource type is unknown. Kafka 3.x writes the type 0 to its
    /// snapshots for the types that it lacks. These configs are only reported, and new snapshots omit them.
    pub untyped: OrdSet<(String, String)>,
}

impl ConfigsImage {
    pub fn get(&self, resource: &ConfigResource, key: &str) -> Option<&str> {
        self.resources.get(resource)?.get(key).map(String::as_str)
    }

    /// Iterates over the keys and values that are set for `resource`.
    pub fn for_resource(&self, resource: &ConfigResource) -> impl Iterator<Item = (&str, &str)> {
        let values = self.resources.get(resource).into_iter().flatten();
        values.map(|(key, value)| (key.as_str(), value.as_str()))
    }
}

impl ConfigResource {
    pub fn topic(name: &str) -> Self {
        Self::new(ResourceType::Topic, name)
    }

    pub fn broker(id: klamm_types::NodeId) -> Self {
        Self::new(ResourceType::Broker, &id.to_string())
    }

    /// Returns the resource for the cluster-wide broker defaults.
    pub fn default_broker() -> Self {
        Self::new(ResourceType::Broker, "")
    }

    pub fn new(kind: ResourceType, name: &str) -> Self {
        Self {
            kind,
            name: name.to_owned(),
        }
    }
}

impl ResourceType {
    pub fn from_id(id: i8) -> Option<Self> {
        match id {
            2 => Some(Self::Topic),
            4 => Some(Self::Broker),
            8 => Some(Self::BrokerLogger),
            16 => Some(Self::ClientMetrics),
            32 => Some(Self::Group),
            _ => None,
        }
    }

    pub fn id(self) -> i8 {
        match self {
            Self::Topic => 2,
            Self::Broker => 4,
            Self::BrokerLogger => 8,
            Self::ClientMetrics => 16,
            Self::Group => 32,
        }
    }
}
