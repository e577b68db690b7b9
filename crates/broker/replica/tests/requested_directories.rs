//! Tests AlterReplicaLogDirs requests that choose a log directory for a partition that does not exist yet.

use klamm_io::{Blocking, sim};
use klamm_replica::MoveError;
use klamm_types::TopicPartition;

use crate::fixture::{TestBroker, directory, directory_id, topic_id};

#[test]
fn a_directory_requested_before_the_topic_exists_is_used() {
    sim::run(1, |simulation| async move {
        let mut broker = TestBroker::new(&simulation, 3);
        let name = TopicPartition::new("orders", 0);
        let path = directory(2).display().to_string();
        let moved = broker.manager.moves().move_replica(Blocking::IN_TEST, &name, &path);
        assert!(matches!(moved, Err(MoveError::UnknownPartition)));
        broker.create_topic("orders", topic_id(1), 1).await;
        assert_eq!(broker.partition("orders", 0).directory_id(), directory_id(2));
    });
}
