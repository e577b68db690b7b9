//! Tests followers that return after compaction has removed tombstones and transaction markers that they never fetched.

use std::collections::BTreeMap;
use std::time::Duration;

use klamm_builders::batches;
use klamm_io::sim::{self, DiskOp, Fault, FaultKind, NetBehavior, SimHost, Simulation};
use klamm_io::{Disk, time};
use klamm_records::{BatchBuilder, BatchSpec, Batches, DecompressionLimits};
use klamm_replica::{Isolation, ReadFrom, ReadRequest};
use klamm_types::Offset;

use crate::cluster::Cluster;
use crate::fixture::{
    COORDINATOR_APPEND, NOW, WriteNow, directory, read_request, reassignment_record, topic_config_record, topic_id,
    transactional_spec,
};

const PROPERTIES: &str = "log.cleaner.backoff.ms=100
log.cleaner.min.cleanable.ratio=0.01
log.cleaner.dedupe.buffer.size=2097152
producer.id.expiration.ms=1000
producer.id.expiration.check.interval.ms=500
replica.fetch.max.bytes=300
";

fn append(cluster: &Cluster, mut batch: Vec<u8>) {
    cluster.partition(1).write(&mut batch[..], COORDINATOR_APPEND).unwrap();
}

fn write(cluster: &Cluster, spec: BatchSpec, records: &[(&str, Option<&str>)]) {
    let mut builder = BatchBuilder::new(spec);
    for (key, value) in records {
        builder.push(NOW, Some(key.as_bytes()), value.map(str::as_bytes));
    }
    append(cluster, builder.build());
}

fn end_transaction(cluster: &Cluster, producer: i64, is_commit: bool) {
    append(cluster, batches::marker(producer, 0, is_commit, NOW));
}

/// Writes another key for long enough that the leader compacts its log several times.
async fn write_filler(cluster: &Cluster, count: u32) {
    for _ in 0..count {
        write(cluster, BatchSpec::default(), &[("filler", Some("x"))]);
        time::sleep(Duration::from_millis(150)).await;
    }
}

/// Returns the keys and values that a `read_committed` consumer of the replica ends up with.
fn table(cluster: &Cluster, node: i32) -> String {
    let mut table = BTreeMap::new();
    let mut request = ReadRequest {
        from: ReadFrom::AnyReplica,
        ..read_request(Offset(0), Isolation::ReadCommitted)
    };
    loop {
        let read = cluster.partition(node).read(request).unwrap();
        let Some(region) = read.region else {
            return table.into_values().collect::<Vec<String>>().join(" ");
        };
        for batch in Batches::new(&region.read(&directory(0)).unwrap()).map(Result::unwrap) {
            request.offset = batch.next_offset();
            let is_aborted = read.aborted.iter().flatten().any(|txn| {
                txn.producer_id == batch.producer_id()
                    && (txn.first_offset..txn.last_offset).contains(&batch.base_offset())
            });
            let mut records = batch.records(&DecompressionLimits::default()).unwrap();
            while let Some(record) = records
                .next_record()
                .unwrap()
                .filter(|_| !batch.is_control() && !is_aborted)
            {
                let key = str::from_utf8(record.key.unwrap()).unwrap();
                match record.value {
                    Some(value) => table.insert(key.to_owned(), format!("{key}={}", str::from_utf8(value).unwrap())),
                    None => table.remove(key),
                };
            }
        }
    }
}

async fn enable_compaction(cluster: &mut Cluster) {
    let settings = [
        ("cleanup.policy", "compact"),
        ("delete.retention.ms", "500"),
        ("internal.segment.bytes", "300"),
    ];
    cluster
        .apply(&settings.map(|(key, value)| topic_config_record("orders", key, value)))
        .await;
}

const EXPECTED: &str = "committed=1 filler=x kept=1 later=1 overwritten=2";

/// Stops broker 2 with three open transactions, and lets the leader remove two of their markers and a tombstone.
async fn miss_tombstone_and_markers(simulation: &Simulation) -> (Cluster, SimHost) {
    let mut cluster = Cluster::new(simulation, 2, PROPERTIES).await;
    enable_compaction(&mut cluster).await;
    let plain = [("deleted", Some("1")), ("kept", Some("1")), ("overwritten", Some("1"))];
    write(&cluster, BatchSpec::default(), &plain);
    write(
        &cluster,
        transactional_spec(7, 0),
        &[("aborted", Some("1")), ("kept", None)],
    );
    write(&cluster, transactional_spec(8, 0), &[("committed", Some("1"))]);
    write(&cluster, transactional_spec(9, 0), &[("abandoned", Some("1"))]);
    write_filler(&cluster, 8).await;
    let host = cluster.kill(2);
    cluster.elect(1, &[1]).await;
    write(
        &cluster,
        BatchSpec::default(),
        &[("deleted", None), ("overwritten", Some("2"))],
    );
    for (producer, is_commit) in [(7, false), (8, true), (9, false)] {
        end_transaction(&cluster, producer, is_commit);
    }
    write_filler(&cluster, 30).await;
    // On a replica that missed the abort marker, this commit also covers the aborted records.
    write(&cluster, transactional_spec(7, 0), &[("later", Some("1"))]);
    end_transaction(&cluster, 7, true);
    assert_eq!(table(&cluster, 1), EXPECTED);
    (cluster, host)
}

/// Elects broker 2 as soon as the leader proposes it for the ISR.
async fn elect_returned_follower(cluster: &mut Cluster) {
    let isr = time::timeout(Duration::from_secs(30), cluster.commit_isr_change(1)).await;
    assert_eq!(isr.ok(), Some(vec![1, 2]));
    cluster.elect(2, &[2]).await;
}

fn is_marked(host: &SimHost) -> bool {
    host.disk
        .exists(&directory(0).join("orders-0/reconciliation-required"))
        .unwrap_or(true)
}

#[test]
fn a_returning_follower_has_the_leaders_keys_and_transaction_outcomes_when_it_joins_the_isr() {
    sim::run(1, |simulation| async move {
        let (mut cluster, host) = miss_tombstone_and_markers(&simulation).await;
        cluster.restart(2, host).await;
        elect_returned_follower(&mut cluster).await;
        assert_eq!(table(&cluster, 2), EXPECTED);
        let host = cluster.kill(2);
        assert!(!is_marked(&host));
        cluster.restart(2, host).await;
        assert_eq!(table(&cluster, 2), EXPECTED);
    });
}

#[test]
fn a_follower_is_reconciled_while_the_leader_keeps_compacting() {
    sim::run(2, |simulation| async move {
        let (mut cluster, host) = miss_tombstone_and_markers(&simulation).await;
        cluster.restart(2, host).await;
        write_filler(&cluster, 20).await;
        assert!(!is_marked(&cluster.brokers[&2].host));
        assert_eq!(table(&cluster, 2), EXPECTED);
    });
}

#[test]
fn a_full_disk_delays_a_reconciliation_but_keeps_the_directory_online() {
    sim::run(5, |simulation| async move {
        let (mut cluster, host) = miss_tombstone_and_markers(&simulation).await;
        cluster.restart(2, host).await;
        cluster.brokers[&2]
            .host
            .disk
            .inject(Fault::always(DiskOp::Write, FaultKind::NoSpace).on_path(".cleaned"));
        time::sleep(Duration::from_secs(5)).await;
        assert!(is_marked(&cluster.brokers[&2].host));
        cluster.brokers[&2].host.disk.clear_faults();
        elect_returned_follower(&mut cluster).await;
        assert_eq!(table(&cluster, 2), EXPECTED);
    });
}

/// Returns the base offsets of the batches that a follower has removed from its log but kept.
fn kept_batches(host: &SimHost, suffix: &str) -> Vec<i64> {
    let dir = directory(0);
    let mut offsets = Vec::new();
    for entry in host.disk.list(&dir).unwrap() {
        if entry.name.ends_with(suffix) {
            let bytes = host.disk.read(&dir.join(entry.name)).unwrap();
            offsets.extend(Batches::new(&bytes).map(|batch| batch.unwrap().base_offset().0));
        }
    }
    offsets
}

#[test]
fn a_follower_keeps_the_records_of_a_segment_that_the_leader_has_lost_but_no_superseded_ones() {
    for is_segment_lost in [false, true] {
        sim::run(6, |simulation| async move {
            let mut cluster = Cluster::new(&simulation, 2, PROPERTIES).await;
            enable_compaction(&mut cluster).await;
            for key in 0..12 {
                write(&cluster, BatchSpec::default(), &[(&key.to_string(), Some("1"))]);
            }
            write_filler(&cluster, 3).await;
            let follower = cluster.kill(2);
            cluster.elect(1, &[1]).await;
            write_filler(&cluster, 20).await;
            let leader = cluster.kill(1);
            if is_segment_lost {
                leader
                    .disk
                    .remove_file(&directory(0).join(format!("orders-0/{:020}.log", 4)))
                    .unwrap();
            }
            cluster.restart(1, leader).await;
            cluster.elect(1, &[1]).await;
            cluster.restart(2, follower).await;
            time::sleep(Duration::from_secs(10)).await;
            assert_eq!(table(&cluster, 2), table(&cluster, 1));
            let expected: &[i64] = if is_segment_lost { &[4, 5, 6, 7] } else { &[] };
            assert_eq!(kept_batches(&cluster.brokers[&2].host, ".reconciled.log"), expected);
        });
    }
}

#[test]
fn a_follower_of_an_uncompacted_topic_keeps_all_records_that_the_leader_has_lost() {
    sim::run(6, |simulation| async move {
        let mut cluster = Cluster::new(&simulation, 2, PROPERTIES).await;
        cluster.set_config("internal.segment.bytes", "300").await;
        write_filler(&cluster, 12).await;
        let follower = cluster.kill(2);
        cluster.elect(1, &[1]).await;
        write_filler(&cluster, 12).await;
        let leader = cluster.kill(1);
        for offset in [4, 16] {
            let path = directory(0).join(format!("orders-0/{offset:020}.log"));
            leader.disk.remove_file(&path).unwrap();
        }
        cluster.restart(1, leader).await;
        cluster.elect(1, &[1]).await;
        cluster.restart(2, follower).await;
        time::sleep(Duration::from_secs(10)).await;
        let host = &cluster.brokers[&2].host;
        assert_eq!(kept_batches(host, ".committed.log"), [0; 0]);
        let segment = directory(0).join(format!("orders-0/{:020}.log", 4));
        assert_eq!(Batches::new(&host.disk.read(&segment).unwrap()).count(), 4);
        let mark = segment.with_file_name("reconciliation-required");
        assert!(!host.disk.exists(&mark).unwrap());
    });
}

#[test]
fn a_sole_in_sync_leader_repairs_a_segment_from_a_reconciling_follower() {
    sim::run(6, |simulation| async move {
        let mut cluster = Cluster::new(&simulation, 2, &format!("{PROPERTIES}klamm.scrub.interval.ms=1000\n")).await;
        enable_compaction(&mut cluster).await;
        for key in 0..12 {
            write(&cluster, BatchSpec::default(), &[(&key.to_string(), Some("1"))]);
        }
        write_filler(&cluster, 3).await;
        let follower = cluster.kill(2);
        cluster.elect(1, &[1]).await;
        write_filler(&cluster, 20).await;
        let expected = table(&cluster, 1);
        let path = directory(0).join(format!("orders-0/{:020}.log", 4));
        cluster.brokers[&1].host.disk.flip_bits(&path, 65, 1).unwrap();
        time::sleep(Duration::from_secs(5)).await;
        cluster.restart(2, follower).await;
        time::sleep(Duration::from_secs(5)).await;
        assert!(is_marked(&cluster.brokers[&2].host));
        time::sleep(Duration::from_secs(70)).await;
        assert!(!is_marked(&cluster.brokers[&2].host));
        assert_eq!([1, 2].map(|node| table(&cluster, node)), [expected.clone(), expected]);
    });
}

#[test]
fn a_slow_comparison_finishes_although_the_leader_compacts_ahead_of_the_fetcher() {
    sim::run(4, |simulation| async move {
        let mut cluster = Cluster::new(&simulation, 2, PROPERTIES).await;
        enable_compaction(&mut cluster).await;
        cluster.set_config("delete.retention.ms", "3600000").await;
        for key in 0..60 {
            write(&cluster, BatchSpec::default(), &[(&key.to_string(), Some("1"))]);
        }
        cluster.wait_for_log_end(2, 60).await;
        let host = cluster.kill(2);
        cluster.elect(1, &[1]).await;
        write_filler(&cluster, 10).await;
        let latency = Duration::from_millis(200);
        simulation.net.set_behavior(NetBehavior {
            latency: latency..=latency,
            ..NetBehavior::default()
        });
        cluster.restart(2, host).await;
        write_filler(&cluster, 40).await;
        assert!(is_marked(&cluster.brokers[&2].host));
        write_filler(&cluster, 200).await;
        assert!(!is_marked(&cluster.brokers[&2].host));
    });
}

#[test]
fn a_reconciliation_survives_a_power_loss_and_a_new_leader_epoch() {
    for operations in (0..400).step_by(9) {
        sim::run(operations, |simulation| async move {
            let (mut cluster, host) = miss_tombstone_and_markers(&simulation).await;
            cluster.restart(2, host).await;
            cluster.brokers[&2].host.disk.inject(Fault::power_off_after(operations));
            time::sleep(Duration::from_secs(1)).await;
            let mut host = cluster.kill(2);
            host.disk.clear_faults();
            host.power_off();
            host.power_on();
            cluster.elect(1, &[1]).await;
            cluster.restart(2, host).await;
            elect_returned_follower(&mut cluster).await;
            assert_eq!(table(&cluster, 2), EXPECTED, "operation {operations}");
        });
    }
}

#[test]
fn a_repair_from_a_differently_compacted_replica_brings_back_no_deleted_or_aborted_record() {
    // The corrupt segment has the tombstone and the marker if only the leader compacts, and their records otherwise.
    for (uncompacted, corrupt_segment, retention_ms) in [(2, 4, "500"), (1, 0, "500"), (2, 4, "0"), (1, 0, "0")] {
        sim::run(3, |simulation| async move {
            let properties = format!("{PROPERTIES}klamm.scrub.interval.ms=1000\n");
            let mut cluster = Cluster::new(&simulation, 2, &properties).await;
            cluster.configure(
                uncompacted,
                &format!("{properties}log.cleaner.min.compaction.lag.ms={}\n", i64::MAX / 2),
            );
            enable_compaction(&mut cluster).await;
            write(
                &cluster,
                BatchSpec::default(),
                &[("deleted", Some("1")), ("kept", Some("1"))],
            );
            write(&cluster, transactional_spec(7, 0), &[("aborted", Some("1"))]);
            write_filler(&cluster, 1).await;
            for index in 0..8 {
                if index == 1 {
                    write(&cluster, BatchSpec::default(), &[("deleted", None)]);
                    end_transaction(&cluster, 7, false);
                    time::sleep(Duration::from_millis(50)).await;
                }
                write(&cluster, BatchSpec::default(), &[(&index.to_string(), Some("1"))]);
                time::sleep(Duration::from_millis(50)).await;
            }
            write_filler(&cluster, 30).await;
            cluster.set_config("delete.retention.ms", retention_ms).await;
            let path = directory(0).join(format!("orders-0/{corrupt_segment:020}.log"));
            cluster.brokers[&2].host.disk.flip_bits(&path, 65, 1).unwrap();
            time::sleep(Duration::from_secs(10)).await;
            assert_eq!(table(&cluster, 2), "0=1 1=1 2=1 3=1 4=1 5=1 6=1 7=1 filler=x kept=1");
        });
    }
}

/// Restarts the leader of a compacted log. With `is_segment_lost`, it lacks the offsets 4 to 7.
async fn restart_leader(simulation: &Simulation, is_segment_lost: bool) -> Cluster {
    let mut cluster = Cluster::new(simulation, 2, &format!("{PROPERTIES}klamm.scrub.interval.ms=1000\n")).await;
    enable_compaction(&mut cluster).await;
    for key in 0..12 {
        write(&cluster, BatchSpec::default(), &[(&key.to_string(), Some("1"))]);
    }
    write_filler(&cluster, 23).await;
    time::sleep(Duration::from_secs(10)).await;
    let leader = cluster.kill(1);
    cluster.elect(-1, &[1]).await;
    if is_segment_lost {
        let path = directory(0).join(format!("orders-0/{:020}.log", 4));
        leader.disk.remove_file(&path).unwrap();
    }
    cluster.restart(1, leader).await;
    cluster.elect(1, &[1, 2]).await;
    time::sleep(Duration::from_secs(5)).await;
    cluster
}

#[test]
fn a_compacted_stray_is_kept_only_if_it_has_batches_in_a_gap_of_a_replica() {
    for is_segment_lost in [false, true] {
        sim::run(6, |simulation| async move {
            let mut cluster = restart_leader(&simulation, is_segment_lost).await;
            let host = cluster.kill(2);
            cluster.apply(&[reassignment_record(topic_id(1), 0, 1, &[1])]).await;
            cluster.restart(2, host).await;
            let broker = &cluster.brokers[&2];
            broker.manager.remove_strays().await;
            let entries = broker.host.disk.list(&directory(0)).unwrap();
            assert!(entries.iter().any(|entry| entry.name.ends_with("-stray")));
            time::sleep(Duration::from_secs(30)).await;
            let bytes: u64 = broker.manager.stray_usage().iter().map(|usage| usage.bytes).sum();
            assert_eq!(bytes > 0, is_segment_lost);
            assert!(bytes < 100_000, "{bytes} bytes include the sparse indexes");
        });
    }
}

#[test]
fn a_repair_sets_aside_the_batches_that_its_source_lacks() {
    sim::run(6, |simulation| async move {
        let cluster = restart_leader(&simulation, true).await;
        let host = &cluster.brokers[&2].host;
        let path = directory(0).join(format!("orders-0/{:020}.log", 4));
        host.disk.flip_bits(&path, 65, 1).unwrap();
        time::sleep(Duration::from_secs(70)).await;
        assert_eq!(table(&cluster, 2), table(&cluster, 1));
        assert_eq!(kept_batches(host, ".reconciled.log"), [5, 6, 7]);
    });
}
