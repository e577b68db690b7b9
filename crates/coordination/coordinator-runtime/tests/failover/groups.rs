//! Tests failover of the group coordinator.

use klamm_builders::requests;
use klamm_coordinator::{
    GroupCall, GroupCoordinator, GroupCoordinatorConfig, GroupRequest, GroupResponse, MetadataChange, RequestContext,
    ShareStateAction,
};
use klamm_coordinator_runtime::GroupTask;
use klamm_io::sim::{self, Simulation};
use klamm_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;
use klamm_protocol::messages::{ConsumerGroupHeartbeatRequest, JoinGroupRequest, ShareGroupHeartbeatRequest};

use super::broker::{Broker, DATA_TOPIC_ID, node_config};
use super::{assert_not_coordinator, assert_timed_out};

async fn start(simulation: &Simulation) -> Broker<GroupCoordinator> {
    let config = GroupCoordinatorConfig::new(node_config());
    let update = |image| MetadataChange::new(image, 1);
    Broker::start(simulation, move || GroupCoordinator::new(config.clone()), update).await
}

fn task(api_version: i16, call: GroupCall) -> GroupTask {
    let context = RequestContext {
        api_version,
        ..Default::default()
    };
    GroupTask::Request(GroupRequest { context, call })
}

fn commit_offset(committed_offset: i64) -> GroupTask {
    let request = requests::commit_offset("g", ("data", DATA_TOPIC_ID), 0, committed_offset);
    task(9, GroupCall::OffsetCommit(request.into()))
}

fn fetch_offsets() -> GroupTask {
    let group = Box::new(OffsetFetchRequestGroup {
        group_id: "g".to_owned(),
        topics: None,
        ..Default::default()
    });
    let require_stable = false;
    task(9, GroupCall::OffsetFetch { group, require_stable })
}

fn share_heartbeat(member_epoch: i32) -> GroupTask {
    let request = ShareGroupHeartbeatRequest {
        group_id: "g".to_owned(),
        member_id: "m".to_owned(),
        member_epoch,
        subscribed_topic_names: (member_epoch == 0).then(|| vec!["data".to_owned()]),
        ..Default::default()
    };
    task(1, GroupCall::ShareGroupHeartbeat(request.into()))
}

fn consumer_heartbeat(request: ConsumerGroupHeartbeatRequest) -> GroupTask {
    task(1, GroupCall::ConsumerGroupHeartbeat(request.into()))
}

fn classic_join() -> GroupTask {
    // Version 0 of a subscription to the topic `data`, without user data.
    let subscription = b"\0\0\0\0\0\x01\0\x04data\xff\xff\xff\xff";
    let request = JoinGroupRequest {
        group_id: "g".to_owned(),
        session_timeout_ms: 30_000,
        rebalance_timeout_ms: 30_000,
        protocol_type: "consumer".to_owned(),
        protocols: vec![requests::group_protocol("range", subscription.to_vec())],
        ..Default::default()
    };
    task(3, GroupCall::JoinGroup(request.into()))
}

#[test]
fn no_request_sees_a_downgraded_group_before_its_rebalance_has_started() {
    sim::run(1, |simulation| async move {
        let broker = start(&simulation).await;
        let join = requests::join_consumer_group("g", "m", "data");
        broker.call(consumer_heartbeat(join)).await.unwrap();
        broker.call(classic_join()).await.unwrap();
        let leave = broker.call(consumer_heartbeat(requests::consumer_heartbeat("g", "m", -1)));
        let list = broker.call(task(5, GroupCall::ListGroups(Box::default())));
        let (Ok(_), Ok(GroupResponse::ListGroups(listed))) = tokio::join!(leave, list) else {
            panic!("a request failed");
        };
        let group = &listed.groups[0];
        assert_eq!(
            (&*group.group_type, &*group.group_state),
            ("classic", "PreparingRebalance")
        );
    });
}

#[test]
fn a_loaded_offset_is_not_returned_before_it_is_committed() {
    sim::run(1, |simulation| async move {
        let mut broker = start(&simulation).await;
        broker.call(commit_offset(5)).await.unwrap();
        broker.stall_replication().await;
        assert_timed_out(&broker.call(commit_offset(9)).await);

        broker.reload_with_uncommitted_records().await;
        assert_timed_out(&broker.call(fetch_offsets()).await);

        broker.commit_log().await;
        let Ok(GroupResponse::OffsetFetch(group)) = broker.call(fetch_offsets()).await else {
            panic!("OffsetFetch failed");
        };
        assert_eq!(group.topics[0].partitions[0].committed_offset, 9);
    });
}

#[test]
fn share_state_is_not_deleted_before_a_loaded_deletion_is_committed() {
    sim::run(1, |simulation| async move {
        let mut broker = start(&simulation).await;
        broker.call(share_heartbeat(0)).await.unwrap();
        broker.call(share_heartbeat(-1)).await.unwrap();
        assert_eq!(broker.take_sent().len(), 1, "the state is initialized");
        broker.stall_replication().await;
        // DeleteGroups responds only after the share coordinators have deleted the state.
        let deletion = broker.call(task(2, GroupCall::DeleteGroups(vec!["g".to_owned()])));
        let wait = std::time::Duration::from_secs(1);
        assert!(klamm_io::time::timeout(wait, deletion).await.is_err());

        broker.reload_with_uncommitted_records().await;
        assert_eq!(broker.take_sent(), []);

        broker.commit_log().await;
        let [change] = broker.take_sent().try_into().unwrap();
        assert!(matches!(change.action, ShareStateAction::Delete(_)), "{change:?}");
    });
}

#[test]
fn a_coordinator_on_a_follower_does_not_respond_from_its_cache() {
    sim::run(1, |simulation| async move {
        let mut broker = start(&simulation).await;
        broker.call(commit_offset(5)).await.unwrap();
        broker.demote_replica().await;
        assert_not_coordinator(&broker.call(fetch_offsets()).await);
        assert_not_coordinator(&broker.call(share_heartbeat(3)).await);
        assert_not_coordinator(&broker.call(task(5, GroupCall::ListGroups(Box::default()))).await);
    });
}
