//! A test cluster of brokers that replicate each other's partitions over a simulated network. The test acts as their
//! controller.

mod listener;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use klamm_builders::metadata_records;
use klamm_client::ClientSecurity;
use klamm_io::sim::{SimHost, Simulation};
use klamm_io::{NetworkThreads, time};
use klamm_metadata::{MetadataDelta, MetadataImage};
use klamm_protocol::MetadataRecord;
use klamm_protocol::messages::register_broker_record::{BrokerEndpoint, RegisterBrokerRecord};
use klamm_records::{BatchSpec, Batches, DecompressionLimits};
use klamm_replica::{AppendResult, Commit, Isolation, OffsetQuery, Partition, PartitionError, ReplicaManager};
use klamm_types::{LeaderEpoch, NodeId, Offset, PartitionId, Uuid};

use crate::fixture::{
    CLIENT_APPEND, WriteNow, build_batch, create_manager, directory, initial_image, node_config, partition_record,
    topic_config_record, topic_id, topic_records,
};

pub(crate) struct Cluster {
    pub(crate) brokers: BTreeMap<i32, Broker>,
    pub(crate) image: MetadataImage,
    properties: String,
    registrations: i64,
}

pub(crate) struct Broker {
    pub(crate) host: SimHost,
    pub(crate) manager: Arc<ReplicaManager>,
    _threads: Arc<NetworkThreads>,
}

impl Cluster {
    /// Starts brokers 1 to `count` with a single-partition topic that all of them host and broker 1 leads.
    pub(crate) async fn new(simulation: &Simulation, count: i32, properties: &str) -> Self {
        let mut cluster = Self {
            brokers: BTreeMap::new(),
            image: initial_image(),
            properties: properties.to_owned(),
            registrations: 0,
        };
        for node in 1..=count {
            let host = simulation.host(&format!("broker-{node}"));
            cluster.start(node, host).await;
        }
        let replicas: Vec<i32> = (1..=count).collect();
        let mut records = topic_records("orders", topic_id(1), 0);
        records.push(partition_record(topic_id(1), 0, &replicas, 1));
        cluster.apply(&records).await;
        cluster
    }

    /// Starts the broker's process and registers it.
    async fn start(&mut self, node: i32, host: SimHost) {
        let (manager, config) = create_manager(&host, NodeId(node), &[0], None, &self.properties);
        self.registrations += 1;
        let incarnation = Uuid::from_u64_pair(5, self.registrations as u64);
        let io = host.io();
        let threads = Arc::new(io.network_threads("test", 1, io.tasks.child("fetchers")).unwrap());
        manager.start_fetching(&threads, "cluster", incarnation, ClientSecurity::default());
        manager.start_housekeeping(&io.tasks, &config);
        let snapshot = MetadataDelta::from_snapshot(MetadataImage::default(), self.image.clone());
        manager.apply_metadata(&snapshot, &self.image);
        manager.wait_for_disk_work().await;
        listener::serve(&io, &manager);
        let broker = Broker {
            host,
            manager,
            _threads: threads,
        };
        self.brokers.insert(node, broker);
        self.apply(&[MetadataRecord::RegisterBroker(RegisterBrokerRecord {
            broker_id: node,
            incarnation_id: incarnation,
            broker_epoch: self.registrations,
            fenced: false,
            end_points: vec![BrokerEndpoint {
                name: "PLAINTEXT".to_owned(),
                host: format!("broker-{node}"),
                port: listener::PORT,
                ..BrokerEndpoint::default()
            }],
            ..RegisterBrokerRecord::default()
        })])
        .await;
    }

    /// Changes the broker's configuration while it runs.
    pub(crate) fn configure(&self, node: i32, properties: &str) {
        let config = node_config(&[0], properties);
        self.brokers[&node].manager.set_node_config(config, &self.image);
    }

    /// Kills the broker's process.
    pub(crate) fn kill(&mut self, node: i32) -> SimHost {
        let mut broker = self.brokers.remove(&node).unwrap();
        broker.host.kill();
        broker.host
    }

    pub(crate) async fn restart(&mut self, node: i32, host: SimHost) {
        self.start(node, host).await;
    }

    /// Applies a metadata change on all brokers.
    pub(crate) async fn apply(&mut self, records: &[MetadataRecord]) {
        let mut delta = MetadataDelta::new(self.image.clone());
        for record in records {
            delta.replay(record).unwrap();
        }
        self.image = delta.image().clone();
        for broker in self.brokers.values() {
            broker.manager.apply_metadata(&delta, &self.image);
        }
        for broker in self.brokers.values() {
            broker.manager.wait_for_disk_work().await;
        }
    }

    /// Sets a configuration of `orders`.
    pub(crate) async fn set_config(&mut self, key: &str, value: &str) {
        self.apply(&[topic_config_record("orders", key, value)]).await;
    }

    /// Elects a leader, with these in-sync replicas.
    pub(crate) async fn elect(&mut self, leader: i32, isr: &[i32]) {
        let change = metadata_records::leader_and_isr(topic_id(1), 0, leader, isr);
        self.apply(&[change]).await;
    }

    /// Waits until a leader proposes an ISR change, and commits it.
    pub(crate) async fn commit_isr_change(&mut self, leader: i32) -> Vec<i32> {
        let changes = self.brokers[&leader].manager.isr().isr_changes().await;
        let isr: Vec<i32> = changes[0].isr.iter().map(|(node, _)| node.0).collect();
        let change = metadata_records::leader_and_isr(topic_id(1), 0, -2, &isr);
        self.apply(&[change]).await;
        isr
    }

    pub(crate) fn partition(&self, node: i32) -> Arc<Partition> {
        self.brokers[&node]
            .manager
            .partition_by_name("orders", PartitionId(0))
            .unwrap()
    }

    pub(crate) fn append(&self, leader: i32, values: &[&str]) -> Result<AppendResult, PartitionError> {
        self.partition(leader)
            .write(&mut build_batch(BatchSpec::default(), values)[..], CLIENT_APPEND)
    }

    /// Appends, waits until the records are committed, and returns the elapsed time.
    pub(crate) async fn append_and_commit(&self, leader: i32, values: &[&str]) -> Duration {
        let clock = self.brokers[&leader].host.io().clock;
        let started_at = clock.monotonic();
        let appended = self.append(leader, values).unwrap();
        let partition = self.partition(leader);
        while partition.commit_of(appended.info.last_offset, appended.leader_epoch) != Commit::Done {
            time::sleep(Duration::from_millis(1)).await;
        }
        clock.monotonic().since(started_at)
    }

    /// Returns the values in a replica's first segment, committed or not.
    pub(crate) fn log_values(&self, node: i32) -> Vec<String> {
        let path = directory(0).join("orders-0/00000000000000000000.log");
        let bytes = self.brokers[&node].host.io().disk.read(&path).unwrap();
        let mut values = Vec::new();
        for batch in Batches::new(&bytes).map(Result::unwrap) {
            let mut records = batch.records(&DecompressionLimits::default()).unwrap();
            while let Some(record) = records.next_record().unwrap() {
                values.push(String::from_utf8(record.value.unwrap_or_default().to_vec()).unwrap());
            }
        }
        values
    }

    /// Returns the high watermark as consumers see it.
    pub(crate) fn high_watermark(&self, leader: i32) -> Offset {
        let end =
            self.partition(leader)
                .list_offset(OffsetQuery::Latest, Isolation::ReadUncommitted, LeaderEpoch::NONE);
        end.unwrap().unwrap().offset
    }

    /// Waits until a replica's log end offset is `end`.
    pub(crate) async fn wait_for_log_end(&self, node: i32, end: i64) {
        while self.partition(node).log_end_offset() != Some(Offset(end)) {
            time::sleep(Duration::from_millis(1)).await;
        }
    }
}
