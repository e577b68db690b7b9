//! Builds consumers and their configuration from Kafka's properties.

use std::time::Duration;

use klamm_client::{
    Assignor, Client, ClientError, ConsumerConfig, GroupConfig, GroupConsumer, GroupProtocol, IsolationLevel,
    StartOffset, requests,
};
use klamm_config::Properties;
use klamm_types::ErrorCode;

use crate::failure::{Failure, bail};
use crate::properties;

/// Returns the fetch settings. Unsupported keys are ignored.
pub(crate) fn from_properties(properties: &Properties) -> Result<ConsumerConfig, Failure> {
    let isolation = match properties.get("isolation.level") {
        None | Some("read_uncommitted") => IsolationLevel::ReadUncommitted,
        Some("read_committed") => IsolationLevel::ReadCommitted,
        Some(other) => {
            bail!(
                "Invalid value {other} for configuration isolation.level: String must be one of: read_committed, \
                 read_uncommitted"
            );
        }
    };
    let policy = properties.get("auto.offset.reset").map(str::trim);
    let mut config = ConsumerConfig {
        isolation,
        reset: if policy == Some("earliest") {
            StartOffset::Earliest
        } else {
            StartOffset::Latest
        },
        forbids_reset: policy == Some("none"),
        ..ConsumerConfig::default()
    };
    let number = |key: &str| properties.get(key).and_then(|text| text.trim().parse::<i32>().ok());
    config.bytes_min = number("fetch.min.bytes").unwrap_or(config.bytes_min);
    config.bytes_max = number("fetch.max.bytes").unwrap_or(config.bytes_max);
    config.partition_bytes_max = number("max.partition.fetch.bytes").unwrap_or(config.partition_bytes_max);
    if let Some(ms) = number("fetch.max.wait.ms") {
        config.wait = Duration::from_millis(u64::try_from(ms).unwrap_or(0));
    }
    Ok(config)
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
    let commits = properties
        .get("enable.auto.commit")
        .is_none_or(|text| text.trim() == "true");
    let commit_interval = duration("auto.commit.interval.ms", 5_000)?;
    Ok(Some(GroupConfig {
        group: group.to_owned(),
        protocol,
        assignor: properties
            .get("partition.assignment.strategy")
            .and_then(parse_assignor)
            .unwrap_or_default(),
        server_assignor: properties.get("group.remote.assignor").map(str::to_owned),
        instance_id: properties.get("group.instance.id").map(str::to_owned),
        session_timeout: duration("session.timeout.ms", 45_000)?,
        rebalance_timeout: duration("max.poll.interval.ms", 300_000)?,
        heartbeat_interval: duration("heartbeat.interval.ms", 3_000)?,
        auto_commit: commits.then_some(commit_interval),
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
    let allowed = properties.get("allow.auto.create.topics");
    let request = requests::metadata(Some([topic]), allowed.is_none_or(|text| text.trim() != "false"));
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
