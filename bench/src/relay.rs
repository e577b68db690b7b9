//! A TCP relay on the loopback address that delays requests, like a distant cluster, or blocks them.
//!
//! Pipelined requests are delayed concurrently. The relay does not model bandwidth or TCP windows.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::thread;
use std::time::{Duration, Instant};

pub(crate) struct Relay {
    pub(crate) address: String,
    /// The added round-trip time. No request passes while it is locked.
    delay: Arc<Mutex<Duration>>,
}

impl Relay {
    /// Forwards connections to `port` until the process exits.
    pub(crate) fn start(port: u16) -> io::Result<Self> {
        let listener = TcpListener::bind(("127.0.0.1", 0))?;
        let delay = Arc::new(Mutex::new(Duration::ZERO));
        let relay = Self {
            address: listener.local_addr()?.to_string(),
            delay: delay.clone(),
        };
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let delay = delay.clone();
                thread::spawn(move || forward(&client, &TcpStream::connect(("127.0.0.1", port))?, &delay));
            }
        });
        Ok(relay)
    }

    /// Blocks all requests during `action`, and delays them by `delay` afterwards.
    pub(crate) fn block_during<T>(&self, delay: Duration, action: impl FnOnce() -> T) -> T {
        let mut guard = self.delay.lock().unwrap_or_else(PoisonError::into_inner);
        *guard = delay;
        action()
    }
}

fn forward(mut client: &TcpStream, mut server: &TcpStream, delay: &Mutex<Duration>) -> io::Result<()> {
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let (sender, receiver) = mpsc::sync_channel::<(Instant, Vec<u8>)>(CHUNKS_IN_FLIGHT_MAX);
    thread::scope(move |scope| {
        scope.spawn(move || {
            let copied = io::copy(&mut io::BufReader::with_capacity(CHUNK_BYTES, server), &mut client);
            copied.and(client.shutdown(Shutdown::Both))
        });
        scope.spawn(move || {
            let written = receiver.into_iter().try_for_each(|(due, chunk)| {
                thread::sleep(due.saturating_duration_since(Instant::now()));
                server.write_all(&chunk)
            });
            written.and(server.shutdown(Shutdown::Both))
        });
        let mut buffer = vec![0; CHUNK_BYTES];
        loop {
            let length = client.read(&mut buffer)?;
            let delay = *delay.lock().unwrap_or_else(PoisonError::into_inner);
            if length == 0
                || sender
                    .send((Instant::now() + delay, buffer[..length].to_vec()))
                    .is_err()
            {
                return Ok(());
            }
        }
    })
}

const CHUNK_BYTES: usize = 256 << 10;
const CHUNKS_IN_FLIGHT_MAX: usize = 1024;
