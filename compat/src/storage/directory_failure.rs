//! Tests a log directory that fails while the node runs, is still unreadable at the next start, and works again at the
//! start after that. Checks the metadata log and the responses to clients (KIP-112, KIP-858).

use std::fs;

use anyhow::Result;

use crate::case::CaseContext;
use crate::node::{Node, Properties};
use crate::scenario;

/// Runs the scenarios. They replace the second log directory with a file, so creating files in it fails even for root.
pub(crate) fn check(context: &CaseContext<'_>) -> Result<()> {
    let second = context.directory.join("second");
    let both = format!("{},{}", context.directory.join("logs").display(), second.display());
    let properties = Properties::default()
        .with("log.dirs", &both)
        .with("replica.high.watermark.checkpoint.interval.ms", "500");
    let mut node = Node::create_with(context.implementation, context.directory, &properties)?;
    scenario::run("directory-failure", &node, context.options.record)?;
    node.stop()?;
    node.start()?;
    scenario::run("directory-failure-restarted", &node, context.options.record)?;
    node.stop()?;
    fs::remove_file(&second)?;
    fs::rename(context.directory.join("gone"), &second)?;
    node.start()?;
    scenario::run("directory-failure-repaired", &node, context.options.record)?;
    node.stop()
}
