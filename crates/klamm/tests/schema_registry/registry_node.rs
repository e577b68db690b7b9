//! A node with a schema registry.

use klamm_client::{Producer, ProducerConfig, ProducerRecord};
use klamm_io::{Clock, Io, SystemClock, block_on};
use klamm_testkit::{ClusterNode, ProcessCluster, RegistryApi};
use tempfile::TempDir;

use crate::clients::broker_client;
use crate::process::{klamm, reserve_port_pair};

pub(crate) struct RegistryNode {
    pub(crate) cluster: ProcessCluster,
    pub(crate) api: RegistryApi,
    /// The registry's port. The metrics listener uses the next higher port.
    pub(crate) port: u16,
    pub(crate) dir: TempDir,
}

impl RegistryNode {
    /// Starts a node with the listener CLIENTS. `DIR` in the `extra` properties is replaced by its directory.
    pub(crate) fn start(extra: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let port = reserve_port_pair();
        let properties = format!(
            "listener.security.protocol.map=CLIENTS:PLAINTEXT,CONTROLLER:PLAINTEXT\n\
             klamm.schema.registry.listeners=:{port}\nklamm.metrics.listeners=:{}\n\
             offsets.topic.replication.factor=1\noffsets.topic.num.partitions=2\n\
             transaction.state.log.replication.factor=1\ntransaction.state.log.min.isr=1\n{}",
            port + 1,
            extra.replace("DIR", &dir.path().display().to_string()),
        );
        let cluster = ProcessCluster::start(dir.path(), 1, klamm, |_| properties.clone());
        let api = api_at(port);
        Self {
            cluster,
            api,
            port,
            dir,
        }
    }

    pub(crate) fn node(&self) -> &ClusterNode {
        &self.cluster.nodes[0]
    }

    /// Runs a tool, such as `topics --list`, which must succeed, and returns its standard output.
    #[track_caller]
    pub(crate) fn run(&self, line: &str) -> String {
        self.node().run_tool(line)
    }

    pub(crate) fn metrics(&self) -> String {
        api_at(self.port + 1).send("GET", "/metrics", "").body
    }

    /// Sends the records, and asserts that all are acknowledged.
    pub(crate) fn produce(&self, records: impl IntoIterator<Item = ProducerRecord>) {
        let client = broker_client(Io::real(1).unwrap(), "127.0.0.1", self.node().port);
        let produce = async {
            let producer = Producer::new(client, ProducerConfig::default());
            let mut deliveries = Vec::new();
            for record in records {
                deliveries.push(producer.send(record, SystemClock::new().wall().0).await.unwrap());
            }
            for delivery in deliveries {
                delivery.await.unwrap();
            }
        };
        block_on(produce).unwrap();
    }
}

pub(crate) fn api_at(port: u16) -> RegistryApi {
    RegistryApi::new(format!("http://127.0.0.1:{port}"))
}
