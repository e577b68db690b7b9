//! Tests the Kerberos login without a working key distribution center (KDC). The compatibility cases `kerberos-login` and
//! `kerberos-swap` use a real one.
#![cfg(target_os = "linux")]

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;

use klamm_testkit::{PipedNode, failure_output, output};

use crate::assertions::AssertText;
use crate::process::{
    format_storage, klamm, reserve_port_pair, reserve_port_pairs, run_with_input, start_dev, tool_command,
    write_properties,
};

const MODULE: &str = "com.sun.security.auth.module.Krb5LoginModule required useKeyTab=true";

/// Returns a keytab with one key for `kafka/localhost@TEST`, in version 2 of MIT's format.
fn keytab() -> Vec<u8> {
    let name = b"\0\x02\0\x04TEST\0\x05kafka\0\x09localhost\0\0\0\x01";
    // The bytes after the principal name encode a zero timestamp, key version 1, and the type and length of an AES-256 key.
    let entry = [&name[..], b"\0\0\0\0\x01\0\x12\0\x20", &[7; 32]].concat();
    [&[5, 2, 0, 0, 0, u8::try_from(entry.len()).unwrap()], &entry[..]].concat()
}

/// Points a command to a `krb5.conf` whose KDC refuses connections.
fn without_kdc<'a>(command: &'a mut Command, dir: &Path) -> &'a mut Command {
    let realm = format!(
        "[libdefaults]\n default_realm = TEST\n udp_preference_limit = 1\n[realms]\n TEST = {{\n  kdc = 127.0.0.1:{}\n }}\n",
        reserve_port_pair()
    );
    let file = dir.join("krb5.conf");
    std::fs::write(&file, realm).unwrap();
    command.env("KAFKA_OPTS", format!("-Djava.security.krb5.conf={}", file.display()))
}

#[test]
fn a_tool_obeys_kerberos_settings_from_a_pipe() {
    let dir = tempfile::tempdir().unwrap();
    let port = reserve_port_pair();
    let node = start_dev(&dir.path().join("data"), port);
    let server = format!("127.0.0.1:{port}");
    output(&mut tool_command(&server, "topics --create --topic kept"));
    let settings = format!(
        "security.protocol=SASL_PLAINTEXT\nsasl.kerberos.service.name=kafka\n\
         sasl.jaas.config={MODULE} keyTab=\"/missing\" principal=alice;\n"
    );
    let mut delete = tool_command(&server, "topics --delete --topic kept --command-config /dev/stdin");
    let deleted = run_with_input(without_kdc(&mut delete, dir.path()), &settings);
    output(&mut tool_command(&server, "topics --list")).assert_contains("kept");
    failure_output(&deleted).assert_contains("as alice with the keytab /missing");
    node.stop_cleanly();
}

/// Writes the properties of a node with a GSSAPI listener on `port + 2`. `options` complete its JAAS entry.
fn configure(dir: &Path, port: u16, options: &str) -> PathBuf {
    let keys = dir.join("keys");
    std::fs::write(&keys, keytab()).unwrap();
    let extra = format!(
        "listeners=PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{},SECURE://127.0.0.1:{}\n\
         listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SECURE:SASL_PLAINTEXT\n\
         sasl.kerberos.service.name=kafka\nlistener.name.secure.gssapi.sasl.jaas.config={MODULE} keyTab=\"{}\" {options};\n",
        port + 1,
        port + 2,
        keys.display()
    );
    write_properties(dir, &dir.join("data"), port, &extra)
}

#[test]
fn a_listener_logs_in_unless_it_is_no_initiator() {
    let dir = tempfile::tempdir().unwrap();
    let port = reserve_port_pairs(2);
    let file = configure(dir.path(), port, "principal=\"kafka/localhost\"");
    format_storage(&file, &["--standalone"]);
    for name in ["check", "server"] {
        let mut command = klamm();
        let text = failure_output(&without_kdc(command.arg(name).arg(&file), dir.path()).output().unwrap());
        text.assert_contains("cannot log in to Kerberos as kafka/localhost");
        text.assert_contains("Check that the KDC is running");
    }
    // As in Java, the case of the name in the keytab is ignored.
    configure(dir.path(), port, "principal=\"Kafka/localhost\" isInitiator=false");
    PipedNode::start(without_kdc(klamm().arg("server").arg(&file), dir.path())).stop_cleanly();
}

#[test]
fn a_wildcard_principal_is_rejected_with_its_remedy() {
    let dir = tempfile::tempdir().unwrap();
    let file = configure(dir.path(), reserve_port_pairs(2), "principal=\"*\" isInitiator=false");
    let checked = without_kdc(klamm().arg("check").arg(&file), dir.path()).output();
    failure_output(&checked.unwrap()).assert_contains("the name of its own principal instead of *");
}

#[test]
fn a_token_without_a_handshake_is_verified_only_below_level_4() {
    for (release, expected) in [
        ("3.9", "not a Kerberos 5 token"),
        ("4.0", "Sarama needs version 1.46.1"),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let port = reserve_port_pairs(2);
        let file = configure(dir.path(), port, "principal=\"kafka/localhost\" isInitiator=false");
        format_storage(&file, &["--standalone", "--release-version", release]);
        let node = PipedNode::start(without_kdc(klamm().arg("server").arg(&file), dir.path()));
        let mut client = TcpStream::connect(("127.0.0.1", port + 2)).unwrap();
        client.write_all(b"\0\0\0\x02\x60\0").unwrap();
        assert_eq!(client.read(&mut [0]).unwrap_or(0), 0);
        node.stop_cleanly().assert_contains(expected);
    }
}
