//! An HTTP server that sends prepared responses, and a client for it.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::Arc;
use std::thread::JoinHandle;

use klamm_cloud_store::{CloudSettings, Provider};
use klamm_io::object_store::ObjectStore;
use klamm_io::{Io, ProcessEnvironment};

/// Starts a server that sends each of `responses` on its own connection. Its thread returns the requests.
pub(crate) fn serve(responses: Vec<String>) -> (String, JoinHandle<Vec<String>>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    let respond = move |response: String| {
        let mut stream = BufReader::new(listener.accept().unwrap().0);
        let mut head = String::new();
        while stream.read_line(&mut head).unwrap() > 2 {}
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
        let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
        stream.read_exact(&mut body).unwrap();
        stream.get_mut().write_all(response.as_bytes()).unwrap();
        head + &String::from_utf8_lossy(&body)
    };
    (
        endpoint,
        std::thread::spawn(move || responses.into_iter().map(respond).collect()),
    )
}

pub(crate) fn response(status: &str, length: usize, body: &str) -> String {
    format!(
        "HTTP/1.1 {status}\r\nConnection: close\r\nETag: \"e\"\r\nLast-Modified: Wed, 01 Jan 2025 00:00:00 GMT\r\n\
         Content-Range: bytes 2-5/10\r\nContent-Length: {length}\r\n\r\n{body}"
    )
}

pub(crate) fn open(provider: Provider, options: &[(&str, &str)]) -> Arc<dyn ObjectStore> {
    let io = Io {
        environment: ProcessEnvironment::default(),
        ..Io::real(1).unwrap()
    };
    let options = options
        .iter()
        .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    let settings = CloudSettings {
        provider,
        bucket: "bucket".to_owned(),
        options: options.collect(),
        storage_class: None,
        credentials_file: None,
    };
    klamm_cloud_store::open(&io, &settings).unwrap()
}
