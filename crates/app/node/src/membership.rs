//! Cluster membership: the broker registers and maintains its session, and the controller registers its listeners.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use klamm_config::{Endpoint, keys};
use klamm_io::{Io, SocketAddr, ThreadHandle};
use klamm_lifecycle::{
    AdvertisedListener, BrokerLifecycle, BrokerLifecycleConfig, BrokerSession, ControllerChannel,
    ControllerChannelConfig, ControllerRegistrar, ControllerRegistrationConfig, start_log_reporter,
};
use klamm_metadata::{BOOT_ID_PATH, incarnation_id};
use klamm_quorum::MetadataUpdate;
use klamm_replica::ReplicaManager;
use klamm_types::{BrokerEpoch, Uuid};
use tokio::sync::mpsc;

use crate::shared_server::SharedServer;

/// One run of the broker process, as it registers with the controller.
pub(crate) struct Incarnation {
    pub(crate) id: Uuid,
    /// The broker epoch of the previous run, or `None` if records may have been lost since (KIP-966).
    pub(crate) previous_epoch: Option<BrokerEpoch>,
    pub(crate) session: BrokerSession,
}

impl Incarnation {
    pub(crate) fn new(io: &Io, id: Option<Uuid>, replicas: &ReplicaManager, session: BrokerSession) -> Self {
        let boot_id = io.disk.read(Path::new(BOOT_ID_PATH)).unwrap_or_default();
        Self {
            id: id.unwrap_or_else(|| incarnation_id(io.random.uuid(), &String::from_utf8_lossy(&boot_id))),
            previous_epoch: replicas.previous_broker_epoch(),
            session,
        }
    }
}

/// Creates a dedicated channel to the active controller. `retry_timeout` is the total time for a request, including
/// retries.
pub(crate) fn controller_channel(
    shared: &SharedServer,
    name: &'static str,
    retry_timeout: Duration,
) -> ControllerChannel {
    ControllerChannel::new(
        &shared.io,
        channel_config(shared, name, retry_timeout),
        shared.quorum.watch(),
    )
}

/// Creates the channel through which the node creates the audit topic.
pub(crate) fn audit_channel(shared: &SharedServer, retry_timeout: Duration) -> ControllerChannel {
    let mut channel = channel_config(shared, "audit", retry_timeout);
    klamm_server::AUDIT_CLIENT.clone_into(&mut channel.connection.client_id);
    ControllerChannel::new(&shared.io, channel, shared.quorum.watch())
}

/// Creates the channel that all request handlers share. Its connection runs on `thread`.
pub(crate) fn forwarding_channel(shared: &SharedServer, thread: &ThreadHandle) -> ControllerChannel {
    let mut channel = channel_config(shared, "forwarding", FORWARDING_RETRY_TIMEOUT);
    channel.connection.thread = Some(thread.clone());
    ControllerChannel::new(&shared.io, channel, shared.quorum.watch())
}

fn channel_config(shared: &SharedServer, name: &'static str, retry_timeout: Duration) -> ControllerChannelConfig {
    let config = &shared.config;
    let listener = config
        .listeners()
        .controller_names()
        .first()
        .map_or("CONTROLLER", String::as_str);
    let socket_timeout = config.duration(keys::CONTROLLER_SOCKET_TIMEOUT_MS);
    let mut channel = ControllerChannelConfig::new(name, config.node_id(), listener, retry_timeout, socket_timeout);
    channel.connection.dead_peer_timeout = config.dead_peer_timeout(keys::CONTROLLER_SOCKET_TIMEOUT_MS);
    channel.connection.security = shared.security.client(listener);
    channel
}

/// Starts broker registration. `bound` holds the addresses of its listeners.
pub(crate) fn register_broker(
    shared: &SharedServer,
    replicas: &Arc<ReplicaManager>,
    incarnation: Incarnation,
    bound: &[(String, SocketAddr)],
    updates: mpsc::Receiver<MetadataUpdate>,
    background: &ThreadHandle,
) -> BrokerLifecycle {
    let SharedServer { io, config, .. } = shared;
    let directories = replicas.directories();
    let lifecycle = BrokerLifecycleConfig {
        node_id: config.node_id(),
        cluster_id: shared.cluster_id.clone(),
        incarnation_id: incarnation.id,
        listeners: advertised_listeners(io, config.listeners().advertised_for_brokers(), bound),
        rack: config.get(keys::BROKER_RACK),
        directories: directories.iter().map(|dir| dir.id()).collect(),
        previous_epoch: incarnation.previous_epoch,
        heartbeat_interval: config.duration(keys::BROKER_HEARTBEAT_INTERVAL_MS),
        registration_timeout: config.duration(keys::INITIAL_BROKER_REGISTRATION_TIMEOUT_MS),
        directory_failure_timeout: config.duration(keys::LOG_DIR_FAILURE_TIMEOUT_MS),
        session: incarnation.session,
        log_mailbox: Arc::default(),
    };
    let channels = shared.broker_channels("log-reporter");
    background.enter(|| {
        start_log_reporter(
            &lifecycle.log_mailbox,
            replicas,
            channels,
            shared.metadata.clone(),
            &io.tasks,
        )
    });
    // Retry a heartbeat for at most one heartbeat interval, because the next heartbeat supersedes it.
    let channel = controller_channel(shared, "heartbeat", lifecycle.heartbeat_interval);
    let directory_ids: Vec<(PathBuf, Uuid)> = directories
        .iter()
        .map(|dir| (dir.log_dir().path().to_owned(), dir.id()))
        .collect();
    let configs = shared.configs.clone();
    let cordoned = move || {
        let cordoned = configs.node().cordoned_log_dirs();
        let is_cordoned = |path: &PathBuf| cordoned.iter().any(|dir| Path::new(dir) == path);
        let cordoned = directory_ids.iter().filter(|(path, _)| is_cordoned(path));
        cordoned.map(|(_, id)| *id).collect()
    };
    let manager = replicas.clone();
    let resign_leaderships = move || manager.resign_leaderships();
    let offline = replicas.watch_offline();
    BrokerLifecycle::start(io, lifecycle, channel, updates, offline, cordoned, resign_leaderships)
}

/// Starts controller registration.
pub(crate) fn register_controller(
    shared: &SharedServer,
    bound: &[(String, SocketAddr)],
    updates: mpsc::Receiver<MetadataUpdate>,
) {
    let SharedServer { io, config, .. } = shared;
    let registration = ControllerRegistrationConfig {
        node_id: config.node_id(),
        incarnation_id: io.random.uuid(),
        listeners: advertised_listeners(io, config.listeners().advertised_for_controllers(), bound),
    };
    ControllerRegistrar::start(
        io,
        registration,
        controller_channel(shared, "registration", REGISTRATION_RETRY_TIMEOUT),
        updates,
    );
}

/// Resolves the advertised listeners, substituting the bound port for port 0 and this machine's name for a missing
/// host.
pub(crate) fn advertised_listeners(
    io: &Io,
    endpoints: &[Endpoint],
    bound: &[(String, SocketAddr)],
) -> Vec<AdvertisedListener> {
    let listener = |endpoint: &Endpoint| {
        let bound_port = bound
            .iter()
            .find(|(name, _)| *name == endpoint.listener)
            .map(|(_, address)| address.port());
        AdvertisedListener {
            name: endpoint.listener.clone(),
            host: endpoint.host.clone().unwrap_or_else(|| io.net.local_host_name()),
            port: if endpoint.port == 0 {
                bound_port.unwrap_or(0)
            } else {
                endpoint.port
            },
            security_protocol: endpoint.security_protocol.id(),
        }
    };
    endpoints.iter().map(listener).collect()
}

/// How long a forwarded client request waits for a controller, as in Kafka.
pub(crate) const FORWARDING_RETRY_TIMEOUT: Duration = Duration::from_secs(60);
const _: () = assert!(FORWARDING_RETRY_TIMEOUT.as_millis() <= klamm_controller::FORWARDING_MS_MAX as u128);
/// How long a controller registration request waits for the active controller.
const REGISTRATION_RETRY_TIMEOUT: Duration = Duration::from_secs(5);
