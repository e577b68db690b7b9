//! Tests the visibility of transactions to consumers on a complete node, with both transaction protocol versions.

use std::time::Duration;

use klamm_builders::{batches, requests};
use klamm_client::Connection;
use klamm_io::time;
use klamm_protocol::messages::*;
use klamm_records::BatchBuilder;
use klamm_types::{ErrorCode, Timestamp};

use super::fetch::{self, fetch, id, partitions};
use super::node::{CLIENT_PORT, Node, with_node};

pub(crate) const PROPERTIES: &str = "transaction.state.log.replication.factor=1\ntransaction.state.log.min.isr=1\n\
                          offsets.topic.replication.factor=1\n";

/// Whether a producer adds partitions to its transaction itself or leaves that to the brokers (KIP-890).
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum TransactionProtocol {
    V1,
    V2,
}

pub(crate) struct TransactionalProducer {
    connection: Connection,
    protocol: TransactionProtocol,
    producer_id: i64,
    epoch: i16,
    sequence: i32,
    /// The timestamp of the producer's records.
    pub(crate) now: Timestamp,
    pub(crate) value: &'static [u8],
}

impl TransactionProtocol {
    const BOTH: [Self; 2] = [Self::V1, Self::V2];

    fn pick<T>(self, first: T, second: T) -> T {
        match self {
            Self::V1 => first,
            Self::V2 => second,
        }
    }
}

impl TransactionalProducer {
    pub(crate) async fn new(node: &Node, protocol: TransactionProtocol) -> Self {
        let connection = node.connect(CLIENT_PORT).await;
        let find = requests::find_coordinator(1, "producer");
        while connection.send(&find).await.unwrap().coordinators[0].error_code != 0 {
            time::sleep(Duration::from_millis(10)).await;
        }
        let init = requests::init_transactions("producer", 2_000);
        loop {
            let started = connection.send_version(&init, 5).await.unwrap();
            match ErrorCode(started.error_code) {
                ErrorCode::NONE => {
                    return Self {
                        connection,
                        protocol,
                        producer_id: started.producer_id,
                        epoch: started.producer_epoch,
                        sequence: 0,
                        now: node.io().clock.wall(),
                        value: b"a record",
                    };
                }
                ErrorCode::COORDINATOR_LOAD_IN_PROGRESS | ErrorCode::NOT_COORDINATOR => {
                    time::sleep(Duration::from_millis(10)).await;
                }
                error => panic!("{error}"),
            }
        }
    }

    async fn add(&self, partition: i32) -> ErrorCode {
        let request = requests::add_partition_to_txn("producer", self.producer_id, self.epoch, "t", partition);
        let response = self.connection.send_version(&request, 3).await.unwrap();
        let results = &response.results_by_topic_v3_and_below[0].results_by_partition;
        ErrorCode(results[0].partition_error_code)
    }

    pub(crate) async fn write(&mut self, partition: i32, version: i16) -> ErrorCode {
        self.write_to(&[partition], version).await[0]
    }

    /// Writes a record to each of these partitions.
    async fn write_to(&mut self, partitions: &[i32], version: i16) -> Vec<ErrorCode> {
        let mut batch = BatchBuilder::new(batches::transactional(self.producer_id, self.epoch, self.sequence));
        batch.push(self.now, None, Some(self.value));
        let batch = batch.build();
        let partition_data = partitions
            .iter()
            .map(|partition| requests::produce_partition(*partition, batch.clone()));
        let request = ProduceRequest {
            transactional_id: Some("producer".to_owned()),
            ..requests::produce_to_partitions("t", partition_data.collect(), -1, 1_000)
        };
        let response = self.connection.send_version(&request, version).await.unwrap();
        let results = response.responses[0].partition_responses.iter();
        let errors: Vec<_> = results.map(|result| ErrorCode(result.error_code)).collect();
        self.sequence += i32::from(errors.contains(&ErrorCode::NONE));
        errors
    }

    /// Writes a record using this producer's transaction protocol.
    pub(crate) async fn write_record(&mut self) {
        if self.protocol == TransactionProtocol::V1 {
            assert_eq!(self.add(0).await, ErrorCode::NONE);
        }
        assert_eq!(self.write(0, self.protocol.pick(11, 12)).await, ErrorCode::NONE);
    }

    pub(crate) async fn end(&mut self, committed: bool) -> ErrorCode {
        let request = requests::end_txn("producer", self.producer_id, self.epoch, committed);
        let response = self
            .connection
            .send_version(&request, self.protocol.pick(4, 5))
            .await
            .unwrap();
        if response.error_code == 0 && self.protocol == TransactionProtocol::V2 {
            assert_eq!(
                (response.producer_id, response.producer_epoch),
                (self.producer_id, self.epoch + 1)
            );
            (self.epoch, self.sequence) = (response.producer_epoch, 0);
        }
        ErrorCode(response.error_code)
    }

    async fn commit_offset(&self, group: &str, offset: i64) -> ErrorCode {
        if self.protocol == TransactionProtocol::V1 {
            let request = requests::add_offsets_to_txn("producer", self.producer_id, self.epoch, group);
            assert_eq!(self.connection.send(&request).await.unwrap().error_code, 0);
        }
        let request = requests::commit_txn_offset("producer", self.producer_id, self.epoch, group, "t", offset);
        let response = self
            .connection
            .send_version(&request, self.protocol.pick(4, 5))
            .await
            .unwrap();
        ErrorCode(response.topics[0].partitions[0].error_code)
    }
}

/// Returns the last stable offset and the first offsets of the aborted transactions before it.
async fn last_stable_offset(node: &Node) -> (i64, Vec<i64>) {
    let mut request = fetch(vec![fetch::topic(id(node, "t"), [(0, 0)])]);
    (request.isolation_level, request.max_wait_ms) = (1, 0);
    let response = node.send(&request).await;
    let data = partitions(&response).next().unwrap();
    let aborted = data.aborted_transactions.iter().flatten();
    (
        data.last_stable_offset,
        aborted.map(|aborted| aborted.first_offset).collect(),
    )
}

/// Waits for the transaction markers to reach their partitions.
async fn wait_for_markers() {
    time::sleep(Duration::from_millis(50)).await;
}

#[test]
fn readers_see_a_transaction_once_it_is_committed() {
    for protocol in TransactionProtocol::BOTH {
        with_node(PROPERTIES, move |node| async move {
            node.create_topic("t", 2).await;
            let mut producer = TransactionalProducer::new(&node, protocol).await;
            producer.write_record().await;
            producer.write_record().await;
            assert_eq!(last_stable_offset(&node).await, (0, vec![]));
            assert_eq!(producer.end(true).await, ErrorCode::NONE);
            wait_for_markers().await;
            assert_eq!(last_stable_offset(&node).await, (3, vec![]));
            // Start each transaction immediately after the previous EndTxn, while the previous transaction's markers may
            // still be in flight.
            for _ in 0..3 {
                producer.write_record().await;
                assert_eq!(producer.end(false).await, ErrorCode::NONE);
            }
            wait_for_markers().await;
            assert_eq!(last_stable_offset(&node).await, (9, vec![3, 5, 7]));
        });
    }
}

#[test]
fn offsets_take_effect_when_their_transaction_commits() {
    for protocol in TransactionProtocol::BOTH {
        with_node(PROPERTIES, move |node| async move {
            node.create_topic("t", 2).await;
            let topic_id = id(&node, "t");
            let committed = async |require_stable: bool| {
                let request = OffsetFetchRequest {
                    require_stable,
                    ..requests::fetch_offset("g", topic_id, 0)
                };
                let fetched = node.send(&request).await.groups.remove(0);
                let partition = fetched.topics[0].partitions[0].clone();
                (ErrorCode(partition.error_code), partition.committed_offset)
            };
            let find = requests::find_coordinator(0, "g");
            while node.send(&find).await.coordinators[0].error_code != 0 {
                wait_for_markers().await;
            }
            wait_for_markers().await;
            let mut producer = TransactionalProducer::new(&node, protocol).await;
            assert_eq!(producer.commit_offset("g", 5).await, ErrorCode::NONE);
            assert_eq!(committed(false).await, (ErrorCode::NONE, -1));
            assert_eq!(committed(true).await.0, ErrorCode::UNSTABLE_OFFSET_COMMIT);
            assert_eq!(producer.end(true).await, ErrorCode::NONE);
            wait_for_markers().await;
            assert_eq!(committed(true).await, (ErrorCode::NONE, 5));
            assert_eq!(producer.commit_offset("g", 9).await, ErrorCode::NONE);
            assert_eq!(producer.end(false).await, ErrorCode::NONE);
            wait_for_markers().await;
            assert_eq!(committed(true).await, (ErrorCode::NONE, 5));
        });
    }
}

#[test]
fn records_outside_a_transaction_are_rejected_with_the_error_of_their_version() {
    with_node(PROPERTIES, |node| async move {
        node.create_topic("t", 2).await;
        let mut producer = TransactionalProducer::new(&node, TransactionProtocol::V1).await;
        assert_eq!(producer.add(0).await, ErrorCode::NONE);
        assert_eq!(producer.write(1, 9).await, ErrorCode::INVALID_TXN_STATE);
        assert_eq!(producer.write(1, 10).await, ErrorCode::INVALID_TXN_STATE);
        assert_eq!(producer.write(0, 11).await, ErrorCode::NONE);
        // A second producer with the same transactional ID replaces the first producer.
        let successor = TransactionalProducer::new(&node, TransactionProtocol::V1).await;
        assert!(successor.epoch > producer.epoch);
        wait_for_markers().await;
        assert_eq!(producer.write(0, 11).await, ErrorCode::INVALID_PRODUCER_EPOCH);
        assert_eq!(producer.end(true).await, ErrorCode::PRODUCER_FENCED);
        assert_eq!(
            last_stable_offset(&node).await,
            (2, vec![0]),
            "its open transaction is aborted"
        );
    });
}

#[test]
fn an_unknown_partition_does_not_exclude_the_others_from_the_transaction() {
    with_node(PROPERTIES, |node| async move {
        node.create_topic("t", 2).await;
        let mut producer = TransactionalProducer::new(&node, TransactionProtocol::V2).await;
        let errors = producer.write_to(&[0, 9], 12).await;
        assert_eq!(errors, [ErrorCode::NONE, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION]);
        assert_eq!(last_stable_offset(&node).await, (0, vec![]));
        assert_eq!(producer.end(true).await, ErrorCode::NONE);
        wait_for_markers().await;
        assert_eq!(last_stable_offset(&node).await, (2, vec![]));
    });
}

#[test]
fn a_transaction_that_times_out_is_aborted() {
    with_node(PROPERTIES, |node| async move {
        node.create_topic("t", 2).await;
        let mut producer = TransactionalProducer::new(&node, TransactionProtocol::V2).await;
        producer.write_record().await;
        let list = ListTransactionsRequest {
            state_filters: vec!["Ongoing".to_owned(), "Unheard".to_owned()],
            ..Default::default()
        };
        let listed = node.send(&list).await;
        assert_eq!(listed.unknown_state_filters, ["Unheard"]);
        assert_eq!(listed.transaction_states[0].transactional_id, "producer");
        let describe = DescribeTransactionsRequest {
            transactional_ids: vec!["producer".to_owned()],
            ..Default::default()
        };
        let described = node.send(&describe).await.transaction_states.remove(0);
        assert_eq!(
            (described.transaction_state.as_str(), described.topics.len()),
            ("Ongoing", 1)
        );
        time::sleep(Duration::from_millis(1_500)).await;
        assert_eq!(last_stable_offset(&node).await, (0, vec![]));
        time::sleep(Duration::from_millis(600)).await;
        assert_eq!(last_stable_offset(&node).await, (2, vec![0]));
        assert_eq!(producer.write(0, 12).await, ErrorCode::INVALID_PRODUCER_EPOCH);
    });
}
