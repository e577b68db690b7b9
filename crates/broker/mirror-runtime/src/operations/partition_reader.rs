//! Fetches the batches of one partition, including aborted records and transaction markers.

use klamm_client::{
    BrokerSender, Client, ClientError, LeaderCache, fetch_partition, fetch_topic, fetched_bytes, fetched_partition,
};
use klamm_protocol::messages::FetchRequest;
use klamm_protocol::messages::fetch_response::PartitionData;
use klamm_types::{ErrorCode, TopicPartition, Uuid};

pub(super) struct PartitionReader<'a> {
    client: &'a Client,
    partition: &'a TopicPartition,
    topic_id: Uuid,
    leader: Option<i32>,
    fetched: PartitionData,
}

impl<'a> PartitionReader<'a> {
    pub(super) fn new(client: &'a Client, leaders: &LeaderCache, partition: &'a TopicPartition) -> Self {
        Self {
            client,
            partition,
            topic_id: leaders
                .topic(&partition.topic)
                .map(|topic| topic.id)
                .unwrap_or_default(),
            leader: find_leader(leaders, partition),
            fetched: PartitionData::default(),
        }
    }

    /// Returns the batches of the last fetch.
    pub(super) fn batches(&self) -> &[u8] {
        fetched_bytes(&self.fetched)
    }

    /// Fetches at `offset`, and follows leader changes until the client's call timeout.
    pub(super) async fn fetch(&mut self, offset: i64) -> Result<(), ClientError> {
        let mut retry = self.client.retry();
        while let Err(error) = Box::pin(self.fetch_once(offset)).await {
            retry.backoff_after(error).await?;
            let mut leaders = LeaderCache::default();
            leaders.update(&Box::pin(self.client.metadata(Some(&[self.partition.topic.to_string()]))).await?);
            self.leader = find_leader(&leaders, self.partition);
        }
        Ok(())
    }

    async fn fetch_once(&mut self, offset: i64) -> Result<(), ClientError> {
        let leader = self
            .leader
            .ok_or(ClientError::from_code(ErrorCode::LEADER_NOT_AVAILABLE))?;
        let partition = fetch_partition(self.partition.partition.0, offset, FETCH_BYTES_MAX);
        let request = FetchRequest {
            max_bytes: FETCH_BYTES_MAX,
            max_wait_ms: FETCH_WAIT_MS,
            min_bytes: 1,
            topics: vec![fetch_topic(&self.partition.topic, self.topic_id, vec![partition])],
            ..Default::default()
        };
        let version_max = if self.topic_id.is_zero() {
            LAST_VERSION_WITH_NAMES
        } else {
            i16::MAX
        };
        let response = self.client.send_request(leader, &request, version_max).await?;
        ClientError::check(response.error_code, None)?;
        self.fetched =
            fetched_partition(response).ok_or(ClientError::from_code(ErrorCode::THROTTLING_QUOTA_EXCEEDED))?;
        ClientError::check(self.fetched.error_code, None)
    }
}

fn find_leader(leaders: &LeaderCache, partition: &TopicPartition) -> Option<i32> {
    leaders
        .leader(&partition.topic, partition.partition.0)
        .map(|leader| leader.node)
}

const FETCH_BYTES_MAX: i32 = 4 << 20;
/// The time that the leader is given to read from remote storage.
const FETCH_WAIT_MS: i32 = 500;
const LAST_VERSION_WITH_NAMES: i16 = 12;
