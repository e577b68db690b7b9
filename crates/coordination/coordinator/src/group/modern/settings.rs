//! Group settings: a group's own configuration, with the broker's defaults for its type as the fallback.

use klamm_config::{GroupConfig, Key, NodeConfig, Overrides, keys};
use klamm_metadata::{ConfigResource, MetadataImage, ResourceType};

use super::IntervalRange;
use crate::GroupCoordinatorConfig;

/// The settings of one group.
#[derive(Clone, Copy, Debug)]
pub(crate) struct GroupSettings {
    pub(crate) session_timeout_ms: i32,
    pub(crate) heartbeat_interval: IntervalRange,
    pub(crate) assignment_interval: IntervalRange,
}

/// The configuration keys for the settings of one group type.
#[derive(Clone, Copy)]
pub(crate) struct SettingKeys {
    session_timeout_ms: SettingKey,
    heartbeat_interval_ms: SettingKey,
    assignment_interval_ms: SettingKey,
}

#[derive(Clone, Copy)]
struct SettingKey {
    group: Key<i32>,
    broker: Key<i32>,
    /// The broker key with the lowest value that a group may have.
    min: Key<i32>,
}

impl SettingKeys {
    pub(crate) const CONSUMER: Self = Self {
        session_timeout_ms: SettingKey {
            group: keys::group::CONSUMER_SESSION_TIMEOUT_MS,
            broker: keys::GROUP_CONSUMER_SESSION_TIMEOUT_MS,
            min: keys::GROUP_CONSUMER_MIN_SESSION_TIMEOUT_MS,
        },
        heartbeat_interval_ms: SettingKey {
            group: keys::group::CONSUMER_HEARTBEAT_INTERVAL_MS,
            broker: keys::GROUP_CONSUMER_HEARTBEAT_INTERVAL_MS,
            min: keys::GROUP_CONSUMER_MIN_HEARTBEAT_INTERVAL_MS,
        },
        assignment_interval_ms: SettingKey {
            group: keys::group::CONSUMER_ASSIGNMENT_INTERVAL_MS,
            broker: keys::GROUP_CONSUMER_ASSIGNMENT_INTERVAL_MS,
            min: keys::GROUP_CONSUMER_MIN_ASSIGNMENT_INTERVAL_MS,
        },
    };

    pub(crate) const SHARE: Self = Self {
        session_timeout_ms: SettingKey {
            group: keys::group::SHARE_SESSION_TIMEOUT_MS,
            broker: keys::GROUP_SHARE_SESSION_TIMEOUT_MS,
            min: keys::GROUP_SHARE_MIN_SESSION_TIMEOUT_MS,
        },
        heartbeat_interval_ms: SettingKey {
            group: keys::group::SHARE_HEARTBEAT_INTERVAL_MS,
            broker: keys::GROUP_SHARE_HEARTBEAT_INTERVAL_MS,
            min: keys::GROUP_SHARE_MIN_HEARTBEAT_INTERVAL_MS,
        },
        assignment_interval_ms: SettingKey {
            group: keys::group::SHARE_ASSIGNMENT_INTERVAL_MS,
            broker: keys::GROUP_SHARE_ASSIGNMENT_INTERVAL_MS,
            min: keys::GROUP_SHARE_MIN_ASSIGNMENT_INTERVAL_MS,
        },
    };

    pub(crate) const STREAMS: Self = Self {
        session_timeout_ms: SettingKey {
            group: keys::group::STREAMS_SESSION_TIMEOUT_MS,
            broker: keys::GROUP_STREAMS_SESSION_TIMEOUT_MS,
            min: keys::GROUP_STREAMS_MIN_SESSION_TIMEOUT_MS,
        },
        heartbeat_interval_ms: SettingKey {
            group: keys::group::STREAMS_HEARTBEAT_INTERVAL_MS,
            broker: keys::GROUP_STREAMS_HEARTBEAT_INTERVAL_MS,
            min: keys::GROUP_STREAMS_MIN_HEARTBEAT_INTERVAL_MS,
        },
        assignment_interval_ms: SettingKey {
            group: keys::group::STREAMS_ASSIGNMENT_INTERVAL_MS,
            broker: keys::GROUP_STREAMS_ASSIGNMENT_INTERVAL_MS,
            min: keys::GROUP_STREAMS_MIN_ASSIGNMENT_INTERVAL_MS,
        },
    };
}

impl GroupSettings {
    pub(crate) fn resolve(
        group_id: &str,
        keys: &SettingKeys,
        config: &GroupCoordinatorConfig,
        image: &MetadataImage,
    ) -> Self {
        let resolved = group_config(group_id, image, &config.node);
        let get = |key: SettingKey| match &resolved {
            Some(resolved) => resolved.get(key.group),
            None => config.node.get(key.broker),
        };
        let resource = ConfigResource::new(ResourceType::Group, group_id);
        let is_set_on_group = |key: Key<i32>| {
            image
                .configs
                .for_resource(&resource)
                .any(|(name, _)| name == key.name())
        };
        let is_set_on_broker = |key: Key<i32>| config.node.properties().contains(key.name());
        // An interval or a minimum that the operator has set applies even if it equals the default.
        let range = |key: SettingKey| {
            let max_ms = get(key);
            let is_fixed =
                config.heartbeats_per_second == 0 || is_set_on_group(key.group) || is_set_on_broker(key.broker);
            let min_ms = if is_fixed {
                max_ms
            } else if is_set_on_broker(key.min) {
                config.node.get(key.min)
            } else {
                0
            };
            IntervalRange { min_ms, max_ms }
        };
        Self {
            session_timeout_ms: get(keys.session_timeout_ms),
            heartbeat_interval: range(keys.heartbeat_interval_ms),
            assignment_interval: range(keys.assignment_interval_ms),
        }
    }
}

/// Resolves a group's configuration. A newer controller may have accepted overrides that this broker considers invalid. In
/// that case only the broker's defaults are used. Returns `None` if those defaults are outside the broker's own limits.
pub fn group_config(group_id: &str, image: &MetadataImage, node: &NodeConfig) -> Option<GroupConfig> {
    let resource = ConfigResource::new(ResourceType::Group, group_id);
    let overrides = image.configs.for_resource(&resource);
    let overrides: Overrides = overrides
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .collect();
    let resolved = GroupConfig::resolve(&overrides, node).or_else(|_| GroupConfig::resolve(&Overrides::new(), node));
    resolved.ok()
}
