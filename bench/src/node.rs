//! Runs a Kafka or Klamm broker on the loopback address, with the same properties for both implementations. The node is
//! either a combined broker and controller, or a broker that uses a separate controller quorum.

use std::fs;
use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use klamm_testkit::{Process, poll, properties_text};
use klamm_types::ErrorCode;

use crate::implementation::Implementation;
use crate::layout;
use crate::quorum::Quorum;
use crate::server::{Server, free_port};
use crate::wire::{self, Connection};

/// The startup timeout is long because Kafka needs 76 s to recover 14,000 partitions after a kill.
const START_TIMEOUT: Duration = Duration::from_secs(240);
/// The resolution of startup time measurements.
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// The file under `target/bench` with the node's key and self-signed certificate.
const KEYSTORE: &str = "node.pem";
/// The user as which the load authenticates to a node from [`Node::format_with_sasl`].
pub(crate) const SASL_USER: &str = "bench";

/// A broker under test, which has its own working directory.
#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) implementation: Implementation,
    broker_port: u16,
    /// The listener for the load generator, if the load uses TLS.
    pub(crate) tls: Option<TlsListener>,
    server: Server,
}

#[derive(Debug)]
pub(crate) struct TlsListener {
    pub(crate) address: String,
    /// The load generator's option and file: `-tls` with the node's certificate, or `-config` with client properties.
    pub(crate) client_option: (&'static str, PathBuf),
}

impl Node {
    /// Formats a combined broker and controller. `workload` names the directory, and `extra_properties` are added to the common properties.
    pub(crate) fn format(
        implementation: Implementation,
        workload: &str,
        extra_properties: &[(&str, &str)],
    ) -> Result<Self> {
        Self::format_combined(implementation, workload, "", extra_properties)
    }

    /// Like [`Self::format`], with an additional TLS 1.3 listener for the load.
    pub(crate) fn format_with_tls(implementation: Implementation, workload: &str) -> Result<Self> {
        let client_option = ("-tls", layout::scratch(KEYSTORE));
        Self::format_encrypted(implementation, workload, "SSL", client_option, &[])
    }

    /// Like [`Self::format_with_tls`], but the listener also requires SASL/PLAIN.
    pub(crate) fn format_with_sasl(
        implementation: Implementation,
        workload: &str,
        extra_properties: &[(&str, &str)],
    ) -> Result<Self> {
        let module = "org.apache.kafka.common.security.plain.PlainLoginModule required";
        let client_jaas = format!("{module} username=\"{SASL_USER}\" password=\"secret\";");
        let server_jaas = format!("{module} user_{SASL_USER}=\"secret\";");
        let truststore = layout::scratch(KEYSTORE).display().to_string();
        let client = [
            ("security.protocol", "SASL_SSL"),
            ("ssl.truststore.location", truststore.as_str()),
            ("sasl.mechanism", "PLAIN"),
            ("sasl.jaas.config", client_jaas.as_str()),
        ];
        let path = layout::scratch("sasl-client.properties");
        fs::write(&path, properties_text(client))?;
        let sasl = [
            ("sasl.enabled.mechanisms", "PLAIN"),
            ("listener.name.sasl_ssl.plain.sasl.jaas.config", server_jaas.as_str()),
        ];
        let properties = [&sasl[..], extra_properties].concat();
        Self::format_encrypted(implementation, workload, "SASL_SSL", ("-config", path), &properties)
    }

    fn format_encrypted(
        implementation: Implementation,
        workload: &str,
        protocol: &str,
        client_option: (&'static str, PathBuf),
        extra_properties: &[(&str, &str)],
    ) -> Result<Self> {
        let address = format!("127.0.0.1:{}", free_port()?);
        // With rcgen's default, P-384, the load program needs several times the server's CPU time for a handshake.
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let certificate = rcgen::CertificateParams::new(vec!["127.0.0.1".to_owned()])?.self_signed(&key)?;
        let keystore = layout::scratch(KEYSTORE).display().to_string();
        fs::write(&keystore, key.serialize_pem() + &certificate.pem())?;
        let protocols = format!("PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,{protocol}:{protocol}");
        let tls_properties = [
            ("listener.security.protocol.map", protocols.as_str()),
            ("ssl.enabled.protocols", "TLSv1.3"),
            ("ssl.keystore.type", "PEM"),
            ("ssl.keystore.location", keystore.as_str()),
        ];
        let node = Self::format_combined(
            implementation,
            workload,
            &format!(",{protocol}://{address}"),
            &[&tls_properties[..], extra_properties].concat(),
        )?;
        let tls = Some(TlsListener { address, client_option });
        Ok(Self { tls, ..node })
    }

    fn format_combined(
        implementation: Implementation,
        workload: &str,
        extra_listeners: &str,
        extra_properties: &[(&str, &str)],
    ) -> Result<Self> {
        let broker_port = free_port()?;
        let controller_port = free_port()?;
        let listeners =
            format!("PLAINTEXT://127.0.0.1:{broker_port},CONTROLLER://127.0.0.1:{controller_port}{extra_listeners}");
        let voters = format!("1@127.0.0.1:{controller_port}");
        let node_properties = [
            ("process.roles", "broker,controller"),
            ("node.id", "1"),
            ("listeners", &listeners),
            ("advertised.listeners", &listeners),
            ("controller.quorum.voters", &voters),
        ];
        Self::with_properties(
            implementation,
            workload,
            broker_port,
            &[&node_properties, COMMON_PROPERTIES, extra_properties].concat(),
        )
    }

    /// Formats the storage of a broker that joins the cluster of the controllers in `quorum`.
    pub(crate) fn format_broker(quorum: &Quorum, workload: &str) -> Result<Self> {
        let broker_port = free_port()?;
        let listeners = format!("PLAINTEXT://127.0.0.1:{broker_port}");
        let voters = quorum.voters();
        let node_properties = [
            ("process.roles", "broker"),
            ("node.id", "101"),
            ("listeners", listeners.as_str()),
            ("controller.quorum.voters", &voters),
        ];
        Self::with_properties(
            quorum.implementation,
            workload,
            broker_port,
            &[&node_properties, COMMON_PROPERTIES].concat(),
        )
    }

    pub(crate) fn with_properties(
        implementation: Implementation,
        workload: &str,
        broker_port: u16,
        properties: &[(&str, &str)],
    ) -> Result<Self> {
        Ok(Self {
            implementation,
            broker_port,
            tls: None,
            server: Server::format(implementation, workload, properties)?,
        })
    }

    /// Replaces the storage of a stopped node with that of a new cluster.
    pub(crate) fn reformat(&self, cluster_id: &str) -> Result<()> {
        fs::remove_dir_all(self.log_dir())?;
        self.server.format_log_dir(cluster_id)
    }

    /// Starts the process, creates `topic` and waits until it accepts records.
    pub(crate) fn start_with_topic(&mut self, topic: &str, partitions: i32) -> Result<()> {
        self.server.spawn()?;
        self.create_topic(topic, partitions)
    }

    pub(crate) fn spawn(&mut self) -> Result<()> {
        self.server.spawn()
    }

    /// Sets an environment variable for later starts.
    pub(crate) fn set_variable(&mut self, name: &'static str, value: &'static str) {
        self.server.variables.push((name, value));
    }

    /// Creates a topic and waits until it accepts records.
    pub(crate) fn create_topic(&mut self, topic: &str, partitions: i32) -> Result<()> {
        self.retry("create a topic", |connection| {
            connection.create_topic(topic, partitions)
        })?;
        self.wait_until_accepted(topic, 0)
    }

    /// Starts the process and returns the time until the partition accepts its first record.
    pub(crate) fn measure_startup(&mut self, topic: &str, partition: i32) -> Result<Duration> {
        let started = Instant::now();
        self.server.spawn()?;
        self.wait_until_accepted(topic, partition)?;
        Ok(started.elapsed())
    }

    /// Deletes a topic and waits until its files are removed. This discards their dirty pages, whose writeback would
    /// slow down the next measurement.
    pub(crate) fn delete_topic(&mut self, topic: &str) -> Result<()> {
        self.retry("delete a topic", |connection| connection.delete_topic(topic))?;
        self.wait_until_removed(topic)
    }

    /// Waits until the files of a deleted topic are removed.
    pub(crate) fn wait_until_removed(&self, topic: &str) -> Result<()> {
        let description = format!("the files of {topic} are deleted");
        let probe = || Ok(self.partition_dirs(topic)?.is_empty().then_some(()));
        poll(&description, START_TIMEOUT, Duration::from_millis(50), probe)
    }

    /// Returns the directories of a topic's partitions, including deleted ones.
    pub(crate) fn partition_dirs(&self, topic: &str) -> Result<Vec<PathBuf>> {
        let prefix = format!("{topic}-");
        let mut found = Vec::new();
        for entry in fs::read_dir(self.server.log_dir())? {
            let path = entry?.path();
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            if name.starts_with(&prefix) {
                found.push(path);
            }
        }
        Ok(found)
    }

    pub(crate) fn log_dir(&self) -> PathBuf {
        self.server.log_dir()
    }

    pub(crate) fn process(&self) -> Result<&Process> {
        self.server.process()
    }

    pub(crate) fn stop(&mut self) -> Result<()> {
        self.server.stop()
    }

    pub(crate) fn kill(&mut self) -> Result<()> {
        self.server.kill()
    }

    pub(crate) fn connect(&self) -> Result<Connection> {
        Connection::open(self.broker_port)
    }

    /// Returns the bootstrap address for the load generator.
    pub(crate) fn bootstrap(&self) -> String {
        let plain = || format!("127.0.0.1:{}", self.broker_port);
        self.tls
            .as_ref()
            .map_or_else(plain, |listener| listener.address.clone())
    }

    fn wait_until_accepted(&mut self, topic: &str, partition: i32) -> Result<()> {
        let frame = wire::produce_frame(topic, partition, b"accepted")?;
        self.retry("produce a record", |connection| connection.produce(&frame))
    }

    /// Repeats a request until it succeeds, reconnecting after each connection failure.
    pub(crate) fn retry(
        &mut self,
        action: &str,
        mut send: impl FnMut(&mut Connection) -> Result<ErrorCode>,
    ) -> Result<()> {
        let deadline = Instant::now() + START_TIMEOUT;
        let mut connection = None;
        loop {
            if connection.is_none() {
                connection = self.connect().ok();
            }
            let response = connection.as_mut().map(&mut send);
            let problem = match response {
                Some(Ok(ErrorCode::NONE)) => return Ok(()),
                Some(Ok(code)) => format!("{code:?}"),
                Some(Err(e)) => {
                    connection = None;
                    format!("{e:#}")
                }
                None => "no connection".to_owned(),
            };
            self.server.check_alive()?;
            if Instant::now() >= deadline {
                bail!(
                    "{}: cannot {action}: {problem}; see {}",
                    self.implementation,
                    self.server.log_path().display()
                );
            }
            thread::sleep(POLL_INTERVAL);
        }
    }
}

/// The broker properties that both implementations use. Deleted files are removed after one second to free disk space for
/// the next run.
pub(crate) const COMMON_PROPERTIES: &[(&str, &str)] = &[
    ("controller.listener.names", "CONTROLLER"),
    ("inter.broker.listener.name", "PLAINTEXT"),
    ("offsets.topic.replication.factor", "1"),
    ("transaction.state.log.replication.factor", "1"),
    ("transaction.state.log.min.isr", "1"),
    ("share.coordinator.state.topic.replication.factor", "1"),
    ("share.coordinator.state.topic.min.isr", "1"),
    ("log.segment.delete.delay.ms", "1000"),
];
