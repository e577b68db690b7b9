//! Tests that the supplied alerts fire and clear, and that the dashboard's tiles change color, while nodes are killed and
//! restarted. A real Prometheus evaluates the rules, with their delays shortened to seconds.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::cluster::{ReplicatedCluster, combined};
use crate::case::CaseContext;
use crate::layout;
use crate::node::Implementation::Klamm;
use crate::node::Member;
use crate::operations::prometheus::Prometheus;

/// The state of the monitoring that an operator must see.
struct Expected {
    description: &'static str,
    /// The firing alerts, apart from [`UNRELATED_ALERTS`].
    alerts: &'static [&'static str],
    green_tiles: GreenTiles,
}

enum GreenTiles {
    All,
    Only(&'static [&'static str]),
}

pub(crate) fn check(context: &CaseContext<'_>) -> Result<()> {
    let directory = context.directory;
    let mut cluster = ReplicatedCluster::start(combined(directory, [Klamm; 3])?, &[])?;
    let prometheus = Prometheus::start_for(directory, &mut cluster.nodes, &write_prompt_rules(directory)?)?;
    cluster.create_topic("single", &[[3]])?;
    cluster.create_configured_topic("strict", &[[1, 2, 3]], &[("min.insync.replicas", "3")])?;
    let expect = |cluster: &mut ReplicatedCluster, expected: &Expected| {
        let result = cluster.wait_for(expected.description, |_| compare(&prometheus, expected));
        result.context(expected.description)
    };
    expect(&mut cluster, &HEALTHY)?;
    for (killed, expected) in [(1, ONE_NODE_DOWN), (2, TWO_NODES_DOWN), (3, ALL_NODES_DOWN)] {
        let nodes = 3 - killed..;
        cluster.nodes[nodes.clone()].iter_mut().try_for_each(Member::kill)?;
        expect(&mut cluster, &expected)?;
        cluster.nodes[nodes.clone()].iter_mut().try_for_each(Member::launch)?;
        cluster.nodes[nodes].iter_mut().try_for_each(Member::wait_until_ready)?;
        expect(&mut cluster, &HEALTHY)?;
    }
    Ok(())
}

/// Writes a copy of the alert rules in which every alert fires after two seconds.
fn write_prompt_rules(directory: &Path) -> Result<PathBuf> {
    let rules = fs::read_to_string(layout::project().join("config/monitoring/alerts.yml"))?;
    let shorten = |line: &str| match line.split_once("  for: ") {
        Some((indent, _)) => format!("{indent}  for: 2s\n"),
        None => format!("{line}\n"),
    };
    let path = directory.join("alerts.yml");
    fs::write(&path, rules.lines().map(shorten).collect::<String>())?;
    Ok(path)
}

/// Returns `true`, or an error that describes the difference.
fn compare(prometheus: &Prometheus, expected: &Expected) -> Result<bool> {
    let firing = prometheus.query(r#"ALERTS{alertstate="firing"}"#)?;
    let names = firing.iter().filter_map(|alert| alert["metric"]["alertname"].as_str());
    let alerts: BTreeSet<_> = names.filter(|name| !UNRELATED_ALERTS.contains(name)).collect();
    let mut differences = Vec::new();
    // Without a controller, the surviving broker's view of its partitions depends on the order of the kills.
    let is_complete = !expected.alerts.contains(&"NoActiveController");
    let required = BTreeSet::from_iter(expected.alerts.iter().copied());
    if !alerts.is_superset(&required) || is_complete && alerts != required {
        differences.push(format!("the firing alerts are {alerts:?}"));
    }
    let dashboard = fs::read_to_string(layout::project().join("config/monitoring/dashboard.json"))?;
    let dashboard: Value = serde_json::from_str(&dashboard)?;
    let panels = dashboard["panels"].as_array().context("panels")?;
    for tile in panels.iter().filter(|panel| panel["type"] == "stat") {
        let title = tile["title"].as_str().context("title")?;
        let color = tile_color(prometheus, tile)?;
        let is_green = match expected.green_tiles {
            GreenTiles::All => true,
            GreenTiles::Only(titles) => titles.contains(&title),
        };
        if (color == "green") != is_green {
            differences.push(format!("the tile {title} is {color}"));
        }
    }
    ensure!(differences.is_empty(), "{}", differences.join("; "));
    Ok(true)
}

/// Returns the color of a stat panel by Grafana's rules: a range query shows its last value, and a panel without data has the
/// color of its first threshold.
fn tile_color<'a>(prometheus: &Prometheus, tile: &'a Value) -> Result<&'a str> {
    let target = &tile["targets"][0];
    let mut query = target["expr"].as_str().context("expr")?.replace("$job", "klamm");
    if target["instant"] != true {
        query = format!("last_over_time(({query})[1h:1s])");
    }
    let result = prometheus.query(&query)?;
    let value = result
        .first()
        .and_then(|series| series["value"][1].as_str()?.parse::<f64>().ok());
    let steps = tile["fieldConfig"]["defaults"]["thresholds"]["steps"].as_array();
    let mut steps = steps.context("steps")?.iter();
    let step = steps.rfind(|step| step["value"].as_f64() <= value);
    step.and_then(|step| step["color"].as_str()).context("color")
}

const HEALTHY: Expected = Expected {
    description: "the monitoring of a healthy cluster",
    alerts: &[],
    green_tiles: GreenTiles::All,
};
const ONE_NODE_DOWN: Expected = Expected {
    description: "the monitoring with one node down",
    alerts: &[
        "BrokerFenced",
        "NodeDown",
        "PartitionsUnderMinimum",
        "PartitionsUnderReplicated",
        "PartitionsWithoutLeader",
    ],
    green_tiles: GreenTiles::Only(&["Active controllers", "Brokers", "Offline log directories"]),
};
const TWO_NODES_DOWN: Expected = Expected {
    description: "the monitoring without a quorum",
    alerts: &["NoActiveController", "NodeDown"],
    green_tiles: GreenTiles::Only(&[]),
};
const ALL_NODES_DOWN: Expected = Expected {
    description: "the monitoring with all nodes down",
    ..TWO_NODES_DOWN
};
/// These alerts depend on the host, or report an event for a window of minutes.
const UNRELATED_ALERTS: [&str; 8] = [
    "BrokerImpaired",
    "DiskFillsUp",
    "DiskSlow",
    "DiskSpaceLow",
    "FetchesFail",
    "NetworkThreadsSaturated",
    "ProducesAreSlow",
    "UncleanLeaderElection",
];
