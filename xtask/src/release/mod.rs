//! `cargo xtask release-check`: checks a version before its release.
//!
//! The default parts have a budget of 150 minutes on two cores after `cargo xtask dist`, and test the packages that it
//! has built. The other parts are the long checks, which run only if `--only` names them.

mod journal;
mod part;
mod report;
mod seeds;

use std::hash::BuildHasher;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Result, ensure};
use clap::ValueEnum;

use self::journal::{PartJournal, Piece};
use self::part::{DEFAULT_PARTS, Part};
use self::report::ReleaseReport;
use crate::dist::Packages;
use crate::steps::Steps;
use crate::{checkout, lock, package_tests, test};

/// The maximum value of the first seed. The limit prevents an overflow when the simulators derive consecutive seeds from
/// the first seed.
const SEED_MAX: u64 = 1_000_000_000_000;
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
    /// Skip the parts and steps that have passed, and repeat the others with their seeds
    #[arg(long, conflicts_with = "seed")]
    resume: bool,
    /// Run only the steps whose name contains one of these words
    #[arg(long, value_delimiter = ',', value_name = "WORDS", requires = "only")]
    steps: Vec<String>,
    /// Start no further step after this time
    #[arg(long)]
    minutes: Option<u32>,
    /// Only print the result of each part
    #[arg(long, exclusive = true)]
    status: bool,
    /// Only test the packages that `cargo xtask dist` has built; a pytest expression selects some of the tests
    #[arg(long, value_name = "EXPRESSION", num_args = 0..=1, default_missing_value = "")]
    #[arg(conflicts_with_all = ["seed", "only", "resume", "minutes"])]
    packages: Option<String>,
    /// Only record why a step failed before it passed
    #[arg(long, num_args = 2, value_names = ["PART/STEP", "CAUSE"], action = clap::ArgAction::Set)]
    #[arg(conflicts_with_all = ["seed", "only", "resume", "minutes", "packages"])]
    explain: Vec<String>,
}

/// Runs parts, and records them in the report.
struct Recorder {
    report: ReleaseReport,
    product: String,
    resumes: bool,
    piece: Piece,
}

pub(crate) fn run(options: &Options) -> Result<()> {
    if let Some(expression) = &options.packages {
        return Steps::run(|steps| package_tests::run_steps(steps, expression));
    }
    if let [step, cause] = options.explain.as_slice() {
        return ReleaseReport::of_this_version().record_cause(step, cause);
    }
    if options.status {
        return review_report(&ReleaseReport::of_this_version(), true);
    }
    let seed = options.seed.unwrap_or_else(fresh_seed);
    let print_seed = || eprintln!("== seed {seed}; to repeat this run, add --seed {seed}");
    let parts = match options.only.as_slice() {
        [] => &DEFAULT_PARTS,
        parts => parts,
    };
    let recorder = Recorder::start(options)?;
    let packages = open_packages(parts, recorder.is_some())?;
    print_seed();
    let result = Steps::run(|steps| {
        let mut failed = Vec::new();
        // The parts are independent, so one run finds the failures of all of them.
        for part in parts {
            let _lock = lock::acquire(&part.lock_name())?;
            let result = match &recorder {
                Some(recorder) => recorder.run(steps, *part, seed, packages.as_ref()),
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
    let review = |recorder: Recorder| review_report(&recorder.report, options.only.is_empty());
    result.and(recorder.map_or(Ok(()), review))
}

impl Recorder {
    /// Returns `None` if this run does not verify a commit.
    fn start(options: &Options) -> Result<Option<Self>> {
        let reason = match OVERRIDES.into_iter().find(|name| std::env::var_os(name).is_some()) {
            Some(variable) => Some(format!("{variable} is set")),
            None => (!checkout::is_clean()?).then(|| "there are uncommitted changes".to_owned()),
        };
        if let Some(reason) = reason {
            ensure!(
                !options.resume && options.steps.is_empty() && options.minutes.is_none(),
                "cannot use --resume, --steps or --minutes while {reason}"
            );
            ensure!(
                !options.only.is_empty(),
                "cannot check the commit while {reason}; to run parts without recording them, name them with --only"
            );
            eprintln!("== no part is recorded, because {reason}");
            return Ok(None);
        }
        let duration = options.minutes.map(|minutes| Duration::from_mins(minutes.into()));
        Ok(Some(Self {
            report: ReleaseReport::of_this_version(),
            product: checkout::product_commit("HEAD")?,
            resumes: options.resume,
            piece: Piece {
                words: options.steps.clone(),
                deadline: duration.map(|duration| Instant::now() + duration),
            },
        }))
    }

    fn run(&self, steps: &mut Steps, part: Part, seed: u64, packages: Option<&Packages>) -> Result<()> {
        let mut run = part.describe_run(seed, &self.product, packages);
        let seeds = if self.resumes {
            self.report.pending_seeds(&run)?
        } else {
            vec![run.seed]
        };
        if seeds.is_empty() {
            steps.skip(&format!("{}, which has passed", run.part));
        }
        for seed in seeds.into_iter().take_while(|_| !self.piece.has_ended()) {
            run.seed = seed;
            eprintln!("== part {} with seed {seed}", run.part);
            let mut passed = self.report.passed_steps(&run)?;
            passed.retain(|step| self.resumes || !self.piece.names(step));
            let journal = Arc::new(PartJournal::new(&self.report, &run, passed, &self.piece));
            journal.check_inputs()?;
            self.report.record_start(&run)?;
            let first_step = steps.outcomes().len();
            steps.set_journal(Some(journal.clone()));
            let result = part.run(steps, seed, packages);
            steps.set_journal(None);
            let is_complete = result.is_ok() && !journal.has_omitted_steps();
            self.report.record(&run, &steps.outcomes()[first_step..], is_complete)?;
            result?;
        }
        Ok(())
    }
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

/// Prints the result of each part, from this run or any other. Fails if a repeated step has no cause. If the run `is_complete`,
/// it also fails unless every default part has passed and no long check has a failed step, and otherwise writes the report.
fn review_report(report: &ReleaseReport, is_complete: bool) -> Result<()> {
    let product = checkout::product_commit("HEAD")?;
    let packages = Packages::open_current().inspect_err(|e| eprintln!("== {e:#}")).ok();
    let mut pending = Vec::new();
    eprintln!("== results, with the commits of the product; the current one is {product}");
    for part in Part::value_variants() {
        let run = part.describe_run(test::FIXED_SEED, &product, packages.as_ref());
        let summary = report.summarize(&run)?;
        let has_passed = report.pending_seeds(&run)?.is_empty();
        let result = match (has_passed, summary.failed_steps.len(), summary.passed_steps) {
            (true, ..) => "passed".to_owned(),
            (_, 0, 0) => "not run".to_owned(),
            (_, 0, passed) => format!("unfinished, {passed} steps passed"),
            (_, failed, passed) => format!("FAILED, {passed} steps passed and {failed} did not"),
        };
        eprintln!(
            "{:16} {result:42} {}",
            run.part,
            Vec::from_iter(summary.products).join(" ")
        );
        for step in &summary.failed_steps {
            eprintln!("{:18} {step}", "");
        }
        if !has_passed && (!part.is_long() || !summary.failed_steps.is_empty()) {
            pending.push(run.part);
        }
    }
    let unexplained = report.unexplained_steps()?;
    for step in &unexplained {
        eprintln!("== passed only when repeated: {step}");
    }
    ensure!(
        !is_complete || checkout::is_clean()?,
        "these results do not cover the uncommitted changes"
    );
    ensure!(
        !is_complete || pending.is_empty(),
        "the commit has not passed; to repeat the missing steps, run `cargo xtask release-check --resume --only {}`",
        pending.join(",")
    );
    ensure!(
        unexplained.is_empty(),
        "a repeated step has no cause; record it with `cargo xtask release-check --explain PART/STEP CAUSE`"
    );
    if is_complete {
        let path = report.publish(&crate::root().join(checkout::REPORTS))?;
        eprintln!("== the check is complete; commit {}", path.display());
    }
    Ok(())
}

fn fresh_seed() -> u64 {
    let hasher = std::hash::BuildHasherDefault::<std::hash::DefaultHasher>::default();
    hasher.hash_one((SystemTime::now(), std::process::id())) % SEED_MAX
}
