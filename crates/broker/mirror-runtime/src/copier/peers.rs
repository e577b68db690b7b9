//! Checks one source broker's view against those of its peers.
//!
//! A broker that is partitioned from its cluster keeps serving old metadata and idle logs without an error. A mirror that
//! trusted it would report no lag while the new leaders accept writes.

use std::time::Duration;

use futures_util::future::join;
use klamm_client::{Client, ClientError, Target, requests};
use klamm_io::time;
use klamm_protocol::messages::metadata_response::MetadataResponse;

/// Requests the metadata from several brokers. The result lists each topic's versions from the oldest to the newest.
pub(super) async fn request_metadata(client: &Client, topics: &[String]) -> Result<MetadataResponse, ClientError> {
    let mut merged = client.metadata(Some(topics)).await?;
    let count = merged.brokers.len();
    if count < 2 {
        return Ok(merged);
    }
    let index = random_index(client, count);
    let first = query_peer(client, merged.brokers[index].node_id, topics);
    let second = query_peer(client, merged.brokers[(index + 1) % count].node_id, topics);
    let (first, second) = join(first, second).await;
    for response in first.into_iter().chain(second) {
        merged.brokers.extend(response.brokers);
        merged.topics.extend(response.topics);
    }
    merged.topics.sort_by_cached_key(|topic| {
        let epochs = topic
            .partitions
            .iter()
            .map(|partition| i64::from(partition.leader_epoch));
        (topic.partitions.len(), epochs.sum::<i64>())
    });
    Ok(merged)
}

/// Returns once another of `brokers` no longer lists `broker`. The check names no topic, so its cost is constant.
pub(super) async fn wait_until_fenced(client: Client, broker: i32, mut brokers: Vec<i32>) -> ClientError {
    brokers.retain(|peer| *peer != broker);
    if brokers.is_empty() {
        return std::future::pending().await;
    }
    let mut index = random_index(&client, brokers.len());
    loop {
        time::sleep(CHECK_INTERVAL).await;
        match query_peer(&client, brokers[index], &[]).await {
            Some(response) if response.brokers.iter().any(|listed| listed.node_id == broker) => {}
            Some(response) if !response.brokers.is_empty() => {
                return ClientError::Disconnected {
                    endpoint: format!("broker {broker}"),
                    reason: "the source cluster has fenced it".to_owned(),
                };
            }
            _ => index = (index + 1) % brokers.len(),
        }
    }
}

async fn query_peer(client: &Client, peer: i32, topics: &[String]) -> Option<MetadataResponse> {
    let request = requests::metadata(Some(topics), false);
    let response = Box::pin(client.send_once(Target::Node(peer), &request));
    time::timeout(PEER_TIMEOUT, response).await.ok()?.ok()
}

fn random_index(client: &Client, count: usize) -> usize {
    client.io().random.below(count as u64) as usize
}

const CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// An unreachable peer delays a leader change by this time.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);
