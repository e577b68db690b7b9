//! `--generate`: proposes a new assignment of topics' partitions to the given brokers.

use std::collections::{BTreeMap, BTreeSet};

use klamm_client::Admin;
use klamm_controller::{Random, UsableBroker};
use klamm_protocol::messages::describe_cluster_response::DescribeClusterBroker;
use klamm_types::{NodeId, TopicName, TopicPartition};

use super::assignment::{Assignment, format_assignment};
use super::moves;
use crate::failure::{Failure, Outcome, bail, failure};
use crate::json_file;
use crate::lists::duplicates;
use crate::options::Options;
use crate::terminal::Terminal;

pub(super) async fn generate(admin: &Admin, file: &[u8], options: &Options, terminal: &mut Terminal<'_>) -> Outcome {
    let requested = parse_brokers(options.value("broker-list")?.unwrap_or_default())?;
    let topics = parse_topics(file)?;
    let current = moves::topics_assignment(admin, topics.iter().map(String::as_str).collect()).await?;
    let cluster = admin.describe_cluster(false).await?.brokers;
    let directories = moves::current_directories(admin, &current, &cluster).await?;
    let usable = usable_brokers(&cluster, &requested, !options.has("disable-rack-aware"))?;
    let proposed = place(&current, &usable, terminal.io.random.next_u64())?;
    terminal.line(format!(
        "Current partition replica assignment\n{}\n",
        format_assignment(&current, &directories)
    ))?;
    terminal.line(format!(
        "Proposed partition reassignment configuration\n{}",
        format_assignment(&proposed, &BTreeMap::new())
    ))?;
    Ok(())
}

fn parse_brokers(list: &str) -> Result<BTreeSet<i32>, Failure> {
    let parse = |id: &str| id.parse().map_err(|_| failure!("For input string: \"{id}\""));
    let ids = list.split(',').map(parse).collect::<Result<Vec<i32>, _>>()?;
    let repeated = duplicates(&ids);
    if !repeated.is_empty() {
        let repeated: Vec<_> = repeated.into_iter().collect();
        bail!("Broker list contains duplicate entries: {repeated:?}");
    }
    Ok(ids.into_iter().collect())
}

fn parse_topics(file: &[u8]) -> Result<Vec<String>, Failure> {
    let file = json_file::parse(file)?;
    let file = json_file::object(&file)?;
    json_file::check_version(file)?;
    let entries = file
        .get("topics")
        .map(json_file::array)
        .transpose()?
        .unwrap_or_default();
    let topic = |entry| json_file::text(json_file::field(json_file::object(entry)?, "topic")?);
    let topics = entries.iter().map(topic).collect::<Result<Vec<_>, _>>()?;
    let repeated: Vec<&str> = duplicates(topics.iter().map(String::as_str)).into_iter().collect();
    if !repeated.is_empty() {
        bail!(
            "List of topics to reassign contains duplicate entries: [{}]",
            repeated.join(", ")
        );
    }
    Ok(topics)
}

/// Returns the requested brokers that exist. If rack awareness is enabled, fails when some of the brokers have a rack and
/// others do not.
fn usable_brokers(
    cluster: &[DescribeClusterBroker],
    requested: &BTreeSet<i32>,
    is_rack_aware: bool,
) -> Result<Vec<UsableBroker>, Failure> {
    let usable = cluster.iter().filter(|broker| requested.contains(&broker.broker_id));
    let usable: Vec<UsableBroker> = usable
        .map(|broker| UsableBroker {
            id: NodeId(broker.broker_id),
            rack: broker.rack.clone().filter(|_| is_rack_aware),
            is_fenced: false,
        })
        .collect();
    let without_rack = usable.iter().filter(|broker| broker.rack.is_none()).count();
    if is_rack_aware && without_rack != 0 && without_rack != usable.len() {
        bail!(
            "Not all brokers have rack information. Add --disable-rack-aware in command line to make replica assignment \
             without rack information."
        );
    }
    Ok(usable)
}

/// Reassigns each topic's partitions as the controller would for a new topic, keeping the replication factor.
fn place(current: &Assignment, brokers: &[UsableBroker], seed: u64) -> Result<Assignment, Failure> {
    let mut random = Random::new(seed);
    let mut topics: BTreeMap<&TopicName, (usize, usize)> = BTreeMap::new();
    for (partition, replicas) in current {
        let (count, _) = topics.entry(&partition.topic).or_insert((0, replicas.len()));
        *count += 1;
    }
    let mut proposed = Assignment::new();
    for (topic, (count, factor)) in topics {
        let factor = i16::try_from(factor).unwrap_or(i16::MAX);
        let placed = klamm_controller::place(&mut random, brokers, count, factor).map_err(Failure::Message)?;
        for (partition, replicas) in (0..).zip(placed) {
            let replicas = replicas.iter().map(|broker| broker.0).collect();
            proposed.insert(TopicPartition::new(topic, partition), replicas);
        }
    }
    Ok(proposed)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster(racks: &[Option<&str>]) -> Vec<DescribeClusterBroker> {
        let broker = |(broker_id, rack): (i32, &Option<&str>)| DescribeClusterBroker {
            broker_id,
            rack: rack.map(str::to_owned),
            ..Default::default()
        };
        (1..).zip(racks).map(broker).collect()
    }

    #[test]
    fn partitions_are_assigned_to_the_requested_brokers() {
        let current = Assignment::from([
            (TopicPartition::new("r1", 0), vec![1]),
            (TopicPartition::new("r2", 0), vec![1, 2]),
            (TopicPartition::new("r2", 1), vec![2, 1]),
        ]);
        let cluster = cluster(&[Some("a"), Some("a"), Some("b"), Some("b")]);
        let brokers = usable_brokers(&cluster, &BTreeSet::from([2, 3, 4, 9]), true).unwrap();
        for seed in 0..20 {
            let proposed = place(&current, &brokers, seed).unwrap();
            assert!(proposed.keys().eq(current.keys()));
            for (partition, replicas) in &proposed {
                assert_eq!(replicas.len(), current[partition].len());
                assert!(replicas.iter().all(|id| [2, 3, 4].contains(id)), "{proposed:?}");
                // Every pair of replicas includes the only broker in rack a.
                assert!(replicas.len() == 1 || replicas.contains(&2), "{proposed:?}");
            }
        }
        let too_few = place(&current, &brokers[..1], 0).map_err(|failure| failure.to_string());
        let expected = "The target replication factor of 2 cannot be reached because only 1 broker(s) are registered or \
                        some brokers have all their log directories cordoned.";
        assert_eq!(too_few, Err(expected.to_owned()));
    }

    /// Tests that invalid arguments are rejected with the same messages as in Kafka 4.3.1.
    #[test]
    fn invalid_arguments_are_rejected() {
        let check = |outcome: Outcome, expected: &str| {
            assert_eq!(outcome.map_err(|failure| failure.to_string()), Err(expected.to_owned()));
        };
        check(parse_brokers("1,x").map(|_| ()), "For input string: \"x\"");
        check(
            parse_brokers("1,1").map(|_| ()),
            "Broker list contains duplicate entries: [1]",
        );
        let topics = |file: &str| parse_topics(file.as_bytes()).map(|_| ());
        check(
            topics("{"),
            "The input string is not a valid JSON: EOF while parsing an object at line 1 column 1",
        );
        check(
            topics(r#"{"topics":[{"topic":"r1"},{"topic":"r1"}]}"#),
            "List of topics to reassign contains duplicate entries: [r1]",
        );
        let mixed = usable_brokers(&cluster(&[Some("a"), None]), &BTreeSet::from([1, 2]), true);
        let expected = "Not all brokers have rack information. Add --disable-rack-aware in command line to make replica \
                        assignment without rack information.";
        check(mixed.map(|_| ()), expected);
        assert!(usable_brokers(&cluster(&[Some("a"), None]), &BTreeSet::from([1, 2]), false).is_ok());
    }
}
