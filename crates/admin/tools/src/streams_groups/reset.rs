//! `--reset-offsets`: computes new offsets for input topics. With `--execute`, it commits the offsets and deletes the
//! requested internal topics, whose content was derived from the input read so far.

use std::collections::BTreeSet;

use klamm_client::Admin;
use klamm_types::{ErrorCode, TopicPartition};

use super::delete::{fetch_internal_topics, input_offsets};
use crate::failure::{Failure, Outcome, failure};
use crate::group_command::{format_row, print_error};
use crate::group_listing::GroupKind;
use crate::java;
use crate::offset_reset::{self, ResetPlan, execution_failure, in_java_order};
use crate::options::Options;
use crate::streams_topics::{consumed_topics, source_topics, subtopologies};
use crate::terminal::Terminal;

pub(super) async fn reset(admin: &Admin, options: &Options, terminal: &mut Terminal<'_>) -> Outcome {
    let mut plans = Vec::new();
    for group in GroupKind::Streams.requested_groups(admin, options).await? {
        let state = match admin.describe_streams_group(&group, false).await {
            Ok(described) => described.group_state,
            Err(error) if error.code() == Some(ErrorCode::GROUP_ID_NOT_FOUND) => String::new(),
            Err(error) => return Err(execution_failure(&error)),
        };
        let plan = match state.as_str() {
            "" => reset_group(admin, options, &group, terminal).await?,
            "Empty" | "Dead" => {
                let topics = topics_to_delete(admin, options, &group, terminal).await?;
                let plan = reset_group(admin, options, &group, terminal).await?;
                // Delete no internal topic if the reset was rejected, because an application that loses its state but keeps
                // its offsets never rebuilds that state.
                let is_rejected = plan.is_empty() && !options.has("all-input-topics");
                if !is_rejected {
                    delete_internal_topics(admin, &group, &topics, terminal).await?;
                }
                plan
            }
            _ => {
                let message = format!(
                    "Assignments can only be reset if the group '{group}' is inactive, but the current state is {state}."
                );
                print_error(terminal, &message)?;
                ResetPlan::new()
            }
        };
        plans.push((group, plan));
    }
    java::sort_in_hash_order(&mut plans, 16, |(group, _)| java::hash_text(group));
    if options.has("export") {
        offset_reset::export(options, &plans, terminal)
    } else {
        print(&plans, terminal)
    }
}

async fn reset_group(
    admin: &Admin,
    options: &Options,
    group: &str,
    terminal: &mut Terminal<'_>,
) -> Result<ResetPlan, Failure> {
    let partitions = requested_partitions(admin, options, group, terminal).await?;
    let current = async || {
        // Include the offsets of repartition topics.
        let described = admin.describe_streams_group(group, false).await?;
        let topics: BTreeSet<&str> = subtopologies(&described).flat_map(consumed_topics).collect();
        let committed = admin.committed_offsets(group).await?.into_iter();
        let committed = committed.filter(|(tp, _)| topics.contains(tp.topic.as_str()));
        Ok(committed.map(|(tp, committed)| (tp, committed.offset)).collect())
    };
    let plan = offset_reset::build_plan(admin, options, group, partitions, current, terminal).await?;
    if options.has("execute") && !plan.is_empty() {
        let altered = admin.alter_offsets(group, &plan).await;
        altered.map_err(|error| Failure::message(java::error_message(&error)))?;
    }
    Ok(plan)
}

/// Returns the partitions that the command line selects. Each partition must belong to a source topic of the group or have
/// a committed offset. Otherwise the whole reset is rejected.
async fn requested_partitions(
    admin: &Admin,
    options: &Options,
    group: &str,
    terminal: &mut Terminal<'_>,
) -> Result<BTreeSet<TopicPartition>, Failure> {
    if options.has("all-input-topics") {
        return Ok(input_offsets(admin, group).await?.into_keys().collect());
    }
    if !options.has("input-topic") {
        return if options.has("from-file") {
            Ok(BTreeSet::new())
        } else {
            Err(Failure::usage(
                "One of the reset scopes should be defined: --all-input-topics, --input-topic.",
            ))
        };
    }
    let mut partitions = BTreeSet::new();
    for topic in options.values("input-topic") {
        partitions.extend(offset_reset::named_partitions(admin, topic).await?);
    }
    offset_reset::check_partitions_exist(admin, &partitions).await?;
    let committed = admin
        .committed_offsets(group)
        .await
        .map_err(|error| execution_failure(&error))?;
    // Also accept the group's source topics, because a partition that never had a record has no committed offset.
    let described = admin.describe_streams_group(group, false).await.ok();
    let sources = described.as_ref().map(source_topics);
    let sources = sources.unwrap_or_default();
    if partitions
        .iter()
        .all(|tp| committed.contains_key(tp) || sources.contains(tp.topic.as_str()))
    {
        return Ok(partitions);
    }
    let message = format!("One or more topics are not part of the group '{group}'.");
    print_error(terminal, &message)?;
    Ok(BTreeSet::new())
}

/// Returns the internal topics to delete. Fails if a named topic is not an internal topic of the group, whereas Kafka's
/// tool deletes any named topic, even a topic of another application.
async fn topics_to_delete(
    admin: &Admin,
    options: &Options,
    group: &str,
    terminal: &mut Terminal<'_>,
) -> Result<Vec<String>, Failure> {
    if options.has("delete-all-internal-topics") {
        return fetch_internal_topics(admin, group, terminal).await;
    }
    let named: Vec<String> = options.values("delete-internal-topic").map(str::to_owned).collect();
    if named.is_empty() {
        return Ok(named);
    }
    let internal = fetch_internal_topics(admin, group, terminal).await?;
    match named.iter().find(|topic| !internal.contains(topic)) {
        None => Ok(named),
        Some(topic) => Err(failure!(
            "'{topic}' is not an internal topic of group '{group}', whose internal topics are [{}]. The group was not changed.",
            internal.join(", ")
        )),
    }
}

async fn delete_internal_topics(admin: &Admin, group: &str, topics: &[String], terminal: &mut Terminal<'_>) -> Outcome {
    if topics.is_empty() {
        return Ok(());
    }
    let mut first_error = None;
    for (topic, outcome) in admin.delete_topics(topics).await? {
        match outcome {
            // Print to standard error, because standard output may be redirected to a CSV file.
            Ok(()) => terminal.error_line(format!("Deleted internal topic {topic}."))?,
            Err(error) => first_error = first_error.or(Some(error)),
        }
    }
    let Some(error) = first_error else {
        return Ok(());
    };
    let reason = match error.code() {
        Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION) => "because the topics do not exist.".to_owned(),
        _ => format!("due to {}", java::format_exception(&error)),
    };
    let message = format!("Deleting internal topics for group '{group}' failed {reason}");
    Ok(print_error(terminal, &message)?)
}

fn print(plans: &[(String, ResetPlan)], terminal: &mut Terminal<'_>) -> Outcome {
    let mut print = |[group, topic, partition, offset]: [&str; 4]| {
        let cells = [(group, 30), (topic, 30), (partition, 10), (offset, 15)];
        write!(terminal.out, "\n{}", format_row(&cells))
    };
    if !plans.is_empty() {
        print(["GROUP", "TOPIC", "PARTITION", "NEW-OFFSET"])?;
    }
    for (group, plan) in plans {
        for (tp, offset) in in_java_order(plan) {
            print([group, tp.topic.as_str(), &tp.partition.to_string(), &offset.to_string()])?;
        }
    }
    Ok(terminal.line("")?)
}
