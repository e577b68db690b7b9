//! Implements `kafka-consumer-groups --delete` and `--delete-offsets`, which delete groups and committed offsets.

use klamm_client::Admin;

use crate::failure::Outcome;
use crate::group_command::report_deletion;
use crate::group_listing::GroupKind;
use crate::java;
use crate::offset_deletion;
use crate::options::Options;
use crate::progress_bar::ProgressBar;
use crate::terminal::Terminal;

pub(super) async fn delete_groups(admin: &Admin, options: &Options, terminal: &mut Terminal<'_>) -> Outcome {
    let mut deleted = Vec::new();
    let mut failed = Vec::new();
    let mut groups = GroupKind::Consumer.requested_groups(admin, options).await?;
    java::sort_in_hash_order(&mut groups, 16, |group| java::hash_text(group));
    let mut bar = ProgressBar::new("groups deleted", groups.len() as u64, terminal);
    for group in groups {
        match admin.delete_group(&group).await {
            Ok(()) => deleted.push(group),
            Err(error) => failed.push((group, error)),
        }
        bar.advance(1, terminal)?;
    }
    bar.clear();
    report_deletion("consumer", &deleted, &failed, terminal)
}

pub(super) async fn delete_offsets(admin: &Admin, options: &Options, terminal: &mut Terminal<'_>) -> Outcome {
    let group = options.value("group")?.unwrap_or_default();
    offset_deletion::delete(admin, group, options.values("topic"), Vec::new(), terminal).await
}
