//! The rolling replacement of a cluster that Kafka 3.9 has migrated from ZooKeeper (KIP-866), with one controller and three
//! brokers. Its first records, offsets and settings are stored in ZooKeeper mode.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use klamm_testkit::{NodeProcess, properties_text};
use serde_json::json;

use super::cluster::{PROPERTIES, ReplicatedCluster};
use super::rolling_replacement::migrate_and_roll_back;
use super::stored_state::StoredState;
use crate::case::CaseContext;
use crate::external_tools::apache_kafka;
use crate::identities::ANONYMOUS_AUTHORIZATION;
use crate::layout;
use crate::node::Implementation::Kafka;
use crate::node::{DEFAULT_VALUE, Member, Quorum, Role, free_ports};
use crate::program::Program;
use crate::wire::WIRE;

const CONTROLLER_ID: i32 = 100;
const ZOOKEEPER_START_TIMEOUT: Duration = Duration::from_secs(60);
/// The controller's log line after it has copied the metadata and has started to send it to the brokers.
const DUAL_WRITE: &str = "to DUAL_WRITE state";

pub(crate) fn check(context: &CaseContext<'_>) -> Result<()> {
    let [zookeeper_port, controller_port, broker_ports @ ..] = free_ports::<5>()?;
    let zookeeper = start_zookeeper(context.directory, zookeeper_port)?;
    let controller = Member::new(
        Kafka,
        Role::Controller,
        CONTROLLER_ID,
        controller_port,
        context.directory,
    );
    let migration = Migration {
        quorum: Quorum::with_static_voters(&[&controller]),
        zookeeper_address: format!("127.0.0.1:{zookeeper_port}"),
    };
    let mut nodes = vec![controller];
    nodes.extend(migration.start_brokers(context.directory, broker_ports)?);
    let mut cluster = ReplicatedCluster { nodes };
    let mut state = StoredState::create(&mut cluster).context("ZooKeeper mode")?;
    migration.run(&mut cluster).context("migrate from ZooKeeper")?;
    zookeeper.kill()?;
    state.verify_and_extend(&mut cluster).context("after the migration")?;
    migrate_and_roll_back(cluster, state, context)
}

/// Starts ZooKeeper and three brokers that are never migrated.
pub(super) fn start_in_zookeeper_mode(directory: &Path) -> Result<(NodeProcess, ReplicatedCluster)> {
    let [zookeeper_port, broker_ports @ ..] = free_ports::<4>()?;
    let zookeeper = start_zookeeper(directory, zookeeper_port)?;
    let migration = Migration {
        quorum: Quorum::with_static_voters(&[]),
        zookeeper_address: format!("127.0.0.1:{zookeeper_port}"),
    };
    let nodes = migration.start_brokers(directory, broker_ports)?;
    Ok((zookeeper, ReplicatedCluster { nodes }))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    ZooKeeper,
    Migrating,
    KRaft,
}

struct Migration {
    quorum: Quorum,
    zookeeper_address: String,
}

impl Migration {
    fn start_brokers(&self, directory: &Path, ports: [u16; 3]) -> Result<Vec<Member>> {
        let mut brokers = Vec::new();
        for (id, port) in (1..).zip(ports) {
            let mut broker = Member::new(Kafka, Role::Broker, id, port, directory);
            self.configure(&broker, Phase::ZooKeeper)?;
            broker.launch()?;
            brokers.push(broker);
        }
        brokers.iter_mut().try_for_each(Member::wait_until_ready)?;
        Ok(brokers)
    }

    /// Follows the steps in Kafka's documentation. The first node is the controller.
    fn run(&self, cluster: &mut ReplicatedCluster) -> Result<()> {
        self.configure(&cluster.nodes[0], Phase::Migrating)?;
        format_controller(&cluster.nodes[0], &cluster.nodes[1])?;
        cluster.nodes[0].start()?;
        let brokers = 1..cluster.nodes.len();
        for index in brokers.clone() {
            self.restart(cluster, index, Phase::Migrating)?;
        }
        cluster.wait_for("the copy of the metadata", |cluster| {
            Ok(cluster.nodes[0].read_log()?.contains(DUAL_WRITE))
        })?;
        for index in brokers {
            self.restart(cluster, index, Phase::KRaft)?;
        }
        cluster.nodes[0].stop()?;
        self.configure(&cluster.nodes[0], Phase::KRaft)?;
        expect_klamm_to_reject(&cluster.nodes[0])?;
        cluster.nodes[0].start()
    }

    fn restart(&self, cluster: &mut ReplicatedCluster, index: usize, phase: Phase) -> Result<()> {
        let node = &mut cluster.nodes[index];
        node.stop()?;
        self.configure(node, phase)?;
        node.start()?;
        cluster.wait_for_full_isr()
    }

    fn configure(&self, node: &Member, phase: Phase) -> Result<()> {
        let id = node.id.to_string();
        let mut properties: Vec<(&str, &str)> = PROPERTIES.to_vec();
        properties.extend(ANONYMOUS_AUTHORIZATION);
        properties.push((
            "listener.security.protocol.map",
            "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT",
        ));
        if phase != Phase::KRaft {
            properties.push(("zookeeper.connect", self.zookeeper_address.as_str()));
        }
        if phase != Phase::KRaft && node.role == Role::Broker {
            properties.extend([
                ("process.roles", DEFAULT_VALUE),
                ("node.id", DEFAULT_VALUE),
                ("broker.id", id.as_str()),
                ("inter.broker.protocol.version", "3.9"),
                ("authorizer.class.name", "kafka.security.authorizer.AclAuthorizer"),
            ]);
        }
        match phase {
            Phase::ZooKeeper => properties.extend([
                ("controller.listener.names", DEFAULT_VALUE),
                ("controller.quorum.voters", DEFAULT_VALUE),
                // Detect a killed broker quickly, but allow a slow start.
                ("zookeeper.session.timeout.ms", "6000"),
                ("zookeeper.connection.timeout.ms", "18000"),
            ]),
            Phase::Migrating => properties.push(("zookeeper.metadata.migration.enable", "true")),
            Phase::KRaft => {}
        }
        node.configure(&self.quorum, &properties)
    }
}

fn start_zookeeper(directory: &Path, port: u16) -> Result<NodeProcess> {
    let path = directory.join("zookeeper.properties");
    let properties = [
        ("dataDir", directory.join("zookeeper").display().to_string()),
        ("clientPortAddress", "127.0.0.1".to_owned()),
        ("clientPort", port.to_string()),
    ];
    fs::write(&path, properties_text(properties))?;
    let mut command = apache_kafka::zookeeper(&path);
    let mut process = NodeProcess::spawn("ZooKeeper", &mut command, &directory.join("zookeeper.log"))?;
    process.wait_until_ready(ZOOKEEPER_START_TIMEOUT, || WIRE.connect(port).is_ok())?;
    Ok(process)
}

/// Formats the controller with the cluster ID that the brokers have stored in ZooKeeper.
fn format_controller(controller: &Member, broker: &Member) -> Result<()> {
    let request = json!({"includeClusterAuthorizedOperations": false});
    let response = broker.connect()?.call_json("DescribeCluster", 0, &request)?;
    // The option and its value are one argument, because the ID can start with a hyphen.
    let cluster_id = format!(
        "--cluster-id={}",
        response["clusterId"].as_str().context("no cluster ID")?
    );
    let path = controller.properties_path().display().to_string();
    apache_kafka::tool("storage", &["format", &cluster_id, "--config", &path])?.run_checked()?;
    Ok(())
}

/// Checks that Klamm detects the unfinished migration from the controller's metadata log alone.
fn expect_klamm_to_reject(controller: &Member) -> Result<()> {
    let path = controller.properties_path().display().to_string();
    for command in ["check", "server"] {
        let output = Program::new(layout::klamm(), &[command, &path]).run()?;
        let text = output.stdout + &output.stderr;
        ensure!(
            output.code == Some(1) && text.contains("ZooKeeper is not finalized"),
            "klamm {command} does not report the unfinished migration:\n{text}"
        );
    }
    Ok(())
}
