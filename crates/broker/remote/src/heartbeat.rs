//! Shows in the bucket that a cluster is running, so that `klamm remote gc` in another cluster spares its idle topics.
//!
//! One broker rewrites the empty object `<prefix>klamm-clusters/<ID>` every hour. The ID is that of `__remote_log_metadata`, because
//! an operator may format a second cluster with the same cluster ID.

use std::sync::Arc;
use std::time::Duration;

use klamm_io::time;
use klamm_remote_metadata::TOPIC;
use klamm_types::{PartitionId, TopicIdPartition};

use crate::context::Context;

pub(crate) async fn run(context: Arc<Context>) {
    loop {
        time::sleep(INTERVAL).await;
        let topic_id = context
            .metadata
            .load()
            .image
            .topics
            .get_by_name(TOPIC)
            .map(|topic| topic.id);
        // Any fixed partition selects one broker.
        let partition = PartitionId(0);
        if let Some(topic_id) = topic_id
            && context.log.is_ready()
            && context.log.leads_metadata_of(TopicIdPartition { topic_id, partition })
        {
            // The bucket logs an outage, and the next heartbeat replaces a failed one.
            let _ = context
                .storage
                .put_side_object(&format!("{DIRECTORY}{topic_id}"), String::new())
                .await;
        }
    }
}

pub(crate) const DIRECTORY: &str = "klamm-clusters/";
const INTERVAL: Duration = Duration::from_secs(3600);
