//! Kills `klamm copy` while it replays an Avro topic into one with more partitions. Confluent's serializers and Java's
//! partitioner judge the result.

use anyhow::Result;

use crate::case::CaseContext;
use crate::external_tools::commands;
use crate::layout;
use crate::node::{Implementation, Member, Quorum, Role, free_ports};
use crate::program::Program;

pub(crate) fn check(context: &CaseContext<'_>) -> Result<()> {
    let [port, controller_port, registry_port] = free_ports()?;
    let role = Role::Combined { controller_port };
    let mut node = Member::new(Implementation::Klamm, role, 1, port, context.directory);
    let url = format!("http://127.0.0.1:{registry_port}");
    let properties = [
        ("klamm.schema.registry.listeners", url.as_str()),
        ("offsets.topic.replication.factor", "1"),
        ("offsets.topic.num.partitions", "1"),
    ];
    node.format(&Quorum::with_static_voters(&[&node]), &properties)?;
    node.start()?;
    let [klamm, java_producer] =
        [layout::klamm(), commands().join("kafka-console-producer")].map(|path| path.display().to_string());
    let arguments = ["-m", "record_copy", &node.address(), &url, &klamm, &java_producer];
    Program::new(commands().join("confluent-kafka-python"), &arguments).run_checked()?;
    node.check_alive()
}
