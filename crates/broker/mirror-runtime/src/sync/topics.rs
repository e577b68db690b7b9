//! Creates the local copies of new topics and partitions.
//!
//! One round creates a topic, and the next one recognizes it by its marker and stores its entry, so recovery from a crash is
//! the normal path. An entry outlives its topic, which prevents the re-creation of a deleted copy.

use std::collections::{BTreeMap, BTreeSet};

use klamm_client::requests::{PARTITIONS_PER_REQUEST_MAX, controller_batches};
use klamm_client::{Client, ClientError, LeaderCheck, create_topics_request, new_topic};
use klamm_mirror::status::DELETION_REMEDY;
use klamm_mirror::sync::{
    SyncFindingKind, TopicConfigs, creation_configs, is_created_by, is_internal_topic, replication_factor,
};
use klamm_mirror::{Entry, Record, SyncedKind, TopicEntry, TopicLookup};
use klamm_protocol::messages::create_partitions_request::{CreatePartitionsRequest, CreatePartitionsTopic};
use klamm_protocol::messages::create_topics_request::CreatableTopic;
use klamm_types::ErrorCode;

use super::configs;
use super::round::{ListedTopic, Round, SyncResult, invalid, local_error, send_once};
use crate::store::HistoryReader;

#[derive(Default)]
struct TopicPlan {
    creations: Vec<CreatableTopic>,
    entries: Vec<Entry>,
    /// The topics that the source mirrors from this cluster.
    reflections: Vec<Record>,
}

/// Returns the source's topics that match the mirror's patterns and have no entry.
pub(super) fn select_new(round: &mut Round<'_>) -> SyncResult<Vec<String>> {
    let matcher = round.mirror.definition.topics.compile().map_err(invalid)?;
    let known = known_names(round);
    let mut selected = Vec::new();
    for (name, topic) in &round.source.topics {
        if !topic.is_internal && !is_internal_topic(name) && !known.contains(name) {
            match matcher.matches(name) {
                Ok(is_match) => selected.extend(is_match.then(|| name.clone())),
                Err(message) => round.outcome.problems.push(invalid(message).with_topic(name)),
            }
        }
    }
    Ok(selected)
}

/// Validates the creation of `topics` without changing anything.
pub(super) async fn validate(round: &mut Round<'_>, source: &Client, topics: &[String]) -> SyncResult {
    let originals = configs::describe(round, Some(source), topics).await?;
    let plan = plan(round, originals.clone()).await?;
    for topic in &plan.creations {
        let replicas = usize::try_from(topic.replication_factor).unwrap_or(1);
        configs::plan_protection(round, &topic.name, &originals[&topic.name], None, replicas);
    }
    round
        .outcome
        .topics
        .extend(plan.creations.iter().map(|topic| topic.name.clone()));
    create(round, &plan.creations, true).await
}

pub(super) async fn add_topics(round: &mut Round<'_>, source: &Client, history: &mut HistoryReader) -> SyncResult {
    let topics = select_new(round)?;
    if topics.is_empty() || round.mirror.is_closed {
        return Ok(());
    }
    let mut originals = configs::describe(round, Some(source), &topics).await?;
    if originals.values().any(TopicConfigs::has_barrier) {
        // A user's topic that is deleted here must not return through the copy that an opposite mirror has made of it.
        let history = round.read_history(history).await?;
        let reflected: BTreeSet<&str> = history.synced_names(round.mirror.id, SyncedKind::Topic).collect();
        originals.retain(|name, configs| !(configs.has_barrier() && reflected.contains(name.as_str())));
    }
    round.list_local().await?;
    if round
        .state
        .mirror(round.mirror.id)
        .is_none_or(|mirror| mirror.is_closed || mirror.definition.topics != round.mirror.definition.topics)
    {
        return Ok(());
    }
    let plan = plan(round, originals).await?;
    create(round, &plan.creations, false).await?;
    if !plan.entries.is_empty() {
        let written = Box::pin(round.store.write(&round.state, &plan.entries)).await;
        round.state = written
            .map_err(|error| local_error("store the state of new topics", &error))?
            .into();
        round.has_changes = true;
        tracing::info!(
            mirror = round.mirror.name,
            topics = plan.entries.len(),
            "mirroring new topics"
        );
    }
    round.append_history(&plan.reflections).await
}

pub(super) async fn add_partitions(round: &mut Round<'_>) -> SyncResult {
    let mut additions = Vec::new();
    for (name, source) in &round.source.topics {
        let Some(local) = round.local.topics.get(name) else {
            continue;
        };
        let added = (partition_count(source) - partition_count(local)).min(PARTITIONS_PER_REQUEST_MAX);
        if added > 0 && round.follows(name) {
            let count = partition_count(local) + added;
            let topic = CreatePartitionsTopic {
                name: name.clone(),
                count,
                assignments: None,
                ..Default::default()
            };
            additions.push((topic, added.unsigned_abs() as usize));
        }
    }
    for batch in controller_batches(&additions, |(_, added)| *added) {
        let topics = batch.iter().map(|(topic, _)| topic.clone()).collect();
        let request = CreatePartitionsRequest {
            topics,
            timeout_ms: TIMEOUT_MS,
            ..Default::default()
        };
        let response = send_once(round.store.cluster(), &request).await;
        for result in response.map_err(|error| local_error("add partitions", &error))?.results {
            let outcome = ClientError::check(result.error_code, result.error_message.as_deref());
            record_result(round, "add partitions to", &result.name, outcome);
        }
    }
    Ok(())
}

async fn plan(round: &mut Round<'_>, mut originals: BTreeMap<String, TopicConfigs>) -> SyncResult<TopicPlan> {
    let known = known_names(round);
    originals.retain(|name, _| !known.contains(name));
    let existing: Vec<String> = originals
        .keys()
        .filter(|name| round.local.topics.contains_key(*name))
        .cloned()
        .collect();
    let local_configs = configs::describe(round, None, &existing).await?;
    if !existing.is_empty() {
        // Another round may have stored an entry and replaced the marker since the state was read.
        round.reload_state().await?;
    }
    let current = Box::pin(round.store.cluster().prove_current(LeaderCheck::Lease)).await;
    // Fenced brokers count, so that an outage does not reduce a replication factor permanently.
    let brokers = current
        .map_err(|error| local_error("list the brokers", &error))?
        .cluster
        .brokers
        .len();
    let mirror = round.mirror.id;
    let mut plan = TopicPlan::default();
    for (name, original) in &originals {
        let Some(source) = round.source.topics.get(name) else {
            continue;
        };
        let Some(local) = round.local.topics.get(name) else {
            let creation = to_creatable(round, name, source, original, brokers);
            plan.creations.extend(round.report(creation));
            continue;
        };
        let Some(configs) = local_configs.get(name).filter(|_| round.entry(name).is_none()) else {
            continue;
        };
        if is_created_by(mirror, configs) && round.state.topic(local.id) == TopicLookup::NotMirrored {
            let entry = TopicEntry::new(mirror, name, local.id, Some(source.id), original.max_message_bytes());
            plan.entries.push(Entry::Topic(entry));
        } else if original.has_barrier() {
            plan.reflections
                .push(Record::synced(mirror, SyncedKind::Topic, name, &true));
            let message =
                format!("topic {name} is skipped, because it exists here and is a read-only copy at the source");
            round
                .outcome
                .notes
                .push(SyncFindingKind::TopicExists.finding(message).with_topic(name));
        } else {
            let message = format!(
                "topic {name} already exists in this cluster and is not part of this mirror; exclude it with update \
                 --exclude-topics, or, if no client or other mirror uses it here, {DELETION_REMEDY}"
            );
            round
                .outcome
                .problems
                .push(SyncFindingKind::TopicExists.finding(message).with_topic(name));
        }
    }
    Ok(plan)
}

async fn create(round: &mut Round<'_>, topics: &[CreatableTopic], is_dry_run: bool) -> SyncResult {
    for batch in controller_batches(topics, |topic| {
        1 + topic.num_partitions.unsigned_abs() as usize + topic.configs.len()
    }) {
        let mut request = create_topics_request(batch.to_vec(), TIMEOUT_MS);
        request.validate_only = is_dry_run;
        let response = send_once(round.store.cluster(), &request).await;
        for result in response.map_err(|error| local_error("create topics", &error))?.topics {
            let outcome = ClientError::check(result.error_code, result.error_message.as_deref());
            record_result(round, "create", &result.name, outcome);
        }
    }
    round.has_changes &= !is_dry_run;
    Ok(())
}

fn record_result(round: &mut Round<'_>, action: &str, topic: &str, result: Result<(), ClientError>) {
    let Err(error) = result else {
        round.has_changes = true;
        return;
    };
    let mut problem = local_error(format!("{action} topic {topic}"), &error).with_topic(topic);
    // A concurrent round may have made the same change, which the next round detects.
    if matches!(
        error.code(),
        Some(ErrorCode::TOPIC_ALREADY_EXISTS | ErrorCode::INVALID_PARTITIONS)
    ) {
        problem.kind = SyncFindingKind::Broker;
    }
    round.outcome.problems.push(problem);
}

fn to_creatable(
    round: &Round<'_>,
    name: &str,
    source: &ListedTopic,
    configs: &TopicConfigs,
    brokers: usize,
) -> SyncResult<CreatableTopic> {
    if source.leaders.is_empty() {
        return Err(SyncFindingKind::Source
            .finding(format!("the source lists no partition of topic {name}"))
            .with_topic(name));
    }
    let configs = creation_configs(round.mirror.id, configs);
    let configs: Vec<_> = configs
        .iter()
        .map(|(key, value)| (key.as_str(), value.as_str()))
        .collect();
    Ok(CreatableTopic {
        num_partitions: partition_count(source).min(PARTITIONS_PER_REQUEST_MAX),
        replication_factor: round
            .mirror
            .definition
            .replication_factor
            .unwrap_or(replication_factor(source.replicas, brokers)),
        ..new_topic(name, &configs)
    })
}

/// Returns the names of the mirror's topics, including the stopped, the deleted and the former ones.
pub(super) fn known_names(round: &Round<'_>) -> BTreeSet<String> {
    round
        .state
        .topics_of(round.mirror.id)
        .chain(round.state.former_topics_of(round.mirror.id))
        .map(|entry| entry.name.to_string())
        .collect()
}

fn partition_count(topic: &ListedTopic) -> i32 {
    i32::try_from(topic.leaders.len()).unwrap_or(i32::MAX)
}

const TIMEOUT_MS: i32 = 15_000;
