//! `--list`: prints group names, or a table with types and states.

use klamm_client::Admin;

use crate::failure::Outcome;
use crate::group_listing::{GroupKind, parse_names};
use crate::json_output;
use crate::options::Options;
use crate::terminal::Terminal;

/// The states that a consumer group can be in.
const STATES: [&str; 7] = [
    "PreparingRebalance",
    "CompletingRebalance",
    "Stable",
    "Dead",
    "Empty",
    "Assigning",
    "Reconciling",
];
const TYPES: [&str; 2] = ["Classic", "Consumer"];

pub(super) async fn list(admin: &Admin, options: &Options, terminal: &mut Terminal<'_>) -> Outcome {
    let (with_type, with_state) = (options.has("type"), options.has("state"));
    let states = parse_names(options.value("state")?, &STATES, "state", "states")?;
    let types = parse_names(options.value("type")?, &TYPES, "types", "types")?;
    let groups = GroupKind::Consumer.list(admin, &states, &types).await?;
    if options.has("json") {
        return json_output::print_groups(groups, terminal);
    }
    if !with_type && !with_state {
        for group in groups {
            terminal.line(group.group_id)?;
        }
        return Ok(());
    }
    let width = groups
        .iter()
        .map(|group| group.group_id.len())
        .max()
        .unwrap_or(0)
        .max(15)
        + 10;
    let row = |group: &str, kind: &str, state: &str| {
        let mut row = format!("{group:<width$}");
        for column in [(with_type, kind), (with_state, state)] {
            if column.0 {
                row.push_str(&format!(" {:<20}", column.1));
            }
        }
        row
    };
    terminal.line(row("GROUP", "TYPE", "STATE"))?;
    for group in &groups {
        terminal.line(row(&group.group_id, &group.group_type, &group.group_state))?;
    }
    Ok(())
}
