//! Exports and imports topics with their configs.
//!
//! Replica assignments and replication throttles name the brokers of one cluster, so they are not exported. Brokers create
//! the internal topics themselves.

use std::collections::BTreeMap;
use std::time::Duration;

use klamm_client::requests::{PARTITIONS_PER_REQUEST_MAX, controller_batches};
use klamm_client::{Admin, ClientError, Target, resource_type};
use klamm_config::{Scope, keys};
use klamm_io::time;
use klamm_mirror::sync::{BARRIER, MARKER_KEY, creation_marker};
use klamm_mirror::{StoredState, TopicLookup};
use klamm_protocol::messages::create_partitions_request::{CreatePartitionsRequest, CreatePartitionsTopic};
use klamm_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig, CreateTopicsRequest};
use klamm_types::{ErrorCode, Uuid};

use super::configs::{self, ConfigComparison};
use super::file::{Backup, TopicEntry};
use super::import::Importer;
use super::inventory::{self, ExistingTopic, Origin, ends_at, find_unfinished_restores, unfinished_restore};
use super::journal::Journal;
use super::section::Section::Topics;
use crate::config_overrides::{VisibleOverrides, read_overrides};
use crate::failure::{Failure, Outcome};

/// The partition count of each topic after an import or, in a dry run, the count that it would have.
pub(super) type PartitionCounts = BTreeMap<String, i32>;

pub(super) async fn export(
    admin: &Admin,
    existing: &inventory::Topics,
    backup: &mut Backup,
) -> Result<(), ClientError> {
    let exported = existing.iter().filter(|(_, topic)| !topic.is_internal);
    let names: Vec<&str> = exported.map(|(name, _)| name.as_str()).collect();
    // A topic that was deleted in the meantime has no overrides, and is therefore left out.
    let mut described = read_overrides(admin, resource_type::TOPIC, &names).await?;
    if described.values().any(has_barrier) {
        let mirrors = read_mirrors(admin).await?;
        for (name, overrides) in &mut described {
            if let Some(topic) = existing.get(name) {
                remove_mirror_configs(&mirrors, topic.id, overrides);
            }
        }
    }
    let unfinished = find_unfinished_restores(admin, existing, &described).await;
    for (name, mut overrides) in described {
        let Some(topic) = existing.get(&name) else {
            continue;
        };
        if unfinished.contains(&topic.id) {
            return ClientError::check(ErrorCode::INVALID_CONFIG.0, Some(&unfinished_restore(&name)));
        }
        overrides.retain(|key, _| !configs::is_throttle_list(key));
        if topic.has_uneven_replication {
            let factor = topic.replication_factor;
            backup.not_exported.push(format!("the different replication factors of topic {name}; an import gives every partition the highest, {factor}"));
        }
        backup.topics.push(TopicEntry {
            configs: configs::remove_secrets(overrides, &format!("topic {name}"), &mut backup.not_exported),
            partitions: topic.partitions,
            replication_factor: topic.replication_factor,
            name,
        });
    }
    Ok(())
}

pub(super) fn has_barrier(overrides: &VisibleOverrides) -> bool {
    inventory::has_override(overrides, keys::topic::MAX_MESSAGE_BYTES.name(), BARRIER)
}

pub(super) async fn read_mirrors(admin: &Admin) -> Result<StoredState, ClientError> {
    let defaults = read_overrides(admin, resource_type::BROKER, &[""]).await?;
    Ok(StoredState::from_keys(
        defaults.values().flat_map(BTreeMap::keys).map(String::as_str),
    ))
}

/// Replaces a mirror's write barrier with the value that a cutover would set. No mirror would remove it after an import.
fn remove_mirror_configs(mirrors: &StoredState, topic_id: Uuid, overrides: &mut VisibleOverrides) {
    let mut markers = mirrors.mirrors().map(|mirror| creation_marker(mirror.id));
    let has_marker = markers.any(|marker| inventory::has_override(overrides, MARKER_KEY, &marker));
    if has_marker {
        overrides.remove(MARKER_KEY);
    }
    let lookup = mirrors.topic(topic_id);
    if has_barrier(overrides) && (has_marker || lookup != TopicLookup::NotMirrored) {
        let key = keys::topic::MAX_MESSAGE_BYTES.name();
        match lookup.entry().and_then(|entry| entry.max_message_bytes) {
            Some(limit) => overrides.insert(key.to_owned(), Some(limit.to_string())),
            None => overrides.remove(key),
        };
    }
}

/// Creates the missing topics, and compares the existing ones with the file.
pub(super) async fn import(
    importer: &Importer,
    backup: &Backup,
    journal: &mut Journal<'_, '_>,
) -> Result<PartitionCounts, Failure> {
    let mut planned = PartitionCounts::new();
    let mut missing = Vec::new();
    // An exported tiered topic has records in a bucket, whose offsets producers would reuse in an empty topic.
    let expects_restore = !backup.exported_at.is_empty() && !importer.options.creates_tiered_topics;
    let topics: Vec<_> = backup
        .topics
        .iter()
        .map(|topic| distinguish_from_restore(importer, topic))
        .collect();
    for topic in &topics {
        let name = &topic.name;
        match importer.inventory.topics.get(name) {
            Some(current) if current.origin == Origin::Restoring => {
                journal.failed(Topics, &format!("configure topic {name}"), &unfinished_restore(name))?;
            }
            Some(current) => {
                planned.insert(name.clone(), update(importer, topic, current, journal).await?);
            }
            None if expects_restore && is_tiered(topic) => {
                journal.failed(Topics, &format!("create topic {name}"), RESTORE_FIRST)?
            }
            None => missing.push(topic),
        }
    }
    for batch in batches(&missing) {
        create(importer, batch, &mut planned, journal).await?;
    }
    for topic in &missing {
        // A topic that another client has created in the meantime is not in `planned`.
        if let Some(count) = planned.get_mut(&topic.name) {
            *count = add_partitions(importer, topic, *count, journal).await?;
        }
    }
    Ok(planned)
}

/// Returns the entry to import. A read-only topic may have the overrides of an unfinished restore, and its replacement has no
/// upload that distinguishes the two. It gets a size limit of one byte, which also rejects every batch.
fn distinguish_from_restore(importer: &Importer, topic: &TopicEntry) -> TopicEntry {
    let existing = importer.inventory.topics.get(&topic.name);
    let mut topic = topic.clone();
    if existing.is_none_or(|existing| existing.origin != Origin::Original)
        && is_tiered(&topic)
        && let Some(limit) = topic.configs.get_mut(keys::topic::MAX_MESSAGE_BYTES.name())
        && limit.as_str() == "0"
    {
        "1".clone_into(limit);
    }
    topic
}

/// Applies the file's entry to an existing topic, as far as the options allow. Returns the topic's partition count.
async fn update(
    importer: &Importer,
    topic: &TopicEntry,
    current: &ExistingTopic,
    journal: &mut Journal<'_, '_>,
) -> Result<i32, Failure> {
    if importer.inventory.mirrors.topic(current.id).rejects_writes() {
        journal.skipped(
            Topics,
            &format!("topic {}", topic.name),
            "a mirror syncs its configs and partitions",
        )?;
        return Ok(current.partitions);
    }
    let comparison = ConfigComparison {
        resource_type: resource_type::TOPIC,
        name: &topic.name,
        subject: format!("topic {}", topic.name),
        wanted: &topic.configs,
        current: &current.overrides,
        affects_live_topics: !current.is_newly_restored,
    };
    let configs_differ = configs::apply(importer, Topics, &comparison, journal).await?;
    let mut count = current.partitions;
    if count < topic.partitions {
        if importer.options.overwrites
            || current.is_newly_restored
            || is_partly_created(importer, topic, current).await?
        {
            count = add_partitions(importer, topic, count, journal).await?;
        } else {
            let subject = format!("partitions={} of topic {}", topic.partitions, topic.name);
            let reason =
                format!("the topic has {count}, and more would change the placement of keys; --overwrite adds them");
            journal.skipped(Topics, &subject, &reason)?;
        }
    }
    let factor = importer.options.replication_factor.unwrap_or(topic.replication_factor);
    if current.partitions > topic.partitions || current.replication_factor != factor {
        let subject = format!("{} of topic {}", describe_size(topic.partitions, factor), topic.name);
        let size = describe_size(count, current.replication_factor);
        journal.skipped(Topics, &subject, &format!("the topic keeps {size}"))?;
    } else if current.has_uneven_replication {
        let subject = format!("replication-factor={factor} of topic {}", topic.name);
        journal.skipped(Topics, &subject, "some partitions keep fewer replicas")?;
    } else if !configs_differ && current.partitions == topic.partitions {
        journal.unchanged(Topics);
    }
    Ok(count)
}

/// Returns whether a topic is as an interrupted import leaves it between two steps of [`add_partitions`], and never had a record.
async fn is_partly_created(
    importer: &Importer,
    topic: &TopicEntry,
    current: &ExistingTopic,
) -> Result<bool, ClientError> {
    Ok(current.origin != Origin::Original
        && current.partitions % PARTITIONS_PER_REQUEST_MAX == 0
        && ends_at(&importer.admin, &topic.name, current.partitions, &BTreeMap::new()).await?)
}

fn is_tiered(topic: &TopicEntry) -> bool {
    let key = keys::topic::REMOTE_STORAGE_ENABLE.name();
    topic
        .configs
        .get(key)
        .is_some_and(|value| configs::is_same_value(Scope::Topic, key, value, "true"))
}

fn batches<'a, 'b>(topics: &'a [&'b TopicEntry]) -> Vec<&'a [&'b TopicEntry]> {
    controller_batches(topics, |topic| {
        1 + initial_partitions(topic).unsigned_abs() as usize + topic.configs.len()
    })
}

fn initial_partitions(topic: &TopicEntry) -> i32 {
    topic.partitions.min(PARTITIONS_PER_REQUEST_MAX)
}

fn describe_size(partitions: i32, replication_factor: i16) -> String {
    format!("partitions={partitions}, replication-factor={replication_factor}")
}

/// Creates one batch of topics. Topics that a controller mutation quota rejects are retried after the throttle time.
async fn create(
    importer: &Importer,
    batch: &[&TopicEntry],
    planned: &mut PartitionCounts,
    journal: &mut Journal<'_, '_>,
) -> Outcome {
    let mut request = CreateTopicsRequest {
        topics: batch.iter().map(|topic| to_creatable(importer, topic)).collect(),
        timeout_ms: TIMEOUT_MS,
        validate_only: importer.options.is_dry_run,
        ..Default::default()
    };
    let mut retry = importer.admin.client.retry();
    while !request.topics.is_empty() {
        let response = importer
            .admin
            .call("createTopics", Target::Controller, &request, |_| ErrorCode::NONE);
        let response = response.await?;
        let results: BTreeMap<&str, _> = response
            .topics
            .iter()
            .map(|result| (result.name.as_str(), result))
            .collect();
        let count = request.topics.len();
        let mut retried_error = None;
        for topic in std::mem::take(&mut request.topics) {
            let result = results.get(topic.name.as_str()).ok_or(ClientError::Closed)?;
            let result = ClientError::check(result.error_code, result.error_message.as_deref());
            match result {
                Err(error) if error.is_retriable() => {
                    retried_error = Some(error);
                    request.topics.push(topic);
                }
                result => {
                    let size = describe_size(topic.num_partitions, topic.replication_factor);
                    let change = format!("create topic {} with {size}", topic.name);
                    if result.is_ok() {
                        planned.insert(topic.name, topic.num_partitions);
                    }
                    journal.record(Topics, &change, result)?;
                }
            }
        }
        if let Some(error) = retried_error {
            if wait_for_quota(&error, response.throttle_time_ms).await || request.topics.len() < count {
                retry = importer.admin.client.retry();
            }
            retry.backoff_after(error).await?;
        }
    }
    Ok(())
}

fn to_creatable(importer: &Importer, topic: &TopicEntry) -> CreatableTopic {
    let configs = topic.configs.iter().map(|(name, value)| CreatableTopicConfig {
        name: name.clone(),
        value: Some(value.clone()),
        ..Default::default()
    });
    CreatableTopic {
        name: topic.name.clone(),
        num_partitions: initial_partitions(topic),
        replication_factor: importer.options.replication_factor.unwrap_or(topic.replication_factor),
        configs: configs.collect(),
        ..Default::default()
    }
}

/// Raises a topic's partition count from `count` to that of the file, in steps. Returns the count that was reached.
async fn add_partitions(
    importer: &Importer,
    topic: &TopicEntry,
    mut count: i32,
    journal: &mut Journal<'_, '_>,
) -> Result<i32, Failure> {
    let mut retry = importer.admin.client.retry();
    while count < topic.partitions {
        let next = topic.partitions.min(count.saturating_add(PARTITIONS_PER_REQUEST_MAX));
        let change = format!("increase the partitions of topic {} from {count} to {next}", topic.name);
        // A dry run cannot validate a step that depends on the previous one.
        if !importer.options.is_dry_run {
            let request = CreatePartitionsRequest {
                topics: vec![CreatePartitionsTopic {
                    name: topic.name.clone(),
                    count: next,
                    assignments: None,
                    ..Default::default()
                }],
                timeout_ms: TIMEOUT_MS,
                ..Default::default()
            };
            let response = importer
                .admin
                .call("createPartitions", Target::Controller, &request, |_| ErrorCode::NONE);
            let response = response.await?;
            let result = response.results.first().ok_or(ClientError::Closed)?;
            match ClientError::check(result.error_code, result.error_message.as_deref()) {
                Ok(()) => retry = importer.admin.client.retry(),
                Err(error) if error.is_retriable() => {
                    if wait_for_quota(&error, response.throttle_time_ms).await {
                        retry = importer.admin.client.retry();
                    }
                    retry.backoff_after(error).await?;
                    continue;
                }
                Err(error) => {
                    journal.record(Topics, &change, Err(error))?;
                    break;
                }
            }
        }
        journal.record(Topics, &change, Ok(()))?;
        count = next;
    }
    Ok(count)
}

/// Waits for the throttle time if `error` is an exceeded controller mutation quota (KIP-599), and returns whether it is.
async fn wait_for_quota(error: &ClientError, throttle_time_ms: i32) -> bool {
    let is_throttled = error.code() == Some(ErrorCode::THROTTLING_QUOTA_EXCEEDED) && throttle_time_ms > 0;
    if is_throttled {
        time::sleep(Duration::from_millis(throttle_time_ms.unsigned_abs().into())).await;
    }
    is_throttled
}

const RESTORE_FIRST: &str = "it is a tiered topic; run klamm remote restore first, or add --empty-tiered-topics if the bucket \
    has no records to restore";
const TIMEOUT_MS: i32 = 25_000;

#[cfg(test)]
mod tests {
    use klamm_mirror::{Definition, Entry, Mirror, MirrorId, SourceLocation};

    use super::*;

    #[test]
    fn only_the_barrier_of_a_mirror_is_replaced() {
        let definition = Definition::new(SourceLocation::File("source".to_owned()), "cluster");
        let mirror = Mirror::new(MirrorId(1), "m", definition);
        let mirrored: Uuid = "AQEBAQEBAQEBAQEBAQEBAQ".parse().unwrap();
        let entry = Entry::Topic(klamm_mirror::TopicEntry::new(mirror.id, "t", mirrored, None, Some(77)));
        let names: Vec<String> = mirror
            .creation_entries()
            .iter()
            .chain([&entry])
            .map(Entry::key)
            .collect();
        let mirrors = StoredState::from_keys(names.iter().map(String::as_str));
        let with_limit =
            |limit: &str| VisibleOverrides::from([("max.message.bytes".to_owned(), Some(limit.to_owned()))]);
        for (topic_id, expected) in [(mirrored, "77"), (Uuid::default(), "0")] {
            let mut overrides = with_limit("0");
            remove_mirror_configs(&mirrors, topic_id, &mut overrides);
            assert_eq!(overrides, with_limit(expected));
        }
    }

    #[test]
    fn requests_stay_below_the_record_limit() {
        let topic = |partitions| TopicEntry {
            name: String::new(),
            partitions,
            replication_factor: 1,
            configs: BTreeMap::new(),
        };
        let topics: Vec<TopicEntry> = [1_000_000, 1_000_000].into_iter().chain([9; 500]).map(topic).collect();
        let topics: Vec<&TopicEntry> = topics.iter().collect();
        let sizes: Vec<usize> = batches(&topics).iter().map(|batch| batch.len()).collect();
        assert_eq!(sizes, [1, 50, 250, 201]);
    }
}
