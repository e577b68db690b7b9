//! Tests sources with the quotas, limits and settings of managed services and other vendors.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use klamm_io::Io;
use klamm_protocol::header::decode_response_header;
use klamm_protocol::messages::{FetchRequest, FetchResponse};
use klamm_protocol::{ApiKey, Decoder, Message};
use klamm_testkit::CLUSTER_ID;
use klamm_types::ErrorCode;

use super::copying::batch_of;
use super::proxy::Proxy;
use super::site::{Site, assert_finding};
use crate::assertions::AssertText;
use crate::process::reserve_port_pair;

#[test]
fn a_comparison_waits_for_the_quota_of_the_source() {
    let topics = ["a", "b", "c", "d", "e", "f"];
    let (source, destination) = Site::start_mirrored(&topics);
    for topic in topics {
        for _ in 0..8 {
            source.produce(topic, batch_of(50_000)).unwrap();
        }
        destination.await_end_offset(topic, 18);
    }
    source
        .node
        .run_tool("configs --alter --client klamm-mirror --add-config consumer_byte_rate=100000");
    destination.mirror("promote main --compare all", 0);
}

#[test]
fn redpandas_unlimited_tombstone_retention_is_translated_and_tiering_is_named() {
    let source = Site::unformatted();
    let proxy = Proxy::start(source.node.port, |_, response| {
        replace(response, b"delete.retention.ms\x0377", b"delete.retention.ms\x03-1");
        replace(
            response,
            b"remote.storage.enable\x06false",
            b"redpanda.remote.write\x05true",
        );
    });
    let source = source.start(
        CLUSTER_ID,
        &format!("advertised.listeners=PLAINTEXT://127.0.0.1:{}\n", proxy.port),
    );
    let destination = Site::start_destination("");
    source
        .node
        .run_tool("topics --create --topic orders --config delete.retention.ms=77");
    for (line, code) in [
        (format!("create main --source 127.0.0.1:{}", proxy.port).as_str(), 0),
        ("promote main", 2),
    ] {
        assert_finding(
            &destination.mirror(line, code)["notes"],
            "setting",
            &["redpanda.remote.write=true"],
        );
    }
    destination
        .node
        .run_tool("configs --describe --topic orders")
        .assert_contains("delete.retention.ms=3153600000000");
}

/// A source can return no records below its high watermark, for example while it reads remote storage.
#[test]
fn empty_responses_of_a_compacted_source_skip_no_record() {
    let source = Site::unformatted();
    let withheld = Arc::new(AtomicUsize::new(0));
    let count = withheld.clone();
    let proxy = Proxy::start(source.node.port, move |api, response| {
        if api == ApiKey::Fetch as i16 && count.load(Ordering::SeqCst) < 20 && remove_records(response) {
            count.fetch_add(1, Ordering::SeqCst);
        }
    });
    let listeners = format!("advertised.listeners=PLAINTEXT://127.0.0.1:{}\n", proxy.port);
    let source = source.start(CLUSTER_ID, &listeners);
    let destination = Site::start_destination("");
    source.create_topics(&["keys"]);
    source.append("keys", 0..10);
    source
        .node
        .run_tool("configs --alter --topic keys --add-config cleanup.policy=compact");
    destination.mirror(&format!("create main --source 127.0.0.1:{}", proxy.port), 0);
    destination.await_end_offset("keys", 10);
    assert_eq!(withheld.load(Ordering::SeqCst), 20);
    assert_eq!(destination.read("keys", 10), source.read("keys", 10));
}

/// Removes the records from a Fetch response. Returns whether it had any.
fn remove_records(frame: &mut Vec<u8>) -> bool {
    let decode = |version| {
        let mut decoder = Decoder::new(frame);
        let header = decode_response_header(&mut decoder, ApiKey::Fetch, version).ok()?;
        let response = FetchResponse::decode(&mut decoder, version).ok()?;
        frame
            .ends_with(&response.to_bytes(version).ok()?)
            .then_some((version, header, response))
    };
    // The mirror fetches by topic name or by topic ID.
    let (version, header, mut response) = decode(12)
        .or_else(|| decode(*FetchRequest::VALID_VERSIONS.end()))
        .unwrap();
    let mut had_records = false;
    for partition in response.responses.iter_mut().flat_map(|topic| &mut topic.partitions) {
        had_records |= partition
            .records
            .take()
            .is_some_and(|records| !records.bytes().is_empty());
    }
    *frame = [
        &header.correlation_id.to_be_bytes()[..],
        &[0],
        &response.to_bytes(version).unwrap(),
    ]
    .concat();
    had_records
}

#[test]
fn the_protocol_of_event_hubs_is_rejected_with_an_alternative() {
    let site = Site::start_source("");
    let proxy = Proxy::start(site.node.port, |api, response| {
        if api == ApiKey::ApiVersions as i16 {
            replace(response, &[0, 3, 0, 0, 0, 13], &[0, 3, 0, 0, 0, 5]);
        }
    });
    let rejected = site.mirror(&format!("create main --source 127.0.0.1:{}", proxy.port), 1);
    assert_finding(
        &rejected["problems"],
        "source",
        &["Metadata version 7", "MirrorMaker 2"],
    );
}

#[test]
fn a_mirror_switches_to_credentials_with_four_authentications_per_second() {
    let port = reserve_port_pair();
    let clock = Io::real(1).unwrap().clock;
    let accepted = Mutex::new(Vec::new());
    let proxy = Proxy::start(port, move |api, response| {
        if api != ApiKey::SaslAuthenticate as i16 {
            return;
        }
        let mut accepted = accepted.lock().unwrap();
        accepted.retain(|time| clock.monotonic().since(*time).as_secs() == 0);
        if accepted.len() < 4 {
            accepted.push(clock.monotonic());
        } else {
            response[4..6].copy_from_slice(&ErrorCode::SASL_AUTHENTICATION_FAILED.0.to_be_bytes());
        }
    });
    let source = Site::unformatted();
    let broker = source.node.broker();
    let properties = format!(
        "listeners=PLAINTEXT://{broker},CONTROLLER://{},SASL_PLAINTEXT://127.0.0.1:{port}\n\
         advertised.listeners=PLAINTEXT://{broker},SASL_PLAINTEXT://127.0.0.1:{}\nsasl.enabled.mechanisms=PLAIN\n\
         listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT\n\
         listener.name.sasl_plaintext.plain.sasl.jaas.config={PLAIN} user_mirror=\"secret\";\n",
        source.node.controller(),
        proxy.port
    );
    let source = source.start(CLUSTER_ID, &properties);
    let destination = Site::start_destination(&format!("klamm.mirror.sources.dir={}\n", source.dir.path().display()));
    let file = source.dir.path().join("main.properties");
    let client = format!(
        "bootstrap.servers=127.0.0.1:{}\nsecurity.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\n\
         sasl.jaas.config={PLAIN} username=\"mirror\" password=\"secret\";\n",
        proxy.port
    );
    std::fs::write(&file, client).unwrap();
    source.create_topics(&["orders"]);
    destination.create_mirror(&source, "main");
    destination.mirror("pause main", 0);
    destination.mirror(&format!("update main --source-config {}", file.display()), 0);
    source.append("orders", 0..10);
    destination.mirror("resume main", 0);
    destination.mirror(&format!("promote main --source-config {}", file.display()), 0);
    assert_eq!(destination.end_offset("orders"), 10);
}

fn replace(bytes: &mut Vec<u8>, old: &[u8], new: &[u8]) {
    if let Some(start) = bytes.windows(old.len()).position(|window| window == old) {
        bytes.splice(start..start + old.len(), new.iter().copied());
    }
}

const PLAIN: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required";
