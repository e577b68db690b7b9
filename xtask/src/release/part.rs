//! The parts of a release check, and their steps.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use clap::ValueEnum;

use super::report::PartRun;
use super::seeds;
use crate::dist::Packages;
use crate::steps::Steps;
use crate::system_test::{self, Against, SWAP_VERSIONS, VERSIONS};
use crate::{command, compat, fuzz, kubernetes_check, package_tests, portability, test};

/// The parts that every release needs. `Cases` comes first, because it compiles for `Tests` and `Seeds` while its cases wait.
pub(super) const DEFAULT_PARTS: [Part; 6] = [
    Part::Cases,
    Part::Tests,
    Part::Seeds,
    Part::Swap,
    Part::Upgrade,
    Part::NativePackages,
];
/// The compatibility cases that run for a long time, each with its duration in seconds. Each run has another seed.
const SOAK_CASES: [(&str, &str); 7] = [
    ("history-klamm", "2700"),
    ("history-mixed", "1800"),
    ("history-klamm", "2700"),
    ("false-alarms-cpu", "1200"),
    ("false-alarms-disk", "1200"),
    ("false-alarms-network", "1200"),
    ("bulk-load", "1200"),
];
/// The modules of the process tests that use `klamm_testkit::latency_limit`.
const LATENCY_TESTS: [&str; 2] = ["robustness::misbehaving_clients", "documentation::securing"];
/// The releases of Apache Kafka that run only the migration cases. The harness selects the cases of each.
const OLDER_KAFKA_VERSIONS: [&str; 8] = ["3.3.2", "3.6.2", "3.7.2", "3.8.1", "3.9.1", "4.0.0", "4.1.1", "4.2.0"];

/// The parts of the check. Each builds what it needs, so they can run separately, on different machines, or concurrently
/// with different values of `KLAMM_COMPAT_SLOT`.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Part {
    /// The short form of every compatibility case
    Cases,
    /// Clippy, the Rust tests with a fresh seed, the build of the fuzz targets, and the latency tests with their strict limits, which need an idle machine
    Tests,
    /// A few fresh seeds of each simulation
    Seeds,
    /// The full rolling swap with Apache Kafka 4.4 and 3.9
    Swap,
    /// Build the previous release from the git history, and upgrade and downgrade a cluster under load
    Upgrade,
    /// Test the packages of each architecture that `cargo xtask dist` has built, in containers or under QEMU
    NativePackages,
    /// Long check: thousands of seeds of each simulation, and their coverage
    Simulators,
    /// Long check: the checks of `cargo xtask system-test` other than the compatibility cases, and a short benchmark
    System,
    /// Long check: the full form of every compatibility case with Klamm nodes
    Compat,
    /// Long check: every compatibility case with Apache Kafka nodes, which tests the recorded expectations and Klamm's tools
    Reference,
    /// Long check: the migration and the rollback with each Apache Kafka release before 4.3, and after a migration from ZooKeeper
    Matrix,
    /// Long check: the damage matrix and the rolling swap with the threads of a 16-core host
    Threads,
    /// Long check: two hours of histories under random faults, an hour of overload that must move no leader, and a bulk load
    Soak,
    /// Long check: test the image, the Helm chart and the Strimzi layer on Kubernetes
    Packages,
    /// Long check: each fuzz target for five minutes
    Fuzz,
    /// Long check: the tests with the portable platform variant, and a type check for macOS
    Portable,
}

impl Part {
    pub(super) fn name(self) -> String {
        let value = self.to_possible_value().expect("every part has a name");
        value.get_name().to_owned()
    }

    pub(super) fn is_long(self) -> bool {
        !DEFAULT_PARTS.contains(&self)
    }

    pub(super) fn tests_packages(self) -> bool {
        matches!(self, Self::NativePackages | Self::Packages)
    }

    pub(super) fn tests_packaged_node(self) -> bool {
        let tests_sources = matches!(
            self,
            Self::Tests | Self::Seeds | Self::Simulators | Self::Fuzz | Self::Portable
        );
        !tests_sources && !self.tests_packages()
    }

    /// A part never runs twice concurrently, because one run could report success after a step has failed in the other.
    pub(super) fn lock_name(self) -> String {
        match self {
            // These parts share test binaries and their logs, and a long debug build would make `cargo xtask dev` in a test time out.
            Self::Cases | Self::Tests | Self::System | Self::Portable => "rust-tests".to_owned(),
            Self::NativePackages | Self::Packages => "packages".to_owned(),
            _ => self.name(),
        }
    }

    pub(super) fn describe_run(self, seed: u64, product: &str, packages: Option<&Packages>) -> PartRun {
        // The other parts ignore the seed, so any later success resolves their failures.
        let is_seeded = matches!(self, Self::Tests | Self::Seeds | Self::Simulators | Self::Soak);
        let packages = packages.filter(|_| self.tests_packages() || self.tests_packaged_node());
        PartRun {
            part: self.name(),
            seed: if is_seeded { seed } else { test::FIXED_SEED },
            product: product.to_owned(),
            packages: packages.map(|packages| packages.hash.clone()),
            is_long: self.is_long(),
        }
    }

    pub(super) fn run(self, steps: &mut Steps, seed: u64, packages: Option<&Packages>) -> Result<()> {
        let node = self.tests_packaged_node().then(|| prepare_cases(steps, packages));
        let node = &node.transpose()?.unwrap_or_default();
        match self {
            Self::Cases => system_test::run_short_cases(steps, node)?,
            Self::Tests => run_tests(steps, seed)?,
            Self::Seeds => seeds::run_short_steps(steps, seed),
            Self::Swap => run_rolling_swaps(steps, node),
            Self::Upgrade => steps.attempt("compat: upgrade from the previous release", || {
                command::execute(&mut full_case("rolling-upgrade", node))
            }),
            Self::NativePackages => package_tests::run_steps(steps, "")?,
            Self::Simulators => seeds::run_steps(steps, seed)?,
            Self::System => system_test::run_for_release(steps, node)?,
            Self::Compat => system_test::run_all_cases(steps, node, Against::Klamm, &VERSIONS)?,
            Self::Reference => system_test::run_all_cases(steps, node, Against::Kafka, &VERSIONS)?,
            Self::Matrix => system_test::run_all_cases(steps, node, Against::Klamm, &OLDER_KAFKA_VERSIONS)?,
            Self::Threads => run_with_many_threads(steps, node),
            Self::Soak => run_soak_cases(steps, node, seed),
            Self::Packages => steps.attempt(
                "Helm chart and Strimzi layer on Kubernetes",
                kubernetes_check::run_with_packages,
            ),
            Self::Fuzz => fuzz::run_steps(steps, &[], fuzz::DEFAULT_SECONDS)?,
            Self::Portable => portability::run_steps(steps),
        }
        Ok(())
    }
}

fn run_tests(steps: &mut Steps, seed: u64) -> Result<()> {
    test::static_checks(steps)?;
    test::clippy(steps)?;
    let seed = seed.to_string();
    let mut variables = test::variables(&seed, true);
    variables.push(test::REQUIRE_FAULTS);
    test::attempt_all(steps, test::cargo_test, &variables);
    // These tests run again one at a time, because the first run shares the cores with other tests.
    steps.attempt("tests with strict latency limits", || {
        let mut cargo = command::cargo();
        cargo.args(["test", "--workspace", "--test", "klamm", "--", "--test-threads=1"]);
        command::execute(cargo.args(LATENCY_TESTS).env("KLAMM_STRICT_LATENCY", "1"))
    });
    steps.attempt("fuzz targets", fuzz::check);
    Ok(())
}

fn run_rolling_swaps(steps: &mut Steps, node: &Path) {
    for version in SWAP_VERSIONS {
        steps.attempt(&format!("compat: rolling-swap with Apache Kafka {version}"), || {
            command::execute(full_case("rolling-swap", node).args(["--kafka", version]))
        });
    }
}

fn full_case(name: &str, node: &Path) -> Command {
    let mut harness = compat::harness();
    harness.args(["--against", "klamm", "--exact", name]);
    harness.env("KLAMM_COMPAT_BINARY", node);
    harness
}

/// Builds the harness and returns the binary of the packages, or the binary that `KLAMM_COMPAT_BINARY` names.
fn prepare_cases(steps: &mut Steps, packages: Option<&Packages>) -> Result<PathBuf> {
    steps.require("build the compat harness", compat::build_harness)?;
    match std::env::var_os("KLAMM_COMPAT_BINARY") {
        Some(path) => Ok(path.into()),
        None => Ok(packages.context("there are no packages")?.node.clone()),
    }
}

fn run_with_many_threads(steps: &mut Steps, node: &Path) {
    for name in ["damage", "rolling-swap"] {
        steps.attempt(&format!("compat: {name} with the threads of 16 cores"), || {
            command::execute(full_case(name, node).env("KLAMM_CPU_COUNT", "16"))
        });
    }
}

fn run_soak_cases(steps: &mut Steps, node: &Path, first_seed: u64) {
    for ((name, seconds), seed) in SOAK_CASES.into_iter().zip(first_seed..) {
        steps.attempt(&format!("compat: {name} for {seconds} s with seed {seed}"), || {
            command::execute(full_case(name, node).args(["--seed", &seed.to_string(), "--duration", seconds]))
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Cargo reports success if a filter matches no test.
    #[test]
    fn the_tests_that_tasks_select_by_name_exist() {
        let read = |path: String| std::fs::read_to_string(crate::root().join(path)).unwrap();
        for module in LATENCY_TESTS {
            let source = read(format!("crates/klamm/tests/{}.rs", module.replace("::", "/")));
            assert!(source.contains("#[test]"), "{module}");
        }
        for (directory, test) in [
            ("crates/klamm/tests", system_test::README_TEST),
            ("crates/kraft/raft/src", crate::raft_sim::SEEDS_TEST),
        ] {
            let (module, function) = test.split_once("::").unwrap();
            let source = read(format!("{directory}/{module}/mod.rs"));
            assert!(source.contains(&format!("fn {function}(")), "{test}");
        }
    }
}
