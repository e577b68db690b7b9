//! Tests a node whose standard output accepts no bytes.

use std::io::{Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use klamm_records::Compression;
use klamm_testkit::{Process, Signal, send_signal, wait_until};
use klamm_types::ErrorCode;

use super::{Host, batch, check_lines};

/// Starts a node whose standard output and standard error are a full socket. Also returns the socket's other end.
fn start_blocked(host: &Host) -> (Process, UnixStream) {
    let (reader, mut writer) = UnixStream::pair().unwrap();
    writer.set_nonblocking(true).unwrap();
    while writer.write_all(&[b'\n'; 1024]).is_ok() {}
    writer.set_nonblocking(false).unwrap();
    let output = OwnedFd::from(writer);
    let mut command = host.server();
    command.env("LOG_DIR", host.path("logs"));
    command.stderr(output.try_clone().unwrap()).stdout(output);
    (Process::spawn(&mut command).unwrap(), reader)
}

#[test]
fn a_node_serves_while_its_output_is_blocked_and_writes_every_line_afterwards() {
    let host = Host::new("");
    let (mut node, mut reader) = start_blocked(&host);
    wait_until(|| host.read("logs/server.log").contains("Kafka Server started"));
    host.create_topic();
    assert_eq!(host.produce(&batch(b"value", Compression::None)), ErrorCode::NONE);

    let mut output: Vec<u8> = Vec::new();
    while !output.ends_with(b"Kafka Server started") {
        let mut byte = [0];
        reader.read_exact(&mut byte).unwrap();
        output.push(byte[0]);
    }
    send_signal(&node, Signal::TERM).unwrap();
    reader.read_to_end(&mut output).unwrap();
    assert!(node.wait().unwrap().success());
    let output = String::from_utf8(output).unwrap();
    check_lines(&output, &["Kafka Server stopped"], 1);
    for line in host.read("logs/server.log").lines() {
        assert!(output.contains(line), "{line}");
    }
}

#[test]
fn a_failed_node_exits_although_its_output_is_blocked() {
    let host = Host::new("");
    std::fs::remove_file(host.path("server.properties")).unwrap();
    let (mut node, _reader) = start_blocked(&host);
    let status = node.wait_timeout(Duration::from_secs(120)).unwrap();
    assert_eq!(status.unwrap().code(), Some(1));
    check_lines(&host.read("logs/server.log"), &["ERROR", "(kafka.Kafka$)"], 1);
}
