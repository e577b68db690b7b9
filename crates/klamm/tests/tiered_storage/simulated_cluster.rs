//! A simulated cluster with one controller, some brokers and a bucket. Its segments hold about six records.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use klamm::Node;
use klamm_builders::requests;
use klamm_client::{
    Admin, Client, ClientConfig, ConsumerConfig, Endpoint, EndpointKind, IsolationLevel, PartitionConsumer, Producer,
    ProducerConfig, ProducerRecord, StartOffset, Target, new_topic, resource_type,
};
use klamm_config::NodeConfig;
use klamm_io::metrics::Reading;
use klamm_io::object_store::StoreErrorKind;
use klamm_io::sim::{BucketBehavior, SimBucket, SimHost, Simulation};
use klamm_io::{ConnectOptions, Disk, time};
use klamm_protocol::messages::create_topics_request::CreatableReplicaAssignment;
use klamm_remote::{SegmentStorage, StorageSettings, tools};
use klamm_types::{NodeId, TopicPartition};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::clients::transactional_config;
use crate::simulated_node::{parse_config, spawn_node};
use crate::simulated_storage::format_disks;

pub(super) const EARLIEST: i64 = -2;
pub(super) const LATEST: i64 = -1;
pub(super) const EARLIEST_LOCAL: i64 = -4;
pub(super) const LATEST_TIERED: i64 = -5;
/// The configs of a topic that keeps only its active segment on disk.
pub(crate) const TIERED: [(&str, &str); 2] = [("remote.storage.enable", "true"), ("local.retention.bytes", "1")];
/// The configs that disable tiering and delete the remote records.
pub(super) const DISABLED: [(&str, &str); 2] = [
    ("remote.storage.enable", "false"),
    ("remote.log.delete.on.disable", "true"),
];

/// The offsets and values of records.
pub(crate) type Records = Vec<(i64, String)>;

pub(crate) struct Cluster {
    name: &'static str,
    /// The hosts and the nodes by ID. Node 0 is the controller.
    pub(crate) hosts: Vec<SimHost>,
    nodes: Vec<Option<Node>>,
    /// The properties that override the defaults at the next start of a broker.
    pub(crate) extra: String,
    /// The cgroup's memory limit at the next start of a node.
    pub(super) memory_limit: Option<u64>,
    pub(crate) client: Client,
    pub(crate) admin: Admin,
    pub(super) bucket: SimBucket,
}

impl Cluster {
    pub(crate) async fn start(simulation: &Simulation, brokers: usize, extra: &str) -> Self {
        Self::start_named(simulation, "first", brokers, extra).await
    }

    /// Starts a cluster with its own hosts. All clusters share the bucket.
    pub(super) async fn start_named(simulation: &Simulation, name: &'static str, brokers: usize, extra: &str) -> Self {
        let hosts: Vec<_> = (0..=brokers)
            .map(|id| simulation.host(&format!("{name}-{id}")))
            .collect();
        let bootstrap = (1..=brokers).map(|id| Endpoint::new(&format!("{name}-{id}"), 9092));
        let config = ClientConfig::new(bootstrap.collect(), EndpointKind::Brokers);
        let client = Client::new(simulation.host(&format!("{name}-client")).io(), config);
        let mut cluster = Self {
            name,
            nodes: hosts.iter().map(|_| None).collect(),
            hosts,
            extra: extra.to_owned(),
            memory_limit: None,
            admin: Admin::new(client.clone()),
            client,
            bucket: simulation.net.bucket("bucket"),
        };
        for id in 0..=brokers {
            cluster.format(id);
            cluster.start_node(id).await.unwrap();
        }
        cluster
    }

    fn config(&self, id: usize) -> Arc<NodeConfig> {
        let name = self.name;
        let brokers = self.hosts.len() - 1;
        let role = match id {
            0 => format!("process.roles=controller\nlisteners=CONTROLLER://{name}-0:9093"),
            _ => format!("process.roles=broker\nlisteners=PLAINTEXT://{name}-{id}:9092"),
        };
        let text = format!(
            "{role}\nnode.id={id}\ncontroller.quorum.voters=0@{name}-0:9093\noffsets.topic.replication.factor={brokers}\n{COMMON}{}",
            self.extra
        );
        parse_config(&text)
    }

    fn format(&self, id: usize) {
        let io = self.hosts[id].io();
        format_disks(
            &io,
            "5L6g3nShT-eMCtK--X86sw",
            NodeId(id as i32),
            &self.config(id).log_dirs(),
        );
    }

    pub(crate) async fn start_node(&mut self, id: usize) -> Result<(), String> {
        let mut io = self.hosts[id].io();
        io.memory_limit = self.memory_limit;
        self.nodes[id] = Some(spawn_node(&io, self.config(id)).await?);
        Ok(())
    }

    pub(crate) async fn stop(&mut self, id: usize) {
        self.nodes[id].take().unwrap().stop().await;
        self.kill(id).await;
    }

    pub(crate) async fn kill(&mut self, id: usize) {
        assert_eq!(self.hosts[id].io().tasks.panics(), 0);
        self.hosts[id].kill();
        self.nodes[id] = None;
        time::sleep(Duration::from_millis(1)).await;
    }

    /// Creates a topic with one partition on these brokers.
    pub(crate) async fn create(&self, name: &str, replicas: &[i32], configs: &[(&str, &str)]) {
        let mut topic = new_topic(name, &[configs, &[("internal.segment.bytes", "1000")]].concat());
        topic.assignments = vec![CreatableReplicaAssignment {
            broker_ids: replicas.to_vec(),
            ..Default::default()
        }];
        self.admin.create_topic(topic).await.unwrap();
    }

    /// Creates the topic `t`, writes 40 records, and waits until only the last segment is on the leader's disk.
    pub(super) async fn tier(&self, replicas: &[i32]) -> Records {
        self.create("t", replicas, &TIERED).await;
        let records = self.produce("t", 40).await;
        self.until_remote("t", 30).await;
        records
    }

    pub(crate) async fn alter(&self, topic: &str, configs: &[(&str, &str)]) {
        let change = |(key, value): &(&str, &str)| ((*key).to_owned(), Some((*value).to_owned()));
        let changes: Vec<_> = configs.iter().map(change).collect();
        self.admin
            .alter_configs(resource_type::TOPIC, topic, &changes)
            .await
            .unwrap();
    }

    /// Deletes the records below `offset` from the first partition of a topic, which broker 1 must lead.
    pub(super) async fn delete_records(&self, topic: &str, offset: i64) {
        let request = requests::delete_records(topic, 0, offset, 10_000);
        let response = self.client.send_once(Target::Node(1), &request).await.unwrap();
        assert_eq!(response.topics[0].partitions[0].low_watermark, offset);
    }

    /// Moves the topic `t` to these brokers, and waits until the reassignment is complete.
    pub(crate) async fn reassign(&self, replicas: &[i32]) {
        let targets = [(TopicPartition::new("t", 0), Some(replicas.to_vec()))].into();
        assert!(self.admin.alter_reassignments(&targets, true).await.unwrap().is_empty());
        let topics = BTreeSet::from(["t"]);
        until("the reassignment", async || {
            let current = self.admin.replicas(&topics).await.unwrap();
            current.values().all(|now| now == replicas) && self.admin.reassignments(None).await.unwrap().is_empty()
        })
        .await;
    }

    pub(crate) async fn produce(&self, topic: &str, count: usize) -> Records {
        self.send(
            &Producer::new(self.client.clone(), ProducerConfig::default()),
            topic,
            count,
        )
        .await
    }

    /// Sends each record in its own batch. Its key and its value are unique.
    pub(super) async fn send(&self, producer: &Producer, topic: &str, count: usize) -> Records {
        let mut records = Records::new();
        for _ in 0..count {
            let value = self.client.io().random.uuid().to_string().repeat(3);
            let record = ProducerRecord {
                topic: topic.to_owned(),
                key: Some(value[..22].to_owned().into()),
                value: Some(value.clone().into()),
                ..ProducerRecord::default()
            };
            let delivery = producer.send(record, self.client.io().clock.wall().0).await.unwrap();
            records.push((delivery.await.unwrap().offset, value));
        }
        records
    }

    /// Writes 60 records in transactions that span segments, aborts every second one, and returns the committed records.
    pub(crate) async fn produce_transactions(&self, topic: &str) -> Records {
        let mut committed = Records::new();
        for number in 0..6 {
            // A new producer aborts the open transaction of the previous one.
            let producer = self.transactional_producer().await;
            let records = self.send(&producer, topic, 10).await;
            if number % 2 == 1 {
                producer.commit().await.unwrap();
                committed.extend(records);
            }
        }
        committed
    }

    pub(crate) async fn transactional_producer(&self) -> Producer {
        let config = transactional_config("id");
        let producer = Producer::new(self.client.clone(), config);
        producer.init_transactions().await.unwrap();
        producer
    }

    /// Reads the committed records from the start to the end of the log. An offset that is out of range is a failure.
    pub(crate) async fn read(&self, topic: &str) -> Records {
        let config = ConsumerConfig {
            isolation: IsolationLevel::ReadCommitted,
            forbids_reset: true,
            ..ConsumerConfig::default()
        };
        let partition = TopicPartition::new(topic, 0);
        let mut records = Records::new();
        let start = self.offset(topic, EARLIEST).await;
        let end = self.offset(topic, LATEST).await;
        let mut consumer = PartitionConsumer::new(self.client.clone(), config);
        consumer.assign(partition.clone(), StartOffset::At(start));
        let read = async {
            while consumer.position(&partition).is_none_or(|position| position < end) {
                for record in consumer.poll(Duration::from_secs(1)).await.unwrap() {
                    records.push((record.offset, String::from_utf8(record.value.unwrap().into()).unwrap()));
                }
            }
        };
        assert!(time::timeout(TIME_LIMIT, read).await.is_ok(), "read only {records:?}");
        records
    }

    pub(super) async fn offset(&self, topic: &str, timestamp: i64) -> i64 {
        let query = [(TopicPartition::new(topic, 0), timestamp)].into();
        let listed = self
            .client
            .list_offsets(&query, IsolationLevel::ReadUncommitted)
            .await
            .unwrap();
        listed.into_values().next().unwrap().unwrap().offset
    }

    /// Waits until the leader has deleted its copies of the records below `offset`.
    pub(super) async fn until_remote(&self, topic: &str, offset: i64) {
        until("local retention", async || {
            self.offset(topic, EARLIEST_LOCAL).await >= offset
        })
        .await;
    }

    /// Returns the lowest base offset among a broker's segments of the topic `t`.
    pub(super) fn first_local_segment(&self, id: usize) -> Option<i64> {
        let files = self.hosts[id].disk.list("/data/t-0".as_ref()).unwrap_or_default();
        files
            .iter()
            .filter_map(|file| file.name.strip_suffix(".log")?.parse().ok())
            .min()
    }

    /// Returns the largest value among a broker's samples of a metric.
    pub(crate) fn metric(&self, id: usize, name: &str) -> i64 {
        let samples = self.hosts[id].io().metrics.list().into_iter();
        let values = samples
            .filter(|sample| sample.metric.name == name)
            .map(|sample| match sample.reading {
                Reading::Counter(count) => count as i64,
                Reading::Gauge(value) => value,
                _ => panic!("{name} is neither a counter nor a gauge"),
            });
        values.max().unwrap()
    }

    /// Returns a page of a broker's console.
    pub(crate) async fn console_page(&self, id: usize, path: &str) -> String {
        let io = self.hosts[id].io();
        let mut text = String::new();
        let address = io.net.resolve("127.0.0.1", 9080).await.unwrap()[0];
        let mut stream = io.net.connect(address, &ConnectOptions::default()).await.unwrap();
        stream
            .write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes())
            .await
            .unwrap();
        stream.read_to_string(&mut text).await.unwrap();
        text
    }

    pub(super) fn set_outage(&self, is_down: bool) {
        self.bucket.set_behavior(BucketBehavior {
            outage: is_down.then_some(StoreErrorKind::Unavailable),
            ..BucketBehavior::default()
        });
    }

    pub(super) fn set_latency(&self, latency: Duration) {
        self.bucket.set_behavior(BucketBehavior {
            latency,
            ..BucketBehavior::default()
        });
    }

    /// Returns the bucket as the tools use it.
    pub(super) fn storage(&self) -> Arc<SegmentStorage> {
        let settings = StorageSettings::of_node(&self.config(1)).unwrap().unwrap();
        Arc::new(SegmentStorage::new(self.client.io(), settings).unwrap())
    }

    pub(super) async fn verify(&self) -> tools::Verification {
        tools::verify(&self.client, &self.storage(), true).await.unwrap()
    }

    /// Waits until the bucket has exactly the objects of the finished segments, and checks that they have all remote records.
    pub(super) async fn until_consistent(&self) {
        until("a consistent bucket", async || {
            let verification = self.verify().await;
            assert_eq!(verification.problems, []);
            verification.segments * 3 == self.bucket.keys().len() as u64
        })
        .await;
    }
}

pub(crate) async fn until(what: &str, condition: impl AsyncFn() -> bool) {
    let reached = async {
        while !condition().await {
            time::sleep(Duration::from_millis(250)).await;
        }
    };
    assert!(
        time::timeout(TIME_LIMIT, reached).await.is_ok(),
        "still waiting for {what}"
    );
}

pub(crate) async fn sleep_seconds(seconds: u64) {
    time::sleep(Duration::from_secs(seconds)).await;
}

const TIME_LIMIT: Duration = Duration::from_secs(180);
const COMMON: &str = "controller.listener.names=CONTROLLER\nlog.dirs=/data\nklamm.remote.storage.url=s3://bucket/prefix\n\
    remote.log.manager.task.interval.ms=500\nremote.log.manager.task.retry.backoff.max.ms=2000\n\
    log.retention.check.interval.ms=500\nlog.initial.task.delay.ms=0\nlog.cleaner.backoff.ms=500\n\
    rlmm.config.remote.log.metadata.topic.num.partitions=2\nrlmm.config.remote.log.metadata.topic.min.isr=1\n\
    broker.session.timeout.ms=3000\nbroker.heartbeat.interval.ms=1000\nreplica.lag.time.max.ms=3000\n\
    offsets.topic.num.partitions=1\ntransaction.state.log.num.partitions=1\ntransaction.state.log.replication.factor=1\n\
    transaction.state.log.min.isr=1\nshare.coordinator.state.topic.num.partitions=1\n\
    share.coordinator.state.topic.replication.factor=1\nshare.coordinator.state.topic.min.isr=1\n";
