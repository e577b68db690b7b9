//! Tests which writes a mirror partition accepts in each state.

use klamm_io::sim;
use klamm_log::AppendOrigin;
use klamm_mirror::batch::abort_marker;
use klamm_mirror::{Cutover, Definition, Entry, Mirror, MirrorId, SourceLocation, TopicEntry, TopicState};
use klamm_protocol::MetadataRecord;
use klamm_protocol::messages::ConfigRecord;
use klamm_records::BatchSpec;
use klamm_replica::{Append, Isolation, MirrorLeader, PartitionError};
use klamm_types::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Timestamp};

use crate::fixture::{TestBroker, WriteNow, build_batch, transactional_spec};

#[test]
fn only_the_copier_writes_until_the_cutover() {
    sim::run(1, |simulation| async move {
        let mut broker = TestBroker::with_topic(&simulation, 1, 1).await;
        let leader = set_state(&mut broker, TopicState::Mirroring).await;
        leader.append(Offset(0), &copied_batch(FIRST)).result().await.unwrap();
        assert_eq!(broker.read("orders", 0, FIRST.0, Isolation::ReadUncommitted), ["a"]);
        let next = copied_batch(FIRST + 1);
        assert!(matches!(
            leader.append(FIRST, &next).result().await,
            Err(PartitionError::MirrorFenced)
        ));
        assert!(matches!(
            leader.partition.delete_records(None).result().await,
            Err(PartitionError::ReadOnlyMirror)
        ));

        let append = Append {
            needs_in_sync_min: true,
            origin: AppendOrigin::Coordinator,
            transaction_version: 0,
        };
        let mirrored = leader.partition.write(&mut marker(7)[..], append);
        assert!(matches!(mirrored, Err(PartitionError::ReadOnlyMirror)));
        assert!(leader.partition.write(&mut marker(8)[..], append).unwrap().is_committed);
        assert_eq!(leader.log().unwrap().end, FIRST + 1);

        let stopping = set_state(&mut broker, TopicState::Stopping(Cutover::Failover)).await;
        assert!(matches!(
            leader.append(FIRST + 1, &next).result().await,
            Err(PartitionError::MirrorFenced)
        ));
        assert_eq!(stopping.open_transactions().unwrap().len(), 1);
        stopping.append(FIRST + 1, &marker(7)).result().await.unwrap();
        assert_eq!(stopping.open_transactions().unwrap(), []);
        broker.restart().await;
        assert!(matches!(
            broker.append("orders", 0, &["b"]),
            Err(PartitionError::ReadOnlyMirror)
        ));

        set_state(&mut broker, TopicState::Stopped(Cutover::Failover)).await;
        assert_eq!(broker.append("orders", 0, &["b"]).unwrap().info.first_offset, FIRST + 2);
    });
}

#[test]
fn a_copy_needs_the_minimum_isr_and_is_readable_before_it_is_committed() {
    sim::run(1, |simulation| async move {
        let mut broker = TestBroker::with_two_replicas(&simulation, 1).await;
        broker.set_config("min.insync.replicas", "2").await;
        let leader = set_state(&mut broker, TopicState::Mirroring).await;
        leader.append(Offset(0), &copied_batch(FIRST)).result().await.unwrap();
        leader.advance_log_start(FIRST).result().await.unwrap();
        assert_eq!(leader.log().unwrap().start, Offset(0));
        for offset in [Offset(0), FIRST] {
            assert_eq!(leader.read_batch(offset).unwrap(), copied_batch(FIRST));
        }
        broker.set_leader(0, 1, &[1]).await;
        let leader = set_state(&mut broker, TopicState::Mirroring).await;
        assert!(matches!(
            leader.check_writable(),
            Err(PartitionError::NotEnoughReplicas { .. })
        ));
    });
}

#[test]
fn a_stopped_topic_ignores_the_barrier_but_no_other_limit() {
    sim::run(1, |simulation| async move {
        let mut broker = TestBroker::with_topic(&simulation, 1, 1).await;
        broker.set_config("max.message.bytes", "0").await;
        assert!(broker.append("orders", 0, &["a"]).is_err());
        set_state(&mut broker, TopicState::Stopped(Cutover::Failover)).await;
        broker.append("orders", 0, &["a"]).unwrap();
        for (limit, is_accepted) in [("1", false), ("0", true)] {
            broker.set_config("max.message.bytes", limit).await;
            assert_eq!(broker.append("orders", 0, &["a"]).is_ok(), is_accepted);
        }
    });
}

async fn set_state(broker: &mut TestBroker, state: TopicState) -> MirrorLeader {
    let partition = broker.partition("orders", 0);
    let mirror = Mirror::new(
        MirrorId(1),
        "m",
        Definition::new(SourceLocation::File("m".to_owned()), "source"),
    );
    let topic = TopicEntry {
        state,
        ..TopicEntry::new(mirror.id, "orders", partition.topic_id(), None, None)
    };
    let entries = mirror.creation_entries().into_iter().chain([Entry::Topic(topic)]);
    let records = entries.map(|entry| ConfigRecord {
        resource_type: 4,
        name: entry.key(),
        value: Some("1".to_owned()),
        ..Default::default()
    });
    broker
        .apply(&records.map(MetadataRecord::Config).collect::<Vec<_>>())
        .await;
    MirrorLeader {
        epoch: partition.leader_epoch(),
        partition,
        state,
    }
}

fn copied_batch(base_offset: Offset) -> Vec<u8> {
    build_batch(
        BatchSpec {
            base_offset,
            leader_epoch: LeaderEpoch(0),
            ..transactional_spec(7, 0)
        },
        &["a"],
    )
}

fn marker(producer: i64) -> Vec<u8> {
    abort_marker(
        (FIRST + 1, LeaderEpoch(0)),
        (ProducerId(producer), ProducerEpoch(0)),
        0,
        Timestamp(0),
    )
}

/// This offset does not fit into a segment that starts at 0.
const FIRST: Offset = Offset(5_000_000_000);
