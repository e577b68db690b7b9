//! One thread's connections to one source broker, and the requests that a partition sends over them.
//!
//! All connections are opened before the first request and are never replaced. Every response therefore comes from the broker
//! process that the partition was validated against, even if that broker restarts and loses records without a new epoch.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use klamm_client::{
    ClientError, Connection, ConnectionConfig, Endpoint, IsolationLevel, fetch_partition, fetch_request, fetch_topic,
    fetched_bytes, fetched_partition, open_with_retries, requests,
};
use klamm_io::{Io, TaskKind, time};
use klamm_protocol::ApiKey;
use klamm_protocol::messages::fetch_request::FetchRequest;
use klamm_protocol::messages::fetch_response::FetchResponse;
use klamm_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};
use klamm_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderEpochRequest, OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use klamm_replica::FetchPosition;
use klamm_types::{ErrorCode, LeaderEpoch, Offset, TopicPartition, Uuid};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::OwnedTask;
use super::budget::FetchBudget;
use super::session::{Fetched, Session};
use crate::source::AUTHENTICATION_RETRIES;

pub(super) struct Link {
    connections: Arc<Connections>,
    /// Limits the partitions that validate concurrently, each of which holds one batch.
    pub(super) validations: Semaphore,
    catch_up_count: AtomicUsize,
    _task: OwnedTask,
}

struct Connections {
    io: Io,
    /// A broker handles a connection's requests in order, so the session, validations and lagging partitions have their own.
    all: Vec<Connection>,
    fetch_version: i16,
    budget: Arc<FetchBudget>,
    session: Session,
}

/// A partition's leader in the source, in one leader epoch.
pub(super) struct SourceLeader {
    pub(super) link: Arc<Link>,
    pub(super) name: TopicPartition,
    /// The source's topic ID. If it has none, the local ID identifies the topic within the session.
    pub(super) topic_id: Uuid,
    pub(super) has_topic_id: bool,
    pub(super) epoch: LeaderEpoch,
}

/// A response with its share of the mirror's fetch window.
pub(super) type BudgetedFetch = (Fetched, Option<OwnedSemaphorePermit>);

impl Link {
    /// Opens a link whose session fails when `fenced` completes.
    pub(super) async fn open(
        io: &Io,
        endpoint: &Endpoint,
        config: ConnectionConfig,
        has_topic_ids: bool,
        budget: Arc<FetchBudget>,
        fenced: BoxFuture<'static, ClientError>,
    ) -> Result<Self, ClientError> {
        let config = ConnectionConfig {
            dead_peer_timeout: Some(DEAD_PEER_TIMEOUT),
            retained_bytes_max: RETAINED_BYTES_MAX,
            in_flight_max: 2 * VALIDATIONS_MAX,
            ..config
        };
        // A source can limit the authentications per second, so the connections are opened one at a time.
        let mut all = vec![open_with_retries(io, endpoint, &config, AUTHENTICATION_RETRIES).await?];
        while all.len() < FIRST_CATCH_UP + CATCH_UP_CONNECTIONS {
            all.push(open_with_retries(io, endpoint, &config, VALID_CREDENTIALS_RETRIES).await?);
        }
        let version = all[SESSION].negotiated_version::<FetchRequest>()?;
        let connections = Arc::new(Connections {
            io: io.clone(),
            all,
            fetch_version: if has_topic_ids {
                version
            } else {
                version.min(TOPIC_ID_VERSION - 1)
            },
            budget,
            session: Session::default(),
        });
        Ok(Self {
            _task: OwnedTask(io.tasks.spawn(TaskKind::Mirror, connections.clone().run(fenced))),
            connections,
            validations: Semaphore::new(VALIDATIONS_MAX),
            catch_up_count: AtomicUsize::new(0),
        })
    }

    pub(super) fn is_usable(&self) -> bool {
        self.session().error().is_none() && !self.connections.all.iter().any(Connection::is_closed)
    }

    pub(super) fn session(&self) -> &Session {
        &self.connections.session
    }

    pub(super) fn fetches_by_topic_id(&self) -> bool {
        self.connections.fetch_version >= TOPIC_ID_VERSION
    }
}

impl Connections {
    async fn run(self: Arc<Self>, fenced: BoxFuture<'static, ClientError>) {
        let _counted = self.budget.sessions.increment_scoped();
        let max_bytes = || self.budget.session_bytes();
        let Err(error) = tokio::select! {
            biased;
            failed = self.session.run(&self.io, max_bytes, |request| self.fetch(SESSION, request)) => failed,
            failed = self.keep_alive() => failed,
            error = fenced => Err(error),
        };
        self.session.close(error);
    }

    /// Keeps the broker from closing an idle connection, after which all partitions would have to validate again.
    async fn keep_alive(&self) -> Result<!, ClientError> {
        loop {
            time::sleep(KEEP_ALIVE_INTERVAL).await;
            for connection in &self.all {
                connection.send(&requests::metadata(Some([""; 0]), false)).await?;
            }
        }
    }

    /// Sends a fetch within the mirror's rate limit, and waits for the throttle time of the source's quota (KIP-219).
    async fn fetch(&self, connection: usize, request: FetchRequest) -> Result<FetchResponse, ClientError> {
        let ticket = self.budget.wait_for_rate().await;
        let started = self.io.clock.monotonic();
        let response = self.all[connection].send_version(&request, self.fetch_version).await;
        let partitions = response
            .iter()
            .flat_map(|all| &all.responses)
            .flat_map(|topic| &topic.partitions);
        let bytes = partitions.map(|data| fetched_bytes(data).len()).sum();
        self.budget.charge(&ticket, bytes);
        self.budget.adapt(bytes, self.io.clock.monotonic().since(started));
        let response = response?;
        ClientError::check(response.error_code, None)?;
        if let Ok(throttle_ms @ 1..) = u64::try_from(response.throttle_time_ms) {
            time::sleep(Duration::from_millis(throttle_ms).min(KEEP_ALIVE_INTERVAL)).await;
        }
        Ok(response)
    }
}

impl SourceLeader {
    /// Waits in the fetch session until the source's log no longer ranges from `start` to `end`.
    pub(super) async fn wait_for_change(&self, start: Offset, end: Offset) -> Result<Fetched, ClientError> {
        let position = FetchPosition {
            leader_epoch: self.epoch,
            offset: end,
            last_epoch: LeaderEpoch::NONE,
            log_start: Offset::UNKNOWN,
        };
        let key = (self.topic_id, self.name.partition);
        let fetched = self
            .link
            .session()
            .wait_for_change(&self.name.topic, key, position, start)
            .await?;
        ClientError::check(fetched.data.error_code, None).map(|()| fetched)
    }

    /// Fetches this partition alone, so that a read from the source's remote storage delays no caught-up partition.
    pub(super) async fn catch_up(
        &self,
        offset: Offset,
        wanted_bytes: u64,
        wait_ms: i32,
    ) -> Result<BudgetedFetch, ClientError> {
        let budget = &self.link.connections.budget;
        let _counted = budget.count_fetch();
        let (max_bytes, share) = budget.reserve(wanted_bytes).await;
        let connection =
            FIRST_CATCH_UP + self.link.catch_up_count.fetch_add(1, Ordering::Relaxed) % CATCH_UP_CONNECTIONS;
        Ok((self.fetch(connection, offset, max_bytes, wait_ms).await?, Some(share)))
    }

    /// Fetches the first batch that ends at or after `offset`.
    pub(super) async fn fetch_batch(&self, offset: Offset, wait_ms: i32) -> Result<Fetched, ClientError> {
        self.fetch(VALIDATION, offset, 1, wait_ms).await
    }

    /// Returns the first offset at or after `timestamp`, or -1 if there is none.
    pub(super) async fn list_offset(&self, timestamp: i64, isolation: IsolationLevel) -> Result<Offset, ClientError> {
        let partition = ListOffsetsPartition {
            partition_index: self.name.partition.0,
            current_leader_epoch: self.epoch.0,
            timestamp,
            ..Default::default()
        };
        let request = ListOffsetsRequest {
            replica_id: -1,
            isolation_level: isolation as i8,
            topics: vec![ListOffsetsTopic {
                name: self.name.topic.to_string(),
                partitions: vec![partition],
                ..Default::default()
            }],
            timeout_ms: REMOTE_LOOKUP_TIMEOUT_MS,
            ..Default::default()
        };
        let response = self.link.connections.all[VALIDATION].send(&request).await?;
        let result = response.topics.iter().flat_map(|topic| &topic.partitions).next();
        let result = result.ok_or_else(|| missing_result(ApiKey::ListOffsets))?;
        ClientError::check(result.error_code, None)?;
        if timestamp < 0 && result.offset < 0 {
            return Err(missing_result(ApiKey::ListOffsets));
        }
        Ok(Offset(result.offset))
    }

    /// Returns the source's largest epoch up to `epoch` and its end offset, or `None` if the source does not provide them.
    pub(super) async fn find_epoch_end(
        &self,
        epoch: LeaderEpoch,
    ) -> Result<Option<(LeaderEpoch, Offset)>, ClientError> {
        let partition = OffsetForLeaderPartition {
            partition: self.name.partition.0,
            current_leader_epoch: self.epoch.0,
            leader_epoch: epoch.0,
            ..Default::default()
        };
        let request = OffsetForLeaderEpochRequest {
            replica_id: -1,
            topics: vec![OffsetForLeaderTopic {
                topic: self.name.topic.to_string(),
                partitions: vec![partition],
                ..Default::default()
            }],
            ..Default::default()
        };
        let response = match self.link.connections.all[VALIDATION].send(&request).await {
            Err(ClientError::UnsupportedVersion { .. }) => return Ok(None),
            response => response?,
        };
        let result = response.topics.iter().flat_map(|topic| &topic.partitions).next();
        let result = result.ok_or_else(|| missing_result(ApiKey::OffsetForLeaderEpoch))?;
        // Before Kafka 2.3, only brokers may send this request.
        if ErrorCode(result.error_code) == ErrorCode::CLUSTER_AUTHORIZATION_FAILED {
            return Ok(None);
        }
        ClientError::check(result.error_code, None)?;
        Ok((result.end_offset >= 0).then_some((LeaderEpoch(result.leader_epoch), Offset(result.end_offset))))
    }

    async fn fetch(
        &self,
        connection: usize,
        offset: Offset,
        max_bytes: i32,
        max_wait_ms: i32,
    ) -> Result<Fetched, ClientError> {
        let connections = &self.link.connections;
        loop {
            let mut partition = fetch_partition(self.name.partition.0, offset.0, max_bytes);
            partition.current_leader_epoch = self.epoch.0;
            let topic = fetch_topic(&self.name.topic, self.topic_id, vec![partition]);
            let request = fetch_request(vec![topic], max_bytes, Some(max_wait_ms));
            let requested_at_ms = connections.io.clock.wall().0;
            let response = connections.fetch(connection, request).await?;
            let is_throttled = response.throttle_time_ms > 0;
            if let Some(data) = fetched_partition(response) {
                ClientError::check(data.error_code, None)?;
                return Ok(Fetched {
                    data,
                    requested_at_ms,
                    _in_use: None,
                });
            } else if !is_throttled {
                return Err(missing_result(ApiKey::Fetch));
            }
        }
    }
}

fn missing_result(api: ApiKey) -> ClientError {
    ClientError::Code {
        code: ErrorCode::UNKNOWN_SERVER_ERROR,
        message: Some(format!("the {api} response has no result for the partition")),
    }
}

const SESSION: usize = 0;
const VALIDATION: usize = 1;
const FIRST_CATCH_UP: usize = 2;
/// The TCP window limits the rate of each connection to a distant source.
const CATCH_UP_CONNECTIONS: usize = 4;
/// The first connection has proven the credentials, so the others wait longer for a source that many links compete for.
const VALID_CREDENTIALS_RETRIES: u32 = 30;
const VALIDATIONS_MAX: usize = 32;
/// The first Fetch version that identifies topics by their IDs.
const TOPIC_ID_VERSION: i16 = 13;
const RETAINED_BYTES_MAX: usize = 256 << 10;
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(50);
const DEAD_PEER_TIMEOUT: Duration = Duration::from_secs(10);
const REMOTE_LOOKUP_TIMEOUT_MS: i32 = 20_000;
