//! Formats stored runs as Markdown tables, and inserts the tables between the markers of a document.

use std::collections::BTreeMap;

use anyhow::{Context, Result};

use super::stored::StoredRun;
use super::tables::{Row, Table, Target};
use crate::machine::Environment;

pub(super) const KAFKA: &str = "kafka";
pub(super) const KLAMM: &str = "klamm";
/// If the ratio of Klamm's result to Kafka's is above this limit or below its inverse, a row that favors Klamm is
/// published only with an explanation.
const UNEXPLAINED_RATIO_MAX: f64 = 20.0;
const END_MARKER: &str = "<!-- end generated -->";
const MISSING: &str = "–";

/// The measured values for one table row. Each list of values is sorted in ascending order.
pub(super) struct Measurement<'a> {
    pub(super) row: &'a Row,
    kafka: Vec<f64>,
    klamm: Vec<f64>,
}

impl<'a> Measurement<'a> {
    /// Returns the rows of a table that have at least one value.
    pub(super) fn collect(table: &'a Table, runs: &[StoredRun]) -> Vec<Self> {
        let measurements = table.rows.iter().map(|row| Self {
            row,
            kafka: sorted_values(runs, KAFKA, row.workload, row.metric),
            klamm: sorted_values(runs, KLAMM, row.workload, row.metric),
        });
        measurements
            .filter(|measurement| !measurement.kafka.is_empty() || !measurement.klamm.is_empty())
            .collect()
    }

    /// Returns whether bench/results.md may show the row. An extreme ratio in Klamm's favor needs an explanation there.
    pub(super) fn is_publishable(&self) -> bool {
        self.row.cause.is_some() || self.is_kafka_ahead() || !self.ratio().is_some_and(is_extreme)
    }

    /// Returns whether both servers were measured and Kafka has the better median.
    pub(super) fn is_kafka_ahead(&self) -> bool {
        let is_rate = self.row.metric_title.ends_with("/s");
        let medians = median(&self.kafka).zip(median(&self.klamm));
        medians.is_some_and(|(kafka, klamm)| if is_rate { kafka > klamm } else { kafka < klamm })
    }

    /// Returns whether `run` contributes a value to this table row.
    pub(super) fn includes(&self, run: &StoredRun) -> bool {
        run.workload == self.row.workload && run.value(self.row.metric).is_some()
    }

    /// Returns Klamm's median divided by Kafka's.
    fn ratio(&self) -> Option<f64> {
        let kafka = median(&self.kafka)?;
        let klamm = median(&self.klamm)?;
        (kafka > 0.0).then_some(klamm / kafka)
    }

    /// Returns whether Klamm misses the row's target. Returns `false` if the row has no target or a required value is
    /// missing.
    fn misses_target(&self) -> bool {
        match self.row.target {
            Target::RatioAtMost(limit) => self.ratio().is_some_and(|ratio| ratio > limit),
            Target::RatioAtLeast(limit) => self.ratio().is_some_and(|ratio| ratio < limit),
            Target::AtMost(limit) => median(&self.klamm).is_some_and(|klamm| klamm > limit),
            Target::AtLeast(limit) => median(&self.klamm).is_some_and(|klamm| klamm < limit),
            Target::None => false,
        }
    }

    fn format_ratio(&self) -> String {
        let Some(ratio) = self.ratio() else {
            return MISSING.to_owned();
        };
        let text = if is_extreme(ratio) && ratio > 0.0 && ratio < 1.0 {
            format!("1/{}", format_number(1.0 / ratio))
        } else {
            format_number(ratio)
        };
        match self.row.cause {
            Some(anchor) if is_extreme(ratio) => format!("[{text}](#{anchor})"),
            _ => text,
        }
    }

    fn format_target(&self) -> String {
        let target = match self.row.target {
            Target::RatioAtMost(limit) if limit < 1.0 => format!("ratio ≤ 1/{:.0}", 1.0 / limit),
            Target::RatioAtMost(limit) => format!("ratio ≤ {limit}"),
            Target::RatioAtLeast(limit) => format!("ratio ≥ {limit}"),
            Target::AtMost(limit) => format!("Klamm ≤ {limit}"),
            Target::AtLeast(limit) => format!("Klamm ≥ {limit}"),
            Target::None => String::new(),
        };
        if self.misses_target() {
            target + ", **missed**"
        } else {
            target
        }
    }

    /// Formats Kafka's and Klamm's values as two adjacent cells.
    pub(super) fn format_ranges(&self) -> String {
        format!("{} | {}", format_range(&self.kafka), format_range(&self.klamm))
    }

    fn format_row(&self) -> String {
        let cells = [
            self.row.workload_title.to_owned(),
            self.row.metric_title.to_owned(),
            self.format_ranges(),
            self.format_ratio(),
            self.format_target(),
        ];
        format!("| {} |\n", cells.join(" | "))
    }
}

/// Formats a table, followed by its command, its steal time, and each environment that is not the main one. `options`
/// are those of the command.
pub(super) fn format_table(options: &str, measurements: &[Measurement<'_>], runs: &[StoredRun]) -> String {
    if measurements.is_empty() {
        return format!("No results are stored. Command: `cargo xtask bench {options}`\n");
    }
    let mut text =
        "| workload | metric | Kafka | Klamm | Klamm ÷ Kafka | target |\n|---|---|---|---|---|---|\n".to_owned();
    text.extend(measurements.iter().map(Measurement::format_row));
    text += &format!("\n- Command: `cargo xtask bench {options}`\n");
    text += &format_steal_time(measurements, runs);
    let main = main_environment(runs);
    for (environment, titles) in group_by_environment(measurements, runs) {
        if Some(environment) != main {
            let titles = titles.join("”, “");
            let environment = format_environment(environment);
            text += &format!("- Environment for “{titles}”: {environment}\n");
        }
    }
    text
}

/// Formats the environment that applies to every table that names no other.
pub(super) fn format_main_environment(runs: &[StoredRun]) -> String {
    let line = main_environment(runs).map(|environment| format!("Environment: {}\n", format_environment(environment)));
    line.unwrap_or_default()
}

/// Returns the environment with the most runs.
fn main_environment(runs: &[StoredRun]) -> Option<&Environment> {
    let mut counts: BTreeMap<&Environment, usize> = BTreeMap::new();
    for run in runs {
        *counts.entry(&run.environment).or_default() += 1;
    }
    let most_frequent = counts.into_iter().max_by_key(|(_, count)| *count);
    most_frequent.map(|(environment, _)| environment)
}

/// Formats each server's highest steal time in the workloads of a table.
fn format_steal_time(measurements: &[Measurement<'_>], runs: &[StoredRun]) -> String {
    let is_shown = |run: &StoredRun| measurements.iter().any(|measurement| measurement.includes(run));
    let shares = [(KAFKA, "Kafka"), (KLAMM, "Klamm")].map(|(server, name)| {
        let runs = runs.iter().filter(|run| run.server == server && is_shown(run));
        let percent = runs.filter_map(|run| run.value("steal_percent")).reduce(f64::max)?;
        Some(format!("{percent:.1}% with {name}"))
    });
    let shares: Vec<String> = shares.into_iter().flatten().collect();
    if shares.is_empty() {
        return String::new();
    }
    format!("- Steal time: {}\n", shares.join(", "))
}

/// Replaces the lines between `<!-- generated: NAME -->` and the next end marker.
pub(super) fn replace_block(document: &str, name: &str, block: &str) -> Result<String> {
    let marker = format!("<!-- generated: {name} -->\n");
    let (before, rest) = document
        .split_once(&marker)
        .with_context(|| format!("the marker `{}` is missing", marker.trim_end()))?;
    // Without this check, a missing end marker would delete the prose up to the end of the next block.
    let (_, after) = rest
        .split_once(END_MARKER)
        .filter(|(old_block, _)| !old_block.contains("<!-- generated:"))
        .with_context(|| format!("`{END_MARKER}` is missing after `{}`", marker.trim_end()))?;
    Ok(format!("{before}{marker}{block}{END_MARKER}{after}"))
}

/// Returns each environment with the titles of the workloads that ran in it, in the order of the rows.
fn group_by_environment<'a>(
    measurements: &[Measurement<'_>],
    runs: &'a [StoredRun],
) -> Vec<(&'a Environment, Vec<&'static str>)> {
    let mut groups: Vec<(&Environment, Vec<&str>)> = Vec::new();
    for measurement in measurements {
        let title = measurement.row.workload_title;
        for run in runs.iter().filter(|run| measurement.includes(run)) {
            match groups.iter_mut().find(|group| *group.0 == run.environment) {
                Some((_, titles)) if titles.contains(&title) => {}
                Some((_, titles)) => titles.push(title),
                None => groups.push((&run.environment, vec![title])),
            }
        }
    }
    groups
}

fn format_environment(environment: &Environment) -> String {
    let kafka = environment.kafka.as_ref().map(|version| format!("; Kafka {version}"));
    format!(
        "{}; Klamm commit {}, build profile {}{}; {}.",
        environment.hardware,
        environment.commit,
        environment.profile,
        kafka.unwrap_or_default(),
        environment.date,
    )
}

pub(super) fn sorted_values(runs: &[StoredRun], server: &str, workload: &str, metric: &str) -> Vec<f64> {
    let runs = runs
        .iter()
        .filter(|run| run.server == server && run.workload == workload);
    let mut values: Vec<f64> = runs.filter_map(|run| run.value(metric)).collect();
    values.sort_by(f64::total_cmp);
    values
}

fn is_extreme(ratio: f64) -> bool {
    !(1.0 / UNEXPLAINED_RATIO_MAX..=UNEXPLAINED_RATIO_MAX).contains(&ratio)
}

/// Returns the median of sorted values, or the lower middle value for an even count.
pub(super) fn median(values: &[f64]) -> Option<f64> {
    values.get(values.len().saturating_sub(1) / 2).copied()
}

/// Formats sorted values as `median (minimum to maximum)`, or a single value by itself.
fn format_range(values: &[f64]) -> String {
    match (median(values), values) {
        (Some(median), [min, .., max]) => {
            let [median, min, max] = [median, *min, *max].map(format_number);
            format!("{median} ({min} to {max})")
        }
        (Some(only), _) => format_number(only),
        (None, _) => MISSING.to_owned(),
    }
}

/// Formats a number with about three significant digits. A number with a longer integer part keeps all its integer digits
/// and gets thousands separators.
pub(super) fn format_number(value: f64) -> String {
    let decimals = match value.abs() {
        size if size >= 100.0 || size == 0.0 => 0,
        size if size >= 10.0 => 1,
        size if size >= 1.0 => 2,
        _ => 3,
    };
    let mut text = format!("{:.decimals$}", value.abs());
    let integer_digits = text.find('.').unwrap_or(text.len());
    for position in (1..=integer_digits.saturating_sub(1) / 3).map(|group| integer_digits - 3 * group) {
        text.insert(position, ',');
    }
    if value < 0.0 { format!("-{text}") } else { text }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(target: Target, cause: Option<&'static str>) -> Row {
        Row {
            workload: "produce",
            workload_title: "produce",
            metric: "MB_s",
            metric_title: "throughput, MB/s",
            target,
            cause,
        }
    }

    fn measurement<'a>(row: &'a Row, kafka: &[f64], klamm: &[f64]) -> Measurement<'a> {
        Measurement {
            row,
            kafka: kafka.to_vec(),
            klamm: klamm.to_vec(),
        }
    }

    #[test]
    fn targets_are_judged_by_medians() {
        let check = |target, kafka: &[f64], klamm: &[f64], expected: &str| {
            assert_eq!(measurement(&row(target, None), kafka, klamm).format_target(), expected);
        };
        check(Target::RatioAtMost(0.5), &[10.0], &[1.0, 5.0, 9.0], "ratio ≤ 1/2");
        check(Target::RatioAtMost(0.5), &[10.0], &[5.1], "ratio ≤ 1/2, **missed**");
        check(Target::RatioAtLeast(2.5), &[10.0], &[25.0], "ratio ≥ 2.5");
        check(Target::RatioAtLeast(2.5), &[10.0], &[24.0], "ratio ≥ 2.5, **missed**");
        check(Target::RatioAtLeast(2.5), &[], &[24.0], "ratio ≥ 2.5");
        check(Target::AtMost(2.0), &[], &[2.1], "Klamm ≤ 2, **missed**");
        check(Target::AtLeast(2.0), &[], &[1.9], "Klamm ≥ 2, **missed**");
        check(Target::None, &[9.0], &[1.9], "");
    }

    #[test]
    fn an_extreme_advantage_is_published_only_with_its_cause() {
        let check = |cause, klamm: f64, expected: Option<&str>| {
            let row = row(Target::None, cause);
            let measurement = measurement(&row, &[100.0], &[klamm]);
            let ratio = measurement.is_publishable().then(|| measurement.format_ratio());
            assert_eq!(ratio.as_deref(), expected);
        };
        check(None, 2000.0, Some("20.0"));
        check(None, 2100.0, None);
        check(None, 4.0, Some("1/25.0"));
        check(Some("linger"), 4.0, Some("[1/25.0](#linger)"));
        check(Some("linger"), 50.0, Some("0.500"));
    }

    #[test]
    fn values_have_three_significant_digits() {
        for (values, expected) in [
            (&[][..], "–"),
            (&[0.0], "0"),
            (&[3.4567], "3.46"),
            (&[-123.4], "-123"),
            (&[0.12345, 23.456, 1_234_567.8], "23.5 (0.123 to 1,234,568)"),
            (&[1.0, 2.0, 3.0, 4.0], "2.00 (1.00 to 4.00)"),
        ] {
            assert_eq!(format_range(values), expected);
        }
    }

    #[test]
    fn replacing_a_block_keeps_the_prose() {
        let document = |block: &str| {
            format!("a\n<!-- generated: x -->\n{block}{END_MARKER}\nb\n<!-- generated: y -->\nold\n{END_MARKER}\n")
        };
        assert_eq!(
            replace_block(&document("old\n"), "x", "new\n").unwrap(),
            document("new\n")
        );
        assert!(replace_block(&document(""), "z", "").is_err());
        assert!(replace_block(&document("").replacen(END_MARKER, "", 1), "x", "").is_err());
    }
}
