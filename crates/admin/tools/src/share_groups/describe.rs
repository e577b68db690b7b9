//! `--describe`: prints a group's lag, members or state.

use std::collections::BTreeMap;

use klamm_client::{Admin, ClusterNode, ShareOffset};
use klamm_protocol::messages::share_group_describe_response::{Assignment, DescribedGroup};
use klamm_types::TopicPartition;
use serde_json::{Value, json};

use crate::failure::Outcome;
use crate::group_command::{or_missing, print_error};
use crate::group_listing::GroupKind;
use crate::group_table::GroupTable;
use crate::json_output;
use crate::lists::join;
use crate::options::Options;
use crate::progress_bar::ProgressBar;
use crate::terminal::Terminal;

pub(super) async fn describe(admin: &Admin, options: &Options, terminal: &mut Terminal<'_>) -> Outcome {
    let has_offsets = !options.has("members") && !options.has("state");
    let requested = GroupKind::Share.requested_groups(admin, options).await?;
    // Fetch everything before printing anything.
    let mut groups = BTreeMap::new();
    let mut bar = ProgressBar::new("groups described", requested.len() as u64, terminal);
    for group in requested {
        let described = admin.describe_share_group(&group).await?;
        let coordinator = admin.group_coordinator(&group).await?;
        let offsets = if has_offsets {
            Some(admin.share_group_offsets(&group).await?)
        } else {
            None
        };
        groups.insert(group, (coordinator, described, offsets));
        bar.advance(1, terminal)?;
    }
    bar.clear();
    if options.has("json") {
        let described = groups
            .values()
            .map(|(node, described, offsets)| group_to_json(node, described, offsets.as_ref()));
        return json_output::print_list("groups", described, terminal);
    }
    let is_verbose = options.has("verbose");
    for (group, (coordinator, described, offsets)) in &groups {
        match offsets {
            Some(offsets) => print_offsets(group, offsets, is_verbose, terminal)?,
            None if options.has("members") => print_members(described, is_verbose, terminal)?,
            None => print_state(coordinator, described, is_verbose, terminal)?,
        }
    }
    Ok(())
}

fn group_to_json(
    coordinator: &ClusterNode,
    described: &DescribedGroup,
    offsets: Option<&BTreeMap<TopicPartition, Option<ShareOffset>>>,
) -> Value {
    let members = described.members.iter().map(|member| {
        let topics = member.assignment.topic_partitions.iter();
        let assignment: Vec<TopicPartition> = topics
            .flat_map(|topic| {
                topic
                    .partitions
                    .iter()
                    .map(|index| TopicPartition::new(&topic.topic_name, *index))
            })
            .collect();
        json!({
            "memberId": member.member_id,
            "clientId": member.client_id,
            "host": member.client_host,
            "memberEpoch": member.member_epoch,
            "assignment": json_output::partitions(&assignment),
        })
    });
    let offset = |(tp, offset): (&TopicPartition, &Option<ShareOffset>)| {
        json!({
            "topic": tp.topic.as_str(),
            "partition": tp.partition.0,
            "startOffset": offset.map(|offset| offset.start),
            "leaderEpoch": offset.and_then(|offset| offset.leader_epoch),
            "lag": offset.and_then(|offset| offset.lag),
        })
    };
    json!({
        "groupId": described.group_id,
        "state": described.group_state,
        "coordinator": json_output::node(coordinator),
        "assignor": described.assignor_name,
        "groupEpoch": described.group_epoch,
        "assignmentEpoch": described.assignment_epoch,
        "members": members.collect::<Value>(),
        "offsets": offsets.map(|offsets| offsets.iter().map(offset).collect::<Value>()),
    })
}

/// Prints a notice if the group is in a state that the user should know about.
fn print_state_notice(described: &DescribedGroup, terminal: &mut Terminal<'_>) -> std::io::Result<()> {
    let group = &described.group_id;
    match described.group_state.as_str() {
        "Dead" => print_error(terminal, &format!("Share group '{group}' does not exist.")),
        "Empty" => terminal.error_line(format!("\nShare group '{group}' has no active members.")),
        _ => Ok(()),
    }
}

fn print_offsets(
    group: &str,
    table: &BTreeMap<TopicPartition, Option<ShareOffset>>,
    is_verbose: bool,
    terminal: &mut Terminal<'_>,
) -> Outcome {
    if table.is_empty() {
        terminal.line(format!("\nShare group '{group}' has no offset information."))?;
        return Ok(());
    }
    let rows = Vec::from_iter(table);
    terminal.line("")?;
    GroupTable::new(rows.as_slice())
        .fitted("GROUP", |_| group)
        .fitted("TOPIC", |(tp, _)| tp.topic.as_str())
        .fixed("PARTITION", 10, |(tp, _)| tp.partition)
        .fixed("LEADER-EPOCH", 13, |(_, offset)| {
            or_missing(offset.and_then(|offset| offset.leader_epoch))
        })
        .only_if(is_verbose)
        .fixed("START-OFFSET", 13, |(_, offset)| {
            or_missing(offset.map(|offset| offset.start))
        })
        .fixed("LAG", 0, |(_, offset)| or_missing(offset.and_then(|offset| offset.lag)))
        .print(terminal)
}

fn print_members(described: &DescribedGroup, is_verbose: bool, terminal: &mut Terminal<'_>) -> Outcome {
    print_state_notice(described, terminal)?;
    if described.group_state == "Dead" || described.members.is_empty() {
        return Ok(());
    }
    let mut members: Vec<_> = described.members.iter().collect();
    members.sort_by_key(|member| &member.member_id);
    terminal.line("")?;
    GroupTable::new(members.as_slice())
        .fitted("GROUP", |_| described.group_id.as_str())
        .fitted("CONSUMER-ID", |member| member.member_id.as_str())
        .fitted("HOST", |member| member.client_host.as_str())
        .fitted("CLIENT-ID", |member| member.client_id.as_str())
        .fixed("#PARTITIONS", 12, |member| {
            let topics = member.assignment.topic_partitions.iter();
            topics.map(|topic| topic.partitions.len()).sum::<usize>()
        })
        .fixed("MEMBER-EPOCH", 13, |member| member.member_epoch)
        .only_if(is_verbose)
        .fixed("ASSIGNMENT", 0, |member| format_assignment(&member.assignment))
        .print(terminal)
}

/// Formats an assignment as `topic:0,1;other:2`.
fn format_assignment(assignment: &Assignment) -> String {
    let topics = assignment.topic_partitions.iter().map(|topic| {
        let mut partitions = topic.partitions.clone();
        partitions.sort_unstable();
        format!("{}:{}", topic.topic_name, join(partitions))
    });
    let mut topics: Vec<String> = topics.collect();
    topics.sort_unstable();
    topics.join(";")
}

fn print_state(
    coordinator: &ClusterNode,
    described: &DescribedGroup,
    is_verbose: bool,
    terminal: &mut Terminal<'_>,
) -> Outcome {
    print_state_notice(described, terminal)?;
    let endpoint = &coordinator.endpoint;
    terminal.line("")?;
    GroupTable::new(std::slice::from_ref(described))
        .fitted("GROUP", |row| row.group_id.as_str())
        .at_least("COORDINATOR (ID)", 25, |_| format!("{endpoint}  ({})", coordinator.id))
        .fixed("STATE", 15, |row| &row.group_state)
        .fixed("GROUP-EPOCH", 12, |row| row.group_epoch)
        .only_if(is_verbose)
        .fixed("ASSIGNMENT-EPOCH", 17, |row| row.assignment_epoch)
        .only_if(is_verbose)
        .fixed("#MEMBERS", 0, |row| row.members.len())
        .print(terminal)
}

#[cfg(test)]
mod tests {
    use klamm_client::Endpoint;
    use klamm_protocol::messages::share_group_describe_response::{Member, TopicPartitions};

    use super::*;
    use crate::testing::capture_output;

    /// Tests that the tables match the output of `kafka-share-groups` in Apache Kafka 4.4.0.
    #[test]
    fn tables_match_kafka() {
        let offset = ShareOffset {
            start: 5,
            leader_epoch: Some(0),
            lag: Some(0),
        };
        let table = BTreeMap::from([(TopicPartition::new("t2", 0), Some(offset))]);
        let copy = table.clone();
        assert_eq!(
            capture_output(move |terminal| print_offsets("g1", &copy, false, terminal)).0,
            "\n\
             GROUP           TOPIC           PARTITION  START-OFFSET  LAG\n\
             g1              t2              0          5             0\n"
        );
        assert_eq!(
            capture_output(move |terminal| print_offsets("g1", &table, true, terminal)).0,
            "\n\
             GROUP           TOPIC           PARTITION  LEADER-EPOCH  START-OFFSET  LAG\n\
             g1              t2              0          0             5             0\n"
        );
        let coordinator = ClusterNode {
            id: 1,
            endpoint: Endpoint::new("127.0.0.1", 23092),
            rack: None,
        };
        let empty = DescribedGroup {
            group_id: "g1".to_owned(),
            group_state: "Empty".to_owned(),
            group_epoch: 8,
            assignment_epoch: 8,
            ..Default::default()
        };
        let (out, err) = capture_output(move |terminal| print_state(&coordinator, &empty, true, terminal));
        assert_eq!(
            out,
            "\n\
             GROUP           COORDINATOR (ID)          STATE           GROUP-EPOCH  ASSIGNMENT-EPOCH  #MEMBERS\n\
             g1              127.0.0.1:23092  (1)      Empty           8            8                 0\n"
        );
        assert_eq!(err, "\nShare group 'g1' has no active members.\n");
    }

    #[test]
    fn assignments_are_grouped_by_topic() {
        let topic = |name: &str, partitions: &[i32]| TopicPartitions {
            topic_name: name.to_owned(),
            partitions: partitions.to_vec(),
            ..Default::default()
        };
        let member = Member {
            member_id: "m".to_owned(),
            assignment: Assignment {
                topic_partitions: vec![topic("b", &[0]), topic("a", &[10, 2])],
                ..Default::default()
            },
            ..Default::default()
        };
        assert_eq!(format_assignment(&member.assignment), "a:2,10;b:0");
    }
}
