//! A broker's OffsetForLeaderEpoch request, which shows how much of a log the leader shares.

use klamm_client::Connection;
use klamm_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderEpochRequest, OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use klamm_types::{LeaderEpoch, NodeId, Offset, TopicPartition};

pub(crate) struct EpochQuery<'a> {
    pub(crate) node_id: NodeId,
    pub(crate) name: &'a TopicPartition,
    /// The partition's current leader epoch.
    pub(crate) leader_epoch: LeaderEpoch,
}

impl EpochQuery<'_> {
    /// Returns the leader's largest epoch up to `epoch` and its end offset, or `None` if the request fails.
    pub(crate) async fn end_of(&self, epoch: LeaderEpoch, connection: &Connection) -> Option<(LeaderEpoch, Offset)> {
        let request = OffsetForLeaderEpochRequest {
            replica_id: self.node_id.0,
            topics: vec![OffsetForLeaderTopic {
                topic: self.name.topic.to_string(),
                partitions: vec![OffsetForLeaderPartition {
                    partition: self.name.partition.0,
                    current_leader_epoch: self.leader_epoch.0,
                    leader_epoch: epoch.0,
                    ..OffsetForLeaderPartition::default()
                }],
                ..OffsetForLeaderTopic::default()
            }],
            ..OffsetForLeaderEpochRequest::default()
        };
        let response = connection.send(&request).await.ok()?;
        let response = response.topics.first()?.partitions.first()?;
        (response.error_code == 0).then_some((LeaderEpoch(response.leader_epoch), Offset(response.end_offset)))
    }
}
