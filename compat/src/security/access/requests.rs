//! Builds the test client's requests for every API that is subject to authorization. The requests name an existing topic, a
//! missing topic, a group and a transactional ID. No request changes state that a later request depends on.

use anyhow::{Context, Result};
use klamm_builders::requests;
use klamm_protocol::Request;
use klamm_protocol::messages::*;
use klamm_types::Uuid;

use super::administration;
use super::grants::{GROUP, MISSING_TOPIC, TOPIC, TRANSACTIONAL_ID};
use crate::wire::WIRE;

/// Identifiers that the node assigns at run time.
pub(super) struct AssignedIds {
    pub(super) topic_id: Uuid,
}

pub(super) struct EncodedRequest {
    /// The API and the listener that receives the request.
    pub(super) name: String,
    pub(super) api: &'static str,
    pub(super) version: i16,
    pub(super) is_for_controller: bool,
    pub(super) bytes: Vec<u8>,
}

/// The table of supported API versions. Only the versions of the oldest tested release are used, because later versions
/// have no recorded expectation.
const API_VERSIONS: &str = include_str!("../../../../crates/wire/protocol/tests/golden/api-versions.tsv");
/// A node ID that does not exist.
pub(super) const UNKNOWN_NODE_ID: i32 = 99;

/// Collects encoded requests, one for each version of an API.
#[derive(Default)]
pub(super) struct Requests(Vec<Result<EncodedRequest>>);

impl Requests {
    pub(super) fn add_for_broker<R: Request>(&mut self, build: impl Fn(i16) -> R) {
        self.add(false, "", build);
    }

    pub(super) fn add_labeled_for_broker<R: Request>(&mut self, label: &str, build: impl Fn(i16) -> R) {
        self.add(false, &format!(" of {label}"), build);
    }

    pub(super) fn add_for_controller<R: Request>(&mut self, build: impl Fn(i16) -> R) {
        self.add(true, " to the controller", build);
    }

    pub(super) fn add_for_both<R: Request>(&mut self, build: impl Fn(i16) -> R) {
        self.add_for_broker(&build);
        self.add_for_controller(build);
    }

    fn add<R: Request>(&mut self, is_for_controller: bool, suffix: &str, build: impl Fn(i16) -> R) {
        let listener = if is_for_controller { "controller" } else { "broker" };
        let api = R::NAME.trim_end_matches("Request");
        for version in supported_versions(listener, R::KEY as i16).filter(|version| R::KEY.supports(*version)) {
            let bytes = WIRE.encode_request(version, &build(version));
            let encoded = bytes.map(|bytes| EncodedRequest {
                name: format!("{api}{suffix}"),
                api,
                version,
                is_for_controller,
                bytes,
            });
            self.0.push(encoded.with_context(|| format!("{api} {version}")));
        }
    }
}

fn supported_versions(listener: &str, key: i16) -> impl Iterator<Item = i16> {
    let is_match = |line: &&str| line.starts_with(&format!("4.3.1\t{listener}\t{key}\t"));
    let numbers = API_VERSIONS.lines().find(is_match).map(|line| {
        let number = |column| line.split('\t').nth(column).and_then(|text| text.parse().ok());
        number(4).unwrap_or(0)..=number(5).unwrap_or(-1)
    });
    numbers.into_iter().flatten()
}

pub(super) fn all(ids: &AssignedIds) -> Result<Vec<EncodedRequest>> {
    let mut requests = Requests::default();
    produce_and_fetch(&mut requests, ids);
    offsets(&mut requests);
    committed_offsets(&mut requests, ids);
    members(&mut requests);
    groups(&mut requests);
    share_group_state(&mut requests, ids);
    streams_groups(&mut requests);
    transactions(&mut requests);
    transaction_markers_and_queries(&mut requests, ids);
    administration::descriptions(&mut requests);
    administration::configurations(&mut requests);
    administration::cluster_changes(&mut requests);
    administration::topic_changes(&mut requests);
    administration::replica_changes(&mut requests);
    administration::delegation_tokens(&mut requests);
    administration::inter_node_requests(&mut requests);
    requests.0.into_iter().collect()
}

fn produce_and_fetch(requests: &mut Requests, ids: &AssignedIds) {
    requests.add_for_broker(|version| ProduceRequest {
        transactional_id: (version % 2 == 0).then(|| TRANSACTIONAL_ID.to_owned()),
        // The partition does not exist, so nothing is written.
        ..requests::produce((TOPIC, ids.topic_id), 7, Vec::new(), -1, 5_000)
    });
    requests.add_for_broker(|_| FetchRequest {
        max_bytes: 1_000,
        ..requests::fetch((TOPIC, ids.topic_id), 0, 0, 1_000)
    });
    requests.add_labeled_for_broker("a follower", |version| FetchRequest {
        replica_id: if version < 15 { UNKNOWN_NODE_ID } else { -1 },
        replica_state: fetch_request::ReplicaState {
            replica_id: if version < 15 { -1 } else { UNKNOWN_NODE_ID },
            ..Default::default()
        },
        ..requests::fetch((TOPIC, ids.topic_id), 0, 0, 0)
    });
}

fn offsets(requests: &mut Requests) {
    requests.add_for_broker(|_| {
        let mut request = requests::list_offsets(TOPIC, 0, -1);
        request
            .topics
            .extend(requests::list_offsets(MISSING_TOPIC, 0, -1).topics);
        request
    });
    requests.add_for_broker(|_| OffsetForLeaderEpochRequest {
        topics: [TOPIC, MISSING_TOPIC]
            .map(|topic| offset_for_leader_epoch_request::OffsetForLeaderTopic {
                topic: topic.to_owned(),
                partitions: vec![Default::default()],
                ..Default::default()
            })
            .into(),
        ..Default::default()
    });
    requests.add_for_broker(|_| {
        let mut request = requests::delete_records(TOPIC, 0, 0, 5_000);
        request
            .topics
            .extend(requests::delete_records(MISSING_TOPIC, 0, 0, 5_000).topics);
        request
    });
}

fn group() -> String {
    GROUP.to_owned()
}

fn transactional_id() -> String {
    TRANSACTIONAL_ID.to_owned()
}

fn committed_offsets(requests: &mut Requests, ids: &AssignedIds) {
    let topic = |version: i16| (TOPIC, if version < 10 { Uuid::ZERO } else { ids.topic_id });
    requests.add_for_broker(|version| OffsetCommitRequest {
        generation_id_or_member_epoch: 5,
        member_id: "nobody".to_owned(),
        ..requests::commit_offset(GROUP, topic(version), 0, 0)
    });
    requests.add_for_broker(|version| match version {
        ..8 => OffsetFetchRequest {
            group_id: group(),
            topics: Some(vec![offset_fetch_request::OffsetFetchRequestTopic {
                name: TOPIC.to_owned(),
                partition_indexes: vec![0],
                ..Default::default()
            }]),
            ..Default::default()
        },
        8.. => requests::fetch_offset(GROUP, topic(version), 0),
    });
}

fn members(requests: &mut Requests) {
    for (key_type, key) in [(0, GROUP), (1, TRANSACTIONAL_ID)] {
        requests.add_labeled_for_broker(key, |version| FindCoordinatorRequest {
            key: if version < 4 { key.to_owned() } else { String::new() },
            // FindCoordinator version 0 can look up only group coordinators.
            key_type: if version == 0 { 0 } else { key_type },
            coordinator_keys: if version < 4 { Vec::new() } else { vec![key.to_owned()] },
            ..Default::default()
        });
    }
    requests.add_for_broker(|_| JoinGroupRequest {
        group_id: group(),
        // The session timeout is invalid, so no member joins.
        session_timeout_ms: 1,
        protocol_type: "consumer".to_owned(),
        protocols: vec![Default::default()],
        ..Default::default()
    });
    requests.add_for_broker(|_| requests::heartbeat(GROUP, "nobody", 0, None));
    requests.add_for_broker(|_| SyncGroupRequest {
        group_id: group(),
        member_id: "nobody".to_owned(),
        protocol_type: None,
        protocol_name: None,
        ..Default::default()
    });
    requests.add_for_broker(|version| match version {
        ..3 => LeaveGroupRequest {
            group_id: group(),
            member_id: "nobody".to_owned(),
            ..Default::default()
        },
        3.. => requests::leave_group(GROUP, "nobody".to_owned(), None),
    });
}

fn groups(requests: &mut Requests) {
    requests.add_for_broker(|version| DescribeGroupsRequest {
        groups: vec![group()],
        include_authorized_operations: version >= 3,
        ..Default::default()
    });
    requests.add_for_broker(|_| ListGroupsRequest::default());
    requests.add_for_broker(|_| requests::delete_group(GROUP));
    requests.add_for_broker(|_| OffsetDeleteRequest {
        group_id: group(),
        topics: vec![offset_delete_request::OffsetDeleteRequestTopic {
            name: TOPIC.to_owned(),
            partitions: vec![Default::default()],
        }],
    });
    requests.add_for_broker(|_| ConsumerGroupHeartbeatRequest {
        subscribed_topic_names: Some(vec![TOPIC.to_owned()]),
        ..requests::consumer_heartbeat(GROUP, "nobody", 5)
    });
    requests.add_for_broker(|_| ConsumerGroupDescribeRequest {
        group_ids: vec![group()],
        include_authorized_operations: true,
        ..Default::default()
    });
}

/// Adds the share group state requests that brokers send each other. Neither share group state nor its topic exists here.
fn share_group_state(requests: &mut Requests, ids: &AssignedIds) {
    macro_rules! add {
        ($($request:ident { $module:ident::$topic:ident })+) => {$(
            requests.add_for_broker(|_| $request {
                group_id: group(),
                topics: vec![$module::$topic {
                    topic_id: ids.topic_id,
                    partitions: vec![Default::default()],
                    ..Default::default()
                }],
                ..Default::default()
            });
        )+};
    }
    add! {
        InitializeShareGroupStateRequest { initialize_share_group_state_request::InitializeStateData }
        ReadShareGroupStateRequest { read_share_group_state_request::ReadStateData }
        WriteShareGroupStateRequest { write_share_group_state_request::WriteStateData }
        DeleteShareGroupStateRequest { delete_share_group_state_request::DeleteStateData }
        ReadShareGroupStateSummaryRequest { read_share_group_state_summary_request::ReadStateSummaryData }
    }
}

fn streams_groups(requests: &mut Requests) {
    let subtopology = streams_group_heartbeat_request::Subtopology {
        source_topics: vec![TOPIC.to_owned()],
        ..Default::default()
    };
    let topology = streams_group_heartbeat_request::Topology {
        subtopologies: vec![subtopology],
        ..Default::default()
    };
    requests.add_for_broker(|_| StreamsGroupHeartbeatRequest {
        group_id: GROUP.to_owned(),
        member_id: "nobody".to_owned(),
        // The coordinator rejects this member epoch after authorization has succeeded, so the request creates no group.
        member_epoch: 5,
        topology: Some(topology.clone()),
        ..Default::default()
    });
    requests.add_for_broker(|_| StreamsGroupDescribeRequest {
        group_ids: vec![GROUP.to_owned()],
        include_authorized_operations: true,
        ..Default::default()
    });
}

fn transactions(requests: &mut Requests) {
    requests.add_for_broker(|_| InitProducerIdRequest {
        transactional_id: None,
        transaction_timeout_ms: 1_000,
        ..Default::default()
    });
    // The timeout is invalid, so no producer is created.
    requests.add_labeled_for_broker(TRANSACTIONAL_ID, |_| {
        requests::init_transactions(TRANSACTIONAL_ID, i32::MAX)
    });
    requests.add_for_broker(|version| {
        let request = requests::add_partition_to_txn(TRANSACTIONAL_ID, 5, 0, TOPIC, 0);
        match version {
            ..4 => request,
            4.. => AddPartitionsToTxnRequest {
                transactions: vec![add_partitions_to_txn_request::AddPartitionsToTxnTransaction {
                    transactional_id: transactional_id(),
                    producer_id: 5,
                    topics: request.v3_and_below_topics,
                    ..Default::default()
                }],
                ..Default::default()
            },
        }
    });
    requests.add_for_broker(|_| requests::add_offsets_to_txn(TRANSACTIONAL_ID, 5, 0, GROUP));
    requests.add_for_broker(|_| requests::end_txn(TRANSACTIONAL_ID, 5, 0, false));
}

fn transaction_markers_and_queries(requests: &mut Requests, ids: &AssignedIds) {
    requests.add_for_broker(|version| {
        let topic_id = if version < 6 { Uuid::ZERO } else { ids.topic_id };
        requests::commit_txn_offset(TRANSACTIONAL_ID, 5, 0, GROUP, (TOPIC, topic_id), 0)
    });
    requests.add_for_broker(|_| WriteTxnMarkersRequest {
        markers: vec![write_txn_markers_request::WritableTxnMarker {
            producer_id: 5,
            topics: vec![write_txn_markers_request::WritableTxnMarkerTopic {
                name: TOPIC.to_owned(),
                partition_indexes: vec![7],
                ..Default::default()
            }],
            ..Default::default()
        }],
        ..Default::default()
    });
    requests.add_for_broker(|_| DescribeProducersRequest {
        topics: vec![describe_producers_request::TopicRequest {
            name: TOPIC.to_owned(),
            partition_indexes: vec![0],
            ..Default::default()
        }],
        ..Default::default()
    });
    requests.add_for_broker(|_| DescribeTransactionsRequest {
        transactional_ids: vec![transactional_id()],
        ..Default::default()
    });
    requests.add_for_broker(|_| ListTransactionsRequest::default());
}
