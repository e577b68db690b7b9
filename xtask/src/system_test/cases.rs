//! The groups of compatibility cases, their schedule, and the fixed list that continuous integration runs.
//!
//! Each name is a filter of `cargo xtask compat`: it selects every case whose name contains it.

use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Result, ensure};

use self::Group::{Applications, Remaining, Safety, Security, Storage, Suite};
use crate::background::Background;
use crate::steps::{Journal, Steps, run_recorded};
use crate::{command, compat, root, test};

pub(crate) const VERSIONS: [&str; 2] = [DEFAULT, NEWEST];
/// The versions with which a release check replaces every node of a cluster.
pub(crate) const SWAP_VERSIONS: [&str; 2] = [NEWEST, KAFKA_3];
const DEFAULT: &str = "4.3.1";
const NEWEST: &str = "4.4.0";
const KAFKA_3: &str = "3.9.1";

/// A set of cases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Group {
    /// Faults that must lose no data, and invalid requests
    Safety,
    /// TLS, SASL and ACLs
    Security,
    /// Groups, transactions, Kafka Streams and the examples
    Applications,
    /// Files and a quorum that are shared with Apache Kafka, the console and the metrics
    Storage,
    /// A selection of Apache Kafka's own tests
    Suite,
    /// The fuzz targets
    Builds,
    /// Every case that is in no other group, except for those that only a release check runs
    Remaining,
}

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
    ("record-copy", DEFAULT, Applications),
    ("key-placement", DEFAULT, Applications),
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
    ("rebalances", DEFAULT, Applications),
    ("crashed-members", DEFAULT, Applications),
    ("group-log", DEFAULT, Applications),
    (DAMAGE, DEFAULT, Safety),
    ("kills", DEFAULT, Safety),
    ("hung-disk", DEFAULT, Safety),
    ("hiccups", DEFAULT, Safety),
    ("ordinary-events", DEFAULT, Applications),
    ("outage-alerts", DEFAULT, Applications),
    ("power-loss", DEFAULT, Safety),
    ("unflushed-tails", DEFAULT, Safety),
    ("network-faults", DEFAULT, Safety),
    ("disk-faults", DEFAULT, Safety),
    ("slow-rolls", DEFAULT, Storage),
    ("tiered-s3", DEFAULT, Safety),
    ("runbooks", DEFAULT, Safety),
    ("rolling-swap", DEFAULT, Safety),
    ("older-release-swap", KAFKA_3, Safety),
    ("kerberos", DEFAULT, Security),
    ("rolling-secured-swap", DEFAULT, Security),
    ("quorum-one-of-three", NEWEST, Storage),
    (KAFKA_SUITE, DEFAULT, Suite),
];

/// The cases that continuous integration runs in addition to the group `Safety`. These are whole names, so they omit the slower
/// variants with an Apache Kafka broker, such as `sasl-mixed`.
const CI_CASES: [&str; 5] = ["sasl", "oauth", "tls", "access", KAFKA_SUITE];

/// The classes of Apache Kafka's tests that continuous integration runs. They share one JVM, and have no expected failure, which
/// would wait for a timeout.
const CI_SUITE_CLASSES: [&str; 10] = [
    "AddPartitionsToTxnRequestServerTest",
    "ConsumerGroupHeartbeatRequestTest",
    "DeleteRecordsRequestTest",
    "FetchRequestTest",
    "ListOffsetsRequestTest",
    "MetadataRequestTest",
    "OffsetCommitRequestTest",
    "OffsetsForLeaderEpochRequestTest",
    "TxnOffsetCommitRequestTest",
    "WriteTxnMarkersRequestTest",
];

/// The prefixes of the fault experiments, which only a release check runs.
const EXPERIMENTS: [&str; 5] = [
    "gray-failures",
    "history-",
    "false-alarms-",
    "bulk-load",
    "new-distant-replica",
];
/// The case that builds the previous release. It is a separate part of the release check.
const UPGRADE: &str = "rolling-upgrade";

const KAFKA_SUITE: &str = "kafka-suite";
/// The number of steps in which a release check runs all of Apache Kafka's tests.
const SUITE_PIECES: usize = 8;
const DAMAGE: &str = "damage";

/// Long cases whose result against Klamm does not depend on the selected version of Apache Kafka. The Kafka suite chooses its
/// own versions, and the others start no JVM.
const VERSION_INDEPENDENT: &[&str] = &[
    KAFKA_SUITE,
    DAMAGE,
    "browser",
    "keycloak",
    "kills",
    "copies-under-kills",
    "queue-under-kills",
    "freezes",
    "hung-disk",
    "power-loss",
    "network-faults",
    "disk-faults",
    "slow-rolls",
    "tiered-s3",
    "tiered-azure",
    "resize-klamm",
    UPGRADE,
    "gray-failures",
    "false-alarms-cpu",
    "false-alarms-disk",
    "false-alarms-network",
    "hiccups",
    "bulk-load",
    "new-distant-replica",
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

/// The cases of one run.
#[derive(Clone, Copy)]
pub(super) enum Scope<'a> {
    /// The fixed list of continuous integration.
    Ci,
    Groups(&'a [Group]),
    /// Every group, and the fault experiments.
    Release,
}

impl Scope<'_> {
    /// Returns whether the run includes the whole group.
    pub(super) fn includes(self, group: Group) -> bool {
        match self {
            Self::Ci => group == Safety,
            Self::Groups(groups) => groups.contains(&group),
            Self::Release => true,
        }
    }

    fn contains(self, (filter, _, group): &Case) -> bool {
        self.includes(*group) || (matches!(self, Self::Ci) && CI_CASES.contains(filter))
    }

    /// Returns whether the run includes a case that no table lists.
    fn contains_unlisted(self, name: &str) -> bool {
        let is_experiment = EXPERIMENTS.iter().any(|start| name.starts_with(start));
        self.includes(Remaining) && name != UPGRADE && (!is_experiment || matches!(self, Self::Release))
    }
}

/// The short forms of some cases, and the binary that they test.
pub(super) struct Selection<'a> {
    pub(super) scope: Scope<'a>,
    pub(super) node: &'a Path,
}

impl Selection<'_> {
    /// Installs the tools that the cases need. This is done in advance, so that an installation does not slow a running case.
    pub(super) fn install(&self) -> Result<()> {
        for version in [KAFKA_3, NEWEST, DEFAULT] {
            let mut cases = [self.select(CONCURRENT), self.select(SERIAL)].concat();
            cases.retain(|(_, wanted, _)| *wanted == version);
            if !cases.is_empty() {
                command::execute(
                    short(version, self.node)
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
            let journal = steps.journal();
            steps.attempt("compat: concurrent cases", || {
                run_concurrent(self, &concurrent, journal.as_deref())
            });
        }
        for case @ (filter, ..) in self.select(SERIAL) {
            steps.attempt(&format!("compat: {filter}"), || {
                command::execute(&mut self.command(&case))
            });
        }
        for case @ (filter, ..) in CONCURRENT.iter().chain(SERIAL) {
            if !self.scope.contains(case) {
                steps.skip(&format!("compat: {filter}"));
            }
        }
    }

    /// Runs or skips each case of the harness that no table lists.
    pub(super) fn run_remaining(&self, steps: &mut Steps) -> Result<()> {
        let catalog = command::capture(compat::harness().arg("--list"))?;
        for name in unlisted_cases(&catalog) {
            let step = format!("compat: {name}");
            if !self.scope.contains_unlisted(name) {
                steps.skip(&step);
                continue;
            }
            let version = match name {
                "streams-swapped-in-warmup" | "mirror-kafka" => NEWEST,
                "rolling-zookeeper-swap" | "mirror-zookeeper" => KAFKA_3,
                _ => DEFAULT,
            };
            steps.attempt(&step, || {
                command::execute(short(version, self.node).args(["--exact", name]))
            });
        }
        Ok(())
    }

    fn select(&self, cases: &[Case]) -> Vec<Case> {
        cases.iter().copied().filter(|case| self.scope.contains(case)).collect()
    }

    fn command(&self, (filter, version, _): &Case) -> Command {
        let mut harness = short(version, self.node);
        if matches!(self.scope, Scope::Ci) && CI_CASES.contains(filter) {
            harness
                .arg("--exact")
                .env("KAFKA_SUITE_FILTER", CI_SUITE_CLASSES.join(" "));
        }
        if matches!(self.scope, Scope::Release) {
            harness.envs([test::REQUIRE_FAULTS]);
        }
        harness.arg(filter);
        harness
    }
}

/// Returns the cases that no table selects.
fn unlisted_cases(catalog: &str) -> impl Iterator<Item = &str> {
    let is_listed = |name: &str| CONCURRENT.iter().chain(SERIAL).any(|case| name.contains(case.0));
    catalog.lines().filter(move |name| !is_listed(name))
}

fn run_concurrent(selection: &Selection<'_>, cases: &[Case], journal: Option<&dyn Journal>) -> Result<()> {
    let next = AtomicUsize::new(0);
    let failed: Vec<&str> = std::thread::scope(|scope| {
        let workers = SLOTS.map(|slot| {
            let next = &next;
            scope.spawn(move || run_slot(selection, slot, cases, next, journal))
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
fn run_slot(
    selection: &Selection<'_>,
    slot: &str,
    cases: &[Case],
    next: &AtomicUsize,
    journal: Option<&dyn Journal>,
) -> Vec<&'static str> {
    let mut failed = Vec::new();
    while let Some(case @ (filter, ..)) = cases.get(next.fetch_add(1, Ordering::Relaxed)) {
        let step = format!("compat: {filter}");
        if journal.is_some_and(|journal| journal.has_passed(&step)) {
            continue;
        }
        let mut harness = selection.command(case);
        harness.env("KLAMM_COMPAT_SLOT", slot);
        // Write each case's output to its own log file, so that the output of concurrent cases is not interleaved.
        let run = || Background::start(&format!("compat-{filter}"), &mut harness)?.finish();
        if let Err(e) = run_recorded(journal, &step, run) {
            eprintln!("xtask: {e:#}");
            failed.push(*filter);
        }
    }
    failed
}

/// Runs the full form of every case. The cases that share a node are one step, because their time limits assume a warm JVM.
pub(super) fn run_all(steps: &mut Steps, node: &Path, against: Against, version: &str) -> Result<()> {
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
        let mut harness = compat::harness();
        harness.args(selection).arg("--exact").args(&names);
        harness.env("KLAMM_COMPAT_BINARY", node).envs([test::REQUIRE_FAULTS]);
        if title == KAFKA_SUITE {
            for (index, classes) in suite_pieces()?.iter().enumerate() {
                let step = format!("compat: {title}, piece {} of {SUITE_PIECES}", index + 1);
                steps.attempt(&step, || command::execute(harness.env("KAFKA_SUITE_FILTER", classes)));
            }
        } else {
            let step = format!(
                "compat: {title} against {}, with Apache Kafka {version}",
                against.name()
            );
            steps.attempt(&step, || command::execute(&mut harness));
        }
    }
    Ok(())
}

/// Distributes the classes of Apache Kafka's tests evenly, so that each piece has some that run next to the others.
fn suite_pieces() -> Result<[String; SUITE_PIECES]> {
    let mut pieces = [const { String::new() }; SUITE_PIECES];
    // The classes of a release share a JVM, so a piece has only one release.
    for (release, pieces) in VERSIONS.iter().zip(pieces.chunks_mut(SUITE_PIECES / VERSIONS.len())) {
        let list = std::fs::read_to_string(root().join(format!("compat/kafka-suite/{release}/classes.txt")))?;
        let classes = list.lines().filter_map(|line| line.split_whitespace().next());
        for (index, class) in classes.filter(|word| !word.starts_with('#')).enumerate() {
            pieces[index % pieces.len()].extend([class, " "]);
        }
    }
    Ok(pieces)
}

fn short(version: &str, node: &Path) -> Command {
    let mut harness = compat::harness();
    harness.args(["--short", "--against", "klamm", "--kafka", version]);
    harness.env("KLAMM_COMPAT_BINARY", node);
    harness
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ci_runs_every_safety_case_and_the_named_cases() {
        let selection = Selection {
            scope: Scope::Ci,
            node: Path::new("klamm"),
        };
        let mut named = Vec::new();
        for case @ (filter, _, group) in CONCURRENT.iter().chain(SERIAL) {
            let is_exact = selection.command(case).get_args().any(|word| word == "--exact");
            if *group == Safety {
                assert!(Scope::Ci.contains(case) && !is_exact, "{filter}");
            } else if Scope::Ci.contains(case) {
                assert!(is_exact, "{filter}");
                named.push(*filter);
            }
        }
        assert_eq!(named, CI_CASES);
    }

    #[test]
    fn the_ci_classes_share_one_jvm_and_have_no_expected_failure() {
        let read = |name: &str| std::fs::read_to_string(root().join("compat/kafka-suite").join(name)).unwrap();
        let classes = read(&format!("{NEWEST}/classes.txt"));
        let failures = read("expected-failures.txt");
        for class in CI_SUITE_CLASSES {
            assert!(classes.contains(&format!(".{class} method")), "{class}");
            assert!(!failures.contains(&format!(".{class}#")), "{class}");
        }
    }

    #[test]
    fn the_pieces_of_the_suite_have_each_class_once() {
        let read = |release| std::fs::read_to_string(root().join(format!("compat/kafka-suite/{release}/classes.txt")));
        let lists = VERSIONS.map(|release| read(release).unwrap()).concat();
        let count = lists
            .lines()
            .filter(|line| line.starts_with(char::is_alphabetic))
            .count();
        let pieces = suite_pieces().unwrap();
        let classes: Vec<&str> = pieces.iter().flat_map(|piece| piece.split_whitespace()).collect();
        assert_eq!(classes.len(), count);
        assert_eq!(std::collections::BTreeSet::from_iter(classes).len(), count);
        assert!(pieces.iter().all(|piece| !piece.is_empty()));
    }

    #[test]
    fn a_case_that_no_table_lists_is_in_the_group_remaining() {
        let catalog = "topics\nhostile-fetch\nkerberos-mixed\nhistory-klamm\nrolling-upgrade\nsasl\nnew-case\n";
        let check = |scope: Scope<'_>, expected: &[&str]| {
            let selected = unlisted_cases(catalog).filter(|name| scope.contains_unlisted(name));
            assert_eq!(selected.collect::<Vec<_>>(), expected);
        };
        check(Scope::Ci, &[]);
        check(Scope::Groups(&[Remaining]), &["topics", "new-case"]);
        check(Scope::Release, &["topics", "history-klamm", "new-case"]);
    }
}
