//! Implements `--delete-offsets` for the tools that manage groups with committed offsets.

use std::collections::BTreeMap;

use klamm_client::{Admin, ClientError};
use klamm_types::{ErrorCode, TopicPartition};

use crate::failure::{Failure, Outcome};
use crate::group_command::{MISSING, print_error};
use crate::group_table::GroupTable;
use crate::java;
use crate::offset_reset;
use crate::terminal::Terminal;

/// Deletes a group's committed offsets for `partitions` and for all partitions that `topics` names.
pub(crate) async fn delete(
    admin: &Admin,
    group: &str,
    topics: impl Iterator<Item = &str>,
    mut partitions: Vec<TopicPartition>,
    terminal: &mut Terminal<'_>,
) -> Outcome {
    // The error, if any, for each partition. A nonexistent topic is listed with partition -1.
    let mut outcomes: BTreeMap<TopicPartition, Option<ClientError>> = BTreeMap::new();
    for topic in topics {
        if topic.contains(':') {
            partitions.extend(offset_reset::parse_partitions(topic)?);
            continue;
        }
        match offset_reset::partitions_of(admin, topic).await {
            Ok(found) => partitions.extend(found),
            Err(error) => drop(outcomes.insert(TopicPartition::new(topic, -1), Some(error))),
        }
    }
    let mut first_error = ErrorCode::NONE;
    match admin.delete_offsets(group, &partitions).await {
        Ok(codes) => {
            for tp in partitions {
                let code = codes.get(&tp).copied().unwrap_or(ErrorCode::NONE);
                if first_error.is_none() {
                    first_error = code;
                }
                let error = (!code.is_none()).then_some(ClientError::Code { code, message: None });
                outcomes.insert(tp, error);
            }
        }
        Err(ClientError::Code { code, message }) => {
            first_error = code;
            for tp in partitions {
                let message = message.clone();
                outcomes.insert(tp, Some(ClientError::Code { code, message }));
            }
        }
        Err(error) => return Err(Failure::Client(error)),
    }
    report(group, first_error, &outcomes, terminal)
}

fn report(
    group: &str,
    first_error: ErrorCode,
    outcomes: &BTreeMap<TopicPartition, Option<ClientError>>,
    terminal: &mut Terminal<'_>,
) -> Outcome {
    match first_error {
        ErrorCode::NONE => terminal.line(format!("Request succeeded for deleting offsets from group {group}."))?,
        ErrorCode::INVALID_GROUP_ID
        | ErrorCode::GROUP_ID_NOT_FOUND
        | ErrorCode::GROUP_AUTHORIZATION_FAILED
        | ErrorCode::NON_EMPTY_GROUP => {
            let error = ClientError::from_code(first_error);
            print_error(terminal, &java::error_message(&error))?;
        }
        ErrorCode::GROUP_SUBSCRIBED_TO_TOPIC
        | ErrorCode::TOPIC_AUTHORIZATION_FAILED
        | ErrorCode::UNKNOWN_TOPIC_OR_PARTITION => {
            print_error(
                terminal,
                "Encountered some partition-level error, see the follow-up details.",
            )?;
        }
        other => print_error(terminal, &format!("Encountered some unknown error: {other}"))?,
    }
    let mut rows: Vec<_> = outcomes.iter().collect();
    rows.sort_by_key(|(tp, _)| format!("{}{}", tp.topic, tp.partition));
    terminal.line("")?;
    GroupTable::new(rows.as_slice())
        .at_least("TOPIC", 15, |(tp, _)| tp.topic.as_str())
        .fixed("PARTITION", 10, |(tp, _)| match tp.partition.0 {
            partition @ 0.. => partition.to_string(),
            _ => MISSING.to_owned(),
        })
        .fixed("STATUS", 15, |(_, error)| match error {
            Some(error) => format!("Error: {}", java::format_exception(error)),
            None => "Successful".to_owned(),
        })
        .print(terminal)
}
