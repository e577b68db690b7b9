//! Limits the allocations and system calls of a small produce, and of the fetch that reads it.
//!
//! Each operation on the simulated disk and each socket write stands for one system call. The allocations include those of
//! the simulated disk and network. The tests use the median of several requests, which excludes background tasks.

use klamm_io::sim::CountingAllocator;
use klamm_io::{Part, Stream};
use klamm_protocol::header::decode_response_header;
use klamm_protocol::messages::{FetchRequest, FetchResponse};
use klamm_protocol::{ApiKey, Decoder, Message, frame};
use klamm_records::Batch;
use klamm_types::Offset;

use super::fetch::{fetch, id, partitions, records, topic};
use super::node::{Node, with_node};
use super::produce::{connect, produce};
use super::share_waiting::metric_value;

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

const FETCH_VERSION: i16 = 13;
const ROUNDS: i32 = 15;

/// The numbers of allocations, disk operations and socket writes.
type Cost = [u64; 3];

/// Sends a request, and returns its cost and its response without the size prefix.
pub(crate) async fn measure(node: &Node, stream: &mut Stream, request: &[u8]) -> (Cost, Vec<u8>) {
    let mut response = Vec::with_capacity(64 << 10);
    let is_complete = |bytes: &[u8]| {
        let frame = bytes.split_first_chunk::<4>();
        frame.is_some_and(|(prefix, rest)| rest.len() == u32::from_be_bytes(*prefix) as usize)
    };
    let allocations = CountingAllocator::allocations();
    let operations = node.disk().operations();
    stream.send(&[Part::Bytes(request)]).await.unwrap();
    // The simulated network delivers each write separately.
    let mut writes = 0;
    while !is_complete(response.as_slice()) {
        assert_ne!(stream.read_buf(&mut response).await.unwrap(), 0);
        writes += 1;
    }
    let cost = [
        CountingAllocator::allocations() - allocations,
        node.disk().operations() - operations,
        writes,
    ];
    (cost, response.split_off(4))
}

/// Repeatedly produces one record to each of `count` partitions and fetches it. Returns the median costs of both requests.
async fn produce_and_fetch(node: &Node, count: i32) -> [Cost; 2] {
    node.create_topic("t", count).await;
    let batches: Vec<_> = (0..count).map(|index| (index, "value")).collect();
    let mut stream = connect(node).await;
    let mut session_id = 0;
    let mut costs = [Vec::new(), Vec::new()];
    for round in 0..ROUNDS {
        let (cost, _) = measure(node, &mut stream, &produce(round, -1, &batches)).await;
        costs[0].push(cost);
        let offset = i64::from(round);
        let request = FetchRequest {
            session_id,
            session_epoch: round,
            ..fetch(vec![topic(id(node, "t"), (0..count).map(|index| (index, offset)))])
        };
        let request = frame::request(&request, FETCH_VERSION, round, None).unwrap();
        let (cost, response) = measure(node, &mut stream, &request).await;
        costs[1].push(cost);
        let mut decoder = Decoder::new(&response);
        decode_response_header(&mut decoder, ApiKey::Fetch, FETCH_VERSION).unwrap();
        let response = FetchResponse::decode(&mut decoder, FETCH_VERSION).unwrap();
        assert_eq!(partitions(&response).count(), batches.len());
        for partition in partitions(&response) {
            let batch = Batch::parse(records(partition)).unwrap().unwrap();
            batch.verify_crc().unwrap();
            assert_eq!(batch.base_offset(), Offset(offset));
        }
        session_id = response.session_id;
    }
    costs.map(|costs| median(&costs))
}

fn median(costs: &[Cost]) -> Cost {
    std::array::from_fn(|index| {
        let mut counts: Vec<u64> = costs.iter().map(|cost| cost[index]).collect();
        counts.sort_unstable();
        counts[counts.len() / 2]
    })
}

fn check(partitions: i32, limits: [Cost; 2]) {
    with_node("", |node| async move {
        let costs = produce_and_fetch(&node, partitions).await;
        let mut pairs = costs.as_flattened().iter().zip(limits.as_flattened());
        assert!(
            pairs.all(|(count, limit)| count <= limit),
            "[allocations, disk operations, socket writes] of a produce and a fetch are {costs:?}; the limits are {limits:?}"
        );
    });
}

#[test]
fn requests_for_one_partition_stay_within_their_limits() {
    check(1, [[16, 1, 1], [17, 0, 1]]);
}

#[test]
fn requests_for_twenty_partitions_stay_within_their_limits() {
    check(20, [[28, 20, 1], [29, 0, 1]]);
}

#[test]
fn idle_partitions_leave_the_tail_cache() {
    with_node("", |node| async move {
        produce_and_fetch(&node, 2).await;
        assert!(metric_value(&node, "klamm_log_tail_cache_bytes") > 0);
        klamm_io::time::sleep(std::time::Duration::from_secs(21)).await;
        assert_eq!(metric_value(&node, "klamm_log_tail_cache_bytes"), 0);
    });
}
