//! Tests `klamm copy`, `klamm produce` and the console's forms on topics of other clients. Confluent's serializers, the clients'
//! partitioners and the log cleaner judge the results.

use anyhow::Result;

use crate::case::CaseContext;
use crate::external_tools::commands;
use crate::layout;
use crate::node::{Implementation, Member, Quorum, Role, free_ports};
use crate::program::Program;

/// Kills a copy while it replays an Avro topic into one with more partitions.
pub(crate) fn check(context: &CaseContext<'_>) -> Result<()> {
    run_module(context, "record_copy", &["kafka-console-producer"])
}

/// Copies, replays and deletes the keys that each client has written with its default partitioner.
pub(crate) fn check_keys(context: &CaseContext<'_>) -> Result<()> {
    run_module(
        context,
        "key_placement",
        &["kafka-console-producer", "sarama", "franz-go"],
    )
}

fn run_module(context: &CaseContext<'_>, module: &str, clients: &[&str]) -> Result<()> {
    let [port, controller_port, registry_port, console_port] = free_ports()?;
    let role = Role::Combined { controller_port };
    let mut node = Member::new(Implementation::Klamm, role, 1, port, context.directory);
    let [url, console_url] = [registry_port, console_port].map(|port| format!("http://127.0.0.1:{port}"));
    let properties = [
        ("klamm.schema.registry.listeners", url.as_str()),
        ("klamm.console.listeners", &console_url),
        ("log.cleaner.backoff.ms", "100"),
        ("offsets.topic.replication.factor", "1"),
        ("offsets.topic.num.partitions", "1"),
    ];
    node.format(&Quorum::with_static_voters(&[&node]), &properties)?;
    node.start()?;
    let address = node.address();
    let paths = [layout::klamm()]
        .into_iter()
        .chain(clients.iter().map(|name| commands().join(name)));
    let paths = Vec::from_iter(paths.map(|path| path.display().to_string()));
    let mut arguments = vec!["-m", module, &address, &url, &console_url];
    arguments.extend(paths.iter().map(String::as_str));
    Program::new(commands().join("confluent-kafka-python"), &arguments).run_checked()?;
    node.check_alive()
}
