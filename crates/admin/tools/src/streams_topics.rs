//! The source topics and internal topics of a Kafka Streams application.

use std::collections::BTreeSet;

use klamm_protocol::messages::streams_group_describe_response::{DescribedGroup, Subtopology};

pub(crate) fn subtopologies(described: &DescribedGroup) -> impl Iterator<Item = &Subtopology> {
    let topology = described.topology.as_ref();
    topology
        .and_then(|topology| topology.subtopologies.as_ref())
        .into_iter()
        .flatten()
}

/// Returns the topics that an application reads but did not create.
pub(crate) fn source_topics(described: &DescribedGroup) -> BTreeSet<&str> {
    let topics = subtopologies(described).flat_map(|subtopology| &subtopology.source_topics);
    topics.map(String::as_str).collect()
}

/// Returns whether a topic has the name of one of the application's Kafka Streams internal topics.
pub(crate) fn is_internal_topic(topic: &str, application: &str) -> bool {
    let suffixes = [
        "-changelog",
        "-repartition",
        "-subscription-registration-topic",
        "-subscription-response-topic",
    ];
    let Some(rest) = topic.strip_prefix(application).and_then(|rest| rest.strip_prefix('-')) else {
        return false;
    };
    suffixes.iter().any(|suffix| topic.ends_with(suffix)) || is_foreign_key_join_topic(rest)
}

/// Matches `…-KTABLE-FK-JOIN-SUBSCRIPTION-REGISTRATION-7-topic`, or the same with `RESPONSE`.
fn is_foreign_key_join_topic(name: &str) -> bool {
    let Some((name, number)) = name.strip_suffix("-topic").and_then(|name| name.rsplit_once('-')) else {
        return false;
    };
    let suffixes = ["REGISTRATION", "RESPONSE"].map(|suffix| format!("KTABLE-FK-JOIN-SUBSCRIPTION-{suffix}"));
    let is_number = !number.is_empty() && number.bytes().all(|b| b.is_ascii_digit());
    is_number && suffixes.iter().any(|suffix| name.ends_with(suffix.as_str()))
}

/// Returns the source and repartition topics that a subtopology reads.
pub(crate) fn consumed_topics(subtopology: &Subtopology) -> impl Iterator<Item = &str> {
    let repartition = subtopology.repartition_source_topics.iter().map(|topic| &topic.name);
    subtopology.source_topics.iter().chain(repartition).map(String::as_str)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn internal_topics_are_recognized_by_name() {
        for (topic, expected) in [
            ("app-store-changelog", true),
            ("app-KSTREAM-AGGREGATE-STATE-STORE-0000000002-repartition", true),
            ("app-x-KTABLE-FK-JOIN-SUBSCRIPTION-REGISTRATION-0000000003-topic", true),
            ("app-x-KTABLE-FK-JOIN-SUBSCRIPTION-RESPONSE-11-topic", true),
            ("app-x-KTABLE-FK-JOIN-SUBSCRIPTION-RESPONSE-a-topic", false),
            ("app-orders", false),
            ("application-store-changelog", false),
            ("other-store-changelog", false),
        ] {
            assert_eq!(is_internal_topic(topic, "app"), expected, "{topic}");
        }
    }
}
