//! Tests moving replicas between log directories while the node runs (KIP-113, KIP-858).

use anyhow::Result;

use crate::case::CaseContext;
use crate::node::{Node, Properties};
use crate::scenario;

pub(crate) fn check(context: &CaseContext<'_>) -> Result<()> {
    let dirs = ["logs", "second"].map(|name| context.directory.join(name).display().to_string());
    let properties = Properties::default().with("log.dirs", &dirs.join(","));
    let mut node = Node::create_with(context.implementation, context.directory, &properties)?;
    scenario::run("replica-moves", &node, context.options.record)?;
    node.stop()
}
