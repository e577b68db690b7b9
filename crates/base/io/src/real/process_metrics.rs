//! The CPU time, memory, file descriptors, threads and disk I/O of this process, read from the kernel on each scrape.
//!
//! The names are those of the Prometheus client libraries, and Kafka's for disk I/O. A value is omitted if `/proc` does not
//! provide it.

use std::fs;
use std::time::Duration;

use klamm_types::Timestamp;
use rustix::time::{ClockId, clock_gettime};

use crate::metrics::{Collect, Metric, Sample};
use crate::{Disk, RealDisk};

/// The source of the `process_` metrics.
#[derive(Debug)]
pub struct ProcessMetrics {
    started_at: Timestamp,
}

impl ProcessMetrics {
    pub fn new(started_at: Timestamp) -> Self {
        Self { started_at }
    }

    pub(crate) fn anonymous_memory_bytes() -> Option<u64> {
        let status = fs::read_to_string("/proc/self/status").ok()?;
        field(&status, "RssAnon").map(|kib| kib as u64 * 1024)
    }

    /// Returns the process's CPU time divided by the number of cores that it may use. The result grows as fast as real time
    /// while the process uses all its cores.
    pub fn cpu_time_per_core() -> Duration {
        let cores = crate::real::cpu_count::available_cores();
        let cpu = clock_gettime(ClockId::ProcessCPUTime);
        Duration::new(cpu.tv_sec.unsigned_abs(), u32::try_from(cpu.tv_nsec).unwrap_or(0))
            / u32::try_from(cores).unwrap_or(u32::MAX)
    }
}

impl Collect for ProcessMetrics {
    fn collect(&self, samples: &mut Vec<Sample>) {
        let cpu = clock_gettime(ClockId::ProcessCPUTime);
        let cpu_seconds = cpu.tv_sec as f64 + cpu.tv_nsec as f64 / 1e9;
        samples.push(Sample::float_counter(&CPU, Vec::new(), cpu_seconds));
        let start_seconds = self.started_at.0 as f64 / 1e3;
        samples.push(Sample::float_gauge(&START_TIME, Vec::new(), start_seconds));
        let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
        let status = read("/proc/self/status");
        let io = read("/proc/self/io");
        let bytes = |name: &str| field(&status, name).map(|kib| kib.saturating_mul(1024));
        for (metric, value) in [
            (&RESIDENT_MEMORY, bytes("VmRSS")),
            (&VIRTUAL_MEMORY, bytes("VmSize")),
            (&THREADS, field(&status, "Threads")),
            (&OPEN_FILES, open_files()),
            (&OPEN_FILES_MAX, Some(RealDisk.open_files_max())),
            (&DISK_READ, field(&io, "read_bytes")),
            (&DISK_WRITTEN, field(&io, "write_bytes")),
        ] {
            samples.extend(value.map(|value| Sample::count(metric, Vec::new(), value)));
        }
    }
}

/// Returns the number from a line of the form `NAME: NUMBER [UNIT]`.
fn field(text: &str, name: &str) -> Option<usize> {
    let value = text
        .lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;
    value.split_whitespace().next()?.parse().ok()
}

/// Counts the open file descriptors. Since Linux 6.2 the size of the directory is that count, which avoids listing
/// hundreds of thousands of entries.
fn open_files() -> Option<usize> {
    const DIRECTORY: &str = "/proc/self/fd";
    match fs::metadata(DIRECTORY).ok()?.len() {
        // The listing includes the file descriptor of the directory itself.
        0 => Some(fs::read_dir(DIRECTORY).ok()?.count().saturating_sub(1)),
        count => usize::try_from(count).ok(),
    }
}

macro_rules! metrics {
    ($($constant:ident $name:literal $mbean:expr, $help:literal;)*) => {
        $(static $constant: Metric = Metric { name: $name, mbean: $mbean, help: $help };)*
    };
}

metrics! {
    CPU "process_cpu_seconds_total" None, "User and system CPU time of the process in seconds";
    START_TIME "process_start_time_seconds" None, "Start time of the node in seconds since the Unix epoch";
    RESIDENT_MEMORY "process_resident_memory_bytes" None, "Resident memory in bytes, excluding the page cache";
    VIRTUAL_MEMORY "process_virtual_memory_bytes" None, "Virtual memory in bytes";
    THREADS "process_threads" None, "Number of threads";
    OPEN_FILES "process_open_fds" None, "Number of open file descriptors";
    OPEN_FILES_MAX "process_max_fds" None, "Maximum number of open file descriptors";
    DISK_READ "kafka_server_kafkaserver_linux_disk_read_bytes"
        Some("kafka.server:type=KafkaServer,name=linux-disk-read-bytes"),
        "Bytes that the process has read from disk, excluding page cache hits";
    DISK_WRITTEN "kafka_server_kafkaserver_linux_disk_write_bytes"
        Some("kafka.server:type=KafkaServer,name=linux-disk-write-bytes"), "Bytes that the process has written to disk";
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_found_by_their_whole_name() {
        let text = "VmRSSx:\t1 kB\nVmRSS:\t    2048 kB\ncancelled_write_bytes: 7\nwrite_bytes: 4096\nName:\tklamm\n";
        for (name, expected) in [
            ("VmRSS", Some(2048)),
            ("write_bytes", Some(4096)),
            ("Name", None),
            ("Threads", None),
        ] {
            assert_eq!(field(text, name), expected, "{name}");
        }
    }
}
