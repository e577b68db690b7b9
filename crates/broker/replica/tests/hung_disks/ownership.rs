//! Tests the events that can occur while a job has a log, or between two jobs that belong together.

use klamm_io::Blocking;
use klamm_types::BrokerEpoch;

use super::*;

#[test]
fn a_replica_survives_a_failure_of_its_source_directory_during_the_swap() {
    let test = async {
        let mut broker = ThreadedBroker::start().await;
        broker.create_topic_in(1, "moved", topic_id(2)).await;
        let partition = broker.manager.partition_by_id(topic_id(2), PartitionId(0)).unwrap();
        append(&partition).unwrap();
        broker.disk.hang(DiskOp::Rename, directory(0).join("moved-0"));
        let destination = directory(0).display().to_string();
        broker
            .manager
            .moves()
            .move_replica(Blocking::IN_TEST, partition.name(), &destination)
            .unwrap();
        broker.apply(&[fixture::directory_record(topic_id(2), 0, 0)]);
        wait_until(|| broker.disk.has_blocked()).await;
        broker.manager.fail_directory(directory_id(1), "injected failure");
        broker.disk.release();
        wait_until(|| partition.directory_id() == directory_id(0)).await;
        assert_eq!(append(&partition).unwrap(), Offset(1));
    };
    klamm_io::block_on(test).unwrap();
}

#[test]
fn a_log_accepts_no_write_while_it_is_being_closed() {
    let test = async {
        let mut broker = ThreadedBroker::start().await;
        broker.create_topic_in(1, "closed", topic_id(2)).await;
        let partition = broker.manager.partition_by_id(topic_id(2), PartitionId(0)).unwrap();
        append(&partition).unwrap();
        broker.disk.hang(DiskOp::SyncDir, directory(1));
        let write = async {
            wait_until(|| !partition.is_leader()).await;
            assert!(matches!(append(&partition), Err(PartitionError::NotLeader)));
            broker.disk.release();
        };
        tokio::join!(broker.manager.close(BrokerEpoch(1)), write);
        assert_eq!(partition.log_end_offset(), Some(Offset(1)));
    };
    klamm_io::block_on(test).unwrap();
}
