//! `--describe --topology`: the processors of an application and how records flow between them.

use std::collections::BTreeSet;

use klamm_config::IN_MEMORY_TOPOLOGY_DESCRIPTIONS;
use klamm_protocol::messages::streams_group_describe_response::{
    DescribedGroup, TopologyDescription, TopologyDescriptionNode,
};
use serde_json::{Value, json};

use crate::failure::Failure;
use crate::group_command::print_error;
use crate::terminal::Terminal;

/// Prints a group's topology description. Returns whether a description was available.
pub(super) fn print(described: &DescribedGroup, terminal: &mut Terminal<'_>) -> Result<bool, Failure> {
    let group = &described.group_id;
    let message = match (described.topology_description_status, &described.topology_description) {
        (AVAILABLE, Some(description)) => {
            terminal.line(format_topology(description))?;
            return Ok(true);
        }
        (NOT_STORED, _) => format!("No topology description is stored for streams group '{group}'."),
        (ERROR, _) => format!(
            "The broker failed to fetch the topology description for streams group '{group}'. See the broker logs for \
             details."
        ),
        _ => format!("No topology description is available for streams group '{group}' (status: NOT_REQUESTED)."),
    };
    print_error(terminal, &message)?;
    if described.topology_description_status == NOT_STORED {
        terminal.error_line(format!(
            "Brokers store a description only if group.streams.topology.description.plugin.class is \
             {IN_MEMORY_TOPOLOGY_DESCRIPTIONS} and an instance with Kafka Streams 4.4 or later has run since the \
             group's coordinator started."
        ))?;
    }
    Ok(false)
}

pub(super) fn to_json(description: &TopologyDescription) -> Value {
    let node = |node: &TopologyDescriptionNode| {
        let kind = match node.node_type {
            SOURCE => "source",
            PROCESSOR => "processor",
            _ => "sink",
        };
        json!({
            "name": node.name,
            "type": kind,
            "sourceTopics": node.source_topics,
            "sinkTopic": node.sink_topic,
            "stores": node.stores,
            "successors": node.successors,
        })
    };
    let subtopologies = description.subtopologies.iter().map(|subtopology| {
        let nodes: Value = subtopology.nodes.iter().map(node).collect();
        json!({"subtopologyId": subtopology.subtopology_id, "nodes": nodes})
    });
    let stores = description.global_stores.iter();
    let stores = stores.map(|store| json!({"source": node(&store.source), "processor": node(&store.processor)}));
    json!({"subtopologies": subtopologies.collect::<Value>(), "globalStores": stores.collect::<Value>()})
}

fn format_topology(description: &TopologyDescription) -> String {
    let mut text = "Topologies:\n".to_owned();
    for subtopology in &description.subtopologies {
        text += &format!("   Sub-topology: {}\n", subtopology.subtopology_id);
        for node in &subtopology.nodes {
            text += &format!("    {}\n", format_node(node, &subtopology.nodes));
        }
        text.push('\n');
    }
    for (number, store) in (description.subtopologies.len()..).zip(&description.global_stores) {
        let nodes = [store.source.clone(), store.processor.clone()];
        text += &format!("   Sub-topology: {number} for global store (will not generate tasks)\n");
        for node in &nodes {
            text += &format!("    {}\n", format_node(node, &nodes));
        }
        text.push('\n');
    }
    text
}

/// Formats a topology node. The protocol lists only a node's successors, so its predecessors are found by searching the
/// nodes in `others`.
fn format_node(node: &TopologyDescriptionNode, others: &[TopologyDescriptionNode]) -> String {
    let name = &node.name;
    let successors = format_names(&node.successors);
    let predecessors = others.iter().filter(|other| other.successors.contains(name));
    let predecessors = format_names(predecessors.map(|other| &other.name));
    match node.node_type {
        SOURCE => format!(
            "Source: {name} (topics: {})\n      --> {successors}",
            format_list(&node.source_topics)
        ),
        PROCESSOR => format!(
            "Processor: {name} (stores: {})\n      --> {successors}\n      <-- {predecessors}",
            format_list(&node.stores)
        ),
        _ => format!(
            "Sink: {name} (topic: {})\n      <-- {predecessors}",
            node.sink_topic.as_deref().unwrap_or("null")
        ),
    }
}

fn format_names<'a>(names: impl IntoIterator<Item = &'a String>) -> String {
    let names: BTreeSet<&str> = names.into_iter().map(String::as_str).collect();
    if names.is_empty() {
        "none".to_owned()
    } else {
        Vec::from_iter(names).join(", ")
    }
}

fn format_list(names: &[String]) -> String {
    let names: BTreeSet<&str> = names.iter().map(String::as_str).collect();
    format!("[{}]", Vec::from_iter(names).join(", "))
}

/// The status codes that indicate whether a topology description is available. A broker plugin stores the descriptions.
const NOT_STORED: i8 = 1;
const ERROR: i8 = 2;
const AVAILABLE: i8 = 3;
/// The type codes of topology nodes. A node with any other type code is treated as a sink.
const SOURCE: i8 = 1;
const PROCESSOR: i8 = 2;

#[cfg(test)]
mod tests {
    use klamm_protocol::messages::streams_group_describe_response::TopologyDescriptionSubtopology;

    use super::*;

    #[test]
    fn nodes_list_their_predecessors_and_successors() {
        let node = |name: &str, node_type, successors: &[&str]| TopologyDescriptionNode {
            name: name.to_owned(),
            node_type,
            successors: successors.iter().map(|name| (*name).to_owned()).collect(),
            ..Default::default()
        };
        let mut source = node("in", SOURCE, &["count"]);
        source.source_topics = vec!["b".to_owned(), "a".to_owned()];
        let mut sink = node("out", 3, &[]);
        sink.sink_topic = Some("c".to_owned());
        let subtopology = TopologyDescriptionSubtopology {
            subtopology_id: "0".to_owned(),
            nodes: vec![source, node("count", PROCESSOR, &["out"]), sink],
            ..Default::default()
        };
        let description = TopologyDescription {
            subtopologies: vec![subtopology],
            ..Default::default()
        };
        assert_eq!(
            format_topology(&description),
            "Topologies:
   Sub-topology: 0
    Source: in (topics: [a, b])
      --> count
    Processor: count (stores: [])
      --> out
      <-- in
    Sink: out (topic: c)
      <-- count

"
        );
    }
}
