//! Tests the order, retries and errors of schema validation on a broker without a registry listener. The tests write to
//! `_schemas` as another registry does.

use klamm_builders::{batches, requests};
use klamm_io::{Part, Stream};
use klamm_protocol::frame;
use klamm_protocol::messages::produce_response::PartitionProduceResponse;
use klamm_records::registry::Stamp;
use klamm_records::{BatchBuilder, BatchSpec, Compression, CompressionType, RecordHeader};
use klamm_types::{ErrorCode, ProducerEpoch, ProducerId, Sequence, Timestamp};

use super::node::{Node, with_node};
use super::produce::{VERSION, connect, parse_response, reply};
use super::request_costs::measure;
use super::transactions::{PROPERTIES, TransactionProtocol, TransactionalProducer};

const OK: ErrorCode = ErrorCode::NONE;
const INVALID: (ErrorCode, i64) = (ErrorCode::INVALID_RECORD, -1);
const UNDECIDED: (ErrorCode, i64) = (ErrorCode::NOT_ENOUGH_REPLICAS, -1);
const VALIDATION: (&str, &str) = ("confluent.value.schema.validation", "true");

async fn create_topic(node: &Node, name: &str, configs: &[(&str, &str)]) -> ErrorCode {
    let request = requests::create_topic(klamm_client::new_topic(name, configs), 1000);
    let code = ErrorCode(node.send(&request).await.topics[0].error_code);
    node.wait_until(|image| code != OK || image.topics.id(name).is_some())
        .await;
    code
}

/// Creates the validated topic `t`, and registers schema ID 1 for its values. With LogAppendTime, a stage that changed an
/// undecided batch would make it invalid for the next stage.
async fn set_up(node: &Node) {
    assert_eq!(
        create_topic(node, "t", &[VALIDATION, ("message.timestamp.type", "LogAppendTime")]).await,
        OK
    );
    assert_eq!(
        create_topic(node, "_schemas", &[("cleanup.policy", "compact")]).await,
        OK
    );
    register(node, 1).await;
}

async fn register(node: &Node, id: u8) {
    let value = format!(r#"{{"subject":"t-value","version":{id},"id":{id},"schema":"\"int\"","deleted":false}}"#);
    write_version(node, id, Some(&value)).await;
}

async fn write_version(node: &Node, version: u8, value: Option<&str>) {
    let key = format!(r#"{{"keytype":"SCHEMA","subject":"t-value","version":{version},"magic":1}}"#);
    let mut builder = BatchBuilder::new(BatchSpec::default());
    builder.push(Timestamp(0), Some(key.as_bytes()), value.map(str::as_bytes));
    assert_eq!(produce(node, "_schemas", builder.build()).await.error_code, 0);
}

async fn produce(node: &Node, topic: &str, batch: Vec<u8>) -> PartitionProduceResponse {
    let id = node.metadata.load().image.topics.id(topic).unwrap();
    let mut response = node.send(&requests::produce(id, 0, batch, -1, 30_000)).await;
    response.responses.remove(0).partition_responses.remove(0)
}

/// Builds a batch with one record for each schema ID.
fn batch_with_size(spec: BatchSpec, ids: &[u8], payload_bytes: usize) -> Vec<u8> {
    let mut builder = BatchBuilder::new(spec);
    for id in ids {
        let mut value = vec![0; 5 + payload_bytes];
        value[4] = *id;
        builder.push(Timestamp(0), None, Some(&value));
    }
    builder.build()
}

fn plain(id: u8) -> Vec<u8> {
    batch_with_size(BatchSpec::default(), &[id], 1)
}

fn idempotent(sequence: i32, id: u8) -> Vec<u8> {
    batch_with_size(batches::idempotent(7, 0, sequence), &[id], 1)
}

/// Sends one request for each batch, all in one write.
async fn send(stream: &mut Stream, acks: i16, batches: &[Vec<u8>]) {
    let mut bytes = Vec::new();
    for batch in batches {
        let request = requests::produce("t", 0, batch.clone(), acks, 30_000);
        bytes.extend(frame::request(&request, VERSION, 0, None).unwrap());
    }
    stream.send(&[Part::Bytes(&bytes)]).await.unwrap();
}

/// Returns the error and the base offset of each batch.
async fn exchange(stream: &mut Stream, batches: &[Vec<u8>]) -> Vec<(ErrorCode, i64)> {
    send(stream, -1, batches).await;
    let mut results = Vec::new();
    for _ in batches {
        results.extend(parse_response(&reply(stream).await.unwrap()).1);
    }
    results
}

#[test]
fn pipelined_requests_keep_their_order_while_one_waits() {
    with_node("", |node| async move {
        set_up(&node).await;
        let mut stream = connect(&node).await;
        let tombstone = {
            let mut builder = BatchBuilder::new(BatchSpec::default());
            builder.push(Timestamp(0), Some(b"key"), None);
            builder.build()
        };
        let results = exchange(&mut stream, &[plain(1), tombstone, plain(2), plain(1)]).await;
        assert_eq!(results, [(OK, 0), (OK, 1), INVALID, (OK, 2)]);
        register(&node, 2).await;
        send(&mut stream, 0, &[plain(2)]).await;
        assert_eq!(exchange(&mut stream, &[plain(1)]).await, [(OK, 4)]);
        send(&mut stream, 0, &[plain(3)]).await;
        assert_eq!(reply(&mut stream).await, None);
        assert_eq!(produce(&node, "t", plain(1)).await.base_offset, 5);
    });
}

#[test]
fn a_known_schema_id_costs_no_allocation() {
    with_node("", |node| async move {
        set_up(&node).await;
        assert_eq!(create_topic(&node, "u", &[]).await, OK);
        let mut stream = connect(&node).await;
        let mut allocations_min = [u64::MAX; 2];
        for offset in 0..10 {
            for (topic, minimum) in ["t", "u"].into_iter().zip(&mut allocations_min) {
                let request = requests::produce(topic, 0, plain(1), -1, 30_000);
                let request = frame::request(&request, VERSION, 0, None).unwrap();
                let ([allocations, ..], response) = measure(&node, &mut stream, &request).await;
                assert_eq!(parse_response(&response).1, [(OK, offset)]);
                *minimum = allocations.min(*minimum);
            }
        }
        assert!(allocations_min[0] <= allocations_min[1], "{allocations_min:?}");
    });
}

#[test]
fn a_retry_gets_its_offset_after_the_schema_is_deleted() {
    with_node("", |node| async move {
        set_up(&node).await;
        let mut stream = connect(&node).await;
        assert_eq!(exchange(&mut stream, &[idempotent(0, 1)]).await, [(OK, 0)]);
        write_version(&node, 1, None).await;
        // The barrier of this rejection makes the broker apply the deletion.
        assert_eq!(exchange(&mut stream, &[plain(9)]).await, [INVALID]);
        assert_eq!(
            exchange(&mut stream, &[idempotent(0, 1), idempotent(1, 1)]).await,
            [(OK, 0), INVALID]
        );
    });
}

#[test]
fn no_batch_overtakes_an_undecided_batch() {
    with_node("", |node| async move {
        set_up(&node).await;
        write_version(&node, 2, Some("{")).await;
        let mut stream = connect(&node).await;
        let in_flight = [idempotent(0, 2), idempotent(1, 1), idempotent(2, 1)];
        assert_eq!(exchange(&mut stream, &in_flight[..2]).await, [UNDECIDED; 2]);
        assert_eq!(exchange(&mut stream, &in_flight[2..]).await, [UNDECIDED]);
        register(&node, 2).await;
        assert_eq!(exchange(&mut stream, &in_flight).await, [(OK, 0), (OK, 1), (OK, 2)]);
    });
}

#[test]
fn an_unknown_id_is_undecided_while_the_barrier_fails() {
    with_node("", |node| async move {
        set_up(&node).await;
        let mut stream = connect(&node).await;
        assert_eq!(exchange(&mut stream, &[plain(2)]).await, [INVALID]);
        node.send(&requests::delete_topic("_schemas", 1000)).await;
        node.wait_until(|image| image.topics.id("_schemas").is_none()).await;
        assert_eq!(exchange(&mut stream, &[plain(1)]).await, [(OK, 0)]);
        assert_eq!(exchange(&mut stream, &[plain(2)]).await, [UNDECIDED]);
    });
}

#[test]
fn the_leader_rejects_a_registry_change_that_another_producer_overtook() {
    with_node("", |node| async move {
        set_up(&node).await;
        let append = async |sequence, count, offset| {
            let stamp = Stamp {
                writer: 1,
                number: 1,
                offset,
            }
            .encode();
            let headers = [RecordHeader {
                key: Stamp::HEADER,
                value: Some(stamp.as_slice()),
            }];
            let mut builder = BatchBuilder::new(BatchSpec {
                producer_id: ProducerId::SCHEMA_REGISTRY,
                producer_epoch: ProducerEpoch(0),
                base_sequence: Sequence(sequence),
                ..BatchSpec::default()
            });
            for _ in 0..count {
                builder.push_with_headers(Timestamp(0), Some(b"key".as_slice()), None, &headers);
            }
            let response = produce(&node, "_schemas", builder.build()).await;
            (ErrorCode(response.error_code), response.base_offset)
        };
        let (code, start) = append(0, 1, 0).await;
        assert_eq!(code, OK);
        assert_eq!(append(1, 2, start + 1).await.0, OK);
        register(&node, 2).await;
        assert_eq!(append(3, 2, start + 3).await.0, ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER);
        // A stale claim does not admit a stale change, although that change follows it in sequence.
        let (code, claim) = append(3, 1, start).await;
        assert_eq!(code, OK);
        assert_eq!(append(4, 2, start + 3).await.0, ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER);
        assert_eq!(append(4, 2, claim + 1).await.0, OK);
    });
}

#[test]
fn compressed_batches_are_validated_within_limits() {
    with_node("", |node| async move {
        set_up(&node).await;
        let spec = |codec| batches::compressed(Compression::with_default_level(codec));
        for codec in CompressionType::ALL {
            let response = produce(&node, "t", batch_with_size(spec(codec), &[1, 2, 1, 0], 200_000)).await;
            let indexes = response.record_errors.iter().map(|error| error.batch_index);
            assert_eq!(Vec::from_iter(indexes), [1, 3], "{codec:?}");
        }
        for (ids, payload_bytes, code, errors_count) in [
            (&[1][..], 3 << 20, OK, 0),
            (&[1][..], 16 << 20, ErrorCode::INVALID_RECORD, 0),
            (&[2; 1_500][..], 1, ErrorCode::INVALID_RECORD, 1_000),
        ] {
            let response = produce(
                &node,
                "t",
                batch_with_size(spec(CompressionType::Zstd), ids, payload_bytes),
            )
            .await;
            assert_eq!(
                (ErrorCode(response.error_code), response.record_errors.len()),
                (code, errors_count)
            );
        }
    });
}

#[test]
fn validation_neither_blocks_nor_creates_the_topic_of_the_registry() {
    with_node("", |node| async move {
        assert_eq!(
            create_topic(&node, "_schemas", &[VALIDATION]).await,
            ErrorCode::INVALID_CONFIG
        );
        assert_eq!(create_topic(&node, "t", &[VALIDATION]).await, OK);
        assert_eq!(exchange(&mut connect(&node).await, &[plain(1)]).await, [INVALID]);
        assert!(!node.has_topic("_schemas"));
    });
}

#[test]
fn transactional_batches_are_validated_after_their_verification() {
    with_node(PROPERTIES, |node| async move {
        set_up(&node).await;
        let mut producer = TransactionalProducer::new(&node, TransactionProtocol::V2).await;
        producer.value = &[0, 0, 0, 0, 2];
        assert_eq!(producer.write(0, 12).await, ErrorCode::INVALID_RECORD);
        register(&node, 2).await;
        assert_eq!(producer.write(0, 12).await, OK);
    });
}
