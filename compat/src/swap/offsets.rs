//! Commits offsets for a group without members. Each implementation must return the offsets that were committed while the
//! other implementation was running.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use klamm_testkit::Connection;
use serde_json::{Value, json};

pub(crate) const GROUP: &str = "swap-group";
/// The error codes that are retried: COORDINATOR_LOAD_IN_PROGRESS, COORDINATOR_NOT_AVAILABLE and NOT_COORDINATOR.
const RETRIABLE_ERRORS: [i64; 3] = [14, 15, 16];
const COORDINATOR_TIMEOUT: Duration = Duration::from_secs(20);

/// The last committed offset and its metadata.
#[derive(Debug)]
pub(crate) struct CommittedOffsets {
    topic: &'static str,
    newest: Option<(i64, String)>,
}

impl CommittedOffsets {
    pub(crate) fn new(topic: &'static str) -> Self {
        Self { topic, newest: None }
    }

    /// Commits the next offset.
    pub(crate) fn extend(&mut self, connection: &mut Connection) -> Result<()> {
        let offset = self.newest.as_ref().map_or(1, |(offset, _)| offset + 1);
        let metadata = format!("commit {offset}");
        let partition = json!({
            "partitionIndex": 0, "committedOffset": offset, "committedLeaderEpoch": -1, "committedMetadata": metadata,
        });
        let request = json!({
            "groupId": GROUP, "generationIdOrMemberEpoch": -1, "memberId": "", "groupInstanceId": null,
            "topics": [{"name": self.topic, "partitions": [partition]}],
        });
        // The first FindCoordinator request triggers the creation of the offsets topic.
        let find = json!({"keyType": 0, "coordinatorKeys": [GROUP]});
        retry_until_available(|| Ok(connection.call_json("FindCoordinator", 4, &find)?["coordinators"][0].clone()))?;
        let first_partition = |response: &Value| response["topics"][0]["partitions"][0].clone();
        retry_until_available(|| Ok(first_partition(&connection.call_json("OffsetCommit", 8, &request)?)))?;
        self.newest = Some((offset, metadata));
        Ok(())
    }

    pub(crate) fn verify(&self, connection: &mut Connection) -> Result<()> {
        let Some((offset, metadata)) = &self.newest else {
            return Ok(());
        };
        let topics = json!([{"name": self.topic, "partitionIndexes": [0]}]);
        let request = json!({"groups": [{"groupId": GROUP, "topics": topics}], "requireStable": false});
        let group =
            retry_until_available(|| Ok(connection.call_json("OffsetFetch", 8, &request)?["groups"][0].clone()))?;
        let found = &group["topics"][0]["partitions"][0];
        ensure!(
            found["committedOffset"] == *offset && found["metadata"] == **metadata,
            "the committed offset is {found}, not {offset} with {metadata:?}"
        );
        Ok(())
    }
}

/// Retries until the coordinator is available. Any other error fails immediately.
fn retry_until_available(mut send: impl FnMut() -> Result<Value>) -> Result<Value> {
    let start = Instant::now();
    loop {
        let result = send()?;
        match result["errorCode"].as_i64() {
            Some(0) => return Ok(result),
            Some(code) if RETRIABLE_ERRORS.contains(&code) && start.elapsed() < COORDINATOR_TIMEOUT => {
                thread::sleep(Duration::from_millis(50));
            }
            _ => bail!("{result}"),
        }
    }
}
