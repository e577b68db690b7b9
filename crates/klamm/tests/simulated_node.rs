//! Starts nodes and runs tools on simulated hosts.

use std::sync::Arc;

use klamm::{Node, NodeOptions};
use klamm_config::{NodeConfig, Properties};
use klamm_io::{Io, TaskKind};
use klamm_tools::{Terminal, execute};
use tokio::sync::oneshot;

pub(crate) fn parse_config(text: &str) -> Arc<NodeConfig> {
    Arc::new(NodeConfig::from_properties(&Properties::parse_text(text).unwrap(), &[]).unwrap())
}

/// Starts a node in a task of its host, and returns it or the reason why it failed.
pub(crate) async fn spawn_node(io: &Io, config: Arc<NodeConfig>) -> Result<Node, String> {
    let (sender, receiver) = oneshot::channel();
    let starting = Node::start(io.clone(), NodeOptions::new(config));
    io.tasks.spawn(TaskKind::Workload, async move {
        let _ = sender.send(starting.await);
    });
    receiver.await.unwrap().map_err(|error| error.to_string())
}

/// Returns a tool's exit code, standard output and standard error.
pub(crate) async fn run_tool(io: Io, tool: &str, args: &[String]) -> (u8, String, String) {
    let mut out = Vec::new();
    let mut err = Vec::new();
    let code = execute(tool, args, &mut Terminal::in_memory(&mut out, &mut err, io)).await;
    (code, String::from_utf8(out).unwrap(), String::from_utf8(err).unwrap())
}
