//! Tests of which assignments are sent and when. Most tests supply the responses, without a controller.

use klamm_builders::metadata_records;
use klamm_client::ConnectionConfig;
use klamm_io::sim::{self, Simulation};
use klamm_io::watch;
use klamm_metadata::MetadataDelta;
use klamm_protocol::MetadataRecord;
use klamm_protocol::messages::assign_replicas_to_dirs_response as response;
use klamm_protocol::messages::partition_record::PartitionRecord;
use klamm_quorum::PublishedImage;

use super::*;
use crate::broker_lifecycle::tests::{Shared as Script, quorum_with_leader, serve};
use crate::controller_channel::ControllerChannelConfig;

const LOCAL_NODE: NodeId = NodeId(1);
const DIRECTORY: Uuid = Uuid::from_u64_pair(5, 1);
const OTHER_DIRECTORY: Uuid = Uuid::from_u64_pair(5, 2);
const TOPIC: Uuid = Uuid::from_u64_pair(8, 8);

/// Returns a manager on a node that holds partitions 0 to 2,999 of a topic, but not partition 3,000.
fn manager(simulation: &Simulation) -> AssignmentsManager {
    let mut delta = MetadataDelta::new(MetadataImage::default());
    let topic = metadata_records::topic("orders", TOPIC);
    delta.replay(&topic).unwrap();
    for partition_id in 0..=3_000 {
        let replica = if partition_id == 3_000 { 2 } else { LOCAL_NODE.0 };
        let partition = PartitionRecord {
            partition_id,
            topic_id: TOPIC,
            replicas: vec![replica],
            isr: vec![replica],
            directories: vec![Uuid::UNASSIGNED_DIRECTORY],
            ..PartitionRecord::default()
        };
        delta.replay(&MetadataRecord::Partition(partition)).unwrap();
    }
    let published = PublishedImage {
        image: delta.into_image(),
        ..PublishedImage::default()
    };
    let io = simulation.host("b").io();
    let channel = ControllerChannelConfig {
        name: "directory-assignments",
        listener: "CONTROLLER".to_owned(),
        retry_timeout: Duration::from_secs(60),
        connection: ConnectionConfig::default(),
    };
    let status = watch::Sender::new(quorum_with_leader()).subscribe();
    AssignmentsManager {
        channel: ControllerChannel::new(&io, channel, status),
        io,
        node_id: LOCAL_NODE,
        metadata: MetadataCache::from_image(published),
        ready: BTreeMap::new(),
        suspensions: Vec::new(),
        sent: BTreeMap::new(),
        request: None,
        send_at: None,
        failures: 0,
    }
}

fn assignment(partition: i32, directory: Uuid) -> DirectoryAssignment {
    DirectoryAssignment {
        topic_id: TOPIC,
        partition: PartitionId(partition),
        directory,
    }
}

impl AssignmentsManager {
    /// Returns the delay until the next request.
    fn delay(&self) -> Option<Duration> {
        self.send_at.map(|at| at.since(self.io.clock.monotonic()))
    }
}

fn partition_results(partitions: &[(i32, ErrorCode)]) -> AssignmentResult {
    let partition = |(index, code): &(i32, ErrorCode)| response::PartitionData {
        partition_index: *index,
        error_code: code.0,
        ..Default::default()
    };
    let topic = response::TopicData {
        topic_id: TOPIC,
        partitions: partitions.iter().map(partition).collect(),
        ..Default::default()
    };
    let directory = response::DirectoryData {
        id: DIRECTORY,
        topics: vec![topic],
        ..Default::default()
    };
    Ok(AssignReplicasToDirsResponse {
        directories: vec![directory],
        ..Default::default()
    })
}

fn error_response(code: ErrorCode) -> AssignmentResult {
    Ok(AssignReplicasToDirsResponse {
        error_code: code.0,
        ..Default::default()
    })
}

#[test]
fn assignments_within_the_linger_time_share_one_request() {
    sim::run(1, |simulation| async move {
        let mut manager = manager(&simulation);
        manager.add(vec![assignment(0, DIRECTORY)]);
        assert_eq!(manager.delay(), Some(DELAY));
        time::sleep(Duration::from_millis(40)).await;
        // A newer assignment replaces an older one. Partition 3,000 belongs to another broker.
        let more = [(1, OTHER_DIRECTORY), (2, DIRECTORY), (1, DIRECTORY), (3_000, DIRECTORY)];
        manager.add(
            more.map(|(partition, directory)| assignment(partition, directory))
                .to_vec(),
        );
        assert_eq!(manager.delay(), Some(Duration::from_millis(60)));
        manager.send();
        assert_eq!(manager.sent.len(), 3);
        let directories = by_directory(&manager.sent);
        assert_eq!(
            (directories.len(), directories[0].id, directories[0].topics.len()),
            (1, DIRECTORY, 1)
        );
        assert_eq!(directories[0].topics[0].partitions.len(), 3);
    });
}

#[test]
fn assignments_that_were_not_accepted_are_resent() {
    sim::run(2, |simulation| async move {
        let mut manager = manager(&simulation);
        manager.add((0..4).map(|partition| assignment(partition, DIRECTORY)).collect());
        manager.send();
        // The replica of partition 2 moves while the request is in flight.
        manager.add(vec![assignment(2, OTHER_DIRECTORY)]);
        manager.on_response(partition_results(&[
            (0, ErrorCode::NONE),
            (1, ErrorCode::NOT_LEADER_OR_FOLLOWER),
            (2, ErrorCode::NONE),
        ]));
        let ready: Vec<_> = manager.ready.iter().map(|((_, id), to)| (id.0, *to)).collect();
        assert_eq!(ready, [(1, DIRECTORY), (2, OTHER_DIRECTORY), (3, DIRECTORY)]);
        assert_eq!(manager.delay(), Some(DELAY));
    });
}

#[test]
fn failed_requests_are_retried_with_exponential_backoff() {
    sim::run(3, |simulation| async move {
        let mut manager = manager(&simulation);
        manager.add(vec![assignment(0, DIRECTORY)]);
        for ms in [200, 400, 800, 1_600, 3_200, 6_400, 10_000, 10_000, 10_000] {
            manager.send();
            manager.on_response(error_response(ErrorCode::STALE_BROKER_EPOCH));
            assert_eq!(manager.delay(), Some(Duration::from_millis(ms)));
        }
        manager.send();
        manager.on_response(partition_results(&[(0, ErrorCode::NONE)]));
        assert_eq!((manager.delay(), manager.failures, manager.ready.len()), (None, 0, 0));
    });
}

#[test]
fn many_assignments_are_split_into_several_requests() {
    sim::run(4, |simulation| async move {
        let mut manager = manager(&simulation);
        manager.add((0..3_000).map(|partition| assignment(partition, DIRECTORY)).collect());
        assert_eq!(manager.delay(), Some(Duration::ZERO));
        manager.send();
        assert_eq!((manager.sent.len(), manager.ready.len()), (2_250, 750));
        let codes: Vec<_> = (0..2_250).map(|partition| (partition, ErrorCode::NONE)).collect();
        manager.on_response(partition_results(&codes));
        assert_eq!((manager.ready.len(), manager.delay()), (750, Some(DELAY)));
    });
}

#[test]
fn only_a_klamm_controller_receives_suspensions() {
    for is_kafka in [false, true] {
        sim::run(5, |simulation| async move {
            let host = simulation.host("c");
            let script = Script::default();
            script.lock().is_kafka = is_kafka;
            serve(&host, &script);
            let mut manager = manager(&simulation);
            let alias = DIRECTORY.offline_alias();
            manager.add(vec![assignment(0, DIRECTORY)]);
            manager.replace_suspensions(vec![assignment(0, alias), assignment(1, alias)]);
            manager.send();
            let result = await_response(&mut manager.request).await;
            manager.on_response(result);
            let received = script.lock().assigned_directories.clone();
            assert!(received.contains(&DIRECTORY));
            assert_eq!(received.contains(&alias), !is_kafka);
            // The response confirms no replica, and only the ordinary assignment is retried.
            assert_eq!((manager.ready.len(), manager.suspensions.len()), (1, 0));
        });
    }
}
