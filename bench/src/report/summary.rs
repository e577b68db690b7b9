//! Selects and formats the results that the README and the manual show.

use super::markdown::{self, KAFKA, KLAMM, Measurement};
use super::stored::StoredRun;
use super::tables::TABLES;

/// The `--only` argument of the gray failures, and the name of their marker on the failover page.
pub(super) const GRAY_FAILURES: &str = "gray-failures";

/// A row of the full tables, with a title that is clear outside its table.
#[derive(Debug)]
pub(super) struct Headline {
    workload: &'static str,
    metric: &'static str,
    pub(super) title: &'static str,
    pub(super) unit: &'static str,
}

impl Headline {
    pub(super) fn median(&self, server: &str, runs: &[StoredRun]) -> Option<f64> {
        markdown::median(&markdown::sorted_values(runs, server, self.workload, self.metric))
    }

    fn format_median(&self, server: &str, runs: &[StoredRun]) -> Option<String> {
        let number = markdown::format_number(self.median(server, runs)?);
        Some(format!("{number} {}", self.unit))
    }
}

/// A bar chart. Its headlines share one scale, so they must have the same unit.
#[derive(Debug)]
pub(super) struct Chart {
    pub(super) path: &'static str,
    pub(super) title: &'static str,
    pub(super) headlines: &'static [Headline],
}

macro_rules! headlines {
    ($($workload:literal $metric:ident $title:literal $unit:literal;)+) => {
        &[$(Headline { workload: $workload, metric: stringify!($metric), title: $title, unit: $unit },)+]
    };
}

pub(super) const README_HEADLINES: &[Headline] = headlines! {
    "zones-java" rec_s "three replicas across zones: one default Java producer" "records/s";
    "zones-librdkafka" p99_ms "across zones: p99 latency of default librdkafka at 2,000 records/s" "ms";
    "zones-lone" p50_ms "across zones: end-to-end p50 latency of a single record" "ms";
    "zones-steady" cores "across zones: CPU of all nodes at 2,000 records/s" "cores";
    "start" idle_rss_mib "resident memory of an idle node" "MiB";
    "broker-killed" gap_ms "write outage after `kill -9` of one of three brokers" "ms";
};

pub(super) const ZONE_HEADLINES: &[Headline] = headlines! {
    "zones-java" rec_s "one default Java producer, one partition" "records/s";
    "zones-synced" rec_s "the same with `flush.messages=1`" "records/s";
    "zones-librdkafka" p99_ms "default librdkafka, 2,000 keyed records/s on 48 partitions: p99 of the acknowledgement" "ms";
    "zones-idempotent" p99_ms "the same with idempotence and `linger.ms=10`" "ms";
    "zones-steady" p50_ms "four franz-go producers, 2,000 records/s on 12 partitions: end-to-end p50" "ms";
    "zones-lone" p50_ms "one record at a time: end-to-end p50" "ms";
};

pub(super) const NODE_HEADLINES: &[Headline] = headlines! {
    "produce" MB_s "produce, 64 KiB batches" "MB/s";
    "synced-produce" MB_s "produce, 64 KiB batches, `flush.messages=1`" "MB/s";
    "small" req_s "produce, one 100-byte record per request" "requests/s";
    "fetch" MB_s "fetch from the page cache" "MB/s";
    "tiered-read" MB_s "fetch from tiered storage in a directory" "MB/s";
    "e2e" p50_ms "end-to-end p50 latency at 1,000 records/s" "ms";
    "e2e" p99_ms "end-to-end p99 latency at 1,000 records/s" "ms";
    "later-commit" commits_s "offset commits on 100 connections" "commits/s";
    "members" join_s "rebalance after a consumer joins a group of 1,000" "s";
    "transactions" txn_s "transactions of 10 records, 4 producers" "transactions/s";
    "start" start_ms "startup, until the first accepted record" "ms";
    "start" idle_rss_mib "resident memory when idle" "MiB";
    "memory" peak_rss_mib "peak resident memory under load" "MiB";
};

const CLUSTER_HEADLINES: &[Headline] = headlines! {
    "replicated" MB_s "produce, 64 KiB batches, 3 replicas, `acks=all`" "MB/s";
    "replicated-e2e" p99_ms "end-to-end p99 latency at 1,000 records/s" "ms";
    "open-messaging" p99_ms "end-to-end p99 latency at 50 MB/s on 16 partitions" "ms";
    "sustained" p99_ms "end-to-end p99 latency at 70 percent of the disk's rate" "ms";
    "steady-few" cores "CPU of all nodes at 10,000 records/s" "cores";
    "broker-killed" gap_ms "write outage after `kill -9` of a broker" "ms";
    "failover" gap_ms "metadata outage after `kill -9` of the active controller" "ms";
    "idle-replicas" kib_per_replica "memory per empty replica" "KiB";
    "controller-million" rss_mib "memory per controller with 1.9 million partitions" "MiB";
};

pub(super) const CHARTS: &[Chart] = &[
    Chart {
        path: "docs/charts/throughput.svg",
        title: "Throughput of one node (higher is better)",
        headlines: headlines! {
            "produce" MB_s "produce" "MB/s";
            "tls-produce" MB_s "produce over TLS" "MB/s";
            "fetch" MB_s "cached fetch" "MB/s";
            "tls-fetch" MB_s "cached fetch over TLS" "MB/s";
            "catch-up-alone" MB_s "fetch from disk" "MB/s";
        },
    },
    Chart {
        path: "docs/charts/cpu.svg",
        title: "CPU time of one node (lower is better)",
        headlines: headlines! {
            "produce" cpu_s_per_GB "produce" "s/GB";
            "tls-produce" cpu_s_per_GB "produce over TLS" "s/GB";
            "fetch" cpu_s_per_GB "cached fetch" "s/GB";
            "tls-fetch" cpu_s_per_GB "cached fetch over TLS" "s/GB";
            "catch-up-alone" cpu_s_per_GB "fetch from disk" "s/GB";
        },
    },
];

/// Formats the medians of the headlines that have results for both servers.
pub(super) fn format_comparison(title: &str, headlines: &[Headline], runs: &[StoredRun]) -> String {
    let rows = headlines.iter().filter_map(|headline| {
        let kafka = headline.format_median(KAFKA, runs)?;
        let klamm = headline.format_median(KLAMM, runs)?;
        Some(format!("| {} | {kafka} | {klamm} |\n", headline.title))
    });
    with_header(&format!("| {title} (median) | Kafka | Klamm |\n|---|---|---|\n"), rows)
}

/// Formats Klamm's medians on several nodes. Kafka's are omitted, because several JVMs starve on a small machine.
pub(super) fn format_cluster(runs: &[StoredRun]) -> String {
    let rows = CLUSTER_HEADLINES.iter().filter_map(|headline| {
        let klamm = headline.format_median(KLAMM, runs)?;
        Some(format!("| {} | {klamm} |\n", headline.title))
    });
    with_header("| three nodes (median) | Klamm |\n|---|---|\n", rows)
}

/// Formats every row of the full tables in which Kafka has the better median.
pub(super) fn format_kafka_ahead(runs: &[StoredRun]) -> String {
    let measurements = TABLES.iter().flat_map(|table| Measurement::collect(table, runs));
    let rows = measurements.filter(Measurement::is_kafka_ahead).map(|measurement| {
        let row = measurement.row;
        let ranges = measurement.format_ranges();
        format!("| {} | {} | {ranges} |\n", row.workload_title, row.metric_title)
    });
    with_header("| workload | metric | Kafka | Klamm |\n|---|---|---|---|\n", rows)
}

/// Formats the failover page's section on measured outages, which is empty if no gray failure has a result.
pub(super) fn format_gray_failures(runs: &[StoredRun]) -> String {
    const HEADER: &str = "## Measured write outages\n\
        These are the seconds without `acks=all` writes in [one run per fault](../../bench/results.md#gray-failures).\n\
        A fault lasts at most 50 s, so 50 means that writes did not resume.\n\n\
        | fault | Kafka | Klamm |\n|---|---|---|\n";
    let tables = TABLES.iter().filter(|table| table.selection == GRAY_FAILURES);
    let measurements = tables.flat_map(|table| Measurement::collect(table, runs));
    let rows = measurements.map(|measurement| {
        let ranges = measurement.format_ranges();
        format!("| {} | {ranges} |\n", measurement.row.workload_title)
    });
    with_header(HEADER, rows)
}

/// Joins a header and its rows. Returns an empty string if there are no rows.
fn with_header(header: &str, rows: impl Iterator<Item = String>) -> String {
    let body: String = rows.collect();
    if body.is_empty() {
        body
    } else {
        format!("{header}{body}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn results(workload: &str, metric: &str, kafka: f64, klamm: f64) -> [StoredRun; 2] {
        let template = crate::report::load_runs().unwrap().remove(0);
        [(KAFKA, kafka), (KLAMM, klamm)].map(|(server, value)| StoredRun {
            server: server.to_owned(),
            workload: workload.to_owned(),
            figures: serde_json::Map::from_iter([(metric.to_owned(), serde_json::Value::from(value))]),
            ..template.clone()
        })
    }

    #[test]
    fn every_headline_is_a_row_of_the_full_tables() {
        let mut lists = vec![README_HEADLINES, ZONE_HEADLINES, NODE_HEADLINES, CLUSTER_HEADLINES];
        lists.extend(CHARTS.iter().map(|chart| chart.headlines));
        for headline in lists.into_iter().flatten() {
            let mut rows = TABLES.iter().flat_map(|table| table.rows);
            let exists = rows.any(|row| row.workload == headline.workload && row.metric == headline.metric);
            assert!(exists, "{headline:?}");
        }
    }

    #[test]
    fn kafka_is_ahead_with_a_higher_rate_or_a_lower_cost() {
        for (metric, klamm, is_listed) in [
            ("MB_s", 1.0, true),
            ("MB_s", 2.0, false),
            ("MB_s", 3.0, false),
            ("cpu_s_per_GB", 1.0, false),
            ("cpu_s_per_GB", 3.0, true),
        ] {
            let table = format_kafka_ahead(&results("produce", metric, 2.0, klamm));
            assert_eq!(table.contains("| produce"), is_listed, "{metric} {klamm}");
        }
    }

    #[test]
    fn a_table_appears_only_with_results() {
        let runs = results("lost-host", "outage_s", 2.0, 1.0);
        assert!(format_gray_failures(&runs).ends_with("---|\n| a host disappears | 2.00 | 1.00 |\n"));
        assert_eq!(format_gray_failures(&[]), "");
        assert_eq!(format_comparison("one node", NODE_HEADLINES, &runs), "");
        assert_eq!(format_cluster(&runs), "");
    }
}
