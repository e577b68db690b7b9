//! Tests the partition consumer and the group consumer against a simulated broker with one partition.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use klamm_client::{
    Assignor, Client, ClientConfig, ConsumerConfig, Endpoint, EndpointKind, GroupConfig, GroupConsumer, GroupProtocol,
    PartitionConsumer, StartOffset,
};
use klamm_io::{sim, time};
use klamm_protocol::messages::consumer_group_heartbeat_response::{
    Assignment, ConsumerGroupHeartbeatResponse, TopicPartitions,
};
use klamm_protocol::messages::fetch_response::{FetchResponse, FetchableTopicResponse, PartitionData};
use klamm_protocol::messages::{ConsumerGroupHeartbeatRequest, FetchRequest, OffsetFetchResponse};
use klamm_protocol::{ApiKey, Records};
use klamm_records::{BatchBuilder, BatchSpec};
use klamm_types::{ErrorCode, Offset, Timestamp, TopicPartition};

use crate::mock::{HOST, PORT, ReceivedRequest, TOPIC, TOPIC_ID, api_versions, coordinator, metadata};

const END_OFFSET: i64 = 100;
/// Exceeds the heartbeat interval, so a consumer whose heartbeats interrupt its lookups receives no records.
const METADATA_DELAY: Duration = Duration::from_millis(300);
const FETCH_DELAY: Duration = Duration::from_secs(2);

/// Runs `scenario` with a client of the simulated broker. The `AtomicBool` passed to `scenario` controls whether Metadata
/// responses contain the topic.
fn with_broker<F: Future>(scenario: impl FnOnce(Client, Arc<AtomicBool>) -> F) -> F::Output {
    sim::run(1, |simulation| async move {
        let broker = simulation.host(HOST);
        let client = simulation.host("client");
        let is_topic_visible = Arc::new(AtomicBool::new(true));
        let flag = is_topic_visible.clone();
        sim::serve_frames(&broker.io(), PORT, move |frame| {
            let (api, response) = respond(&frame, flag.load(Ordering::Relaxed));
            async move {
                if api == ApiKey::Fetch {
                    time::sleep(FETCH_DELAY).await;
                } else if api == ApiKey::Metadata {
                    time::sleep(METADATA_DELAY).await;
                }
                Some(response)
            }
        });
        let config = ClientConfig::new(vec![Endpoint::new(HOST, PORT)], EndpointKind::Brokers);
        scenario(Client::new(client.io(), config), is_topic_visible).await
    })
}

fn respond(frame: &[u8], is_topic_visible: bool) -> (ApiKey, Vec<u8>) {
    let request = ReceivedRequest::parse(frame);
    let response = match request.api {
        ApiKey::ApiVersions => request.respond(&api_versions(&[
            (ApiKey::FindCoordinator, 6),
            (ApiKey::OffsetFetch, 9),
            (ApiKey::Fetch, 13),
            (ApiKey::ConsumerGroupHeartbeat, 1),
        ])),
        ApiKey::Metadata => request.respond(&metadata(is_topic_visible)),
        ApiKey::FindCoordinator => request.respond(&coordinator()),
        ApiKey::OffsetFetch => request.respond(&OffsetFetchResponse::default()),
        ApiKey::Fetch => request.respond(&fetch(&request.body())),
        ApiKey::ConsumerGroupHeartbeat => request.respond(&heartbeat(&request.body())),
        api => panic!("unexpected {api} request"),
    };
    (request.api, response)
}

/// Handles a heartbeat. Like a real coordinator, the mock sends the assignment only when the member joins.
fn heartbeat(request: &ConsumerGroupHeartbeatRequest) -> ConsumerGroupHeartbeatResponse {
    let assignment = Assignment {
        topic_partitions: vec![TopicPartitions {
            topic_id: TOPIC_ID,
            partitions: vec![0],
            ..Default::default()
        }],
        ..Default::default()
    };
    ConsumerGroupHeartbeatResponse {
        member_epoch: 1,
        heartbeat_interval_ms: 200,
        assignment: (request.member_epoch == 0).then_some(assignment),
        ..Default::default()
    }
}

/// Builds a Fetch response that contains a single record at the requested offset.
fn fetch(request: &FetchRequest) -> FetchResponse {
    let offset = request.topics[0].partitions[0].fetch_offset;
    let mut data = PartitionData::default();
    if offset < END_OFFSET {
        let mut batch = BatchBuilder::new(BatchSpec {
            base_offset: Offset(offset),
            ..BatchSpec::default()
        });
        batch.push(Timestamp(0), None, Some(b"v".as_slice()));
        data.records = Some(Records::Bytes(batch.build().into()));
    } else {
        data.error_code = ErrorCode::OFFSET_OUT_OF_RANGE.0;
    }
    FetchResponse {
        responses: vec![FetchableTopicResponse {
            topic_id: TOPIC_ID,
            partitions: vec![data],
            ..Default::default()
        }],
        ..Default::default()
    }
}

#[test]
fn a_seek_discards_the_response_to_a_fetch_in_flight() {
    let check = |from: i64, to: i64| {
        with_broker(|client, _| async move {
            let partition = TopicPartition::new(TOPIC, 0);
            let config = ConsumerConfig {
                reset: StartOffset::At(0),
                ..ConsumerConfig::default()
            };
            let mut consumer = PartitionConsumer::new(client, config);
            consumer.assign(partition.clone(), StartOffset::At(from));
            assert!(consumer.poll(FETCH_DELAY / 2).await.unwrap().is_empty());
            consumer.assign(partition.clone(), StartOffset::At(to));
            let records = consumer.poll(FETCH_DELAY * 5).await.unwrap();
            let offsets: Vec<i64> = records.iter().map(|record| record.offset).collect();
            assert_eq!(offsets, [to], "seek from {from} to {to}");
            assert_eq!(consumer.position(&partition), Some(to + 1));
        });
    };
    check(50, 10);
    check(10, 50);
    check(10, 10);
    // The stale response is OFFSET_OUT_OF_RANGE, which must not reset the new position.
    check(END_OFFSET + 1, 10);
}

#[test]
fn a_group_member_consumes_an_assigned_topic_once_it_is_in_the_metadata() {
    with_broker(|client, is_topic_visible| async move {
        let config = GroupConfig {
            group: "g".to_owned(),
            protocol: GroupProtocol::Consumer,
            assignor: Assignor::Range,
            server_assignor: None,
            instance_id: None,
            session_timeout: Duration::from_secs(45),
            rebalance_timeout: Duration::from_secs(300),
            heartbeat_interval: Duration::from_secs(1),
            auto_commit: None,
            commit_metadata: String::new(),
            consumer: ConsumerConfig {
                reset: StartOffset::At(0),
                ..ConsumerConfig::default()
            },
        };
        let mut consumer = GroupConsumer::new(&client, config);
        consumer.subscribe(vec![TOPIC.to_owned()]);
        is_topic_visible.store(false, Ordering::Relaxed);
        assert!(consumer.poll(Duration::from_secs(3)).await.unwrap().is_empty());
        is_topic_visible.store(true, Ordering::Relaxed);
        let records = consumer.poll(FETCH_DELAY * 5).await.unwrap();
        assert_eq!(records.first().map(|record| record.offset), Some(0));
    });
}
