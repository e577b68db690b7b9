//! Runs steps of the metadata sync for a command, with the command's own connections and permissions.

use std::collections::BTreeSet;
use std::time::Duration;

use klamm_client::{Client, ClientError, Target, fetch_partition, fetch_request, fetch_topic};
use klamm_io::Backoff;
use klamm_mirror::Mirror;
use klamm_mirror::sync::{RevocationChoice, SyncFindingKind, SyncOutcome};
use klamm_types::{ErrorCode, Uuid};

use super::offsets::{self, OffsetSync};
use super::round::{PROBE_NAME, Role, Round, SyncResult, invalid, source_error};
use super::schemas::{self, SCHEMAS_TOPIC};
use super::{access, acls, configs, source_groups, topics};
use crate::store::{HistoryReader, Store};

/// The sync operations of one mirror. Each can be repeated, and is safe while the lease holder syncs the same mirror.
pub struct MirrorSync<'a> {
    source: &'a Client,
    store: &'a Store,
    mirror: &'a Mirror,
}

/// The point of a promotion at which it syncs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PromotionStep {
    DryRun,
    Copying,
    Stopped,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Operation<'a> {
    Check,
    CheckAccess,
    CreateTopics,
    AddPartitions,
    Promote {
        step: PromotionStep,
        revocations: &'a RevocationChoice,
    },
    RefreshOffsets,
    AdoptGroups,
}

impl<'a> MirrorSync<'a> {
    pub fn new(source: &'a Client, store: &'a Store, mirror: &'a Mirror) -> Self {
        Self { source, store, mirror }
    }

    /// Finds the missing permissions and the topics that cannot be created. It changes nothing, and the mirror need not exist.
    pub async fn check(&self) -> SyncOutcome {
        self.run(Operation::Check, &[]).await
    }

    /// Finds the permissions at the source that the existing copies need and lack. It changes nothing.
    pub async fn check_access(&self) -> SyncOutcome {
        self.run(Operation::CheckAccess, &[]).await
    }

    /// Creates the missing topics and partitions. The outcome lists all topics of the mirror.
    pub async fn create_topics(&self) -> SyncOutcome {
        let mut outcome = self.run(Operation::CreateTopics, &[]).await;
        let partitions = self.run(Operation::AddPartitions, &outcome.topics).await;
        outcome.append(partitions);
        outcome
    }

    /// Syncs the configs, group offsets and ACLs of `topics`, even if they are stopping, and finds the remaining differences.
    pub async fn sync_for_promotion(
        &self,
        topics: &[String],
        step: PromotionStep,
        revocations: &RevocationChoice,
    ) -> SyncOutcome {
        self.run(Operation::Promote { step, revocations }, topics).await
    }

    /// Syncs the group offsets of `topics` in one round, without waiting for their consumers to stop.
    pub async fn refresh_offsets(&self, topics: &[String]) -> SyncOutcome {
        self.run(Operation::RefreshOffsets, topics).await
    }

    /// Lets a reversed mirror overwrite the local offsets in `topics`, until their group commits here again.
    pub async fn adopt_groups(&self, topics: &[String]) -> SyncOutcome {
        self.run(Operation::AdoptGroups, topics).await
    }

    /// Repeats an operation until a round finds nothing to change and has no transient failure.
    async fn run(&self, operation: Operation<'_>, topics: &[String]) -> SyncOutcome {
        let topics: BTreeSet<String> = topics.iter().cloned().collect();
        let cluster = self.store.cluster();
        let mut history = HistoryReader::default();
        let mut backoff = Backoff::new(&cluster.io, Duration::from_millis(20), Duration::from_secs(1));
        let mut first_failure = None;
        let mut rounds = 0;
        loop {
            let mut round = Round::new(self.store, self.mirror, Role::Command(&topics));
            let result = Box::pin(self.run_round(operation, &mut round, &topics, &mut history)).await;
            round.report(result);
            let has_failed = round.outcome.is_incomplete();
            let may_retry = has_failed && cluster.now().since(*first_failure.get_or_insert(cluster.now())) < RETRY_TIME;
            rounds += 1;
            if !(may_retry || round.has_changes) || operation == Operation::RefreshOffsets {
                return round.outcome;
            } else if rounds == ROUNDS_MAX {
                if round.outcome.problems.is_empty() {
                    let message =
                        "the source's topics or group offsets keep changing; stop its clients, and repeat the command";
                    round.outcome.problems.push(SyncFindingKind::Source.finding(message));
                }
                return round.outcome;
            } else if has_failed {
                backoff.wait().await;
                cluster.refresh_addresses().await;
            }
        }
    }

    async fn run_round(
        &self,
        operation: Operation<'_>,
        round: &mut Round<'_>,
        topics: &BTreeSet<String>,
        history: &mut HistoryReader,
    ) -> SyncResult {
        round.list_source(self.source).await?;
        round.list_local().await?;
        match operation {
            Operation::Check => Box::pin(check(round, self.source)).await,
            Operation::CheckAccess => Box::pin(check_access(round, self.source)).await,
            Operation::CreateTopics => {
                Box::pin(topics::add_topics(round, self.source, history)).await?;
                round.outcome.topics = topics::known_names(round).into_iter().collect();
                Ok(())
            }
            Operation::AddPartitions => Box::pin(topics::add_partitions(round)).await,
            Operation::Promote { step, revocations } => {
                Box::pin(sync_once(round, self.source, topics, history, step, revocations)).await
            }
            Operation::RefreshOffsets => Box::pin(OffsetSync::default().sync(round, Some(self.source), history)).await,
            Operation::AdoptGroups => Box::pin(offsets::adopt(round, topics, history)).await,
        }
    }
}

async fn sync_once(
    round: &mut Round<'_>,
    source: &Client,
    topics: &BTreeSet<String>,
    history: &mut HistoryReader,
    step: PromotionStep,
    revocations: &RevocationChoice,
) -> SyncResult {
    round.is_dry_run = step == PromotionStep::DryRun;
    let followed = round.followed_topics();
    for topic in topics.difference(&followed) {
        if round.entry(topic).is_none_or(|entry| !entry.state.is_stopped()) {
            let message = format!("cannot sync topic {topic}: it was deleted or re-created, or ACLs hide it");
            round
                .outcome
                .problems
                .push(SyncFindingKind::MissingTopic.finding(message).with_topic(topic));
        }
    }
    let result = Box::pin(OffsetSync::default().sync(round, Some(source), history)).await;
    round.report(result);
    // Only the last round syncs the rest, after it has confirmed that no delayed commit has replaced the offsets.
    if round.has_changes {
        return Ok(());
    }
    Box::pin(schemas::check_promotion(round, source, history)).await?;
    let result = Box::pin(access::sync(round, source, history, step, revocations)).await;
    round.report(result);
    Box::pin(configs::sync(round, source, &Vec::from_iter(followed))).await
}

async fn check(round: &mut Round<'_>, source: &Client) -> SyncResult {
    let topics = topics::select_new(round)?;
    let mut results = vec![
        Box::pin(topics::validate(round, source, &topics)).await,
        Box::pin(source_groups::read(round, source, BTreeSet::new()))
            .await
            .map(drop),
    ];
    if round.mirror.definition.syncs_acls {
        results.push(acls::read_source(round, source).await.map(drop));
        results.push(Box::pin(acls::check_direction(round, source)).await);
        results.push(acls::read_local(round).await.map(drop));
    }
    round
        .outcome
        .problems
        .extend(results.into_iter().filter_map(Result::err));
    Box::pin(check_read_access(round, source, &topics))
        .await
        .map_err(|error| source_error("fetch records", "Read", &error))?;
    let has_topics = !topics.is_empty() || round.state.topics_of(round.mirror.id).next().is_some();
    Box::pin(check_hidden_topics(round, source, has_topics)).await
}

async fn check_access(round: &mut Round<'_>, source: &Client) -> SyncResult {
    let mut topics: Vec<String> = round.local.topics.keys().cloned().collect();
    topics.retain(|name| round.entry(name).is_some_and(|entry| entry.state.is_active()));
    Box::pin(check_read_access(round, source, &topics))
        .await
        .map_err(|error| source_error("fetch records", "Read", &error))?;
    topics.retain(|name| round.source.topics.contains_key(name));
    Box::pin(configs::describe(round, Some(source), &topics)).await?;
    Box::pin(source_groups::read(round, source, BTreeSet::new())).await?;
    if round.mirror.definition.syncs_acls {
        acls::read_source(round, source).await?;
    }
    Ok(())
}

/// Fetches at an offset that no log has. Any broker is suitable, because it checks access before leadership.
async fn check_read_access(round: &mut Round<'_>, source: &Client, topics: &[String]) -> Result<(), ClientError> {
    for topics in topics.chunks(TOPICS_PER_FETCH_MAX) {
        let topics = topics
            .iter()
            .map(|name| fetch_topic(name, Uuid::default(), vec![fetch_partition(0, i64::MAX, 1)]))
            .collect();
        let request = fetch_request(topics, i32::MAX, None);
        let response = source
            .connection(Target::Any)
            .await?
            .send_with_max_version(&request, LAST_FETCH_VERSION_BY_NAME)
            .await?;
        ClientError::check(response.error_code, None)?;
        for topic in response.responses {
            if topic
                .partitions
                .iter()
                .any(|partition| partition.error_code == ErrorCode::TOPIC_AUTHORIZATION_FAILED.0)
            {
                report_denied_topic(round, &topic.topic);
            }
        }
    }
    Ok(())
}

/// Requests the topics that the patterns name literally, and an arbitrary one, because a listing omits denied topics.
async fn check_hidden_topics(round: &mut Round<'_>, source: &Client, has_topics: bool) -> SyncResult {
    let filter = &round.mirror.definition.topics;
    let matcher = filter.compile().map_err(invalid)?;
    if schemas::are_missing(round)? && matcher.matches(SCHEMAS_TOPIC) == Ok(false) {
        let message =
            format!("the source's schemas are not copied; add {SCHEMAS_TOPIC} to the topics if consumers need them");
        round.outcome.notes.push(SyncFindingKind::MissingTopic.finding(message));
    }
    let unknown = filter.find_unknown_names(&round.source.topics.keys().map(String::as_str).collect());
    for name in unknown.map_err(invalid)? {
        let message = format!("the source lists no topic {name}; check its spelling, unless it will be created later");
        round.outcome.notes.push(SyncFindingKind::MissingTopic.finding(message));
    }
    let mut names = filter.literal_names().map_err(invalid)?;
    names.push(PROBE_NAME.to_owned());
    let response = source
        .metadata(Some(&names))
        .await
        .map_err(|error| source_error("list the topics", "Describe", &error))?;
    let denied = response
        .topics
        .into_iter()
        .filter(|topic| topic.error_code == ErrorCode::TOPIC_AUTHORIZATION_FAILED.0);
    for name in denied.filter_map(|topic| topic.name) {
        if name == PROBE_NAME {
            let message = "the source's ACLs may hide topics; the mirror's principal needs Read and DescribeConfigs on each topic";
            let findings = if has_topics {
                &mut round.outcome.notes
            } else {
                &mut round.outcome.problems
            };
            findings.push(SyncFindingKind::Permission.finding(message));
        } else {
            report_denied_topic(round, &name);
        }
    }
    Ok(())
}

fn report_denied_topic(round: &mut Round<'_>, topic: &str) {
    let error = ClientError::from_code(ErrorCode::TOPIC_AUTHORIZATION_FAILED);
    round
        .outcome
        .problems
        .push(source_error(format!("read topic {topic}"), "Read on the topic", &error).with_topic(topic));
}

const RETRY_TIME: Duration = Duration::from_secs(10);
const ROUNDS_MAX: u32 = 30;
const TOPICS_PER_FETCH_MAX: usize = 1_000;
const LAST_FETCH_VERSION_BY_NAME: i16 = 12;
