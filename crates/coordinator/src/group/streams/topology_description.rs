//! Descriptions of topologies (KIP-1331): the processors of an application, which a member is asked for and tools show.
//!
//! They are kept as by Kafka's `InMemoryTopologyDescriptionPlugin`, with one difference: no record says that there is one. So the next
//! coordinator, of either implementation, asks for it again, where Kafka would believe its record and have none to show.

use std::collections::BTreeSet;

use klamm_protocol::messages::streams_group_describe_response as told;
use klamm_protocol::messages::streams_group_topology_description_update_request::{
    StreamsGroupTopologyDescriptionUpdateRequest as Update, TopologyDescription, TopologyDescriptionNode,
};
use klamm_protocol::{Decoder, Message};
use klamm_types::{ErrorCode, Timestamp};

use super::decider::Decider;
use super::event::StreamsEvent;
use super::member::Member;
use crate::GroupCoordinatorConfig;
use crate::group::modern::Refused;

/// What is known of the description of one topology epoch.
#[derive(Debug)]
pub(super) struct Description {
    topology_epoch: i32,
    state: State,
}

#[derive(Debug)]
enum State {
    /// Members may be configured to send none: they are asked more and more seldom.
    Asked {
        at: Timestamp,
        pause_ms: i64,
    },
    /// The update as it came, which is a fraction of what it takes decoded.
    Kept(Box<[u8]>),
    TooLarge,
}

impl Description {
    pub(super) fn size_bytes(&self) -> usize {
        match &self.state {
            State::Kept(bytes) => bytes.len(),
            State::Asked { .. } | State::TooLarge => 0,
        }
    }

    /// As StreamsGroupDescribe shows it; nothing if none of this topology epoch is kept.
    pub(super) fn told(&self, topology_epoch: i32) -> Option<told::TopologyDescription> {
        let State::Kept(bytes) = &self.state else { return None };
        let update = Update::decode(&mut Decoder::new(bytes), VERSION).ok()?;
        (self.topology_epoch == topology_epoch).then(|| told_description(update.topology_description))
    }
}

/// What is wrong with an update by itself.
pub(super) fn check_request(request: &Update, config: &GroupCoordinatorConfig) -> Result<(), Refused> {
    if !config.keeps_topology_descriptions {
        let message = "The broker has no streams group topology description plugin configured.";
        return Err(Refused::new(ErrorCode::UNSUPPORTED_VERSION, message.to_owned()));
    }
    match (request.member_id.trim(), request.group_id.trim()) {
        ("", _) => Err(invalid("MemberId can't be empty.".to_owned())),
        (_, "") => Err(invalid("GroupId can't be empty.".to_owned())),
        _ => Ok(()),
    }
}

impl Decider<'_> {
    /// Whether the member is to send the description. One is asked at a time, and none whose topology is behind.
    pub(super) fn asks_for_description(&mut self, member: &Member, topology_epoch: i32) -> bool {
        if !self.decision.config.keeps_topology_descriptions || member.metadata.topology_epoch < topology_epoch {
            return false;
        }
        let (known, now) = (self.soft.description.as_ref(), self.decision.now);
        let known = known.filter(|known| known.topology_epoch == topology_epoch);
        let pause_ms = match known.map(|known| &known.state) {
            None => FIRST_PAUSE_MS,
            // A clock that was set back ends the pause too.
            Some(&State::Asked { at, pause_ms }) if !(at..at.plus_ms(pause_ms)).contains(&now) => {
                PAUSE_MS_MAX.min(2 * pause_ms)
            }
            Some(_) => return false,
        };
        let state = State::Asked { at: now, pause_ms };
        self.soft.description = Some(Description { topology_epoch, state });
        self.tell(StreamsEvent::DescriptionAsked { epoch: topology_epoch });
        true
    }

    pub(super) fn update_description(&mut self, request: &Update) -> Result<(), Refused> {
        if self.group.member(&request.member_id).is_none() {
            return Err(self.unknown_member(&request.member_id));
        }
        let topology_epoch = self.group.topology().map_or(-1, |topology| topology.epoch);
        if request.topology_epoch != topology_epoch {
            return Err(invalid(format!(
                "Topology epoch {} does not match the group's current topology epoch {topology_epoch}.",
                request.topology_epoch
            )));
        }
        check_nodes(&request.topology_description)?;
        let fits = request.encoded_size(VERSION).is_ok_and(|size| size <= BYTES_MAX);
        let bytes = fits.then(|| request.to_bytes(VERSION).ok()).flatten();
        let state = bytes.map_or(State::TooLarge, |bytes| State::Kept(bytes.into()));
        self.soft.description = Some(Description { topology_epoch, state });
        if !fits {
            let message =
                format!("The description of the topology takes more than {BYTES_MAX} bytes, and is not kept.");
            return Err(Refused::new(
                ErrorCode::STREAMS_TOPOLOGY_DESCRIPTION_UPDATE_FAILED,
                message,
            ));
        }
        Ok(())
    }
}

fn check_nodes(description: &TopologyDescription) -> Result<(), Refused> {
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

fn invalid(message: String) -> Refused {
    Refused::new(ErrorCode::INVALID_REQUEST, message)
}

fn told_description(description: TopologyDescription) -> told::TopologyDescription {
    let subtopologies = description.subtopologies.into_iter();
    let subtopologies = subtopologies.map(|subtopology| told::TopologyDescriptionSubtopology {
        subtopology_id: subtopology.subtopology_id,
        nodes: subtopology.nodes.into_iter().map(told_node).collect(),
        ..Default::default()
    });
    let stores = description.global_stores.into_iter();
    let stores = stores.map(|store| told::TopologyDescriptionGlobalStore {
        source: told_node(store.source),
        processor: told_node(store.processor),
        ..Default::default()
    });
    told::TopologyDescription {
        subtopologies: subtopologies.collect(),
        global_stores: stores.collect(),
        ..Default::default()
    }
}

/// With the fields that a node of its type has, and each name once.
fn told_node(node: TopologyDescriptionNode) -> told::TopologyDescriptionNode {
    let names = |mut names: Vec<String>, has_them: bool| {
        let mut seen = BTreeSet::new();
        names.retain(|name| has_them && seen.insert(name.clone()));
        names
    };
    told::TopologyDescriptionNode {
        name: node.name,
        node_type: node.node_type,
        source_topics: names(node.source_topics, node.node_type == SOURCE),
        sink_topic: node.sink_topic.filter(|_| node.node_type == SINK),
        stores: names(node.stores, node.node_type == PROCESSOR),
        successors: names(node.successors, true),
        ..Default::default()
    }
}

const VERSION: i16 = 0;
/// Of one group: as much as the record of its topology may take. That is some ten thousand processors.
const BYTES_MAX: usize = 1 << 20;
const FIRST_PAUSE_MS: i64 = 30_000;
const PAUSE_MS_MAX: i64 = 3_600_000;
/// `TopologyDescriptionNode.NodeType`
const SOURCE: i8 = 1;
const PROCESSOR: i8 = 2;
const SINK: i8 = 3;
