//! `kafka-streams-application-reset`: resets a stopped Kafka Streams application by resetting the offsets of its input
//! topics and deleting its internal topics.

use std::collections::{BTreeMap, BTreeSet};

use klamm_client::{Admin, CoordinatorKey, EARLIEST_TIMESTAMP, EndpointKind, LATEST_TIMESTAMP};
use klamm_protocol::messages::leave_group_request::{LeaveGroupRequest, MemberIdentity};
use klamm_protocol::messages::leave_group_response::LeaveGroupResponse;
use klamm_protocol::messages::{StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse};
use klamm_types::{ErrorCode, TopicPartition};

use crate::admin;
use crate::common_options;
use crate::date_time;
use crate::failure::{Failure, Outcome, bail, bail_usage, failure};
use crate::group_command::exclude;
use crate::group_listing;
use crate::java;
use crate::offset_reset::{self, ResetPlan, in_java_order, list_offsets};
use crate::options::{Opt, Options, flag, long, text};
use crate::properties;
use crate::reset_file;
use crate::streams_topics::is_internal_topic;
use crate::terminal::Terminal;

pub(crate) const OPTIONS: &[Opt] = &[
    text(
        "application-id",
        "id",
        "REQUIRED: The application.id of the application.",
    ),
    text(
        "bootstrap-server",
        "server to connect to",
        "The brokers to connect to. (default: localhost:9092)",
    ),
    text(
        "input-topics",
        "list",
        "Comma-separated input topics. Their offsets are reset to the earliest offset unless another reset option is \
         specified.",
    ),
    text(
        "intermediate-topics",
        "list",
        "Deprecated: comma-separated topics that the application both writes and reads. Their offsets are reset to the end.",
    ),
    text(
        "internal-topics",
        "list",
        "Comma-separated internal topics to delete. All of the application's internal topics by default.",
    ),
    long("to-offset", "", "Reset to this offset."),
    text(
        "to-datetime",
        "",
        "Reset to the offset at this date and time. Format: 'YYYY-MM-DDThh:mm:ss.sss'",
    ),
    text(
        "by-duration",
        "",
        "Reset to the offset at this duration before the current time. Format: 'PnDTnHnMnS'",
    ),
    common_options::TO_EARLIEST,
    common_options::TO_LATEST,
    text("from-file", "", "Reset to the offsets in this CSV file."),
    common_options::SHIFT_BY,
    text("config-file", "file name", "Deprecated: use --command-config."),
    text("command-config", "file name", "A properties file for the clients."),
    flag(
        "force",
        "Remove the group's remaining members. Stop the application first.",
    ),
    flag("dry-run", "Show the actions without executing them."),
];

const ABOUT: &str = "This tool helps to quickly reset an application in order to reprocess its data from scratch.
* It resets the offsets of input topics, by default to the earliest offset.
* It deletes the internal topics that Kafka Streams created for the application.
* It does not delete output topics or the local state of the application's instances. Call KafkaStreams#cleanUp() in each
  instance or delete its state.dir; otherwise the results will be incorrect.
A reset cannot be undone. Preview it with --dry-run first.
";
const SCENARIOS: [&str; 7] = [
    "to-offset",
    "to-datetime",
    "by-duration",
    "to-earliest",
    "to-latest",
    "from-file",
    "shift-by",
];

/// The member epoch of a heartbeat that leaves the group permanently.
const LEAVE_GROUP_MEMBER_EPOCH: i32 = -1;

/// A member of a group of any type.
struct Member {
    id: String,
    instance_id: Option<String>,
    client_id: String,
    host: String,
}

pub(crate) async fn run(args: &[String], terminal: &mut Terminal<'_>) -> Outcome {
    let options = Options::parse_with_usage_errors(OPTIONS, args)?;
    if !args.is_empty() {
        options.handle_help_and_version(ABOUT, terminal)?;
    }
    if !options.has("application-id") {
        bail_usage!("Missing required option(s) [application-id]");
    }
    let mut scenarios = SCENARIOS.iter();
    scenarios.try_for_each(|name| exclude(&options, name, &SCENARIOS))?;
    options.exclude("config-file", &["command-config"])?;
    let error = match reset(&options, terminal).await {
        Err(Failure::Message(text)) => text,
        Err(Failure::Client(error)) => offset_reset::execution_failure(&error).to_string(),
        outcome => return outcome,
    };
    terminal.error_line(format!("ERROR: {error}"))?;
    Err(Failure::Reported)
}

async fn reset(options: &Options, terminal: &mut Terminal<'_>) -> Outcome {
    if options.has("config-file") {
        terminal.line(properties::deprecation_notice("--config-file"))?;
    }
    let properties = properties::from_command_config(options, "config-file", terminal)?;
    let servers = options.value("bootstrap-server")?.unwrap_or("localhost:9092");
    let application = options.value("application-id")?.unwrap_or_default();
    let admin = admin::connect(terminal, servers, EndpointKind::Brokers, &properties)?;
    remove_members(&admin, options, application, terminal).await?;
    let topics = admin.list_topics().await?.into_iter().filter_map(|topic| topic.name);
    let mut topics: Vec<String> = topics.collect();
    java::sort_in_hash_order(&mut topics, 16, |topic| java::hash_text(topic));
    if options.has("dry-run") {
        terminal
            .line("----Dry run displays the actions which will be performed when running Streams Reset Tool----")?;
    }
    let all_exist = reset_offsets(&admin, options, application, &topics, terminal).await?;
    delete_internal_topics(&admin, options, application, &topics, terminal).await?;
    if all_exist { Ok(()) } else { Err(Failure::Reported) }
}

async fn remove_members(admin: &Admin, options: &Options, group: &str, terminal: &mut Terminal<'_>) -> Outcome {
    let (members, is_streams_group) = describe_members(admin, group, terminal).await?;
    if members.is_empty() {
        return Ok(());
    }
    if !options.has("force") {
        let format_member = |member: &Member| {
            format!(
                "(memberId={}, groupInstanceId={}, clientId={}, host={})",
                member.id,
                member.instance_id.as_deref().unwrap_or("null"),
                member.client_id,
                member.host
            )
        };
        let members: Vec<String> = members.iter().map(format_member).collect();
        bail!(
            "java.lang.IllegalStateException: Consumer group '{group}' is still active and has following members: [{}]. \
             Make sure to stop all running application instances before running the reset tool. You can use option \
             '--force' to remove active members from the group.",
            members.join(", ")
        );
    }
    terminal.line(format!("Force deleting all active members in the group: {group}"))?;
    match (options.has("dry-run"), is_streams_group) {
        (true, _) => Ok(()),
        (false, true) => leave_streams_group(admin, group, members).await,
        (false, false) => leave_group(admin, group, members).await,
    }
}

/// Returns a group's members, and whether the group is a streams group. Kafka's tool does not check for streams group
/// members, so it can delete the topics of a running application.
async fn describe_members(
    admin: &Admin,
    group: &str,
    terminal: &mut Terminal<'_>,
) -> Result<(Vec<Member>, bool), Failure> {
    match admin.describe_group(group).await {
        Ok(described) => {
            let members = described.members.into_iter().map(|member| Member {
                id: member.id,
                instance_id: member.instance_id,
                client_id: member.client_id,
                host: member.host,
            });
            return Ok((members.collect(), false));
        }
        Err(error) if error.code() == Some(ErrorCode::GROUP_ID_NOT_FOUND) => {}
        Err(error) => return Err(error.into()),
    }
    match group_listing::group_type(admin, group).await?.as_deref() {
        Some("Streams") => {
            let described = admin.describe_streams_group(group, false).await?;
            let members = described.members.into_iter().map(|member| Member {
                id: member.member_id,
                instance_id: member.instance_id,
                client_id: member.client_id,
                host: member.client_host,
            });
            Ok((members.collect(), true))
        }
        Some(other) => Err(failure!(
            "'{group}' is a {other} group, not a Kafka Streams application."
        )),
        // A missing group only causes a warning. A group is removed when its offsets expire, but its internal topics may
        // still need to be deleted.
        None => {
            terminal.error_line(format!("WARN: Group '{group}' does not exist. Check --application-id."))?;
            Ok((Vec::new(), false))
        }
    }
}

/// Removes streams group members by sending their leave heartbeats, because no other request removes them.
async fn leave_streams_group(admin: &Admin, group: &str, members: Vec<Member>) -> Outcome {
    for member in members {
        let request = StreamsGroupHeartbeatRequest {
            group_id: group.to_owned(),
            member_id: member.id,
            member_epoch: LEAVE_GROUP_MEMBER_EPOCH,
            instance_id: member.instance_id,
            ..Default::default()
        };
        let code = |r: &StreamsGroupHeartbeatResponse| ErrorCode(r.error_code);
        let key = CoordinatorKey::Group(group);
        let response = admin.client.send_to_coordinator(key, &request, code).await?;
        if response.error_code != ErrorCode::UNKNOWN_MEMBER_ID.0 {
            klamm_client::ClientError::check(response.error_code, response.error_message.as_deref())?;
        }
    }
    Ok(())
}

async fn leave_group(admin: &Admin, group: &str, members: Vec<Member>) -> Outcome {
    let identities = members.into_iter().map(|member| MemberIdentity {
        member_id: member.id,
        group_instance_id: member.instance_id,
        reason: Some("member was removed by an admin".to_owned()),
        ..Default::default()
    });
    let request = LeaveGroupRequest {
        group_id: group.to_owned(),
        members: identities.collect(),
        ..Default::default()
    };
    let code = |r: &LeaveGroupResponse| ErrorCode(r.error_code);
    let key = CoordinatorKey::Group(group);
    let response = admin.client.send_to_coordinator(key, &request, code).await?;
    klamm_client::ClientError::check(response.error_code, None)?;
    // A member that has left in the meantime counts as removed.
    let mut codes = response.members.iter().map(|member| member.error_code);
    let code = codes.find(|code| ![0, ErrorCode::UNKNOWN_MEMBER_ID.0].contains(code));
    Ok(klamm_client::ClientError::check(code.unwrap_or(0), None)?)
}

/// Returns the topics of a comma-separated list option, which may be repeated.
fn topic_list(options: &Options, name: &str) -> Vec<String> {
    let lists = options.values(name).flat_map(|list| list.split(','));
    lists.map(str::to_owned).collect()
}

/// Resets the offsets of the named topics. Returns whether all of them exist.
async fn reset_offsets(
    admin: &Admin,
    options: &Options,
    group: &str,
    topics: &[String],
    terminal: &mut Terminal<'_>,
) -> Result<bool, Failure> {
    let input = topic_list(options, "input-topics");
    let intermediate = topic_list(options, "intermediate-topics");
    if options.has("intermediate-topics") {
        terminal.line("WARN: `--intermediate-topics` is deprecated and will be removed in a future release")?;
    }
    if input.is_empty() && intermediate.is_empty() {
        terminal.line("No input or intermediate topics specified. Skipping seek.")?;
        return Ok(true);
    }
    if !input.is_empty() {
        terminal.line(format!("Reset-offsets for input topics [{}]", input.join(", ")))?;
    }
    if !intermediate.is_empty() {
        let names = intermediate.join(", ");
        terminal.line(format!("Seek-to-end for intermediate topics [{names}]"))?;
    }
    let mut all_exist = true;
    let mut found = Vec::new();
    for (kind, names, label) in [("input", input, "Topic: "), ("intermediate", intermediate, "Topic:")] {
        let (existing, missing): (Vec<String>, Vec<String>) = names.into_iter().partition(|name| topics.contains(name));
        if !missing.is_empty() {
            all_exist = false;
            terminal.line(format!("Following {kind} topics are not found, skipping them"))?;
            missing
                .iter()
                .try_for_each(|name| terminal.line(format!("{label}{name}")))?;
        }
        found.push(partitions_of(admin, &existing).await?);
    }
    let intermediate = found.pop().unwrap_or_default();
    let input = found.pop().unwrap_or_default();
    if input.is_empty() && intermediate.is_empty() {
        return Ok(all_exist);
    }
    let mut plan = ResetPlan::new();
    if !input.is_empty() {
        terminal.line(format!(
            "Following input topics offsets will be reset to (for consumer group {group})"
        ))?;
        plan = input_plan(admin, options, group, &input, terminal).await?;
        for (tp, offset) in in_java_order(&plan) {
            let topic = &tp.topic;
            let partition = tp.partition;
            terminal.line(format!("Topic: {topic} Partition: {partition} Offset: {offset}"))?;
        }
    }
    if !intermediate.is_empty() {
        terminal.line(format!(
            "Following intermediate topics offsets will be reset to end (for consumer group {group})"
        ))?;
        let ends = list_offsets(admin, &intermediate, LATEST_TIMESTAMP).await?;
        for (tp, _) in in_java_order(&ends) {
            terminal.line(format!("Topic: {}", tp.topic))?;
        }
        plan.extend(ends);
    }
    if !options.has("dry-run") {
        admin.alter_offsets(group, &plan).await?;
    }
    terminal.line("Done.")?;
    Ok(all_exist)
}

async fn partitions_of(admin: &Admin, topics: &[String]) -> Result<BTreeSet<TopicPartition>, Failure> {
    let mut partitions = BTreeSet::new();
    for topic in topics {
        partitions.extend(offset_reset::partitions_of(admin, topic).await?);
    }
    Ok(partitions)
}

async fn input_plan(
    admin: &Admin,
    options: &Options,
    group: &str,
    partitions: &BTreeSet<TopicPartition>,
    terminal: &mut Terminal<'_>,
) -> Result<ResetPlan, Failure> {
    if let Some(offset) = options.number::<i64>("to-offset")? {
        let requested = partitions.iter().map(|tp| (tp.clone(), offset)).collect();
        return clamp_to_log(admin, requested, terminal).await;
    }
    if let Some(count) = options.number::<i64>("shift-by")? {
        let committed = admin.committed_offsets(group).await?;
        // As in Java's consumer, the position defaults to the end offset if nothing is committed.
        let mut requested = list_offsets(admin, partitions, LATEST_TIMESTAMP).await?;
        for (tp, offset) in &mut requested {
            let position = committed.get(tp).map_or(*offset, |committed| committed.offset);
            *offset = position.saturating_add(count);
        }
        return clamp_to_log(admin, requested, terminal).await;
    }
    if let Some(path) = options.value("from-file")? {
        let planned = read_plan(path, terminal)?;
        let requested = partitions.iter().map(|tp| {
            let offset = planned.get(tp).copied();
            let offset = offset.ok_or_else(|| failure!("{path} has no offset for {tp}"))?;
            Ok::<_, Failure>((tp.clone(), offset))
        });
        return clamp_to_log(admin, requested.collect::<Result<_, _>>()?, terminal).await;
    }
    let timestamp = match (options.value("to-datetime")?, options.value("by-duration")?) {
        (Some(text), _) => {
            date_time::parse_date_time(text).ok_or_else(|| Failure::message(date_time::parse_error_message(text)))?
        }
        (_, Some(text)) => {
            let duration = klamm_config::duration_millis(text);
            let duration = duration.ok_or_else(|| {
                Failure::message("java.time.format.DateTimeParseException: Text cannot be parsed to a Duration")
            })?;
            terminal.io.clock.wall().plus_ms(duration.saturating_neg()).0
        }
        _ if options.has("to-latest") => return list_offsets(admin, partitions, LATEST_TIMESTAMP).await,
        _ => return list_offsets(admin, partitions, EARLIEST_TIMESTAMP).await,
    };
    let mut plan = list_offsets(admin, partitions, timestamp).await?;
    let empty: ResetPlan = plan.extract_if(.., |_, offset| *offset < 0).collect();
    for (tp, _) in in_java_order(&empty) {
        terminal.line(format!(
            "Partition {} from topic {} is empty, without a committed record. Falling back to latest known offset.",
            tp.partition, tp.topic
        ))?;
    }
    plan.extend(list_offsets(admin, &empty.into_keys().collect(), LATEST_TIMESTAMP).await?);
    Ok(plan)
}

/// Clamps offsets to the range of the log. As in Kafka's tool, an offset that is exactly at the start or end of the log is
/// also reported to the user.
async fn clamp_to_log(admin: &Admin, mut plan: ResetPlan, terminal: &mut Terminal<'_>) -> Result<ResetPlan, Failure> {
    let partitions = plan.keys().cloned().collect();
    let starts = list_offsets(admin, &partitions, EARLIEST_TIMESTAMP).await?;
    let ends = list_offsets(admin, &partitions, LATEST_TIMESTAMP).await?;
    for (tp, offset) in &mut plan {
        let bounds = (starts.get(tp).copied(), ends.get(tp).copied());
        let (clamped, side) = match bounds {
            (_, Some(end)) if *offset >= end => (end, "higher than latest"),
            (Some(start), _) if *offset <= start => (start, "lower than earliest"),
            _ => continue,
        };
        terminal.line(format!(
            "New offset ({offset}) is {side} offset. Value will be set to {clamped}"
        ))?;
        *offset = clamped;
    }
    Ok(plan)
}

/// Reads a plan from lines of `topic,partition,offset`.
fn read_plan(path: &str, terminal: &mut Terminal<'_>) -> Result<BTreeMap<TopicPartition, i64>, Failure> {
    let rows = reset_file::read(path, terminal)?;
    if !rows.is_empty() && rows.iter().all(|row| row.group.is_none()) {
        return Ok(rows.into_iter().map(|row| (row.partition, row.offset)).collect());
    }
    terminal.error_line("ERROR: Resetting offsets failed.")?;
    Err(Failure::message(
        "java.text.ParseException: Reset plan CSV file is not following the format `TOPIC,PARTITION,OFFSET`.",
    ))
}

async fn delete_internal_topics(
    admin: &Admin,
    options: &Options,
    application: &str,
    topics: &[String],
    terminal: &mut Terminal<'_>,
) -> Outcome {
    let named = |name: &str| topic_list(options, name);
    let used = [named("input-topics"), named("intermediate-topics")].concat();
    let is_inferred = |topic: &&String| !used.contains(topic) && is_internal_topic(topic, application);
    let inferred: Vec<String> = topics.iter().filter(is_inferred).cloned().collect();
    let specified = named("internal-topics");
    let (kind, deleted) = if specified.is_empty() {
        ("inferred", inferred)
    } else if specified.iter().all(|topic| inferred.contains(topic)) {
        ("specified", specified)
    } else {
        bail!(
            "java.lang.IllegalArgumentException: Invalid topic specified in the --internal-topics option. Ensure that \
                 the topics specified are all internal topics. Do a dry run without the --internal-topics option to see \
                 the list of all internal topics that can be deleted."
        );
    };
    terminal.line(format!("Deleting {kind} internal topics [{}]", deleted.join(", ")))?;
    if !options.has("dry-run") && !deleted.is_empty() {
        let mut has_failed = false;
        for (topic, outcome) in admin.delete_topics(&deleted).await? {
            if let Err(error) = outcome {
                has_failed = true;
                terminal.error_line(format!("ERROR: deleting topic {topic}"))?;
                terminal.error_line(java::format_exception(&error))?;
            }
        }
        if has_failed {
            bail!("java.lang.RuntimeException: Encountered an error deleting one or more topics");
        }
    }
    Ok(terminal.line("Done.")?)
}
