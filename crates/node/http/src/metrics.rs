//! Metrics for HTTP connections, consumer lag, disk space and the node's version.

use klamm_io::Metrics;
use klamm_io::metrics::{Gauge, Metric};

/// Returns the gauges for an HTTP listener's connection count and limit.
pub(crate) fn http_connections(metrics: &Metrics, address: &str, max: usize) -> [Gauge; 2] {
    let gauge = |metric| metrics.gauge(metric, vec![("address", address.to_owned())]);
    let limit = gauge(&HTTP_CONNECTIONS_MAX);
    limit.set(i64::try_from(max).unwrap_or(i64::MAX));
    [gauge(&HTTP_CONNECTIONS), limit]
}

macro_rules! metrics {
    ($($name:ident $text:literal $help:literal;)*) => {
        $(pub(crate) static $name: Metric = Metric { name: $text, mbean: None, help: $help };)*
    };
}

metrics! {
    HTTP_CONNECTIONS "klamm_http_connections" "Number of open HTTP connections for metrics, the console or the schema registry";
    HTTP_CONNECTIONS_MAX "klamm_http_connections_max"
        "Maximum number of HTTP connections; at the limit, a new one closes the oldest";
    BUILD_INFO "klamm_build_info" "Always 1; the labels are the version of Klamm and the Apache Kafka version that it implements";
    DISK_FREE "klamm_log_directory_free_bytes" "Bytes that the node can still write on the file system of a log directory";
    DISK_SIZE "klamm_log_directory_capacity_bytes" "Size in bytes of the file system of a log directory";
    UNKNOWN "klamm_group_lag_unknown" "Number of group partitions whose lag could not be computed; 1 if the groups \
        could not be fetched";
    LAG "kafka_consumergroup_lag" "Consumer lag in records, by partition";
    LAG_SECONDS "kafka_consumergroup_lag_seconds" "Seconds for which the group's oldest unconsumed record has waited \
        in the broker; 0 if there is no lag";
    OFFSET "kafka_consumergroup_current_offset" "Committed offset of the group, by partition";
    LAG_SUM "kafka_consumergroup_lag_sum" "Consumer lag in records, summed by topic";
    OFFSET_SUM "kafka_consumergroup_current_offset_sum" "Committed offsets of the group, summed by topic";
    KMINION_LAG "kminion_kafka_consumer_group_topic_partition_lag" "KMinion-compatible alias of kafka_consumergroup_lag";
    KMINION_TOPIC_LAG "kminion_kafka_consumer_group_topic_lag" "KMinion-compatible alias of kafka_consumergroup_lag_sum";
    KMINION_OFFSET_SUM "kminion_kafka_consumer_group_topic_offset_sum"
        "KMinion-compatible alias of kafka_consumergroup_current_offset_sum";
}
