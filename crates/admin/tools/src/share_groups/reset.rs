//! `--reset-offsets`: computes and prints new start offsets, and applies them with `--execute`.

use std::collections::BTreeSet;

use klamm_client::{Admin, ClientError};
use klamm_types::ErrorCode;

use crate::failure::{Failure, Outcome};
use crate::java;
use crate::offset_reset::{self, execution_failure};
use crate::options::Options;
use crate::terminal::Terminal;

pub(super) async fn reset(admin: &Admin, options: &Options, terminal: &mut Terminal<'_>) -> Outcome {
    let group = options.value("group")?.unwrap_or_default();
    match admin.describe_share_group(group).await {
        Ok(described) if !matches!(described.group_state.as_str(), "Empty" | "Dead") => {
            terminal.error_line(format!("Share group '{group}' is not empty."))?;
            terminal.error_line("Stop its members first: --describe --members lists them.")?;
            return Err(Failure::Reported);
        }
        Ok(_) => {}
        // A missing group is not an error, because resetting the offsets creates the group.
        Err(error) if error.code() == Some(ErrorCode::GROUP_ID_NOT_FOUND) => {}
        Err(error @ ClientError::Code { .. }) => {
            terminal.error_line(java::error_message(&error))?;
            return Err(Failure::Reported);
        }
        Err(error) => return Err(execution_failure(&error)),
    }
    let current = async || {
        let offsets = admin.share_group_offsets(group).await?;
        let start_offsets = offsets.into_iter().filter_map(|(tp, offset)| Some((tp, offset?.start)));
        Ok(start_offsets.collect())
    };
    let mut partitions = BTreeSet::new();
    if options.has("all-topics") {
        let offsets = admin.share_group_offsets(group).await;
        let offsets = offsets.map_err(|error| Failure::message(java::error_message(&error)))?;
        partitions.extend(offsets.into_keys());
    }
    for topic in options.values("topic") {
        partitions.extend(offset_reset::named_partitions(admin, topic).await?);
    }
    offset_reset::check_partitions_exist(admin, &partitions).await?;
    let plan = offset_reset::build_plan(admin, options, group, partitions, current, terminal).await?;
    if options.has("execute") {
        let altered = admin.alter_share_group_offsets(group, &plan).await;
        altered.map_err(|error| Failure::message(java::error_message(&error)))?;
    }
    let plans = [(group.to_owned(), plan)];
    if options.has("export") {
        offset_reset::export(options, &plans, terminal)
    } else {
        offset_reset::print(&plans, terminal)
    }
}
