//! Offset reset logic shared by all group types: selecting partitions, computing their new offsets, and printing the plan.

use std::collections::{BTreeMap, BTreeSet};

use klamm_client::{Admin, ClientError, EARLIEST_TIMESTAMP, IsolationLevel, LATEST_TIMESTAMP};
use klamm_types::{ErrorCode, TopicPartition};

use crate::admin::PARTITIONS_PER_PAGE;
use crate::date_time;
use crate::failure::{Failure, Outcome, bail, bail_usage, failure};
use crate::java;
use crate::options::Options;
use crate::reset_file;
use crate::suggestion;
use crate::terminal::Terminal;

/// New offsets by partition.
pub(crate) type ResetPlan = BTreeMap<TopicPartition, i64>;

/// The options that select a reset scenario.
pub(crate) const SCENARIOS: [&str; 8] = [
    "to-offset",
    "shift-by",
    "to-datetime",
    "by-duration",
    "to-earliest",
    "to-latest",
    "to-current",
    "from-file",
];

/// Parses `topic:0,1,2`.
pub(crate) fn parse_partitions(text: &str) -> Result<Vec<TopicPartition>, Failure> {
    let parts: Vec<&str> = text.split(':').collect();
    let [topic, partitions] = parts.as_slice() else {
        bail_usage!("Invalid topic arg '{text}', expected topic name and partitions");
    };
    let parse = |partition: &str| {
        let number = partition.parse().map_err(|_| {
            Failure::usage(format!(
                "Invalid partition '{partition}' specified in topic arg '{text}''"
            ))
        });
        number.map(|number| TopicPartition::new(topic, number))
    };
    partitions.split(',').map(parse).collect()
}

/// Returns the partitions that an argument of the form `topic` or `topic:0,1,2` selects.
pub(crate) async fn named_partitions(admin: &Admin, text: &str) -> Result<Vec<TopicPartition>, Failure> {
    if text.contains(':') {
        return parse_partitions(text);
    }
    let found = partitions_of(admin, text).await;
    found.map_err(|error| Failure::message(java::error_message(&error)))
}

/// Returns all partitions of a topic.
pub(crate) async fn partitions_of(admin: &Admin, topic: &str) -> Result<Vec<TopicPartition>, ClientError> {
    let described = admin.describe_topics(&[topic.to_owned()], PARTITIONS_PER_PAGE).await?;
    let partitions = described.iter().flat_map(|topic| {
        let name = topic.name.as_str();
        topic
            .partitions
            .iter()
            .map(move |partition| TopicPartition::new(name, partition.index))
    });
    Ok(partitions.collect())
}

/// Fails if any of the partitions does not exist or has no leader.
pub(crate) async fn check_partitions_exist(admin: &Admin, partitions: &BTreeSet<TopicPartition>) -> Outcome {
    let mut topics: Vec<String> = partitions.iter().map(|tp| tp.topic.to_string()).collect();
    topics.dedup();
    let described = admin.describe_topics(&topics, PARTITIONS_PER_PAGE).await;
    let described = described.map_err(|error| execution_failure(&error))?;
    let has_leader: BTreeMap<(&str, i32), bool> = (described.iter())
        .flat_map(|topic| {
            topic
                .partitions
                .iter()
                .map(|p| ((topic.name.as_str(), p.index), p.leader.is_some()))
        })
        .collect();
    let exists = |tp: &&TopicPartition, with_leader: bool| {
        let found = has_leader.get(&(tp.topic.as_str(), tp.partition.0));
        found.is_some_and(|has_leader| !with_leader || *has_leader)
    };
    for (with_leader, problem) in [(false, "do not exist"), (true, "have no leader")] {
        let missing: Vec<String> = (partitions.iter())
            .filter(|tp| !exists(tp, with_leader))
            .map(ToString::to_string)
            .collect();
        if !missing.is_empty() {
            bail!("The partitions \"{}\" {problem}", missing.join(","));
        }
    }
    Ok(())
}

/// Computes new offsets for the scenario on the command line. `current` fetches the group's offsets if they are needed.
pub(crate) async fn build_plan(
    admin: &Admin,
    options: &Options,
    group: &str,
    partitions: BTreeSet<TopicPartition>,
    current: impl AsyncFnOnce() -> Result<ResetPlan, ClientError>,
    terminal: &mut Terminal<'_>,
) -> Result<ResetPlan, Failure> {
    // Search the given option names, because some tools do not define every scenario's option.
    let is_given = |name: &str| options.given_names().any(|given| given == name);
    if is_given("to-offset") {
        let offset = options.number::<i64>("to-offset")?.unwrap_or(0);
        let requested = partitions.into_iter().map(|tp| (tp, offset)).collect();
        return clamp_to_log(admin, requested, terminal).await;
    }
    if options.has("to-earliest") {
        return list_offsets(admin, &partitions, EARLIEST_TIMESTAMP).await;
    }
    if options.has("to-latest") {
        return list_offsets(admin, &partitions, LATEST_TIMESTAMP).await;
    }
    if is_given("shift-by") {
        let count = options.number::<i64>("shift-by")?.unwrap_or(0);
        let current = current().await.map_err(|error| execution_failure(&error))?;
        let shifted = partitions.into_iter().map(|tp| match current.get(&tp) {
            Some(offset) => Ok((tp, offset.saturating_add(count))),
            None => Err(Failure::usage(format!(
                "Cannot shift offset for partition {tp} since there is no current committed offset"
            ))),
        });
        return clamp_to_log(admin, shifted.collect::<Result<_, _>>()?, terminal).await;
    }
    if let Some(text) = options.value("to-datetime")? {
        let timestamp =
            date_time::parse_date_time(text).ok_or_else(|| Failure::message(date_time::parse_error_message(text)))?;
        return offsets_at_time(admin, partitions, timestamp, terminal).await;
    }
    if is_given("by-duration") {
        let text = options.value("by-duration")?.unwrap_or_default();
        let duration = klamm_config::duration_millis(text)
            .ok_or_else(|| Failure::message("Text cannot be parsed to a Duration"))?;
        let now = terminal.io.clock.wall();
        return offsets_at_time(admin, partitions, now.plus_ms(duration.saturating_neg()).0, terminal).await;
    }
    if let Some(path) = options.value("from-file")? {
        return plan_from_file(admin, options, group, path, terminal).await;
    }
    if options.has("to-current") {
        let current = current().await.map_err(|error| execution_failure(&error))?;
        let uncommitted = partitions.iter().filter(|tp| !current.contains_key(tp));
        let mut plan = list_offsets(admin, &uncommitted.cloned().collect(), LATEST_TIMESTAMP).await?;
        plan.extend(current.into_iter().filter(|(tp, _)| partitions.contains(tp)));
        return Ok(plan);
    }
    let scenarios: Vec<String> = SCENARIOS.iter().map(|scenario| format!("[{scenario}]")).collect();
    Err(Failure::usage(format!(
        "Option '[reset-offsets]' requires one of the following scenarios: [{}]",
        scenarios.join(", ")
    )))
}

/// Returns each partition's ListOffsets result for `timestamp`. The offset is -1 if the partition has no record at or after
/// the timestamp.
pub(crate) async fn list_offsets(
    admin: &Admin,
    partitions: &BTreeSet<TopicPartition>,
    timestamp: i64,
) -> Result<ResetPlan, Failure> {
    let requested = partitions.iter().map(|tp| (tp.clone(), timestamp)).collect();
    look_up_offsets(admin, &requested)
        .await
        .map_err(|error| execution_failure(&error))
}

/// Like [`list_offsets`], with a timestamp for each partition.
pub(crate) async fn look_up_offsets(
    admin: &Admin,
    timestamps: &BTreeMap<TopicPartition, i64>,
) -> Result<ResetPlan, ClientError> {
    let listed = admin
        .client
        .list_offsets(timestamps, IsolationLevel::ReadUncommitted)
        .await?;
    listed
        .into_iter()
        .map(|(tp, found)| Ok((tp, found.map_err(ClientError::from_code)?.offset)))
        .collect()
}

async fn offsets_at_time(
    admin: &Admin,
    partitions: BTreeSet<TopicPartition>,
    timestamp: i64,
    terminal: &mut Terminal<'_>,
) -> Result<ResetPlan, Failure> {
    let mut plan = list_offsets(admin, &partitions, timestamp).await?;
    let (found, empty): (ResetPlan, ResetPlan) = plan.into_iter().partition(|(_, offset)| *offset >= 0);
    for (tp, _) in in_java_order(&empty) {
        terminal.line(format!(
            "\nWarn: Partition {} from topic {} is empty. Falling back to latest known offset.",
            tp.partition, tp.topic
        ))?;
    }
    plan = list_offsets(admin, &empty.into_keys().collect(), LATEST_TIMESTAMP).await?;
    plan.extend(found);
    Ok(plan)
}

/// Clamps offsets to the range of the log.
async fn clamp_to_log(admin: &Admin, requested: ResetPlan, terminal: &mut Terminal<'_>) -> Result<ResetPlan, Failure> {
    let partitions = requested.keys().cloned().collect();
    let earliest = list_offsets(admin, &partitions, EARLIEST_TIMESTAMP).await?;
    let latest = list_offsets(admin, &partitions, LATEST_TIMESTAMP).await?;
    let mut plan = ResetPlan::new();
    for (tp, offset) in requested {
        let start = earliest.get(&tp).copied().unwrap_or(offset);
        let end = latest.get(&tp).copied().unwrap_or(offset);
        let (clamped, side, name) = match offset {
            _ if offset > end => (end, "higher", "latest"),
            _ if offset < start => (start, "lower", "earliest"),
            _ => (offset, "", ""),
        };
        if clamped != offset {
            terminal.error_line(format!(
                "WARN New offset ({offset}) is {side} than {name} offset for topic partition {}-{}. Value will be set \
                 to {clamped} (org.apache.kafka.tools.OffsetsUtils)",
                tp.topic, tp.partition
            ))?;
        }
        plan.insert(tp, clamped);
    }
    Ok(plan)
}

/// Reads a plan from lines of `topic,partition,offset`. Each line starts with an extra group field, unless the command line
/// names exactly one group.
async fn plan_from_file(
    admin: &Admin,
    options: &Options,
    group: &str,
    path: &str,
    terminal: &mut Terminal<'_>,
) -> Result<ResetPlan, Failure> {
    let is_single = options.values("group").count() == 1;
    let mut plan = ResetPlan::new();
    for row in reset_file::read(path, terminal)? {
        if row.group.is_none() && !is_single {
            bail!(
                "The row for {} in {path} names no group. Without exactly one --group, each row must be \
                 GROUP,TOPIC,PARTITION,OFFSET.",
                row.partition
            );
        }
        if row.group.is_none_or(|named| named == group) {
            plan.insert(row.partition, row.offset);
        }
    }
    if plan.is_empty() {
        terminal.line(format!("\nError: No reset plan for group {group} found"))?;
        return Ok(plan);
    }
    check_topics_exist(admin, &plan, path).await?;
    check_partitions_exist(admin, &plan.keys().cloned().collect()).await?;
    clamp_to_log(admin, plan, terminal).await
}

/// Fails with the name of the first topic in the file `path` that does not exist.
async fn check_topics_exist(admin: &Admin, plan: &ResetPlan, path: &str) -> Outcome {
    let mut topics: Vec<String> = plan.keys().map(|tp| tp.topic.to_string()).collect();
    topics.dedup();
    let metadata = admin.client.metadata(Some(&topics)).await?;
    let is_missing = |code| {
        matches!(
            code,
            ErrorCode::UNKNOWN_TOPIC_OR_PARTITION | ErrorCode::INVALID_TOPIC_EXCEPTION
        )
    };
    let Some(missing) = metadata
        .topics
        .into_iter()
        .find(|topic| is_missing(ErrorCode(topic.error_code)))
    else {
        return Ok(());
    };
    let missing = missing.name.unwrap_or_default();
    let existing = admin.list_topics().await?;
    let closest = suggestion::closest(&missing, existing.iter().filter_map(|topic| topic.name.as_deref()));
    let hint = closest
        .map(|name| format!(" Did you mean '{name}'?"))
        .unwrap_or_default();
    Err(failure!("The topic '{missing}' in {path} does not exist.{hint}"))
}

pub(crate) fn print(plans: &[(String, ResetPlan)], terminal: &mut Terminal<'_>) -> Outcome {
    let group_width = plans.iter().map(|(group, _)| group.len()).max().unwrap_or(0).max(15);
    let topics = plans.iter().flat_map(|(_, plan)| plan.keys());
    let topic_width = topics.map(|tp| tp.topic.as_str().len()).max().unwrap_or(0).max(15);
    if !plans.is_empty() {
        write!(
            terminal.out,
            "\n{:<group_width$} {:<topic_width$} {:<10} NEW-OFFSET",
            "GROUP", "TOPIC", "PARTITION"
        )?;
    }
    for (group, plan) in plans {
        for (tp, offset) in in_java_order(plan) {
            let topic = tp.topic.as_str();
            let partition = tp.partition.to_string();
            write!(
                terminal.out,
                "\n{group:<group_width$} {topic:<topic_width$} {partition:<10} {offset}"
            )?;
        }
    }
    terminal.line("")?;
    Ok(())
}

pub(crate) fn export(options: &Options, plans: &[(String, ResetPlan)], terminal: &mut Terminal<'_>) -> Outcome {
    let is_single = options.values("group").count() == 1;
    let mut csv = String::new();
    for (group, plan) in plans {
        for (tp, offset) in in_java_order(plan) {
            if !is_single {
                csv.push_str(&format!("{},", quote_csv_field(group)));
            }
            csv.push_str(&format!(
                "{},{},{offset}\n",
                quote_csv_field(tp.topic.as_str()),
                tp.partition
            ));
        }
    }
    terminal.line(csv)?;
    Ok(())
}

pub(crate) fn in_java_order(plan: &ResetPlan) -> Vec<(&TopicPartition, i64)> {
    let mut rows: Vec<_> = plan.iter().map(|(tp, offset)| (tp, *offset)).collect();
    java::sort_in_hash_order(&mut rows, 16, |(tp, _)| java::hash_partition(tp));
    rows
}

/// Formats a CSV field, quoting it if it is long or contains a potentially special character.
fn quote_csv_field(text: &str) -> String {
    let is_plain = text.len() <= PLAIN_LENGTH_MAX && text.bytes().all(|b| b > b',');
    if is_plain {
        text.to_owned()
    } else {
        format!("\"{}\"", text.replace('"', "\"\""))
    }
}

/// Formats an error as Kafka prints it when it is wrapped in an `ExecutionException`.
pub(crate) fn execution_failure(error: &ClientError) -> Failure {
    failure!(
        "java.util.concurrent.ExecutionException: {}",
        java::format_exception(error)
    )
}

/// The maximum length of an unquoted CSV field. Jackson, which Kafka's tools use, quotes every longer field regardless of
/// its characters.
const PLAIN_LENGTH_MAX: usize = 24;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partitions_are_parsed() {
        let parsed = parse_partitions("t:0,2").unwrap();
        assert_eq!(parsed, [TopicPartition::new("t", 0), TopicPartition::new("t", 2)]);
        for (text, problem) in [
            ("t:0:1", "Invalid topic arg 't:0:1', expected topic name and partitions"),
            ("t:x", "Invalid partition 'x' specified in topic arg 't:x''"),
        ] {
            assert_eq!(parse_partitions(text).unwrap_err().to_string(), problem);
        }
    }

    #[test]
    fn csv_fields_are_quoted_as_by_jackson() {
        for (text, expected) in [
            ("events-1", "events-1"),
            ("a.b_c", "a.b_c"),
            ("a,b", "\"a,b\""),
            ("an-extremely-long-topic-name", "\"an-extremely-long-topic-name\""),
        ] {
            assert_eq!(quote_csv_field(text), expected);
        }
    }
}
