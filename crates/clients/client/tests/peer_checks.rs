//! Tests connections whose host name leads to the wrong node.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use klamm_client::{ClientError, Connection, ConnectionConfig, PeerCheck};
use klamm_io::sim::{self, SimHost, Simulation};
use klamm_io::{TaskKind, time};
use klamm_protocol::messages::{ApiVersionsRequest, ApiVersionsResponse};
use klamm_protocol::{ApiKey, Message};
use klamm_types::{ErrorCode, NodeId};

use crate::mock::{self, HOST, PORT, ReceivedRequest, Responder};

/// Broker 1, which supports ApiVersions up to this version.
struct Broker(i16);

impl Responder for Broker {
    fn respond(&mut self, frame: &[u8]) -> Option<Vec<u8>> {
        let request = ReceivedRequest::parse(frame);
        let mut response: ApiVersionsResponse = mock::api_versions(&[]);
        response
            .api_keys
            .retain(|api| api.api_key == ApiKey::ApiVersions as i16);
        response.api_keys[0].max_version = self.0;
        if request.version > self.0 {
            response.error_code = ErrorCode::UNSUPPORTED_VERSION.0;
            return Some(request.respond_with(|e| response.encode(e, 0).unwrap()));
        }
        let expected: ApiVersionsRequest = request.body();
        if expected
            .cluster_id
            .is_some_and(|id| id != "cluster" || expected.node_id != 1)
        {
            response.error_code = ErrorCode::REBOOTSTRAP_REQUIRED.0;
        }
        Some(request.respond(&response))
    }
}

fn expect_broker(id: i32) -> PeerCheck {
    PeerCheck::for_broker(Some(&"cluster".into()), NodeId(id))
}

/// Returns the client's host, and the result of connecting to a new broker.
async fn connect(
    simulation: &Simulation,
    version_max: i16,
    peer_check: PeerCheck,
) -> (SimHost, Result<Connection, ClientError>) {
    let io = simulation.host(HOST).io();
    let broker = Arc::new(Mutex::new(Broker(version_max)));
    io.tasks.spawn(TaskKind::Workload, mock::serve(io.clone(), broker));
    time::sleep(Duration::from_millis(1)).await;
    let client = simulation.host("client");
    let config = ConnectionConfig {
        peer_check,
        ..ConnectionConfig::default()
    };
    let connection = Connection::open(&client.io(), HOST, PORT, config).await;
    (client, connection)
}

#[test]
fn a_connection_to_the_wrong_broker_fails_with_a_retriable_error() {
    sim::run(1, |simulation| async move {
        let error = connect(&simulation, 5, expect_broker(2)).await.1.unwrap_err();
        assert!(error.is_wrong_broker() && error.is_retriable(), "{error}");
    });
}

#[test]
fn only_an_unverified_connection_closes_when_its_name_moves() {
    for (version_max, peer_check, is_closed) in [
        (5, expect_broker(1), false),
        (4, expect_broker(2), true),
        (3, expect_broker(2), true),
        (5, PeerCheck::Address, true),
        (4, PeerCheck::None, false),
    ] {
        sim::run(1, |simulation| async move {
            let (client, connection) = connect(&simulation, version_max, peer_check).await;
            let connection = connection.unwrap();
            let wait = || time::sleep(Duration::from_secs(11));
            wait().await;
            simulation.net.set_dns_down(true);
            wait().await;
            simulation.net.set_dns_down(false);
            simulation.net.register_name_with_addresses(HOST, &[]);
            wait().await;
            assert!(!connection.is_closed());
            simulation.net.register_name(HOST, client.ip);
            wait().await;
            assert_eq!(connection.is_closed(), is_closed, "version {version_max}");
        });
    }
}
