//! Upgrades `kraft.version`, which stores the static voter of `controller.quorum.voters` in the metadata log (KIP-853).
//! The quorum must be described identically before and after a restart.

use anyhow::Result;

use crate::case::CaseContext;
use crate::node::{Node, Properties};
use crate::scenario;

pub(crate) fn check(context: &CaseContext<'_>) -> Result<()> {
    let properties = Properties::default().with_static_voter();
    let mut node = Node::create_with(context.implementation, context.directory, &properties)?;
    scenario::run("kraft-version", &node, context.options.record)?;
    node.stop()?;
    node.start()?;
    scenario::run("kraft-version-restarted", &node, context.options.record)?;
    node.stop()
}
