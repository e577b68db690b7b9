//! Detects metadata changes that require a new registration or an immediate heartbeat, like Kafka's
//! `BrokerRegistrationTracker`.
//!
//! Before metadata.version 3.7-IV2 a registration holds no log directories. After an upgrade the broker resends its
//! registration, and the controller then stores them (KIP-858).

use klamm_metadata::{ConfigResource, MetadataDelta};
use klamm_types::NodeId;

/// Returns whether the broker must register again after `delta`, because the metadata version supports log directories and
/// the broker's registration has none.
pub(crate) fn needs_refresh(id: NodeId, delta: &MetadataDelta) -> bool {
    let is_affected = delta.features_changed() || delta.changed_brokers().any(|broker| broker == id);
    let image = delta.image();
    // If the metadata has no registration for the broker, the registration request is still in flight and does not need to
    // be resent.
    let is_incomplete = || {
        let broker = image.cluster.broker(id);
        broker.is_some_and(|broker| broker.directories.is_empty())
    };
    is_affected && image.metadata_version().supports_directory_assignment() && is_incomplete()
}

/// Returns whether `delta` removes the broker's registration, which means that an administrator unregistered it.
pub(crate) fn is_unregistered(id: NodeId, delta: &MetadataDelta) -> bool {
    delta.changed_brokers().any(|broker| broker == id) && delta.image().cluster.broker(id).is_none()
}

/// Returns whether `delta` may change the broker's cordoned directories, which only a heartbeat reports to the controller.
pub(crate) fn may_change_cordoned_directories(id: NodeId, delta: &MetadataDelta) -> bool {
    let broker_resource = ConfigResource::broker(id);
    delta.features_changed() || delta.changed_configs().any(|resource| *resource == broker_resource)
}

/// Returns whether a broker has entered controlled shutdown. The controller lets it stop once the heartbeats of all
/// other brokers show that they have seen its leaderships move.
pub(crate) fn has_entered_controlled_shutdown(delta: &MetadataDelta) -> bool {
    let mut changed = delta
        .changed_brokers()
        .filter_map(|id| delta.image().cluster.broker(id));
    changed.any(|broker| broker.in_controlled_shutdown && !broker.is_fenced)
}

/// Returns whether the controller may have new queries for the logs of leaderless partitions, which only a heartbeat fetches.
pub(crate) fn may_need_logs(delta: &MetadataDelta) -> bool {
    let mut changed = delta.changed_partitions().filter_map(|change| change.after);
    delta.image().topics.counts().offline > 0
        && (delta.changed_brokers().next().is_some() || changed.any(|partition| !partition.has_leader()))
}

#[cfg(test)]
mod tests {
    use klamm_metadata::{METADATA_VERSION, MetadataImage, MetadataVersion};
    use klamm_protocol::MetadataRecord;
    use klamm_protocol::messages::register_broker_record::RegisterBrokerRecord;
    use klamm_types::Uuid;

    use super::*;

    fn version(text: &str) -> MetadataRecord {
        let version = MetadataVersion::from_version_string(text).map(MetadataVersion::level);
        MetadataRecord::feature_level(METADATA_VERSION, version.unwrap())
    }

    fn broker(id: i32, directories: &[Uuid]) -> MetadataRecord {
        MetadataRecord::RegisterBroker(RegisterBrokerRecord {
            broker_id: id,
            log_dirs: directories.to_vec(),
            ..Default::default()
        })
    }

    #[test]
    fn a_registration_without_directories_is_refreshed_once_the_metadata_version_supports_them() {
        let directory = Uuid::from_u64_pair(1, 2);
        let check = |before: &[MetadataRecord], change: &[MetadataRecord], expected: bool| {
            let mut base = MetadataDelta::new(MetadataImage::default());
            before.iter().for_each(|record| base.replay(record).unwrap());
            let mut delta = MetadataDelta::new(base.into_image());
            change.iter().for_each(|record| delta.replay(record).unwrap());
            assert_eq!(needs_refresh(NodeId(1), &delta), expected, "{before:?} {change:?}");
        };
        check(&[version("3.6"), broker(1, &[])], &[version("3.7-IV1")], false);
        check(&[version("3.6"), broker(1, &[])], &[version("3.7-IV2")], true);
        check(&[version("3.6"), broker(1, &[directory])], &[version("3.7-IV2")], false);
        check(&[version("3.6")], &[version("4.0")], false);
        check(&[version("4.0")], &[broker(1, &[])], true);
        check(&[version("4.0"), broker(1, &[])], &[broker(2, &[])], false);
    }
}
