//! Tests that clients which send slowly, stop sending or stop reading neither exhaust the memory nor starve other clients.

use std::time::Duration;

use futures_util::future::join_all;
use klamm_io::sim::{Fault, FaultKind};
use klamm_io::{Part, Stream, time};
use klamm_protocol::messages::{ApiVersionsRequest, FetchRequest, HeartbeatRequest, MetadataRequest};
use klamm_protocol::{Request, frame};
use klamm_types::ErrorCode;

use super::fetch::{fetch, id, topic};
use super::large_responses::create_large_topic;
use super::metrics::value;
use super::node::{Node, with_node};
use super::produce::{connect, parse_response, produce, reply};

/// A pool that holds four requests of [`LARGE`] bytes.
const LIMITS: &str = "socket.request.max.bytes=400000\nqueued.max.request.bytes=400000\n";
const LARGE: usize = 100_000;
const RESPONSE_LIMIT: &str = "klamm.queued.max.response.bytes=300000\n";
const PROMPTLY: Duration = Duration::from_millis(100);
const SECOND: Duration = Duration::from_secs(1);

fn large_produce() -> Vec<u8> {
    produce(7, 1, &[(0, &"x".repeat(LARGE))])
}

fn encode<R: Request>(request: &R, version: i16, client_id: &str) -> Vec<u8> {
    frame::request(request, version, 7, Some(client_id)).unwrap()
}

/// Returns a fetch of about 30 kB that does not wait for records.
fn wide_fetch(node: &Node, client_id: &str) -> Vec<u8> {
    let request = FetchRequest {
        max_wait_ms: 0,
        ..fetch(vec![topic(id(node, "t"), (0..900).map(|partition| (partition, 0)))])
    };
    encode(&request, 17, client_id)
}

fn all_metadata() -> Vec<u8> {
    let request = MetadataRequest {
        topics: None,
        ..Default::default()
    };
    encode(&request, 12, "client")
}

async fn send(stream: &mut Stream, bytes: &[u8]) -> bool {
    stream.send(&[Part::Bytes(bytes)]).await.is_ok()
}

/// Opens `count` connections, which each send `bytes` and then neither send nor read.
async fn open_stalled(node: &Node, count: usize, bytes: &[u8]) -> Vec<Stream> {
    let mut streams = Vec::new();
    for _ in 0..count {
        let mut stream = connect(node).await;
        assert!(send(&mut stream, bytes).await);
        streams.push(stream);
    }
    time::sleep(PROMPTLY).await;
    streams
}

async fn responds_within(node: &Node, timeout: Duration, request: &[u8]) -> bool {
    let mut stream = connect(node).await;
    let exchange = async { send(&mut stream, request).await && reply(&mut stream).await.is_some() };
    time::timeout(timeout, exchange).await == Ok(true)
}

async fn check_small_requests(node: &Node) {
    for (api, request) in [
        ("ApiVersions", encode(&ApiVersionsRequest::default(), 0, "client")),
        ("Metadata", encode(&MetadataRequest::default(), 12, "client")),
        ("Heartbeat", encode(&HeartbeatRequest::default(), 4, "client")),
        ("Fetch", wide_fetch(node, "client")),
        ("replica Fetch", wide_fetch(node, "broker-2-fetcher-0")),
        ("small Produce", produce(7, 1, &[(0, "x")])),
    ] {
        assert!(responds_within(node, PROMPTLY, &request).await, "{api}");
    }
}

/// Sends a Produce request in pieces of `piece_bytes`, one per second, and returns whether it succeeded.
async fn produce_slowly(stream: &mut Stream, request: &[u8], piece_bytes: usize) -> bool {
    for piece in request.chunks(piece_bytes) {
        if !send(stream, piece).await {
            return false;
        }
        time::sleep(SECOND).await;
    }
    let response = reply(stream).await;
    response.is_some_and(|response| parse_response(&response).1[0].0 == ErrorCode::NONE)
}

fn pool_value(node: &Node, name: &str, pool: &str) -> f64 {
    value(node, name, &[("node", "broker"), ("pool", pool)]).unwrap()
}

fn expired_count(node: &Node, pool: &str) -> f64 {
    pool_value(node, "klamm_network_memory_expired_connections_total", pool)
}

fn used_request_bytes(node: &Node) -> f64 {
    value(node, "kafka_network_socketserver_memorypoolused", &[("node", "broker")]).unwrap()
}

#[test]
fn a_declared_frame_size_uses_no_request_memory() {
    with_node(LIMITS, |node| async move {
        node.create_topic("t", 1).await;
        let request = large_produce();
        let mut streams = open_stalled(&node, 20, &request[..50]).await;
        for stream in &mut streams {
            assert!(send(stream, &request[50..100]).await);
        }
        time::sleep(PROMPTLY).await;
        assert_eq!(used_request_bytes(&node), 0.0);
        assert!(responds_within(&node, PROMPTLY, &request).await);
    });
}

#[test]
fn stalled_requests_block_no_small_request_and_expire_for_a_large_one() {
    with_node(LIMITS, |node| async move {
        node.create_topic("t", 1).await;
        let request = large_produce();
        let _stalled = open_stalled(&node, 30, &request[..LARGE - 1000]).await;
        check_small_requests(&node).await;
        assert!(used_request_bytes(&node) <= 500_000.0, "{}", used_request_bytes(&node));
        assert!(responds_within(&node, 12 * SECOND, &request).await);
        assert!(expired_count(&node, "requests") > 0.0);
    });
}

#[test]
fn requests_that_wait_for_a_hung_disk_are_charged_and_never_expire() {
    with_node(LIMITS, |node| async move {
        node.create_topic("t", 1).await;
        node.disk().inject(Fault::on_every_change(FaultKind::Hang));
        let request = large_produce();
        let mut streams = open_stalled(&node, 12, &[]).await;
        let producers = streams
            .iter_mut()
            .map(|stream| produce_slowly(stream, &request, 2 * LARGE));
        let hang = async {
            time::sleep(30 * SECOND).await;
            let used_bytes = used_request_bytes(&node);
            assert!((300_000.0..=550_000.0).contains(&used_bytes), "{used_bytes}");
            assert!(responds_within(&node, PROMPTLY, &wide_fetch(&node, "broker-2-fetcher-0")).await);
            node.disk().clear_faults();
        };
        let (results, ()) = tokio::join!(biased; join_all(producers), hang);
        assert_eq!(results, [true; 12]);
    });
}

#[test]
fn a_stalled_request_stays_while_no_connection_needs_its_memory() {
    with_node(LIMITS, |node| async move {
        node.create_topic("t", 1).await;
        let request = large_produce();
        let (first, rest) = request.split_at(LARGE - 1000);
        let mut streams = open_stalled(&node, 4, first).await;
        time::sleep(120 * SECOND).await;
        for stream in &mut streams {
            assert!(produce_slowly(stream, rest, LARGE).await);
        }
        time::sleep(2 * SECOND).await;
        assert_eq!(used_request_bytes(&node), 0.0);
    });
}

/// The partial frames fill the pool several times over, and most connections wait longer than a stalled request may.
#[test]
fn slow_producers_all_finish_and_starve_no_small_request() {
    with_node(LIMITS, |node| async move {
        node.create_topic("t", 1).await;
        let request = large_produce();
        let mut streams = open_stalled(&node, 30, &[]).await;
        let producers = streams.iter_mut().map(|stream| produce_slowly(stream, &request, 2000));
        let other_clients = async {
            for _ in 0..10 {
                time::sleep(5 * SECOND).await;
                check_small_requests(&node).await;
                assert!(used_request_bytes(&node) <= 500_000.0, "{}", used_request_bytes(&node));
            }
        };
        let (results, ()) = tokio::join!(biased; join_all(producers), other_clients);
        assert_eq!(results, [true; 30]);
    });
}

#[test]
fn a_request_that_trickles_expires_when_its_memory_is_needed() {
    with_node(LIMITS, |node| async move {
        node.create_topic("t", 1).await;
        let request = large_produce();
        let (first, rest) = request.split_at(LARGE - 1000);
        let mut streams = open_stalled(&node, 5, first).await;
        let trickling = join_all(streams.iter_mut().map(|stream| produce_slowly(stream, rest, 1)));
        tokio::select! {
            biased;
            responds = responds_within(&node, 12 * SECOND, &request) => assert!(responds),
            _ = trickling => panic!("every connection was closed"),
        }
    });
}

#[test]
fn a_pause_of_the_broker_expires_no_request() {
    with_node(LIMITS, |node| async move {
        node.create_topic("t", 1).await;
        let request = large_produce();
        let (first, rest) = request.split_at(LARGE - 1000);
        let mut streams = open_stalled(&node, 8, first).await;
        node.pause_for(60 * SECOND).await;
        time::sleep(2 * SECOND).await;
        let responses = streams
            .iter_mut()
            .map(async |stream| send(stream, rest).await && reply(stream).await.is_some());
        assert_eq!(join_all(responses).await, [true; 8]);
    });
}

#[test]
fn replica_fetches_do_not_wait_behind_consumer_fetches() {
    with_node(LIMITS, |node| async move {
        node.create_topic("t", 1).await;
        let request = wide_fetch(&node, "client");
        let _stalled = open_stalled(&node, 30, &request[..request.len() - 1]).await;
        assert!(!responds_within(&node, PROMPTLY, &request).await);
        assert!(responds_within(&node, PROMPTLY, &wide_fetch(&node, "broker-2-fetcher-0")).await);
    });
}

#[test]
fn clients_that_do_not_read_limit_the_responses_and_starve_no_other_client() {
    with_node(RESPONSE_LIMIT, |node| async move {
        node.create_topic("t", 1).await;
        create_large_topic(&node).await;
        let built = || value(&node, "klamm_request_offloads_total", &[]).unwrap();
        let built_before = built();
        // The simulated network buffers the first ten responses of each connection.
        let _stalled = open_stalled(&node, 100, &all_metadata().repeat(20)).await;
        time::sleep(2 * SECOND).await;
        assert!(built() - built_before < 500.0, "{}", built() - built_before);
        let mut used_max: f64 = 0.0;
        for _ in 0..30 {
            check_small_requests(&node).await;
            assert!(responds_within(&node, 7 * SECOND, &all_metadata()).await);
            used_max = used_max.max(pool_value(&node, "klamm_network_memory_bytes", "responses"));
            time::sleep(SECOND).await;
        }
        // One request may exceed the pool by its estimate, which includes the 512 bytes that building each partition takes.
        assert!(
            (250_000.0..=300_000.0 + 1002.0 * 512.0).contains(&used_max),
            "{used_max}"
        );
        assert!(expired_count(&node, "responses") > 0.0);
    });
}

#[test]
fn a_closed_connection_stops_waiting_for_response_memory() {
    with_node(RESPONSE_LIMIT, |node| async move {
        create_large_topic(&node).await;
        let waiting = || pool_value(&node, "klamm_network_memory_waiting_connections", "responses");
        let _stalled = open_stalled(&node, 100, &all_metadata().repeat(20)).await;
        time::sleep(SECOND).await;
        let before = waiting();
        let impatient = open_stalled(&node, 3, &all_metadata()).await;
        time::sleep(PROMPTLY).await;
        assert_eq!(waiting(), before + 3.0);
        drop(impatient);
        time::sleep(PROMPTLY).await;
        assert_eq!(waiting(), before);
    });
}

#[test]
fn a_client_that_does_not_read_stays_while_response_memory_is_available() {
    with_node(RESPONSE_LIMIT, |node| async move {
        create_large_topic(&node).await;
        let mut streams = open_stalled(&node, 2, &all_metadata().repeat(20)).await;
        time::sleep(120 * SECOND).await;
        assert!(pool_value(&node, "klamm_network_memory_bytes", "responses") > 0.0);
        for stream in &mut streams {
            for _ in 0..20 {
                assert!(reply(stream).await.is_some());
            }
        }
        assert_eq!(pool_value(&node, "klamm_network_memory_bytes", "responses"), 0.0);
    });
}

#[test]
fn a_node_is_not_ready_while_its_request_memory_stays_exhausted() {
    with_node(LIMITS, |node| async move {
        node.create_topic("t", 1).await;
        let request = large_produce();
        let mut streams = open_stalled(&node, 10, &[]).await;
        // The pool is exhausted after about 20 seconds, and the first request completes after 100 seconds.
        let producers = streams.iter_mut().map(|stream| produce_slowly(stream, &request, 1000));
        let probes = async {
            for (seconds, is_ready) in [(25, true), (60, false)] {
                time::sleep(seconds * SECOND).await;
                assert_eq!(node.sockets.unready_reason().is_none(), is_ready, "{seconds}");
            }
        };
        tokio::join!(biased; join_all(producers), probes);
        assert_eq!(node.sockets.unready_reason(), None);
    });
}
