//! Tests that building responses whose size depends on the cluster needs about as much memory as the node reserves for them.

use klamm_builders::requests;
use klamm_protocol::messages::{DescribeConfigsRequest, ListGroupsRequest};
use klamm_testkit::{Reply, WAIT_TIMEOUT, decode_response, wait_until};

use super::node::{Node, SINGLE_BROKER_GROUPS, WIRE};

const MIB: usize = 1 << 20;

/// Returns the number of bytes by which the node's peak memory exceeds its memory before `action`.
fn measure_growth(node: &Node, action: impl FnOnce()) -> usize {
    let before_kib = node.memory_kib("VmRSS");
    action();
    usize::try_from(node.memory_kib("VmHWM") - before_kib).unwrap() * 1024
}

#[test]
fn describing_many_configs_needs_little_more_than_the_response() {
    const GROUP: i8 = 32;
    const COUNT: usize = 10_000;
    let directory = tempfile::tempdir().unwrap();
    let node = Node::create(directory.path(), "");
    // Groups have configs like topics, but need not be created first.
    let resources =
        (0..COUNT).flat_map(|number| requests::describe_configs(GROUP, &format!("group-{number}")).resources);
    let request = DescribeConfigsRequest {
        resources: resources.collect(),
        include_synonyms: true,
        ..Default::default()
    };
    let mut response = Vec::new();
    let growth = measure_growth(&node, || {
        let frame = WIRE.encode_request(4, &request).unwrap();
        response = WIRE.connect(node.port).unwrap().exchange(&frame).unwrap();
    });
    let results = decode_response::<DescribeConfigsRequest>(4, &response).unwrap().results;
    assert_eq!(results.len(), COUNT);
    assert!(results.iter().all(|result| result.configs.len() > 10));
    assert!(growth < 3 * response.len(), "{growth} for {} bytes", response.len());
    node.stop();
}

#[test]
fn concurrent_listings_of_many_groups_stay_near_the_pool() {
    const GROUPS: usize = 2000;
    const POOL_BYTES: usize = 8 * MIB;
    let directory = tempfile::tempdir().unwrap();
    let properties = format!("{SINGLE_BROKER_GROUPS}klamm.queued.max.response.bytes={POOL_BYTES}\n");
    let node = Node::create(directory.path(), &properties);
    let mut client = node.client();
    client.create_topic("t");
    client.await_coordinator("g");
    for number in 0..GROUPS {
        let request = requests::commit_offset(&format!("{number:02000}"), "t", 0, 1);
        wait_until(|| client.call(&request, 8).topics[0].partitions[0].error_code == 0);
    }
    let request = ListGroupsRequest::default();
    assert_eq!(client.call(&request, 4).groups.len(), GROUPS);
    let growth = measure_growth(&node, || {
        let frame = WIRE.encode_request(4, &request).unwrap();
        let mut connections = Vec::from_iter((0..60).map(|_| WIRE.connect(node.port).unwrap()));
        for connection in &mut connections {
            connection.send(&frame).unwrap();
        }
        std::thread::scope(|scope| {
            for connection in &mut connections {
                scope.spawn(|| assert!(matches!(connection.receive(WAIT_TIMEOUT).unwrap(), Reply::Frame(_))));
            }
        });
    });
    assert!(growth < 8 * POOL_BYTES, "{growth}");
    node.stop();
}
