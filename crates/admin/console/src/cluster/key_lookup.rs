//! Finds the partition that has a key, because a tombstone deletes the key only there.

use std::collections::BTreeSet;
use std::time::Duration;

use klamm_metadata::TopicImage;
use klamm_record_text::{Format, RecordFilter, TopicFormats};

use super::Cluster;
use super::search::{Search, Start};
use crate::failure::Failure;
use crate::render::list;
use crate::visitor::Permission;

/// Searches the `selected` partition, or else the whole topic. It fails unless exactly one partition has the key.
pub(crate) async fn find_key(
    cluster: &Cluster,
    topic: &TopicImage,
    key: &[u8],
    selected: Option<i32>,
) -> Result<i32, Failure> {
    cluster.visitor.require(Permission::ReadMessages(&topic.name))?;
    let mut search = Search {
        partitions: selected.into_iter().collect(),
        first_partition: 0,
        start: Start::Newest,
        filter: RecordFilter::for_key_bytes(key),
        formats: TopicFormats {
            key: Format::Text,
            value: Format::Text,
        },
        is_download: false,
        time_limit: TIME_MAX,
    };
    let deadline = cluster.io.clock.monotonic().plus(TIME_MAX);
    let mut found = BTreeSet::new();
    loop {
        let page = cluster.messages(topic, &search).await?;
        found.extend(page.messages.iter().map(|message| message.partition));
        let mut unread = match page.next {
            Some(Start::Before(offsets)) => offsets,
            _ => Default::default(),
        };
        unread.retain(|partition, _| !found.contains(partition));
        let is_late = !unread.is_empty() && cluster.io.clock.monotonic() >= deadline;
        if is_late || !page.failures.is_empty() || page.first_omitted_partition.is_some() {
            return Err(Failure::unavailable(
                "The search for the key is incomplete, so no tombstone was sent. Enter its partition, or use klamm produce --tombstone.",
            ));
        }
        if unread.is_empty() {
            break;
        }
        search.start = Start::Before(unread);
    }
    match Vec::from_iter(found)[..] {
        [partition] => Ok(partition),
        [] => Err(Failure::invalid("No record has this key, so no tombstone was sent.")),
        ref all => Err(Failure::invalid(format!(
            "The key is in the partitions {}. Enter one, and repeat this for each of the others.",
            list(all)
        ))),
    }
}

const TIME_MAX: Duration = Duration::from_secs(5);
