//! Builds the test client's administrative requests: the cluster, topic and configuration APIs, and the controller APIs
//! that normally only nodes call.

use klamm_builders::requests;
use klamm_protocol::messages::*;

use super::grants::{GROUP, MISSING_TOPIC, TOPIC};
use super::requests::{Requests, UNKNOWN_NODE_ID};

pub(super) fn descriptions(requests: &mut Requests) {
    requests.add_for_broker(|version| MetadataRequest {
        topics: Some([TOPIC, MISSING_TOPIC].map(requests::metadata_topic).into()),
        include_cluster_authorized_operations: (8..=10).contains(&version),
        include_topic_authorized_operations: version >= 8,
        ..Default::default()
    });
    requests.add_labeled_for_broker("all topics", |version| MetadataRequest {
        topics: (version == 0).then(Vec::new),
        ..Default::default()
    });
    requests.add_for_broker(|_| DescribeTopicPartitionsRequest {
        topics: [TOPIC, MISSING_TOPIC]
            .map(|name| describe_topic_partitions_request::TopicRequest {
                name: name.to_owned(),
                ..Default::default()
            })
            .into(),
        ..Default::default()
    });
}

pub(super) fn configurations(requests: &mut Requests) {
    requests.add_for_both(|_| DescribeConfigsRequest {
        resources: [(2, TOPIC), (2, MISSING_TOPIC), (4, "1"), (8, "1"), (32, GROUP)]
            .map(
                |(resource_type, name)| describe_configs_request::DescribeConfigsResource {
                    resource_type,
                    resource_name: name.to_owned(),
                    configuration_keys: Some(vec!["none".to_owned()]),
                    ..Default::default()
                },
            )
            .into(),
        ..Default::default()
    });
    requests.add_for_broker(|_| ListConfigResourcesRequest::default());
    requests.add_for_broker(|_| DescribeClusterRequest {
        include_cluster_authorized_operations: true,
        ..Default::default()
    });
    requests.add_for_controller(|version| DescribeClusterRequest {
        include_cluster_authorized_operations: true,
        endpoint_type: if version == 0 { 1 } else { 2 },
        ..Default::default()
    });
    requests.add_for_broker(|_| DescribeLogDirsRequest {
        topics: Some(vec![describe_log_dirs_request::DescribableLogDirTopic {
            topic: TOPIC.to_owned(),
            partitions: vec![0],
            ..Default::default()
        }]),
        ..Default::default()
    });
    requests.add_for_both(|_| DescribeAclsRequest {
        resource_type_filter: 6,
        pattern_type_filter: 1,
        operation: 1,
        permission_type: 1,
        resource_name_filter: None,
        principal_filter: None,
        host_filter: None,
        ..Default::default()
    });
    requests.add_for_both(|_| requests::describe_quorum("__cluster_metadata"));
    requests.add_for_both(|_| ListPartitionReassignmentsRequest::default());
}

pub(super) fn topic_changes(requests: &mut Requests) {
    requests.add_for_both(|_| CreateTopicsRequest {
        topics: [TOPIC, MISSING_TOPIC]
            .map(|name| requests::new_topic(name, 1, 1))
            .into(),
        validate_only: true,
        ..Default::default()
    });
    requests.add_for_both(|version| match version {
        ..6 => DeleteTopicsRequest {
            topic_names: vec![MISSING_TOPIC.to_owned()],
            timeout_ms: 5_000,
            ..Default::default()
        },
        6.. => requests::delete_topic(MISSING_TOPIC, 5_000),
    });
    requests.add_for_both(|_| {
        let mut request = requests::create_partitions(TOPIC, 1, 5_000);
        request
            .topics
            .extend(requests::create_partitions(MISSING_TOPIC, 1, 5_000).topics);
        request.validate_only = true;
        request
    });
}

pub(super) fn replica_changes(requests: &mut Requests) {
    requests.add_for_both(|_| ElectLeadersRequest {
        topic_partitions: Some(vec![elect_leaders_request::TopicPartitions {
            topic: TOPIC.to_owned(),
            partitions: vec![0],
            ..Default::default()
        }]),
        ..Default::default()
    });
    requests.add_for_both(|_| requests::reassign(TOPIC, 0, None, 60_000));
    requests.add_for_broker(|_| requests::alter_replica_log_dir(TOPIC, 0, "/nowhere"));
}

pub(super) fn cluster_changes(requests: &mut Requests) {
    let altered = [(2, TOPIC), (2, MISSING_TOPIC), (4, "1"), (32, GROUP)];
    requests.add_for_both(|_| AlterConfigsRequest {
        resources: altered
            .map(|(resource_type, name)| alter_configs_request::AlterConfigsResource {
                resource_type,
                resource_name: name.to_owned(),
                ..Default::default()
            })
            .into(),
        validate_only: true,
        ..Default::default()
    });
    requests.add_for_both(|_| IncrementalAlterConfigsRequest {
        resources: altered
            .map(
                |(resource_type, name)| incremental_alter_configs_request::AlterConfigsResource {
                    resource_type,
                    resource_name: name.to_owned(),
                    ..Default::default()
                },
            )
            .into(),
        validate_only: true,
        ..Default::default()
    });
    requests.add_for_both(|_| UpdateFeaturesRequest {
        feature_updates: vec![update_features_request::FeatureUpdateKey {
            feature: "no.such.feature".to_owned(),
            max_version_level: 1,
            ..Default::default()
        }],
        ..Default::default()
    });
    requests.add_for_both(|_| UnregisterBrokerRequest {
        broker_id: UNKNOWN_NODE_ID,
        ..Default::default()
    });
    // This ACL is invalid, so the request creates nothing.
    requests.add_for_both(|_| requests::create_acls(vec![requests::allow(4, "none", "User:a", "", 3)]));
    requests.add_for_both(|_| DeleteAclsRequest {
        filters: vec![delete_acls_request::DeleteAclsFilter {
            resource_type_filter: 6,
            operation: 1,
            permission_type: 1,
            resource_name_filter: None,
            principal_filter: None,
            host_filter: None,
            ..Default::default()
        }],
        ..Default::default()
    });
}

/// Adds the delegation token requests. The node rejects all of these requests here because the client is unauthenticated.
/// The `delegation-tokens` case tests authenticated clients.
pub(super) fn delegation_tokens(requests: &mut Requests) {
    requests.add_for_both(|_| CreateDelegationTokenRequest::default());
    requests.add_for_both(|_| RenewDelegationTokenRequest::default());
    requests.add_for_both(|_| ExpireDelegationTokenRequest::default());
    requests.add_for_broker(|_| DescribeDelegationTokenRequest::default());
}

/// Adds the requests that only nodes send to the controller.
pub(super) fn inter_node_requests(requests: &mut Requests) {
    requests.add_for_controller(|_| BrokerHeartbeatRequest {
        broker_id: UNKNOWN_NODE_ID,
        ..Default::default()
    });
    requests.add_for_controller(|_| AlterPartitionRequest {
        broker_id: UNKNOWN_NODE_ID,
        topics: vec![Default::default()],
        ..Default::default()
    });
    requests.add_for_controller(|_| AllocateProducerIdsRequest {
        broker_id: UNKNOWN_NODE_ID,
        ..Default::default()
    });
    requests.add_for_controller(|_| AssignReplicasToDirsRequest {
        broker_id: UNKNOWN_NODE_ID,
        ..Default::default()
    });
    requests.add_for_controller(|_| VoteRequest {
        cluster_id: Some("another".to_owned()),
        topics: vec![vote_request::TopicData {
            topic_name: "__cluster_metadata".to_owned(),
            partitions: vec![Default::default()],
            ..Default::default()
        }],
        ..Default::default()
    });
    requests.add_for_controller(|_| FetchSnapshotRequest {
        cluster_id: Some("another".to_owned()),
        topics: vec![fetch_snapshot_request::TopicSnapshot {
            name: "__cluster_metadata".to_owned(),
            partitions: vec![Default::default()],
            ..Default::default()
        }],
        ..Default::default()
    });
    requests.add_for_controller(|_| EnvelopeRequest {
        request_principal: Some(Default::default()),
        ..Default::default()
    });
}
