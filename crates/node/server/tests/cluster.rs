//! Tests the APIs for topics, nodes, the quorum, log directories and producer IDs.

use std::time::Duration;

use klamm_builders::requests;
use klamm_io::sim::{DiskOp, Fault, FaultKind};
use klamm_protocol::messages::delete_topics_request::DeleteTopicState;
use klamm_protocol::messages::describe_topic_partitions_request::{Cursor, TopicRequest};
use klamm_protocol::messages::metadata_request::MetadataRequestTopic;
use klamm_protocol::messages::update_features_request::FeatureUpdateKey;
use klamm_protocol::messages::*;
use klamm_protocol::{ApiKey, Request, frame};
use klamm_types::{ErrorCode, NodeId, Uuid};

use super::node::{CLIENT_PORT, CLUSTER_ID, CONTROLLER_PORT, with_node};

fn topics_named(names: &[&str]) -> MetadataRequest {
    let topics = names.iter().map(|name| requests::metadata_topic(name));
    MetadataRequest {
        topics: Some(topics.collect()),
        allow_auto_topic_creation: false,
        ..Default::default()
    }
}

#[test]
fn a_node_starts_in_a_few_round_trips() {
    with_node("", |node| async move {
        assert!(node.started_in < Duration::from_millis(200), "{:?}", node.started_in);
        let status = node.lifecycle.status();
        let image = node.metadata.load().image.clone();
        let registered = image.cluster.broker(NodeId(1)).unwrap();
        assert_eq!(Some(registered.epoch), status.epoch);
        node.wait_until(|image| image.cluster.controller(NodeId(1)).is_some())
            .await;
    });
}

#[test]
fn topics_are_created_and_described() {
    with_node("", |node| async move {
        assert_eq!(node.create_topic("t", 3).await, ErrorCode::NONE);
        assert_eq!(node.create_topic("t", 3).await, ErrorCode::TOPIC_ALREADY_EXISTS);
        let metadata = node.send(&topics_named(&["t", "absent", "in valid"])).await;
        assert_eq!(metadata.cluster_id.as_deref(), Some(CLUSTER_ID));
        assert_eq!(metadata.controller_id, 1);
        let broker = &metadata.brokers[0];
        assert_eq!(
            (broker.node_id, broker.host.as_str(), broker.port),
            (1, "node", i32::from(CLIENT_PORT))
        );
        let codes: Vec<ErrorCode> = metadata
            .topics
            .iter()
            .map(|topic| ErrorCode(topic.error_code))
            .collect();
        let expected = [
            ErrorCode::NONE,
            ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
            ErrorCode::INVALID_TOPIC_EXCEPTION,
        ];
        assert_eq!(codes, expected);
        let partitions = &metadata.topics[0].partitions;
        assert_eq!(partitions.len(), 3);
        assert!(
            partitions
                .iter()
                .all(|p| p.leader_id == 1 && p.replica_nodes == [1] && p.offline_replicas.is_empty())
        );

        let by_id = MetadataRequest {
            topics: Some(
                [metadata.topics[0].topic_id, Uuid::from_u64_pair(1, 1)]
                    .map(|topic_id| MetadataRequestTopic {
                        topic_id,
                        name: None,
                        ..Default::default()
                    })
                    .to_vec(),
            ),
            ..Default::default()
        };
        let found = node.send(&by_id).await;
        let mut found: Vec<(Option<&str>, ErrorCode)> = found
            .topics
            .iter()
            .map(|topic| (topic.name.as_deref(), ErrorCode(topic.error_code)))
            .collect();
        found.sort();
        assert_eq!(
            found,
            [(None, ErrorCode::UNKNOWN_TOPIC_ID), (Some("t"), ErrorCode::NONE)]
        );
    });
}

#[test]
fn topics_are_expanded_and_deleted() {
    with_node("", |node| async move {
        assert_eq!(node.create_topic("t", 3).await, ErrorCode::NONE);
        let grow = requests::create_partitions("t", 5, 1000);
        assert_eq!(node.send(&grow).await.results[0].error_code, 0);
        node.wait_until(|image| {
            image
                .topics
                .get_by_name("t")
                .is_some_and(|topic| topic.partitions.len() == 5)
        })
        .await;

        let delete = requests::delete_topic("t", 1000);
        assert_eq!(node.send(&delete).await.responses[0].error_code, 0);
        node.wait_until(|image| image.topics.id("t").is_none()).await;
    });
}

#[test]
fn a_metadata_request_auto_creates_a_topic() {
    with_node("num.partitions=4\n", |node| async move {
        let request = MetadataRequest {
            allow_auto_topic_creation: true,
            ..topics_named(&["wanted"])
        };
        let first = node.send(&request).await;
        assert_eq!(
            ErrorCode(first.topics[0].error_code),
            ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
        );
        node.wait_until(|image| image.topics.id("wanted").is_some()).await;
        let second = node.send(&request).await;
        assert_eq!((second.topics[0].error_code, second.topics[0].partitions.len()), (0, 4));
        node.send(&topics_named(&["unwanted"])).await;
        klamm_io::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(node.metadata.load().image.topics.id("unwanted"), None);
    });
}

#[test]
fn no_topic_is_created_where_the_broker_does_not_allow_it() {
    with_node("auto.create.topics.enable=false\n", |node| async move {
        let request = MetadataRequest {
            allow_auto_topic_creation: true,
            ..topics_named(&["wanted"])
        };
        node.send(&request).await;
        klamm_io::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(node.metadata.load().image.topics.id("wanted"), None);
    });
}

#[test]
fn partitions_are_described_page_by_page() {
    with_node("", |node| async move {
        for (name, partitions) in [("a", 2), ("b", 3), ("c", 1)] {
            assert_eq!(node.create_topic(name, partitions).await, ErrorCode::NONE);
        }
        let mut seen = Vec::new();
        let mut cursor = None;
        loop {
            let request = DescribeTopicPartitionsRequest {
                topics: ["c", "a", "b", "x"]
                    .map(|name| TopicRequest {
                        name: name.to_owned(),
                        ..Default::default()
                    })
                    .to_vec(),
                response_partition_limit: 2,
                cursor,
                ..Default::default()
            };
            let page = node.send(&request).await;
            let partitions = page.topics.iter().flat_map(|topic| {
                let name = topic.name.clone().unwrap();
                topic
                    .partitions
                    .iter()
                    .map(move |p| format!("{name}-{}", p.partition_index))
            });
            seen.push(partitions.collect::<Vec<_>>());
            cursor = page.next_cursor.map(|next| Cursor {
                topic_name: next.topic_name,
                partition_index: next.partition_index,
                ..Default::default()
            });
            if cursor.is_none() {
                assert_eq!(
                    ErrorCode(page.topics.last().unwrap().error_code),
                    ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
                );
                break;
            }
        }
        assert_eq!(
            seen,
            [vec!["a-0", "a-1"], vec!["b-0", "b-1"], vec!["b-2", "c-0"], vec![]]
        );
    });
}

#[test]
fn an_invalid_cursor_is_rejected() {
    with_node("", |node| async move {
        let check = async |cursor: (&str, i32), expected: ErrorCode| {
            let request = DescribeTopicPartitionsRequest {
                topics: vec![TopicRequest {
                    name: "t".to_owned(),
                    ..Default::default()
                }],
                cursor: Some(Cursor {
                    topic_name: cursor.0.to_owned(),
                    partition_index: cursor.1,
                    ..Default::default()
                }),
                ..Default::default()
            };
            let response = node.send(&request).await;
            assert_eq!(ErrorCode(response.topics[0].error_code), expected, "{cursor:?}");
        };
        check(("t", -1), ErrorCode::INVALID_REQUEST).await;
        check(("a", 0), ErrorCode::INVALID_REQUEST).await;
        check(("t", 0), ErrorCode::UNKNOWN_TOPIC_OR_PARTITION).await;
    });
}

#[test]
fn producer_ids_ascend_and_transactional_ids_go_to_their_coordinator() {
    with_node("", |node| async move {
        let connection = node.connect(CLIENT_PORT).await;
        let idempotent = InitProducerIdRequest {
            transactional_id: None,
            ..Default::default()
        };
        let mut last = -1;
        for _ in 0..1500 {
            let response = connection.send(&idempotent).await.unwrap();
            assert_eq!((response.error_code, response.producer_epoch), (0, 0));
            assert!(response.producer_id > last, "{} after {last}", response.producer_id);
            last = response.producer_id;
        }
        assert_eq!(last, 1499, "no ID is skipped between the two blocks");
        for (id, timeout_ms, expected) in [
            ("tx", 1000, ErrorCode::NOT_COORDINATOR),
            ("tx", 0, ErrorCode::INVALID_TRANSACTION_TIMEOUT),
            ("", 1000, ErrorCode::INVALID_REQUEST),
        ] {
            let response = connection
                .send_version(&requests::init_transactions(id, timeout_ms), 4)
                .await
                .unwrap();
            assert_eq!(ErrorCode(response.error_code), expected, "{id:?}");
        }
    });
}

#[test]
fn the_cluster_is_described_by_each_kind_of_node() {
    with_node("", |node| async move {
        node.wait_until(|image| image.cluster.controller(NodeId(1)).is_some())
            .await;
        let describe = |endpoint_type: i8| DescribeClusterRequest {
            include_cluster_authorized_operations: true,
            endpoint_type,
            ..Default::default()
        };
        let from_broker = node.send(&describe(1)).await;
        assert_eq!(
            (
                from_broker.error_code,
                from_broker.controller_id,
                from_broker.brokers[0].port
            ),
            (0, 1, 9092)
        );
        assert_eq!(from_broker.cluster_authorized_operations, 8096);
        assert_eq!(from_broker.cluster_id, CLUSTER_ID);
        let from_controller = node.send_to_controller(&describe(2)).await;
        assert_eq!(
            (
                from_controller.error_code,
                from_controller.controller_id,
                from_controller.brokers[0].port
            ),
            (0, 1, 9093)
        );
        let mismatched = node.send(&describe(2)).await;
        assert_eq!(ErrorCode(mismatched.error_code), ErrorCode::MISMATCHED_ENDPOINT_TYPE);
        let unknown = node.send_to_controller(&describe(9)).await;
        assert_eq!(ErrorCode(unknown.error_code), ErrorCode::UNSUPPORTED_ENDPOINT_TYPE);
    });
}

#[test]
fn the_quorum_is_described_through_the_broker() {
    with_node("", |node| async move {
        let describe = requests::describe_quorum;
        let response = node.send(&describe("__cluster_metadata")).await;
        let partition = &response.topics[0].partitions[0];
        assert_eq!(
            (response.error_code, partition.error_code, partition.leader_id),
            (0, 0, 1)
        );
        assert!(partition.high_watermark > 0);
        assert_eq!(partition.current_voters[0].replica_id, 1);
        assert_eq!(response.nodes[0].listeners[0].port, CONTROLLER_PORT);
        for connection in [node.connect(CLIENT_PORT).await, node.connect(CONTROLLER_PORT).await] {
            for version in 0..=2 {
                let response = connection.send_version(&describe("__cluster_metadata"), version).await;
                let response = response.unwrap();
                let partition = &response.topics[0].partitions[0];
                let voter = &partition.current_voters[0];
                assert_eq!((response.error_code, partition.error_code), (0, 0), "version {version}");
                assert_eq!(voter.last_fetch_timestamp > 0, version >= 1);
                assert_eq!(!voter.replica_directory_id.is_reserved(), version >= 2);
                assert_eq!(response.nodes.len(), usize::from(version >= 2));
            }
        }
        let other = node.send(&describe("other")).await;
        let code = ErrorCode(other.topics[0].partitions[0].error_code);
        assert_eq!(code, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
    });
}

#[test]
fn a_static_quorum_is_upgraded_while_it_runs() {
    with_node("controller.quorum.voters=1@node:9093\n", |node| async move {
        let update = |level: i16, validate_only: bool| UpdateFeaturesRequest {
            feature_updates: vec![FeatureUpdateKey {
                feature: "kraft.version".to_owned(),
                max_version_level: level,
                upgrade_type: 1,
                ..Default::default()
            }],
            validate_only,
            ..Default::default()
        };
        let level = async || {
            let request = ApiVersionsRequest {
                client_software_name: "test".to_owned(),
                client_software_version: "1".to_owned(),
                ..Default::default()
            };
            let versions = node.send(&request).await;
            let mut features = versions.finalized_features.into_iter();
            let found = features.find(|feature| feature.name == "kraft.version");
            found.map_or(0, |feature| feature.max_version_level)
        };
        node.wait_until(|image| image.cluster.controller(NodeId(1)).is_some())
            .await;
        for (target, validate_only, code, expected_level) in [
            (2, false, ErrorCode::INVALID_UPDATE_VERSION, 0),
            (1, true, ErrorCode::NONE, 0),
            (1, false, ErrorCode::NONE, 1),
            (1, false, ErrorCode::NONE, 1),
            (0, false, ErrorCode::INVALID_UPDATE_VERSION, 1),
        ] {
            let response = node.send(&update(target, validate_only)).await;
            let context = format!("to {target}: {:?}", response.error_message);
            assert_eq!(
                (ErrorCode(response.error_code), level().await),
                (code, expected_level),
                "{context}"
            );
        }
        // The controller still accepts changes after the quorum has written control records.
        assert_eq!(node.create_topic("t", 1).await, ErrorCode::NONE);
    });
}

#[test]
fn logs_are_described_by_directory() {
    with_node("", |node| async move {
        assert_eq!(node.create_topic("t", 2).await, ErrorCode::NONE);
        while node.replicas.partitions().len() < 2 {
            klamm_io::time::sleep(Duration::from_millis(1)).await;
        }
        let response = node.send(&DescribeLogDirsRequest::default()).await;
        let check = |requested: Option<Vec<(&str, Vec<i32>)>>, expected: usize| {
            let topics = requested.map(|topics| {
                let topics =
                    topics.into_iter().map(
                        |(topic, partitions)| describe_log_dirs_request::DescribableLogDirTopic {
                            topic: topic.to_owned(),
                            partitions,
                            ..Default::default()
                        },
                    );
                topics.collect()
            });
            let node = &node;
            async move {
                let request = DescribeLogDirsRequest {
                    topics,
                    ..Default::default()
                };
                let response = node.send(&request).await;
                let directory = &response.results[0];
                assert_eq!(
                    (response.error_code, directory.error_code, directory.log_dir.as_str()),
                    (0, 0, "/log")
                );
                let count: usize = directory.topics.iter().map(|topic| topic.partitions.len()).sum();
                assert_eq!(count, expected);
            }
        };
        assert_eq!(response.results.len(), 1);
        check(None, 2).await;
        check(Some(vec![("t", vec![1, 7])]), 1).await;
        check(Some(vec![("absent", vec![0])]), 0).await;
    });
}

#[test]
fn a_hung_directory_is_described_with_a_storage_error() {
    with_node("", |node| async move {
        node.replicas.start_disk_watchdogs(&node.io().tasks);
        node.disk().inject(Fault::once(DiskOp::Write, FaultKind::Hang));
        for expected in [ErrorCode::KAFKA_STORAGE_ERROR, ErrorCode::NONE] {
            klamm_io::time::sleep(Duration::from_secs(7)).await;
            let response = node.send(&DescribeLogDirsRequest::default()).await;
            assert_eq!(ErrorCode(response.results[0].error_code), expected);
            node.disk().clear_faults();
        }
    });
}

#[test]
fn a_controller_rejects_invalid_envelopes() {
    with_node("", |node| async move {
        let check = async |api: ApiKey, address: &[u8], principal: Option<Vec<u8>>, expected: ErrorCode| {
            let mut e = klamm_protocol::Encoder::new();
            let version = *api.valid_versions().end();
            klamm_protocol::header::encode_request_header(&mut e, api, version, 7, None).unwrap();
            let request = EnvelopeRequest {
                request_data: e.into_vec().into(),
                request_principal: principal.map(Into::into),
                client_host_address: address.to_vec().into(),
                ..Default::default()
            };
            let response = node.send_to_controller(&request).await;
            assert_eq!(ErrorCode(response.error_code), expected, "{api}");
        };
        let principal = || {
            let mut e = klamm_protocol::Encoder::new();
            e.i16(0);
            let anonymous = DefaultPrincipalData {
                r#type: "User".to_owned(),
                name: "ANONYMOUS".to_owned(),
                ..Default::default()
            };
            klamm_protocol::Message::encode(&anonymous, &mut e, 0).unwrap();
            Some(e.into_vec())
        };
        let loopback = [127, 0, 0, 1];
        check(
            ApiKey::BrokerHeartbeat,
            &loopback,
            principal(),
            ErrorCode::INVALID_REQUEST,
        )
        .await;
        check(
            ApiKey::CreateTopics,
            &loopback[..3],
            principal(),
            ErrorCode::INVALID_REQUEST,
        )
        .await;
        check(
            ApiKey::CreateTopics,
            &loopback,
            None,
            ErrorCode::PRINCIPAL_DESERIALIZATION_FAILURE,
        )
        .await;
        check(
            ApiKey::CreateTopics,
            &loopback,
            principal(),
            ErrorCode::UNSUPPORTED_VERSION,
        )
        .await;
        assert_eq!(EnvelopeRequest::KEY, ApiKey::Envelope);
    });
}

#[test]
fn a_controller_cannot_unregister_itself_on_either_listener() {
    with_node("", |node| async move {
        node.wait_until(|image| image.cluster.controller(NodeId(1)).is_some())
            .await;
        for (id, expected) in [
            (1, ErrorCode::INVALID_REQUEST),
            (9, ErrorCode::CONTROLLER_ID_NOT_REGISTERED),
        ] {
            let request = UnregisterControllerRequest {
                controller_id: id,
                ..Default::default()
            };
            let responses = [node.send(&request).await, node.send_to_controller(&request).await];
            let codes = responses.map(|response| ErrorCode(response.error_code));
            assert_eq!(codes, [expected; 2], "{id}");
        }
    });
}

#[test]
fn reassignments_are_validated_and_listed() {
    with_node("", |node| async move {
        assert_eq!(node.create_topic("orders", 1).await, ErrorCode::NONE);
        let alter = |replicas: Option<Vec<i32>>| requests::reassign("orders", 0, replicas, 30_000);
        for (replicas, expected) in [
            (Some(vec![1]), ErrorCode::NONE),
            (Some(vec![7]), ErrorCode::INVALID_REPLICA_ASSIGNMENT),
            (None, ErrorCode::NO_REASSIGNMENT_IN_PROGRESS),
        ] {
            let request = alter(replicas);
            for response in [node.send(&request).await, node.send_to_controller(&request).await] {
                assert_eq!(response.error_code, 0, "{response:?}");
                let partition = &response.responses[0].partitions[0];
                assert_eq!(ErrorCode(partition.error_code), expected, "{request:?}: {response:?}");
            }
        }
        let request = ListPartitionReassignmentsRequest::default();
        for listed in [node.send(&request).await, node.send_to_controller(&request).await] {
            assert_eq!((listed.error_code, listed.topics.len()), (0, 0));
        }
    });
}

#[test]
fn a_request_of_the_maximum_size_is_forwarded() {
    const BYTES_MAX: usize = 100_000;
    with_node("socket.request.max.bytes=100000\n", |node| async move {
        let request = |last: usize| DeleteTopicsRequest {
            topics: [30_000, 30_001, 30_002, last]
                .map(|length| DeleteTopicState {
                    name: Some("x".repeat(length)),
                    ..Default::default()
                })
                .into(),
            timeout_ms: 10_000,
            ..Default::default()
        };
        // `others` includes the size prefix, which does not count toward the limit. The request therefore ends up three
        // bytes below the limit, which is too little space for an envelope.
        let others = frame::request(&request(0), 6, 1, Some("klamm")).unwrap().len();
        let deleted = node.send(&request(BYTES_MAX - others)).await;
        let last = deleted.responses.last().unwrap();
        assert_eq!(ErrorCode(last.error_code), ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
    });
}
