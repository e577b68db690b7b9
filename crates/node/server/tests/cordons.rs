//! Tests cordoned log directories (KIP-1066).

use std::time::Duration;

use klamm_builders::requests;
use klamm_io::time;
use klamm_types::ErrorCode;

use super::groups::set;
use super::node::{Node, with_node};

async fn cordon(node: &Node, directories: &str) {
    assert_eq!(
        set(node, 4, "1", "cordoned.log.dirs", directories).await,
        ErrorCode::NONE
    );
    // Wait for far less than the heartbeat interval, so the change must take effect without a regular heartbeat.
    time::sleep(Duration::from_millis(100)).await;
}

#[test]
fn a_cordon_takes_effect_before_the_next_regular_heartbeat() {
    with_node("", |node| async move {
        cordon(&node, "*").await;
        assert_eq!(node.create_topic("t", 1).await, ErrorCode::INVALID_REPLICATION_FACTOR);
        cordon(&node, "").await;
        assert_eq!(node.create_topic("t", 1).await, ErrorCode::NONE);
    });
}

#[test]
fn a_manual_assignment_to_a_cordoned_broker_is_rejected() {
    with_node("cordoned.log.dirs=*", |node| async move {
        let topic = requests::assigned_topic("t", &[(0, &[1])]);
        let request = requests::create_topic(topic, 60_000);
        let message = node.send(&request).await.topics.remove(0).error_message;
        let expected = "The manual partition assignment includes broker 1, but all its log directories are cordoned.";
        assert_eq!(message.as_deref(), Some(expected));
    });
}
