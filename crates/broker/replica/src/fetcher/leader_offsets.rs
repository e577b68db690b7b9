//! A follower's queries for its leader's offsets, after a rejected fetch offset or for a reconciliation.

use std::sync::Arc;

use klamm_client::{Connection, requests};
use klamm_log::RemoteState;
use klamm_protocol::UnknownTaggedFields;
use klamm_protocol::messages::list_offsets_request::ListOffsetsPartition;
use klamm_protocol::messages::list_offsets_response::ListOffsetsPartitionResponse;
use klamm_protocol::private_tags::COMPACTED_TAG;
use klamm_types::{LeaderEpoch, NodeId, Offset};

use crate::fetcher::epoch_query::EpochQuery;
use crate::partition::remote_tier::{RemoteTier, StateQuery};
use crate::partition::{FetchPosition, Partition, id_of};

/// The queries about one partition. Each returns `None` if the request fails or the leader does not know the offset.
pub(super) struct LeaderOffsets<'a> {
    pub(super) connection: Option<&'a Connection>,
    pub(super) node_id: NodeId,
    pub(super) partition: &'a Partition,
    pub(super) leader_epoch: LeaderEpoch,
}

impl LeaderOffsets<'_> {
    pub(super) async fn log_end(&self) -> Option<Offset> {
        Some(self.list(LATEST).await?.0)
    }

    /// Returns the log start offset, even if it is in remote storage. A follower that restarts there is redirected to remote
    /// storage by its next fetch.
    pub(super) async fn log_start(&self) -> Option<Offset> {
        Some(self.list(EARLIEST).await?.0)
    }

    /// Returns the first offset on the leader's disk.
    pub(super) async fn local_start(&self) -> Option<Offset> {
        let is_tiered = self.partition.inspect(|log| log.config().tiering.is_some())?;
        Some(self.list(if is_tiered { EARLIEST_LOCAL } else { EARLIEST }).await?.0)
    }

    /// Returns the first offset of the current leader epoch.
    pub(super) async fn epoch_start(&self) -> Option<Offset> {
        if self.leader_epoch == LeaderEpoch(0) {
            return Some(Offset::ZERO);
        }
        Some(self.end_of_epoch(LeaderEpoch(self.leader_epoch.0 - 1)).await?.1)
    }

    /// Returns whether the leader would make a follower at `position` truncate its log.
    pub(super) async fn diverges_from(&self, position: FetchPosition) -> Option<bool> {
        if position.last_epoch == LeaderEpoch::NONE {
            return Some(self.log_end().await? < position.offset);
        }
        let (epoch, end) = self.end_of_epoch(position.last_epoch).await?;
        Some(epoch < position.last_epoch || end < position.offset)
    }

    /// Returns whether the leader reports that its log is or was compacted. Kafka reports nothing.
    pub(super) async fn reports_compaction(&self) -> Option<bool> {
        let response = self.query(LATEST, vec![(COMPACTED_TAG, Default::default())]).await?;
        Some(
            response
                .unknown_tagged_fields
                .iter()
                .any(|(tag, _)| *tag == COMPACTED_TAG),
        )
    }

    /// Returns the state at which the follower restarts, or `None` while it is being downloaded.
    pub(super) async fn remote_state(&self, tier: &Arc<dyn RemoteTier>, skips_uploaded: bool) -> Option<RemoteState> {
        // After an unclean election, a remote segment may end in records that the leader does not have. The leader's last
        // upload is then the place to restart.
        for skips_uploaded in [skips_uploaded, true] {
            let state = tier
                .clone()
                .state_after(&self.last_remote_record(skips_uploaded).await?)?;
            let last_epoch = state.epochs.last()?.epoch;
            let (epoch, end) = self.end_of_epoch(last_epoch).await?;
            if epoch == last_epoch && end >= state.next_offset {
                return Some(state);
            }
        }
        None
    }

    /// Determines the remote record after which the follower restarts: the last one that the leader has deleted from its disk,
    /// or with `skips_uploaded` the last one that it has uploaded (KIP-1023).
    async fn last_remote_record(&self, skips_uploaded: bool) -> Option<StateQuery> {
        let log_start_offset = self.log_start().await?;
        let pending = if skips_uploaded {
            self.list(EARLIEST_PENDING_UPLOAD).await
        } else {
            None
        };
        let (first, first_epoch) = match pending {
            Some(pending) => pending,
            None => self.list(EARLIEST_LOCAL).await?,
        };
        let offset = first - 1;
        let mut epoch = first_epoch;
        if first_epoch > LeaderEpoch(0) {
            let (previous, previous_end) = self.end_of_epoch(LeaderEpoch(first_epoch.0 - 1)).await?;
            if previous_end > offset {
                epoch = previous;
            }
        }
        (offset >= log_start_offset).then_some(StateQuery {
            partition: id_of(self.partition),
            offset,
            epoch,
            log_start_offset,
        })
    }

    async fn list(&self, timestamp: i64) -> Option<(Offset, LeaderEpoch)> {
        let response = self.query(timestamp, UnknownTaggedFields::new()).await?;
        Some((Offset(response.offset), LeaderEpoch(response.leader_epoch)))
    }

    async fn query(&self, timestamp: i64, fields: UnknownTaggedFields) -> Option<ListOffsetsPartitionResponse> {
        let name = self.partition.name();
        let query = ListOffsetsPartition {
            current_leader_epoch: self.leader_epoch.0,
            unknown_tagged_fields: fields,
            ..requests::offset_query(name.partition.0, timestamp)
        };
        let request = requests::list_offsets(self.node_id.0, &name.topic, vec![query]);
        let mut response = self.connection?.send(&request).await.ok()?;
        let response = response.topics.pop()?.partitions.pop()?;
        (response.error_code == 0 && response.offset >= 0).then_some(response)
    }

    /// Returns the largest epoch up to `epoch`, and its end offset.
    async fn end_of_epoch(&self, epoch: LeaderEpoch) -> Option<(LeaderEpoch, Offset)> {
        let query = EpochQuery {
            node_id: self.node_id,
            name: self.partition.name(),
            leader_epoch: self.leader_epoch,
        };
        query.end_of(epoch, self.connection?).await
    }
}

/// The special timestamps of ListOffsets.
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const EARLIEST_LOCAL: i64 = -4;
const EARLIEST_PENDING_UPLOAD: i64 = -6;
