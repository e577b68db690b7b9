//! Waits until this broker's metadata and replicas have caught up with the partitions that a request names.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use klamm_io::time;
use klamm_metadata::PartitionRegistration;
use klamm_quorum::PublishedImage;
use klamm_replica::Leadership;
use klamm_types::{NodeId, PartitionId, Uuid};

use super::resources::Resources;

/// A requested partition: topic name, topic ID and partition index.
pub(crate) type RequestedPartition = (Arc<str>, Uuid, i32);

impl Resources {
    /// Returns whether this broker may not yet lead all the partitions that the metadata assigns to it.
    pub(crate) fn has_unapplied_metadata(&self) -> bool {
        self.replicas.readiness().is_behind(self.metadata.last_offset())
    }

    /// Returns the named partitions whose leader in the metadata is this broker.
    pub(crate) fn led_partitions(&self, requested: &[RequestedPartition]) -> Vec<Leadership> {
        let newest = self.metadata.newest();
        let registered = requested
            .iter()
            .filter_map(|requested| find_registration(&newest, requested));
        let led = registered.filter(|(_, _, registration)| registration.leader == self.replicas.node_id());
        led.map(|(topic, partition, registration)| (topic, partition, registration.leader_epoch))
            .collect()
    }

    /// Waits briefly for unknown partitions to appear in the metadata. Then waits until this broker leads the requested
    /// partitions for which the metadata names it as the leader.
    pub(crate) async fn wait_for_partitions(&self, requested: &[RequestedPartition]) {
        let has_all = || {
            let newest = self.metadata.newest();
            requested
                .iter()
                .all(|requested| find_registration(&newest, requested).is_some())
        };
        // A timeout is not an error, because some of the partitions may not exist at all.
        let _ = time::timeout(LAG_MAX, self.replicas.readiness().wait_until(has_all)).await;
        self.wait_for_leaderships(&self.led_partitions(requested)).await;
    }

    /// Waits until this broker leads the partitions. After a timeout, the client gets a not-leader error.
    pub(crate) async fn wait_for_leaderships(&self, leaderships: &[Leadership]) {
        let readiness = self.replicas.readiness();
        let offset = self.metadata.last_offset();
        let _ = time::timeout(WAIT_MAX, readiness.wait_for_leaderships(leaderships, offset)).await;
    }

    /// Waits briefly until the controller knows that `paths` are the cordoned log directories of this broker. It learns that
    /// from a heartbeat, which follows the change of the configuration.
    pub(crate) async fn wait_for_cordon(&self, node_id: NodeId, paths: &[String]) {
        let directories = self.replicas.directories().iter();
        let cordoned =
            directories.filter(|directory| paths.iter().any(|path| directory.log_dir().path() == Path::new(path)));
        let expected = cordoned.map(|directory| directory.id()).collect();
        let _ = time::timeout(CORDON_WAIT_MAX, self.metadata.wait_for_cordon(node_id, &expected)).await;
    }
}

/// Looks up a partition in the metadata.
fn find_registration<'a>(
    newest: &'a PublishedImage,
    (name, id, index): &RequestedPartition,
) -> Option<(Uuid, PartitionId, &'a PartitionRegistration)> {
    let topics = &newest.image.topics;
    let topic = match *id {
        Uuid::ZERO => topics.get_by_name(name)?,
        id => topics.get(id)?,
    };
    let partition = PartitionId(*index);
    Some((topic.id, partition, topic.partition(partition)?))
}

/// The maximum time to wait for an unknown partition to appear in the metadata. It covers the metadata lag between brokers
/// on a busy machine. A request for a deleted topic also waits this long.
const LAG_MAX: Duration = Duration::from_millis(250);

/// Maximum time to wait for leadership. It is longer than a log takes to open, unless very many logs are opened together.
const WAIT_MAX: Duration = Duration::from_secs(5);
const CORDON_WAIT_MAX: Duration = Duration::from_secs(2);
