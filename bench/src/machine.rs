//! Describes the benchmark environment: the machine, the commit and the program versions.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{layout, program, report};

/// The environment in which a run was measured. It is stored with the run's results.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub(crate) struct Environment {
    /// The day of the run in UTC, as `YYYY-MM-DD`.
    pub(crate) date: String,
    pub(crate) commit: String,
    /// The cargo profile with which Klamm was built.
    pub(crate) profile: String,
    pub(crate) hardware: String,
    /// The versions of Apache Kafka and its JVM, if Kafka ran.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) kafka: Option<String>,
    /// The version of Go that built the load generator.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) go: Option<String>,
}

impl Environment {
    /// Describes this machine and working tree.
    pub(crate) fn detect(has_kafka: bool) -> Self {
        let binary = layout::klamm();
        let profile = binary.parent().and_then(Path::file_name);
        let profile = profile.filter(|_| layout::given_binary().is_none());
        Self {
            date: first_output_line("date", &["-u", "+%F"]),
            commit: describe_commit(),
            profile: profile.and_then(|name| name.to_str()).unwrap_or("unknown").to_owned(),
            hardware: describe_hardware(),
            kafka: has_kafka.then(|| format!("{KAFKA_VERSION} on {}", first_output_line("java", &["--version"]))),
            go: Some(first_output_line("go", &["version"])),
        }
    }

    /// Describes a run from this machine against another cluster, whose build and hardware are unknown.
    pub(crate) fn for_external_cluster(bootstrap: &str, replication_factor: i16) -> Self {
        let local = Self::detect(false);
        let cluster = format!("the cluster at {bootstrap} with replication factor {replication_factor}");
        Self {
            commit: "unknown".to_owned(),
            profile: "unknown".to_owned(),
            hardware: format!("{cluster}, clients on {}", local.hardware),
            ..local
        }
    }
}

/// Returns the steal time of all CPUs since boot: how long the hypervisor ran other guests while this one was runnable.
pub(crate) fn steal_time_ms() -> u64 {
    let stat = fs::read_to_string("/proc/stat").unwrap_or_default();
    let total = stat.lines().next().unwrap_or_default();
    // The fields of this line are: cpu, user, nice, system, idle, iowait, irq, softirq, steal.
    let ticks = total
        .split_whitespace()
        .nth(8)
        .and_then(|ticks| ticks.parse::<u64>().ok());
    ticks.unwrap_or(0) * TICK_MS
}

pub(crate) fn cpu_count() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

fn describe_hardware() -> String {
    let cpus = cpu_count();
    let memory_kib = first_value("/proc/meminfo", "MemTotal");
    let memory_gib = memory_kib
        .split_whitespace()
        .next()
        .and_then(|kib| kib.parse::<f64>().ok())
        .map_or(0.0, |kib| kib / f64::from(1 << 20));
    let model = first_value("/proc/cpuinfo", "model name");
    let kernel = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    format!("{cpus} cores of {model}, {memory_gib:.0} GiB, Linux {}", kernel.trim())
}

/// Returns the commit of the measured binary, which can be older than the harness.
fn describe_commit() -> String {
    // The benchmark's own output does not count as an uncommitted change.
    let excluded: Vec<String> = report::output_paths().map(|path| format!(":!{path}")).collect();
    let mut status = vec!["status", "--porcelain", "--untracked-files=no", "--"];
    status.extend(excluded.iter().map(String::as_str));
    let is_clean = first_output_line("git", &status).is_empty();
    let suffix = if is_clean { "" } else { " with changes" };
    let version = first_output_line(&layout::klamm().to_string_lossy(), &["--version"]);
    let commit = version
        .split_once("(commit ")
        .map_or("unknown", |(_, rest)| rest.trim_end_matches(')'));
    format!("{commit:.8}{suffix}")
}

/// Returns the first line of a program's output, or an empty string if the program fails.
fn first_output_line(name: &str, arguments: &[&str]) -> String {
    let mut command = Command::new(name);
    command.args(arguments).current_dir(layout::project());
    let output = program::output(&mut command, Duration::from_secs(10)).unwrap_or_default();
    output.lines().next().unwrap_or_default().to_owned()
}

fn first_value(file: &str, name: &str) -> String {
    let text = fs::read_to_string(file).unwrap_or_default();
    let value = text
        .lines()
        .find(|line| line.starts_with(name))
        .and_then(|line| line.split_once(':'))
        .map(|(_, value)| value.trim().to_owned());
    value.unwrap_or_default()
}

/// The Apache Kafka version that bench/kafka/pom.xml specifies.
const KAFKA_VERSION: &str = "4.3.1";
/// The length of one clock tick in milliseconds. `/proc` reports CPU times in hundredths of a second.
const TICK_MS: u64 = 10;
