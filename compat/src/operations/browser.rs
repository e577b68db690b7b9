//! Tests the console in a real browser. Chromium visits every page of a three-node cluster with mouse and keyboard, in wide
//! and narrow windows, in light and dark mode, and with and without JavaScript. axe-core checks the accessibility of each
//! page. The test then checks the console again with one node stopped and with two nodes stopped. A separate node with
//! an authorizer serves the pages of ACLs and quotas, and of the limited roles. Another one has single sign-on behind a
//! proxy, and serves the forms for ACLs, users, quotas and schemas.
//!
//! The browser script is `clients/browser/walk.js`. With `--record`, the script's screenshots replace the images in
//! `docs/console`.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::Result;
use klamm_records::{BatchBuilder, BatchSpec, RecordHeader};
use klamm_testkit::{Connection, SchemaRegistry, join_streams_group, push_gauges, serialized_records};
use klamm_types::Timestamp;

use crate::case::CaseContext;
use crate::external_tools::{commands, klamm, require};
use crate::identities::AUTHORIZER;
use crate::node::{Implementation, Member, Quorum, Role, free_ports};
use crate::program::Program;
use crate::{layout, topic};

pub(crate) fn check(context: &CaseContext<'_>) -> Result<()> {
    let ports: [u16; 9] = free_ports()?;
    let registry = SchemaRegistry::start();
    let member = |(id, ports): (i32, &[u16])| {
        let role = Role::Combined {
            controller_port: ports[1],
        };
        (
            Member::new(Implementation::Klamm, role, id, ports[0], context.directory),
            ports[2],
        )
    };
    let (mut members, consoles): (Vec<Member>, Vec<u16>) = (1..).zip(ports.chunks(3)).map(member).unzip();
    let quorum = Quorum::dynamic(&members.iter().collect::<Vec<_>>(), members.len());
    for (member, console) in members.iter_mut().zip(&consoles) {
        // The second node's console requires a login.
        let users = if member.id == 2 { "alice" } else { "" };
        let properties = [
            ("klamm.console.listeners", &*format!(":{console}")),
            ("klamm.console.users", users),
            ("klamm.console.cluster.name", "Shop"),
            ("offsets.topic.num.partitions", "3"),
            ("transaction.state.log.num.partitions", "3"),
            ("share.coordinator.state.topic.num.partitions", "3"),
            ("group.initial.rebalance.delay.ms", "0"),
            ("klamm.client.telemetry.enable", "true"),
            ("klamm.console.schema.registry.url", &registry.url),
            // The member of the streams group sends no further heartbeats after it has its tasks.
            ("group.streams.session.timeout.ms", "600000"),
            ("group.streams.max.session.timeout.ms", "600000"),
            ("group.streams.initial.rebalance.delay.ms", "0"),
        ];
        member.format(&quorum, &properties)?;
        member.launch()?;
    }
    members.iter_mut().try_for_each(Member::wait_until_ready)?;
    produce_serialized_records(&members[0])?;
    join_streams_group(members[0].port, "revenue", SERIALIZED_TOPIC)?;
    let _telemetry_client = push_telemetry(&members[0])?;
    let broker = members[0].address();
    let run_part = |part: &str| browser(context, part, &broker, [consoles[0], consoles[1]]).run_checked();
    run_part("healthy")?;
    members[2].kill()?;
    run_part("troubled")?;
    members[1].kill()?;
    run_part("alone")?;
    members[0].kill()?;
    check_secured_node(context)?;
    check_administration(context)?;
    if context.options.record {
        compress_screenshots()?;
    }
    Ok(())
}

/// Converts the screenshots to a palette, because the repository keeps every version of them.
fn compress_screenshots() -> Result<()> {
    require("pngquant", "pngquant")?;
    Program::new("sh", &["-c", "pngquant --force --nofs --strip --ext .png 128 *.png"])
        .directory(&layout::project().join("docs/console"))
        .run_checked()?;
    Ok(())
}

/// Creates a topic on `leader` with the records of confluent-kafka's serializers, and one record with an unknown schema ID.
fn produce_serialized_records(leader: &Member) -> Result<()> {
    let create = format!(
        "topics --create --topic {SERIALIZED_TOPIC} --replica-assignment {}",
        leader.id
    );
    klamm::tool(&leader.address(), &create).run_checked()?;
    let now = Timestamp(SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis().try_into()?);
    let mut batch = BatchBuilder::new(BatchSpec::default());
    for record in serialized_records() {
        let headers = record.headers.iter().map(|(name, value)| RecordHeader {
            key: name.as_bytes(),
            value: Some(value),
        });
        batch.push_with_headers(
            now,
            Some(&record.key),
            Some(&record.value),
            &headers.collect::<Vec<_>>(),
        );
    }
    batch.push_with_headers(now, Some(b"unknown"), Some(b"\0\0\0\0\x63\x02"), &[]);
    topic::produce_to_leader(&mut leader.connect()?, SERIALIZED_TOPIC, 0, batch.build())?;
    Ok(())
}

/// Subscribes to client telemetry, and pushes values for the group `shipping`.
fn push_telemetry(broker: &Member) -> Result<Connection> {
    klamm::tool(&broker.address(), "client-metrics --alter --name consumers --metrics *").run_checked()?;
    let gauges = [
        ("org.apache.kafka.consumer.coordinator.commit.latency.avg", "", 2.418),
        ("org.apache.kafka.consumer.coordinator.rebalance.latency.max", "", 312.0),
        (
            "org.apache.kafka.consumer.fetch.manager.records.consumed.rate",
            "orders",
            148.375,
        ),
    ];
    push_gauges(broker.port, "warehouse-1", "shipping", &gauges)
}

fn check_secured_node(context: &CaseContext<'_>) -> Result<()> {
    let [port, controller_port, console] = free_ports()?;
    let role = Role::Combined { controller_port };
    let mut node = Member::new(Implementation::Klamm, role, 1, port, &context.directory.join("secured"));
    let properties = [
        AUTHORIZER,
        ("super.users", "User:ANONYMOUS"),
        ("klamm.console.listeners", &format!(":{console}")),
        ("klamm.console.read.only.users", "bob"),
        ("klamm.console.acl.users", "carol"),
    ];
    node.format(&Quorum::dynamic(&[&node], 1), &properties)?;
    node.start()?;
    browser(context, "secured", &node.address(), [console; 2]).run_checked()?;
    node.kill()
}

fn check_administration(context: &CaseContext<'_>) -> Result<()> {
    let [port, controller_port, console, registry, proxy, provider] = free_ports()?;
    let role = Role::Combined { controller_port };
    let mut node = Member::new(
        Implementation::Klamm,
        role,
        1,
        port,
        &context.directory.join("administration"),
    );
    // The host names differ, so that the browser treats the provider as another site.
    let public_url = format!("http://localhost:{proxy}/tools/kafka");
    let issuer = format!("http://127.0.0.1:{provider}");
    let properties = [
        AUTHORIZER,
        ("super.users", "User:ANONYMOUS"),
        ("offsets.topic.replication.factor", "1"),
        ("klamm.schema.registry.listeners", &format!(":{registry}")),
        ("klamm.console.listeners", &format!(":{console}")),
        ("klamm.console.url", &public_url),
        ("klamm.console.cluster.name", "Production"),
        ("klamm.console.users", "admin"),
        ("klamm.console.oidc.users", "alice@example.com,bob@example.com"),
        ("klamm.console.oidc.issuer", &issuer),
        ("klamm.console.oidc.client.id", "console"),
        ("klamm.console.oidc.client.secret", "secret+/%"),
        ("klamm.console.oidc.user.claim", "email"),
    ];
    node.format(&Quorum::dynamic(&[&node], 1), &properties)?;
    node.start()?;
    browser(context, "administration", &node.address(), [console; 2])
        .variable("PUBLIC_URL", &public_url)
        .variable("ISSUER", &issuer)
        .run_checked()?;
    node.kill()
}

/// Prepares one part of the browser script. `consoles` are the ports of a console without a login and of one with a login.
fn browser(context: &CaseContext<'_>, part: &str, broker: &str, consoles: [u16; 2]) -> Program {
    let screenshots = if context.options.record {
        layout::project().join("docs/console")
    } else {
        context.directory.join("pictures")
    };
    Program::new(commands().join("console-walk"), &[part])
        .variable("KLAMM", layout::klamm())
        .variable("BROKER", broker)
        .variable("CONSOLE", format!("http://localhost:{}", consoles[0]))
        .variable("CONSOLE_WITH_LOGIN", format!("http://localhost:{}", consoles[1]))
        .variable("PICTURES", &screenshots)
        .timeout(BROWSER_TIMEOUT)
}

const SERIALIZED_TOPIC: &str = "invoices";
const BROWSER_TIMEOUT: Duration = Duration::from_secs(600);
