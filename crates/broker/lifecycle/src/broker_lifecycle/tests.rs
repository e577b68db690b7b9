//! Tests of the broker lifecycle against a scripted controller, in simulated time.

mod scripted_controller;

use std::sync::Arc;

use klamm_builders::metadata_records;
use klamm_client::ConnectionConfig;
use klamm_healing::BrokerHealth;
use klamm_io::sim::{self, SimHost, Simulation};
use klamm_metadata::{METADATA_VERSION, MetadataDelta, MetadataImage, MetadataVersion};
use klamm_protocol::MetadataRecord;
use klamm_protocol::messages::PartitionRecord;
use klamm_protocol::messages::register_broker_record::RegisterBrokerRecord;
use klamm_protocol::messages::unregister_broker_record::UnregisterBrokerRecord;
use klamm_protocol::private_tags::FORCE_FENCING_TAG;
use klamm_quorum::{PublishedImage, QuorumStatus};
use klamm_raft::VoterSet;
use klamm_types::{NodeId, Offset};

use self::scripted_controller::{EPOCH, PORT};
use super::*;
use crate::broker_session::BrokerSession;
use crate::controller_channel::ControllerChannelConfig;
use crate::early_failover::EarlyFailover;

pub(crate) use scripted_controller::{Shared, quorum_with_leader, serve};

struct Fixture {
    script: Shared,
    lifecycle: BrokerLifecycle,
    updates: mpsc::Sender<MetadataUpdate>,
    offline: watch::Sender<Vec<Uuid>>,
    /// The quorum status, in which no other controller is elected while the test runs.
    quorum: watch::Sender<QuorumStatus>,
    session: BrokerSession,
    io: Io,
}

impl Fixture {
    /// Starts a broker on host "b" and a controller on host "c". The controller responds with each error code in `codes`
    /// before it accepts the registration.
    fn start(simulation: &Simulation, codes: &[ErrorCode]) -> (Self, Vec<SimHost>) {
        Self::start_with(simulation, codes, config())
    }

    fn start_with(simulation: &Simulation, codes: &[ErrorCode], config: BrokerLifecycleConfig) -> (Self, Vec<SimHost>) {
        let controller = simulation.host("c");
        let broker = simulation.host("b");
        let script: Shared = Arc::default();
        script.lock().registration_codes = codes.iter().copied().collect();
        serve(&controller, &script);
        let io = broker.io();
        let (updates, update_receiver) = mpsc::channel(8);
        let (offline, offline_receiver) = watch::channel(Vec::new());
        let channel_config = ControllerChannelConfig {
            name: "heartbeat",
            listener: "CONTROLLER".to_owned(),
            retry_timeout: Duration::from_secs(2),
            connection: ConnectionConfig::default(),
        };
        let (quorum, status_receiver) = watch::channel(quorum_with_leader());
        let channel = ControllerChannel::new(&io, channel_config, status_receiver);
        let configured = script.clone();
        let cordoned = move || configured.lock().cordoned.clone();
        let recorder = script.clone();
        let resign_leadership = move || recorder.lock().resignations += 1;
        let session = config.session.clone();
        let lifecycle = BrokerLifecycle::start(
            &io,
            config,
            channel,
            update_receiver,
            offline_receiver,
            cordoned,
            resign_leadership,
        );
        let fixture = Self {
            script,
            lifecycle,
            updates,
            offline,
            quorum,
            session,
            io,
        };
        (fixture, vec![controller, broker])
    }

    async fn start_unfenced(simulation: &Simulation) -> (Self, Vec<SimHost>) {
        let (fixture, hosts) = Self::start(simulation, &[]);
        fixture.apply(EPOCH).await;
        assert!(fixture.lifecycle.unfence().await);
        (fixture, hosts)
    }

    /// Publishes an image that contains everything up to `offset`.
    async fn apply(&self, offset: i64) {
        self.publish(MetadataDelta::new(MetadataImage::default()), offset).await;
    }

    async fn publish(&self, delta: MetadataDelta, offset: i64) {
        let published = PublishedImage {
            image: delta.image().clone(),
            last_offset: Offset(offset),
            ..PublishedImage::default()
        };
        let update = MetadataUpdate {
            delta: Arc::new(delta),
            published: Arc::new(published),
        };
        assert!(self.updates.send(update).await.is_ok());
    }

    async fn wait_until_registered(&self) {
        let mut status = self.lifecycle.watch();
        assert!(status.wait_for(|status| status.epoch.is_some()).await.is_ok());
    }

    fn elapsed_since(&self, start: Monotonic) -> Duration {
        self.io.clock.monotonic().since(start)
    }
}

fn config() -> BrokerLifecycleConfig {
    BrokerLifecycleConfig {
        log_mailbox: Default::default(),
        node_id: NodeId(1),
        cluster_id: "cluster".to_owned(),
        incarnation_id: Uuid::from_u64_pair(1, 2),
        listeners: vec![AdvertisedListener {
            name: "PLAINTEXT".to_owned(),
            host: "b".to_owned(),
            port: 9092,
            security_protocol: 0,
        }],
        rack: Some("r".to_owned()),
        directories: vec![Uuid::from_u64_pair(9, 9), Uuid::from_u64_pair(3, 3)],
        previous_epoch: Some(BrokerEpoch(4)),
        heartbeat_interval: Duration::from_secs(2),
        registration_timeout: Duration::from_secs(60),
        directory_failure_timeout: Duration::from_secs(30),
        session: BrokerSession::new(Duration::from_secs(9)),
    }
}

fn latest_metadata_version() -> MetadataRecord {
    MetadataRecord::feature_level(METADATA_VERSION, MetadataVersion::LATEST_PRODUCTION.level())
}

#[test]
fn a_broker_reaches_running_without_waiting_for_the_heartbeat_interval() {
    sim::run(1, |simulation| async move {
        let (fixture, _hosts) = Fixture::start(&simulation, &[]);
        let start = fixture.io.clock.monotonic();
        fixture.wait_until_registered().await;
        let status = fixture.lifecycle.status();
        assert_eq!(
            (status.state, status.epoch),
            (BrokerState::Starting, Some(BrokerEpoch(EPOCH)))
        );
        fixture.apply(EPOCH - 1).await;
        fixture.apply(EPOCH).await;
        assert!(fixture.lifecycle.wait_until_caught_up().await);
        assert!(fixture.lifecycle.unfence().await);
        assert_eq!(fixture.lifecycle.status().state, BrokerState::Running);
        assert!(
            fixture.elapsed_since(start) < Duration::from_millis(100),
            "startup must not wait for a timer"
        );

        let script = fixture.script.lock();
        let registration = &script.registrations[0];
        assert_eq!(script.registrations.len(), 1);
        assert_eq!(registration.previous_broker_epoch, 4);
        assert_eq!(
            registration.log_dirs,
            [Uuid::from_u64_pair(3, 3), Uuid::from_u64_pair(9, 9)],
            "ascending"
        );
        let features: Vec<&str> = registration.features.iter().map(|f| f.name.as_str()).collect();
        assert!(features.contains(&"metadata.version") && features.contains(&"kraft.version"));
        assert_eq!(registration.rack.as_deref(), Some("r"));
        let wants_fence: Vec<bool> = script.heartbeats.iter().map(|request| request.want_fence).collect();
        assert!(
            wants_fence.first() == Some(&true) && wants_fence.last() == Some(&false),
            "{wants_fence:?}"
        );
    });
}

#[test]
fn heartbeats_are_sent_at_the_configured_interval() {
    sim::run(2, |simulation| async move {
        let (fixture, _hosts) = Fixture::start_unfenced(&simulation).await;
        let before = fixture.script.lock().heartbeats.len();
        time::sleep(Duration::from_secs(21)).await;
        let after = fixture.script.lock().heartbeats.len();
        assert!((9..=11).contains(&(after - before)), "{}", after - before);
    });
}

#[test]
fn writes_without_acks_all_shorten_the_heartbeat_interval() {
    sim::run(2, |simulation| async move {
        let mut config = config();
        let early_failover = EarlyFailover::new(config.session.timeout(), &quorum_with_leader());
        config.session = config.session.with_early_failover(early_failover.clone());
        let (fixture, _hosts) = Fixture::start_with(&simulation, &[], config);
        fixture.apply(EPOCH).await;
        assert!(fixture.lifecycle.unfence().await);
        for expected in [4..=6, 35..=42] {
            let before = fixture.script.lock().heartbeats.len();
            time::sleep(Duration::from_secs(10)).await;
            let count = fixture.script.lock().heartbeats.len() - before;
            assert!(expected.contains(&count), "{count}");
            early_failover.record_write(String::new);
        }
    });
}

#[test]
fn a_rejected_registration_is_retried_after_the_interval() {
    sim::run(3, |simulation| async move {
        let rejections = [ErrorCode::DUPLICATE_BROKER_REGISTRATION, ErrorCode::NOT_CONTROLLER];
        let (fixture, _hosts) = Fixture::start(&simulation, &rejections);
        let start = fixture.io.clock.monotonic();
        fixture.wait_until_registered().await;
        let elapsed = fixture.elapsed_since(start);
        assert!(elapsed >= Duration::from_secs(2), "one rejection: {elapsed:?}");
        assert!(
            elapsed < Duration::from_secs(3),
            "NOT_CONTROLLER is retried immediately: {elapsed:?}"
        );
        assert_eq!(fixture.script.lock().registrations.len(), 3);
    });
}

#[test]
fn a_registration_timeout_stops_the_node() {
    sim::run(4, |simulation| async move {
        let (fixture, mut hosts) = Fixture::start(&simulation, &[]);
        hosts[0].power_off();
        let fatal = fixture.io.tasks.fatal().await;
        assert_eq!(fatal.kind, TaskKind::BrokerLifecycle);
        assert!(fatal.reason.contains("unable to register"), "{}", fatal.reason);
    });
}

#[test]
fn a_registration_without_directories_is_resent() {
    sim::run(8, |simulation| async move {
        let (fixture, _hosts) = Fixture::start_unfenced(&simulation).await;
        let records = [
            latest_metadata_version(),
            MetadataRecord::RegisterBroker(RegisterBrokerRecord {
                broker_id: 1,
                ..RegisterBrokerRecord::default()
            }),
        ];
        let mut delta = MetadataDelta::new(MetadataImage::default());
        records.iter().for_each(|record| delta.replay(record).unwrap());
        fixture.publish(delta, EPOCH + 2).await;
        time::sleep(Duration::from_millis(100)).await;
        assert_eq!(fixture.script.lock().registrations.len(), 2);
        let status = fixture.lifecycle.status();
        assert_eq!(status.state, BrokerState::Running, "the state must not change");
        time::sleep(Duration::from_secs(5)).await;
        assert_eq!(fixture.script.lock().registrations.len(), 2, "no further registration");
    });
}

/// Returns the delta that registers or unregisters this broker.
fn registration(is_registered: bool) -> MetadataDelta {
    let registered = MetadataRecord::RegisterBroker(RegisterBrokerRecord {
        broker_id: 1,
        broker_epoch: EPOCH,
        ..RegisterBrokerRecord::default()
    });
    let mut delta = MetadataDelta::new(MetadataImage::default());
    delta.replay(&registered).unwrap();
    if is_registered {
        return delta;
    }
    let mut delta = MetadataDelta::new(delta.into_image());
    let unregistered = UnregisterBrokerRecord {
        broker_id: 1,
        broker_epoch: EPOCH,
        ..UnregisterBrokerRecord::default()
    };
    delta.replay(&MetadataRecord::UnregisterBroker(unregistered)).unwrap();
    delta
}

#[test]
fn a_broker_that_is_unregistered_while_it_runs_registers_again() {
    sim::run(11, |simulation| async move {
        let (fixture, _hosts) = Fixture::start(&simulation, &[]);
        fixture.wait_until_registered().await;
        // Publish the unregistration of an earlier incarnation of the broker, which is still in the metadata log.
        fixture.publish(registration(false), EPOCH - 1).await;
        fixture.publish(registration(true), EPOCH).await;
        assert!(fixture.lifecycle.unfence().await);
        assert_eq!(fixture.script.lock().registrations.len(), 1);
        fixture.publish(registration(false), EPOCH + 1).await;
        time::sleep(Duration::from_millis(100)).await;
        assert_eq!(fixture.script.lock().registrations.len(), 2);
        assert_eq!(fixture.lifecycle.status().state, BrokerState::Running);
        let wants_fence = fixture
            .script
            .lock()
            .heartbeats
            .last()
            .map(|request| request.want_fence);
        assert_eq!(wants_fence, Some(false), "the broker must stay unfenced");
    });
}

#[test]
fn unregistering_completes_a_pending_controlled_shutdown() {
    sim::run(12, |simulation| async move {
        let (fixture, _hosts) = Fixture::start(&simulation, &[]);
        fixture.wait_until_registered().await;
        fixture.publish(registration(true), EPOCH).await;
        assert!(fixture.lifecycle.unfence().await);
        fixture.script.lock().leads_partitions = true;
        let waited = time::timeout(Duration::from_secs(3), fixture.lifecycle.controlled_shutdown()).await;
        assert!(waited.is_err(), "the broker still leads partitions");
        fixture.publish(registration(false), EPOCH + 1).await;
        fixture.lifecycle.controlled_shutdown().await;
        assert_eq!(fixture.script.lock().registrations.len(), 1);
    });
}

#[test]
fn failed_directories_are_reported_immediately() {
    sim::run(5, |simulation| async move {
        let (fixture, _hosts) = Fixture::start_unfenced(&simulation).await;
        let failed = Uuid::from_u64_pair(3, 3);
        fixture.offline.send_replace(vec![failed]);
        time::sleep(Duration::from_millis(100)).await;
        let reported = fixture
            .script
            .lock()
            .heartbeats
            .last()
            .map(|request| request.offline_log_dirs.clone());
        assert_eq!(reported, Some(vec![failed]));
    });
}

#[test]
fn heartbeats_report_the_currently_cordoned_directories() {
    sim::run(9, |simulation| async move {
        let (fixture, _hosts) = Fixture::start_unfenced(&simulation).await;
        let mut delta = MetadataDelta::new(MetadataImage::default());
        delta.replay(&latest_metadata_version()).unwrap();
        fixture.publish(delta, EPOCH + 1).await;
        for cordoned in [vec![], vec![Uuid::from_u64_pair(3, 3)]] {
            fixture.script.lock().cordoned.clone_from(&cordoned);
            time::sleep(Duration::from_secs(3)).await;
            let script = fixture.script.lock();
            let reported = script
                .heartbeats
                .last()
                .and_then(|request| request.cordoned_log_dirs.clone());
            assert_eq!(reported, Some(cordoned));
        }
    });
}

#[test]
fn the_controlled_shutdown_of_another_broker_triggers_a_heartbeat() {
    sim::run(10, |simulation| async move {
        let (fixture, _hosts) = Fixture::start_unfenced(&simulation).await;
        let mut delta = MetadataDelta::new(MetadataImage::default());
        let leaving = RegisterBrokerRecord {
            broker_id: 2,
            in_controlled_shutdown: true,
            fenced: false,
            ..RegisterBrokerRecord::default()
        };
        delta.replay(&MetadataRecord::RegisterBroker(leaving)).unwrap();
        fixture.publish(delta, EPOCH + 3).await;
        time::sleep(Duration::from_millis(100)).await;
        let reported = fixture
            .script
            .lock()
            .heartbeats
            .last()
            .map(|request| request.current_metadata_offset);
        assert_eq!(reported, Some(EPOCH + 3));
    });
}

#[test]
fn a_directory_failure_that_cannot_be_reported_stops_the_node() {
    sim::run(6, |simulation| async move {
        let (fixture, mut hosts) = Fixture::start_unfenced(&simulation).await;
        hosts[0].power_off();
        fixture.offline.send_replace(vec![Uuid::from_u64_pair(3, 3)]);
        let fatal = fixture.io.tasks.fatal().await;
        assert!(fatal.reason.contains("offline log dir"), "{}", fatal.reason);
    });
}

#[test]
fn a_failed_directory_stops_the_node_without_directory_assignment() {
    for (version, stops) in [(MetadataVersion::V3_6_IV2, true), (MetadataVersion::V3_7_IV2, false)] {
        sim::run(6, |simulation| async move {
            let (fixture, _hosts) = Fixture::start(&simulation, &[]);
            let mut delta = MetadataDelta::new(MetadataImage::default());
            let level = MetadataRecord::feature_level(METADATA_VERSION, version.level());
            delta.replay(&level).unwrap();
            fixture.publish(delta, EPOCH).await;
            assert!(fixture.lifecycle.unfence().await);
            fixture.offline.send_replace(vec![Uuid::from_u64_pair(3, 3)]);
            let fatal = time::timeout(Duration::from_secs(60), fixture.io.tasks.fatal()).await;
            let names_cause = fatal.ok().map(|fatal| fatal.reason.contains("metadata.version"));
            assert_eq!(names_cause, stops.then_some(true), "{version:?}");
        });
    }
}

#[test]
fn controlled_shutdown_waits_until_the_broker_leads_no_partition() {
    sim::run(7, |simulation| async move {
        let (fixture, _hosts) = Fixture::start_unfenced(&simulation).await;
        fixture.script.lock().leads_partitions = true;
        let waited = time::timeout(Duration::from_secs(9), fixture.lifecycle.controlled_shutdown()).await;
        assert!(waited.is_err(), "the broker still leads partitions");
        assert_eq!(fixture.lifecycle.status().state, BrokerState::PendingControlledShutdown);
        fixture.script.lock().leads_partitions = false;
        fixture.lifecycle.controlled_shutdown().await;
        assert_eq!(fixture.lifecycle.status().state, BrokerState::ShuttingDown);
        assert!(!fixture.lifecycle.unfence().await, "a shutdown cannot be undone");
    });
}

#[test]
fn a_broker_with_stale_metadata_requests_to_be_fenced() {
    sim::run(13, |simulation| async move {
        let (fixture, _hosts) = Fixture::start_unfenced(&simulation).await;
        // Without consent to early failover, a full disk gets a session timeout, and a stalled one 30 s.
        for (is_blocked, is_full, seconds, expected) in [
            (true, true, 13, true),
            (false, false, 13, false),
            (true, false, 28, false),
            (true, false, 34, true),
            (false, false, 13, false),
        ] {
            fixture.quorum.send_modify(|status| {
                status.disk_blocked_since = is_blocked.then(|| fixture.io.clock.monotonic());
                status.has_disk_shortage = is_full;
            });
            time::sleep(Duration::from_secs(seconds)).await;
            let mut script = fixture.script.lock();
            let wants_fence = script.heartbeats.last().map(|request| request.want_fence);
            assert_eq!(wants_fence, Some(expected));
            // New leaders may serve requests as soon as the broker has requested fencing.
            assert_eq!(
                fixture
                    .session
                    .follower_silence_threshold(fixture.io.clock.monotonic())
                    .is_some(),
                expected
            );
            // The broker resigns its leaderships each time a response reports that it is fenced.
            assert_eq!(std::mem::take(&mut script.resignations) > 0, expected);
        }
        assert_eq!(fixture.lifecycle.status().state, BrokerState::Running);
    });
}

/// Tests that a broker finds the new controller when its own disk and the old controller's disk are full, so that neither
/// learns that the other voters have elected a new leader.
#[test]
fn a_broker_with_stale_metadata_finds_the_new_controller() {
    sim::run(14, |simulation| async move {
        let (fixture, _hosts) = Fixture::start_unfenced(&simulation).await;
        let host = simulation.host("d");
        let successor = Shared::default();
        serve(&host, &successor);
        let voters = [(9, "c"), (8, "d")].map(|(id, host)| (NodeId(id), host.to_owned(), PORT));
        let voters = Arc::new(VoterSet::from_static_voters("CONTROLLER", voters));
        let now = fixture.io.clock.monotonic();
        fixture.quorum.send_modify(|status| {
            status.is_leader = true;
            status.voters = voters;
            status.disk_blocked_since = Some(now);
        });
        fixture.script.lock().is_frozen = true;
        // The first heartbeat attempt goes to the frozen controller and takes 30 of these 60 seconds.
        time::sleep(Duration::from_secs(60)).await;
        let wants_fence = successor.lock().heartbeats.last().map(|request| request.want_fence);
        assert_eq!(wants_fence, Some(true));
        assert!(fixture.script.lock().resignations > 0);
    });
}

#[test]
fn a_hung_broker_is_fenced_until_it_recovers() {
    sim::run(1, |simulation| async move {
        let (fixture, _hosts) = Fixture::start_unfenced(&simulation).await;
        assert_eq!(fixture.session.longest_timeout(), Duration::from_secs(30));
        for is_hung in [true, false] {
            fixture.session.set_health(BrokerHealth {
                is_hung,
                ..Default::default()
            });
            time::sleep(Duration::from_secs(3)).await;
            let script = fixture.script.lock();
            let heartbeat = script.heartbeats.last().unwrap();
            assert_eq!(heartbeat.want_fence, is_hung);
            assert!(heartbeat.offline_log_dirs.is_empty() && script.resignations > 0);
        }
    });
}

/// Returns the creation of a partition that broker 1 leads.
fn led_partition(isr: Vec<i32>) -> MetadataDelta {
    let topic_id = Uuid::from_u64_pair(5, 5);
    let topic = metadata_records::topic("orders", topic_id);
    let partition = PartitionRecord {
        topic_id,
        partition_id: 0,
        replicas: vec![1, 2],
        isr,
        leader: 1,
        leader_epoch: 0,
        partition_epoch: 0,
        directories: vec![Uuid::UNASSIGNED_DIRECTORY; 2],
        ..PartitionRecord::default()
    };
    let mut delta = MetadataDelta::new(MetadataImage::default());
    delta.replay(&topic).unwrap();
    delta.replay(&MetadataRecord::Partition(partition)).unwrap();
    delta
}

#[test]
fn a_hung_broker_keeps_its_session_and_leaves_fencing_to_a_klamm_controller() {
    for (replicas, is_kafka, is_forced) in [(2, false, true), (1, false, false), (2, true, false)] {
        sim::run(1, |simulation| async move {
            let (fixture, _hosts) = Fixture::start(&simulation, &[]);
            fixture.publish(led_partition((1..=replicas).collect()), EPOCH).await;
            assert!(fixture.lifecycle.unfence().await);
            time::sleep(Duration::from_secs(3)).await;
            fixture.script.lock().is_kafka = is_kafka;
            fixture.script.lock().declines_fencing = true;
            fixture.script.lock().heartbeats.clear();
            fixture.session.set_health(BrokerHealth {
                is_hung: true,
                ..Default::default()
            });
            time::sleep(fixture.session.timeout()).await;
            let script = fixture.script.lock();
            assert!(script.heartbeats.len() >= 4);
            assert_eq!(script.resignations, 0);
            for heartbeat in &script.heartbeats {
                let mut fields = heartbeat.unknown_tagged_fields.iter();
                assert_eq!(fields.any(|(tag, _)| *tag == FORCE_FENCING_TAG), is_forced);
                assert_eq!(heartbeat.want_fence, !is_kafka);
            }
        });
    }
}

#[test]
fn a_kafka_controller_fences_a_broker_for_a_full_metadata_disk_but_not_for_a_stalled_one() {
    sim::run(1, |simulation| async move {
        let (fixture, _hosts) = Fixture::start(&simulation, &[]);
        fixture.script.lock().is_kafka = true;
        fixture.apply(EPOCH).await;
        assert!(fixture.lifecycle.unfence().await);
        for is_full in [false, true] {
            fixture.quorum.send_modify(|status| {
                status.disk_blocked_since = Some(fixture.io.clock.monotonic());
                status.has_disk_shortage = is_full;
            });
            time::sleep(Duration::from_secs(13)).await;
            assert_eq!(fixture.script.lock().heartbeats.last().unwrap().want_fence, is_full);
        }
    });
}
