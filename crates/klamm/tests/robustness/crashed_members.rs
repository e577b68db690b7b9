//! Tests when a classic group defers the rebalance that a newcomer starts after a member's connection has closed.

use std::time::Duration;

use klamm_builders::requests;
use klamm_protocol::messages::{DescribeGroupsRequest, JoinGroupRequest, JoinGroupResponse, SyncGroupRequest};
use klamm_testkit::{Connection, Reply, WAIT_TIMEOUT, decode_response, eventually, wait_until};
use klamm_types::ErrorCode;

use super::node::{Node, SINGLE_BROKER_GROUPS, WIRE, sleep};

/// A stable group of two members, one of which has lost its connection.
struct Group {
    node: Node,
    assignor: &'static str,
    survivor: Connection,
    survivor_id: String,
    suspect_id: String,
    _directory: tempfile::TempDir,
}

impl Group {
    fn start(assignor: &'static str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let node = Node::create(directory.path(), SINGLE_BROKER_GROUPS);
        node.client().create_topic("t");
        node.client().await_coordinator(GROUP);
        let [mut survivor, mut suspect] = [(); 2].map(|()| WIRE.connect(node.port).unwrap());
        let survivor_id = survivor.call(3, &join(assignor, "")).unwrap().member_id;
        suspect
            .send(&WIRE.encode_request(3, &join(assignor, "")).unwrap())
            .unwrap();
        wait_until(|| state(&node) == "PreparingRebalance");
        assert_eq!(
            survivor.call(3, &join(assignor, &survivor_id)).unwrap().generation_id,
            GENERATION
        );
        let suspect_id = receive_join(&mut suspect, 3, WAIT_TIMEOUT).unwrap().member_id;
        for (connection, id) in [(&mut survivor, &survivor_id), (&mut suspect, &suspect_id)] {
            let request = SyncGroupRequest {
                protocol_name: Some(assignor.to_owned()),
                ..requests::sync_group(GROUP, id, GENERATION)
            };
            assert_eq!(connection.call(5, &request).unwrap().error_code, 0);
        }
        Self {
            node,
            assignor,
            survivor,
            survivor_id,
            suspect_id,
            _directory: directory,
        }
    }

    /// Sends a newcomer's first JoinGroup request, and returns its connection if the coordinator holds the request.
    fn add_newcomer(&self) -> Option<Connection> {
        let mut connection = WIRE.connect(self.node.port).unwrap();
        connection
            .send(&WIRE.encode_request(5, &join(self.assignor, "")).unwrap())
            .unwrap();
        let is_held = eventually("the coordinator's decision", || {
            match receive_join(&mut connection, 5, Duration::from_millis(50)) {
                Some(response) => {
                    assert_eq!(ErrorCode(response.error_code), ErrorCode::MEMBER_ID_REQUIRED);
                    Some(false)
                }
                None => (state(&self.node) == "PreparingRebalance").then_some(true),
            }
        });
        is_held.then_some(connection)
    }

    fn heartbeat(&mut self) -> ErrorCode {
        let request = requests::heartbeat(GROUP, &self.survivor_id, GENERATION, None);
        ErrorCode(self.survivor.call(4, &request).unwrap().error_code)
    }
}

fn join(assignor: &str, member_id: &str) -> JoinGroupRequest {
    JoinGroupRequest {
        group_id: GROUP.to_owned(),
        session_timeout_ms: 200_000,
        rebalance_timeout_ms: 300_000,
        member_id: member_id.to_owned(),
        protocol_type: "consumer".to_owned(),
        protocols: vec![requests::group_protocol(assignor, Vec::new())],
        ..Default::default()
    }
}

fn receive_join(connection: &mut Connection, version: i16, timeout: Duration) -> Option<JoinGroupResponse> {
    match connection.receive(timeout).unwrap() {
        Reply::Frame(bytes) => Some(decode_response::<JoinGroupRequest>(version, &bytes).unwrap()),
        Reply::Timeout => None,
        Reply::Closed => panic!("the node has closed the connection"),
    }
}

fn state(node: &Node) -> String {
    let request = DescribeGroupsRequest {
        groups: vec![GROUP.to_owned()],
        ..Default::default()
    };
    node.client().call(&request, 5).groups.remove(0).group_state
}

#[test]
fn a_group_that_may_be_cooperative_admits_a_newcomer_immediately() {
    for assignor in ["cooperative-sticky", "custom"] {
        let group = Group::start(assignor);
        // No response shows when the node has noticed the closed connection.
        sleep(Duration::from_millis(500));
        assert!(group.add_newcomer().is_none(), "{assignor}");
    }
}

#[test]
fn an_eager_group_defers_its_rebalance_until_the_suspect_commits() {
    let mut group = Group::start("range");
    let _newcomer = eventually("a deferral", || group.add_newcomer());
    assert_eq!(group.heartbeat(), ErrorCode::NONE);
    let mut commit = requests::commit_offset(GROUP, "t", 0, 1);
    commit.member_id.clone_from(&group.suspect_id);
    commit.generation_id_or_member_epoch = GENERATION;
    assert_eq!(
        group.node.client().call(&commit, 8).topics[0].partitions[0].error_code,
        0
    );
    assert_eq!(group.heartbeat(), ErrorCode::REBALANCE_IN_PROGRESS);
}

const GROUP: &str = "g";
const GENERATION: i32 = 2;
