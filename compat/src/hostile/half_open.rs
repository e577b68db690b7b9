//! Opens 10,000 connections that send either nothing or only the length prefix of a 100 MiB frame.
//!
//! The node must keep responding, use at most [`CONNECTION_KIB_MAX`] per connection, and close all of them once they
//! have been idle for `connections.max.idle.ms`. The TLS variant does the same with handshakes that are incomplete or
//! never start.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use klamm_testkit::Connection;
use serde_json::json;

use crate::case::CaseContext;
use crate::identities::write_identities;
use crate::node::{Node, Properties};

const CONNECTIONS: i64 = 10_000;
/// The memory limit per connection. Measured: 3.6 KiB, 4 KiB with TLS, and 6 KiB if every connection starts a handshake.
const CONNECTION_KIB_MAX: i64 = 6;
const LATENCY_MAX: Duration = Duration::from_secs(2);
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
const LENGTH_PREFIX_100_MIB: [u8; 4] = [0x06, 0x40, 0, 0];
/// The time after which the node aborts an incomplete handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) fn check(context: &CaseContext<'_>) -> Result<()> {
    klamm_io::raise_open_files_limit()?;
    let properties = Properties::default()
        .with("connections.max.idle.ms", &IDLE_TIMEOUT.as_millis().to_string())
        // On a busy machine, connections arrive too fast for the default backlog of 50.
        .with("socket.listen.backlog.size", "4096");
    let mut node = Node::create_with(context.implementation, context.directory, &properties)?;
    let before = node.memory_kib("VmRSS")?;
    let mut client = node.connect()?;
    let mut half_open = Vec::new();
    for index in 0..CONNECTIONS {
        let mut stream = TcpStream::connect(("127.0.0.1", node.broker_port))?;
        if index % 2 == 0 {
            stream.write_all(&LENGTH_PREFIX_100_MIB)?;
        }
        half_open.push(stream);
        if index % 500 == 0 {
            ping(&mut client)?;
        }
    }
    ping(&mut client)?;
    let growth_kib = node.memory_kib("VmRSS")? - before;
    ensure!(
        growth_kib < CONNECTIONS * CONNECTION_KIB_MAX,
        "{growth_kib} KiB of additional memory for {CONNECTIONS} connections"
    );
    for stream in &mut half_open {
        stream.set_read_timeout(Some(2 * IDLE_TIMEOUT))?;
        let read = stream.read(&mut [0; 1]);
        ensure!(matches!(read, Ok(0)), "an idle connection is not closed: {read:?}");
    }
    ping(&mut node.connect()?)?;
    node.stop()
}

fn ping(client: &mut Connection) -> Result<()> {
    let started = Instant::now();
    client.call_json("ApiVersions", 0, &json!({}))?;
    let latency = started.elapsed();
    ensure!(latency < LATENCY_MAX, "a well-behaved client waited for {latency:?}");
    Ok(())
}

pub(crate) fn check_handshakes(context: &CaseContext<'_>) -> Result<()> {
    klamm_io::raise_open_files_limit()?;
    let directory = context.directory.join("node");
    fs::create_dir_all(&directory)?;
    write_identities(&directory)?;
    let properties = Properties::default()
        .with_listener("SSL")
        .with("ssl.keystore.type", "PEM")
        .with(
            "ssl.keystore.location",
            &directory.join("node.pem").display().to_string(),
        )
        .with("socket.listen.backlog.size", "4096");
    let mut node = Node::create_with(context.implementation, &directory, &properties)?;
    let address = node.extra_listeners[0].1.clone();
    // One TLS record with the first 1,400 bytes of a 64 KiB ClientHello.
    let mut partial_hello = vec![22, 3, 1, 0x05, 0x78, 1, 0, 0xff, 0xff];
    partial_hello.resize(5 + 1400, 0);
    let before = node.memory_kib("VmRSS")?;
    let mut half_open = Vec::new();
    for index in 0..CONNECTIONS {
        let mut stream = TcpStream::connect(&address)?;
        if index % 2 == 0 {
            stream.write_all(&partial_hello)?;
        }
        half_open.push(stream);
    }
    ping(&mut node.connect()?)?;
    let growth_kib = node.memory_kib("VmRSS")? - before;
    ensure!(
        growth_kib < CONNECTIONS * CONNECTION_KIB_MAX,
        "{growth_kib} KiB of additional memory for {CONNECTIONS} handshakes"
    );
    for stream in &mut half_open {
        stream.set_read_timeout(Some(2 * HANDSHAKE_TIMEOUT))?;
        let read = stream.read(&mut [0; 1]);
        ensure!(
            matches!(read, Ok(0)),
            "an incomplete handshake was not aborted: {read:?}"
        );
    }
    node.stop()
}
