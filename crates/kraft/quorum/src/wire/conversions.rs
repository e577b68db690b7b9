//! Conversions that several APIs share. They are macros, because each API has its own generated types with the same fields.

/// Builds a response that has only a top-level error.
macro_rules! error_response {
    ($response:ident, $error:expr) => {
        $response {
            error_code: $error.0,
            ..Default::default()
        }
    };
}

/// Converts endpoints to the listeners of a request.
macro_rules! to_listeners {
    ($module:ident::$listener:ident, $endpoints:expr) => {
        Vec::from_iter($endpoints.iter().map(|endpoint| $module::$listener {
            name: endpoint.listener.clone(),
            host: endpoint.host.clone(),
            port: endpoint.port,
            ..Default::default()
        }))
    };
}

/// Converts the listeners of a request to endpoints.
macro_rules! to_endpoints {
    ($listeners:expr) => {{
        let listeners = $listeners.iter();
        Vec::from_iter(listeners.map(|listener| Endpoint::new(&listener.name, &listener.host, listener.port)))
    }};
}

/// Builds the response to Vote, BeginQuorumEpoch or EndQuorumEpoch, with any further fields of its partition. All three
/// include the leader's endpoint from version 1.
macro_rules! election_response {
    ($module:ident::$response:ident, $common:ident, $origin:ident $(, $field:ident: $value:expr)*) => {{
        let (leader_id, leader_epoch) = super::leader_id_and_epoch($common);
        let partition = $module::PartitionData {
            partition_index: METADATA_PARTITION,
            error_code: $common.error.0,
            leader_id,
            leader_epoch,
            $($field: $value,)*
            ..Default::default()
        };
        let endpoint = super::leader_endpoint($common, $origin, 1).map(|(id, endpoint)| $module::NodeEndpoint {
            node_id: id.0,
            host: endpoint.host.clone(),
            port: endpoint.port,
            ..Default::default()
        });
        $module::$response {
            topics: vec![$module::TopicData {
                topic_name: METADATA_TOPIC.to_owned(),
                partitions: vec![partition],
                ..Default::default()
            }],
            node_endpoints: endpoint.into_iter().collect(),
            ..Default::default()
        }
    }};
}

/// Reads the common fields of a response. `$leader` has the leader's ID and epoch.
macro_rules! read_common_fields {
    ($response:ident, $partition:ident, $leader:expr, $sender:ident) => {{
        let nodes = $response.node_endpoints.iter();
        let nodes = nodes.map(|node| (node.node_id, node.host.clone(), node.port));
        let leader = &$leader;
        let endpoints = super::find_leader_endpoint(leader.leader_id, &$sender.listener, nodes);
        super::common_fields($partition.error_code, leader.leader_id, leader.leader_epoch, endpoints)
    }};
}
