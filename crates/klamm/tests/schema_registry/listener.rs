//! Tests the schema registry's listener: TLS, limits, requests from web pages, and its place in `klamm dev`.

use std::io::{Read, Write};
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use klamm_testkit::{PipedNode, RegistryApi, RegistryResponse, failure_output, output};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use serde_json::json;

use super::registry_node::{RegistryNode, api_at};
use crate::assertions::AssertText;
use crate::process::{klamm, reserve_port_pair, tool_command, words};
use crate::threads::await_threads;

#[test]
fn the_registry_serves_tls_with_its_own_key_store() {
    let certificate = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let store = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(
        &store,
        certificate.signing_key.serialize_pem() + &certificate.cert.pem(),
    )
    .unwrap();
    let url = format!("https://127.0.0.1:{}", reserve_port_pair());
    let _node = RegistryNode::start(&format!(
        "klamm.schema.registry.listeners={url}\nlistener.name.registry.ssl.keystore.type=PEM\n\
         listener.name.registry.ssl.keystore.location={}",
        store.path().display()
    ));
    let mut trusted = RootCertStore::empty();
    trusted.add(certificate.cert.der().clone()).unwrap();
    let config = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()));
    let config = config.with_safe_default_protocol_versions().unwrap();
    let config = config.with_root_certificates(trusted).with_no_client_auth();
    let session = ClientConnection::new(Arc::new(config), "localhost".try_into().unwrap()).unwrap();
    let api = RegistryApi::new(url);
    let mut stream = StreamOwned::new(session, api.connect());
    // The schema spans many TLS records, and needs memory from the pools in both directions.
    let schema = json!({"title": "x".repeat(200_000)}).to_string();
    let request = json!({"schemaType": "JSON", "schema": schema}).to_string();
    assert_eq!(
        api.send_over(&mut stream, "POST", "/subjects/s/versions", &request)
            .status,
        200
    );
    assert_eq!(
        api.send_over(&mut stream, "GET", "/schemas/ids/1/schema", "").body,
        schema
    );
}

#[test]
fn bad_requests_are_rejected_and_silent_connections_are_evicted() {
    let node = RegistryNode::start("klamm.schema.registry.max.connections=8");
    let api = &node.api;
    let mut silent = [(); 8].map(|()| api.connect());
    assert_eq!(api.get("/subjects"), (200, json!([])));
    assert_eq!(silent[0].read(&mut [0]).unwrap(), 0);

    let code = |body: &str| api.send("POST", "/subjects/s/versions", body).to_json().1["error_code"].clone();
    assert_eq!(code(&"[".repeat(100_000)), 400);
    assert_eq!(code(&" ".repeat(5 << 20)), 42209);
    let chunked = "PUT /mode HTTP/1.1\r\nContent-Type: application/json\r\nTransfer-Encoding: chunked\r\n\r\n";
    for (request, status) in [
        ("\0\0\0\x10 no HTTP\r\n\r\n".to_owned(), 400),
        (format!("{chunked}no size\r\n"), 400),
        (
            format!("{chunked}8\r\n{{\"mode\":\r\nb\r\n\"READONLY\"}}\r\n0\r\n\r\n"),
            200,
        ),
    ] {
        let mut stream = api.connect();
        stream.write_all(request.as_bytes()).unwrap();
        assert_eq!(RegistryResponse::read(&mut stream, "PUT").status, status, "{request}");
    }
    let metrics = node.metrics();
    metrics.assert_contains("\nklamm_schema_registry_requests_total{operation=\"Unknown\",status=\"422\"} 1\n");
    metrics.assert_contains("\nklamm_schema_registry_buffer_bytes{pool=\"requests\"} 0\n");
}

#[test]
fn listed_origins_may_write_and_the_wildcard_only_reads() {
    const TOOL: &str = "https://ui.example:8000";
    for (extra, allowed_other) in [("", ""), (",*", "*")] {
        let node = RegistryNode::start(&format!(
            "klamm.schema.registry.authentication=optional\nklamm.schema.registry.access.control.allow.origin={TOOL}{extra}"
        ));
        let tool = node.api.with_header("Origin", TOOL);
        let preflight = tool
            .with_header("Access-Control-Request-Method", "PUT")
            .with_header("Access-Control-Request-Headers", "authorization")
            .send("OPTIONS", "/config", "");
        assert_eq!(preflight.header("access-control-allow-headers"), "authorization");
        preflight.header("access-control-allow-methods").assert_contains("PUT");
        let other = node.api.with_header("Origin", "https://ui.example");
        for (response, status, origin) in [
            (preflight, 204, TOOL),
            (tool.send("PUT", "/config", "{}"), 200, TOOL),
            (
                tool.with_header("Authorization", "Basic").send("GET", "/config", ""),
                401,
                TOOL,
            ),
            (other.send("GET", "/config", ""), 200, allowed_other),
            (other.send("PUT", "/config", "{}"), 403, allowed_other),
        ] {
            assert_eq!(
                (response.status, response.header("access-control-allow-origin")),
                (status, origin)
            );
            assert_eq!(
                response.header("access-control-allow-credentials") == "true",
                origin == TOOL
            );
        }
    }
}

#[test]
fn loopback_listeners_reject_the_host_name_of_a_web_page() {
    let node = RegistryNode::start("klamm.schema.registry.access.control.allow.origin=http://proxy.example:8000");
    let metrics = api_at(node.port + 1);
    for (host, registry_status, metrics_status) in [
        ("page.example:8081", 403, 403),
        ("localhost.page.example", 403, 403),
        ("localhost:8081", 200, 200),
        ("[::1]:8081", 200, 200),
        ("host.docker.internal:8081", 200, 200),
        ("proxy.example:8000", 200, 403),
    ] {
        let status = |api: &RegistryApi, path| api.with_header("Host", host).send("GET", path, "").status;
        assert_eq!(status(&node.api, "/subjects"), registry_status, "{host}");
        assert_eq!(status(&metrics, "/metrics"), metrics_status, "{host}");
        assert_eq!(status(&metrics, "/health/live"), 200, "{host}");
    }
}

#[test]
fn dev_serves_the_registry_to_clients_but_not_to_web_pages() {
    let dir = tempfile::tempdir().unwrap();
    let server = format!("127.0.0.1:{}", reserve_port_pair());
    let node = PipedNode::start_until(&mut dev(dir.path(), &server, ""), "Ctrl-C stops.\n");
    let (_, rest) = node.startup_log.split_once("schema.registry.url=").unwrap();
    let api = RegistryApi::new(rest.lines().next().unwrap());
    let by_name = api.with_header("Host", "page.example");
    for page in [
        api.with_header("Origin", "http://page.example"),
        api.with_header("Sec-Fetch-Site", "same-site"),
        by_name.with_header("Origin", "http://page.example"),
    ] {
        assert_eq!(
            page.post("/subjects/s/versions", &json!({"schema": "\"int\""})).0,
            403,
            "{page:?}"
        );
    }
    assert_eq!(api.get("/subjects"), (200, json!([])));
    assert_eq!(output(&mut tool_command(&server, "topics --list")).trim(), "");
    assert_eq!(api.with_password("any", "ignored").register("s", "AVRO", r#""int""#), 1);
    let _idle = api.connect();
    node.stop_cleanly();
}

#[test]
fn dev_reports_a_used_port_and_can_run_without_the_registry() {
    let dir = tempfile::tempdir().unwrap();
    let server = format!("127.0.0.1:{}", reserve_port_pair());
    let used = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = used.local_addr().unwrap().port();
    let rejected = dev(dir.path(), &server, &format!("--schema-registry-port {port}"))
        .output()
        .unwrap();
    failure_output(&rejected).assert_contains(&format!("schema registry port {port} is not available"));
    let node = PipedNode::start_until(&mut dev(dir.path(), &server, "--no-schema-registry"), "Ctrl-C stops.\n");
    node.startup_log.assert_lacks("schema.registry.url");
    for prefix in ["klamm-registry", "klamm-schemas"] {
        await_threads(&node, prefix, 0);
    }
}

fn dev(dir: &Path, server: &str, options: &str) -> Command {
    let mut command = klamm();
    command
        .args(["dev", "--listen", server, "--data-dir"])
        .arg(dir.join("data"))
        .args(words(options));
    command
}
