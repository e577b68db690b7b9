//! A test broker that runs one kind of coordinator on a partition with a second replica. The second replica never fetches,
//! so the high watermark does not advance while that replica is in the ISR.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use klamm_builders::metadata_records;
use klamm_config::{NodeConfig, Properties};
use klamm_coordinator_runtime::shard::{CoordinatorEpoch, Outbox, ShardError, ShardMachine, Shards, ShardsConfig};
use klamm_io::sim::Simulation;
use klamm_io::time;
use klamm_lifecycle::BrokerSession;
use klamm_log::LogDir;
use klamm_metadata::{METADATA_VERSION, MetadataDelta, MetadataImage};
use klamm_protocol::MetadataRecord;
use klamm_protocol::messages::PartitionRecord;
use klamm_records::Compression;
use klamm_replica::{Directory, ReplicaManager};
use klamm_types::{NodeId, PartitionId, Uuid};
use parking_lot::Mutex;

pub(super) const LOCAL: i32 = 1;
pub(super) const REMOTE: i32 = 2;
/// The ID of the topic `data`, which has one partition on the other broker.
pub(super) const DATA_TOPIC_ID: Uuid = Uuid::from_u64_pair(8, 2);
const STATE_TOPIC_ID: Uuid = Uuid::from_u64_pair(8, 1);

pub(super) struct Broker<M: ShardMachine> {
    shards: Shards<M>,
    pub(super) replicas: Arc<ReplicaManager>,
    image: MetadataImage,
    outbox: Arc<RecordingOutbox<M::Outgoing>>,
}

struct RecordingOutbox<O>(Mutex<Vec<O>>);

impl<O: Send> Outbox<O> for RecordingOutbox<O> {
    fn send(&self, _: CoordinatorEpoch, outgoing: Vec<O>) {
        self.0.lock().extend(outgoing);
    }
}

impl<M: ShardMachine> Broker<M> {
    /// Starts a broker that leads the coordinator's partition and is its only in-sync replica.
    pub(super) async fn start(
        simulation: &Simulation,
        machine: impl Fn() -> M + Send + Sync + 'static,
        update: impl FnOnce(Arc<MetadataImage>) -> M::Update,
    ) -> Self {
        let io = simulation.host("broker").io();
        let log_dir = LogDir::open(io.disk.clone(), Path::new("/logs")).unwrap();
        let directory = Directory::open(Arc::new(log_dir), Uuid::from_u64_pair(7, 1)).unwrap();
        let config = ShardsConfig {
            node_id: NodeId(LOCAL),
            session: BrokerSession::new(Duration::from_secs(9)),
            threads: Vec::new(),
            workers: 1,
            compression: Compression::None,
            commit_timeout: Duration::from_secs(5),
            load_bytes_max: 1 << 20,
        };
        let outbox = Arc::new(RecordingOutbox(Mutex::new(Vec::new())));
        let mut broker = Self {
            shards: Shards::start(&io, config, outbox.clone(), machine),
            replicas: ReplicaManager::new(io, NodeId(LOCAL), node_config(), vec![Arc::new(directory)]),
            image: MetadataImage::default(),
            outbox,
        };
        let mut records = vec![MetadataRecord::feature_level(METADATA_VERSION, 25)];
        records.extend(topic(M::TOPIC, STATE_TOPIC_ID, &[LOCAL, REMOTE]));
        records.extend(topic("data", DATA_TOPIC_ID, &[REMOTE]));
        let delta = broker.apply_to_replicas(&records).await;
        broker.shards.broadcast(&update(Arc::new(broker.image.clone()))).await;
        broker.apply_to_coordinator(&delta).await;
        broker
    }

    pub(super) async fn call(&self, call: M::Call) -> Result<M::CallResponse, ShardError> {
        self.shards.call(PartitionId(0), call).await
    }

    /// Returns the messages that the coordinator has sent to other nodes since this method was last called.
    pub(super) fn take_sent(&self) -> Vec<M::Outgoing> {
        std::mem::take(&mut *self.outbox.0.lock())
    }

    /// Adds the other replica to the ISR: records that are appended from now on stay above the high watermark.
    pub(super) async fn stall_replication(&mut self) {
        self.elect(LOCAL, &[LOCAL, REMOTE]).await;
    }

    /// Shrinks the ISR to this broker alone, so that the high watermark advances to the log end.
    pub(super) async fn commit_log(&mut self) {
        self.elect(LOCAL, &[LOCAL]).await;
    }

    /// Moves the leadership away and back, so that a new coordinator loads a log that ends above the high watermark.
    pub(super) async fn reload_with_uncommitted_records(&mut self) {
        self.elect(REMOTE, &[LOCAL, REMOTE]).await;
        self.elect(LOCAL, &[LOCAL, REMOTE]).await;
        let partition = self.replicas.partition_by_name(M::TOPIC, PartitionId(0)).unwrap();
        let high_watermark = partition.high_watermark_under(partition.leader_epoch()).unwrap();
        assert!(high_watermark < partition.log_end_offset().unwrap());
    }

    /// Makes the local replica a follower. The coordinator is not notified.
    pub(super) async fn demote_replica(&mut self) {
        self.apply_to_replicas(&[election(REMOTE, &[LOCAL, REMOTE])]).await;
    }

    async fn elect(&mut self, leader: i32, isr: &[i32]) {
        let delta = self.apply_to_replicas(&[election(leader, isr)]).await;
        self.apply_to_coordinator(&delta).await;
    }

    async fn apply_to_replicas(&mut self, records: &[MetadataRecord]) -> MetadataDelta {
        let mut delta = MetadataDelta::new(self.image.clone());
        for record in records {
            delta.replay(record).unwrap();
        }
        self.image = delta.image().clone();
        self.replicas.apply_metadata(&delta, &self.image);
        self.replicas.wait_for_disk_work().await;
        delta
    }

    async fn apply_to_coordinator(&self, delta: &MetadataDelta) {
        self.shards.apply_elections(delta, &self.replicas).await;
        time::sleep(Duration::from_millis(100)).await;
    }
}

pub(super) fn node_config() -> Arc<NodeConfig> {
    let text = "process.roles=broker,controller\nnode.id=1\nlisteners=PLAINTEXT://broker:9092,CONTROLLER://broker:9093\n\
                controller.listener.names=CONTROLLER\ncontroller.quorum.voters=1@broker:9093\nlog.dirs=/logs\n";
    let properties = Properties::parse(text.as_bytes()).unwrap();
    Arc::new(NodeConfig::from_properties(&properties, &[]).unwrap())
}

fn election(leader: i32, isr: &[i32]) -> MetadataRecord {
    metadata_records::leader_and_isr(STATE_TOPIC_ID, 0, leader, isr)
}

/// A topic with one partition, whose first replica is the leader and the only in-sync replica.
fn topic(name: &str, topic_id: Uuid, replicas: &[i32]) -> [MetadataRecord; 2] {
    let topic = metadata_records::topic(name, topic_id);
    let partition = PartitionRecord {
        partition_id: 0,
        topic_id,
        leader: replicas[0],
        leader_epoch: 0,
        partition_epoch: 0,
        isr: vec![replicas[0]],
        directories: vec![Uuid::UNASSIGNED_DIRECTORY; replicas.len()],
        replicas: replicas.to_vec(),
        ..Default::default()
    };
    [topic, MetadataRecord::Partition(partition)]
}
