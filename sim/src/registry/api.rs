//! Sends requests to the registry's HTTP listeners, each once and on a connection of its own.

use std::time::Duration;

use klamm_io::sim::Simulation;
use klamm_io::{ConnectOptions, Io, Part, time};
use serde_json::{Value, json};

use crate::verdict::Verdict;
use crate::world::World;

pub(super) struct Api {
    io: Io,
    verdict: Verdict,
}

impl Api {
    pub(super) fn new(simulation: &Simulation, world: &World) -> Self {
        Self {
            io: simulation.host("registry-client").io(),
            verdict: world.verdict.clone(),
        }
    }

    pub(super) async fn register(&self, host: &str, subject: &str, schema: &str) -> (u16, Value) {
        let body = json!({ "schema": schema }).to_string();
        self.call(host, &format!("POST /subjects/{subject}/versions"), &body)
            .await
    }

    /// Returns the status and the body. `target` is the method and the path. A missing response has status 599.
    pub(super) async fn call(&self, host: &str, target: &str, body: &str) -> (u16, Value) {
        let request = format!(
            "{target} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Type: application/json\r\n\
             Content-Length: {}\r\n\r\n{body}",
            body.len()
        );
        let response = time::timeout(TIMEOUT, self.exchange(host, &request)).await;
        let (status, response) = response.ok().flatten().unwrap_or((599, Value::Null));
        self.verdict
            .trace(|| format!("{host}: {target} {body}: {status} {response}"));
        (status, response)
    }

    async fn exchange(&self, host: &str, request: &str) -> Option<(u16, Value)> {
        let address = *self.io.net.resolve(host, PORT).await.ok()?.first()?;
        let options = ConnectOptions {
            timeout: Duration::from_millis(500),
            ..ConnectOptions::default()
        };
        let mut stream = self.io.net.connect(address, &options).await.ok()?;
        stream.send(&[Part::Bytes(request.as_bytes())]).await.ok()?;
        let mut response: Vec<u8> = Vec::with_capacity(1024);
        while stream.read_buf(&mut response).await.ok()? > 0 {}
        let (head, body) = std::str::from_utf8(&response).ok()?.split_once("\r\n\r\n")?;
        Some((head.split(' ').nth(1)?.parse().ok()?, serde_json::from_str(body).ok()?))
    }
}

/// Returns an Avro schema in its stored form. All such schemas are compatible with each other.
pub(super) fn schema(doc: &str) -> String {
    format!(r#"{{"type":"record","name":"R","doc":"{doc}","fields":[]}}"#)
}

pub(super) const PORT: u16 = 8081;
const TIMEOUT: Duration = Duration::from_secs(6);
