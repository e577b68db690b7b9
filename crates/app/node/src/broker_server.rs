//! The broker role, like Kafka's `BrokerServer`: its logs, its cluster membership and its metadata subscribers.
//!
//! Startup order: apply the dynamic configs, register, wait for the registration to appear in the metadata, open the
//! assigned logs, accept clients, and get unfenced. Shutdown is the reverse: leave the cluster, then close the logs once
//! the tasks have stopped.

use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use klamm_client::ConnectionConfig;
use klamm_config::{NodeConfig, SelfHealingConfig, keys};
use klamm_coordinator_runtime::Coordinators;
use klamm_io::{Clock, Io, NetworkThreads, SocketAddr, TaskKind, ThreadHandle, time, watch};
use klamm_lifecycle::{
    BrokerLifecycle, BrokerSession, EarlyFailover, start_alter_partition_sender, wait_for_first_image,
};
use klamm_logging::load_bar;
use klamm_quorum::{MetadataPublisher, MetadataUpdate, QuorumStatus};
use klamm_registry_runtime::Registry;
use klamm_remote::{RemoteLogManager, SegmentStorage};
use klamm_replica::{Directory, ReplicaManager};
use klamm_server::{Apis, BoundListener, Broker, BrokerParts};
use klamm_share_partitions::SharePartitions;
use klamm_types::{BrokerEpoch, Offset, Uuid};
use tokio::sync::mpsc;

use crate::agent_server::AgentServer;
use crate::blocked_threads;
use crate::broker_listeners::{self, BrokerListeners};
use crate::broker_metadata::MetadataSubscribers;
use crate::broker_threads::BrokerThreads;
use crate::directories::{self, LockedDirectory};
use crate::disk_wait::run_disk_step;
use crate::membership::{self, Incarnation};
use crate::remote_storage;
use crate::self_healing;
use crate::shared_server::SharedServer;
use crate::start_error::StartError;

/// A running broker.
pub(crate) struct BrokerServer {
    config: Arc<NodeConfig>,
    replicas: Arc<ReplicaManager>,
    lifecycle: BrokerLifecycle,
    quorum: watch::Receiver<QuorumStatus>,
    addresses: Vec<(String, SocketAddr)>,
    /// The state of the request handlers, which the listeners own.
    pub(crate) handlers: Weak<Broker>,
    pub(crate) registry: Registry,
    /// The threads that run the replica fetchers.
    _fetcher_threads: Arc<NetworkThreads>,
    /// `None` if tiered storage is disabled.
    _remote_logs: Option<RemoteLogManager>,
    pub(crate) threads: BrokerThreads,
}

/// A broker's subscriptions to metadata updates.
pub(crate) struct BrokerUpdates {
    replicas: mpsc::Receiver<MetadataUpdate>,
    lifecycle: mpsc::Receiver<MetadataUpdate>,
}

impl BrokerUpdates {
    pub(crate) fn subscribe(publisher: &mut MetadataPublisher) -> Self {
        Self {
            replicas: publisher.subscribe(),
            lifecycle: publisher.subscribe(),
        }
    }
}

impl BrokerServer {
    /// Starts a broker and returns once the broker serves clients. `sockets` are the listeners that the properties file
    /// defines.
    pub(crate) async fn start(
        shared: &SharedServer,
        directories: &[LockedDirectory],
        sockets: Vec<BoundListener>,
        updates: BrokerUpdates,
        storage: Option<SegmentStorage>,
        agent: Option<&AgentServer>,
        incarnation_id: Option<Uuid>,
    ) -> Result<Self, StartError> {
        let static_config = &shared.config;
        let shared = &with_dynamic_configs(shared).await?;
        let sockets = broker_listeners::apply_dynamic_configs(shared, static_config, sockets).await?;
        let addresses = broker_listeners::addresses(&sockets)?;
        let listeners = BrokerListeners::start(shared, sockets);
        let SharedServer { io, config, quorum, .. } = shared;
        let replicas = open_replicas(io, config, directories).await?;
        let session = start_session(shared);
        let threads = BrokerThreads::start(io, config)?;
        let background = &threads.background;
        let suspended = threads.background.suspend();
        let subscribers = MetadataSubscribers::new(shared, &session, listeners.clone(), &threads);
        let remote_logs = remote_storage::connect(shared, storage, &replicas)?;
        let (coordinators, share_partitions) = start_coordinators(shared, &replicas, &subscribers, &threads);
        let incarnation = Incarnation::new(io, incarnation_id, &replicas, session.clone());
        let assignments = subscribers.assignments.clone();
        blocked_threads::start_watchdog(shared, &replicas);
        let fetcher_threads = background.enter(|| start_replication(shared, &replicas, incarnation.id))?;
        let applied = start_applying_metadata(io, config, &replicas, updates.replicas, subscribers, background);
        session.early_failover().start(io, applied.clone());
        let updates = updates.lifecycle;
        let lifecycle = membership::register_broker(shared, &replicas, incarnation, &addresses, updates, background);
        self_healing::start(shared, &replicas, &lifecycle, &threads, assignments);
        load_bar::show(&io.tasks, replicas.watch_loading(), lifecycle.watch());
        agent.inspect(|agent| agent.observe(&lifecycle, &replicas));
        let parts = BrokerParts {
            io: io.clone(),
            config: config.clone(),
            cluster_id: shared.cluster_id.clone(),
            metadata: shared.metadata.clone(),
            replicas: replicas.clone(),
            configs: shared.configs.clone(),
            log_levels: klamm_logging::process_levels(),
            lifecycle: lifecycle.clone(),
            controller: membership::forwarding_channel(shared, &threads.markers),
            quorum: quorum.clone(),
            coordinators,
            share_partitions,
            security: shared.security.clone(),
            authorization: shared.authorization.clone(),
            audit: shared.audit.clone(),
            registry: shared.schema_registry(),
        };
        let registry = parts.registry.clone();
        let broker = background.enter(|| Broker::new(parts));
        drop(suspended);
        catch_up(&lifecycle, replicas.clone(), applied, background).await?;
        listeners.open(Apis::Broker(broker.clone())).await?;
        lifecycle.unfence().await.then_some(()).ok_or(StartError::Stopped)?;
        background.enter(|| remote_logs.iter().for_each(RemoteLogManager::start));
        background.enter(|| shared.start_mirroring(replicas.clone(), broker.mirrors.clone()));
        Ok(Self {
            config: config.clone(),
            replicas,
            lifecycle,
            quorum: quorum.watch(),
            addresses,
            handlers: Arc::downgrade(&broker),
            registry,
            _fetcher_threads: fetcher_threads,
            _remote_logs: remote_logs,
            threads,
        })
    }

    /// Returns the bound address of each listener at startup.
    pub(crate) fn addresses(&self) -> &[(String, SocketAddr)] {
        &self.addresses
    }

    pub(crate) fn replicas(&self) -> Arc<ReplicaManager> {
        self.replicas.clone()
    }

    pub(crate) fn lifecycle(&self) -> BrokerLifecycle {
        self.lifecycle.clone()
    }

    /// Returns a function that returns the reason why this broker cannot lead all its partitions.
    pub(crate) fn impairment_check(&self) -> klamm_http::ImpairmentCheck {
        let session = self.lifecycle.session().clone();
        let replicas = Arc::downgrade(&self.replicas);
        Box::new(move || {
            let has_hung_disk = !replicas.upgrade()?.hung_directories().is_empty();
            let health = session.health();
            health
                .impairment()
                .or(health.isolation())
                .or(has_hung_disk.then_some("a log directory hangs"))
        })
    }

    pub(crate) fn disk_hang_check(&self) -> Box<klamm_http::DiskHangCheck> {
        let replicas = Arc::downgrade(&self.replicas);
        Box::new(move || {
            replicas
                .upgrade()
                .is_some_and(|replicas| !replicas.longest_disk_hang().is_zero())
        })
    }

    /// Performs a controlled shutdown, which moves this broker's leaderships to other brokers. Returns `false` if the quorum is lost.
    pub(crate) async fn controlled_shutdown(&self, clock: &dyn Clock) -> bool {
        if !self.config.get(keys::CONTROLLED_SHUTDOWN_ENABLE) {
            return true;
        }
        let shutdown = async {
            let mut shutdown = pin!(self.lifecycle.controlled_shutdown());
            if time::timeout(SLOW_SHUTDOWN_THRESHOLD, &mut shutdown).await.is_err() {
                tracing::warn!(
                    target: "kafka.server.BrokerServer",
                    "Waiting up to {} minutes for the controller to move this broker's partition leaderships; send Ctrl-C \
                     or SIGTERM again to stop immediately",
                    CONTROLLED_SHUTDOWN_TIMEOUT.as_secs() / 60
                );
                // An unresponsive controller must not prevent the node from stopping.
                let _ = time::timeout(CONTROLLED_SHUTDOWN_TIMEOUT, shutdown).await;
            }
        };
        tokio::select! {
            biased;
            () = shutdown => true,
            () = wait_for_quorum_loss(&self.quorum, clock) => {
                tracing::warn!(
                    target: "kafka.server.BrokerServer",
                    "Skipping controlled shutdown because no controller is available: too many controllers are \
                     unreachable to elect a leader, or this controller's disk is full"
                );
                false
            }
        }
    }

    /// Closes the logs and marks the log directories as cleanly shut down. All tasks that use the logs must have stopped.
    pub(crate) async fn close(&self) {
        let epoch = self.lifecycle.status().epoch.unwrap_or(BrokerEpoch(-1));
        self.replicas.close(epoch).await;
    }
}

/// Waits for the metadata, and returns a copy of `shared` whose configuration includes the dynamic configs.
async fn with_dynamic_configs(shared: &SharedServer) -> Result<SharedServer, StartError> {
    let SharedServer { io, config, quorum, .. } = shared;
    let timeout = config.duration(keys::INITIAL_BROKER_REGISTRATION_TIMEOUT_MS);
    let published = wait_for_first_image(io, config.node_id(), quorum, &shared.metadata, timeout).await?;
    if published.last_offset == Offset::UNKNOWN {
        return Err(StartError::Stopped);
    }
    let config = shared.configs.load(&published.image);
    let errors = shared.configs.security_errors();
    if !errors.is_empty() {
        return Err(StartError::DynamicConfigs(
            errors.join(" ").trim_end_matches('.').to_owned(),
        ));
    }
    Ok(SharedServer {
        config,
        ..shared.clone()
    })
}

/// Returns once no controller has been available for longer than a restart takes, whatever the reason.
async fn wait_for_quorum_loss(quorum: &watch::Receiver<QuorumStatus>, clock: &dyn Clock) {
    let mut available_at = clock.monotonic();
    loop {
        // A contact notifies no watcher.
        time::sleep(QUORUM_POLL_INTERVAL).await;
        let now = clock.monotonic();
        let status = quorum.borrow();
        if status.has_controller() {
            available_at = available_at.max(status.contacted_at.unwrap_or(now));
        } else if now.since(available_at) >= CONTROLLER_RESTART_WAIT {
            return;
        }
    }
}

/// Waits until the broker is ready to accept clients. First, the metadata must contain the broker's registration and the
/// assigned logs must be open. In addition, space is freed on full disks, stray logs are renamed, and the controller is
/// notified of replicas that have lost records.
async fn catch_up(
    lifecycle: &BrokerLifecycle,
    replicas: Arc<ReplicaManager>,
    mut applied: watch::Receiver<Offset>,
    background: &ThreadHandle,
) -> Result<(), StartError> {
    if !lifecycle.wait_until_caught_up().await {
        return Err(StartError::Stopped);
    }
    let registered_at = lifecycle.status().epoch.map_or(Offset::ZERO, |epoch| Offset(epoch.0));
    let reached = applied.wait_for(|offset| *offset >= registered_at).await;
    reached.map_err(|_| StartError::Stopped)?;
    let prepare = Box::pin(async move {
        replicas.free_disk_space().await;
        replicas.remove_strays().await;
        replicas.wait_until_lost_replicas_reported().await;
    });
    let prepared = background.run::<()>(TaskKind::LogRecovery, prepare).await;
    prepared.ok_or(StartError::Stopped)
}

fn start_session(shared: &SharedServer) -> BrokerSession {
    let timeout = shared.config.duration(keys::BROKER_SESSION_TIMEOUT_MS);
    let healing = SelfHealingConfig::new(&shared.config);
    let early_failover = if healing.is_enabled || healing.disconnect_grace.is_some() {
        EarlyFailover::new(timeout, &shared.quorum.status())
    } else {
        EarlyFailover::default()
    };
    BrokerSession::new(timeout)
        .with_quorum(shared.quorum.watch())
        .with_early_failover(early_failover)
        .with_contact_checks(&shared.io, healing.fetch_period)
}

async fn open_replicas(
    io: &Io,
    config: &Arc<NodeConfig>,
    locked: &[LockedDirectory],
) -> Result<Arc<ReplicaManager>, StartError> {
    let log_dirs = config.log_dirs();
    tracing::info!(target: "kafka.log.LogManager", "Loading logs from log dirs {}", log_dirs.join(", "));
    let mut opened = Vec::new();
    for dir in locked {
        let Some(name) = log_dirs.iter().find(|path| Path::new(path) == dir.log_dir.path()) else {
            continue;
        };
        let log_dir = dir.log_dir.clone();
        let id = dir.id;
        match run_disk_step(io, name, move || Directory::open(log_dir, id)).await {
            Ok(directory) => opened.push(Arc::new(directory)),
            Err(error) => directories::log_skipped_directory(dir.log_dir.path(), &error),
        }
    }
    if opened.is_empty() {
        return Err(StartError::NoLogDir(log_dirs.join(", ")));
    }
    Ok(ReplicaManager::new(
        io.clone(),
        config.node_id(),
        config.clone(),
        opened,
    ))
}

fn start_coordinators(
    shared: &SharedServer,
    replicas: &Arc<ReplicaManager>,
    subscribers: &MetadataSubscribers,
    threads: &BrokerThreads,
) -> (Coordinators, SharePartitions) {
    let io = &shared.io;
    let metadata = &shared.metadata;
    let shards = subscribers.coordinators.clone();
    let connection = ConnectionConfig {
        security: shared.inter_broker_security(),
        thread: Some(threads.markers.clone()),
        ..ConnectionConfig::default()
    };
    threads.markers.enter(|| {
        let coordinators = Coordinators::start(io, &shared.config, metadata, replicas, shards, connection);
        let share_partitions = SharePartitions::new(io, metadata.clone(), replicas.clone(), &coordinators);
        (coordinators, share_partitions)
    })
}

/// Starts the replica fetchers and the task that sends ISR changes to the controller.
fn start_replication(
    shared: &SharedServer,
    replicas: &Arc<ReplicaManager>,
    incarnation: Uuid,
) -> Result<Arc<NetworkThreads>, StartError> {
    let tasks = shared.io.tasks.child("replication");
    // The pool grows with the number of fetchers.
    let threads = Arc::new(shared.io.network_threads("klamm-fetch", 1, tasks.clone())?);
    replicas.start_fetching(
        &threads,
        &shared.cluster_id,
        incarnation,
        shared.inter_broker_security(),
    );
    let channel = membership::controller_channel(shared, "alter-partition", membership::FORWARDING_RETRY_TIMEOUT);
    start_alter_partition_sender(replicas.clone(), shared.metadata.clone(), channel, &tasks);
    Ok(threads)
}

/// Starts applying metadata to the replicas. Returns a watch on the metadata offset up to which leader and follower roles
/// have been applied.
fn start_applying_metadata(
    io: &Io,
    config: &NodeConfig,
    replicas: &Arc<ReplicaManager>,
    updates: mpsc::Receiver<MetadataUpdate>,
    subscribers: MetadataSubscribers,
    background: &ThreadHandle,
) -> watch::Receiver<Offset> {
    let tasks = io.tasks.child("replicas");
    let applied = subscribers.start(io, replicas, updates, &tasks, background);
    let metadata_dir = PathBuf::from(config.metadata_log_dir());
    tasks.spawn(
        TaskKind::LogDirFailure,
        watch_directories(replicas.clone(), metadata_dir),
    );
    background.enter(|| replicas.start_housekeeping(&tasks, config));
    applied
}

/// Returns a fatal error once all log directories have failed, or the metadata log directory has failed. Kafka halts in the
/// same cases.
async fn watch_directories(replicas: Arc<ReplicaManager>, metadata_dir: PathBuf) -> Result<(), String> {
    let mut offline = replicas.watch_offline();
    let directories = replicas.directories();
    let metadata_directory = directories.iter().find(|dir| dir.log_dir().path() == metadata_dir);
    let metadata_dir_id = metadata_directory.map(|dir| dir.id());
    let have_all_failed = |failed: &[Uuid]| failed.len() >= directories.len();
    let is_fatal =
        |failed: &Vec<Uuid>| have_all_failed(failed) || metadata_dir_id.is_some_and(|id| failed.contains(&id));
    if offline.wait_for(is_fatal).await.is_err() {
        return Ok(());
    }
    Err(if have_all_failed(&offline.borrow()) {
        "Shutdown broker because all log dirs have failed".to_owned()
    } else {
        format!(
            "Shutdown broker because the metadata log dir {} has failed",
            metadata_dir.display()
        )
    })
}

/// How long the broker waits for its controlled shutdown to complete. Kafka uses the same timeout.
const CONTROLLED_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5 * 60);
/// The time that a restarting controller is expected to need until it accepts connections again.
const CONTROLLER_RESTART_WAIT: Duration = Duration::from_secs(5);
const QUORUM_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A controlled shutdown that takes longer than this is logged.
const SLOW_SHUTDOWN_THRESHOLD: Duration = Duration::from_secs(2);
