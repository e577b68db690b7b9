//! `cargo xtask release-check`: checks one commit before a release.
//!
//! The default parts have a budget of 150 minutes on two cores after `cargo xtask dist`, and test the packages that it
//! has built. The other parts are the long checks, which run only if `--only` names them.

use std::hash::BuildHasher;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::SystemTime;

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;

use crate::dist::Packages;
use crate::release_report::{self, PartRun, ReleaseReport};
use crate::steps::Steps;
use crate::system_test::{self, Against, SWAP_VERSIONS, VERSIONS};
use crate::{command, compat, fuzz, kubernetes_check, lock, package_tests, portability, release_seeds, test};

/// The parts that every release needs. `Cases` comes first, because it compiles for `Tests` and `Seeds` while its cases wait.
const DEFAULT_PARTS: [Part; 6] = [
    Part::Cases,
    Part::Tests,
    Part::Seeds,
    Part::Swap,
    Part::Upgrade,
    Part::NativePackages,
];
/// The maximum value of the first seed. The limit prevents an overflow when the simulators derive consecutive seeds from
/// the first seed.
const SEED_MAX: u64 = 1_000_000_000_000;
/// The compatibility cases that run for a long time, each with its duration in seconds.
const SOAK_CASES: [(&str, &str); 4] = [
    ("history-klamm", "5400"),
    ("history-mixed", "1800"),
    ("false-alarms", "1200"),
    ("bulk-load", "1200"),
];
/// The modules of the process tests that use `klamm_testkit::latency_limit`.
const LATENCY_TESTS: [&str; 2] = ["robustness::misbehaving_clients", "documentation::securing"];
/// The releases of Apache Kafka that run only the migration cases. The harness selects the cases of each.
const OLDER_KAFKA_VERSIONS: [&str; 8] = ["3.3.2", "3.6.2", "3.7.2", "3.8.1", "3.9.1", "4.0.0", "4.1.1", "4.2.0"];
/// The environment variables that narrow the tests or replace a binary. A run with one of them does not verify the commit.
const OVERRIDES: [&str; 13] = [
    "DAMAGE_FILTER",
    "KAFKA_SUITE_FILTER",
    "KAFKA_SUITE_REFERENCE",
    "KAFKA_SUITE_RESUME",
    "KLAMM_BINARY",
    "KLAMM_COMPAT_BINARY",
    "KLAMM_COMPAT_PREVIOUS",
    "KLAMM_CPU_COUNT",
    "KLAMM_FOUNDING_SEEDS",
    "KLAMM_RAFT_SECONDS",
    "KLAMM_RAFT_SEEDS",
    "PROPTEST_CASES",
    "PYTEST_ADDOPTS",
];

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Repeat the run that printed this seed
    #[arg(long, value_parser = clap::value_parser!(u64).range(..=SEED_MAX))]
    seed: Option<u64>,
    /// Run only these parts, in this order [default: all except the long checks]
    #[arg(long, value_delimiter = ',', value_name = "PARTS")]
    only: Vec<Part>,
    /// Skip the parts and steps that have passed for this commit, and repeat the others with their seeds
    #[arg(long, conflicts_with = "seed")]
    resume: bool,
    /// Only test the packages that `cargo xtask dist` has built; a pytest expression selects some of the tests
    #[arg(long, value_name = "EXPRESSION", num_args = 0..=1, default_missing_value = "")]
    #[arg(conflicts_with_all = ["seed", "only", "resume"])]
    packages: Option<String>,
    /// Only record why a step failed before it passed
    #[arg(long, num_args = 2, value_names = ["PART/STEP", "CAUSE"], action = clap::ArgAction::Set)]
    #[arg(conflicts_with_all = ["seed", "only", "resume", "packages"])]
    explain: Vec<String>,
}

/// The parts of the check. Each builds what it needs, so they can run separately, on different machines, or concurrently
/// with different values of `KLAMM_COMPAT_SLOT`.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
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
    /// Test the packages in containers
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
    /// Long check: two hours of histories under random faults, and an hour of overload that must move no leader
    Soak,
    /// Long check: test the packages of all architectures in containers and on Kubernetes
    Packages,
    /// Long check: each fuzz target for five minutes
    Fuzz,
    /// Long check: the tests with the portable platform variant, and a type check for macOS
    Portable,
}

pub(crate) fn run(options: &Options) -> Result<()> {
    if let Some(expression) = &options.packages {
        return Steps::run(|steps| package_tests::run_steps(steps, expression));
    }
    if let [step, cause] = options.explain.as_slice() {
        let path =
            release_report::current_path()?.context("cannot record a cause while there are uncommitted changes")?;
        return ReleaseReport::new(path).record_cause(step, cause);
    }
    let seed = options.seed.unwrap_or_else(fresh_seed);
    let print_seed = || eprintln!("== seed {seed}; to repeat this run, add --seed {seed}");
    let parts = match options.only.as_slice() {
        [] => &DEFAULT_PARTS,
        parts => parts,
    };
    let is_complete = options.only.is_empty();
    let report = match find_report()? {
        Ok(report) => Some(report),
        Err(reason) => {
            ensure!(!options.resume, "cannot resume while {reason}");
            ensure!(
                !is_complete,
                "cannot check the commit while {reason}; to run parts without recording them, name them with --only"
            );
            eprintln!("== no part is recorded, because {reason}");
            None
        }
    };
    let packages = open_packages(parts, report.is_some())?;
    print_seed();
    let result = Steps::run(|steps| {
        let mut failed = Vec::new();
        // The parts are independent, so one run finds the failures of all of them.
        for part in parts {
            let _lock = lock::acquire(&part.lock_name())?;
            let result = match &report {
                Some(report) => part.run_and_record(steps, report, seed, packages.as_ref(), options.resume),
                None => part.run(steps, seed, packages.as_ref()),
            };
            if let Err(e) = result {
                eprintln!("xtask: {e:#}");
                failed.push(part.name());
            }
        }
        for part in DEFAULT_PARTS.iter().filter(|part| !parts.contains(part)) {
            steps.skip(&part.name());
        }
        // Print the seed again, because hours of output have passed since it was first printed.
        print_seed();
        ensure!(failed.is_empty(), "these parts stopped early: {}", failed.join(", "));
        Ok(())
    });
    result.and(report.map_or(Ok(()), |report| review_report(&report, is_complete)))
}

/// Returns the report of the current commit, or the reason why this run does not verify a commit.
fn find_report() -> Result<Result<ReleaseReport, String>> {
    if let Some(variable) = OVERRIDES.into_iter().find(|name| std::env::var_os(name).is_some()) {
        return Ok(Err(format!("{variable} is set")));
    }
    let report = release_report::current_path()?.map(ReleaseReport::new);
    Ok(report.ok_or_else(|| "there are uncommitted changes".to_owned()))
}

/// Returns the packages if one of the parts needs them. All parts of a run test the same ones.
fn open_packages(parts: &[Part], is_recorded: bool) -> Result<Option<Packages>> {
    let has_other_node = std::env::var_os("KLAMM_COMPAT_BINARY").is_some();
    let are_needed = |part: &Part| part.tests_packages() || (part.tests_packaged_node() && !has_other_node);
    if parts.contains(&Part::Packages) {
        Packages::check_architectures()?;
    }
    let open = if is_recorded {
        Packages::open_current
    } else {
        Packages::open
    };
    parts.iter().any(are_needed).then(open).transpose()
}

/// Prints the parts that have not passed for this commit and the packages in `target/dist`, in this run or any other.
/// Fails if a repeated step has no cause, or if a run that `is_complete` leaves a default part or a long check that has started.
fn review_report(report: &ReleaseReport, is_complete: bool) -> Result<()> {
    report.check_working_tree()?;
    let packages = Packages::open_current().inspect_err(|e| eprintln!("== {e:#}")).ok();
    let mut pending = Vec::new();
    let mut omitted = Vec::new();
    for part in Part::value_variants() {
        let run = part.describe_run(test::FIXED_SEED, packages.as_ref());
        if !DEFAULT_PARTS.contains(part) && !report.has_started(&run)? {
            omitted.push(run.part);
        } else if !report.pending_seeds(&run)?.is_empty() {
            pending.push(run.part);
        }
    }
    if pending.is_empty() {
        eprintln!("== every default part has passed for this commit and the packages in target/dist");
    } else {
        eprintln!("== parts that have not passed for this commit: {}", pending.join(","));
    }
    if !omitted.is_empty() {
        eprintln!(
            "== long checks that have not run for this commit: {}",
            omitted.join(",")
        );
    }
    let unexplained = report.unexplained_steps()?;
    for step in &unexplained {
        eprintln!("== passed only when repeated: {step}");
    }
    ensure!(
        !is_complete || pending.is_empty(),
        "the commit has not passed; to repeat the missing steps, run `cargo xtask release-check --resume --only {}`",
        pending.join(",")
    );
    ensure!(
        unexplained.is_empty(),
        "a repeated step has no cause; record it with `cargo xtask release-check --explain PART/STEP CAUSE`"
    );
    Ok(())
}

impl Part {
    fn name(self) -> String {
        let value = self.to_possible_value().expect("every part has a name");
        value.get_name().to_owned()
    }

    fn tests_packages(self) -> bool {
        matches!(self, Self::NativePackages | Self::Packages)
    }

    fn tests_packaged_node(self) -> bool {
        matches!(self, Self::Cases | Self::Swap | Self::Upgrade)
    }

    fn lock_name(self) -> String {
        match self {
            // These parts share test binaries and their logs, and a long debug build would make `cargo xtask dev` in a test time out.
            Self::Cases | Self::Tests | Self::System | Self::Portable => "rust-tests".to_owned(),
            Self::NativePackages | Self::Packages => "packages".to_owned(),
            _ => self.name(),
        }
    }

    fn describe_run(self, seed: u64, packages: Option<&Packages>) -> PartRun {
        // The other parts ignore the seed, so any later success resolves their failures.
        let is_seeded = matches!(self, Self::Tests | Self::Seeds | Self::Simulators | Self::Soak);
        let packages = packages.filter(|_| self.tests_packages() || self.tests_packaged_node());
        PartRun {
            part: self.name(),
            seed: if is_seeded { seed } else { test::FIXED_SEED },
            packages: packages.map(|packages| packages.hash.clone()),
        }
    }

    fn run_and_record(
        self,
        steps: &mut Steps,
        report: &ReleaseReport,
        seed: u64,
        packages: Option<&Packages>,
        resumes: bool,
    ) -> Result<()> {
        let mut run = self.describe_run(seed, packages);
        let seeds = if resumes {
            report.pending_seeds(&run)?
        } else {
            vec![run.seed]
        };
        if seeds.is_empty() {
            steps.skip(&format!("{}, which has passed for this commit", run.part));
        }
        for seed in seeds {
            run.seed = seed;
            eprintln!("== part {} with seed {seed}", run.part);
            report.check_working_tree()?;
            report.record_start(&run)?;
            let first_step = steps.outcomes().len();
            steps.set_journal(Some(Arc::new(report.journal(&run, resumes)?)));
            let result = self.run(steps, seed, packages);
            steps.set_journal(None);
            report.record(&run, &steps.outcomes()[first_step..], &result)?;
            result?;
        }
        Ok(())
    }

    fn run(self, steps: &mut Steps, seed: u64, packages: Option<&Packages>) -> Result<()> {
        match self {
            Self::Cases => {
                let node = prepare_cases(steps, packages)?;
                system_test::run_short_cases(steps, &node)
            }
            Self::Tests => run_tests(steps, seed),
            Self::Seeds => {
                release_seeds::run_short_steps(steps, seed);
                Ok(())
            }
            Self::Swap => run_rolling_swaps(steps, packages),
            Self::Upgrade => run_rolling_upgrade(steps, packages),
            Self::NativePackages => package_tests::run_steps(steps, ""),
            Self::Simulators => release_seeds::run_steps(steps, seed),
            Self::System => system_test::run_for_release(steps),
            Self::Compat => system_test::run_all_cases(steps, Against::Klamm, &VERSIONS),
            Self::Reference => system_test::run_all_cases(steps, Against::Kafka, &VERSIONS),
            Self::Matrix => system_test::run_all_cases(steps, Against::Klamm, &OLDER_KAFKA_VERSIONS),
            Self::Threads => run_with_many_threads(steps),
            Self::Soak => run_soak_cases(steps, seed),
            Self::Packages => {
                steps.attempt(
                    "Helm chart and Strimzi layer on Kubernetes",
                    kubernetes_check::run_with_packages,
                );
                package_tests::run_steps(steps, "")
            }
            Self::Fuzz => fuzz::run_steps(steps, &[], fuzz::DEFAULT_SECONDS),
            Self::Portable => {
                portability::run_steps(steps);
                Ok(())
            }
        }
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

fn run_rolling_swaps(steps: &mut Steps, packages: Option<&Packages>) -> Result<()> {
    let node = prepare_cases(steps, packages)?;
    for version in SWAP_VERSIONS {
        steps.attempt(&format!("compat: rolling-swap with Apache Kafka {version}"), || {
            command::execute(full_case("rolling-swap", &node).args(["--kafka", version]))
        });
    }
    Ok(())
}

fn run_rolling_upgrade(steps: &mut Steps, packages: Option<&Packages>) -> Result<()> {
    let node = prepare_cases(steps, packages)?;
    steps.attempt("compat: upgrade from the previous release", || {
        command::execute(&mut full_case("rolling-upgrade", &node))
    });
    Ok(())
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

fn run_with_many_threads(steps: &mut Steps) -> Result<()> {
    build_for_cases(steps)?;
    steps.attempt("compat: damage and rolling-swap with the threads of 16 cores", || {
        let arguments = ["--against", "klamm", "damage", "rolling-swap"];
        command::execute(compat::harness().args(arguments).env("KLAMM_CPU_COUNT", "16"))
    });
    Ok(())
}

fn run_soak_cases(steps: &mut Steps, seed: u64) -> Result<()> {
    build_for_cases(steps)?;
    let seed = seed.to_string();
    for (filter, seconds) in SOAK_CASES {
        steps.attempt(&format!("compat: {filter} for {seconds} s"), || {
            let arguments = ["--against", "klamm", "--seed", &seed, "--duration", seconds, filter];
            command::execute(compat::harness().args(arguments))
        });
    }
    Ok(())
}

fn build_for_cases(steps: &mut Steps) -> Result<()> {
    steps.require("build the node", compat::build_node)?;
    steps.require("build the compat harness", compat::build_harness)
}

fn fresh_seed() -> u64 {
    let hasher = std::hash::BuildHasherDefault::<std::hash::DefaultHasher>::default();
    hasher.hash_one((SystemTime::now(), std::process::id())) % SEED_MAX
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
