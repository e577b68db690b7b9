//! Two Klamm clusters of one node each, between which either the destination or MirrorMaker 2 copies.

use std::fs;
use std::process::Command;
use std::time::Duration;

use anyhow::Result;
use klamm_testkit::{NodeProcess, Process, properties_text};

use crate::implementation::Implementation::{self, Kafka, Klamm};
use crate::node::{COMMON_PROPERTIES, Node};
use crate::relay::Relay;
use crate::server::free_port;
use crate::{layout, program};

pub(super) struct Clusters {
    mirror_maker: Option<NodeProcess>,
    pub(super) destination: Node,
    pub(super) source: Node,
    /// The copier's route to the source. The load connects directly.
    pub(super) relay: Relay,
}

impl Clusters {
    pub(super) fn start(name: &str) -> Result<Self> {
        let port = free_port()?;
        let relayed_port = free_port()?;
        let relay = Relay::start(relayed_port)?;
        let controller = format!("127.0.0.1:{}", free_port()?);
        let direct = format!("PLAINTEXT://127.0.0.1:{port},CONTROLLER://{controller}");
        let listeners = format!("{direct},RELAYED://127.0.0.1:{relayed_port}");
        let advertised = format!("{direct},RELAYED://{}", relay.address);
        let voters = format!("1@{controller}");
        let properties = [
            ("process.roles", "broker,controller"),
            ("node.id", "1"),
            ("listeners", &listeners),
            ("advertised.listeners", &advertised),
            (
                "listener.security.protocol.map",
                "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,RELAYED:PLAINTEXT",
            ),
            ("controller.quorum.voters", &voters),
        ];
        let mut source = Node::with_properties(
            Klamm,
            &format!("{name}-source"),
            port,
            &[&properties, COMMON_PROPERTIES].concat(),
        )?;
        let mut destination = Node::format(Klamm, &format!("{name}-destination"), &[])?;
        destination.reformat(DESTINATION_ID)?;
        source.start_with_topic("started", 1)?;
        destination.start_with_topic("started", 1)?;
        Ok(Self {
            mirror_maker: None,
            destination,
            source,
            relay,
        })
    }

    /// Starts to copy the topics whose names start with `mirrored-`.
    pub(super) fn start_copier(&mut self, implementation: Implementation) -> Result<()> {
        if implementation == Klamm {
            return self.run_mirror(&format!(
                "create main --topics {TOPICS} --source {}",
                self.relay.address
            ));
        }
        let servers = [
            ("source.bootstrap.servers", self.relay.address.clone()),
            ("destination.bootstrap.servers", self.destination.bootstrap()),
        ];
        let path = layout::scratch("mirror-maker.properties");
        fs::write(
            &path,
            properties_text(servers) + &properties_text(MIRROR_MAKER_PROPERTIES.iter().copied()),
        )?;
        let mut command = Kafka.command("org.apache.kafka.connect.mirror.MirrorMaker", "");
        command.arg(&path).args(["--clusters", "destination"]);
        self.mirror_maker = Some(NodeProcess::spawn(
            "MirrorMaker",
            &mut command,
            &path.with_extension("log"),
        )?);
        Ok(())
    }

    /// Returns MirrorMaker's process if it runs, and otherwise the destination's.
    pub(super) fn copier(&self) -> Result<&Process> {
        self.mirror_maker
            .as_ref()
            .map_or_else(|| self.destination.process(), |node| Ok(&node.process))
    }

    pub(super) fn run_mirror(&self, line: &str) -> Result<()> {
        program::output(&mut self.mirror_command(line), COMMAND_TIMEOUT).map(drop)
    }

    pub(super) fn mirror_command(&self, line: &str) -> Command {
        let mut command = Command::new(layout::klamm());
        command.arg("mirror").args(line.split(' '));
        command.args(["--bootstrap-server", &self.destination.bootstrap()]);
        command
    }
}

const DESTINATION_ID: &str = "q1Sh-9_ISia_zwGINzRvyQ";
const TOPICS: &str = "mirrored-.*";
const COMMAND_TIMEOUT: Duration = Duration::from_secs(300);
const MIRROR_MAKER_PROPERTIES: &[(&str, &str)] = &[
    ("clusters", "source,destination"),
    ("source->destination.enabled", "true"),
    ("source->destination.topics", TOPICS),
    (
        "replication.policy.class",
        "org.apache.kafka.connect.mirror.IdentityReplicationPolicy",
    ),
    ("tasks.max", "2"),
    // The defaults of 16 KiB and 64 KiB would limit the throughput.
    ("destination.producer.batch.size", "131072"),
    ("source.consumer.receive.buffer.bytes", "-1"),
    ("sync.topic.acls.enabled", "false"),
    ("replication.factor", "1"),
    ("checkpoints.topic.replication.factor", "1"),
    ("heartbeats.topic.replication.factor", "1"),
    ("offset-syncs.topic.replication.factor", "1"),
    ("offset.storage.replication.factor", "1"),
    ("status.storage.replication.factor", "1"),
    ("config.storage.replication.factor", "1"),
];
