//! Tests a TLS listener that requires client certificates, with several client libraries. The certificate's subject is
//! the principal for authorization.

use std::fs;

use anyhow::Result;

use crate::case::CaseContext;
use crate::identities::{AUTHORIZER, CLIENT, write_identities};
use crate::node::{Node, Properties};
use crate::scenario;

const SCENARIO: &str = "tls";

pub(crate) fn check(context: &CaseContext<'_>) -> Result<()> {
    let directory = context.directory.join("node");
    fs::create_dir_all(&directory)?;
    write_identities(&directory)?;
    let path = |file: &str| directory.join(file).display().to_string();
    let properties = Properties::default()
        .with_listener("SSL")
        .with("ssl.keystore.type", "PEM")
        .with("ssl.keystore.location", &path("node.pem"))
        .with("ssl.truststore.type", "PEM")
        .with("ssl.truststore.location", &path("authority.pem"))
        .with("ssl.client.auth", "required")
        .with("ssl.principal.mapping.rules", "RULE:^CN=([a-z]+)$/$1/,DEFAULT")
        .with(AUTHORIZER.0, AUTHORIZER.1)
        .with("super.users", &format!("User:ANONYMOUS;User:{CLIENT}"));
    let mut node = Node::create_with(context.implementation, &directory, &properties)?;
    scenario::run(SCENARIO, &node, context.options.record)?;
    node.stop()
}
