//! Tests the readers of a partition while a disk blocks in the middle of a segment swap.

use klamm_builders::batches;
use klamm_records::Batches;
use klamm_types::Timestamp;

use super::*;

const RECORDS: i64 = 60;

/// Fills a partition with distinct keys, and blocks its compaction once the old segments have lost their names.
async fn start_blocked_swap() -> (ThreadedBroker, Arc<Partition>) {
    let mut broker = ThreadedBroker::start_with("log.cleaner.backoff.ms=10\n").await;
    broker.create_topic_in(1, "keys", topic_id(2)).await;
    broker.apply(&[topic_config_record("keys", "internal.segment.bytes", "500")]);
    let partition = broker.manager.partition_by_id(topic_id(2), PartitionId(0)).unwrap();
    for number in 0..RECORDS {
        let mut batch = batches::keyed(broker.io.clock.wall(), &number.to_be_bytes(), b"value");
        partition.write(&mut batch[..], fixture::CLIENT_APPEND).unwrap();
    }
    let first_segment = directory(1).join("keys-0/00000000000000000000.log");
    broker.disk.hang(DiskOp::Rename, first_segment);
    broker.apply(&[
        topic_config_record("keys", "internal.segment.bytes", "100000"),
        topic_config_record("keys", "cleanup.policy", "compact"),
    ]);
    wait_until(|| broker.disk.has_blocked()).await;
    (broker, partition)
}

#[test]
fn every_record_can_be_read_during_a_swap() {
    let test = async {
        let (broker, partition) = start_blocked_swap().await;
        let first_offset_at = |offset, isolation| {
            let region = partition
                .read(ReadRequest::new(Offset(offset), 1, isolation))
                .ok()?
                .region?;
            let bytes = region.read(Path::new("keys-0")).ok()?;
            Some(Batches::new(&bytes).next()?.ok()?.base_offset().0)
        };
        let isolations = [Isolation::ReadUncommitted, Isolation::ReadCommitted, Isolation::Replica];
        let read_all = |isolation| (0..RECORDS).map(|at| first_offset_at(at, isolation)).collect();
        let found: [Vec<_>; 3] = isolations.map(read_all);
        broker.disk.release();
        for offsets in found {
            assert_eq!(offsets, Vec::from_iter((0..RECORDS).map(Some)));
        }
    };
    klamm_io::block_on(test).unwrap();
}

#[test]
fn a_timestamp_can_be_looked_up_during_a_swap() {
    let test = async {
        let (broker, partition) = start_blocked_swap().await;
        let query = OffsetQuery::At(Timestamp(1));
        let lookup = thread::spawn(move || partition.list_offset(query, Isolation::ReadUncommitted, LeaderEpoch::NONE));
        wait_until(|| lookup.is_finished()).await;
        broker.disk.release();
        assert_eq!(lookup.join().unwrap().unwrap().unwrap().offset, Offset::ZERO);
    };
    klamm_io::block_on(test).unwrap();
}

#[test]
fn a_slow_swap_counts_towards_the_health_of_its_disk() {
    let test = async {
        let (broker, _) = start_blocked_swap().await;
        wait_until(|| broker.manager.has_blocked_disk()).await;
        broker.disk.release();
        wait_until(|| !broker.manager.has_blocked_disk()).await;
    };
    klamm_io::block_on(test).unwrap();
}
