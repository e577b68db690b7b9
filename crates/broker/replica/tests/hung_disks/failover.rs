//! Tests which replicas of a hung disk are reported to the controller.

use klamm_healing::{DiskOrders, DiskState};
use klamm_replica::DiskFailover;
use klamm_types::NodeId;

use super::*;

#[test]
fn only_the_replicated_partitions_of_a_hung_disk_are_suspended_until_it_returns() {
    let test = async {
        let broker = ThreadedBroker::start().await;
        let replicated = [1, 0].map(|number| broker.partitions_in(number).remove(0));
        let assigned_to = |directory| PartitionChangeRecord {
            replicas: Some(vec![NODE.0, 98]),
            isr: Some(vec![NODE.0, 98]),
            directories: Some(vec![directory, directory_id(7)]),
            ..Default::default()
        };
        let real = directory_id(1);
        let alias = directory_id(1).offline_alias();
        let before = broker.change(&replicated, &assigned_to(real)).into_image();
        let after = broker.change(&replicated[..1], &assigned_to(alias)).into_image();
        let failover = failover(&broker, &[98, 99]);
        let reports = |image: &MetadataImage, directory| {
            let actions = failover.lock().plan(image);
            let planned = actions.suspensions.into_iter().chain(actions.assignments);
            planned
                .map(|found| (found.partition, found.directory))
                .eq([(replicated[0].name().partition, directory)])
        };
        let appending = broker.start_hung_append().await;
        wait_until(|| reports(&before, alias)).await;
        broker.disk.release();
        appending.join().unwrap();
        failover.lock().set_orders(orders(DiskState::InService, &[]));
        wait_until(|| reports(&after, real)).await;
    };
    klamm_io::block_on(test).unwrap();
}

#[test]
fn a_return_from_the_alias_is_repeated_once_if_no_leader_was_elected() {
    let test = async {
        let mut broker = ThreadedBroker::start().await;
        broker.create_topic_in(1, "returning", topic_id(2)).await;
        let real = directory_id(1);
        for (registered, expected) in [(real.offline_alias(), Some(real)), (real, Some(real)), (real, None)] {
            let change = PartitionChangeRecord {
                partition_id: 0,
                topic_id: topic_id(2),
                leader: -1,
                directories: Some(vec![registered]),
                ..Default::default()
            };
            let reported = broker.apply(&[MetadataRecord::PartitionChange(change)]);
            assert_eq!(reported.last().map(|assignment| assignment.directory), expected);
        }
    };
    klamm_io::block_on(test).unwrap();
}

#[test]
fn a_replica_is_not_suspended_if_an_unclean_election_could_follow() {
    let test = async {
        let broker = ThreadedBroker::start().await;
        let hung = broker.partitions_in(1);
        let failover = failover(&broker, &[98, 99]);
        let appending = broker.start_hung_append().await;
        let online = directory_id(7);
        for (allows_unclean, leader, in_sync, peer_directory, expected) in [
            ("false", NODE.0, 2, online, 1),
            ("false", NODE.0, 2, online.offline_alias(), 0),
            // Broker 99 is not registered.
            ("false", NODE.0, 3, online.offline_alias(), 0),
            ("false", 98, 3, online, 1),
            ("true", NODE.0, 3, online, 1),
            ("true", NODE.0, 2, online, 0),
            ("true", 98, 3, online, 0),
        ] {
            let replicas = [NODE.0, 98, 99];
            let change = PartitionChangeRecord {
                leader,
                replicas: Some(replicas.to_vec()),
                isr: Some(replicas.into_iter().take(in_sync).collect()),
                directories: Some(vec![directory_id(1), peer_directory, directory_id(8)]),
                ..Default::default()
            };
            let config = topic_config_record("orders", "unclean.leader.election.enable", allows_unclean);
            let mut delta = broker.change(&hung[..1], &change);
            delta.replay(&config).unwrap();
            let planned = failover.lock().plan(delta.image()).suspensions;
            assert_eq!(planned.len(), expected, "{allows_unclean} {change:?}");
            let repeated = failover.lock().plan(delta.image());
            assert_eq!(
                (repeated.checked_count, repeated.suspensions.len()),
                (expected, expected)
            );
        }
        broker.disk.release();
        appending.join().unwrap();
    };
    klamm_io::block_on(test).unwrap();
}

#[test]
fn a_replica_is_suspended_only_if_half_of_its_isr_is_on_healthy_brokers() {
    let test = async {
        let broker = ThreadedBroker::start().await;
        let hung = broker.partitions_in(1);
        let appending = broker.start_hung_append().await;
        wait_until(|| broker.manager.longest_disk_hang() > Duration::from_millis(100)).await;
        let cases: [(&[i32], usize, usize); 5] = [
            (&[], 2, 0),
            (&[], 3, 0),
            (&[98], 2, 1),
            (&[98], 3, 0),
            (&[98, 99], 3, 1),
        ];
        for (healthy_peers, in_sync, expected) in cases {
            let replicas = [NODE.0, 98, 99];
            let change = PartitionChangeRecord {
                replicas: Some(replicas.to_vec()),
                isr: Some(replicas.into_iter().take(in_sync).collect()),
                directories: Some(vec![directory_id(1), directory_id(7), directory_id(8)]),
                ..Default::default()
            };
            let (actions, errors) = count_logged_errors(|| {
                let mut failover = failover(&broker, healthy_peers).into_inner();
                let delta = broker.change(&hung[..1], &change);
                failover.plan(delta.image());
                failover.plan(delta.image())
            });
            assert_eq!(errors, expected, "only a failover is announced, and only once");
            assert_eq!(actions.suspensions.len(), expected, "{healthy_peers:?} {in_sync}");
            assert!(!actions.result.needs_fencing);
        }
        broker.disk.release();
        appending.join().unwrap();
    };
    klamm_io::block_on(test).unwrap();
}

#[test]
fn a_follower_keeps_a_configured_lag_time_and_returns_early_only_to_a_small_isr() {
    let test = async {
        let broker = ThreadedBroker::start().await;
        let hung = broker.partitions_in(1);
        let failover = failover(&broker, &[98, 99]);
        failover.lock().set_orders(DiskOrders {
            suspends_followers: false,
            ..orders(DiskState::Suspended, &[98, 99])
        });
        let plan = |isr: &[i32], directory: Uuid| {
            let change = PartitionChangeRecord {
                leader: 98,
                replicas: Some(vec![NODE.0, 98, 99]),
                isr: Some(isr.to_vec()),
                directories: Some(vec![directory, directory_id(7), directory_id(8)]),
                ..Default::default()
            };
            let mut delta = broker.change(&hung[..1], &change);
            delta
                .replay(&topic_config_record("orders", "min.insync.replicas", "2"))
                .unwrap();
            failover.lock().plan(delta.image())
        };
        let appending = broker.start_hung_append().await;
        assert!(plan(&[NODE.0, 98, 99], directory_id(1)).suspensions.is_empty());
        broker.disk.release();
        appending.join().unwrap();
        // The suspension lasts, because the orders do not change.
        let alias = directory_id(1).offline_alias();
        wait_until(|| plan(&[98], alias).assignments.len() == 1).await;
        assert!(plan(&[98, 99], alias).assignments.is_empty());
        assert_eq!(plan(&[98, NODE.0], alias).assignments.len(), 1);
    };
    klamm_io::block_on(test).unwrap();
}

#[test]
fn a_new_partition_that_cannot_be_opened_during_a_hang_is_reported() {
    let test = async {
        let broker = ThreadedBroker::start().await;
        let failover = failover(&broker, &[98, 99]);
        let appending = broker.start_hung_append().await;
        let mut records = fixture::topic_records("new", topic_id(2), 1);
        records.push(MetadataRecord::PartitionChange(PartitionChangeRecord {
            topic_id: topic_id(2),
            partition_id: 0,
            replicas: Some(vec![NODE.0, 98]),
            isr: Some(vec![NODE.0, 98]),
            directories: Some(vec![Uuid::UNASSIGNED_DIRECTORY; 2]),
            ..Default::default()
        }));
        let mut delta = MetadataDelta::new(broker.image.clone());
        records.iter().for_each(|record| delta.replay(record).unwrap());
        assert!(!failover.lock().plan(&broker.image).result.leads_unopened);
        assert!(failover.lock().plan(delta.image()).result.leads_unopened);
        broker.disk.release();
        appending.join().unwrap();
    };
    klamm_io::block_on(test).unwrap();
}

fn count_logged_errors<T>(run: impl FnOnce() -> T) -> (T, usize) {
    let count = Arc::new(AtomicUsize::new(0));
    let counter = count.clone();
    let writer = move || {
        counter.fetch_add(1, Ordering::Relaxed);
        io::sink()
    };
    let subscriber = tracing_subscriber::fmt().with_max_level(tracing::Level::ERROR);
    let result = tracing::subscriber::with_default(subscriber.with_writer(writer).finish(), run);
    (result, count.load(Ordering::Relaxed))
}

fn failover(broker: &ThreadedBroker, healthy_peers: &[i32]) -> Mutex<DiskFailover> {
    let mut failover = broker.manager.disk_failover();
    failover.set_orders(orders(DiskState::Suspended, healthy_peers));
    Mutex::new(failover)
}

fn orders(second_disk: DiskState, healthy_peers: &[i32]) -> DiskOrders {
    DiskOrders {
        disks: vec![DiskState::InService, second_disk],
        healthy_peers: healthy_peers.iter().copied().map(NodeId).collect(),
        suspends_followers: true,
    }
}
