//! A blocking client of a schema registry's REST API. Its methods panic if the connection fails.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use crate::waiting::WAIT_TIMEOUT;

/// A registry's URL, and the headers of each request.
#[derive(Clone, Debug)]
pub struct RegistryApi {
    pub url: String,
    headers: Vec<(String, String)>,
}

#[derive(Debug)]
pub struct RegistryResponse {
    pub status: u16,
    pub body: String,
    head: String,
}

impl RegistryApi {
    /// Creates a client for a URL of the form `http://host:port`.
    pub fn new(url: impl Into<String>) -> Self {
        let api = Self {
            url: url.into(),
            headers: Vec::new(),
        };
        api.with_header("Host", api.address())
            .with_header("Content-Type", "application/vnd.schemaregistry.v1+json")
    }

    /// Returns a client that sends this header, instead of any other of that name.
    pub fn with_header(&self, name: &str, value: &str) -> Self {
        let mut api = self.clone();
        api.headers.retain(|(other, _)| !other.eq_ignore_ascii_case(name));
        api.headers.push((name.to_owned(), value.to_owned()));
        api
    }

    pub fn with_password(&self, user: &str, password: &str) -> Self {
        let credentials = STANDARD.encode(format!("{user}:{password}"));
        self.with_header("Authorization", &format!("Basic {credentials}"))
    }

    pub fn get(&self, path: &str) -> (u16, Value) {
        self.send("GET", path, "").to_json()
    }

    pub fn delete(&self, path: &str) -> (u16, Value) {
        self.send("DELETE", path, "").to_json()
    }

    pub fn post(&self, path: &str, body: &Value) -> (u16, Value) {
        self.send("POST", path, &body.to_string()).to_json()
    }

    pub fn put(&self, path: &str, body: &Value) -> (u16, Value) {
        self.send("PUT", path, &body.to_string()).to_json()
    }

    /// Registers a schema, which must succeed, and returns its ID. `schema_type` is AVRO, PROTOBUF or JSON.
    #[track_caller]
    pub fn register(&self, subject: &str, schema_type: &str, text: &str) -> i32 {
        let request = json!({"schemaType": schema_type, "schema": text});
        let (status, body) = self.post(&format!("/subjects/{subject}/versions"), &request);
        assert_eq!(status, 200, "{body}");
        body["id"].as_i64().unwrap().try_into().unwrap()
    }

    /// Sends a request over a new connection.
    pub fn send(&self, method: &str, path: &str, body: &str) -> RegistryResponse {
        self.send_over(&mut self.connect(), method, path, body)
    }

    pub fn connect(&self) -> TcpStream {
        let stream = TcpStream::connect(self.address()).unwrap();
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        stream
    }

    /// Sends a request over `stream`, which can then be used again.
    pub fn send_over(
        &self,
        stream: &mut (impl Read + Write),
        method: &str,
        path: &str,
        body: &str,
    ) -> RegistryResponse {
        let mut request = format!("{method} {path} HTTP/1.1\r\nContent-Length: {}\r\n", body.len());
        request.extend(self.headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")));
        stream.write_all(format!("{request}\r\n{body}").as_bytes()).unwrap();
        RegistryResponse::read(stream, method)
    }

    fn address(&self) -> &str {
        self.url.split_once("://").unwrap().1
    }
}

impl RegistryResponse {
    /// Reads the response to a request with the given method.
    pub fn read(stream: &mut impl Read, method: &str) -> Self {
        let mut reader = BufReader::new(stream);
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            assert_ne!(
                reader.read_line(&mut head).unwrap(),
                0,
                "the registry closed the connection"
            );
        }
        let mut response = Self {
            status: head[9..12].parse().unwrap(),
            body: String::new(),
            head,
        };
        if method != "HEAD" {
            let length = response.header("content-length").parse().unwrap_or(0);
            reader.take(length).read_to_string(&mut response.body).unwrap();
        }
        response
    }

    /// Returns the value of the header with this lowercase name, or an empty string.
    pub fn header(&self, name: &str) -> &str {
        let mut lines = self.head.lines();
        lines
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
            .unwrap_or_default()
    }

    /// Returns the status and the body. A body that is not JSON is returned as a string.
    pub fn to_json(&self) -> (u16, Value) {
        let body = serde_json::from_str(&self.body).unwrap_or_else(|_| json!(self.body));
        (self.status, body)
    }
}
