//! Tests how Kerberos authentication fails when the system's Kerberos library gets no response from the key distribution
//! center.
#![cfg(target_os = "linux")]

use std::net::TcpListener;

use klamm_testkit::PipedNode;

use crate::assertions::AssertText;
use crate::process::{format_storage, klamm, reserve_port_pair};

/// Returns a keytab with one key for `kafka/localhost@TEST`, in version 2 of MIT's format.
fn keytab() -> Vec<u8> {
    let name = b"\0\x02\0\x04TEST\0\x05kafka\0\x09localhost\0\0\0\x01";
    // The bytes after the principal name encode a zero timestamp, key version 1, and the type and length of an AES-256 key.
    let entry = [&name[..], b"\0\0\0\0\x01\0\x12\0\x20", &[7; 32]].concat();
    [&[5, 2, 0, 0, 0, u8::try_from(entry.len()).unwrap()], &entry[..]].concat()
}

#[test]
fn an_unresponsive_kdc_is_reported_instead_of_the_controller() {
    let dir = tempfile::tempdir().unwrap();
    let port = reserve_port_pair();
    let write = |name: &str, content: &[u8]| {
        std::fs::write(dir.path().join(name), content).unwrap();
        dir.path().join(name)
    };
    let kdc = TcpListener::bind("127.0.0.1:0").unwrap();
    let realm = format!(
        "[libdefaults]\n default_realm = TEST\n udp_preference_limit = 1\n[realms]\n TEST = {{\n  kdc = {}\n }}\n",
        kdc.local_addr().unwrap()
    );
    let text = format!(
        "process.roles=controller\nnode.id=1\ncontroller.quorum.voters=1@localhost:{port}\nlog.dirs={}\n\
         listeners=CONTROLLER://localhost:{port}\ncontroller.listener.names=CONTROLLER\n\
         listener.security.protocol.map=CONTROLLER:SASL_PLAINTEXT\nsasl.kerberos.service.name=kafka\n\
         listener.name.controller.gssapi.sasl.jaas.config=com.sun.security.auth.module.Krb5LoginModule required \
         useKeyTab=true keyTab=\"{}\" principal=\"kafka/localhost\";\n",
        dir.path().join("data").display(),
        write("keys", &keytab()).display(),
    );
    let file = write("server.properties", text.as_bytes());
    format_storage(&file, &[]);
    let mut server = klamm();
    server.arg("server").arg(&file);
    server.env("KRB5_CONFIG", write("krb5.conf", realm.as_bytes()));
    let mut node = PipedNode::start_until(&mut server, "channel manager timed out");
    let mut log = node.startup_log.clone();
    // Wait for a second attempt, which must not block another thread on the unresponsive key distribution center.
    log += &node.read_until("channel manager timed out");
    node.stop_cleanly();
    log.assert_contains("the Kerberos KDC or the identity provider did not respond");
    log.assert_contains("has not responded yet to a ticket request for kafka@localhost");
}
