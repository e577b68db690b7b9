//! A minimal node with one voter and one broker, running its real listeners on a simulated host.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use klamm_builders::requests;
use klamm_channels::BrokerChannels;
use klamm_client::{Connection, ConnectionConfig};
use klamm_config::{NodeConfig, Properties};
use klamm_controller::{Activation, ControllerConfig};
use klamm_coordinator_runtime::{CoordinatorShards, Coordinators};
use klamm_io::sim::{self, SimHost, Simulation};
use klamm_io::{Io, TaskKind};
use klamm_lifecycle::{
    AdvertisedListener, BrokerLifecycle, BrokerLifecycleConfig, BrokerSession, ControllerChannel,
    ControllerChannelConfig, ControllerRegistrar, ControllerRegistrationConfig, start_alter_partition_sender,
};
use klamm_log::LogDir;
use klamm_metadata::MetadataVersion;
use klamm_protocol::Request;
use klamm_quorum::{
    BootstrapMetadata, ControllerHandle, FormatOptions, MetadataCache, MetadataPublisher, Quorum, QuorumConfig,
    QuorumHandle, SnapshotConfig, format,
};
use klamm_raft::{ReplicaKey, Voter, VoterSet};
use klamm_registry_runtime::{Registry, RegistryParts};
use klamm_replica::{Directory, ReplicaManager};
use klamm_server::{
    Apis, Audit, Authorization, BoundListener, Broker, BrokerParts, ControllerNode, ControllerParts, DynamicConfigs,
    LogLevels, NodeSecurity, ROOT_LOGGER, SocketServer,
};
use klamm_share_partitions::SharePartitions;
use klamm_types::{ErrorCode, NodeId, Uuid};
use parking_lot::Mutex;

pub(crate) const CLUSTER_ID: &str = "NRKYJUxCS0SPNH2sUVRQLg";
pub(crate) const CLIENT_PORT: u16 = 9092;
pub(crate) const CONTROLLER_PORT: u16 = 9093;
const LOG_DIR: &str = "/log";

pub(crate) struct Node {
    host: SimHost,
    /// Another host, which runs no node.
    pub(crate) other_host: SimHost,
    pub(crate) metadata: MetadataCache,
    pub(crate) lifecycle: BrokerLifecycle,
    pub(crate) replicas: Arc<ReplicaManager>,
    pub(crate) configs: Arc<DynamicConfigs>,
    pub(crate) share_partitions: SharePartitions,
    pub(crate) broker: Arc<Broker>,
    pub(crate) sockets: SocketServer,
    /// The time from startup until the broker was unfenced.
    pub(crate) started_in: Duration,
}

/// A test implementation of log levels that stores the levels without affecting logging.
#[derive(Debug)]
struct Levels(Mutex<BTreeMap<String, String>>);

impl LogLevels for Levels {
    fn all(&self) -> BTreeMap<String, String> {
        self.0.lock().clone()
    }

    fn set(&self, logger: &str, level: &str) -> bool {
        self.0.lock().insert(logger.to_owned(), level.to_owned()).is_some()
    }

    fn unset(&self, logger: &str) -> bool {
        let mut levels = self.0.lock();
        let root = levels.get(ROOT_LOGGER).cloned().unwrap_or_default();
        levels.insert(logger.to_owned(), root).is_some()
    }
}

/// Runs `test` against a new node with `extra_properties` added to its properties file.
pub(crate) fn with_node<F: Future<Output = ()>>(extra_properties: &str, test: impl FnOnce(Node) -> F) {
    with_memory_limit(None, extra_properties, test);
}

/// Like [`with_node`], in a cgroup with this memory limit in bytes.
pub(crate) fn with_memory_limit<F: Future<Output = ()>>(
    memory_limit: Option<u64>,
    extra_properties: &str,
    test: impl FnOnce(Node) -> F,
) {
    sim::run(1, |simulation| async move {
        test(Node::start(&simulation, config(extra_properties), memory_limit).await).await
    });
}

fn directory_id() -> Uuid {
    Uuid::from_u64_pair(0x1234, 0x5678)
}

fn config(extra_properties: &str) -> Arc<NodeConfig> {
    let text = format!(
        "process.roles=broker,controller\nnode.id=1\ncontroller.quorum.bootstrap.servers=node:{CONTROLLER_PORT}\n\
         listeners=PLAINTEXT://node:{CLIENT_PORT},CONTROLLER://node:{CONTROLLER_PORT}\n\
         controller.listener.names=CONTROLLER\nlog.dirs={LOG_DIR}\n{extra_properties}"
    );
    let properties = Properties::parse(text.as_bytes()).unwrap();
    Arc::new(NodeConfig::from_properties(&properties, &[]).unwrap())
}

fn controller_endpoint() -> klamm_raft::Endpoint {
    klamm_raft::Endpoint {
        listener: "CONTROLLER".to_owned(),
        host: "node".to_owned(),
        port: CONTROLLER_PORT,
    }
}

/// Formats the disk with a dynamic quorum (a voters record) or a static one (kraft.version 0).
fn format_disk(io: &Io, has_dynamic_quorum: bool) {
    let voter = Voter::new(ReplicaKey::new(NodeId(1), directory_id()), vec![controller_endpoint()]);
    let options = FormatOptions {
        release_version: Some(MetadataVersion::LATEST_PRODUCTION),
        initial_voters: has_dynamic_quorum.then(|| VoterSet::new([voter])),
        has_dynamic_quorum,
        ..FormatOptions::new(NodeId(1), CLUSTER_ID, LOG_DIR.into())
    };
    format(io, &options).unwrap();
}

fn cordoned_directories(configs: Arc<DynamicConfigs>) -> impl Fn() -> Vec<Uuid> {
    move || vec![directory_id(); configs.node().cordoned_log_dirs().len()]
}

fn listener(name: &str, port: u16) -> AdvertisedListener {
    AdvertisedListener {
        name: name.to_owned(),
        host: "node".to_owned(),
        port,
        security_protocol: 0,
    }
}

fn quorum_config(config: &NodeConfig) -> QuorumConfig {
    QuorumConfig::new(config, CLUSTER_ID, directory_id(), vec![controller_endpoint()])
}

fn channel(io: &Io, quorum: &QuorumHandle, name: &'static str) -> ControllerChannel {
    // As in a real node, a heartbeat is repeated after one interval, so the session survives a slow metadata disk.
    let timeout = Duration::from_secs(if name == "heartbeat" { 2 } else { 30 });
    let config = ControllerChannelConfig::new(name, NodeId(1), "CONTROLLER", timeout, timeout);
    ControllerChannel::new(io, config, quorum.watch())
}

fn registry(io: &Io, metadata: &MetadataCache) -> Registry {
    Registry::new(RegistryParts {
        io: io.clone(),
        metadata: metadata.clone(),
        brokers: BrokerChannels::new(io, metadata.clone(), "PLAINTEXT", ConnectionConfig::default()),
        topic: "_schemas".to_owned(),
        group: "schema-registry".to_owned(),
        is_exclusive: false,
        default_level: Default::default(),
        accepted_start_offset: 0,
    })
}

fn host_with_limit(simulation: &Simulation, memory_limit: Option<u64>) -> (SimHost, Io) {
    let host = simulation.host("node");
    let io = Io {
        memory_limit,
        ..host.io()
    };
    (host, io)
}

impl Node {
    async fn start(simulation: &Simulation, config: Arc<NodeConfig>, memory_limit: Option<u64>) -> Self {
        let (host, io) = host_with_limit(simulation, memory_limit);
        format_disk(&io, config.properties().get("controller.quorum.voters").is_none());
        let started_at = io.clock.monotonic();
        let quorum = Quorum::start(&io, quorum_config(&config)).await.unwrap();
        let controller = start_controller(&io, &config, &quorum);
        let mut publisher = MetadataPublisher::new();
        let metadata = publisher.cache();
        let [replica_updates, broker_updates, registrar_updates] = std::array::from_fn(|_| publisher.subscribe());
        publisher.start(&io, &quorum, SnapshotConfig::new(&config));
        let replicas = replica_manager(&io, &config);
        let configs = DynamicConfigs::new(config.clone());
        let (security, sockets) = start_sockets(&io, &config).await;
        let session = BrokerSession::new(Duration::from_secs(9));
        let shards = CoordinatorShards::start(&io, &config, &session, &[]);
        let coordinators = Coordinators::start(&io, &config, &metadata, &replicas, shards.clone(), Default::default());
        let share_partitions = SharePartitions::new(&io, metadata.clone(), replicas.clone(), &coordinators);
        apply_metadata_updates(&io, replica_updates, &replicas, &configs, &sockets, shards);
        register_controller(&io, &quorum, registrar_updates);
        send_isr_changes(&io, &quorum, &replicas, &metadata);
        let lifecycle = start_lifecycle(&io, &quorum, session, &replicas, &configs, broker_updates);
        let log_levels = log_levels();
        let audit = Audit::start(&io, &config, CLUSTER_ID).unwrap();
        let authorization = Authorization::new(&config, metadata.clone(), audit.clone()).unwrap();
        let broker = Broker::new(BrokerParts {
            io: io.clone(),
            config: config.clone(),
            cluster_id: CLUSTER_ID.to_owned(),
            metadata: metadata.clone(),
            replicas: replicas.clone(),
            configs: configs.clone(),
            log_levels: log_levels.clone(),
            controller: channel(&io, &quorum, "forwarding"),
            lifecycle: lifecycle.clone(),
            quorum: quorum.clone(),
            coordinators,
            share_partitions: share_partitions.clone(),
            registry: registry(&io, &metadata),
            security,
            authorization: authorization.clone(),
            audit: audit.clone(),
        });
        let controller_node = ControllerNode::new(ControllerParts {
            io: io.clone(),
            config: config.clone(),
            cluster_id: CLUSTER_ID.to_owned(),
            metadata: metadata.clone(),
            quorum,
            controller,
            configs: configs.clone(),
            log_levels,
            authorization,
            audit,
        });
        open_sockets(&io, &config, &sockets, &broker, &controller_node).await;
        assert!(lifecycle.wait_until_caught_up().await && lifecycle.unfence().await);
        Self {
            started_in: io.clock.monotonic().since(started_at),
            host,
            other_host: simulation.host("stranger"),
            metadata,
            lifecycle,
            replicas,
            configs,
            share_partitions,
            broker,
            sockets,
        }
    }

    pub(crate) fn io(&self) -> Io {
        self.host.io()
    }

    /// Moves the wall clock by `milliseconds`. A negative value moves the clock backward.
    pub(crate) fn step_clock(&self, milliseconds: i64) {
        self.host.clock.step_wall(milliseconds);
    }

    /// Suspends the node's tasks for `duration`, like `SIGSTOP`.
    pub(crate) async fn pause_for(&self, duration: Duration) {
        self.host.pause();
        klamm_io::time::sleep(duration).await;
        self.host.resume();
    }

    pub(crate) fn disk(&self) -> &sim::SimDisk {
        &self.host.disk
    }

    pub(crate) async fn connect(&self, port: u16) -> Connection {
        Connection::open(&self.io(), "node", port, ConnectionConfig::default())
            .await
            .unwrap()
    }

    /// Sends one request in the highest version on a new connection to the broker.
    pub(crate) async fn send<R: Request>(&self, request: &R) -> R::Response {
        self.connect(CLIENT_PORT).await.send(request).await.unwrap()
    }

    /// Sends one request in the highest version on a new connection to the controller.
    pub(crate) async fn send_to_controller<R: Request>(&self, request: &R) -> R::Response {
        self.connect(CONTROLLER_PORT).await.send(request).await.unwrap()
    }

    /// Creates a topic, and waits until the node knows it.
    pub(crate) async fn create_topic(&self, name: &str, partitions: i32) -> ErrorCode {
        let request = requests::create_topic(requests::new_topic(name, partitions, 1), 1000);
        let response = self.send(&request).await;
        let code = ErrorCode(response.topics[0].error_code);
        if code == ErrorCode::NONE {
            self.wait_until(|image| image.topics.id(name).is_some()).await;
        }
        code
    }

    pub(crate) fn has_topic(&self, name: &str) -> bool {
        self.metadata.load().image.topics.get_by_name(name).is_some()
    }

    /// Waits until the published metadata satisfies `reached`.
    pub(crate) async fn wait_until(&self, reached: impl Fn(&klamm_metadata::MetadataImage) -> bool) {
        while !reached(&self.metadata.load().image) {
            klamm_io::time::sleep(Duration::from_millis(1)).await;
        }
    }
}

fn start_controller(io: &Io, config: &Arc<NodeConfig>, quorum: &QuorumHandle) -> ControllerHandle {
    let activation = Activation {
        bootstrap_records: BootstrapMetadata::read(&*io.disk, Path::new(LOG_DIR)).unwrap().records,
    };
    let controller_config = ControllerConfig::new(config.clone(), CLUSTER_ID);
    ControllerHandle::start(io, quorum.clone(), controller_config, activation).unwrap()
}

fn send_isr_changes(io: &Io, quorum: &QuorumHandle, replicas: &Arc<ReplicaManager>, metadata: &MetadataCache) {
    let isr_channel = channel(io, quorum, "alter-partition");
    start_alter_partition_sender(replicas.clone(), metadata.clone(), isr_channel, &io.tasks);
}

fn start_lifecycle(
    io: &Io,
    quorum: &QuorumHandle,
    session: BrokerSession,
    replicas: &ReplicaManager,
    configs: &Arc<DynamicConfigs>,
    updates: tokio::sync::mpsc::Receiver<klamm_quorum::MetadataUpdate>,
) -> BrokerLifecycle {
    let heartbeats = channel(io, quorum, "heartbeat");
    let config = lifecycle_config(io, session);
    let offline = replicas.watch_offline();
    let cordoned = cordoned_directories(configs.clone());
    BrokerLifecycle::start(io, config, heartbeats, updates, offline, cordoned, || {})
}

fn lifecycle_config(io: &Io, session: BrokerSession) -> BrokerLifecycleConfig {
    BrokerLifecycleConfig {
        log_mailbox: Default::default(),
        node_id: NodeId(1),
        cluster_id: CLUSTER_ID.to_owned(),
        incarnation_id: klamm_metadata::incarnation_id(io.random.uuid(), ""),
        listeners: vec![listener("PLAINTEXT", CLIENT_PORT)],
        rack: None,
        directories: vec![directory_id()],
        previous_epoch: None,
        heartbeat_interval: Duration::from_secs(2),
        registration_timeout: Duration::from_secs(60),
        directory_failure_timeout: Duration::from_secs(30),
        session,
    }
}

fn replica_manager(io: &Io, config: &Arc<NodeConfig>) -> Arc<ReplicaManager> {
    let log_dir = Arc::new(LogDir::open(io.disk.clone(), Path::new(LOG_DIR)).unwrap());
    let directory = Arc::new(Directory::open(log_dir, directory_id()).unwrap());
    let replicas = ReplicaManager::new(io.clone(), NodeId(1), config.clone(), vec![directory]);
    replicas.start_housekeeping(&io.tasks, config);
    replicas
}

fn apply_metadata_updates(
    io: &Io,
    mut updates: tokio::sync::mpsc::Receiver<klamm_quorum::MetadataUpdate>,
    replicas: &Arc<ReplicaManager>,
    configs: &Arc<DynamicConfigs>,
    sockets: &SocketServer,
    coordinators: CoordinatorShards,
) {
    let replicas = replicas.clone();
    let configs = configs.clone();
    let sockets = sockets.clone();
    io.tasks.spawn(TaskKind::MetadataPublisher, async move {
        while let Some(update) = updates.recv().await {
            let image = &update.published.image;
            if let Some(config) = configs.apply(&update.delta, image) {
                sockets.set_config(&config).await;
                replicas.set_node_config(config, image);
            }
            sockets.set_client_quotas(&image.client_quotas).await;
            coordinators
                .notify_metadata(&update.delta, &update.published, configs.node())
                .await;
            replicas.apply_metadata(&update.delta, image);
            replicas.readiness().set_applied_offset(update.published.last_offset);
            replicas.wait_for_disk_work().await;
            coordinators.apply_elections(&update.delta, &replicas).await;
        }
    });
}

fn register_controller(
    io: &Io,
    quorum: &QuorumHandle,
    updates: tokio::sync::mpsc::Receiver<klamm_quorum::MetadataUpdate>,
) {
    let registration = ControllerRegistrationConfig {
        node_id: NodeId(1),
        incarnation_id: io.random.uuid(),
        listeners: vec![listener("CONTROLLER", CONTROLLER_PORT)],
    };
    ControllerRegistrar::start(io, registration, channel(io, quorum, "registration"), updates);
}

fn log_levels() -> Arc<dyn LogLevels> {
    let root = (ROOT_LOGGER.to_owned(), "INFO".to_owned());
    Arc::new(Levels(Mutex::new([root].into())))
}

async fn start_sockets(io: &Io, config: &Arc<NodeConfig>) -> (NodeSecurity, SocketServer) {
    let security = NodeSecurity::load(io, config).await.unwrap();
    let sockets = SocketServer::start(io, config, security.clone(), io.tasks.child("sockets")).await;
    (security, sockets.unwrap())
}

async fn open_sockets(
    io: &Io,
    config: &NodeConfig,
    sockets: &SocketServer,
    broker: &Arc<Broker>,
    controller: &Arc<ControllerNode>,
) {
    for endpoint in config.listeners().bound() {
        let apis = match endpoint.listener.as_str() {
            "CONTROLLER" => Apis::Controller(controller.clone()),
            _ => Apis::Broker(broker.clone()),
        };
        let bound = BoundListener::bind(io, endpoint, config).await.unwrap();
        sockets.open(bound, config, apis).unwrap();
    }
}
