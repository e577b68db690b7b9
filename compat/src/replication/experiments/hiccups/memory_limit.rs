//! Gives nodes a memory limit, and fills their request memory with producers that stall in the middle of a request.
//!
//! Apache Kafka's limit is its heap, which has the same size in all cases. Klamm reads the limit from files that replace the
//! cgroup file system in its own mount namespace. No cgroup changes, so the test enforces the limit instead of the kernel.

use std::io::{ErrorKind, Write};
use std::net::TcpStream;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use klamm_builders::{batches, requests};
use klamm_types::Timestamp;

use crate::node::Member;
use crate::replication::namespaces::address;
use crate::topic::PRODUCE_VERSION;
use crate::wire::WIRE;

/// The command line prefix that shows the limit to a Klamm node, in the files of both cgroup versions.
pub(super) const LAUNCHER: [&str; 4] = ["sh", "-c", LIMIT_SCRIPT, LIMIT_BYTES];
const LIMIT_BYTES: &str = "536870912";
const LIMIT_SCRIPT: &str = r#"mount -t tmpfs tmpfs /sys/fs/cgroup && mkdir /sys/fs/cgroup/memory &&
echo "$0" > /sys/fs/cgroup/memory.max && echo "$0" > /sys/fs/cgroup/memory/memory.limit_in_bytes && exec "$@""#;

const PRODUCERS: usize = 150;
const REQUEST_BYTES: usize = 1_000_000;
const WRITE_INTERVAL: Duration = Duration::from_millis(20);

/// Connections that each send the first half of a Produce request. They are closed on drop.
pub(super) struct StalledProducers {
    half_request: Vec<u8>,
    /// Each connection with the number of bytes that it has sent.
    connections: Vec<(TcpStream, usize)>,
}

impl StalledProducers {
    pub(super) fn connect(node: &Member) -> Result<Self> {
        let batch = batches::keyless(Timestamp(0), &vec![b'x'; REQUEST_BYTES]);
        let request = requests::produce("stalled", 0, batch, 1, 30_000);
        let mut half_request = WIRE.encode_request(PRODUCE_VERSION, &request)?;
        half_request.truncate(REQUEST_BYTES / 2);
        let mut connections = Vec::new();
        for _ in 0..PRODUCERS {
            let stream = TcpStream::connect((address(node.id), node.port))?;
            stream.set_nonblocking(true)?;
            connections.push((stream, 0));
        }
        Ok(Self {
            half_request,
            connections,
        })
    }

    /// Sends as much of the half requests as the node accepts within `duration`, and returns only after that time.
    pub(super) fn send_for(&mut self, duration: Duration) {
        let start = Instant::now();
        while start.elapsed() < duration {
            let total = self.half_request.len();
            for (stream, sent) in self.connections.iter_mut().filter(|(_, sent)| *sent < total) {
                match stream.write(&self.half_request[*sent..]) {
                    Ok(count) => *sent += count,
                    Err(e) if e.kind() == ErrorKind::WouldBlock => {}
                    // The node may close a stalled connection.
                    Err(_) => *sent = total,
                }
            }
            thread::sleep(WRITE_INTERVAL);
        }
    }
}

/// Fails unless a Klamm node has read the limit and has always stayed below it.
pub(super) fn check_usage(node: &Member) -> Result<()> {
    let id = node.id;
    ensure!(
        node.read_log()?.contains(LIMIT_BYTES),
        "node {id} has not logged its memory limit"
    );
    let peak_bytes = node.process()?.memory_kib("VmHWM")? * 1024;
    ensure!(
        peak_bytes <= LIMIT_BYTES.parse()?,
        "node {id} used {peak_bytes} bytes, above its limit of {LIMIT_BYTES}"
    );
    Ok(())
}
