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
        let offset = row.committed.map(|committed| committed.offset);
        json!({
            "topic": row.partition.topic.as_str(),
            "partition": row.partition.partition.0,
            "currentOffset": offset,
            "leaderEpoch": row.committed.and_then(|committed| committed.leader_epoch),
            "logEndOffset": row.log_end_offset,
            "lag": offset.zip(row.log_end_offset).map(|(offset, end)| end - offset),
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
    let width = |length: &dyn Fn(&Row) -> usize| rows.iter().map(length).max().unwrap_or(0).max(15);
    let group_width = group.len().max(15);
    let topic_width = width(&|row| row.partition.topic.as_str().len());
    let consumer_width = width(&|row| row.consumer_id.len());
    let host_width = width(&|row| row.host.len());
    let mut print = |columns: [&str; 10]| {
        let [group, topic, partition, epoch, offset, end, lag, consumer, host, client] = columns;
        let epoch = if is_verbose {
            format!("{epoch:<15} ")
        } else {
            String::new()
        };
        write!(
            terminal.out,
            "\n{group:<group_width$} {topic:<topic_width$} {partition:<10} {epoch}{offset:<15} {end:<15} {lag:<15} \
             {consumer:<consumer_width$} {host:<host_width$} {client}"
        )
    };
    print([
        "GROUP",
        "TOPIC",
        "PARTITION",
        "LEADER-EPOCH",
        "CURRENT-OFFSET",
        "LOG-END-OFFSET",
        "LAG",
        "CONSUMER-ID",
        "HOST",
        "CLIENT-ID",
    ])?;
    for row in rows {
        let offset = row.committed.map(|committed| committed.offset);
        let lag = offset.zip(row.log_end_offset).map(|(offset, end)| end - offset);
        print([
            group,
            row.partition.topic.as_str(),
            &row.partition.partition.to_string(),
            &or_missing(row.committed.and_then(|committed| committed.leader_epoch)),
            &or_missing(offset),
            &or_missing(row.log_end_offset),
            &or_missing(lag),
            &row.consumer_id,
            &row.host,
            &row.client_id,
        ])?;
    }
    terminal.line("")?;
    Ok(())
}

fn print_members(
    group: &str,
    description: &GroupDescription,
    is_verbose: bool,
    terminal: &mut Terminal<'_>,
) -> Outcome {
    let members = &description.members;
    let has_table = print_state_notice(group, &description.state, members.len(), terminal)?;
    let table = if has_table {
        MemberTable::new(group, members, is_verbose)
    } else {
        // Print the header even if there are no rows, with the minimum column widths.
        MemberTable::new("", &[], is_verbose)
    };
    terminal.line("")?;
    table.print(
        [
            "GROUP",
            "CONSUMER-ID",
            "GROUP-INSTANCE-ID",
            "HOST",
            "CLIENT-ID",
            "#PARTITIONS",
            "CURRENT-EPOCH",
            "CURRENT-ASSIGNMENT",
            "TARGET-EPOCH",
            "TARGET-ASSIGNMENT",
            "UPGRADED",
        ],
        terminal,
    )?;
    for member in members {
        let columns = [
            group,
            &member.id,
            member.instance_id.as_deref().unwrap_or_default(),
            &member.host,
            &member.client_id,
            &member.assignment.len().to_string(),
            &or_missing(member.epoch),
            &format_assignment(&member.assignment),
            &or_missing(description.assignment_epoch),
            &format_assignment(&member.target_assignment),
            &or_missing(member.is_upgraded),
        ];
        table.print(columns, terminal)?;
    }
    Ok(())
}

/// The columns of the members table and their widths.
struct MemberTable {
    widths: [usize; 11],
    has_instances: bool,
    is_verbose: bool,
    /// Whether the group has members of both the classic and the consumer protocol. If so, the table shows which members
    /// use the consumer protocol.
    is_mixed: bool,
}

impl MemberTable {
    fn new(group: &str, members: &[MemberDescription], is_verbose: bool) -> Self {
        let width = |minimum: usize, length: &dyn Fn(&MemberDescription) -> usize| {
            members.iter().map(length).max().unwrap_or(0).max(minimum)
        };
        let instance = |member: &MemberDescription| member.instance_id.as_deref().map_or(0, str::len);
        let upgraded = |expected: bool| members.iter().any(|member| member.is_upgraded == Some(expected));
        Self {
            widths: [
                group.len().max(15),
                width(15, &|member| member.id.len()),
                width(17, &instance),
                width(15, &|member| member.host.len()),
                width(15, &|member| member.client_id.len()),
                15,
                15,
                width(20, &|member| format_assignment(&member.assignment).len()),
                15,
                width(20, &|member| format_assignment(&member.target_assignment).len()),
                0,
            ],
            has_instances: members.iter().any(|member| instance(member) > 0),
            is_verbose,
            is_mixed: upgraded(true) && upgraded(false),
        }
    }

    fn print(&self, columns: [&str; 11], terminal: &mut Terminal<'_>) -> std::io::Result<()> {
        let mut row = String::new();
        for (index, (column, width)) in columns.into_iter().zip(self.widths).enumerate() {
            let is_shown = match index {
                INSTANCE_COLUMN => self.has_instances,
                UPGRADED_COLUMN => self.is_verbose && self.is_mixed,
                _ => index < FIRST_VERBOSE_COLUMN || self.is_verbose,
            };
            if is_shown {
                row.push_str(&format!("{column:<width$} "));
            }
        }
        // Rows have a trailing space unless `--verbose` is given.
        let row = if self.is_verbose {
            row.strip_suffix(' ').unwrap_or(&row)
        } else {
            &row
        };
        terminal.line(row)
    }
}

const INSTANCE_COLUMN: usize = 2;
const FIRST_VERBOSE_COLUMN: usize = 6;
const UPGRADED_COLUMN: usize = 10;

fn print_state(group: &str, description: &GroupDescription, is_verbose: bool, terminal: &mut Terminal<'_>) -> Outcome {
    if !print_state_notice(group, &description.state, 1, terminal)? {
        return Ok(());
    }
    let node = &description.coordinator;
    let coordinator = format!("{}  ({})", node.endpoint, node.id);
    let coordinator_width = coordinator.len().max(25);
    let group_width = group.len().max(15);
    let strategy = match description.assignor.as_str() {
        "" => MISSING,
        assignor => assignor,
    };
    let mut print = |columns: [&str; 7]| {
        let [group, coordinator, strategy, state, epoch, assignment_epoch, count] = columns;
        let epochs = if is_verbose {
            format!("{epoch:<15} {assignment_epoch:<25} ")
        } else {
            String::new()
        };
        write!(
            terminal.out,
            "\n{group:<group_width$} {coordinator:<coordinator_width$} {strategy:<20} {state:<20} {epochs}{count}"
        )
    };
    print([
        "GROUP",
        "COORDINATOR (ID)",
        "ASSIGNMENT-STRATEGY",
        "STATE",
        "GROUP-EPOCH",
        "TARGET-ASSIGNMENT-EPOCH",
        "#MEMBERS",
    ])?;
    print([
        group,
        &coordinator,
        strategy,
        &description.state,
        &or_missing(description.epoch),
        &or_missing(description.assignment_epoch),
        &description.members.len().to_string(),
    ])?;
    terminal.line("")?;
    Ok(())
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
