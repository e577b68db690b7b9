//! Tests `kafka-acls` with both Apache Kafka's tool and Klamm's.

use anyhow::Result;

use crate::case::CaseContext;
use crate::identities::AUTHORIZER;
use crate::node::{Node, Properties};
use crate::scenario;

const SCENARIO: &str = "acls";

pub(crate) fn check(context: &CaseContext<'_>) -> Result<()> {
    scenario::run_with_both_toolsets(SCENARIO, context, |name| start(context, name))
}

/// Starts a node with an authorizer. Clients and the node itself share one principal, which is a super user.
fn start(context: &CaseContext<'_>, name: &str) -> Result<Node> {
    let properties = Properties::default()
        .with(AUTHORIZER.0, AUTHORIZER.1)
        .with("super.users", "User:ANONYMOUS");
    Node::create_with(context.implementation, &context.directory.join(name), &properties)
}
