//! A DNS server for the names `node-N.test` that can delay its responses to the nodes. It forwards no query.

use std::collections::VecDeque;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::Result;

use super::workers::Workers;
use crate::replication::namespaces::{TEST, address};

/// The time that the C library loses when the first of two name servers is silent.
const SLOW_LOOKUP_TIME: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const HEADER_BYTES: usize = 12;
/// The record type A and the class IN.
const IPV4_ADDRESS: [u8; 4] = [0, 1, 0, 1];
const NAME_ERROR: u8 = 3;

pub(super) struct NameServer {
    is_slow: Arc<AtomicBool>,
    workers: Workers,
}

impl NameServer {
    pub(super) fn start() -> Result<Self> {
        let socket = UdpSocket::bind((address(TEST), 53))?;
        socket.set_read_timeout(Some(POLL_INTERVAL))?;
        let mut server = Self {
            is_slow: Arc::default(),
            workers: Workers::default(),
        };
        let is_slow = Arc::clone(&server.is_slow);
        let mut delayed: VecDeque<(Instant, Vec<u8>, SocketAddr)> = VecDeque::new();
        server.workers.repeat(move || {
            let mut query = [0; 512];
            if let Ok((length, client)) = socket.recv_from(&mut query)
                && let Some(response) = respond(&query[..length])
            {
                if is_slow.load(Ordering::Relaxed) && client.ip() != address(TEST) {
                    delayed.push_back((Instant::now() + SLOW_LOOKUP_TIME, response, client));
                } else {
                    delayed.push_front((Instant::now(), response, client));
                }
            }
            let due = delayed.iter().take_while(|(time, ..)| *time <= Instant::now()).count();
            for (_, response, client) in delayed.drain(..due) {
                // The resolver retries a query whose response is lost.
                let _ = socket.send_to(&response, client);
            }
            Ok(())
        });
        Ok(server)
    }

    pub(super) fn set_slow(&self, is_slow: bool) {
        self.is_slow.store(is_slow, Ordering::Relaxed);
    }
}

pub(super) fn host_name(node: i32) -> String {
    format!("node-{node}.test")
}

/// Builds the response to a query with one question (RFC 1035, section 4.1). Returns `None` for a truncated query.
fn respond(query: &[u8]) -> Option<Vec<u8>> {
    let body = query.get(HEADER_BYTES..)?;
    let (name, rest) = body.split_at(body.iter().position(|byte| *byte == 0)? + 1);
    let kind = rest.get(..IPV4_ADDRESS.len())?;
    let node = (1..=9).find(|node| name == format!("\x06node-{node}\x04test\0").as_bytes());
    let answer = node.filter(|_| kind == IPV4_ADDRESS).map(address);
    let code = if node.is_some() { 0 } else { NAME_ERROR };
    let header = [0x85, 0x80 | code, 0, 1, 0, u8::from(answer.is_some()), 0, 0, 0, 0];
    let mut response = [&query[..2], &header, name, kind].concat();
    if let Some(answer) = answer {
        // The time to live is zero, and the data has four bytes.
        response.extend([name, kind, &[0, 0, 0, 0, 0, 4], &answer.octets()].concat());
    }
    Some(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_ipv4_addresses_of_nodes_resolve() {
        let query = |question: &[u8]| respond(&[&[0; HEADER_BYTES], question].concat());
        assert!(
            query(b"\x06node-2\x04test\0\0\x01\0\x01")
                .unwrap()
                .ends_with(&address(2).octets())
        );
        assert_eq!(
            query(b"\x06node-2\x04test\0\0\x1c\0\x01").unwrap()[3..8],
            [0x80, 0, 1, 0, 0]
        );
        assert_eq!(
            query(b"\x05other\x04test\0\0\x01\0\x01").unwrap()[3..8],
            [0x83, 0, 1, 0, 0]
        );
        assert_eq!(query(b"\x06node-2"), None);
    }
}
