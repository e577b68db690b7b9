//! Tests that a connection that sends continuously does not starve the other connections on its thread.

use klamm_io::Part;
use klamm_protocol::frame;
use klamm_protocol::messages::{ApiVersionsRequest, FetchRequest};
use tokio::io::AsyncReadExt;

use super::fetch::{fetch, id, partitions, topic};
use super::node::{CLIENT_PORT, with_node};
use super::produce::{connect, produce};

/// The number of Produce requests in the pipeline. An ApiVersions request follows each one.
const APPENDS: usize = 150;

#[test]
fn others_are_served_between_the_requests_of_a_pipeline() {
    with_node("num.network.threads=1\n", |node| async move {
        node.create_topic("t", 1).await;
        let mut pipelining = connect(&node).await;
        let other = node.connect(CLIENT_PORT).await;
        let versions = frame::request(&ApiVersionsRequest::default(), 0, 1, None).unwrap();
        let pipeline = [produce(1, 1, &[(0, "a")]), versions].concat().repeat(APPENDS);
        // The first append makes this waiting fetch ready. The number of appended batches in the response shows how soon
        // the fetch was then served.
        let request = FetchRequest {
            max_wait_ms: 10_000,
            ..fetch(vec![topic(id(&node, "t"), [(0, 0)])])
        };
        let waiting_fetch = other.send(&request);
        let appends = async {
            klamm_io::time::sleep(std::time::Duration::from_secs(1)).await;
            pipelining.send(&[Part::Bytes(&pipeline)]).await.unwrap();
            for _ in 0..2 * APPENDS {
                let length = pipelining.read_u32().await.unwrap();
                pipelining.read_exact(&mut vec![0; length as usize]).await.unwrap();
            }
        };
        let (response, ()) = tokio::join!(waiting_fetch, appends);
        let response = response.unwrap();
        let high_watermark = partitions(&response).map(|data| data.high_watermark).max();
        assert!(
            high_watermark.is_some_and(|high_watermark| high_watermark < APPENDS as i64 / 2),
            "{high_watermark:?}"
        );
    });
}
