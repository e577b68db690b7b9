//! `--reset-offsets`: computes and prints new offsets, and commits them with `--execute`.

use std::collections::BTreeSet;

use klamm_client::Admin;
use klamm_types::{ErrorCode, TopicPartition};

use crate::failure::{Failure, Outcome, bail_usage};
use crate::group_command::print_error;
use crate::group_listing::GroupKind;
use crate::java;
use crate::offset_reset::{self, ResetPlan, execution_failure};
use crate::options::Options;
use crate::terminal::Terminal;

pub(super) async fn reset(admin: &Admin, options: &Options, terminal: &mut Terminal<'_>) -> Outcome {
    let mut plans = Vec::new();
    for group in GroupKind::Consumer.requested_groups(admin, options).await? {
        let state = match admin.describe_group(&group).await {
            Ok(description) => description.state,
            Err(error) if error.code() == Some(ErrorCode::GROUP_ID_NOT_FOUND) => "Dead".to_owned(),
            Err(error) => return Err(execution_failure(&error)),
        };
        let plan = match state.as_str() {
            "Empty" | "Dead" => reset_group(admin, options, &group, terminal).await?,
            _ => {
                print_error(
                    terminal,
                    &format!(
                        "Assignments can only be reset if the group '{group}' is inactive, but the current state is \
                         {state}."
                    ),
                )?;
                ResetPlan::new()
            }
        };
        plans.push((group, plan));
    }
    java::sort_in_hash_order(&mut plans, 1, |(group, _)| java::hash_text(group));
    if options.has("export") {
        offset_reset::export(options, &plans, terminal)
    } else {
        offset_reset::print(&plans, terminal)
    }
}

async fn reset_group(
    admin: &Admin,
    options: &Options,
    group: &str,
    terminal: &mut Terminal<'_>,
) -> Result<ResetPlan, Failure> {
    let partitions = requested_partitions(admin, options, group).await?;
    offset_reset::check_partitions_exist(admin, &partitions).await?;
    let current = async || {
        let committed = admin.committed_offsets(group).await?;
        let offsets = committed.into_iter().map(|(tp, committed)| (tp, committed.offset));
        Ok(offsets.collect())
    };
    let plan = offset_reset::build_plan(admin, options, group, partitions, current, terminal).await?;
    if options.has("execute") {
        let altered = admin.alter_offsets(group, &plan).await;
        altered.map_err(|error| Failure::message(java::error_message(&error)))?;
    }
    Ok(plan)
}

/// Returns the partitions that the command line selects for the reset.
async fn requested_partitions(
    admin: &Admin,
    options: &Options,
    group: &str,
) -> Result<BTreeSet<TopicPartition>, Failure> {
    let mut partitions = BTreeSet::new();
    if options.has("all-topics") {
        let committed = admin
            .committed_offsets(group)
            .await
            .map_err(|error| execution_failure(&error))?;
        partitions.extend(committed.into_keys());
    } else if options.has("topic") {
        for topic in options.values("topic") {
            partitions.extend(offset_reset::named_partitions(admin, topic).await?);
        }
    } else if !options.has("from-file") {
        bail_usage!("One of the reset scopes should be defined: --all-topics, --topic.");
    }
    Ok(partitions)
}
