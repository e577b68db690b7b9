//! Installs the JavaScript client programs that use kafkajs. Scenarios run them as `kafkajs` and `kafkajs-*`.

use anyhow::Result;

use super::{node_packages, write_command};
use crate::layout;

pub(super) fn install() -> Result<()> {
    let sources = layout::sources("clients/node");
    let modules = node_packages(&sources, &layout::cache("node"))?;
    for (name, script) in [
        ("kafkajs", "client.js"),
        ("kafkajs-groups", "groups.js"),
        ("kafkajs-member", "member.js"),
        ("kafkajs-schema-registry", "schema-registry.js"),
    ] {
        let script = sources.join(script);
        // With any broker, kafkajs computes a negative delay until its first throttled response.
        let node = "node --disable-warning=TimeoutNegativeWarning";
        let line = format!("env NODE_PATH={} {node} {}", modules.display(), script.display());
        write_command(name, &line)?;
    }
    Ok(())
}
