//! The findings of `klamm check`, and their text and JSON formats.

use std::collections::BTreeSet;
use std::fmt::Display;

use serde_json::json;

use super::captured_log::CapturedLog;

/// The subjects of the checks, in the order of the report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Area {
    JvmOptions,
    Configuration,
    Security,
    Addresses,
    Directories,
    MetadataLog,
    Features,
    DynamicConfigs,
    UpgradeNotes,
    /// Appears only if a rollback was checked.
    Rollback,
    Limits,
    Cluster,
}

#[derive(Debug, Default)]
pub(super) struct Report {
    log: CapturedLog,
    /// The areas whose checks have run to their end.
    checked: BTreeSet<Area>,
    obstacles: Vec<Finding>,
    warnings: Vec<Finding>,
}

#[derive(Debug)]
struct Finding {
    area: Area,
    problem: String,
    /// The remedy. Only a warning may have none.
    remedy: Option<String>,
}

impl Report {
    pub(super) fn new(log: CapturedLog) -> Self {
        Self { log, ..Self::default() }
    }

    /// Records a problem that prevents the node from starting or from working correctly. A repeated problem is ignored.
    pub(super) fn obstacle(&mut self, area: Area, problem: impl Display, remedy: &str) {
        add(&mut self.obstacles, area, problem.to_string(), Some(remedy));
    }

    /// Records a problem with which the node still works. A repeated problem is ignored.
    pub(super) fn warning(&mut self, area: Area, problem: impl Display, remedy: Option<&str>) {
        add(&mut self.warnings, area, problem.to_string(), remedy);
    }

    /// Marks an area as checked, and assigns the warnings that have been logged since the previous area to it.
    pub(super) fn finish(&mut self, area: Area) {
        for warning in self.log.take() {
            self.warning(area, warning, None);
        }
        self.checked.insert(area);
    }

    /// Removes the logged warnings that contain `text`, because an obstacle reports the same problem.
    pub(super) fn remove_warnings(&mut self, text: &str) {
        self.warnings.retain(|warning| !warning.problem.contains(text));
    }

    pub(super) fn has_obstacles(&self) -> bool {
        !self.obstacles.is_empty()
    }

    fn areas(&self) -> impl Iterator<Item = Area> {
        AREAS
            .into_iter()
            .filter(move |area| *area != Area::Rollback || self.checked.contains(area))
    }

    pub(super) fn to_text(&self) -> String {
        let mut lines = Vec::new();
        for area in self.areas() {
            let obstacles = in_area(&self.obstacles, area).map(|finding| ("OBSTACLE", finding));
            let warnings = in_area(&self.warnings, area).map(|finding| ("warning", finding));
            let count = lines.len();
            for (label, finding) in obstacles.chain(warnings) {
                lines.push(format!("{label:9} {}: {}", area.name(), finding.problem));
                lines.extend(finding.remedy.iter().map(|remedy| format!("{:9} Fix: {remedy}", "")));
            }
            if lines.len() == count {
                let label = if self.checked.contains(&area) { "ok" } else { "skipped" };
                lines.push(format!("{label:9} {}", area.name()));
            }
        }
        let counts = format!(
            "{}, {}",
            count(&self.obstacles, "obstacle"),
            count(&self.warnings, "warning")
        );
        let verdict = if !self.has_obstacles() {
            "Klamm can run this node."
        } else if self.checked.contains(&Area::Configuration) {
            "Fix the obstacles before you stop the running node."
        } else {
            "The other checks need a valid configuration. Fix it and run the check again."
        };
        lines.extend([String::new(), format!("{counts}. {verdict}")]);
        // Replace control characters, because a terminal would interpret them in values from files and from the cluster.
        lines
            .iter()
            .map(|line| line.replace(char::is_control, " ") + "\n")
            .collect()
    }

    pub(super) fn to_json(&self) -> serde_json::Value {
        let list = |findings: &[Finding]| -> Vec<serde_json::Value> {
            let sorted = AREAS.into_iter().flat_map(|area| in_area(findings, area));
            sorted
                .map(|found| json!({"area": found.area.name(), "problem": found.problem, "remedy": found.remedy}))
                .collect()
        };
        let skipped = self.areas().filter(|area| !self.checked.contains(area));
        json!({
            "obstacles": list(&self.obstacles),
            "warnings": list(&self.warnings),
            "skipped": skipped.map(Area::name).collect::<Vec<_>>(),
        })
    }
}

impl Area {
    fn name(self) -> &'static str {
        match self {
            Self::JvmOptions => "JVM options",
            Self::Configuration => "configuration",
            Self::Security => "key stores and SASL",
            Self::Addresses => "listener addresses",
            Self::Directories => "log directories",
            Self::MetadataLog => "metadata log",
            Self::Features => "feature levels",
            Self::DynamicConfigs => "dynamic configs",
            Self::UpgradeNotes => "upgrade notes",
            Self::Rollback => "rollback",
            Self::Limits => "OS limits",
            Self::Cluster => "running cluster",
        }
    }
}

fn add(findings: &mut Vec<Finding>, area: Area, problem: String, remedy: Option<&str>) {
    if findings.iter().all(|finding| finding.problem != problem) {
        let remedy = remedy.map(str::to_owned);
        findings.push(Finding { area, problem, remedy });
    }
}

fn in_area(findings: &[Finding], area: Area) -> impl Iterator<Item = &Finding> {
    findings.iter().filter(move |finding| finding.area == area)
}

fn count(findings: &[Finding], noun: &str) -> String {
    format!(
        "{} {noun}{}",
        findings.len(),
        if findings.len() == 1 { "" } else { "s" }
    )
}

const AREAS: [Area; 12] = [
    Area::JvmOptions,
    Area::Configuration,
    Area::Security,
    Area::Addresses,
    Area::Directories,
    Area::MetadataLog,
    Area::Features,
    Area::DynamicConfigs,
    Area::UpgradeNotes,
    Area::Rollback,
    Area::Limits,
    Area::Cluster,
];
