//! A node's handle to the schema registry. It has no thread, connection or metric until it is first used.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::{fmt, io};

use klamm_channels::BrokerChannels;
use klamm_io::{Io, NetworkThreads, TaskKind};
use klamm_metadata::ConfigResource;
use klamm_mirror::schema_ids;
use klamm_quorum::MetadataCache;
use klamm_registry::{Access, Level, RegistryState, Request, Response};
use klamm_replica::MirrorStateReader;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::StoreError;
use crate::barrier::Barrier;
use crate::reader::Reader;
use crate::recovery::maintain;
use crate::store::{Call, Store};
use crate::writer::{Draft, Writer};

/// Clones share the same registry. All methods may be called on any thread, and are cancel safe.
#[derive(Clone)]
pub struct Registry(Arc<Shared>);

#[derive(Clone)]
pub struct RegistryParts {
    pub io: Io,
    pub metadata: MetadataCache,
    /// The connection settings, with the broker's credentials.
    pub brokers: BrokerChannels,
    pub topic: String,
    /// The group of another registry. Writes are rejected while it has members.
    pub group: String,
    /// Whether the operator has declared that no other registry will start, which allows changes under any leader.
    pub is_exclusive: bool,
    /// The compatibility level of the subjects for which the topic stores none.
    pub default_level: Level,
    /// The offset before which the operator accepts that records of the topic were deleted.
    pub accepted_start_offset: i64,
}

struct Shared {
    parts: RegistryParts,
    service: OnceLock<Service>,
    start_lock: Mutex<()>,
    mirrors: Mutex<MirrorStateReader>,
}

struct Service {
    store: Arc<Store>,
    barrier: Arc<Barrier>,
    writer: Arc<Writer>,
    request_slots: Semaphore,
    thread: NetworkThreads,
}

impl Registry {
    pub fn new(parts: RegistryParts) -> Self {
        Self(Arc::new(Shared {
            parts,
            service: OnceLock::new(),
            start_lock: Mutex::new(()),
            mirrors: Mutex::default(),
        }))
    }

    /// Starts loading and repairing the topic. A node that only validates records does not call this, and never writes.
    pub fn start(&self) -> io::Result<()> {
        let service = self.service().map_err(io::Error::other)?;
        let writer = service.writer.clone();
        let store = service.store.clone();
        let parts = self.0.parts.clone();
        service.thread.spawn(0, TaskKind::SchemaRegistry, |_| async move {
            maintain(&parts, &store, &writer).await;
        });
        Ok(())
    }

    /// Executes a request on the current state. During an outage, only the reads of known schemas succeed.
    pub async fn execute(&self, request: Request, access: Arc<dyn Access + Send + Sync>) -> Response {
        let mut request = request.with_default_level(self.0.parts.default_level);
        if request.may_write() {
            request = request.with_mirrors(self.find_mirrors_with_unknown_ids());
        }
        let call = Arc::new(Call { request, access });
        let result = match self.service() {
            Ok(service) => service
                .execute(&call)
                .await
                .inspect_err(|_| service.store.metrics.errors.add(1)),
            Err(error) => Err(error),
        };
        result.unwrap_or_else(|error| call.request.error_response(&error.to_api_error(&self.0.parts.topic)))
    }

    /// Waits up to five seconds until the state has every record that was committed before the call.
    pub async fn barrier(&self) -> Result<(), StoreError> {
        self.service()?.barrier.pass().await.map(drop)
    }

    /// Calls `read`, which must be quick, or returns `None` if the state is not loaded. The absence of a schema is
    /// meaningful only after [`Self::barrier`].
    pub fn read<T>(&self, read: impl FnOnce(&RegistryState) -> T) -> Option<T> {
        let store = &self.0.service.get()?.store;
        store.read(|replay| (replay.tail.load_count > 0).then(|| read(&replay.state)))
    }

    /// Returns a number that increases after every change of the state. A cache must read it before it reads the state.
    pub fn generation(&self) -> u64 {
        self.0.service.get().map_or(0, |service| service.store.generation())
    }

    fn find_mirrors_with_unknown_ids(&self) -> BTreeSet<u64> {
        let published = self.0.parts.metadata.load();
        let image = &published.image;
        let mut reader = self.0.mirrors.lock();
        reader.update(image);
        let defaults = ConfigResource::default_broker();
        let names = image.configs.for_resource(&defaults).map(|(name, _)| name);
        let topic_id = image.topics.get_by_name(&self.0.parts.topic).map(|topic| topic.id);
        schema_ids::find_mirrors_with_unknown_ids(reader.state(), names, topic_id)
    }

    fn service(&self) -> Result<&Service, StoreError> {
        if let Some(service) = self.0.service.get() {
            return Ok(service);
        }
        let _starting = self.0.start_lock.lock();
        if let Some(service) = self.0.service.get() {
            return Ok(service);
        }
        let service = Service::start(&self.0.parts).map_err(|error| StoreError::Start(error.to_string()))?;
        Ok(self.0.service.get_or_init(|| service))
    }
}

impl fmt::Debug for Registry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Registry").finish_non_exhaustive()
    }
}

impl Service {
    fn start(parts: &RegistryParts) -> io::Result<Self> {
        let thread = parts.io.network_threads(THREAD, 1, parts.io.tasks.child(THREAD))?;
        let store = Arc::new(Store::new(&parts.io));
        let barrier = Arc::new(Barrier::new(parts, store.clone()));
        thread.spawn(0, TaskKind::SchemaRegistry, |_| Reader::new(parts, store.clone()).run());
        thread.spawn(0, TaskKind::SchemaRegistry, |_| barrier.clone().run());
        Ok(Self {
            writer: Arc::new(Writer::new(parts, store.clone(), barrier.clone())),
            request_slots: Semaphore::new(PENDING_REQUESTS_MAX),
            store,
            barrier,
            thread,
        })
    }

    async fn execute(&self, call: &Arc<Call>) -> Result<Response, StoreError> {
        let request = &call.request;
        let _pending = self.store.metrics.pending_requests.increment_scoped();
        if !request.needs_state() {
            return Ok(self.store.decide(call).await.response);
        }
        if let Some(response) = self.try_read(call).await {
            return Ok(response);
        }
        let _slot = self.request_slots.try_acquire().map_err(|_| StoreError::Overloaded)?;
        if self.store.has_last_copy() && request.operation() == "ExportSchemas" {
            return Ok(self.store.decide(call).await.response);
        }
        match self.barrier.pass().await {
            Ok(_) => {}
            Err(error) if error.is_transient() => return self.read_after_timeout(call).await.ok_or(error),
            Err(error) => return Err(error),
        }
        let tail = self.store.tail()?;
        let decision = self.store.decide(call).await;
        let response = if decision.records.is_empty() {
            decision.response
        } else {
            Box::pin(self.writer.write(call, Draft { tail, decision })).await?
        };
        // This includes a registration that found its schema, because the client regards it as its own write.
        if request.may_write() {
            self.barrier.outlast_leases().await;
        }
        Ok(response)
    }

    /// Serves a read under the lease, or during an outage one that accepts a stale state. Returns `None` if the
    /// request needs a barrier. A failure or an inferred context needs one, because the schema may just have been added.
    async fn try_read(&self, call: &Arc<Call>) -> Option<Response> {
        let has_lease = self.barrier.has_lease();
        if call.request.may_write() || !(has_lease || call.request.accepts_stale_state()) {
            return None;
        }
        let is_proven = has_lease || Box::pin(self.barrier.try_renew_lease()).await;
        if !is_proven && self.store.read(|replay| replay.tail.load_count == 0) {
            return None;
        }
        let decision = self.store.decide(call).await;
        if decision.response.status != 200 || decision.is_context_inferred {
            return None;
        }
        self.store.metrics.unproven_reads.add((!is_proven).into());
        Some(decision.response)
    }

    /// Serves the other reads of a deserializer from an outdated state. They first wait for the barrier, so that a leader
    /// change does not hide an acknowledged write. An inferred context could select the wrong schema.
    async fn read_after_timeout(&self, call: &Arc<Call>) -> Option<Response> {
        if !call.request.accepts_stale_state_after_timeout() || self.store.read(|replay| replay.tail.load_count == 0) {
            return None;
        }
        let decision = self.store.decide(call).await;
        if decision.response.status != 200 || decision.is_context_inferred {
            return None;
        }
        self.store.metrics.unproven_reads.add(1);
        Some(decision.response)
    }
}

const THREAD: &str = "klamm-schemas";
/// The maximum number of requests that wait for a barrier or for the writer.
const PENDING_REQUESTS_MAX: usize = 1024;
