//! A proxy on the loopback interface that makes a Klamm source imitate another vendor's broker, or delays a request.

use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

pub(super) struct Proxy {
    pub(super) port: u16,
    is_stopped: Arc<AtomicBool>,
}

type Forward<'a> = dyn FnMut() -> io::Result<Vec<u8>> + 'a;

impl Proxy {
    /// Forwards requests to `target_port`. `rewrite` receives each response with the API key of its request.
    pub(super) fn start(target_port: u16, rewrite: impl Fn(i16, &mut Vec<u8>) + Send + Sync + 'static) -> Self {
        Self::intercept(target_port, move |request, forward| {
            let mut response = forward()?;
            rewrite(i16::from_be_bytes([request[0], request[1]]), &mut response);
            Ok(response)
        })
    }

    /// Passes each request to `handle`, with a function that forwards it to `target_port` and returns the response.
    pub(super) fn intercept(
        target_port: u16,
        handle: impl Fn(&[u8], &mut Forward<'_>) -> io::Result<Vec<u8>> + Send + Sync + 'static,
    ) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let proxy = Self {
            port: listener.local_addr().unwrap().port(),
            is_stopped: Arc::default(),
        };
        let is_stopped = proxy.is_stopped.clone();
        let handle = Arc::new(handle);
        thread::spawn(move || {
            for client in listener.incoming().take_while(|_| !is_stopped.load(Ordering::Relaxed)) {
                let handle = handle.clone();
                thread::spawn(move || serve(client?, target_port, &*handle));
            }
        });
        proxy
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.is_stopped.store(true, Ordering::Relaxed);
        let _ = TcpStream::connect(("127.0.0.1", self.port));
    }
}

fn serve(
    mut client: TcpStream,
    port: u16,
    handle: &impl Fn(&[u8], &mut Forward<'_>) -> io::Result<Vec<u8>>,
) -> io::Result<()> {
    let mut server = TcpStream::connect(("127.0.0.1", port))?;
    loop {
        let request = read_frame(&mut client)?;
        let response = handle(&request, &mut || {
            write_frame(&mut server, &request)?;
            read_frame(&mut server)
        })?;
        write_frame(&mut client, &response)?;
    }
}

fn read_frame(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut length = [0; 4];
    stream.read_exact(&mut length)?;
    let mut frame = vec![0; u32::from_be_bytes(length) as usize];
    stream.read_exact(&mut frame).map(|()| frame)
}

fn write_frame(stream: &mut TcpStream, frame: &[u8]) -> io::Result<()> {
    stream.write_all(&[&(frame.len() as u32).to_be_bytes(), frame].concat())
}
