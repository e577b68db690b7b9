//! Reads and writes the state of mirrors through Kafka's APIs, for brokers and commands alike.

mod history_reader;
mod history_topic;

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use klamm_channels::{BrokerQuery, Cluster, NameChange};
use klamm_client::{ClientError, LeaderCheck};
use klamm_io::time;
use klamm_metadata::MetadataImage;
use klamm_mirror::{
    BrokerReport, Definition, Entry, History, Lease, Mirror, MirrorId, Record, SourceLocation, StateChange,
    StoredState, validate_name,
};
use klamm_types::{ErrorCode, NodeId};

pub use history_reader::HistoryReader;
pub use klamm_replica::MirrorStateReader as StateReader;

/// A handle to the state in the destination cluster. Clones share their connections.
#[derive(Clone, Debug)]
pub struct Store {
    cluster: Cluster,
}

impl Store {
    pub fn new(cluster: Cluster) -> Self {
        Self { cluster }
    }

    pub fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// Reads the state from a broker whose metadata is proven current.
    pub async fn read(&self) -> Result<StoredState, ClientError> {
        self.cluster.prove_current(LeaderCheck::Lease).await?;
        let names = Box::pin(self.cluster.read_stored_names()).await?;
        Ok(StoredState::from_keys(names.iter().map(String::as_str)))
    }

    /// Adds entries and deletes the obsolete ones. In the returned state, a concurrent write may have taken precedence.
    pub async fn write(&self, state: &StoredState, entries: &[Entry]) -> Result<StoredState, ClientError> {
        self.apply(&state.plan_write(entries)).await
    }

    /// Applies a change in batches and returns the new state. After an error, any prefix of it may have been applied.
    pub async fn apply(&self, change: &StateChange) -> Result<StoredState, ClientError> {
        let mut changes: Vec<_> = change.added.iter().cloned().map(NameChange::Add).collect();
        changes.extend(change.removed.iter().cloned().map(NameChange::Remove));
        Box::pin(self.cluster.change_stored_names(&changes)).await?;
        self.read().await
    }

    /// Stores a new mirror, or fails with `DUPLICATE_RESOURCE` if its name is in use.
    pub async fn create(&self, name: &str, definition: Definition) -> Result<Mirror, ClientError> {
        let mut problems = definition.problems();
        problems.extend(validate_name(name).err());
        if !problems.is_empty() {
            return Err(error(ErrorCode::INVALID_CONFIG, problems.join("; ")));
        }
        let state = self.read().await?;
        if state.mirror_named(name).is_none() {
            let mirror = Mirror::new(MirrorId(self.cluster.io.random.next_u64()), name, definition);
            let state = self.write(&state, &mirror.creation_entries()).await?;
            if state.duplicates_of(&mirror).next().is_none() {
                return Ok(mirror);
            }
            // Of two concurrent creations, at least the later one finds the other.
            let removed = mirror.creation_entries().iter().map(Entry::key).collect();
            self.apply(&StateChange {
                added: Vec::new(),
                removed,
            })
            .await?;
        }
        let message = format!("another command has created a mirror named {name}; check klamm mirror status");
        Err(error(ErrorCode::DUPLICATE_RESOURCE, message))
    }

    /// Takes the lease unless it has a live holder, and returns whether `broker` holds it.
    pub async fn acquire_lease(
        &self,
        image: &MetadataImage,
        state: &StoredState,
        broker: NodeId,
    ) -> Result<bool, ClientError> {
        if let Some(holder) = lease_holder(image, state) {
            return Ok(holder == broker);
        }
        let Some(registration) = image.cluster.broker(broker).filter(|found| found.is_active()) else {
            return Ok(false);
        };
        let lease = Lease {
            term: state.lease().map_or(0, |lease| lease.term.saturating_add(1)),
            broker,
            broker_epoch: registration.epoch,
        };
        Ok(self.write(state, &[Entry::Lease(lease)]).await?.lease() == Some(lease))
    }

    /// Queries `brokers` concurrently. The result is `Ok(None)` for a broker that sends no report, such as Apache Kafka.
    pub async fn reports(
        &self,
        brokers: &[i32],
        timeout: Duration,
    ) -> BTreeMap<i32, Result<Option<BrokerReport>, ClientError>> {
        let mut queries = Vec::new();
        for broker in brokers {
            queries.push(self.query_report(*broker, timeout));
        }
        let reports = join_all(queries).await;
        if reports.iter().any(Result::is_err) {
            self.cluster.refresh_addresses().await;
        }
        brokers.iter().copied().zip(reports).collect()
    }

    async fn query_report(&self, broker: i32, timeout: Duration) -> Result<Option<BrokerReport>, ClientError> {
        let response = time::timeout(timeout, BrokerQuery::Mirrors.send(&self.cluster, broker)).await;
        let response = response.map_err(|_| ClientError::Timeout(format!("broker {broker} did not respond")))??;
        Ok(response.mirrors)
    }

    /// Lets a broker connect to a source. Returns the source's cluster ID or the broker's error, or `None` for a broker
    /// that runs no probe.
    pub async fn probe(
        &self,
        broker: i32,
        source: &SourceLocation,
    ) -> Result<Option<Result<String, String>>, ClientError> {
        let query = BrokerQuery::SourceProbe(source.clone());
        Ok(query.send(&self.cluster, broker).await?.source_cluster_id)
    }

    /// Appends records to `__klamm_mirror` in order, and creates the topic if it is missing. The records are committed on
    /// success. After an error, any prefix of them may be.
    pub async fn append(&self, records: &[Record]) -> Result<(), ClientError> {
        Box::pin(history_topic::append(&self.cluster, records)).await
    }

    /// Reads all of `__klamm_mirror`. The history is empty only if the topic is empty or is proven not to exist.
    pub async fn read_history(&self) -> Result<History, ClientError> {
        let mut reader = HistoryReader::default();
        reader.catch_up(self).await?;
        Ok(reader.into_history())
    }
}

/// Returns the broker that holds the lease, or `None` if it was fenced, is shutting down or has restarted.
pub fn lease_holder(image: &MetadataImage, state: &StoredState) -> Option<NodeId> {
    let lease = state.lease()?;
    let registration = image.cluster.broker(lease.broker)?;
    (registration.is_active() && registration.epoch == lease.broker_epoch).then_some(lease.broker)
}

/// Returns whether a write was rejected because the state has changed since it was read.
pub(crate) fn is_overtaken(error: &ClientError) -> bool {
    error.code() == Some(ErrorCode::INVALID_UPDATE_VERSION)
}

fn error(code: ErrorCode, message: String) -> ClientError {
    let message = Some(message);
    ClientError::Code { code, message }
}
