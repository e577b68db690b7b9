//! The sections of the group page that only a streams group has: its members' tasks and its topology.

use klamm_protocol::messages::streams_group_describe_response::{
    Assignment, Member, Subtopology, TaskIds, TaskOffset, TopicInfo, TopologyDescription, TopologyDescriptionNode,
};
use maud::{Html, html};

use crate::cluster::groups::Group;
use crate::render::{Paging, count, endpoint_host, first_few, name, plural, table, topic_link};

/// Renders the tasks of one page of members, and one page of subtopologies.
pub(super) fn sections(group: &Group, members_page: &str, topology_page: &str) -> Html {
    let members = Paging::new(members_page, group.members.len()).rows(&group.members);
    let topology_epoch = group.details.topology.as_ref().map(|topology| topology.epoch);
    let head = html! { th { "Client" } th { "Process" } th { "Active" } th { "Standby" } th { "Warm-up" } };
    let rows = html! { @for member in members.iter().filter_map(|member| member.streams.as_ref()) { (task_row(member, topology_epoch)) } };
    html! {
        @if !members.is_empty() {
            section {
                h2 { "Tasks" }
                (table("Tasks", head, rows))
                p.faint { "A task is named after its subtopology and partition. Its lag is in changelog records, if the member reports it." }
            }
        }
        @if let Some(epoch) = topology_epoch { section { h2 { "Topology, epoch " (epoch) } (topology(group, topology_page)) } }
    }
}

fn task_row(member: &Member, topology_epoch: Option<i32>) -> Html {
    let cell = |select: fn(&Assignment) -> &[TaskIds]| {
        let current = task_ids(select(&member.assignment));
        let target = task_ids(select(&member.target_assignment));
        html! {
            td.name {
                (first_few(&current, ITEMS_SHOWN, |task| task_with_lag(member, *task)))
                @if target != current {
                    div.faint { "target: " (first_few(&target, ITEMS_SHOWN, |(subtopology, partition)| html! { (name(subtopology)) "_" (partition) })) }
                }
            }
        }
    };
    html! {
        tr {
            td.name {
                (name(&member.client_id))
                @if topology_epoch.is_some_and(|epoch| epoch != member.topology_epoch) { " " span.tag.warn { "topology epoch " (member.topology_epoch) } }
                @if member.is_classic { " " span.tag { "classic protocol" } }
            }
            td.name {
                (name(&member.process_id))
                @if let Some(endpoint) = &member.user_endpoint { div.faint { (endpoint_host(&endpoint.host)) ":" (endpoint.port) } }
                @if !member.client_tags.is_empty() {
                    div.faint { (first_few(&member.client_tags, TAGS_SHOWN, |tag| html! { (name(&tag.key)) "=" (name(&tag.value)) })) }
                }
            }
            (cell(|tasks| &tasks.active_tasks)) (cell(|tasks| &tasks.standby_tasks)) (cell(|tasks| &tasks.warmup_tasks))
        }
    }
}

/// Returns the subtopology and partition of each task, sorted.
fn task_ids(tasks: &[TaskIds]) -> Vec<(&str, i32)> {
    let ids = tasks.iter().flat_map(|tasks| {
        tasks
            .partitions
            .iter()
            .map(|partition| (tasks.subtopology_id.as_str(), *partition))
    });
    let mut ids: Vec<_> = ids.collect();
    ids.sort_unstable();
    ids
}

fn task_with_lag(member: &Member, (subtopology, partition): (&str, i32)) -> Html {
    let offset_in = |offsets: &[TaskOffset]| {
        let task = offsets
            .iter()
            .find(|task| task.partition == partition && task.subtopology_id == subtopology);
        task.map(|task| task.offset).filter(|offset| *offset >= 0)
    };
    let lag = offset_in(&member.task_end_offsets).zip(offset_in(&member.task_offsets));
    html! { (name(subtopology)) "_" (partition) @if let Some((end, offset)) = lag { span.faint { " (lag " (count((end - offset).max(0))) ")" } } }
}

fn topology(group: &Group, page: &str) -> Html {
    let subtopologies = group.details.subtopologies();
    let paging = Paging::new(page, subtopologies.len());
    let head = html! {
        th { "Subtopology" } th { "Source topics" } th { "Repartition sources" } th { "Repartition sinks" } th { "Changelogs" }
    };
    html! {
        @if subtopologies.is_empty() {
            p.faint { "The topology is not configured yet. A source topic may be missing, or its partition count may not match." }
        } @else {
            (table("Topology", head, html! { @for subtopology in paging.rows(subtopologies) { (subtopology_row(subtopology)) } }))
            (paging.links("/group", &[("id", &group.id)], "topology"))
        }
        @if let Some(description) = &group.details.topology_description { (processors(description)) }
    }
}

fn subtopology_row(subtopology: &Subtopology) -> Html {
    let topics = |topics: &[String]| first_few(topics, ITEMS_SHOWN, |topic| topic_link(topic));
    let internal_topics = |topics: &[TopicInfo]| {
        first_few(
            topics,
            ITEMS_SHOWN,
            |topic| html! { (topic_link(&topic.name)) span.faint { " (" (plural(topic.partitions, "partition")) ")" } },
        )
    };
    html! {
        tr {
            td { (name(&subtopology.subtopology_id)) }
            td.name { (topics(&subtopology.source_topics)) }
            td.name { (internal_topics(&subtopology.repartition_source_topics)) }
            td.name { (topics(&subtopology.repartition_sink_topics)) }
            td.name { (internal_topics(&subtopology.state_changelog_topics)) }
        }
    }
}

fn processors(description: &TopologyDescription) -> Html {
    let subtopologies = description.subtopologies.iter();
    let nodes = subtopologies.flat_map(|subtopology| {
        subtopology
            .nodes
            .iter()
            .map(|node| (subtopology.subtopology_id.as_str(), node))
    });
    let global_nodes = description
        .global_stores
        .iter()
        .flat_map(|store| [&store.source, &store.processor]);
    let nodes: Vec<_> = nodes.chain(global_nodes.map(|node| ("global", node))).collect();
    let head = html! { th { "Subtopology" } th { "Node" } th { "Uses" } th { "Forwards to" } };
    html! {
        h2 { "Processors" }
        (table("Processors", head, html! { @for (subtopology, node) in nodes.iter().take(NODES_SHOWN) { (processor_row(subtopology, node)) } }))
        @if nodes.len() > NODES_SHOWN { p.faint { "And " (plural(nodes.len() - NODES_SHOWN, "more node")) "." } }
    }
}

fn processor_row(subtopology: &str, node: &TopologyDescriptionNode) -> Html {
    let names = |names: &[String]| first_few(names, ITEMS_SHOWN, |one| html! { (name(one)) });
    html! {
        tr {
            td { (name(subtopology)) }
            td.name { (name(&node.name)) }
            td.name {
                @if !node.source_topics.is_empty() { "reads " (first_few(&node.source_topics, ITEMS_SHOWN, |topic| topic_link(topic))) }
                @if let Some(topic) = &node.sink_topic { "writes " (topic_link(topic)) }
                @if !node.stores.is_empty() { "stores " (names(&node.stores)) }
            }
            td.name { (names(&node.successors)) }
        }
    }
}

const ITEMS_SHOWN: usize = 40;
const TAGS_SHOWN: usize = 10;
const NODES_SHOWN: usize = 500;
