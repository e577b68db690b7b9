//! Runs the cases against one implementation after the other, one case at a time.

use std::collections::BTreeSet;
use std::io::{IsTerminal, stderr};
use std::path::Path;
use std::time::Instant;

use anyhow::{Context, Result, bail};
use tempfile::TempDir;

use crate::case::CaseContext;
use crate::catalog::{CASES, Case, Steps};
use crate::external_tools::{Tool, apache_kafka};
use crate::node::{Implementation, Node};
use crate::scenario::Scenario;
use crate::{Options, hostile, layout};

/// Runs the selected cases, prints a line for each, and returns the number of failures.
pub(crate) fn run(options: &Options) -> Result<usize> {
    let mut cases = select(&options.filters, options.exact)?;
    let selected = cases.len();
    cases.retain(|case| !options.skip.iter().any(|name| name == case.name));
    if options.list {
        cases.retain(|case| !options.runnable || case.is_runnable(options));
        let separator = if options.grouped { " " } else { "\n" };
        for names in group_by_node(&cases) {
            println!("{}", names.join(separator));
        }
        return Ok(0);
    }
    let omitted = cases.iter().filter(|case| !case.supports_release());
    let omitted: Vec<&str> = omitted.map(|case| case.name).collect();
    if !omitted.is_empty() {
        println!("not run with --kafka {}: {}", options.kafka, omitted.join(", "));
    }
    cases.retain(|case| case.is_runnable(options));
    if cases.is_empty() {
        bail!(
            "no case with `{}` in its name runs with Apache Kafka {} and this value of --against",
            options.filters.join("` or `"),
            options.kafka
        );
    }
    if options.install {
        install(&cases, options)?;
        return Ok(0);
    }
    let runs = |implementation: &Implementation| {
        let runs = cases.iter().filter(|case| case.runs_against(*implementation));
        runs.count()
    };
    let mut tally = Tally {
        total: options.against.implementations().iter().map(runs).sum(),
        ..Tally::default()
    };
    for implementation in options.against.implementations() {
        check_binary(*implementation)?;
        let directory = tempfile::Builder::new()
            .prefix(&format!("compat-{implementation}-"))
            .disable_cleanup(options.keep)
            .tempdir()?;
        let mut implementation_run = ImplementationRun {
            options,
            implementation: *implementation,
            directory,
            shared: None,
            directory_count: 0,
        };
        for case in &cases {
            if case.runs_against(*implementation) {
                tally.count(case, *implementation, || implementation_run.run(case));
            }
        }
        implementation_run.finish(&mut tally);
    }
    let skipped = selected - cases.len();
    println!("{} passed, {} failed, {skipped} skipped", tally.passed, tally.failed);
    Ok(tally.failed)
}

/// Returns the cases that match any filter, or all cases if there is no filter. A filter that matches no case is an
/// error, so that a renamed case cannot drop out of a list unnoticed.
fn select(filters: &[String], is_exact: bool) -> Result<Vec<&'static Case>> {
    let matches = |case: &Case, filter: &String| case.name == filter || !is_exact && case.name.contains(filter);
    for filter in filters {
        if !CASES.iter().any(|case| matches(case, filter)) {
            bail!("no case matches `{filter}`; --list shows all");
        }
    }
    let is_selected = |case: &&Case| filters.is_empty() || filters.iter().any(|filter| matches(case, filter));
    Ok(CASES.iter().filter(is_selected).collect())
}

/// Returns the names of the cases in order. The cases that run on the same node form one group.
fn group_by_node(cases: &[&Case]) -> Vec<Vec<&'static str>> {
    let groups = cases.chunk_by(|first, second| first.shares_node() && second.shares_node());
    groups
        .map(|group| group.iter().map(|case| case.name).collect())
        .collect()
}

fn install(cases: &[&Case], options: &Options) -> Result<()> {
    let mut tools = BTreeSet::new();
    for implementation in options.against.implementations() {
        let cases = cases.iter().filter(|case| case.runs_against(*implementation));
        tools.extend(cases.flat_map(|case| case.tools(*implementation)));
    }
    tools.into_iter().try_for_each(Tool::install)
}

#[derive(Default)]
struct Tally {
    /// The number of cases to run, excluding the final stops of the shared nodes.
    total: usize,
    passed: usize,
    failed: usize,
}

impl Tally {
    fn count(&mut self, case: &Case, implementation: Implementation, run: impl FnOnce() -> Result<()>) {
        let started = Instant::now();
        let count = format!("{}/{}", self.passed + self.failed + 1, self.total);
        show_status(&format!("{count} {implementation} {}", case.name));
        let outcome = run();
        show_status("");
        let seconds = started.elapsed().as_secs_f64();
        let mark = if outcome.is_ok() { "ok" } else { "FAILED" };
        println!("{mark:6} {count:>7} {implementation} {:24} {seconds:6.1} s", case.name);
        match outcome {
            Ok(()) => self.passed += 1,
            Err(e) => {
                self.failed += 1;
                println!("{}", indented(&format!("{e:#}")));
                println!(
                    "  to rerun: cargo xtask compat --against {implementation} --kafka {} {}",
                    apache_kafka::version(),
                    case.name
                );
            }
        }
    }
}

impl Case {
    fn tools(&self, implementation: Implementation) -> impl Iterator<Item = Tool> {
        let needs_kafka = implementation == Implementation::Kafka && !self.required_tools.contains(&Tool::ApacheKafka);
        let kafka = needs_kafka.then_some(Tool::ApacheKafka);
        self.required_tools.iter().copied().chain(kafka)
    }

    fn is_runnable(&self, options: &Options) -> bool {
        let mut implementations = options.against.implementations().iter();
        self.supports_release() && implementations.any(|implementation| self.runs_against(*implementation))
    }

    fn shares_node(&self) -> bool {
        !matches!(self.steps, Steps::Standalone(..))
    }

    fn supports_release(&self) -> bool {
        self.releases.contains(&apache_kafka::release())
    }

    fn runs_against(&self, implementation: Implementation) -> bool {
        match self.steps {
            Steps::Standalone(implementations, _) => implementations.contains(&implementation),
            Steps::Scenario | Steps::Hostile(_) => true,
        }
    }
}

/// A run of all cases against one implementation.
struct ImplementationRun<'a> {
    options: &'a Options,
    implementation: Implementation,
    directory: TempDir,
    /// The node shared by the cases that do not start their own.
    shared: Option<Node>,
    /// The number of directories created so far.
    directory_count: usize,
}

impl ImplementationRun<'_> {
    fn run(&mut self, case: &Case) -> Result<()> {
        case.tools(self.implementation).try_for_each(Tool::install)?;
        match case.steps {
            Steps::Scenario => {
                let scenario = Scenario::read(case.name)?;
                let record = self.options.record;
                self.on_shared_node(|node| scenario.run(node, record))
            }
            Steps::Hostile(rows) => {
                let record = self.options.record;
                self.on_shared_node(|node| hostile::run(case.name, &rows(node)?, node, record))
            }
            Steps::Standalone(_, check) => {
                // Stop the shared node first, because there may not be enough memory for an additional JVM.
                self.stop_shared()?;
                let directory = self.new_directory();
                std::fs::create_dir(&directory)?;
                let context = CaseContext {
                    implementation: self.implementation,
                    options: self.options,
                    directory: &directory,
                };
                check(&context)
            }
        }
    }

    fn on_shared_node(&mut self, check: impl FnOnce(&Node) -> Result<()>) -> Result<()> {
        if self.shared.is_none() {
            let directory = self.new_directory();
            self.shared = Some(Node::create(self.implementation, &directory)?);
        }
        let node = self.shared.as_mut().context("a node was just started")?;
        let checked = check(node);
        // If the node has crashed, report the crash, because it is more serious than a failure of the case. The next case
        // gets a new node.
        if let Err(e) = node.check_alive() {
            self.shared = None;
            return Err(e.context(checked.err().map_or_else(String::new, |e| format!("{e:#}"))));
        }
        checked
    }

    fn stop_shared(&mut self) -> Result<()> {
        self.shared.take().map_or(Ok(()), |mut node| node.stop())
    }

    fn new_directory(&mut self) -> std::path::PathBuf {
        self.directory_count += 1;
        self.directory.path().join(self.directory_count.to_string())
    }

    /// Stops the shared node. Its clean shutdown counts as a separate case.
    fn finish(mut self, tally: &mut Tally) {
        if self.shared.is_some() {
            let stop = Case {
                name: "stop",
                required_tools: &[],
                releases: &[],
                steps: Steps::Scenario,
            };
            tally.count(&stop, self.implementation, || self.stop_shared());
        }
        if tally.failed > 0 {
            println!("  kept for debugging: {}", self.directory.path().display());
            self.directory.disable_cleanup(true);
        }
    }
}

/// Shows the current case on a terminal, replacing the previous status line.
fn show_status(text: &str) {
    if stderr().is_terminal() {
        eprint!("\r\x1b[2K{text}");
    }
}

fn check_binary(implementation: Implementation) -> Result<()> {
    let binary = layout::klamm();
    if implementation == Implementation::Klamm && !Path::new(&binary).is_file() {
        bail!("{} is missing: cargo build --release -p klamm", binary.display());
    }
    Ok(())
}

fn indented(text: &str) -> String {
    let lines: Vec<String> = text.lines().map(|line| format!("  {line}")).collect();
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(filters: &[&str]) -> Result<Vec<&'static str>> {
        let filters: Vec<String> = filters.iter().map(|filter| (*filter).to_owned()).collect();
        Ok(select(&filters, false)?.iter().map(|case| case.name).collect())
    }

    #[test]
    fn filters_select_each_matching_case_once() {
        assert_eq!(names(&[]).unwrap().len(), CASES.len());
        assert_eq!(
            names(&["sasl", "kcat", "sasl-mixed"]).unwrap(),
            ["kcat", "sasl", "sasl-mixed"]
        );
    }

    #[test]
    fn only_the_cases_that_share_a_node_are_grouped() {
        let filters = ["kcat", "hostile-fetch", "codecs", "tls"].map(str::to_owned);
        let groups = group_by_node(&select(&filters, true).unwrap());
        assert_eq!(groups, [vec!["kcat", "hostile-fetch"], vec!["codecs"], vec!["tls"]]);
    }

    #[test]
    fn an_exact_filter_selects_one_case() {
        assert_eq!(select(&["sasl".to_owned()], true).unwrap().len(), 1);
        assert!(select(&["hostile".to_owned()], true).is_err());
    }

    #[test]
    fn a_selection_that_runs_no_case_is_an_error() {
        let options = <Options as clap::Parser>::parse_from(["compat", "--against", "kafka", "power-loss"]);
        let error = run(&options).unwrap_err();
        assert!(error.to_string().contains("--against"), "{error}");
    }

    #[test]
    fn a_filter_that_matches_no_case_is_an_error() {
        let error = names(&["kcat", "no-such-case"]).unwrap_err();
        assert!(error.to_string().contains("`no-such-case`"), "{error}");
    }
}
