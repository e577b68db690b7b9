//! The test fixture: a broker with one topic on a simulated disk, and the shards that run on the topic's partitions.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use klamm_builders::metadata_records;
use klamm_config::{NodeConfig, Properties};
use klamm_io::sim::{SimDisk, SimHost, Simulation};
use klamm_io::{Blocking, Io, Monotonic, time};
use klamm_lifecycle::BrokerSession;
use klamm_log::{AppendOrigin, LogDir, VerificationGuard};
use klamm_metadata::{METADATA_VERSION, MetadataDelta, MetadataImage};
use klamm_protocol::MetadataRecord;
use klamm_protocol::messages::partition_record::PartitionRecord;
use klamm_protocol::messages::remove_topic_record::RemoveTopicRecord;
use klamm_records::{BatchHeader, Batches, Compression};
use klamm_replica::{Append, Directory, Isolation, Partition, ReadRequest, ReplicaManager, Submission};
use klamm_types::{NodeId, Offset, PartitionId, ProducerEpoch, ProducerId, Sequence, Uuid};
use parking_lot::Mutex;

use super::sum_machine::{Call, Response, SumMachine};
use crate::shard::{CoordinatorEpoch, Outbox, ShardError, ShardMachine, Shards, ShardsConfig};

pub(super) const NODE: NodeId = NodeId(1);
pub(super) const OTHER: NodeId = NodeId(2);
const TOPIC: &str = SumMachine::TOPIC;
const TOPIC_ID: Uuid = Uuid::from_u64_pair(8, 1);

pub(super) struct Fixture {
    host: SimHost,
    pub(super) shards: Shards<SumMachine>,
    pub(super) session: BrokerSession,
    replicas: Arc<ReplicaManager>,
    image: MetadataImage,
    outbox: Arc<RecordingOutbox>,
}

/// Records the messages that the machines send to other nodes.
#[derive(Default)]
struct RecordingOutbox {
    messages: Mutex<Vec<&'static str>>,
    /// If this field is set, the outbox submits another call for each message that it receives, while the shards are
    /// locked.
    echo: Mutex<Option<Shards<SumMachine>>>,
}

impl Outbox<&'static str> for RecordingOutbox {
    fn send(&self, _: CoordinatorEpoch, outgoing: Vec<&'static str>) {
        self.messages.lock().extend(outgoing);
        if let Some(shards) = &*self.echo.lock() {
            drop(shards.submit(PartitionId(0), Call::AddAndSend("a", 1)));
        }
    }
}

impl Fixture {
    /// Starts with one loaded partition, of which this broker is the leader and only replica.
    pub(super) async fn with_leader(simulation: &Simulation) -> Self {
        let mut fixture = Self::new(simulation);
        fixture.apply(&topic(&[NODE])).await;
        fixture.wait_until_idle().await;
        fixture
    }

    /// Like [`Self::with_leader`], with one batch in the log, so that the next append runs on the submitting thread.
    pub(super) async fn with_segment(simulation: &Simulation) -> Self {
        let fixture = Self::with_leader(simulation).await;
        fixture.call(Call::Add("first", 0)).await.unwrap();
        fixture.wait_until_idle().await;
        fixture
    }

    pub(super) fn new(simulation: &Simulation) -> Self {
        let host = simulation.host("broker");
        let properties = Properties::parse(PROPERTIES.as_bytes()).unwrap();
        let config = Arc::new(NodeConfig::from_properties(&properties, &[]).unwrap());
        let log_dir = LogDir::open(host.io().disk, Path::new("/logs")).unwrap();
        let directory = Directory::open(Arc::new(log_dir), Uuid::from_u64_pair(7, 1)).unwrap();
        let mut delta = MetadataDelta::new(MetadataImage::default());
        let level = MetadataRecord::feature_level(METADATA_VERSION, 25);
        delta.replay(&level).unwrap();
        let outbox = Arc::<RecordingOutbox>::default();
        let session = BrokerSession::new(Duration::from_secs(9));
        Self {
            shards: start(&host, outbox.clone(), session.clone()),
            session,
            outbox,
            replicas: ReplicaManager::new(host.io(), NODE, config, vec![Arc::new(directory)]),
            image: delta.into_image(),
            host,
        }
    }

    pub(super) async fn apply(&mut self, records: &[MetadataRecord]) {
        let mut delta = MetadataDelta::new(self.image.clone());
        for record in records {
            delta.replay(record).unwrap();
        }
        self.image = delta.image().clone();
        self.replicas.apply_metadata(&delta, &self.image);
        self.replicas.wait_for_disk_work().await;
        self.shards.apply_elections(&delta, &self.replicas).await;
    }

    /// Sets whether the outbox reacts to each message by submitting a call that sends another message.
    pub(super) fn echo(&self, is_on: bool) {
        *self.outbox.echo.lock() = is_on.then(|| self.shards.clone());
    }

    /// Elects a leader in a new epoch.
    pub(super) async fn elect(&mut self, leader: NodeId, isr: &[NodeId]) {
        self.apply(&[election(leader, isr)]).await;
    }

    pub(super) async fn configure(&mut self, name: &str, value: &str) {
        self.apply(&[metadata_records::config(2, TOPIC, name, Some(value))])
            .await;
    }

    pub(super) async fn delete(&mut self) {
        self.apply(&[MetadataRecord::RemoveTopic(RemoveTopicRecord {
            topic_id: TOPIC_ID,
            ..Default::default()
        })])
        .await;
    }

    /// Replaces the shards by new ones that load the existing logs.
    pub(super) async fn restart_shards(&mut self) {
        self.shards = start(&self.host, self.outbox.clone(), self.session.clone());
        let delta = MetadataDelta::from_snapshot(MetadataImage::default(), self.image.clone());
        self.shards.apply_elections(&delta, &self.replicas).await;
        self.wait_until_idle().await;
    }

    /// Waits for short background work to finish.
    pub(super) async fn wait_until_idle(&self) {
        time::sleep(Duration::from_millis(100)).await;
    }

    pub(super) async fn call(&self, call: Call) -> Result<Response, ShardError> {
        self.shards.call(PartitionId(0), call).await
    }

    pub(super) async fn sum(&self, name: &'static str) -> i64 {
        match self.call(Call::Get(name)).await {
            Ok(Response::Sum(sum)) => sum,
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn partition(&self) -> Arc<Partition> {
        self.replicas.partition_by_name(TOPIC, PartitionId(0)).unwrap()
    }

    pub(super) fn sent(&self) -> Vec<&'static str> {
        self.outbox.messages.lock().clone()
    }

    /// Returns a verification guard, as if the transaction coordinator had verified this partition.
    pub(super) fn verify(&self, producer_id: ProducerId, producer_epoch: ProducerEpoch) -> Option<VerificationGuard> {
        let producer = (producer_id, producer_epoch, Sequence::NONE);
        self.partition()
            .start_verification(producer, false)
            .try_result()
            .unwrap()
            .unwrap()
    }

    /// Appends a batch directly to the log, bypassing the shard.
    pub(super) fn append(&self, mut batch: Vec<u8>) {
        let append = Append {
            needs_in_sync_min: false,
            origin: AppendOrigin::Coordinator,
            transaction_version: 0,
        };
        let header = BatchHeader::parse(&batch).unwrap().unwrap();
        let is_new = header.is_transactional() && !header.is_control();
        let producer = (header.producer_id(), header.producer_epoch(), header.base_sequence());
        let guard = is_new.then(|| {
            self.partition()
                .start_verification(producer, false)
                .try_result()
                .unwrap()
                .unwrap()
        });
        let batch = Submission {
            verification: guard.flatten(),
            ..Submission::from(batch.as_mut_slice())
        };
        self.partition()
            .append_blocking(Blocking::IN_TEST, batch, append, None)
            .unwrap();
    }

    /// Returns the record count of each batch in the log.
    pub(super) fn batches(&self) -> Vec<i32> {
        let read = self
            .partition()
            .read(ReadRequest::new(Offset::ZERO, 1 << 24, Isolation::Replica));
        let Some(region) = read.unwrap().region else {
            return Vec::new();
        };
        let mut bytes = vec![0; region.len as usize];
        region.file.read_exact_at(&mut bytes, region.position).unwrap();
        Batches::new(&bytes)
            .map(|batch| batch.unwrap().records_count())
            .collect()
    }

    pub(super) fn io(&self) -> Io {
        self.host.io()
    }

    pub(super) fn disk(&self) -> &SimDisk {
        &self.host.disk
    }

    pub(super) fn monotonic(&self) -> Monotonic {
        self.host.io().clock.monotonic()
    }

    /// Steps the wall clock by `ms` milliseconds.
    pub(super) fn step_clock(&self, ms: i64) {
        self.host.clock.step_wall(ms);
    }

    pub(super) fn now(&self) -> klamm_types::Timestamp {
        self.host.io().clock.wall()
    }
}

fn start(host: &SimHost, outbox: Arc<RecordingOutbox>, session: BrokerSession) -> Shards<SumMachine> {
    let config = ShardsConfig {
        node_id: NODE,
        session,
        threads: Vec::new(),
        workers: 2,
        compression: Compression::None,
        commit_timeout: Duration::from_secs(5),
        load_bytes_max: 1,
    };
    Shards::start(&host.io(), config, outbox, SumMachine::default)
}

pub(super) fn election(leader: NodeId, isr: &[NodeId]) -> MetadataRecord {
    let isr: Vec<i32> = isr.iter().map(|node| node.0).collect();
    metadata_records::leader_and_isr(TOPIC_ID, 0, leader.0, &isr)
}

/// Returns the metadata records of a topic with one partition. The first replica is the leader, and all replicas are in
/// sync.
pub(super) fn topic(replicas: &[NodeId]) -> Vec<MetadataRecord> {
    let topic = metadata_records::topic(TOPIC, TOPIC_ID);
    let ids: Vec<i32> = replicas.iter().map(|node| node.0).collect();
    let partition = PartitionRecord {
        partition_id: 0,
        topic_id: TOPIC_ID,
        leader: ids[0],
        leader_epoch: 0,
        partition_epoch: 0,
        isr: ids.clone(),
        directories: vec![Uuid::UNASSIGNED_DIRECTORY; ids.len()],
        replicas: ids,
        ..Default::default()
    };
    vec![topic, MetadataRecord::Partition(partition)]
}

const PROPERTIES: &str = "process.roles=broker,controller
node.id=1
listeners=PLAINTEXT://:9092,CONTROLLER://:9093
advertised.listeners=PLAINTEXT://localhost:9092
controller.listener.names=CONTROLLER
controller.quorum.voters=1@localhost:9093
log.dirs=/logs
";
