//! Tests ListOffsets and DeleteRecords with every kind of query, and with the topic configs that restrict these requests.

use std::time::Duration;

use klamm_builders::{batches, requests};
use klamm_io::time;
use klamm_protocol::messages::{DeleteRecordsRequest, ListOffsetsRequest};
use klamm_records::{BatchBuilder, BatchSpec, Compression};
use klamm_types::{ErrorCode, Timestamp};

use super::node::{Node, with_node};
use super::share_groups::produce_to;

const BASE_MS: i64 = 1_700_000_000_000;

/// Queries partition 0 of the topic `t`.
pub(crate) fn list_offsets(timestamp: i64) -> ListOffsetsRequest {
    requests::list_offsets("t", 0, timestamp)
}

fn delete_records(offset: i64) -> DeleteRecordsRequest {
    requests::delete_records("t", 0, offset, 1_000)
}

#[test]
fn no_query_returns_a_deleted_record() {
    with_node("", |node| async move {
        node.create_topic("t", 1).await;
        let mut batch = BatchBuilder::new(BatchSpec::default());
        for ms in [90, 10, 30, 20] {
            batch.push(Timestamp(BASE_MS + ms), None, Some(b"value"));
        }
        produce_to(&node, 0, batch).await;
        // The queries are for the latest offset, the earliest offset, the maximum timestamp, the earliest local offset, the
        // latest tiered offset, the earliest offset pending upload, and three ordinary timestamps.
        let queries = [-1, -2, -3, -4, -5, -6, 0, BASE_MS + 15, BASE_MS + 50];
        for (log_start, expected) in [
            (1, [4, 1, 2, 1, -1, -1, 1, 2, -1]),
            (4, [4, 4, -1, 4, -1, -1, -1, -1, -1]),
        ] {
            let deleted = node.send(&delete_records(log_start)).await;
            assert_eq!(deleted.topics[0].partitions[0].low_watermark, log_start);
            for isolation_level in [0, 1] {
                let mut offsets = Vec::new();
                for query in queries {
                    let request = ListOffsetsRequest {
                        isolation_level,
                        ..list_offsets(query)
                    };
                    let response = node.send(&request).await;
                    assert_eq!(response.topics[0].partitions[0].error_code, 0);
                    offsets.push(response.topics[0].partitions[0].offset);
                }
                assert_eq!(offsets, expected, "log start {log_start}");
            }
        }
    });
}

/// Sets a configuration of the topic `t`, and waits for its replica to apply it.
async fn configure_topic(node: &Node, name: &str, value: &str) {
    let request = requests::set_config(2, "t", name, value);
    assert_eq!(node.send(&request).await.responses[0].error_code, 0);
    time::sleep(Duration::from_secs(1)).await;
}

#[test]
fn only_compaction_without_deletion_forbids_delete_records() {
    with_node("", |node| async move {
        node.create_topic("t", 1).await;
        let mut batch = BatchBuilder::new(BatchSpec::default());
        for key in [b"a", b"b", b"c", b"d"] {
            batch.push(node.io().clock.wall(), Some(key), Some(b"value"));
        }
        produce_to(&node, 0, batch).await;
        for (policy, offset, expected) in [
            ("compact", 1, (ErrorCode::POLICY_VIOLATION, -1)),
            ("", 1, (ErrorCode::NONE, 1)),
            ("compact,delete", 2, (ErrorCode::NONE, 2)),
            ("delete", 3, (ErrorCode::NONE, 3)),
        ] {
            configure_topic(&node, "cleanup.policy", policy).await;
            let response = node.send(&delete_records(offset)).await;
            let result = &response.topics[0].partitions[0];
            assert_eq!(
                (ErrorCode(result.error_code), result.low_watermark),
                expected,
                "{policy:?}"
            );
        }
    });
}

#[test]
fn a_lookup_by_time_rejects_a_compressed_record_above_the_limit() {
    with_node("", |node| async move {
        node.create_topic("t", 1).await;
        let now = node.io().clock.wall().0 - 100;
        let batches = [
            (Compression::None, [2000, 10, 10]),
            (Compression::Snappy, [10, 2000, 10]),
        ];
        for (first_ms, (compression, sizes)) in [now, now + 3].into_iter().zip(batches) {
            let mut batch = BatchBuilder::new(batches::compressed(compression));
            for (ms, size) in (first_ms..).zip(sizes) {
                batch.push(Timestamp(ms), None, Some(&vec![0; size]));
            }
            produce_to(&node, 0, batch).await;
        }
        let look_up = async |timestamp: i64| {
            let response = node.send(&list_offsets(timestamp)).await;
            let result = &response.topics[0].partitions[0];
            (ErrorCode(result.error_code), result.offset)
        };
        configure_topic(&node, "max.decompressed.message.bytes", "1000").await;
        // Look up the large record, a record after it, and the maximum timestamp.
        for timestamp in [now + 4, now + 5, -3] {
            assert_eq!(look_up(timestamp).await, (ErrorCode::INVALID_RECORD, -1), "{timestamp}");
        }
        // The partition stays online. Uncompressed records and records before the large one are found.
        for (timestamp, offset) in [(now, 0), (now + 1, 1), (now + 3, 3), (-1, 6)] {
            assert_eq!(look_up(timestamp).await, (ErrorCode::NONE, offset), "{timestamp}");
        }
        configure_topic(&node, "max.decompressed.message.bytes", "3000").await;
        assert_eq!(look_up(-3).await, (ErrorCode::NONE, 5));
    });
}
