//! `kafka-dump-log`: prints the content of segment, index and snapshot files.

mod decoder;
mod index;
pub(crate) mod segment;

use std::collections::BTreeMap;
use std::path::Path;

use crate::failure::{Failure, Outcome, failure};
use crate::options::{Opt, Options, flag, integer, optional_text, text};
use crate::terminal::Terminal;
use decoder::RecordDecoder;

pub(crate) const OPTIONS: &[Opt] = &[
    flag(
        "print-data-log",
        "Print the contents of records. Implied by any decoder option.",
    ),
    flag(
        "verify-index-only",
        "Verify indexes against the log without printing them.",
    ),
    flag(
        "index-sanity-check",
        "Run only the index sanity check that a broker runs at startup.",
    ),
    text(
        "files",
        "file1, file2, ...",
        "REQUIRED: The files to dump, separated by commas.",
    ),
    integer(
        "max-message-size",
        "size",
        "The size of the largest batch, in bytes. (default: 5242880)",
    ),
    integer(
        "max-bytes",
        "size",
        "The maximum number of bytes to read from each log file. (default: 2147483647)",
    ),
    flag("deep-iteration", "Show each record of a batch."),
    optional_text(
        "value-decoder-class",
        "The decoder class for values. (default: org.apache.kafka.tools.api.StringDecoder)",
    ),
    optional_text(
        "key-decoder-class",
        "The decoder class for keys. (default: org.apache.kafka.tools.api.StringDecoder)",
    ),
    flag("offsets-decoder", "Decode records as __consumer_offsets data."),
    flag("transaction-log-decoder", "Decode records as __transaction_state data."),
    flag("cluster-metadata-decoder", "Decode records as cluster metadata."),
    flag(
        "remote-log-metadata-decoder",
        "Decode records as __remote_log_metadata data.",
    ),
    flag(
        "share-group-state-decoder",
        "Decode records as __share_group_state data.",
    ),
    flag(
        "skip-record-metadata",
        "Omit record metadata, such as offsets and sizes, and control records.",
    ),
];

/// The dump options.
#[derive(Debug)]
struct DumpOptions {
    prints_data: bool,
    is_deep: bool,
    skips_metadata: bool,
    verifies_only: bool,
    checks_sanity_only: bool,
    max_message_bytes: u64,
    max_bytes: u64,
    decoder: RecordDecoder,
}

/// Inconsistencies by file, which are printed to standard error at the end.
#[derive(Debug, Default)]
struct Inconsistencies {
    /// For each mismatch, the offset in the offset index and the offset that the log actually contains.
    index_mismatches: BTreeMap<String, Vec<(i64, i64)>>,
    /// For each mismatch, the timestamp in the time index and the timestamp that the log actually contains.
    time_mismatches: BTreeMap<String, Vec<(i64, i64)>>,
    /// Pairs of an out-of-order timestamp in the time index and the timestamp that precedes it.
    times_out_of_order: BTreeMap<String, Vec<(i64, i64)>>,
    /// For each mismatch, the offset in the time index and the offset that the log actually contains.
    times_not_found: BTreeMap<String, Vec<(i64, i64)>>,
    /// Maps the offset before each gap to the offset of the next record.
    gaps: BTreeMap<String, BTreeMap<i64, i64>>,
}

pub(crate) async fn run(args: &[String], terminal: &mut Terminal<'_>) -> Outcome {
    let options = Options::parse(OPTIONS, args)?;
    options.handle_help_and_version(
        "This tool helps to parse a log file and dump its contents to the console, useful for debugging a seemingly \
         corrupt log segment.",
        terminal,
    )?;
    options.require(&["files"])?;
    let dump_options = DumpOptions::from_options(&options)?;
    let mut inconsistencies = Inconsistencies::default();
    for name in options.value("files")?.unwrap_or_default().split(',') {
        let path = Path::new(name);
        terminal.line(format!("Dumping {}", path.display()))?;
        match path.extension().and_then(|suffix| suffix.to_str()) {
            Some("log" | "checkpoint") => segment::dump(path, &dump_options, &mut inconsistencies, terminal)?,
            Some("index") => index::dump_offsets(path, &dump_options, &mut inconsistencies, terminal)?,
            Some("timeindex") => index::dump_times(path, &dump_options, &mut inconsistencies, terminal)?,
            Some("txnindex") => index::dump_aborted(path, terminal)?,
            Some("snapshot") => index::dump_producers(path, terminal)?,
            _ => terminal.error_line(format!("Ignoring unknown file {}", path.display()))?,
        }
    }
    inconsistencies.print(terminal)
}

impl DumpOptions {
    fn from_options(options: &Options) -> Result<Self, Failure> {
        let decoders = [
            "offsets-decoder",
            "transaction-log-decoder",
            "cluster-metadata-decoder",
            "remote-log-metadata-decoder",
            "share-group-state-decoder",
            "value-decoder-class",
            "key-decoder-class",
        ];
        let prints_data = options.has("print-data-log") || decoders.iter().any(|decoder| options.has(decoder));
        let size = |name: &str, default: i32| -> Result<u64, Failure> {
            Ok(u64::try_from(options.number(name)?.unwrap_or(default)).unwrap_or(0))
        };
        Ok(Self {
            prints_data,
            is_deep: prints_data || options.has("deep-iteration"),
            skips_metadata: options.has("skip-record-metadata"),
            verifies_only: options.has("verify-index-only"),
            checks_sanity_only: options.has("index-sanity-check"),
            max_message_bytes: size("max-message-size", 5 << 20)?,
            max_bytes: size("max-bytes", i32::MAX)?,
            decoder: RecordDecoder::from_options(options)?,
        })
    }
}

impl Inconsistencies {
    fn print(&self, terminal: &mut Terminal<'_>) -> Outcome {
        for (file, pairs) in &self.index_mismatches {
            terminal.error_line(format!("Mismatches in :{file}"))?;
            for (index, log) in pairs.iter().rev() {
                terminal.error_line(format!("  Index offset: {index}, log offset: {log}"))?;
            }
        }
        for (file, pairs) in &self.time_mismatches {
            terminal.error_line(format!("Found timestamp mismatch in :{file}"))?;
            for (index, log) in pairs {
                terminal.error_line(format!("  Index timestamp: {index}, log timestamp: {log}"))?;
            }
        }
        for (file, pairs) in &self.times_out_of_order {
            terminal.error_line(format!("Found out of order timestamp in :{file}"))?;
            for (index, before) in pairs {
                terminal.error_line(format!(
                    "  Index timestamp: {index}, Previously indexed timestamp: {before}"
                ))?;
            }
        }
        for (file, pairs) in &self.times_not_found {
            terminal.error_line(format!("The following indexed offsets are not found in :{file}"))?;
            for (index, log) in pairs {
                terminal.error_line(format!("Indexed offset: {index}, found log offset: {log}"))?;
            }
        }
        for (file, pairs) in &self.gaps {
            terminal.error_line(format!("Non-consecutive offsets in {file}"))?;
            for (offset, next) in pairs {
                terminal.error_line(format!("  {offset} is followed by {next}"))?;
            }
        }
        Ok(())
    }
}

/// Formats a path like `File.getAbsolutePath`.
fn absolute_path(path: &Path) -> String {
    std::path::absolute(path)
        .unwrap_or_else(|_| path.to_owned())
        .display()
        .to_string()
}

/// Formats a file error as Java does.
fn file_error(path: &Path, error: &std::io::Error) -> Failure {
    let path = path.display();
    match error.kind() {
        std::io::ErrorKind::NotFound => {
            failure!("Exception in thread \"main\" java.nio.file.NoSuchFileException: {path}")
        }
        _ => failure!("{path}: {error}"),
    }
}

/// Parses the base offset from a file name.
fn parse_base_offset(path: &Path) -> Result<i64, Failure> {
    let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    let digits = name.split('.').next().unwrap_or_default();
    digits
        .parse()
        .map_err(|_| failure!("java.lang.NumberFormatException: For input string: \"{digits}\""))
}
