//! Tests replication between brokers: committed records survive the loss of their leader, and uncommitted records are
//! truncated.

use std::sync::Arc;
use std::time::Duration;

use crate::cluster::Cluster;
use crate::fixture::{
    CLIENT_APPEND, NODE, OTHER_NODE, TestBroker, WriteNow, build_batch, create_manager, directory,
    leader_and_isr_record, partition_record, read_request, topic_id, topic_records, transactional_spec,
};
use klamm_client::ClientSecurity;
use klamm_io::metrics::Reading;
use klamm_io::sim::{self, DiskOp, Fault, FaultKind, NetBehavior};
use klamm_io::{Blocking, time};
use klamm_log::{LogError, OffsetCheckpoint};
use klamm_metadata::{MetadataDelta, MetadataImage};
use klamm_protocol::MetadataRecord;
use klamm_protocol::messages::BrokerRegistrationChangeRecord;
use klamm_protocol::messages::register_broker_record::RegisterBrokerRecord;
use klamm_replica::{Isolation, PartitionError, ReadFrom, ReadRequest, Submission};
use klamm_types::{ErrorCode, NodeId, Offset, PartitionId, ProducerEpoch, ProducerId, Sequence, Uuid};

#[test]
fn acknowledged_records_are_on_all_replicas_and_survive_a_leader_failure() {
    sim::run(1, |simulation| async move {
        let mut cluster = Cluster::new(&simulation, 3, "").await;
        let first = cluster.append_and_commit(1, &["a", "b"]).await;
        assert!(
            first < Duration::from_millis(100),
            "the followers took {first:?} to start fetching"
        );
        for node in 1..=3 {
            assert_eq!(cluster.log_values(node), ["a", "b"]);
        }
        let host = cluster.kill(1);
        cluster.elect(2, &[2, 3]).await;
        let after = cluster.append_and_commit(2, &["c"]).await;
        assert!(
            after < Duration::from_millis(100),
            "the new leader's follower took {after:?}"
        );
        cluster.restart(1, host).await;
        cluster.wait_for_log_end(1, 3).await;
        assert_eq!(cluster.commit_isr_change(2).await, [2, 3, 1]);
        cluster.append_and_commit(2, &["d"]).await;
        assert_eq!(cluster.log_values(1), ["a", "b", "c", "d"]);
    });
}

#[test]
fn uncommitted_records_are_replaced_by_those_of_the_new_leader() {
    sim::run(2, |simulation| async move {
        let mut cluster = Cluster::new(&simulation, 3, "").await;
        cluster.append_and_commit(1, &["a"]).await;
        let isolated = cluster.brokers[&1].host.ip;
        let others = [2, 3].map(|node| cluster.brokers[&node].host.ip);
        simulation.net.partition(&[isolated], &others);
        cluster.append(1, &["lost"]).unwrap();
        cluster.append(1, &["lost, too"]).unwrap();
        cluster.elect(3, &[2, 3]).await;
        cluster.append_and_commit(3, &["b"]).await;
        simulation.net.heal();
        cluster.wait_for_log_end(1, 2).await;
        assert_eq!(cluster.log_values(1), ["a", "b"]);
        assert_eq!(cluster.commit_isr_change(3).await, [2, 3, 1]);
    });
}

#[test]
fn a_lagging_replica_leaves_the_isr_and_rejoins() {
    sim::run(3, |simulation| async move {
        let mut cluster = Cluster::new(&simulation, 2, "replica.lag.time.max.ms=2000\n").await;
        cluster.append_and_commit(1, &["a"]).await;
        let [leader, follower] = [1, 2].map(|node| cluster.brokers[&node].host.ip);
        simulation.net.partition(&[leader], &[follower]);
        cluster.append(1, &["b"]).unwrap();
        assert_eq!(cluster.high_watermark(1), Offset(1));
        assert_eq!(cluster.commit_isr_change(1).await, [1]);
        assert_eq!(cluster.high_watermark(1), Offset(2));
        simulation.net.heal();
        assert_eq!(cluster.commit_isr_change(1).await, [1, 2]);
        cluster.append_and_commit(1, &["c"]).await;
        assert_eq!(cluster.log_values(2), ["a", "b", "c"]);
        let changes = ["isrshrinks", "isrexpands"].map(|change| {
            let name = format!("kafka_server_replicamanager_{change}_total");
            let samples = cluster.brokers[&1].host.io().metrics.list();
            samples
                .into_iter()
                .find(|sample| sample.metric.name == name)
                .unwrap()
                .reading
        });
        assert!(
            matches!(changes, [Reading::Counter(1), Reading::Counter(1..)]),
            "{changes:?}"
        );
    });
}

#[test]
fn a_replica_that_crashes_while_joining_the_isr_does_not_block_writes() {
    sim::run(17, |simulation| async move {
        let mut cluster = Cluster::new(&simulation, 2, "").await;
        cluster.append_and_commit(1, &["a"]).await;
        cluster.elect(1, &[1]).await;
        let proposals = cluster.brokers[&1].manager.isr().isr_changes().await;
        let _host = cluster.kill(2);
        // The controller fenced the broker before it handled the ISR change.
        let fenced = BrokerRegistrationChangeRecord {
            broker_id: 2,
            broker_epoch: 2,
            fenced: 1,
            ..BrokerRegistrationChangeRecord::default()
        };
        let leader = cluster.brokers[&1].manager.clone();
        leader
            .isr()
            .handle_isr_response(&proposals[0], Err(ErrorCode::INELIGIBLE_REPLICA));
        let mut samples = cluster.brokers[&1].host.io().metrics.list().into_iter();
        let failures = samples.find(|sample| sample.metric.name.ends_with("_failedisrupdates_total"));
        assert!(matches!(failures.unwrap().reading, Reading::Counter(1)));
        cluster.apply(&[MetadataRecord::BrokerRegistrationChange(fenced)]).await;
        let elapsed = cluster.append_and_commit(1, &["b"]).await;
        assert!(elapsed < Duration::from_secs(1), "the commit took {elapsed:?}");
    });
}

#[test]
fn isr_changes_do_not_stall_followers() {
    sim::run(8, |simulation| async move {
        let latency = Duration::from_millis(20);
        simulation.net.set_behavior(NetBehavior {
            latency: latency..=latency,
            ..NetBehavior::default()
        });
        let mut cluster = Cluster::new(&simulation, 3, "").await;
        cluster.append_and_commit(1, &["a"]).await;
        cluster.append(1, &["b"]).unwrap();
        for round in 0..50 {
            let isr: &[i32] = if round % 2 == 0 { &[1, 2] } else { &[1, 2, 3] };
            cluster.apply(&[leader_and_isr_record(topic_id(1), 0, -2, isr)]).await;
            time::sleep(Duration::from_millis(20)).await;
        }
        assert_eq!(cluster.partition(2).log_end_offset(), Some(Offset(2)));
    });
}

#[test]
fn a_follower_starts_to_fetch_each_of_a_series_of_new_partitions_promptly() {
    sim::run(15, |simulation| async move {
        let latency = Duration::from_millis(1);
        simulation.net.set_behavior(NetBehavior {
            latency: latency..=latency,
            ..NetBehavior::default()
        });
        let mut cluster = Cluster::new(&simulation, 2, "").await;
        cluster.append_and_commit(1, &["a"]).await;
        for number in 1..10 {
            cluster
                .apply(&[partition_record(topic_id(1), number, &[1, 2], 1)])
                .await;
            let replica = |node| {
                cluster.brokers[&node]
                    .manager
                    .partition_by_name("orders", PartitionId(number))
                    .unwrap()
            };
            replica(1)
                .write(&mut build_batch(Default::default(), &["b"])[..], CLIENT_APPEND)
                .unwrap();
            time::sleep(Duration::from_millis(20)).await;
            assert_eq!(replica(2).log_end_offset(), Some(Offset(1)), "partition {number}");
        }
    });
}

#[test]
fn no_partition_is_fetched_twice_once_there_are_more_fetchers() {
    sim::run(13, |simulation| async move {
        let mut cluster = Cluster::new(&simulation, 2, "").await;
        cluster.append_and_commit(1, &["a"]).await;
        cluster.configure(2, "num.replica.fetchers=2\n");
        // A new leader epoch reassigns the partition, here to the other fetcher.
        cluster.elect(1, &[1, 2]).await;
        cluster.append_and_commit(1, &["b"]).await;
        time::sleep(Duration::from_secs(5)).await;
        let samples = cluster.brokers[&2].host.io().metrics.list().into_iter();
        let fetchers: Vec<Reading> = samples
            .filter(|sample| sample.metric.name == "klamm_replica_fetchers")
            .map(|sample| sample.reading)
            .collect();
        assert!(matches!(fetchers[..], [Reading::Gauge(1)]), "{fetchers:?}");
    });
}

#[test]
fn a_replica_whose_disk_has_failed_stays_out_of_sync() {
    sim::run(14, |simulation| async move {
        let mut cluster = Cluster::new(&simulation, 2, "").await;
        cluster.append_and_commit(1, &["a"]).await;
        let failing = cluster.partition(2).directory_id();
        cluster.brokers[&2]
            .manager
            .fail_directory(failing, "injected by a test");
        // Shrink the ISR, as the controller does when it learns of the failure.
        cluster.apply(&[leader_and_isr_record(topic_id(1), 0, -2, &[1])]).await;
        let leader = &cluster.brokers[&1].manager;
        let proposals = time::timeout(Duration::from_secs(60), leader.isr().isr_changes()).await;
        assert!(proposals.is_err(), "{proposals:?}");
        let elapsed = cluster.append_and_commit(1, &["b"]).await;
        assert!(elapsed < Duration::from_secs(1), "the commit took {elapsed:?}");
    });
}

#[test]
fn followers_stop_fetching_from_a_replaced_leader() {
    sim::run(15, |simulation| async move {
        let mut cluster = Cluster::new(&simulation, 3, "").await;
        cluster.append_and_commit(1, &["a"]).await;
        // The old leader does not receive the metadata that elects the new leader.
        let replaced = cluster.brokers.remove(&1).unwrap();
        cluster.elect(2, &[2, 3]).await;
        let period = Duration::from_secs(9);
        time::sleep(period * 2).await;
        let partition = replaced.manager.partition_by_name("orders", PartitionId(0)).unwrap();
        assert!(!partition.is_followed(replaced.host.io().clock.monotonic(), period));
    });
}

#[test]
fn a_follower_resolves_the_leader_address_again_after_an_election() {
    sim::run(9, |simulation| async move {
        let mut cluster = Cluster::new(&simulation, 2, "").await;
        cluster.append_and_commit(1, &["a"]).await;
        let [leader, follower] = [1, 2].map(|node| cluster.brokers[&node].host.ip);
        let unreachable = simulation.host("unreachable").ip;
        simulation.net.power_off(unreachable);
        simulation.net.register_name("broker-1", unreachable);
        simulation.net.reset(leader, follower);
        time::sleep(Duration::from_millis(100)).await;
        simulation.net.register_name("broker-1", leader);
        cluster.elect(1, &[1, 2]).await;
        let elapsed = cluster.append_and_commit(1, &["b"]).await;
        assert!(elapsed < Duration::from_secs(2), "the follower took {elapsed:?}");
    });
}

#[test]
fn a_replica_whose_records_the_leader_has_deleted_starts_over() {
    sim::run(4, |simulation| async move {
        let mut cluster = Cluster::new(&simulation, 2, "").await;
        cluster.append_and_commit(1, &["a", "b"]).await;
        let host = cluster.kill(2);
        cluster.elect(1, &[1]).await;
        cluster.append_and_commit(1, &["c", "d"]).await;
        cluster
            .partition(1)
            .delete_records(Some(Offset(4)))
            .result()
            .await
            .unwrap();
        cluster.append_and_commit(1, &["e"]).await;
        cluster.restart(2, host).await;
        cluster.wait_for_log_end(2, 5).await;
        assert_eq!(cluster.partition(2).log_start_offset(), Some(Offset(4)));
    });
}

#[test]
fn a_replica_starts_over_within_a_batch() {
    sim::run(6, |simulation| async move {
        let mut cluster = Cluster::new(&simulation, 2, "").await;
        cluster.append_and_commit(1, &["a"]).await;
        let host = cluster.kill(2);
        cluster.elect(1, &[1]).await;
        cluster.append_and_commit(1, &["b", "c", "d"]).await;
        cluster
            .partition(1)
            .delete_records(Some(Offset(3)))
            .result()
            .await
            .unwrap();
        cluster.restart(2, host).await;
        cluster.wait_for_log_end(2, 4).await;
        assert_eq!(cluster.partition(2).log_start_offset(), Some(Offset(3)));
        assert_eq!(cluster.commit_isr_change(1).await, [1, 2]);
        cluster.append_and_commit(1, &["e"]).await;
        cluster.wait_for_log_end(2, 5).await;
    });
}

#[test]
fn a_former_leader_follows_one_that_has_deleted_half_a_batch() {
    for committed in [&["a"][..], &[]] {
        sim::run(7, |simulation| async move {
            let mut cluster = Cluster::new(&simulation, 2, "").await;
            let before = i64::try_from(committed.len()).unwrap();
            for value in committed {
                cluster.append_and_commit(1, &[value]).await;
            }
            let [former, leader] = [1, 2].map(|node| cluster.brokers[&node].host.ip);
            simulation.net.partition(&[former], &[leader]);
            cluster.append(1, &["lost", "lost", "lost"]).unwrap();
            cluster.elect(2, &[2]).await;
            cluster.append_and_commit(2, &["b", "c", "d"]).await;
            let start = Offset(before + 2);
            cluster.partition(2).delete_records(Some(start)).result().await.unwrap();
            simulation.net.heal();
            let joined = time::timeout(Duration::from_secs(60), cluster.commit_isr_change(2)).await;
            assert_eq!(joined.unwrap(), [2, 1]);
            assert_eq!(cluster.partition(1).log_start_offset(), Some(start), "{committed:?}");
        });
    }
}

#[test]
fn a_former_leader_learns_the_log_start_offset_without_new_writes() {
    sim::run(16, |simulation| async move {
        let mut cluster = Cluster::new(&simulation, 2, "").await;
        cluster.append_and_commit(1, &["a", "b"]).await;
        let [former, leader] = [1, 2].map(|node| cluster.brokers[&node].host.ip);
        simulation.net.partition(&[former], &[leader]);
        cluster.append(1, &["lost"]).unwrap();
        cluster.elect(2, &[2]).await;
        cluster
            .partition(2)
            .delete_records(Some(Offset(2)))
            .result()
            .await
            .unwrap();
        simulation.net.heal();
        cluster.wait_for_log_end(1, 2).await;
        time::sleep(Duration::from_secs(5)).await;
        assert_eq!(cluster.partition(1).log_start_offset(), Some(Offset(2)));
    });
}

/// Reconnects broker 1, and asserts that it truncates to offset 1 but appends nothing while it cannot write `checkpoint`.
async fn heal_with_failing_checkpoint(simulation: &sim::Simulation, cluster: &Cluster, checkpoint: OffsetCheckpoint) {
    let disk = &cluster.brokers[&1].host.disk;
    disk.inject(Fault::always(DiskOp::Open, FaultKind::OutOfDescriptors).on_path(checkpoint.file_name()));
    simulation.net.heal();
    time::sleep(Duration::from_secs(60)).await;
    assert_eq!(cluster.partition(1).log_end_offset(), Some(Offset(1)));
    disk.clear_faults();
}

#[test]
fn a_truncation_lowers_the_checkpointed_recovery_point() {
    sim::run(10, |simulation| async move {
        let mut cluster = Cluster::new(&simulation, 2, "log.flush.interval.messages=1\n").await;
        cluster.append_and_commit(1, &["a"]).await;
        let [former, leader] = [1, 2].map(|node| cluster.brokers[&node].host.ip);
        simulation.net.partition(&[former], &[leader]);
        cluster.append(1, &["lost", "lost", "lost"]).unwrap();
        // Wait for the next checkpoint.
        time::sleep(Duration::from_secs(61)).await;
        let recovery_point = |cluster: &Cluster| {
            let disk = &cluster.brokers[&1].host.disk;
            let all = OffsetCheckpoint::RecoveryPoint.read(disk, &directory(0)).unwrap();
            all.values().next().copied()
        };
        assert_eq!(recovery_point(&cluster), Some(Offset(4)));
        cluster.elect(2, &[2]).await;
        cluster.append_and_commit(2, &["b"]).await;
        heal_with_failing_checkpoint(&simulation, &cluster, OffsetCheckpoint::RecoveryPoint).await;
        cluster.wait_for_log_end(1, 2).await;
        assert_eq!(recovery_point(&cluster), Some(Offset(1)));
    });
}

/// Tests that a truncation lowers the checkpointed log start offset. Otherwise crash recovery would treat new records below
/// the old log start offset as deleted.
#[test]
fn a_truncation_lowers_the_checkpointed_log_start_offset() {
    sim::run(12, |simulation| async move {
        let mut cluster = Cluster::new(&simulation, 2, "").await;
        cluster.append_and_commit(1, &["a"]).await;
        let [former, leader] = [1, 2].map(|node| cluster.brokers[&node].host.ip);
        simulation.net.partition(&[former], &[leader]);
        cluster.elect(1, &[1]).await;
        cluster.append_and_commit(1, &["lost", "lost", "lost"]).await;
        cluster
            .partition(1)
            .delete_records(Some(Offset(3)))
            .result()
            .await
            .unwrap();
        let checkpointed_start = |cluster: &Cluster| {
            let disk = &cluster.brokers[&1].host.disk;
            let all = OffsetCheckpoint::LogStartOffset.read(disk, &directory(0)).unwrap();
            all.values().next().copied()
        };
        cluster.brokers[&1].manager.checkpoint_log_starts();
        assert_eq!(checkpointed_start(&cluster), Some(Offset(3)));
        // Elect broker 2 in an unclean leader election.
        cluster.elect(2, &[2]).await;
        cluster.append_and_commit(2, &["b"]).await;
        heal_with_failing_checkpoint(&simulation, &cluster, OffsetCheckpoint::LogStartOffset).await;
        cluster.wait_for_log_end(1, 2).await;
        assert_eq!(checkpointed_start(&cluster), Some(Offset(1)));
    });
}

#[test]
fn a_follower_reports_a_log_start_offset_within_a_batch() {
    sim::run(11, |simulation| async move {
        let mut cluster = Cluster::new(&simulation, 2, "").await;
        let host = cluster.kill(2);
        cluster.elect(1, &[1]).await;
        cluster.append_and_commit(1, &["a", "b", "c"]).await;
        cluster
            .partition(1)
            .delete_records(Some(Offset(2)))
            .result()
            .await
            .unwrap();
        cluster.restart(2, host).await;
        cluster.wait_for_log_end(2, 3).await;
        let leader = &cluster.brokers[&1].manager;
        let partition = cluster.partition(1);
        let reached = async {
            while leader.isr().low_watermark(&partition).unwrap() != Offset(2) {
                time::sleep(Duration::from_millis(10)).await;
            }
        };
        time::timeout(Duration::from_secs(10), reached).await.unwrap();
    });
}

#[test]
fn the_low_watermark_advances_when_all_live_replicas_have_deleted_the_records() {
    sim::run(5, |simulation| async move {
        let cluster = Cluster::new(&simulation, 2, "").await;
        cluster.append_and_commit(1, &["a", "b", "c"]).await;
        let leader = &cluster.brokers[&1].manager;
        let partition = cluster.partition(1);
        partition.delete_records(Some(Offset(2))).result().await.unwrap();
        assert_eq!(leader.isr().low_watermark(&partition).unwrap(), Offset(0));
        while leader.isr().low_watermark(&partition).unwrap() != Offset(2) {
            time::sleep(Duration::from_millis(10)).await;
        }
        assert_eq!(cluster.partition(2).log_start_offset(), Some(Offset(2)));
    });
}

#[test]
fn a_transaction_verification_does_not_survive_a_leader_change() {
    for sees_each_election in [true, false] {
        sim::run(24, |simulation| async move {
            let mut broker =
                TestBroker::with_properties(&simulation, 1, "transaction.partition.verification.enable=true\n");
            let mut records = topic_records("orders", topic_id(1), 0);
            records.push(partition_record(topic_id(1), 0, &[NODE.0, OTHER_NODE], NODE.0));
            broker.apply(&records).await;
            let partition = broker.partition("orders", 0);
            let producer = (ProducerId(7), ProducerEpoch(0), Sequence(0));
            let verification = partition.start_verification(producer, false).result().await.unwrap();
            assert!(verification.is_some());
            // Another broker becomes the leader temporarily, and may end the transaction during that time.
            let elections =
                [OTHER_NODE, NODE.0].map(|leader| leader_and_isr_record(topic_id(1), 0, leader, &[NODE.0, OTHER_NODE]));
            if sees_each_election {
                broker.apply(&elections[..1]).await;
                broker.apply(&elections[1..]).await;
            } else {
                broker.apply(&elections).await;
            }
            let mut late = build_batch(transactional_spec(7, 0), &["late"]);
            let late = Submission {
                verification,
                ..Submission::from(late.as_mut_slice())
            };
            let rejected = partition.write(late, CLIENT_APPEND);
            let is_rejected = matches!(rejected, Err(PartitionError::Log(LogError::InvalidTxnState(_))));
            assert!(is_rejected, "{rejected:?}");
        });
    }
}

/// Tests that a broker leads no partition before it has registered. Until then, any leadership in the metadata belongs to
/// the broker's previous incarnation.
#[test]
fn a_broker_leads_nothing_before_it_is_registered() {
    sim::run(31, |simulation| async move {
        let mut broker = TestBroker::with_topic(&simulation, 1, 1).await;
        broker.append("orders", 0, &["a"]).unwrap();
        drop(broker.host.kill());
        let (manager, _) = create_manager(&broker.host, NODE, &[0], None, "");
        let io = broker.host.io();
        let incarnation = Uuid::from_u64_pair(5, 1);
        let threads = Arc::new(io.network_threads("test", 1, io.tasks.child("fetchers")).unwrap());
        manager.start_fetching(&threads, "cluster", incarnation, ClientSecurity::default());
        let snapshot = MetadataDelta::from_snapshot(MetadataImage::default(), broker.image.clone());
        manager.apply_metadata(&snapshot, &broker.image);
        manager.wait_for_disk_work().await;
        assert!(manager.partitions().is_empty());
        let delta = broker.replay(&[MetadataRecord::RegisterBroker(RegisterBrokerRecord {
            broker_id: NODE.0,
            incarnation_id: incarnation,
            broker_epoch: 9,
            fenced: true,
            ..RegisterBrokerRecord::default()
        })]);
        manager.apply_metadata(&delta, &broker.image);
        manager.wait_for_disk_work().await;
        assert!(manager.partition_by_name("orders", PartitionId(0)).unwrap().is_leader());
    });
}

#[test]
fn a_truncation_during_a_read_is_not_treated_as_corruption() {
    sim::run(18, |simulation| async move {
        let mut cluster = Cluster::new(&simulation, 2, "").await;
        cluster.append_and_commit(1, &["a"]).await;
        let [former, leader] = [1, 2].map(|node| cluster.brokers[&node].host.ip);
        simulation.net.partition(&[former], &[leader]);
        cluster.append(1, &["lost"]).unwrap();
        let partition = cluster.partition(1);
        let consumer = consumer_read();
        // Locate the records now, like a fetch that has to read them from disk later.
        let region = partition.read(consumer).unwrap().region.unwrap();
        cluster.elect(2, &[2]).await;
        simulation.net.heal();
        cluster.wait_for_log_end(1, 1).await;
        let _ = cluster.brokers[&1]
            .manager
            .check_region(Blocking::IN_TEST, &partition, &mut region.clone());
        assert_eq!(partition.read(consumer).unwrap().size_bytes(), region.len as usize);
    });
}

/// Returns a consumer's read from offset 0 that any replica may serve.
fn consumer_read() -> ReadRequest {
    ReadRequest {
        from: ReadFrom::AnyReplica,
        ..read_request(Offset(0), Isolation::ReadUncommitted)
    }
}

#[test]
fn a_leader_does_not_redirect_consumers_to_a_follower_that_deleted_the_offset() {
    sim::run(19, |simulation| async move {
        let properties = "log.segment.bytes=1048576\nlog.retention.check.interval.ms=1000\n\
                          log.flush.offset.checkpoint.interval.ms=3600000\n";
        let cluster = Cluster::new(&simulation, 2, properties).await;
        let value = "x".repeat(600_000);
        for _ in 0..3 {
            cluster.append_and_commit(1, &[&value]).await;
        }
        // A segment roll triggers a checkpoint.
        time::sleep(Duration::from_secs(5)).await;
        let is_redirected = || {
            let redirect = cluster.partition(1).redirect(&consumer_read(), &[NodeId(2)]);
            redirect.is_some()
        };
        assert!(is_redirected());
        cluster.configure(2, &format!("{properties}log.retention.bytes=1\n"));
        time::sleep(Duration::from_secs(5)).await;
        assert_eq!(cluster.partition(2).log_start_offset(), Some(Offset(2)));
        assert!(!is_redirected());
    });
}
