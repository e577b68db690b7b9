//! The settings and reports that the performance tests of consumers and share consumers have in common.

use std::str::FromStr;
use std::time::Duration;

use jiff::tz::TimeZone;
use klamm_client::ConsumedRecord;

use crate::date_format::DateFormat;
use crate::failure::{Failure, Outcome, bail};
use crate::options::Options;
use crate::terminal::Terminal;

/// The poll timeout of Kafka's tools.
pub(crate) const POLL_TIMEOUT: Duration = Duration::from_millis(100);

pub(crate) struct PerfSettings {
    pub(crate) records: u64,
    pub(crate) timeout: Duration,
    pub(crate) format: DateFormat,
    pub(crate) is_detailed: bool,
    interval_ms: u64,
}

impl PerfSettings {
    /// Validates the options and warns about deprecated ones. `--reporting-interval` is parsed as `Interval`, which
    /// determines the error message for a negative value.
    pub(crate) fn from_options<Interval: FromStr + Into<i128>>(
        options: &Options,
        terminal: &mut Terminal<'_>,
    ) -> Result<Self, Failure> {
        options.require_exactly_one("messages", "num-records")?;
        options.exclude("consumer.config", &["command-config"])?;
        for (old, new) in [("messages", "num-records"), ("consumer.config", "command-config")] {
            if options.has(old) {
                terminal.line(format!("Warning: --{old} is deprecated. Use --{new} instead."))?;
            }
        }
        let records = options.number::<i64>("messages")?.or(options.number("num-records")?);
        let interval = options.number::<Interval>("reporting-interval")?;
        let interval_ms: i128 = interval.map_or(5_000, Into::into);
        let Ok(interval_ms @ 1..) = u64::try_from(interval_ms) else {
            bail!("Reporting interval must be greater than 0.");
        };
        let pattern = options.value("date-format")?.unwrap_or("yyyy-MM-dd HH:mm:ss:SSS");
        Ok(Self {
            records: u64::try_from(records.unwrap_or(0)).unwrap_or(0),
            timeout: Duration::from_millis(options.number("timeout")?.unwrap_or(10_000)),
            format: DateFormat::new(pattern, TimeZone::system())?,
            is_detailed: options.has("show-detailed-stats"),
            interval_ms,
        })
    }

    pub(crate) fn is_report_due(&self, elapsed_ms: i64) -> bool {
        u64::try_from(elapsed_ms).is_ok_and(|elapsed_ms| elapsed_ms >= self.interval_ms)
    }

    pub(crate) fn warn_if_incomplete(&self, consumed: u64, terminal: &mut Terminal<'_>) -> Outcome {
        if consumed < self.records {
            terminal.line(format!(
                "WARNING: Exiting before consuming the expected number of records: timeout ({} ms) exceeded. You can \
                 use the --timeout option to increase the timeout.",
                self.timeout.as_millis()
            ))?;
        }
        Ok(())
    }
}

pub(crate) fn payload_bytes(record: &ConsumedRecord) -> u64 {
    let parts = record.key.iter().chain(&record.value);
    parts.map(|bytes| bytes.len() as u64).sum()
}

pub(crate) fn megabytes(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}

/// Prints the names and values for `--print-metrics`.
pub(crate) fn print_metric_table(rows: &[(String, f64)], terminal: &mut Terminal<'_>) -> Outcome {
    let width = rows.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
    terminal.line(format!("\n{:<width$}   Value", "Metric Name"))?;
    for (name, value) in rows {
        terminal.line(format!("{name:<width$} : {value:.3}"))?;
    }
    Ok(())
}
