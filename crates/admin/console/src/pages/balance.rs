//! `/balance`: the load of each broker now and after the balancer's plan, the moves in progress, and the planned moves.

use axum::extract::Query;
use klamm_balancer::{BalancerMode, OngoingMove, Report, Settings};
use klamm_planner::{BlockedPartition, BrokerLoad, BrokerSummary, Move};
use klamm_types::{NodeId, TopicPartition};
use maud::{Html, html};
use serde::Deserialize;

use super::{Page, PageResult, Section, Visit, acl_note};
use crate::render::{
    Name, Paging, broker_link, bytes, count, duration, figure, freshness, name, or_dash, table, topic_link,
};
use crate::visitor::Visitor;

/// The page numbers of the three lists.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Params {
    moving: String,
    blocked: String,
    page: String,
}

/// One column of the distribution chart.
struct Measure {
    label: &'static str,
    of: fn(&BrokerLoad) -> u64,
    show: fn(u64) -> String,
}

pub(crate) async fn page(Visit(console, visitor): Visit, Query(params): Query<Params>) -> PageResult {
    Section::Balance.require_access(&visitor)?;
    let result = console.surveys.balance.get().await;
    let body = html! {
        h1 { "Balance" }
        div #balance data-live {
            (freshness("Balance", result.as_ref()))
            @match result.as_deref() {
                Some(Ok((settings, report))) => {
                    (summary(settings, report))
                    (distribution(&report.plan.brokers))
                    (lists(report, &visitor, &params))
                },
                Some(Err(failure)) => p.notice.bad { "The balance is unknown: " (Name(&failure.reason, MESSAGE_LENGTH_MAX)) },
                None => {},
            }
        }
        (acl_note(&visitor, "topics"))
    };
    Ok(Page::new(Section::Balance, "Balance", body).live())
}

fn summary(settings: &Settings, report: &Report) -> Html {
    html! {
        dl.figures {
            (figure("State", report.state()))
            (figure("Continuous mode", settings.mode.name()))
            (figure("Moves in progress", count(report.moves.len())))
            (figure("Planned moves", count(report.plan.moves.len())))
            (figure("Left to copy", bytes(report.total_remaining_bytes() as f64)))
            (figure("Plan at full speed", duration(report.plan.duration_at(settings.throttle).as_secs_f64())))
        }
        @if let Some(pause) = &report.pause { p.notice.warn { "No move starts while " (pause.to_string()) "." } }
        @if report.state() == "unbalanced" && settings.mode != BalancerMode::Auto {
            p.faint { "Run klamm balance apply to execute the plan, or set klamm.balancer.mode to auto." }
        }
        @for note in &report.plan.notes { p.notice { (Name(&note.to_string(), MESSAGE_LENGTH_MAX)) } }
    }
}

/// Renders a bar chart with one row per broker. Each value is also given as text.
fn distribution(brokers: &[BrokerSummary]) -> Html {
    let top = |measure: &Measure| {
        let loads = brokers.iter().flat_map(|broker| [&broker.before, &broker.after]);
        loads.map(measure.of).max().unwrap_or(0)
    };
    let columns: Vec<(&Measure, u64)> = MEASURES.iter().map(|measure| (measure, top(measure))).collect();
    let head =
        html! { th { "Broker" } th { "Rack" } th { "State" } @for (measure, _) in &columns { th { (measure.label) } } };
    let rows = html! {
        @for broker in brokers {
            tr {
                td { (broker_link(NodeId(broker.id))) }
                td { (or_dash(broker.rack.as_deref().map(name))) }
                td { (broker.state) }
                @for (measure, top) in &columns { td { (bars(measure, broker, *top)) } }
            }
        }
    };
    html! {
        h2 { "Distribution" }
        (table("Distribution", head, rows))
        p.faint { "The upper bar shows the current value, and the lower bar the value after the plan." }
    }
}

fn bars(measure: &Measure, broker: &BrokerSummary, top: u64) -> Html {
    let now = (measure.of)(&broker.before);
    let planned = (measure.of)(&broker.after);
    let width = |value: u64| format!("{:.1}", value as f64 * 100.0 / top.max(1) as f64);
    html! {
        ((measure.show)(now)) @if planned != now { " → " ((measure.show)(planned)) }
        svg.bars viewBox="0 0 100 10" preserveAspectRatio="none" aria-hidden="true" {
            rect.now y="0" height="4" width=(width(now)) {}
            rect.planned y="6" height="4" width=(width(planned)) {}
        }
    }
}

fn lists(report: &Report, visitor: &Visitor, params: &Params) -> Html {
    let sees = |partition: &TopicPartition| visitor.sees_topic(&partition.topic);
    let moving: Vec<&OngoingMove> = report.moves.iter().filter(|ongoing| sees(&ongoing.partition)).collect();
    let blocked: Vec<&BlockedPartition> = report
        .blocked
        .iter()
        .filter(|blocked| sees(&blocked.partition))
        .collect();
    let planned: Vec<&Move> = report
        .plan
        .moves
        .iter()
        .filter(|planned| sees(&planned.partition))
        .collect();
    let moving_head = html! { th { "Move" } th { "Started by" } th { "Progress" } th.n { "Left" } th { "Problem" } };
    let blocked_head = html! { th { "Reason to move" } th { "Problem" } };
    let planned_head = html! { th { "Move" } th.n { "Size" } th { "Reason" } };
    html! {
        (list("Moves in progress", moving_head, &moving, ("moving", &params.moving), ongoing_row))
        (list("Partitions that cannot move", blocked_head, &blocked, ("blocked", &params.blocked), blocked_row))
        (list("Planned moves", planned_head, &planned, ("page", &params.page), planned_row))
    }
}

/// Renders one page of a list of partitions, or nothing if the list is empty. `page` is the parameter with its value.
fn list<T>(title: &str, head: Html, items: &[&T], page: (&str, &str), row: fn(&T) -> Html) -> Html {
    let paging = Paging::new(page.1, items.len());
    html! {
        @if !items.is_empty() {
            h2 { (title) }
            (table(title, html! { th { "Topic" } th.n { "Partition" } (head) }, html! { @for item in paging.rows(items) { tr { (row(item)) } } }))
            (paging.links("/balance", &[], page.0))
        }
    }
}

fn partition_cells(partition: &TopicPartition) -> Html {
    html! { td.name { (topic_link(&partition.topic)) } td.n { (partition.partition.0) } }
}

fn ongoing_row(ongoing: &OngoingMove) -> Html {
    let copied = ongoing.total_bytes.saturating_sub(ongoing.remaining_bytes);
    let problem = ongoing.obstacle.as_ref().map(ToString::to_string);
    html! {
        (partition_cells(&ongoing.partition))
        td { (name(&ongoing.description)) }
        td { @if ongoing.is_own { "balancer" } @else { "another client" } }
        td { progress value=(copied) max=(ongoing.total_bytes.max(1)) aria-label="Copied" {} }
        td.n { (bytes(ongoing.remaining_bytes as f64)) }
        td { (or_dash(problem.as_deref().map(|text| Name(text, MESSAGE_LENGTH_MAX)))) }
    }
}

fn blocked_row(blocked: &BlockedPartition) -> Html {
    html! {
        (partition_cells(&blocked.partition))
        td { (blocked.reason.name()) }
        td { (Name(&blocked.obstacle.to_string(), MESSAGE_LENGTH_MAX)) }
    }
}

fn planned_row(planned: &Move) -> Html {
    html! {
        (partition_cells(&planned.partition))
        td { (name(&planned.to_string())) }
        td.n { (bytes(planned.bytes() as f64)) }
        td { (planned.reason.name()) }
    }
}

const MEASURES: [Measure; 4] = [
    Measure {
        label: "Replicas",
        of: |load| load.replicas as u64,
        show: |value| count(value),
    },
    Measure {
        label: "Leaders",
        of: |load| load.leaders as u64,
        show: |value| count(value),
    },
    Measure {
        label: "Size",
        of: |load| load.bytes,
        show: |value| bytes(value as f64),
    },
    Measure {
        label: "Traffic",
        of: |load| load.traffic,
        show: |value| format!("{}/s", bytes(value as f64)),
    },
];
const MESSAGE_LENGTH_MAX: usize = 1000;
