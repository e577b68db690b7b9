//! Connects a broker to its remote storage, or verifies that the broker can do without one.

use std::sync::Arc;

use klamm_config::{NodeConfig, keys};
use klamm_io::Io;
use klamm_metadata::{MetadataImage, ResourceType};
use klamm_remote::{RemoteLogManager, RemoteLogManagerParts, SegmentStorage, StorageSettings, TieringError};
use klamm_replica::ReplicaManager;
use klamm_types::NodeId;

use crate::shared_server::SharedServer;
use crate::start_error::StartError;

/// Creates the client for the node's bucket without contacting it. Returns `None` if the node has no tiered storage.
pub fn open_storage(io: &Io, config: &NodeConfig) -> Result<Option<SegmentStorage>, TieringError> {
    if !config.is_broker() {
        return Ok(None);
    }
    let Some(settings) = StorageSettings::of_node(config)? else {
        return Ok(None);
    };
    if !settings.unused_keys.is_empty() {
        let keys = settings.unused_keys.join(", ");
        tracing::warn!(target: "kafka.server.KafkaConfig", "These tiered storage settings have no effect in Klamm: {keys}");
    }
    SegmentStorage::new(io, settings).map(Some)
}

/// Creates the remote log manager. Without tiered storage, fails if the broker has a replica of a tiered topic, as Kafka does,
/// because consumers would skip the remote records of that topic.
pub(crate) fn connect(
    shared: &SharedServer,
    storage: Option<SegmentStorage>,
    replicas: &Arc<ReplicaManager>,
) -> Result<Option<RemoteLogManager>, StartError> {
    let Some(storage) = storage else {
        let topic = hosted_tiered_topic(&shared.metadata.load().image, shared.config.node_id());
        return topic.map_or(Ok(None), |topic| Err(StartError::RemoteStorageDisabled(topic)));
    };
    let manager = RemoteLogManager::new(RemoteLogManagerParts {
        io: shared.io.clone(),
        storage,
        replicas: replicas.clone(),
        metadata: shared.metadata.clone(),
        channels: shared.broker_channels(CLIENT_ID),
    });
    Ok(Some(manager?))
}

fn hosted_tiered_topic(image: &MetadataImage, broker: NodeId) -> Option<String> {
    let tiered = image.configs.resources.iter().filter(|(resource, values)| {
        let value = values.get(keys::topic::REMOTE_STORAGE_ENABLE.name());
        resource.kind == ResourceType::Topic && value.is_some_and(|value| value.trim().eq_ignore_ascii_case("true"))
    });
    let mut topics = tiered.filter_map(|(resource, _)| image.topics.get_by_name(&resource.name));
    let hosted = topics.find(|topic| {
        topic
            .partitions
            .values()
            .any(|partition| partition.replicas.contains(&broker))
    });
    hosted.map(|topic| topic.name.to_string())
}

const CLIENT_ID: &str = "klamm-remote-log-metadata";
