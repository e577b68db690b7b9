//! Stores benchmark runs in bench/results.jsonl, and generates the tables and charts of the documents from them.
//!
//! The file holds exactly the runs that bench/results.md shows. The prose around the tables is never changed.

mod markdown;
mod stored;
mod summary;
mod svg;
mod tables;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use crate::journal::Journal;
use crate::layout;
use crate::machine::Environment;
use markdown::Measurement;
use stored::StoredRun;
use tables::{TABLES, Table};

const RESULTS: &str = "bench/results.jsonl";
pub(crate) const PAGE: &str = "bench/results.md";
const SUMMARY_PAGE: &str = "docs/performance.md";
const FAILOVER_PAGE: &str = "docs/operating/failover.md";
const README: &str = "README.md";

/// Returns the tracked files that a benchmark run may rewrite.
pub(crate) fn output_paths() -> impl Iterator<Item = &'static str> {
    let charts = summary::CHARTS.iter().map(|chart| chart.path);
    [RESULTS, PAGE, SUMMARY_PAGE, FAILOVER_PAGE, README]
        .into_iter()
        .chain(charts)
}

/// Writes all runs of this invocation and their tables under `target`, including the rows that bench/results.md would
/// omit. Returns the path of the file with the tables. `options` are the command-line arguments.
pub(crate) fn write_local_report(journal: &Journal, environment: &Environment, options: &[String]) -> Result<PathBuf> {
    let runs = journal.runs.iter().map(|run| StoredRun::new(run, environment));
    let runs: Vec<StoredRun> = runs.collect();
    write(&layout::scratch("results.jsonl"), &stored::format(&runs)?)?;
    let mut text = format!("# Benchmark results\n\n{}", markdown::format_main_environment(&runs));
    if options.iter().any(|option| option == "--short") {
        text += "\n**This is a `--short` run. Its rates and sizes are lower than the row titles state.**\n";
    }
    let options = options.join(" ");
    for table in TABLES {
        let measurements = Measurement::collect(table, &runs);
        if !measurements.is_empty() {
            text += &format!("\n{}", markdown::format_table(&options, &measurements, &runs));
        }
    }
    text += "\n## Achieved rates\n";
    for run in &journal.runs {
        if let Ok(rate) = run.figure("rec_s") {
            text += &format!(
                "- {} {}: {rate:.0} records/s with `{}`\n",
                run.implementation, run.workload, run.command
            );
        }
    }
    let path = layout::scratch("results.md");
    write(&path, &text)?;
    Ok(path)
}

/// Replaces the stored runs of each workload that completed, keeps the stored runs of all other workloads, and regenerates
/// the documents.
pub(crate) fn publish(journal: &Journal, environment: &Environment) -> Result<()> {
    let mut runs = load_runs()?;
    let new_runs = journal.complete_runs().map(|run| StoredRun::new(run, environment));
    stored::replace_workloads(&mut runs, new_runs.collect());
    save(&runs)
}

/// Regenerates the documents from the stored runs.
pub(crate) fn regenerate() -> Result<()> {
    save(&load_runs()?)
}

fn load_runs() -> Result<Vec<StoredRun>> {
    stored::parse(&read(RESULTS)?).with_context(|| format!("cannot parse {RESULTS}"))
}

fn save(runs: &[StoredRun]) -> Result<()> {
    let root = layout::project();
    let runs = &shown_runs(runs);
    write(&root.join(RESULTS), &stored::format(runs)?)?;
    for (path, text) in render_documents(runs)? {
        write(&root.join(path), &text)?;
    }
    Ok(())
}

/// Returns the path and the new contents of each file that shows results.
fn render_documents(runs: &[StoredRun]) -> Result<Vec<(&'static str, String)>> {
    let headlines = summary::format_comparison("measurement", summary::README_HEADLINES, runs);
    let mut documents = vec![
        (PAGE, render_page(runs)?),
        (SUMMARY_PAGE, render_summary(runs)?),
        (README, replace_blocks(README, &[("benchmark", headlines)])?),
    ];
    let outages = summary::format_gray_failures(runs);
    if !outages.is_empty() {
        let page = replace_blocks(FAILOVER_PAGE, &[(summary::GRAY_FAILURES, outages)])?;
        documents.push((FAILOVER_PAGE, page));
    }
    documents.extend(summary::CHARTS.iter().map(|chart| (chart.path, svg::draw(chart, runs))));
    Ok(documents)
}

/// Returns the runs that contribute to a table row in bench/results.md.
fn shown_runs(runs: &[StoredRun]) -> Vec<StoredRun> {
    let rows: Vec<Measurement<'_>> = TABLES.iter().flat_map(|table| shown_rows(table, runs)).collect();
    let shown = runs.iter().filter(|run| rows.iter().any(|row| row.includes(run)));
    shown.cloned().collect()
}

fn shown_rows<'a>(table: &'a Table, runs: &[StoredRun]) -> Vec<Measurement<'a>> {
    let mut measurements = Measurement::collect(table, runs);
    measurements.retain(Measurement::is_publishable);
    measurements
}

fn render_page(runs: &[StoredRun]) -> Result<String> {
    let mut blocks = vec![("environment", markdown::format_main_environment(runs))];
    for table in TABLES {
        let block = markdown::format_table(&format!("--only {}", table.selection), &shown_rows(table, runs), runs);
        blocks.push((table.selection, block));
    }
    replace_blocks(PAGE, &blocks)
}

fn render_summary(runs: &[StoredRun]) -> Result<String> {
    let blocks = [
        ("environment", markdown::format_main_environment(runs)),
        (
            "zones",
            summary::format_comparison("three nodes", summary::ZONE_HEADLINES, runs),
        ),
        (
            "node",
            summary::format_comparison("one node", summary::NODE_HEADLINES, runs),
        ),
        ("cluster", summary::format_cluster(runs)),
        ("kafka-ahead", summary::format_kafka_ahead(runs)),
    ];
    replace_blocks(SUMMARY_PAGE, &blocks)
}

/// Reads a document, and returns its text with the named blocks replaced.
fn replace_blocks(path: &'static str, blocks: &[(&str, String)]) -> Result<String> {
    let mut text = read(path)?;
    for (name, block) in blocks {
        text = markdown::replace_block(&text, name, block).context(path)?;
    }
    Ok(text)
}

fn read(path: &str) -> Result<String> {
    fs::read_to_string(layout::project().join(path)).with_context(|| format!("cannot read {path}"))
}

fn write(path: &Path, text: &str) -> Result<()> {
    fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::WORKLOADS;

    const REMEDY: &str = "run `cargo xtask bench --render`";

    #[test]
    fn the_documents_match_the_stored_runs() {
        let runs = load_runs().unwrap();
        for (path, rendered) in render_documents(&runs).unwrap() {
            let is_current = rendered == read(path).unwrap();
            assert!(is_current, "{path} is stale; {REMEDY}");
        }
    }

    #[test]
    fn the_page_shows_every_stored_run() {
        let runs = load_runs().unwrap();
        assert_eq!(shown_runs(&runs).len(), runs.len(), "{REMEDY}");
    }

    #[test]
    fn a_table_names_an_environment_that_differs_from_the_main_one() {
        let mut runs = load_runs().unwrap();
        for run in runs.iter_mut().filter(|run| run.workload == "start") {
            run.environment.commit = "another".to_owned();
        }
        let page = render_page(&runs).unwrap();
        let lines: Vec<&str> = page.lines().filter(|line| line.contains("commit another")).collect();
        assert_eq!(lines.len(), 1);
        assert!(lines[0].starts_with("- Environment for “start a node"), "{lines:?}");
    }

    #[test]
    fn every_cause_has_a_heading_in_the_page() {
        let page = read(PAGE).unwrap();
        let headings = page.lines().filter_map(|line| line.strip_prefix("### "));
        let anchors: Vec<String> = headings.map(|text| text.to_lowercase().replace(' ', "-")).collect();
        for cause in TABLES.iter().flat_map(|table| table.rows).filter_map(|row| row.cause) {
            assert!(anchors.iter().any(|anchor| anchor == cause), "{cause}");
        }
    }

    #[test]
    fn every_workload_belongs_to_one_table() {
        let mut selected: Vec<&str> = TABLES.iter().flat_map(|table| table.selection.split(',')).collect();
        let mut expected = WORKLOADS.to_vec();
        selected.sort_unstable();
        expected.sort_unstable();
        assert_eq!(selected, expected);
    }

    #[test]
    fn new_runs_replace_only_their_own_workloads() {
        let template = load_runs().unwrap().remove(0);
        let run = |workload: &str, command: &str| StoredRun {
            workload: workload.to_owned(),
            command: command.to_owned(),
            ..template.clone()
        };
        let mut runs = vec![run("start", "old"), run("fetch", "kept"), run("start", "old")];
        stored::replace_workloads(&mut runs, vec![run("start", "new")]);
        let commands: Vec<&str> = runs.iter().map(|run| run.command.as_str()).collect();
        assert_eq!(commands, ["kept", "new"]);
    }
}
