//! `--describe`: prints a group's lag, members or state.

use std::collections::{BTreeMap, BTreeSet};

use klamm_client::{
    Admin, ClientError, CommittedOffset, GroupDescription, IsolationLevel, LATEST_TIMESTAMP, MemberDescription,
};
use klamm_types::TopicPartition;
use serde_json::{Value, json};

use crate::failure::Outcome;
use crate::group_command::{MISSING, or_missing, print_error};
use crate::group_listing::GroupKind;
use crate::group_table::GroupTable;
use crate::json_output;
use crate::lists::join;
use crate::options::Options;
use crate::progress_bar::ProgressBar;
use crate::terminal::Terminal;

pub(super) async fn describe(admin: &Admin, options: &Options, terminal: &mut Terminal<'_>) -> Outcome {
    let has_offsets = !options.has("members") && !options.has("state");
    let requested = GroupKind::Consumer.requested_groups(admin, options).await?;
    // Fetch everything before printing anything.
    let mut groups = BTreeMap::new();
    let mut bar = ProgressBar::new("groups described", requested.len() as u64, terminal);
    for group in requested {
        let description = admin.describe_group(&group).await?;
        let rows = if has_offsets {
            Some(fetch_rows(admin, &group, &description).await?)
        } else {
            None
        };
        groups.insert(group, (description, rows));
        bar.advance(1, terminal)?;
    }
    bar.clear();
    if options.has("json") {
        let described = groups
            .iter()
            .map(|(group, (description, rows))| group_to_json(group, description, rows.as_deref()));
        return json_output::print_list("groups", described, terminal);
    }
    let is_verbose = options.has("verbose");
    for (group, (description, rows)) in &groups {
        match rows {
            Some(rows) => print_offsets(group, description, rows, is_verbose, terminal)?,
            None if options.has("members") => print_members(group, description, is_verbose, terminal)?,
            None => print_state(group, description, is_verbose, terminal)?,
        }
    }
    Ok(())
}

fn group_to_json(group: &str, description: &GroupDescription, rows: Option<&[Row]>) -> Value {
    let member = |member: &MemberDescription| {
        json!({
            "memberId": member.id,
            "instanceId": member.instance_id,
            "clientId": member.client_id,
            "host": member.host,
            "memberEpoch": member.epoch,
            "assignment": json_output::partitions(&member.assignment),
            "targetAssignment": member.epoch.map(|_| json_output::partitions(&member.target_assignment)),
        })
    };
    let offset = |row: &Row| {
        json!({
            "topic": row.partition.topic.as_str(),
            "partition": row.partition.partition.0,
            "currentOffset": row.offset(),
            "leaderEpoch": row.leader_epoch(),
            "logEndOffset": row.log_end_offset,
            "lag": row.lag(),
            "memberId": (row.consumer_id != MISSING).then_some(&row.consumer_id),
        })
    };
    json!({
        "groupId": group,
        "state": description.state,
        "coordinator": json_output::node(&description.coordinator),
        "assignor": (!description.assignor.is_empty()).then_some(&description.assignor),
        "groupEpoch": description.epoch,
        "assignmentEpoch": description.assignment_epoch,
        "members": description.members.iter().map(member).collect::<Value>(),
        "offsets": rows.map(|rows| rows.iter().map(offset).collect::<Value>()),
    })
}

/// Prints a notice if the group is in a state that the user should know about. Returns whether a table should be printed
/// after the notice.
fn print_state_notice(group: &str, state: &str, rows: usize, terminal: &mut Terminal<'_>) -> std::io::Result<bool> {
    match state {
        "Dead" => {
            print_error(terminal, &format!("Consumer group '{group}' does not exist."))?;
        }
        "Empty" => terminal.error_line(format!("\nConsumer group '{group}' has no active members."))?,
        "PreparingRebalance" | "CompletingRebalance" | "Assigning" | "Reconciling" => {
            terminal.error_line(format!("\nWarning: Consumer group '{group}' is rebalancing."))?;
        }
        _ => {}
    }
    Ok(state != "Dead" && rows > 0)
}

/// One line of the table of offsets.
struct Row {
    partition: TopicPartition,
    committed: Option<CommittedOffset>,
    log_end_offset: Option<i64>,
    consumer_id: String,
    host: String,
    client_id: String,
}

impl Row {
    fn offset(&self) -> Option<i64> {
        self.committed.map(|committed| committed.offset)
    }

    fn leader_epoch(&self) -> Option<i32> {
        self.committed?.leader_epoch
    }

    fn lag(&self) -> Option<i64> {
        Some(self.log_end_offset? - self.offset()?)
    }
}

/// Returns the rows of the offsets table: members with the most partitions first, then unassigned partitions.
async fn fetch_rows(admin: &Admin, group: &str, description: &GroupDescription) -> Result<Vec<Row>, ClientError> {
    let committed = admin.committed_offsets(group).await?;
    let mut members: Vec<&MemberDescription> = description.members.iter().collect();
    members.sort_by_key(|member| std::cmp::Reverse(member.assignment.len()));
    let mut owned: Vec<(TopicPartition, [&str; 3])> = Vec::new();
    for member in members {
        let mut assignment = member.assignment.clone();
        assignment.sort();
        let owner = [member.id.as_str(), member.host.as_str(), member.client_id.as_str()];
        owned.extend(assignment.into_iter().map(|tp| (tp, owner)));
    }
    let assigned: BTreeSet<&TopicPartition> = owned.iter().map(|(tp, _)| tp).collect();
    let unowned: Vec<_> = committed.keys().filter(|tp| !assigned.contains(tp)).cloned().collect();
    owned.extend(unowned.into_iter().map(|tp| (tp, [MISSING; 3])));
    let requested = owned.iter().map(|(tp, _)| (tp.clone(), LATEST_TIMESTAMP)).collect();
    let ends = admin
        .client
        .list_available_offsets(&requested, IsolationLevel::ReadUncommitted)
        .await?;
    let rows = owned.into_iter().map(|(tp, [consumer_id, host, client_id])| Row {
        committed: committed.get(&tp).copied(),
        log_end_offset: ends.get(&tp).and_then(|end| end.ok()).map(|end| end.offset),
        partition: tp,
        consumer_id: consumer_id.to_owned(),
        host: host.to_owned(),
        client_id: client_id.to_owned(),
    });
    Ok(rows.collect())
}

fn print_offsets(
    group: &str,
    description: &GroupDescription,
    rows: &[Row],
    is_verbose: bool,
    terminal: &mut Terminal<'_>,
) -> Outcome {
    if !print_state_notice(group, &description.state, rows.len(), terminal)? {
        return Ok(());
    }
    terminal.line("")?;
    GroupTable::new(rows)
        .at_least("GROUP", 15, |_| group)
        .at_least("TOPIC", 15, |row| row.partition.topic.as_str())
        .fixed("PARTITION", 10, |row| row.partition.partition)
        .fixed("LEADER-EPOCH", 15, |row| or_missing(row.leader_epoch()))
        .only_if(is_verbose)
        .fixed("CURRENT-OFFSET", 15, |row| or_missing(row.offset()))
        .fixed("LOG-END-OFFSET", 15, |row| or_missing(row.log_end_offset))
        .fixed("LAG", 15, |row| or_missing(row.lag()))
        .at_least("CONSUMER-ID", 15, |row| &row.consumer_id)
        .at_least("HOST", 15, |row| &row.host)
        .fixed("CLIENT-ID", 0, |row| &row.client_id)
        .print(terminal)
}

fn print_members(
    group: &str,
    description: &GroupDescription,
    is_verbose: bool,
    terminal: &mut Terminal<'_>,
) -> Outcome {
    let members = &description.members;
    print_state_notice(group, &description.state, members.len(), terminal)?;
    let instance_id = |member: &MemberDescription| member.instance_id.clone().unwrap_or_default();
    let any_upgraded = |expected: bool| members.iter().any(|member| member.is_upgraded == Some(expected));
    let has_both_protocols = any_upgraded(true) && any_upgraded(false);
    terminal.line("")?;
    GroupTable::new(members.as_slice())
        .at_least("GROUP", 15, |_| group)
        .at_least("CONSUMER-ID", 15, |member| &member.id)
        .at_least("GROUP-INSTANCE-ID", 17, instance_id)
        .only_if(members.iter().any(|member| !instance_id(member).is_empty()))
        .at_least("HOST", 15, |member| &member.host)
        .at_least("CLIENT-ID", 15, |member| &member.client_id)
        .fixed("#PARTITIONS", 15, |member| member.assignment.len())
        .fixed("CURRENT-EPOCH", 15, |member| or_missing(member.epoch))
        .only_if(is_verbose)
        .at_least("CURRENT-ASSIGNMENT", 20, |member| format_assignment(&member.assignment))
        .only_if(is_verbose)
        .fixed("TARGET-EPOCH", 15, |_| or_missing(description.assignment_epoch))
        .only_if(is_verbose)
        .at_least("TARGET-ASSIGNMENT", 20, |member| {
            format_assignment(&member.target_assignment)
        })
        .only_if(is_verbose)
        .fixed("UPGRADED", 0, |member| or_missing(member.is_upgraded))
        .only_if(is_verbose && has_both_protocols)
        // Lines have a trailing space unless `--verbose` is given.
        .fixed("", 0, |_| "")
        .only_if(!is_verbose)
        .print(terminal)
}

fn print_state(group: &str, description: &GroupDescription, is_verbose: bool, terminal: &mut Terminal<'_>) -> Outcome {
    if !print_state_notice(group, &description.state, 1, terminal)? {
        return Ok(());
    }
    let node = &description.coordinator;
    let strategy = match description.assignor.as_str() {
        "" => MISSING,
        assignor => assignor,
    };
    terminal.line("")?;
    GroupTable::new(std::slice::from_ref(description))
        .at_least("GROUP", 15, |_| group)
        .at_least("COORDINATOR (ID)", 25, |_| format!("{}  ({})", node.endpoint, node.id))
        .fixed("ASSIGNMENT-STRATEGY", 20, |_| strategy)
        .fixed("STATE", 20, |row| &row.state)
        .fixed("GROUP-EPOCH", 15, |row| or_missing(row.epoch))
        .only_if(is_verbose)
        .fixed("TARGET-ASSIGNMENT-EPOCH", 25, |row| or_missing(row.assignment_epoch))
        .only_if(is_verbose)
        .fixed("#MEMBERS", 0, |row| row.members.len())
        .print(terminal)
}

/// Formats an assignment as `topic:0,1;other:2`.
fn format_assignment(partitions: &[TopicPartition]) -> String {
    if partitions.is_empty() {
        return MISSING.to_owned();
    }
    let topics = TopicPartition::by_topic(partitions);
    let topics = topics.into_iter().map(|(topic, mut partitions)| {
        partitions.sort_unstable();
        format!("{topic}:{}", join(partitions))
    });
    topics.collect::<Vec<_>>().join(";")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn assignments_are_grouped_by_topic() {
        let format_partitions = |names: &[(&str, i32)]| {
            let partitions: Vec<_> = names.iter().map(|(t, p)| TopicPartition::new(t, *p)).collect();
            format_assignment(&partitions)
        };
        assert_eq!(format_partitions(&[]), "-");
        assert_eq!(format_partitions(&[("b", 0), ("a", 10), ("a", 2)]), "a:2,10;b:0");
    }
}
