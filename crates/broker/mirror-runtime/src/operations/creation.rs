//! Creates a mirror. All checks run before the first change, and none stops the others.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use klamm_client::{Client, ClientError, Target};
use klamm_mirror::batch::ProducerIdMapping;
use klamm_mirror::status::{Finding, FindingKind};
use klamm_mirror::{Definition, Mirror, MirrorId, validate_name};
use klamm_protocol::messages::{DescribeClusterRequest, DescribeClusterResponse};
use klamm_types::ErrorCode;

use super::destination::{Destination, names_of};
use super::reversal::Reversal;
use super::{CreateRequest, OperationError, Outcome, Result, Selection};
use crate::sync::MirrorSync;

pub(super) async fn create(destination: &Destination, source: &Client, request: CreateRequest) -> Result<Outcome> {
    let mut outcome = Box::pin(check_destination(destination, &request.settings)).await;
    let reversal = Box::pin(check_topics(destination, source, &request, &mut outcome))
        .await
        .unwrap_or_else(|error| {
            outcome.problems.push(error.into());
            Reversal::default()
        });
    if !outcome.problems.is_empty() {
        outcome.problems.dedup();
        outcome.topics.clear();
        return Ok(outcome);
    }
    if !request.is_dry_run {
        let mirror = store_definition(destination, request.settings).await?;
        if request.is_reverse {
            outcome.add_findings(Box::pin(reversal.apply(destination, source, &mirror)).await?);
        }
        let created = Box::pin(MirrorSync::new(source, &destination.store, &mirror).create_topics()).await;
        outcome.problems.extend(Outcome::from(created).problems);
        destination.wait_for_brokers().await;
        outcome.topics = names_of(
            destination
                .observe(&Selection::default())
                .await?
                .status
                .read_only_topics(),
        );
    }
    if outcome.topics.is_empty() {
        let message = "no topic of the source is copied yet; if you expected one, check --topics and the \
                       permission to describe it";
        outcome.notes.push(Finding::new(FindingKind::MissingTopic, message));
    }
    Ok(outcome)
}

/// Checks the settings, this client's permissions on the cluster, and that every broker can read the source.
pub(super) async fn check_destination(destination: &Destination, settings: &Definition) -> Outcome {
    let messages = validate_name(&destination.name)
        .err()
        .into_iter()
        .chain(settings.problems());
    let mut outcome = Outcome::rejected(
        messages
            .map(|message| Finding::new(FindingKind::Setting, message))
            .collect(),
    );
    let cluster = match describe_cluster(destination).await {
        Ok(cluster) => cluster,
        Err(error) => {
            outcome.problems.push(OperationError::from(error).into());
            return outcome;
        }
    };
    outcome
        .problems
        .extend(check_cluster_ids(&settings.source_cluster_id, &cluster.cluster_id));
    let denied = CLUSTER_OPERATIONS
        .iter()
        .filter(|(bit, _)| cluster.cluster_authorized_operations & (1 << bit) == 0);
    let denials: Vec<Finding> = denied
        .map(|(_, name)| {
            Finding::new(
                FindingKind::Permission,
                format!("this client needs {name} on the destination cluster"),
            )
        })
        .collect();
    if !denials.is_empty() || settings.source.validate().is_err() {
        outcome.problems.extend(denials);
        return outcome;
    }
    let mut probes = Vec::new();
    for broker in &cluster.brokers {
        if broker.is_fenced {
            let message = format!(
                "broker {} is fenced, so its access to the source was not checked",
                broker.broker_id
            );
            outcome.notes.push(Finding::new(FindingKind::Broker, message));
        } else {
            probes.push(probe(destination, broker.broker_id, settings));
        }
    }
    outcome.problems.extend(join_all(probes).await.into_iter().flatten());
    outcome
}

/// Uses the plain client, because proving a broker current already needs a permission.
async fn describe_cluster(destination: &Destination) -> Result<DescribeClusterResponse, ClientError> {
    let request = DescribeClusterRequest {
        include_cluster_authorized_operations: true,
        include_fenced_brokers: true,
        ..Default::default()
    };
    let code = |response: &DescribeClusterResponse| ErrorCode(response.error_code);
    let response = Box::pin(destination.client.send(Target::Any, &request, code)).await?;
    ClientError::check(response.error_code, response.error_message.as_deref())?;
    Ok(response)
}

fn check_cluster_ids(source: &str, destination: &str) -> Option<Finding> {
    let message = if source == destination {
        format!("a cluster cannot mirror itself: the source and the destination both have the cluster ID {source}")
    } else if ProducerIdMapping::new(source, destination).is_none() {
        format!(
            "the cluster IDs {source} and {destination} have the same producer ID tag; format the destination with another ID"
        )
    } else {
        return None;
    };
    Some(Finding::new(FindingKind::Setting, message))
}

async fn probe(destination: &Destination, broker: i32, settings: &Definition) -> Option<Finding> {
    // The ID is empty if this process could not connect to the source.
    let expected = &settings.source_cluster_id;
    let problem = match destination.store.probe(broker, &settings.source).await {
        Ok(Some(Ok(found))) if expected.is_empty() || found == *expected => return None,
        Ok(Some(Ok(found))) => format!(
            "reaches the cluster {found} instead of {expected} through {}",
            settings.source
        ),
        Ok(Some(Err(problem))) => format!("cannot read the source: {problem}"),
        Ok(None) => {
            "cannot test the source, because it runs Apache Kafka or another release of Klamm; replace or upgrade it \
                     first"
                .to_owned()
        }
        Err(error) => {
            return Some(Finding::new(
                FindingKind::Unknown,
                format!("cannot check broker {broker}: {error}"),
            ));
        }
    };
    Some(Finding::new(FindingKind::Broker, format!("broker {broker} {problem}")))
}

/// Checks an existing mirror of this name, the source's permissions and the topics. Returns the topics to reverse.
async fn check_topics(
    destination: &Destination,
    source: &Client,
    request: &CreateRequest,
    outcome: &mut Outcome,
) -> Result<Reversal> {
    let settings = &request.settings;
    if settings.topics.compile().is_err() || settings.groups.compile().is_err() {
        return Ok(Reversal::default());
    }
    let state = destination.read_state().await;
    let mut mirror = Mirror::new(MirrorId(0), &destination.name, settings.clone());
    if let Some(existing) = state
        .as_ref()
        .ok()
        .and_then(|state| state.mirror_named(&destination.name))
    {
        outcome.add_findings(check_repetition(existing, settings));
        mirror = existing.clone();
    }
    let mut checked = Outcome::from(Box::pin(MirrorSync::new(source, &destination.store, &mirror).check()).await);
    outcome.topics = std::mem::take(&mut checked.topics);
    // A reversal reports the existing topics that it cannot continue.
    checked
        .problems
        .retain(|problem| !request.is_reverse || problem.kind != FindingKind::TopicExists);
    outcome.add_findings(checked);
    let state = state?;
    let mirrored = state.topics_of(mirror.id).filter(|entry| entry.state.is_active());
    let topics: BTreeSet<String> = outcome
        .topics
        .drain(..)
        .chain(mirrored.map(|entry| entry.name.to_string()))
        .collect();
    outcome.topics.extend(topics);
    if !request.is_reverse {
        return Ok(Reversal::default());
    }
    Box::pin(Reversal::plan(destination, source, &state, &mirror, outcome)).await
}

/// Checks that a repeated command describes the existing mirror. A start time may differ, because it can be an age.
fn check_repetition(existing: &Mirror, settings: &Definition) -> Outcome {
    let stored = &existing.definition;
    let comparisons = [
        (
            "source",
            stored.source == settings.source && stored.source_cluster_id == settings.source_cluster_id,
        ),
        ("topic filter", stored.topics == settings.topics),
        ("group filter", stored.groups == settings.groups),
        ("--acls", stored.syncs_acls == settings.syncs_acls),
        (
            "--from",
            stored.start_time_ms.is_some() == settings.start_time_ms.is_some(),
        ),
        (
            "--follow-log-start",
            stored.follows_log_start == settings.follows_log_start
                && stored.log_start_topics == settings.log_start_topics,
        ),
        (
            "--replication-factor",
            stored.replication_factor == settings.replication_factor,
        ),
    ];
    let mut outcome = Outcome::default();
    for (setting, _) in comparisons.into_iter().filter(|(_, is_equal)| !is_equal) {
        let message = format!(
            "the mirror {} already exists with a different {setting}; run klamm mirror update, or choose another name",
            existing.name
        );
        outcome.problems.push(Finding::new(FindingKind::Setting, message));
    }
    if existing.is_closed {
        let message = format!(
            "the mirror {} was promoted or failed over; run klamm mirror delete, or choose another name",
            existing.name
        );
        outcome.problems.push(Finding::new(FindingKind::State, message));
    } else if stored.start_time_ms != settings.start_time_ms {
        outcome.notes.push(Finding::new(
            FindingKind::Setting,
            "the mirror keeps its original start time",
        ));
    }
    outcome
}

/// Stores a new mirror, or changes the rate limit of the existing one.
async fn store_definition(destination: &Destination, settings: Definition) -> Result<Mirror> {
    let state = destination.read_state().await?;
    let mirror = match state.mirror_named(&destination.name) {
        Some(existing) => existing.clone(),
        None => Box::pin(destination.store.create(&destination.name, settings.clone())).await?,
    };
    // Another command may have created the mirror since the checks.
    if let Some(problem) = check_repetition(&mirror, &settings).problems.pop() {
        return Err(OperationError::Rejected(problem.message));
    }
    let bytes_per_second_max = settings.bytes_per_second_max;
    if bytes_per_second_max.is_none() || bytes_per_second_max == mirror.definition.bytes_per_second_max {
        return Ok(mirror);
    }
    let entry = mirror.with_definition(Definition {
        bytes_per_second_max,
        ..mirror.definition.clone()
    });
    destination.find_mirror(&destination.write(&state, &[entry]).await?)
}

/// The IDs and names of the ACL operations that the commands need on the cluster.
const CLUSTER_OPERATIONS: [(i32, &str); 3] = [(8, "Describe"), (10, "DescribeConfigs"), (11, "AlterConfigs")];
