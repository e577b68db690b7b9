//! Tests when a change of `cordoned.log.dirs` takes effect.

use klamm_client::{Admin, resource_type};
use klamm_types::NodeId;

use super::cluster::with_cluster;
use crate::clients::broker_client;

#[test]
fn a_changed_cordon_is_registered_when_the_response_arrives() {
    with_cluster(|cluster| async move {
        let admin = Admin::new(broker_client(cluster.io(), "n1", 9092));
        for id in 1..=3 {
            for cordon in [Some("*"), None, Some("/log"), Some("")] {
                let started_at = cluster.now();
                let name = id.to_string();
                let altered = admin.alter_config(resource_type::BROKER, &name, "cordoned.log.dirs", cordon);
                altered.await.unwrap();
                let published = cluster.node(id as usize).metadata().load();
                let registration = published.image.cluster.broker(NodeId(id)).unwrap();
                let is_cordoned = !registration.has_uncordoned_directory();
                assert_eq!(
                    is_cordoned,
                    cordon.is_some_and(|paths| !paths.is_empty()),
                    "{id} {cordon:?}"
                );
                assert!((cluster.now() - started_at).as_millis() < 500);
            }
        }
    });
}
