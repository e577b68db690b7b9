//! Topics that are dedicated to one kind of client and are never deleted.

use klamm_builders::requests;
use klamm_protocol::messages::create_topics_request::CreatableTopic;
use klamm_types::Uuid;

use crate::link::{Link, NEWEST, Route};
use crate::{deliveries, transaction_history};

/// The names of all dedicated topics.
pub const NAMES: [&str; 2] = [transaction_history::TOPIC, deliveries::TOPIC];

/// Returns the topic's ID. If the topic does not exist, requests its creation and returns `None`.
pub async fn open(link: &mut Link, name: &str, partitions: i32) -> Option<Uuid> {
    let all = requests::metadata_of_all_topics();
    let metadata = link.call(Route::Any, &all, NEWEST).await.ok()?;
    let known = metadata.topics.iter().find(|topic| topic.name.as_deref() == Some(name));
    if let Some(known) = known {
        return Some(known.topic_id);
    }
    let config = requests::topic_config;
    let topic = CreatableTopic {
        configs: vec![config("internal.segment.bytes", "3000"), config("retention.ms", "-1")],
        ..requests::new_topic(name, partitions, -1)
    };
    let request = requests::create_topic(topic, 3000);
    // Ignore the CreateTopics response, because the caller looks the topic up again in any case.
    let _ = link.call(Route::Any, &request, NEWEST).await;
    None
}
