//! Topology descriptions (KIP-1331). A description is an application's processor graph. The coordinator requests it from a
//! member so that tools can display it.
//!
//! Descriptions are kept in memory, as in Kafka's `InMemoryTopologyDescriptionPlugin`. Unlike Kafka, Klamm writes no record
//! that marks a description as stored, so the next coordinator, whether Klamm or Kafka, requests the description again.
//! With such a record, a Kafka coordinator would not request the description and would have none to return.

use std::collections::BTreeSet;

use klamm_protocol::messages::streams_group_describe_response as describe;
use klamm_protocol::messages::streams_group_topology_description_update_request::{
    StreamsGroupTopologyDescriptionUpdateRequest as UpdateRequest, TopologyDescription, TopologyDescriptionNode,
};
use klamm_types::{ErrorCode, Timestamp};

use super::StreamsGroups;
use super::decider::Decider;
use super::event::StreamsEvent;
use super::member::Member;
use crate::GroupCoordinatorConfig;
use crate::group::Group;
use crate::group::modern::{ModernGroup, Rejection};
use crate::store::GroupStore;

/// The status of the description for one topology epoch.
#[derive(Debug)]
pub(super) struct Description {
    topology_epoch: i32,
    state: DescriptionState,
}

#[derive(Debug)]
enum DescriptionState {
    /// The description was requested. Requests back off exponentially, because members may be configured not to send one.
    Requested {
        at: Timestamp,
        backoff_ms: i64,
    },
    Stored {
        description: describe::TopologyDescription,
        size_bytes: usize,
    },
    TooLarge,
}

impl Description {
    pub(super) fn size_bytes(&self) -> usize {
        match &self.state {
            DescriptionState::Stored { size_bytes, .. } => *size_bytes,
            DescriptionState::Requested { .. } | DescriptionState::TooLarge => 0,
        }
    }

    /// Returns the description for StreamsGroupDescribe, or `None` if none is stored for this topology epoch.
    pub(super) fn for_epoch(&self, topology_epoch: i32) -> Option<describe::TopologyDescription> {
        match &self.state {
            DescriptionState::Stored { description, .. } if self.topology_epoch == topology_epoch => {
                Some(description.clone())
            }
            _ => None,
        }
    }
}

/// Runs the checks on a description update that do not depend on the group's state.
pub(super) fn check_request(request: &UpdateRequest, config: &GroupCoordinatorConfig) -> Result<(), Rejection> {
    if !config.stores_topology_descriptions {
        let message = "The broker has no streams group topology description plugin configured.";
        return Err(Rejection::new(ErrorCode::UNSUPPORTED_VERSION, message.to_owned()));
    }
    match (request.member_id.trim(), request.group_id.trim()) {
        ("", _) => Err(invalid("MemberId can't be empty.".to_owned())),
        (_, "") => Err(invalid("GroupId can't be empty.".to_owned())),
        _ => Ok(()),
    }
}

impl Decider<'_> {
    /// Returns whether the member must send the description. The coordinator requests it from one member at a time, and
    /// never from a member with a stale topology.
    pub(super) fn request_description_if_due(&mut self, member: &Member, topology_epoch: i32) -> bool {
        if !self.decision.config.stores_topology_descriptions || member.metadata.topology_epoch < topology_epoch {
            return false;
        }
        let known = self.soft.description.as_ref();
        let now = self.decision.now;
        let known = known.filter(|known| known.topology_epoch == topology_epoch);
        let backoff_ms = match known.map(|known| &known.state) {
            None => INITIAL_BACKOFF_MS,
            // The backoff also ends if the clock was set back.
            Some(&DescriptionState::Requested { at, backoff_ms }) if !(at..at.plus_ms(backoff_ms)).contains(&now) => {
                BACKOFF_MS_MAX.min(2 * backoff_ms)
            }
            Some(_) => return false,
        };
        let state = DescriptionState::Requested { at: now, backoff_ms };
        self.soft.description = Some(Description { topology_epoch, state });
        self.log_event(StreamsEvent::DescriptionRequested { epoch: topology_epoch });
        true
    }

    /// Stores a description, provided that it needs at most `available_bytes` of memory.
    pub(super) fn update_description(
        &mut self,
        request: &UpdateRequest,
        available_bytes: usize,
    ) -> Result<(), Rejection> {
        self.find_member(&request.member_id)?;
        let topology_epoch = self.group.topology().map_or(-1, |topology| topology.epoch);
        if request.topology_epoch != topology_epoch {
            return Err(invalid(format!(
                "Topology epoch {} does not match the group's current topology epoch {topology_epoch}.",
                request.topology_epoch
            )));
        }
        check_nodes(&request.topology_description)?;
        let size_bytes = size_bytes(&request.topology_description);
        if size_bytes > available_bytes {
            // Stop requesting the description only if it exceeds the per-group limit. A smaller description is requested
            // again later, because other groups may free memory.
            if size_bytes > BYTES_MAX {
                let state = DescriptionState::TooLarge;
                self.soft.description = Some(Description { topology_epoch, state });
            }
            let message = format!(
                "The topology description of {size_bytes} bytes exceeds the available capacity of {available_bytes} bytes."
            );
            return Err(Rejection::new(
                ErrorCode::STREAMS_TOPOLOGY_DESCRIPTION_UPDATE_FAILED,
                message,
            ));
        }
        let description = to_described_topology(request.topology_description.clone());
        let state = DescriptionState::Stored {
            description,
            size_bytes,
        };
        self.soft.description = Some(Description { topology_epoch, state });
        Ok(())
    }
}

impl StreamsGroups {
    /// Returns the total size of all stored descriptions.
    pub(crate) fn description_bytes(&self) -> usize {
        let descriptions = self.groups.values().flat_map(|group| &group.description);
        descriptions.map(Description::size_bytes).sum()
    }

    /// Returns the memory available for this request's description. If too little memory is free and the sender is a group
    /// member, the descriptions of empty groups are evicted first.
    pub(super) fn free_memory_for_description(&mut self, request: &UpdateRequest, store: &GroupStore) -> usize {
        let id = request.group_id.as_str();
        let is_member =
            matches!(store.get(id), Some(Group::Streams(group)) if group.member(&request.member_id).is_some());
        if is_member && self.description_bytes() + BYTES_MAX > PARTITION_BYTES_MAX {
            for (id, soft) in &mut self.groups {
                if !matches!(store.get(id), Some(Group::Streams(group)) if !group.is_empty()) {
                    soft.description = None;
                }
            }
        }
        let own = self.groups.get(id).and_then(|soft| soft.description.as_ref());
        let other_groups_bytes = self.description_bytes() - own.map_or(0, Description::size_bytes);
        BYTES_MAX.min(PARTITION_BYTES_MAX.saturating_sub(other_groups_bytes))
    }
}

/// Returns a description's size in memory. Each describe response allocates the same amount again. An empty node is about
/// twenty times larger in memory than on the wire.
fn size_bytes(description: &TopologyDescription) -> usize {
    let name = |name: &String| size_of::<String>() + name.len();
    let node = |node: &TopologyDescriptionNode| {
        let lists = [&node.source_topics, &node.stores, &node.successors]
            .into_iter()
            .flatten();
        let names: usize = lists.chain([&node.name]).chain(&node.sink_topic).map(name).sum();
        size_of::<describe::TopologyDescriptionNode>() + names
    };
    let subtopologies = description.subtopologies.iter().map(|subtopology| {
        let nodes: usize = subtopology.nodes.iter().map(node).sum();
        size_of::<describe::TopologyDescriptionSubtopology>() + name(&subtopology.subtopology_id) + nodes
    });
    let stores = description.global_stores.iter();
    subtopologies
        .chain(stores.map(|store| node(&store.source) + node(&store.processor)))
        .sum()
}

fn check_nodes(description: &TopologyDescription) -> Result<(), Rejection> {
    let check = |node: &TopologyDescriptionNode| match node.node_type {
        SOURCE | PROCESSOR | SINK => Ok(node.node_type),
        unknown => Err(invalid(format!("Unknown topology node type: {unknown}"))),
    };
    for node in description
        .subtopologies
        .iter()
        .flat_map(|subtopology| &subtopology.nodes)
    {
        check(node)?;
    }
    for store in &description.global_stores {
        if (check(&store.source)?, check(&store.processor)?) != (SOURCE, PROCESSOR) {
            return Err(invalid(
                "Global store must be composed of a source and a processor node.".to_owned(),
            ));
        }
    }
    Ok(())
}

fn invalid(message: String) -> Rejection {
    Rejection::new(ErrorCode::INVALID_REQUEST, message)
}

fn to_described_topology(description: TopologyDescription) -> describe::TopologyDescription {
    let subtopologies = description.subtopologies.into_iter();
    let subtopologies = subtopologies.map(|subtopology| describe::TopologyDescriptionSubtopology {
        subtopology_id: subtopology.subtopology_id,
        nodes: subtopology.nodes.into_iter().map(to_described_node).collect(),
        ..Default::default()
    });
    let stores = description.global_stores.into_iter();
    let stores = stores.map(|store| describe::TopologyDescriptionGlobalStore {
        source: to_described_node(store.source),
        processor: to_described_node(store.processor),
        ..Default::default()
    });
    describe::TopologyDescription {
        subtopologies: subtopologies.collect(),
        global_stores: stores.collect(),
        ..Default::default()
    }
}

/// Converts a node for the describe response, keeping only the fields of its type and removing duplicate names.
fn to_described_node(node: TopologyDescriptionNode) -> describe::TopologyDescriptionNode {
    let names = |mut names: Vec<String>, is_applicable: bool| {
        let mut seen = BTreeSet::new();
        names.retain(|name| is_applicable && seen.insert(name.clone()));
        names
    };
    describe::TopologyDescriptionNode {
        name: node.name,
        node_type: node.node_type,
        source_topics: names(node.source_topics, node.node_type == SOURCE),
        sink_topic: node.sink_topic.filter(|_| node.node_type == SINK),
        stores: names(node.stores, node.node_type == PROCESSOR),
        successors: names(node.successors, true),
        ..Default::default()
    }
}

/// The size limit for one group's description: about 3,000 processors.
const BYTES_MAX: usize = 1 << 20;
/// The size limit for the descriptions of all groups in one `__consumer_offsets` partition.
const PARTITION_BYTES_MAX: usize = 2 << 20;
const INITIAL_BACKOFF_MS: i64 = 30_000;
const BACKOFF_MS_MAX: i64 = 3_600_000;
/// Values of `TopologyDescriptionNode.NodeType`.
const SOURCE: i8 = 1;
const PROCESSOR: i8 = 2;
const SINK: i8 = 3;
