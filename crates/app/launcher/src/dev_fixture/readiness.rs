//! Creates a fixture's topics, and waits until a client's first requests need no retry. A retry would cost the test the
//! client's backoff, which is longer than the whole startup.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Context;
use futures_util::future::{try_join, try_join_all};
use klamm_client::{
    Admin, Client, ClientConfig, ClientError, Connection, ConnectionConfig, CoordinatorKey, Endpoint, EndpointKind,
    IsolationLevel, LATEST_TIMESTAMP, new_topic, requests,
};
use klamm_config::{NodeConfig, keys};
use klamm_io::{Io, time};
use klamm_protocol::messages::metadata_response::MetadataResponsePartition;
use klamm_protocol::messages::{DescribeGroupsRequest, DescribeTransactionsRequest, MetadataResponse};
use klamm_types::{ErrorCode, TopicPartition};

use super::POLL_INTERVAL;

#[derive(Clone, Debug)]
pub(super) struct Topic {
    pub(super) name: String,
    /// `None` means the brokers' `num.partitions`.
    partitions: Option<i32>,
}

/// The state that the cluster must reach.
pub(super) struct Expectation<'a> {
    /// The running brokers by their IDs.
    pub(super) brokers: BTreeMap<i32, Endpoint>,
    /// Whether all nodes are running. Otherwise a partition may have no leader, and no topic is created.
    pub(super) is_complete: bool,
    pub(super) topics: &'a [Topic],
    pub(super) creates_internal_topics: bool,
    pub(super) config: NodeConfig,
}

/// The leader of each partition that has one.
type Leaders = BTreeMap<TopicPartition, i32>;

impl Topic {
    pub(super) fn parse(text: &str) -> Result<Self, &'static str> {
        let (name, count) = text
            .split_once(':')
            .map_or((text, None), |(name, count)| (name, Some(count)));
        let parse_count = |count: &str| count.parse().ok().filter(|count| *count > 0).ok_or(EXPECTED_TOPIC);
        Ok(Self {
            name: name.to_owned(),
            partitions: count.map(parse_count).transpose()?,
        })
    }

    async fn create(&self, client: &Client) -> anyhow::Result<()> {
        let mut topic = new_topic(&self.name, &[]);
        topic.num_partitions = self.partitions.unwrap_or(topic.num_partitions);
        let created = Admin::new(client.clone()).create_topic_if_missing(topic).await;
        created.with_context(|| format!("cannot create the topic '{}'", self.name))?;
        Ok(())
    }
}

impl Expectation<'_> {
    /// Returns once the cluster is ready. The brokers must have started, and the caller limits the time.
    pub(super) async fn establish(&self, io: &Io, timeout: Duration) -> anyhow::Result<()> {
        let config = ClientConfig {
            call_timeout: timeout,
            retry_backoff: POLL_INTERVAL,
            retry_backoff_max: 4 * POLL_INTERVAL,
            ..ClientConfig::new(self.brokers.values().cloned().collect(), EndpointKind::Brokers)
        };
        let client = Client::new(io.clone(), config);
        let open = |broker: &'_ Endpoint| {
            let Endpoint { host, port } = broker.clone();
            async move { Connection::open(io, &host, port, ConnectionConfig::default()).await }
        };
        let connections = try_join_all(self.brokers.values().map(open)).await?;
        let mut leaders = self.wait_for_agreement(&connections, &[]).await?;
        if self.is_complete {
            let created = try_join_all(self.topics.iter().map(|topic| topic.create(&client)));
            try_join(created, self.load_coordinators(&client, &leaders)).await?;
            leaders = self.wait_for_agreement(&connections, self.topics).await?;
        }
        // A leader opens its log after the metadata names it. The client retries until each one responds.
        let latest = leaders.into_keys().map(|partition| (partition, LATEST_TIMESTAMP));
        client
            .list_offsets(&latest.collect(), IsolationLevel::ReadUncommitted)
            .await?;
        Ok(())
    }

    /// Waits until all brokers know the `topics` and report the same leaders.
    async fn wait_for_agreement(&self, connections: &[Connection], topics: &[Topic]) -> anyhow::Result<Leaders> {
        let request = requests::metadata(None::<[&str; 0]>, false);
        loop {
            let responses = try_join_all(connections.iter().map(|connection| connection.send(&request))).await?;
            let mut views = Vec::from_iter(responses.iter().map(|response| self.find_leaders(response)));
            views.dedup();
            if let [Some(leaders)] = views.as_slice()
                && (topics.iter()).all(|topic| leaders.contains_key(&TopicPartition::new(&topic.name, 0)))
            {
                return Ok(leaders.clone());
            }
            time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns `None` unless the metadata lists exactly the running brokers, and their replicas are in sync. The test can
    /// then kill another node without losing a partition.
    fn find_leaders(&self, metadata: &MetadataResponse) -> Option<Leaders> {
        let is_running = |id: &i32| self.brokers.contains_key(id);
        let is_in_sync = |partition: &MetadataResponsePartition| {
            let mut replicas = partition.replica_nodes.iter().filter(|id| is_running(id));
            replicas.all(|id| partition.isr_nodes.contains(id))
        };
        let brokers = &metadata.brokers;
        if brokers.len() != self.brokers.len() || !brokers.iter().all(|broker| is_running(&broker.node_id)) {
            return None;
        }
        let mut leaders = Leaders::new();
        for topic in &metadata.topics {
            for partition in &topic.partitions {
                if is_running(&partition.leader_id) && is_in_sync(partition) {
                    let name = TopicPartition::new(topic.name.as_deref()?, partition.partition_index);
                    leaders.insert(name, partition.leader_id);
                } else if self.is_complete || partition.leader_id >= 0 {
                    return None;
                }
            }
        }
        Some(leaders)
    }

    /// Sends a request to every partition of the group and transaction coordinators. The first one creates the topic.
    async fn load_coordinators(&self, client: &Client, existing: &Leaders) -> anyhow::Result<()> {
        let select_keys = |topic: &str, partitions: i32| {
            let is_wanted = self.creates_internal_topics || existing.contains_key(&TopicPartition::new(topic, 0));
            // The hash code of a single character is its code point, so consecutive characters cover all partitions.
            let count = if is_wanted {
                partitions.unsigned_abs() as usize
            } else {
                0
            };
            ('a'..).take(count).map(String::from)
        };
        let groups = select_keys(
            "__consumer_offsets",
            self.config.get(keys::OFFSETS_TOPIC_NUM_PARTITIONS),
        );
        let transactions = select_keys(
            "__transaction_state",
            self.config.get(keys::TRANSACTION_STATE_LOG_NUM_PARTITIONS),
        );
        let groups = try_join_all(groups.map(|group| describe_group(client, group)));
        let transactions = try_join_all(transactions.map(|id| describe_transaction(client, id)));
        try_join(groups, transactions).await?;
        Ok(())
    }
}

async fn describe_group(client: &Client, group: String) -> Result<(), ClientError> {
    let request = DescribeGroupsRequest {
        groups: vec![group.clone()],
        ..Default::default()
    };
    let response = client.send_to_coordinator(CoordinatorKey::Group(&group), &request, |response| {
        ErrorCode(response.groups.first().map_or(0, |group| group.error_code))
    });
    ignore_denial(response.await)
}

async fn describe_transaction(client: &Client, id: String) -> Result<(), ClientError> {
    let request = DescribeTransactionsRequest {
        transactional_ids: vec![id.clone()],
        ..Default::default()
    };
    let response = client.send_to_coordinator(CoordinatorKey::TransactionalId(&id), &request, |response| {
        ErrorCode(response.transaction_states.first().map_or(0, |state| state.error_code))
    });
    ignore_denial(response.await)
}

/// Accepts an authorization failure, because the ACLs of a test need not cover the fixture's anonymous requests.
fn ignore_denial<T>(response: Result<T, ClientError>) -> Result<(), ClientError> {
    match response.as_ref().err().and_then(ClientError::code) {
        Some(ErrorCode::GROUP_AUTHORIZATION_FAILED | ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED) => Ok(()),
        _ => response.map(drop),
    }
}

const EXPECTED_TOPIC: &str = "expected NAME or NAME:PARTITIONS with at least one partition, such as orders:3";
