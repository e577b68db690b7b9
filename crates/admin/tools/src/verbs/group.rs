//! `klamm group`: lists, describes and deletes groups of all types.

use std::collections::{BTreeMap, BTreeSet};

use klamm_client::{Admin, ClientError, Rebalance};
use klamm_protocol::messages::list_groups_response::ListedGroup;
use klamm_types::TopicPartition;
use serde_json::{Value, json};

use super::output::{Columns, Output, format_fields, format_section};
use super::seek::{self, SeekArgs};
use super::time::format_time;
use super::{Actions, Session};
use crate::failure::{Failure, Outcome, failure};
use crate::terminal::{Terminal, printable};
use crate::{json_output, lag, share_state_topic, suggestion};

#[derive(clap::Subcommand)]
pub(super) enum Action {
    /// List the groups of all types
    #[command(alias = "ls")]
    List,
    /// Show the members, offsets, lag and recent rebalances of groups
    Describe {
        #[arg(value_name = "GROUP", required = true)]
        names: Vec<String>,
    },
    /// Move the offsets of a group whose members are stopped
    Seek(SeekArgs),
    /// Delete groups with their offsets
    #[command(alias = "rm")]
    Delete {
        #[arg(value_name = "GROUP", required = true)]
        names: Vec<String>,
        /// Do not prompt for a confirmation
        #[arg(short, long)]
        yes: bool,
    },
}

struct Member {
    id: String,
    client_id: String,
    host: String,
    assignment: Vec<TopicPartition>,
}

pub(super) async fn run(args: &Actions<Action>, session: &Session, terminal: &mut Terminal<'_>) -> Outcome {
    let admin = &session.admin;
    let output = &mut Output::new(terminal, args.json);
    let mut groups = Box::pin(lag::query_current_brokers(admin, || admin.list_groups(&[], &[]))).await?;
    groups.sort_by(|a, b| a.group_id.cmp(&b.group_id));
    let find_all = |names: &[String]| {
        names
            .iter()
            .map(|name| find(&groups, name))
            .collect::<Result<Vec<_>, _>>()
    };
    match &args.action {
        Action::List => output.print_table("groups", LIST, &Vec::from_iter(groups.iter().map(json_output::group))),
        Action::Describe { names } => describe(admin, &find_all(names)?, output).await,
        Action::Seek(args) => seek::run(args, &groups, session, output).await,
        Action::Delete { names, yes } => {
            find_all(names)?;
            session
                .confirm(
                    &format!("Delete {} with all offsets?", names.join(", ")),
                    *yes,
                    output.terminal,
                )
                .await?;
            let mut results = Vec::new();
            for name in names {
                results.push((name.clone(), admin.delete_group(name).await));
            }
            output.print_results("Deleted", "group", results)
        }
    }
}

pub(super) fn find<'a>(groups: &'a [ListedGroup], name: &str) -> Result<&'a ListedGroup, Failure> {
    groups.iter().find(|group| group.group_id == name).ok_or_else(|| {
        let hint = suggestion::did_you_mean(name, &Vec::from_iter(groups.iter().map(|group| group.group_id.clone())));
        failure!(
            "The group '{}' does not exist, or this user may not describe it.{hint}",
            printable(name)
        )
    })
}

pub(super) fn is_share_group(group: &ListedGroup) -> bool {
    group.group_type.eq_ignore_ascii_case("share")
}

async fn describe(admin: &Admin, groups: &[&ListedGroup], output: &mut Output<'_, '_>) -> Outcome {
    if groups.iter().any(|group| is_share_group(group)) {
        share_state_topic::warn_if_blocked(&admin.client, output.terminal).await?;
    }
    let names = groups.iter().map(|group| group.group_id.as_str()).collect();
    let lag::Lags {
        committed: lags,
        uncommitted,
    } = lag::fetch_lags(admin, &names).await?;
    let mut items = Vec::new();
    let mut sections = Vec::new();
    for group in groups {
        let own = lags.iter().filter(|lag| *lag.position.group == *group.group_id);
        let mut offsets = BTreeMap::from_iter(own.map(|lag| (lag.position.partition.clone(), lag.to_json())));
        for (position, end) in uncommitted
            .iter()
            .filter(|(position, _)| *position.group == *group.group_id)
        {
            let mut row = lag::unknown_to_json(&position.group, &position.partition);
            row["logEndOffset"] = json!(end);
            offsets.insert(position.partition.clone(), row);
        }
        let mut item = to_json(group, &fetch_members(admin, group).await?, offsets);
        let rebalances = admin.rebalances(&group.group_id).await?;
        item["rebalances"] = json!(rebalances);
        let recent = rebalances
            .iter()
            .flatten()
            .take(REBALANCES_SHOWN)
            .map(format_rebalance)
            .collect();
        sections.extend([
            format_fields(SUMMARY, &item),
            format_section(OFFSETS, &item["offsets"]),
            format_section(MEMBERS, &item["members"]),
            format_section(REBALANCES, &recent),
        ]);
        items.push(item);
    }
    output.print("groups", &items, &sections)?;
    lag::explain_figures(&lags, output.terminal)?;
    lag::missing_lag_message(&lags, &BTreeSet::new()).map_or(Ok(()), |message| Err(Failure::Message(message)))
}

fn format_rebalance(rebalance: &Rebalance) -> Value {
    let mut row = json!(rebalance);
    row["startedAt"] = format_time(rebalance.started_at).into();
    row["durationMs"] = rebalance
        .duration_ms
        .map_or("in progress".to_owned(), |ms| format!("{:.1}s", ms as f64 / 1000.0))
        .into();
    row
}

fn to_json(group: &ListedGroup, members: &[Member], mut offsets: BTreeMap<TopicPartition, Value>) -> Value {
    let mut clients: BTreeMap<&TopicPartition, Vec<&str>> = BTreeMap::new();
    for member in members {
        for partition in &member.assignment {
            clients.entry(partition).or_default().push(&member.client_id);
            offsets
                .entry(partition.clone())
                .or_insert_with(|| lag::unknown_to_json(&group.group_id, partition));
        }
    }
    for (partition, row) in &mut offsets {
        row["clientIds"] = json!(clients.get(partition).cloned().unwrap_or_default());
    }
    // An unknown or negative lag makes the total unknown.
    let total = offsets
        .values()
        .try_fold(0, |sum: u64, row| sum.checked_add(row["lag"].as_u64()?));
    let mut item = json_output::group(group);
    item["totalLag"] = json!(total.filter(|_| !offsets.is_empty()));
    item["offsets"] = offsets.into_values().collect();
    item["members"] = members
        .iter()
        .map(|member| json!({"memberId": member.id, "clientId": member.client_id, "host": member.host}))
        .collect();
    item
}

async fn fetch_members(admin: &Admin, group: &ListedGroup) -> Result<Vec<Member>, ClientError> {
    let name = &group.group_id;
    let mut members = Vec::new();
    let mut add = |id, client_id, host, assignment| {
        members.push(Member {
            id,
            client_id,
            host,
            assignment,
        })
    };
    if is_share_group(group) {
        for member in admin.describe_share_group(name).await?.members {
            let topics = member.assignment.topic_partitions.iter();
            let assignment = topics.flat_map(|topic| {
                topic
                    .partitions
                    .iter()
                    .map(|index| TopicPartition::new(&topic.topic_name, *index))
            });
            add(
                member.member_id,
                member.client_id,
                member.client_host,
                assignment.collect(),
            );
        }
    } else if group.group_type.eq_ignore_ascii_case("streams") {
        // The members have tasks instead of partitions.
        for member in admin.describe_streams_group(name, false).await?.members {
            add(member.member_id, member.client_id, member.client_host, Vec::new());
        }
    } else {
        for member in admin.describe_group(name).await?.members {
            // Other protocols, such as Kafka Connect's, have their own format of assignments.
            let assignment = (group.protocol_type == "consumer").then_some(member.assignment);
            add(member.id, member.client_id, member.host, assignment.unwrap_or_default());
        }
    }
    Ok(members)
}

const LIST: Columns<'_> = &[("GROUP", "groupId"), ("TYPE", "type"), ("STATE", "state")];
const SUMMARY: Columns<'_> = &[
    ("Group", "groupId"),
    ("Type", "type"),
    ("State", "state"),
    ("Total lag", "totalLag"),
];
const OFFSETS: Columns<'_> = &[
    ("TOPIC", "topic"),
    ("PARTITION", "partition"),
    ("OFFSET", "currentOffset"),
    ("END-OFFSET", "logEndOffset"),
    ("LAG", "lag"),
    ("LAG-SECONDS", "lagSeconds"),
    ("CLIENT", "clientIds"),
];
const MEMBERS: Columns<'_> = &[("MEMBER", "memberId"), ("CLIENT", "clientId"), ("HOST", "host")];
const REBALANCES: Columns<'_> = &[
    ("REBALANCE", "startedAt"),
    ("DURATION", "durationMs"),
    ("CLIENT", "clientId"),
    ("MEMBER", "memberId"),
    ("CAUSE", "cause"),
];
const REBALANCES_SHOWN: usize = 10;
pub(super) const EXAMPLES: &str = "Examples:
  klamm group describe billing
  klamm group seek billing --rewind 1h
  klamm group seek billing --to start --topic orders:0,1";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_assigned_partition_without_a_commit_makes_the_total_lag_unknown() {
        for (assigned, expected) in [(0, json!(5)), (1, Value::Null)] {
            let member = Member {
                id: String::new(),
                client_id: String::new(),
                host: String::new(),
                assignment: vec![TopicPartition::new("t", assigned)],
            };
            let offsets = [(TopicPartition::new("t", 0), json!({"lag": 5}))].into();
            assert_eq!(
                to_json(&ListedGroup::default(), &[member], offsets)["totalLag"],
                expected
            );
        }
    }
}
