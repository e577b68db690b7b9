//! The compatibility cases that continuous integration runs, and their schedule.
//!
//! Each name is a filter of `cargo xtask compat`: it selects every case whose name contains it.

use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Result, ensure};

use self::Group::{Applications, Builds, Safety, Security, Storage, Suite};
use crate::background::Background;
use crate::steps::Steps;
use crate::{command, compat, optimized};

pub(crate) const VERSIONS: [&str; 2] = [DEFAULT, NEWEST];
const DEFAULT: &str = "4.3.1";
const NEWEST: &str = "4.4.0";
const KAFKA_3: &str = "3.9.1";

/// A set of cases. Continuous integration always runs `Safety`, and the others in turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Group {
    /// Faults that must lose no data, and invalid requests
    Safety,
    /// TLS, SASL and ACLs
    Security,
    /// Groups, transactions and Kafka Streams
    Applications,
    /// Files and a quorum that are shared with Apache Kafka, the console and the metrics
    Storage,
    /// A selection of Apache Kafka's own tests
    Suite,
    /// The fuzz targets, and the `gssapi` feature with the Kerberos cases
    Builds,
    /// Every case that is in no other group, except for those that only a release check runs
    Remaining,
}

impl Group {
    /// Returns the group that continuous integration runs for a history of this many commits.
    pub(super) fn in_turn(commits: usize) -> Self {
        TURNS[commits % TURNS.len()]
    }
}

const TURNS: [Group; 5] = [Security, Applications, Storage, Suite, Builds];
/// The number of its turns in which a group runs all its cases.
const GROUP_PARTS: usize = 3;

/// A filter, the Apache Kafka version to use, and the group.
type Case = (&'static str, &'static str, Group);

/// The cases that assert no latency or rate and have generous timeouts. They run two at a time. The longest cases come first, so
/// that both parallel runs finish at about the same time.
const CONCURRENT: &[Case] = &[
    ("streams-groups-swapped", DEFAULT, Applications),
    ("directory-swap", NEWEST, Storage),
    ("delegation-tokens", DEFAULT, Security),
    ("sasl", DEFAULT, Security),
    ("streams-warmups", NEWEST, Applications),
    ("streams-descriptions", NEWEST, Applications),
    ("share-turns", DEFAULT, Applications),
    ("transaction-left-open", DEFAULT, Applications),
    ("transaction-steps", DEFAULT, Applications),
    ("foreign-groups", DEFAULT, Applications),
    ("acls", DEFAULT, Security),
    ("oauth", DEFAULT, Security),
    ("logins", DEFAULT, Security),
    ("tls", DEFAULT, Security),
    ("access", DEFAULT, Security),
    ("prometheus", DEFAULT, Storage),
    ("compacted-gaps", DEFAULT, Storage),
    ("lazy-directories", DEFAULT, Storage),
    ("codecs", DEFAULT, Storage),
    ("schema-registry", DEFAULT, Applications),
];

/// Cases that need an otherwise idle machine, because they have short timeouts or measure latency or throughput.
const SERIAL: &[Case] = &[
    ("kcat", DEFAULT, Safety),
    ("confluent-kafka", DEFAULT, Applications),
    ("hostile", DEFAULT, Safety),
    ("bombs-beside-others", DEFAULT, Security),
    ("denied-names-beside-others", DEFAULT, Security),
    ("browser", DEFAULT, Storage),
    ("walk-through", DEFAULT, Applications),
    ("directories", DEFAULT, Storage),
    ("group-log", DEFAULT, Applications),
    (DAMAGE, DEFAULT, Safety),
    ("kills", DEFAULT, Safety),
    ("hung-disk", DEFAULT, Safety),
    ("hiccups", DEFAULT, Safety),
    ("power-loss", DEFAULT, Safety),
    ("network-faults", DEFAULT, Safety),
    ("disk-faults", DEFAULT, Safety),
    ("tiered-s3", DEFAULT, Safety),
    ("runbooks", DEFAULT, Safety),
    ("rolling-swap", DEFAULT, Safety),
    ("older-release-swap", KAFKA_3, Safety),
    ("rolling-secured-swap", DEFAULT, Security),
    ("quorum-one-of-three", NEWEST, Storage),
    (KAFKA_SUITE, DEFAULT, Suite),
];

/// The fault experiments, which take too long, and the case that builds the previous release.
const RELEASE_ONLY: [&str; 5] = [
    "gray-failures",
    "history-",
    "false-alarms-",
    "bulk-load",
    "rolling-upgrade",
];
/// The number of consecutive commits that together run the group `Remaining`.
const REMAINING_TURNS: usize = 17;

/// Cases that need a node with the `gssapi` feature.
const KERBEROS: &str = "kerberos";

const KAFKA_SUITE: &str = "kafka-suite";
const DAMAGE: &str = "damage";

/// Long cases whose result against Klamm does not depend on the selected version of Apache Kafka. The Kafka suite chooses its
/// own versions, and the others start no JVM.
const VERSION_INDEPENDENT: &[&str] = &[
    KAFKA_SUITE,
    DAMAGE,
    "browser",
    "kills",
    "copies-under-kills",
    "queue-under-kills",
    "freezes",
    "hung-disk",
    "power-loss",
    "network-faults",
    "disk-faults",
    "tiered-s3",
    "tiered-azure",
    "resize-klamm",
    "rolling-upgrade",
    "gray-failures",
    "false-alarms-cpu",
    "false-alarms-disk",
    "false-alarms-network",
    "hiccups",
    "bulk-load",
];

/// The implementation that the nodes of a case run.
#[derive(Clone, Copy)]
pub(crate) enum Against {
    Klamm,
    Kafka,
}

impl Against {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Klamm => "klamm",
            Self::Kafka => "kafka",
        }
    }
}

const SLOTS: [&str; 2] = ["1", "2"];

/// The cases of some groups.
pub(super) struct Selection<'a> {
    pub(super) groups: &'a [Group],
    /// The length of the history, if only the cases that are in turn are selected.
    pub(super) commits: Option<usize>,
}

impl Selection<'_> {
    /// Installs the tools that the cases need. This is done in advance, so that an installation does not slow a running case.
    pub(super) fn install(&self) -> Result<()> {
        for version in [KAFKA_3, NEWEST, DEFAULT] {
            let mut cases = [self.select(CONCURRENT), self.select(SERIAL)].concat();
            cases.retain(|(_, wanted, _)| *wanted == version);
            if !cases.is_empty() {
                command::execute(
                    short(version)
                        .arg("--install")
                        .args(cases.iter().map(|(filter, ..)| filter)),
                )?;
            }
        }
        Ok(())
    }

    pub(super) fn run(&self, steps: &mut Steps) {
        let concurrent = self.select(CONCURRENT);
        if !concurrent.is_empty() {
            steps.attempt("compat: concurrent cases", || run_concurrent(&concurrent));
        }
        for (filter, version, _) in self.select(SERIAL) {
            steps.attempt(&format!("compat: {filter}"), || {
                command::execute(short(version).arg(filter))
            });
        }
        for case @ (filter, ..) in CONCURRENT.iter().chain(SERIAL) {
            if !self.contains(case) {
                steps.skip(&format!("compat: {filter}"));
            }
        }
    }

    /// Runs or skips each case of the harness that no table lists.
    pub(super) fn run_remaining(&self, steps: &mut Steps) -> Result<()> {
        let catalog = command::capture(compat::harness().arg("--list"))?;
        for (name, turn) in remaining_turns(&catalog) {
            let step = format!("compat: {name}");
            let is_in_turn = turn == self.commits.map(|count| count % REMAINING_TURNS);
            if turn.is_none() || !(is_in_turn || self.groups.contains(&Group::Remaining)) {
                steps.skip(&step);
                continue;
            }
            let mut harness = short(match name {
                "streams-swapped-in-warmup" | "mirror-kafka" => NEWEST,
                "rolling-zookeeper-swap" | "mirror-zookeeper" => KAFKA_3,
                _ => DEFAULT,
            });
            steps.attempt(&step, || command::execute(harness.args(["--exact", name])));
        }
        Ok(())
    }

    fn select(&self, cases: &[Case]) -> Vec<Case> {
        cases.iter().copied().filter(|case| self.contains(case)).collect()
    }

    fn contains(&self, case @ (.., group): &Case) -> bool {
        let is_in_turn = |commits: usize| {
            let members = CONCURRENT.iter().chain(SERIAL).filter(|(.., other)| other == group);
            let parts = members.clone().count().min(GROUP_PARTS);
            let mut part = members.skip(commits / TURNS.len() % parts).step_by(parts);
            part.any(|member| member == case)
        };
        self.groups.contains(group) && (*group == Safety || self.commits.is_none_or(is_in_turn))
    }
}

/// Returns the cases that no table selects, each with its turn, or with `None` if only a release check runs it.
fn remaining_turns(catalog: &str) -> Vec<(&str, Option<usize>)> {
    let is_listed =
        |name: &str| name.contains(KERBEROS) || CONCURRENT.iter().chain(SERIAL).any(|case| name.contains(case.0));
    let mut turns = (0..REMAINING_TURNS).cycle();
    let mut cases = Vec::new();
    for name in catalog.lines().filter(|name| !is_listed(name)) {
        let is_release_only = RELEASE_ONLY.iter().any(|start| name.starts_with(*start));
        cases.push((name, if is_release_only { None } else { turns.next() }));
    }
    cases
}

fn run_concurrent(cases: &[Case]) -> Result<()> {
    let next = AtomicUsize::new(0);
    let failed: Vec<&str> = std::thread::scope(|scope| {
        let workers = SLOTS.map(|slot| {
            let next = &next;
            scope.spawn(move || run_slot(slot, cases, next))
        });
        let results = workers.into_iter().map(|worker| worker.join());
        results
            .flat_map(|failed| failed.expect("a slot does not panic"))
            .collect()
    });
    ensure!(failed.is_empty(), "these cases failed: {}", failed.join(", "));
    Ok(())
}

/// Runs cases one after another until all have been taken, and returns the names of the cases that
/// failed.
fn run_slot(slot: &str, cases: &[Case], next: &AtomicUsize) -> Vec<&'static str> {
    let mut failed = Vec::new();
    while let Some((filter, version, _)) = cases.get(next.fetch_add(1, Ordering::Relaxed)) {
        let mut harness = short(version);
        harness.arg(filter).env("KLAMM_COMPAT_SLOT", slot);
        // Write each case's output to its own log file, so that the output of concurrent cases is not interleaved.
        if let Err(e) = Background::start(&format!("compat-{filter}"), &mut harness).and_then(Background::finish) {
            eprintln!("xtask: {e:#}");
            failed.push(*filter);
        }
    }
    failed
}

/// Runs the full form of every case. The cases that share a node are one step, because their time limits assume a warm JVM.
pub(super) fn run_all(steps: &mut Steps, against: Against, version: &str) -> Result<()> {
    let skipped = match (against, version) {
        (Against::Klamm, NEWEST) => VERSION_INDEPENDENT,
        // The damage matrix was recorded with the newest version.
        (Against::Kafka, DEFAULT) => &[DAMAGE],
        _ => &[],
    };
    let selection = ["--against", against.name(), "--kafka", version];
    let catalog = command::capture(
        compat::harness()
            .args(selection)
            .args(["--list", "--runnable", "--grouped"]),
    )?;
    ensure!(!catalog.is_empty(), "no case runs with Apache Kafka {version}");
    for line in catalog.lines().filter(|line| !skipped.contains(line)) {
        let names: Vec<&str> = line.split(' ').collect();
        let title = if let [name] = names[..] {
            name
        } else {
            "the cases that share a node"
        };
        let step = format!(
            "compat: {title} against {}, with Apache Kafka {version}",
            against.name()
        );
        steps.attempt(&step, || {
            command::execute(compat::harness().args(selection).arg("--exact").args(&names))
        });
    }
    Ok(())
}

pub(super) fn kerberos(binary: &Path) -> Command {
    let mut harness = short(DEFAULT);
    harness.arg(KERBEROS).env("KLAMM_COMPAT_BINARY", binary);
    harness
}

fn short(version: &str) -> Command {
    let mut harness = compat::harness();
    harness.args(["--short", "--against", "klamm", "--kafka", version]);
    harness.env("KLAMM_COMPAT_BINARY", optimized::path(optimized::NODE));
    harness
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_rotation_runs_every_case_and_always_the_safety_cases() {
        let length = TURNS.len() * GROUP_PARTS;
        for case in CONCURRENT.iter().chain(SERIAL) {
            let runs = (0..length).filter(|commits| {
                let groups = &[Safety, Group::in_turn(*commits)];
                Selection {
                    groups,
                    commits: Some(*commits),
                }
                .contains(case)
            });
            let expected = match case.2 {
                Safety => length,
                Suite => GROUP_PARTS,
                _ => 1,
            };
            assert_eq!(runs.count(), expected, "{case:?}");
        }
    }

    #[test]
    fn a_case_that_no_table_lists_gets_a_turn() {
        let catalog = "topics\nhostile-fetch\nkerberos-mixed\nhistory-klamm\nsasl\nnew-case\n";
        let expected = [("topics", Some(0)), ("history-klamm", None), ("new-case", Some(1))];
        assert_eq!(remaining_turns(catalog), expected);
    }
}
