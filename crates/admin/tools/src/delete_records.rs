//! `kafka-delete-records`: advances the log start offsets of partitions, as specified in a JSON file.

use std::collections::BTreeMap;

use klamm_client::{Admin, ClientError, LeaderCache, Target};
use klamm_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use klamm_types::TopicPartition;

use crate::admin;
use crate::failure::{Failure, Outcome, bail};
use crate::options::{Opt, Options, text};
use crate::terminal::Terminal;
use crate::{java, json_file};

pub(crate) const OPTIONS: &[Opt] = &[
    text(
        "bootstrap-server",
        "server(s) to use for bootstrapping",
        "REQUIRED: The brokers to connect to.",
    ),
    text(
        "offset-json-file",
        "Offset json file path",
        "REQUIRED: A JSON file with the offset before which to delete records in each partition: {\"partitions\": \
         [{\"topic\": \"foo\", \"partition\": 1, \"offset\": 1}], \"version\":1}",
    ),
    text(
        "command-config",
        "command config property file path",
        "A properties file for the admin client.",
    ),
];

type Outcomes = Vec<(TopicPartition, Result<i64, ClientError>)>;

pub(crate) async fn run(args: &[String], terminal: &mut Terminal<'_>) -> Outcome {
    let options = Options::parse(OPTIONS, args)?;
    options.handle_help_and_version(
        "This tool helps to delete records of the given partitions down to the specified offset.",
        terminal,
    )?;
    options.require(&["bootstrap-server", "offset-json-file"])?;
    let admin = admin::from_options(&options, terminal)?;
    let path = options.value("offset-json-file")?.unwrap_or_default();
    let offsets = parse(&json_file::read(path, terminal)?)?;
    terminal.line("Executing records delete operation")?;
    let mut outcomes = delete(&admin, &offsets).await?;
    terminal.line("Records delete operation completed:")?;
    let count = outcomes.len();
    java::sort_in_hash_order(&mut outcomes, count, |(tp, _)| java::hash_partition(tp));
    for (tp, outcome) in outcomes {
        match outcome {
            Ok(low_watermark) => terminal.line(format!("partition: {tp}\tlow_watermark: {low_watermark}"))?,
            Err(error) => terminal.line(format!("partition: {tp}\terror: {}", java::format_exception(&error)))?,
        }
    }
    Ok(())
}

fn parse(bytes: &[u8]) -> Result<BTreeMap<TopicPartition, i64>, Failure> {
    let file = json_file::parse(bytes)?;
    let file = json_file::object(&file)?;
    json_file::check_version(file)?;
    let partitions = file.get("partitions");
    let partitions = partitions.ok_or_else(|| Failure::message("Missing partitions field"))?;
    let mut offsets = BTreeMap::new();
    let mut repeated = Vec::new();
    for entry in json_file::array(partitions)? {
        let entry = json_file::object(entry)?;
        let partition = json_file::partition(entry)?;
        let offset = json_file::long(json_file::field(entry, "offset")?)?;
        if offsets.insert(partition.clone(), offset).is_some() {
            repeated.push(partition.to_string());
        }
    }
    if !repeated.is_empty() {
        bail!(
            "Offset json file contains duplicate topic partitions: {}",
            repeated.join(",")
        );
    }
    Ok(offsets)
}

/// Sends DeleteRecords to each partition's leader, and retries on retriable errors.
async fn delete(admin: &Admin, offsets: &BTreeMap<TopicPartition, i64>) -> Result<Outcomes, Failure> {
    let mut outcomes: BTreeMap<TopicPartition, Result<i64, ClientError>> = BTreeMap::new();
    let mut retry = admin.client.retry();
    loop {
        let is_pending = |tp: &&TopicPartition| {
            outcomes
                .get(*tp)
                .is_none_or(|o| o.as_ref().is_err_and(ClientError::is_retriable))
        };
        let pending: Vec<TopicPartition> = offsets.keys().filter(is_pending).cloned().collect();
        if pending.is_empty() {
            break;
        }
        let error = match delete_once(admin, &pending, offsets, &mut outcomes).await {
            Err(error) => error,
            Ok(()) => match pending
                .iter()
                .filter_map(|tp| outcomes.get(tp)?.as_ref().err())
                .find(|e| e.is_retriable())
            {
                Some(error) => error.clone(),
                None => continue,
            },
        };
        match retry.backoff_after(error).await {
            Ok(()) => {}
            Err(_) if pending.iter().all(|tp| outcomes.contains_key(tp)) => break,
            Err(error) => return Err(error.into()),
        }
    }
    Ok(outcomes.into_iter().collect())
}

async fn delete_once(
    admin: &Admin,
    pending: &[TopicPartition],
    offsets: &BTreeMap<TopicPartition, i64>,
    outcomes: &mut BTreeMap<TopicPartition, Result<i64, ClientError>>,
) -> Result<(), ClientError> {
    let mut names: Vec<String> = pending.iter().map(|tp| tp.topic.to_string()).collect();
    names.dedup();
    let mut leaders = LeaderCache::default();
    leaders.update(&admin.client.metadata(Some(&names)).await?);
    let mut by_node: BTreeMap<i32, BTreeMap<String, Vec<DeleteRecordsPartition>>> = BTreeMap::new();
    for tp in pending {
        let Some(leader) = leaders.leader(&tp.topic, tp.partition.0) else {
            let code = leaders.missing_leader_error(&tp.topic);
            outcomes.insert(tp.clone(), Err(ClientError::Code { code, message: None }));
            continue;
        };
        by_node
            .entry(leader.node)
            .or_default()
            .entry(tp.topic.to_string())
            .or_default()
            .push(DeleteRecordsPartition {
                partition_index: tp.partition.0,
                offset: offsets.get(tp).copied().unwrap_or(-1),
                ..DeleteRecordsPartition::default()
            });
    }
    for (node, topics) in by_node {
        let topics = topics.into_iter().map(|(name, partitions)| DeleteRecordsTopic {
            name,
            partitions,
            ..DeleteRecordsTopic::default()
        });
        let request = DeleteRecordsRequest {
            topics: topics.collect(),
            timeout_ms: 30_000,
            ..DeleteRecordsRequest::default()
        };
        for topic in admin.client.send_once(Target::Node(node), &request).await?.topics {
            for partition in topic.partitions {
                let outcome = ClientError::check(partition.error_code, None).map(|()| partition.low_watermark);
                outcomes.insert(TopicPartition::new(&topic.name, partition.partition_index), outcome);
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_parsed() {
        let check = |text: &str, expected: Result<i64, &str>| {
            let parsed = parse(text.as_bytes()).map(|offsets| offsets[&TopicPartition::new("a", 1)]);
            assert_eq!(
                parsed.map_err(|f| f.to_string()),
                expected.map_err(str::to_owned),
                "{text}"
            );
        };
        check(
            r#"{"partitions":[{"topic":"a","partition":1,"offset":7}],"version":1}"#,
            Ok(7),
        );
        check(r#"{"partitions":[{"topic":"a","partition":1,"offset":-1}]}"#, Ok(-1));
        check(
            "{",
            Err("The input string is not a valid JSON: EOF while parsing an object at line 1 column 1"),
        );
        check(r#"{"version":2}"#, Err("Not supported version field value 2"));
        check(r#"{"version":1}"#, Err("Missing partitions field"));
        check(
            r#"{"partitions":[{"topic":"a","partition":1,"offset":7},{"topic":"a","partition":1,"offset":8}]}"#,
            Err("Offset json file contains duplicate topic partitions: a-1"),
        );
    }
}
