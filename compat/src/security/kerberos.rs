//! Tests Kerberos authentication with a private key distribution center (KDC). Apache Kafka's tools, librdkafka and
//! Klamm's tools authenticate to both implementations, and the nodes of a mixed cluster authenticate to each other.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::Result;

use crate::case::CaseContext;
use crate::external_tools::kerberos::Kerberos;
use crate::identities::AUTHORIZER;
use crate::node::{Node, Properties};
use crate::scenario;
use crate::security::sasl;

const SCENARIO: &str = "kerberos";
const MODULE: &str = "com.sun.security.auth.module.Krb5LoginModule required useKeyTab=true storeKey=true";
const TICKET_CACHE_MODULE: &str = "com.sun.security.auth.module.Krb5LoginModule required useTicketCache=true";
/// The server's principal. Clients derive it from the host name of the server's address.
const SERVER: &str = "kafka/localhost";
/// The scenario's user names and their Kerberos principals. The principal mapping rules cover only these principals.
const CLIENTS: [(&str, &str); 3] = [("admin", "admin"), ("alice", "alice"), ("service", "reports/localhost")];
const RULES: &str = "RULE:[2:$1-$2](reports-.*)s/-.*//,DEFAULT";

pub(crate) fn check(context: &CaseContext<'_>) -> Result<()> {
    let kerberos = Kerberos::start(&context.directory.join("kerberos"))?;
    kerberos.add(SERVER)?;
    for (_, principal) in CLIENTS {
        kerberos.add(principal)?;
    }
    scenario::run_with_both_toolsets(SCENARIO, context, |name| start(context, &kerberos, name))
}

/// Tests a controller of each implementation with a broker of the other.
pub(crate) fn mixed(context: &CaseContext<'_>) -> Result<()> {
    let kerberos = Kerberos::start(&context.directory.join("kerberos"))?;
    let keys = jaas(&kerberos.add(SERVER)?, SERVER);
    sasl::check_mixed_pairs(context, &|node, inter_broker_port, controller_port| {
        inter_node_properties(
            &keys,
            sasl::inter_node_properties(node, inter_broker_port, controller_port),
        )
    })
}

fn jaas(keytab: &Path, principal: &str) -> String {
    format!("{MODULE} keyTab=\"{}\" principal=\"{principal}\";", keytab.display())
}

/// Starts a node with an additional SASL listener. The scenario leaves the node with outdated Kerberos keys.
fn start(context: &CaseContext<'_>, kerberos: &Kerberos, name: &str) -> Result<Node> {
    let directory = context.directory.join(name);
    fs::create_dir_all(&directory)?;
    let properties = Properties::default()
        .with_listener("SASL_PLAINTEXT")
        .with(AUTHORIZER.0, AUTHORIZER.1)
        .with("super.users", "User:ANONYMOUS;User:admin")
        .with("sasl.enabled.mechanisms", "GSSAPI")
        .with("sasl.kerberos.service.name", "kafka")
        .with("sasl.kerberos.principal.to.local.rules", RULES)
        .with(
            "listener.name.sasl_plaintext.gssapi.sasl.jaas.config",
            &jaas(&kerberos.export(SERVER)?, SERVER),
        );
    let mut node = Node::format(context.implementation, &directory, &properties)?;
    let write = |file: &str, jaas: &str| {
        let text = format!(
            "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=GSSAPI\nsasl.kerberos.service.name=kafka\nsasl.jaas.config={jaas}\n"
        );
        fs::write(directory.join(file), text)
    };
    write(
        "ticket",
        &format!(
            "{TICKET_CACHE_MODULE} ticketCache=\"{}\";",
            directory.join("tickets").display()
        ),
    )?;
    for (file, principal) in CLIENTS {
        let keys = kerberos.export(principal)?;
        write(file, &jaas(&keys, principal))?;
        if file == "alice" {
            fs::copy(&keys, directory.join("alice.keytab"))?;
            // Use Alice's keytab for another user, and for a principal that is not in the realm.
            write("wrong", &jaas(&keys, "admin"))?;
            write("unknown", &jaas(&keys, "eve"))?;
        }
    }
    fs::write(directory.join("renew-keys"), kerberos.key_rotation_script(SERVER))?;
    node.start()?;
    Ok(node)
}

fn inter_node_properties(jaas: &str, mut properties: BTreeMap<&'static str, String>) -> BTreeMap<&'static str, String> {
    for (key, value) in [
        ("sasl.enabled.mechanisms", "GSSAPI"),
        ("sasl.mechanism.inter.broker.protocol", "GSSAPI"),
        ("sasl.mechanism.controller.protocol", "GSSAPI"),
        ("sasl.kerberos.service.name", "kafka"),
        ("listener.name.brokers.gssapi.sasl.jaas.config", jaas),
        ("listener.name.controller.gssapi.sasl.jaas.config", jaas),
        ("super.users", "User:kafka;User:ANONYMOUS"),
    ] {
        properties.insert(key, value.to_owned());
    }
    properties
}
