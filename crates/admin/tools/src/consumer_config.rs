//! Builds consumers and their configuration from Kafka's properties.

use std::time::Duration;

use klamm_client::{
    Assignor, Client, ClientError, ConsumerConfig, GroupConfig, GroupConsumer, GroupProtocol, IsolationLevel,
    StartOffset, requests,
};
use klamm_config::{Properties, duration_millis};
use klamm_types::ErrorCode;

use crate::failure::{Failure, bail};
use crate::{client_keys, properties};

/// Returns the fetch settings.
pub(crate) fn from_properties(properties: &Properties) -> Result<ConsumerConfig, Failure> {
    let isolation = match properties.get("isolation.level").map(str::trim) {
        None | Some("read_uncommitted") => IsolationLevel::ReadUncommitted,
        Some("read_committed") => IsolationLevel::ReadCommitted,
        Some(other) => {
            bail!(
                "Invalid value {other} for configuration isolation.level: String must be one of: read_committed, \
                 read_uncommitted"
            );
        }
    };
    client_keys::reject_plugins(properties)?;
    let policy = properties.get("auto.offset.reset").map_or("latest", str::trim);
    let defaults = ConsumerConfig::default();
    let size = |key: &str| properties::integer(properties, key, 0..=i32::MAX);
    Ok(ConsumerConfig {
        isolation,
        wait: properties::duration(properties, "fetch.max.wait.ms", defaults.wait)?,
        bytes_min: size("fetch.min.bytes")?.unwrap_or(defaults.bytes_min),
        bytes_max: size("fetch.max.bytes")?.unwrap_or(defaults.bytes_max),
        partition_bytes_max: size("max.partition.fetch.bytes")?.unwrap_or(defaults.partition_bytes_max),
        poll_records_max: properties::integer(properties, "max.poll.records", 1..=i32::MAX)?
            .map_or(defaults.poll_records_max, |count| count as usize),
        reset: parse_reset(policy)?,
        forbids_reset: policy == "none",
        rack: properties
            .get("client.rack")
            .map(str::trim)
            .filter(|rack| !rack.is_empty())
            .map(str::to_owned),
        metadata_age_max: properties::duration(properties, "metadata.max.age.ms", defaults.metadata_age_max)?,
        checks_crcs: properties::boolean(properties, "check.crcs")?.unwrap_or(defaults.checks_crcs),
        end_offsets: None,
    })
}

fn parse_reset(policy: &str) -> Result<StartOffset, Failure> {
    let age_ms = policy.strip_prefix("by_duration:").and_then(duration_millis);
    match (policy, age_ms.map(u64::try_from)) {
        ("earliest", _) => Ok(StartOffset::Earliest),
        ("latest" | "none", _) => Ok(StartOffset::Latest),
        (_, Some(Ok(ms))) => Ok(StartOffset::Age(Duration::from_millis(ms))),
        _ => Err(properties::invalid_value(
            "auto.offset.reset",
            policy,
            "Use earliest, latest, none, or a duration such as by_duration:PT1H",
        )),
    }
}

/// Returns the group configuration, or `None` if the properties do not set `group.id`.
pub(crate) fn group_config(properties: &Properties, consumer: ConsumerConfig) -> Result<Option<GroupConfig>, Failure> {
    let Some(group) = properties.get("group.id") else {
        return Ok(None);
    };
    let protocol = match properties.get("group.protocol").unwrap_or("classic") {
        name if name.eq_ignore_ascii_case("classic") => GroupProtocol::Classic,
        name if name.eq_ignore_ascii_case("consumer") => GroupProtocol::Consumer,
        other => {
            bail!("Invalid value {other} for configuration group.protocol: String must be one of: CLASSIC, CONSUMER");
        }
    };
    let duration =
        |key: &str, default_ms: u64| properties::duration(properties, key, Duration::from_millis(default_ms));
    let commits = properties::boolean(properties, "enable.auto.commit")?.unwrap_or(true);
    let strategy = properties
        .get("partition.assignment.strategy")
        .filter(|classes| !classes.trim().is_empty());
    let Some(assignor) = strategy.map_or(Some(Assignor::default()), parse_assignor) else {
        bail!(
            "partition.assignment.strategy must include one of Kafka's own assignors, because this tool cannot load Java classes."
        );
    };
    let commit_interval = duration("auto.commit.interval.ms", 5_000)?;
    Ok(Some(GroupConfig {
        group: group.to_owned(),
        protocol,
        assignor,
        server_assignor: properties.get("group.remote.assignor").map(str::to_owned),
        instance_id: properties.get("group.instance.id").map(str::to_owned),
        session_timeout: duration("session.timeout.ms", 45_000)?,
        rebalance_timeout: duration("max.poll.interval.ms", 300_000)?,
        heartbeat_interval: duration("heartbeat.interval.ms", 3_000)?,
        auto_commit: commits.then_some(commit_interval),
        commit_metadata: String::new(),
        consumer,
    }))
}

/// Returns the assignor for a list of Java class names, or `None` if the list names none of Kafka's own assignors. A member
/// offers only one assignor, so it prefers the range assignor, which other clients offer by default.
pub(crate) fn parse_assignor(classes: &str) -> Option<Assignor> {
    let known = classes.split(',').filter_map(|class| {
        Some(match class.trim().strip_prefix("org.apache.kafka.clients.consumer.")? {
            "RangeAssignor" => Assignor::Range,
            "RoundRobinAssignor" => Assignor::RoundRobin,
            "StickyAssignor" => Assignor::Sticky,
            "CooperativeStickyAssignor" => Assignor::CooperativeSticky,
            _ => return None,
        })
    });
    known.min_by_key(|assignor| *assignor != Assignor::Range)
}

/// Creates a group member that reports its rebalances.
pub(crate) fn observed_member(client: &Client, properties: &Properties) -> Result<GroupConsumer, Failure> {
    let config = group_config(properties, from_properties(properties)?)?;
    let config = config.ok_or_else(|| Failure::message("The group.id must be set."))?;
    let mut consumer = GroupConsumer::new(client, config);
    consumer.observe_rebalances();
    Ok(consumer)
}

/// Requests a topic's metadata, which creates the topic if both the broker and `allow.auto.create.topics` allow it, as a
/// Java consumer's subscription does. Fails if the topic name is invalid or access to the topic is denied.
pub(crate) async fn request_topic(client: &Client, topic: &str, properties: &Properties) -> Result<(), ClientError> {
    let request = requests::metadata(
        Some([topic]),
        properties::flag(properties, "allow.auto.create.topics", true),
    );
    let response = client.send_metadata_request(&request).await?;
    let mut fatal = response
        .topics
        .iter()
        .filter(|topic| !ErrorCode(topic.error_code).is_retriable());
    fatal.try_for_each(|topic| ClientError::check(topic.error_code, None))
}

pub(crate) async fn topic_names(client: &Client) -> Result<Vec<String>, ClientError> {
    let topics = client.metadata(None).await?.topics;
    Ok(topics.into_iter().filter_map(|topic| topic.name).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_range_assignor_is_preferred_and_unknown_classes_are_skipped() {
        for (classes, expected) in [
            ("*.StickyAssignor", Some(Assignor::Sticky)),
            (
                "a.Custom, *.RoundRobinAssignor, *.StickyAssignor",
                Some(Assignor::RoundRobin),
            ),
            ("*.CooperativeStickyAssignor,*.RangeAssignor", Some(Assignor::Range)),
            ("a.RangeAssignor", None),
        ] {
            assert_eq!(
                parse_assignor(&classes.replace('*', "org.apache.kafka.clients.consumer")),
                expected,
                "{classes}"
            );
        }
    }
}
