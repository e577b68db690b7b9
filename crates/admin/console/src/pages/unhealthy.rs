//! `/unhealthy`: the offline and under-replicated partitions, by cause. Also renders their summary for the cluster page, whose
//! length must not depend on the number of partitions.

use axum::extract::Query;
use klamm_config::keys;
use klamm_lifecycle::ElectionPreview;
use klamm_metadata::{LogRanking, MetadataImage};
use klamm_types::TopicPartition;
use maud::{Html, html};
use serde::Deserialize;

use super::{Page, Section, Visit, acl_note};
use crate::cluster::Cluster;
use crate::cluster::health::{self, AffectedPartitions, Cause, PartitionProblem, UnhealthyPartition};
use crate::render::{Paging, count, first_few, or_dash, plural, table, topic_link, url};
use crate::visitor::Visitor;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Params {
    /// The [`Cause::key`] of the partitions to list. If it is empty, all unhealthy partitions are listed.
    cause: String,
    causes: String,
    page: String,
}

pub(crate) async fn page(Visit(console, visitor): Visit, Query(params): Query<Params>) -> Page {
    let is_current = console.has_current_metadata().await;
    let published = console.cluster.published();
    let image = &published.image;
    let mut unhealthy = find(&console.cluster, image, &visitor);
    let mut causes = health::group_by_cause(image, &unhealthy);
    if !params.cause.is_empty() {
        causes.retain(|(cause, _)| cause.key() == params.cause);
        unhealthy.retain(|entry| {
            entry
                .causes(image)
                .any(|cause| causes.iter().any(|(selected, _)| *selected == cause))
        });
    }
    let paging = Paging::new(&params.page, unhealthy.len());
    let causes_paging = Paging::new(&params.causes, causes.len());
    let mut previews = leaderless(paging.rows(&unhealthy));
    console.cluster.read_candidate_logs(&mut previews).await;
    let head = html! { th { "Topic" } th.n { "Partition" } th { "State" } th { "In sync" } th { "Reason" } };
    let body = html! {
        div.title {
            h1 { "Unhealthy partitions" }
            @if !params.cause.is_empty() { a.button href="/unhealthy" { "Show all causes" } }
        }
        div #unhealthy data-live {
            @if unhealthy.is_empty() && !is_current {
                (verdict(&visitor, is_current))
            } @else if unhealthy.is_empty() {
                p.notice { @if params.cause.is_empty() { "No unhealthy partitions." } @else { "This cause no longer affects any partition." } }
            } @else {
                h2 { "Causes" }
                (causes_table(causes_paging.rows(&causes)))
                (causes_paging.links("/unhealthy", &[], "causes"))
                h2 { "Partitions" }
                (table("Partitions", head, html! { @for entry in paging.rows(&unhealthy) { (partition_row(image, entry)) } }))
                (paging.links("/unhealthy", &[("cause", &params.cause)], "page"))
                @if !previews.is_empty() { (candidates(&previews)) }
            }
        }
        (acl_note(&visitor, "topics"))
    };
    Page::new(Section::Cluster, "Unhealthy partitions", body).live()
}

/// Returns the unhealthy partitions of the topics that the visitor may see, the most severe first.
pub(super) fn find<'a>(cluster: &Cluster, image: &'a MetadataImage, visitor: &Visitor) -> Vec<UnhealthyPartition<'a>> {
    let min_isr = cluster.config().get(keys::MIN_INSYNC_REPLICAS);
    let topics = image.topics.iter().filter(|topic| visitor.sees_topic(&topic.name));
    let mut unhealthy: Vec<_> = topics
        .flat_map(|topic| health::unhealthy_partitions(image, topic, min_isr))
        .map(|entry| entry.restrict(|permission| visitor.may(permission)))
        .collect();
    unhealthy.sort_by_key(|entry| (entry.problem, &entry.topic.name));
    unhealthy
}

/// Renders the verdict for an image without unhealthy partitions. It covers only the topics that the visitor may see.
pub(super) fn verdict(visitor: &Visitor, is_metadata_current: bool) -> Html {
    html! {
        @if !is_metadata_current {
            p.notice.warn { "The health of the partitions is unknown until this broker confirms that its metadata is current." }
        } @else if visitor.is_limited_by_acls() {
            p.notice.good { "The partitions that you may describe have a leader, and their replicas are in sync." }
        } @else {
            p.notice.good { "Every partition has a leader, and all replicas are in sync." }
        }
    }
}

/// Renders the effects of the unhealthy partitions and their most severe causes.
pub(super) fn summary(image: &MetadataImage, unhealthy: &[UnhealthyPartition<'_>]) -> Html {
    let count_of = |problem| unhealthy.iter().filter(|entry| entry.problem == problem).count();
    let effects = [
        (
            PartitionProblem::Offline,
            "without a leader: unavailable for reads and writes.",
        ),
        (
            PartitionProblem::UnderMinIsr,
            "under min.insync.replicas: produce requests with acks=all are rejected.",
        ),
        (
            PartitionProblem::UnderReplicated,
            if unhealthy.iter().all(|entry| entry.min_isr.is_some()) {
                "with out-of-sync replicas: available, but with reduced redundancy."
            } else {
                "with out-of-sync replicas: produce requests with acks=all may be rejected."
            },
        ),
    ];
    let causes = health::group_by_cause(image, unhealthy);
    html! {
        h2 { "Unhealthy partitions" }
        @for (problem, effect) in effects.into_iter().filter(|(problem, _)| count_of(*problem) > 0) {
            p class={ "notice " (severity(problem)) } { (plural(count_of(problem), "partition")) " " (effect) }
        }
        (causes_table(&causes[..causes.len().min(CAUSES_SHOWN)]))
        @if causes.len() > CAUSES_SHOWN { p { a href="/unhealthy" { "Show all " (count(causes.len())) " causes" } } }
    }
}

fn causes_table(causes: &[(Cause, AffectedPartitions<'_>)]) -> Html {
    let head = html! {
        th { "Cause" } th.n { "No leader" } th.n { "Under min ISR" } th.n { "Under-replicated" } th { "Topics" }
    };
    let rows = html! {
        @for (cause, affected) in causes {
            tr {
                td.prose { a href=(url("/unhealthy", &[("cause", &cause.key())])) { (cause) } }
                @for partitions in affected.counts { td.n { (or_dash((partitions > 0).then(|| count(partitions)))) } }
                td.prose { (first_few(&affected.topics, TOPICS_SHOWN, |topic| topic_link(topic))) }
            }
        }
    };
    table("Causes", head, rows)
}

fn partition_row(image: &MetadataImage, entry: &UnhealthyPartition<'_>) -> Html {
    html! {
        tr {
            td.name { (topic_link(&entry.topic.name)) }
            td.n { (entry.partition) }
            td { (state(entry.problem)) }
            td {
                (entry.registration.isr.len()) " of " (entry.registration.replicas.len())
                @if let Some(min_isr) = entry.min_isr { ", " (min_isr) " needed" }
            }
            td.prose { (entry.reasons(image).join(" ")) }
        }
    }
}

fn leaderless(unhealthy: &[UnhealthyPartition<'_>]) -> Vec<ElectionPreview> {
    let entries = unhealthy
        .iter()
        .filter(|entry| !entry.registration.has_leader() && entry.registration.replicas.len() > 1);
    let previews = entries.map(|entry| {
        let name = TopicPartition::new(&entry.topic.name, entry.partition.0);
        ElectionPreview::new(name, LogRanking::of(entry.registration), &entry.registration.elr)
    });
    previews.collect()
}

fn candidates(previews: &[ElectionPreview]) -> Html {
    let rows = html! {
        @for preview in previews {
            tr {
                td.name { (topic_link(&preview.name.topic)) }
                td.n { (preview.name.partition) }
                td.prose { @for sentence in preview.describe_wait(None).into_iter().chain(preview.describe()) { div { (sentence) "." } } }
            }
        }
    };
    html! {
        h2 { "Leader candidates" }
        (table("Leader candidates", html! { th { "Topic" } th.n { "Partition" } th { "Logs" } }, rows))
    }
}

fn severity(problem: PartitionProblem) -> &'static str {
    if problem == PartitionProblem::UnderReplicated {
        "warn"
    } else {
        "bad"
    }
}

pub(super) fn state(problem: PartitionProblem) -> Html {
    let word = match problem {
        PartitionProblem::Offline => "no leader",
        PartitionProblem::UnderMinIsr => "under min ISR",
        PartitionProblem::UnderReplicated => "under-replicated",
    };
    html! { span class={ "tag " (severity(problem)) } { (word) } }
}

const CAUSES_SHOWN: usize = 6;
const TOPICS_SHOWN: usize = 3;
