//! Tests that a running broker keeps its mapping of keys to partitions when partitions are added to a coordinator's topic.

use std::time::Duration;

use klamm_builders::requests;
use klamm_io::time;
use klamm_types::ErrorCode;

use super::groups::{await_coordinator, commit, committed, groups, topic};
use super::node::{Node, with_node};
use super::share_groups::{ACCEPT, Member, PROPERTIES, offsets, produce, with_topic};
use super::transactions::{TransactionProtocol, TransactionalProducer};

fn properties(extra_properties: &str) -> &'static str {
    let transactions = "transaction.state.log.replication.factor=1\ntransaction.state.log.min.isr=1\n\
                        transaction.state.log.num.partitions=1\n";
    format!("{PROPERTIES}{transactions}{extra_properties}").leak()
}

async fn grow(node: &Node, name: &str, count: i32) {
    let request = requests::create_partitions(name, count, 1000);
    assert_eq!(node.send(&request).await.results[0].error_code, 0);
    time::sleep(Duration::from_millis(200)).await;
}

#[test]
fn groups_keep_their_offsets() {
    with_node(properties(""), |node| async move {
        let topic_id = topic(&node, "t").await;
        await_coordinator(&node, "g").await;
        assert_eq!(commit(&node, "g", topic_id, 42).await, ErrorCode::NONE);
        grow(&node, "__consumer_offsets", 7).await;
        assert_eq!(committed(&node, "g", topic_id).await, 42);
        assert_eq!(groups(&node).await, ["g"]);
    });
}

#[test]
fn open_transactions_are_committed() {
    with_node(properties(""), |node| async move {
        node.create_topic("t", 1).await;
        let mut producer = TransactionalProducer::new(&node, TransactionProtocol::V2).await;
        for count in [5, 7] {
            producer.write_record().await;
            grow(&node, "__transaction_state", count).await;
            producer.write_record().await;
            assert_eq!(producer.end(true).await, ErrorCode::NONE);
        }
    });
}

#[test]
fn share_groups_keep_their_state() {
    with_node(properties(""), |node| async move {
        with_topic(&node).await;
        produce(&node, 2).await;
        let mut member = Member::join(&node, "a").await;
        assert_eq!(member.fetch(&[]).await, [(0, 1, 1)]);
        for (offset, count) in [(0, 5), (1, 7)] {
            grow(&node, "__share_group_state", count).await;
            assert_eq!(member.acknowledge(&[(offset, offset, ACCEPT)]).await, ErrorCode::NONE);
            assert_eq!(offsets(&node).await.1, 1 - offset, "lag");
        }
    });
}
