//! Tests a leader that lacks the listener this node connects through, as happens during a rolling listener change.

use klamm_raft::message::{CommonFields, FetchedContent, Response};
use klamm_raft::{
    CorrelationId, Effect, Effects, Endpoint, Event, KRaftVersion, LeaderAndEpoch, Peer, Raft, RaftConfig, RaftStart,
    ReplicaKey, Timeouts, Voter, VoterSet,
};
use klamm_types::{ErrorCode, LeaderEpoch, NodeId, Offset, Uuid};

fn endpoint(listener: &str) -> Endpoint {
    Endpoint::new(listener, "localhost", 9093)
}

fn voter(id: i32) -> Voter {
    Voter::new(
        ReplicaKey::new(NodeId(id), Uuid::from_u64_pair(7, id as u64)),
        vec![endpoint("CONTROLLER")],
    )
}

/// Returns the destination and correlation ID of the next request that the node sends.
fn next_request(effects: Effects) -> (Peer, CorrelationId) {
    let mut next_request = effects.into_iter().filter_map(|effect| match effect {
        Effect::Send { to, correlation_id, .. } => Some((to, correlation_id)),
        _ => None,
    });
    next_request.next().unwrap()
}

/// Returns another voter's error response, which reports node 3 as leader at `leader_endpoints`.
fn not_leader_response((from, correlation_id): (Peer, CorrelationId), leader_endpoints: Vec<Endpoint>) -> Event {
    let leader = LeaderAndEpoch {
        leader: Some(NodeId(3)),
        epoch: LeaderEpoch(7),
    };
    let common = CommonFields {
        error: ErrorCode::NOT_LEADER_OR_FOLLOWER,
        leader,
        leader_endpoints,
    };
    let response = Response::Fetch {
        common,
        high_watermark: None,
        content: FetchedContent::Batches(Vec::new()),
    };
    Event::Response {
        from,
        correlation_id,
        result: Ok(response),
    }
}

#[test]
fn a_broker_keeps_querying_bootstrap_servers_until_the_leader_has_its_listener() {
    let config = RaftConfig {
        local: voter(5),
        cluster_id: "cluster".to_owned(),
        listener: "CONTROLLER_SSL".to_owned(),
        static_voters: VoterSet::default(),
        bootstrap_servers: vec![endpoint("CONTROLLER_SSL")],
        can_become_voter: false,
        auto_join: false,
        timeouts: Timeouts::default(),
        fetch_max_bytes: 1 << 20,
        fetch_snapshot_max_bytes: 1 << 20,
        seed: 1,
    };
    let mut start = RaftStart::default();
    start.voters.add(Offset(-1), VoterSet::new([voter(2), voter(3)]));
    start.kraft_version.add(Offset(-1), KRaftVersion::V1);
    let mut effects = Effects::new();
    let mut raft = Raft::start(config, start, 0, &mut effects).unwrap();
    let first = next_request(effects);
    assert_eq!(first.0, Peer::Bootstrap(0));

    let mut effects = Effects::new();
    raft.handle(10, not_leader_response(first, Vec::new()), &mut effects);
    let second = next_request(effects);
    assert_eq!(second.0, Peer::Bootstrap(0));

    let mut effects = Effects::new();
    raft.handle(
        20,
        not_leader_response(second, vec![endpoint("CONTROLLER_SSL")]),
        &mut effects,
    );
    assert_eq!(next_request(effects).0, Peer::Node(NodeId(3)));
}
