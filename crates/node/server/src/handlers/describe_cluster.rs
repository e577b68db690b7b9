//! DescribeCluster, versions 0 to 2: returns the cluster's nodes, with their endpoints for this listener.
//!
//! From version 1, the client chooses between brokers and controllers. A broker listener describes only brokers, and a
//! controller listener describes only controllers. From version 2, the client can also request fenced brokers.

use std::sync::Arc;
use std::time::Duration;

use klamm_io::time;
use klamm_metadata::MetadataVersion;
use klamm_protocol::messages::describe_cluster_request::DescribeClusterRequest;
use klamm_protocol::messages::describe_cluster_response::{DescribeClusterBroker, DescribeClusterResponse};
use klamm_types::ErrorCode;

use crate::authorization::{Access, authorized_operations};
use crate::controller::ControllerNode;
use crate::handlers::metadata::pick_unfenced_broker;
use crate::request::{Call, ClusterAccess, HandlerOutcome, Origin};
use crate::session::{Session, address};

/// The requested node type, numbered by its wire code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum EndpointType {
    Broker = 1,
    Controller = 2,
}

/// Handles the request on a broker.
pub(crate) fn handle(session: &Session<'_>, request: DescribeClusterRequest) -> DescribeClusterResponse {
    let Session { broker, call } = session;
    if let Some(error_response) = check_endpoint_type(call.version, &request, EndpointType::Broker) {
        return error_response;
    }
    let metadata = session.metadata();
    let brokers = metadata.cluster().brokers.values();
    let listed = brokers.filter(|node| !node.is_fenced || request.include_fenced_brokers);
    let brokers = listed.filter_map(|node| {
        let node_address = address(node, &call.client.listener)?;
        Some(DescribeClusterBroker {
            broker_id: node_address.id.0,
            host: node_address.host,
            port: node_address.port.into(),
            rack: node_address.rack,
            is_fenced: node.is_fenced,
            ..Default::default()
        })
    });
    let controller_id = pick_unfenced_broker(broker, metadata.cluster());
    build_response(
        EndpointType::Broker,
        &broker.cluster_id,
        controller_id,
        brokers.collect(),
        call.access(),
        &request,
    )
}

/// Handles the request on a controller. A newly started controller briefly waits to learn the cluster's features; Kafka
/// instead responds that the metadata version is too old.
pub(crate) fn on_controller(
    node: &Arc<ControllerNode>,
    call: Call<'_>,
    _: Origin,
    _: ClusterAccess,
    request: DescribeClusterRequest,
) -> HandlerOutcome {
    let node = node.clone();
    let call = call.to_owned();
    HandlerOutcome::defer(call.as_call().to, async move {
        let _ = time::timeout(FEATURES_WAIT_MAX, node.metadata.wait_for_features()).await;
        Ok(describe_controllers(&node, call.as_call(), &request))
    })
}

/// Builds a controller's response: the registered controllers and the active one.
fn describe_controllers(
    node: &ControllerNode,
    call: Call<'_>,
    request: &DescribeClusterRequest,
) -> DescribeClusterResponse {
    let metadata = node.metadata.visible_to(call.access());
    let metadata_version = metadata.features().metadata_version;
    if !metadata_version.is_some_and(MetadataVersion::supports_controller_registration) {
        return DescribeClusterResponse {
            error_code: ErrorCode::UNSUPPORTED_VERSION.0,
            error_message: Some(
                "Direct-to-controller communication is not supported with the current MetadataVersion.".to_owned(),
            ),
            // Unformatted voters need the ID before a quorum can form.
            cluster_id: node.cluster_id.to_string(),
            ..Default::default()
        };
    }
    if let Some(error_response) = check_endpoint_type(call.version, request, EndpointType::Controller) {
        return error_response;
    }
    let registered = metadata.cluster().controllers.values();
    let controllers = registered.filter_map(|controller| {
        let mut listeners = controller.listeners.iter();
        let node_address = listeners.find(|endpoint| *endpoint.name == *call.client.listener)?;
        Some(DescribeClusterBroker {
            broker_id: controller.id.0,
            host: node_address.host.clone(),
            port: node_address.port.into(),
            rack: None,
            ..Default::default()
        })
    });
    // A leader that has resigned reports itself until the next epoch, as in Kafka. The Java admin client then retries, whereas
    // without a controller ID it waits until its request times out.
    let status = node.quorum.status();
    let resigned = status.has_resigned.then(|| node.config.node_id());
    let leader = status.leader.leader.or(resigned);
    build_response(
        EndpointType::Controller,
        &node.cluster_id,
        leader.map_or(-1, |leader| leader.0),
        controllers.collect(),
        call.access(),
        request,
    )
}

/// Builds the response for `nodes`. The controller ID is included only if the controller is one of `nodes`.
fn build_response(
    kind: EndpointType,
    cluster_id: &str,
    controller_id: i32,
    nodes: Vec<DescribeClusterBroker>,
    access: Access,
    request: &DescribeClusterRequest,
) -> DescribeClusterResponse {
    let is_known = nodes.iter().any(|node| node.broker_id == controller_id);
    DescribeClusterResponse {
        endpoint_type: kind as i8,
        cluster_id: cluster_id.to_owned(),
        controller_id: if is_known { controller_id } else { -1 },
        brokers: nodes,
        cluster_authorized_operations: if request.include_cluster_authorized_operations {
            authorized_operations::for_cluster(&access)
        } else {
            authorized_operations::NOT_REQUESTED
        },
        ..Default::default()
    }
}

/// Returns an error response if the request asks for an endpoint type that this listener does not serve.
fn check_endpoint_type(
    version: i16,
    request: &DescribeClusterRequest,
    expected: EndpointType,
) -> Option<DescribeClusterResponse> {
    let (error, message) = match request.endpoint_type {
        requested if requested == expected as i8 => return None,
        1 | 2 => {
            let name = |kind| {
                if kind == EndpointType::Broker {
                    "BROKER"
                } else {
                    "CONTROLLER"
                }
            };
            let other = if expected == EndpointType::Broker {
                EndpointType::Controller
            } else {
                EndpointType::Broker
            };
            let message = format!(
                "The request was sent to an endpoint of type {}, but we wanted an endpoint of type {}",
                name(expected),
                name(other)
            );
            (ErrorCode::MISMATCHED_ENDPOINT_TYPE, message)
        }
        unknown => (
            ErrorCode::UNSUPPORTED_ENDPOINT_TYPE,
            format!("Unsupported endpoint type {unknown}"),
        ),
    };
    let error = if version == 0 {
        ErrorCode::INVALID_REQUEST
    } else {
        error
    };
    Some(DescribeClusterResponse {
        error_code: error.0,
        error_message: Some(message),
        ..Default::default()
    })
}

/// Maximum time to wait for the features. The first leader of a new cluster writes them, so the wait only has to cover an
/// election.
const FEATURES_WAIT_MAX: Duration = Duration::from_secs(5);
