//! `klamm group seek`: moves the offsets of a group of any type. All offsets are computed before any is changed.

use std::collections::{BTreeMap, BTreeSet};

use klamm_client::{Admin, EARLIEST_TIMESTAMP, LATEST_TIMESTAMP};
use klamm_protocol::messages::list_groups_response::ListedGroup;
use klamm_types::TopicPartition;
use serde_json::json;

use super::output::{Columns, Output, format_table};
use super::{Session, group, time, topic};
use crate::failure::{Failure, Outcome, bail, failure};
use crate::offset_reset::{self, ResetPlan, look_up_offsets};
use crate::records::scan::read_next_timestamp;
use crate::terminal::printable;

#[derive(clap::Args)]
#[command(group = clap::ArgGroup::new("position").required(true))]
pub(super) struct SeekArgs {
    #[arg(value_name = "GROUP", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    name: String,
    /// Move to start, end, a date and time (UTC by default), or a duration before now
    #[arg(long, value_name = "TIME", group = "position", allow_hyphen_values = true)]
    to: Option<String>,
    /// Move back by a duration, such as 1h, from the group's next record; never skips records
    #[arg(long, value_name = "DURATION", group = "position", value_parser = klamm_record_text::units::parse_duration_ms)]
    rewind: Option<i64>,
    /// Move to an offset
    #[arg(long, group = "position", allow_negative_numbers = true)]
    offset: Option<i64>,
    /// Move by a number of offsets, which can be negative
    #[arg(long, value_name = "COUNT", group = "position", allow_negative_numbers = true)]
    shift: Option<i64>,
    /// A topic, or TOPIC:0,1 for some partitions; can be repeated [default: all with an offset]
    #[arg(short, long, value_name = "TOPIC")]
    topic: Vec<String>,
    /// Print the new offsets without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Do not prompt for a confirmation
    #[arg(short, long)]
    yes: bool,
}

pub(super) async fn run(
    args: &SeekArgs,
    groups: &[ListedGroup],
    session: &Session,
    output: &mut Output<'_, '_>,
) -> Outcome {
    let admin = &session.admin;
    let name = printable(&args.name);
    // In the protocol, -1 is the end, and kcat counts a negative offset from the end.
    if args.offset.is_some_and(|offset| offset < 0) {
        bail!("An offset cannot be negative. Use --to start, --to end or --shift.");
    }
    let group = match group::find(groups, &args.name) {
        Err(missing) if args.topic.is_empty() => return Err(missing),
        found => found.ok(),
    };
    // Old brokers list no state. Their coordinator rejects the change if the group has members.
    if !args.dry_run && group.is_some_and(|group| !matches!(group.group_state.as_str(), "Empty" | "Dead" | "")) {
        bail!("The group '{name}' has members. Stop them first; `klamm group describe` lists them.");
    }
    let is_share_group = group.is_some_and(group::is_share_group);
    let current: ResetPlan = if is_share_group {
        let offsets = admin.share_group_offsets(&args.name).await?;
        offsets
            .into_iter()
            .filter_map(|(partition, offset)| Some((partition, offset?.start)))
            .collect()
    } else {
        let offsets = admin.committed_offsets(&args.name).await?;
        offsets
            .into_iter()
            .map(|(partition, committed)| (partition, committed.offset))
            .collect()
    };
    let plan = build_plan(admin, args, &select_partitions(admin, args, &current).await?, &current).await?;
    let items = Vec::from_iter(plan.iter().map(|(partition, offset)| {
        json!({
            "topic": partition.topic.as_str(),
            "partition": partition.partition.0,
            "previousOffset": current.get(partition),
            "newOffset": offset,
        })
    }));
    if !output.is_json {
        output.terminal.print_checked(format_table(COLUMNS, &items))?;
    }
    if args.dry_run {
        return output.print(
            "offsets",
            &items,
            &["This was a dry run. Nothing was changed.\n".to_owned()],
        );
    }
    let kind = if group.is_some() { "group" } else { "new group" };
    session
        .confirm(
            &format!("Set the offsets of the {kind} {name}?"),
            args.yes,
            output.terminal,
        )
        .await?;
    if is_share_group {
        admin.alter_share_group_offsets(&args.name, &plan).await?;
    } else {
        admin.alter_offsets(&args.name, &plan).await?;
    }
    output.print("offsets", &items, &[format!("Set the offsets of the {kind} {name}.\n")])
}

async fn select_partitions(
    admin: &Admin,
    args: &SeekArgs,
    current: &ResetPlan,
) -> Result<BTreeSet<TopicPartition>, Failure> {
    let mut partitions = BTreeSet::new();
    for text in &args.topic {
        topic::find(admin, &[text.split(':').next().unwrap_or_default().to_owned()], false).await?;
        partitions.extend(offset_reset::named_partitions(admin, text).await?);
    }
    if args.topic.is_empty() {
        partitions.extend(current.keys().cloned());
    }
    if partitions.is_empty() {
        bail!("The group has no offsets. Select topics with --topic.");
    }
    offset_reset::check_partitions_exist(admin, &partitions).await?;
    Ok(partitions)
}

/// Returns the new offsets, within the range of each log.
async fn build_plan(
    admin: &Admin,
    args: &SeekArgs,
    partitions: &BTreeSet<TopicPartition>,
    current: &ResetPlan,
) -> Result<ResetPlan, Failure> {
    let for_all = |value: i64| ResetPlan::from_iter(partitions.iter().map(|partition| (partition.clone(), value)));
    let shifted = |count: i64| {
        let shift = |partition: &TopicPartition| match current.get(partition) {
            Some(offset) => Ok((partition.clone(), offset.saturating_add(count))),
            None => Err(failure!(
                "The group has no offset for {partition}. Use --to or --offset."
            )),
        };
        partitions.iter().map(shift).collect::<Result<ResetPlan, _>>()
    };
    let now = admin.client.io().clock.wall().0;
    // The ends are read before a search by time, so that a record that arrives in between is not skipped.
    let ends = look_up_offsets(admin, &for_all(LATEST_TIMESTAMP)).await?;
    let starts = look_up_offsets(admin, &for_all(EARLIEST_TIMESTAMP)).await?;
    let mut plan = match (args.to.as_deref(), args.rewind, args.offset) {
        (Some("start" | "earliest" | "beginning"), ..) => for_all(0),
        (Some("end" | "latest"), ..) => for_all(i64::MAX),
        (Some(text), ..) => {
            let instant = time::parse_instant(text, now)
                .map_err(|reason| failure!("{reason} Other positions are --to start, --to end and --offset N."))?;
            search(admin, &for_all(instant), ends.clone()).await?
        }
        (_, Some(duration_ms), _) => rewind(admin, shifted(0)?, duration_ms, now).await?,
        (.., Some(offset)) => for_all(offset),
        _ => shifted(args.shift.unwrap_or_default())?,
    };
    for (partition, offset) in &mut plan {
        let (Some(start), Some(end)) = (starts.get(partition), ends.get(partition)) else {
            bail!("The leader of {partition} returned no offsets. Run the command again.");
        };
        *offset = (*offset).min(*end).max(*start);
    }
    Ok(plan)
}

/// Counts back from the timestamp of each partition's next record, or from `now` if the group has read all records.
async fn rewind(admin: &Admin, current: ResetPlan, duration_ms: i64, now: i64) -> Result<ResetPlan, Failure> {
    let mut timestamps = BTreeMap::new();
    for (partition, offset) in &current {
        let timestamp = Box::pin(read_next_timestamp(&admin.client, partition, *offset))
            .await?
            .unwrap_or(now);
        if timestamp < 0 {
            bail!("The next record of {partition} has no timestamp. Use --to or --shift.");
        }
        timestamps.insert(partition.clone(), timestamp.saturating_sub(duration_ms).max(0));
    }
    search(admin, &timestamps, current).await
}

/// Lowers each of `offsets` to that of the first record at or after the partition's timestamp.
async fn search(
    admin: &Admin,
    timestamps: &BTreeMap<TopicPartition, i64>,
    mut offsets: ResetPlan,
) -> Result<ResetPlan, Failure> {
    for (partition, found) in look_up_offsets(admin, timestamps).await? {
        if let Some(offset) = offsets.get_mut(&partition).filter(|_| found >= 0) {
            *offset = found.min(*offset);
        }
    }
    Ok(offsets)
}

const COLUMNS: Columns<'_> = &[
    ("TOPIC", "topic"),
    ("PARTITION", "partition"),
    ("PREVIOUS-OFFSET", "previousOffset"),
    ("NEW-OFFSET", "newOffset"),
];
