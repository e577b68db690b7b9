//! Tests the schema registry with unmodified Python, Go and JavaScript clients, in Avro, Protobuf and JSON Schema.
//!
//! Each client registers its schemas on one broker, produces to validated topics, and looks up the schemas on the other broker.

use anyhow::Result;

use crate::case::CaseContext;
use crate::external_tools::commands;
use crate::node::{Implementation, Member, Quorum, Role, free_ports};
use crate::program::Program;

pub(crate) fn check(context: &CaseContext<'_>) -> Result<()> {
    let [writer_port, reader_port, node_ports @ ..]: [u16; 5] = free_ports()?;
    let [writer_url, reader_url] = [writer_port, reader_port].map(|port| format!("http://127.0.0.1:{port}"));
    let roles = [Role::Controller, Role::Broker, Role::Broker];
    let mut members: Vec<Member> = (1..)
        .zip(roles.into_iter().zip(node_ports))
        .map(|(id, (role, port))| Member::new(Implementation::Klamm, role, id, port, context.directory))
        .collect();
    let quorum = Quorum::dynamic(&[&members[0]], 1);
    for (member, listener) in members.iter_mut().zip(["", writer_url.as_str(), reader_url.as_str()]) {
        let properties = [
            ("klamm.schema.registry.listeners", listener),
            ("offsets.topic.replication.factor", "2"),
            ("offsets.topic.num.partitions", "2"),
            ("group.initial.rebalance.delay.ms", "0"),
        ];
        member.format(&quorum, &properties)?;
        member.launch()?;
    }
    members.iter_mut().try_for_each(Member::wait_until_ready)?;
    let broker = members[1].address();
    let clients: [(&str, &[&str]); 3] = [
        ("confluent-kafka-python", &["-m", "schema_registry", &broker]),
        ("franz-go", &[&broker, "go", "schema-registry"]),
        ("kafkajs-schema-registry", &[&broker]),
    ];
    for (command, arguments) in clients {
        Program::new(commands().join(command), arguments)
            .arguments(&[&writer_url, &reader_url])
            .run_checked()?;
    }
    members.iter_mut().try_for_each(Member::check_alive)
}
