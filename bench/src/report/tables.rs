//! A table of the rows in bench/results.md, with Klamm's targets.

/// One results table in bench/results.md.
#[derive(Debug)]
pub(super) struct Table {
    /// The `--only` argument that runs the workloads of this table. It is also the name of the table's marker in the
    /// document.
    pub(super) selection: &'static str,
    pub(super) rows: &'static [Row],
}

/// A table row, which shows one metric of one workload.
#[derive(Debug)]
pub(super) struct Row {
    /// The workload's name in the stored runs.
    pub(super) workload: &'static str,
    pub(super) workload_title: &'static str,
    /// The metric's name in the stored runs.
    pub(super) metric: &'static str,
    /// The displayed description of the metric, which ends with the metric's unit. A higher value is better if the unit
    /// ends with `/s`, and a lower value otherwise.
    pub(super) metric_title: &'static str,
    pub(super) target: Target,
    /// The anchor of the heading that explains a very large or very small ratio between Klamm and Kafka. A row with an
    /// extreme ratio and no anchor is omitted from bench/results.md, unless Kafka is ahead.
    pub(super) cause: Option<&'static str>,
}

/// Klamm's target for a metric.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Target {
    /// A limit for Klamm's median divided by Kafka's.
    RatioAtMost(f64),
    RatioAtLeast(f64),
    /// A limit for Klamm's median.
    AtMost(f64),
    AtLeast(f64),
    /// The metric is reported without a target.
    None,
}

/// Defines tables as `SELECTION { WORKLOAD TITLE { METRIC TITLE TARGET [because ANCHOR]; … } … }`.
macro_rules! tables {
    (@cause) => { None };
    (@cause $cause:literal) => { Some($cause) };
    ($($selection:literal {
        $($workload:literal $workload_title:literal {
            $($metric:ident $metric_title:literal $target:ident $(($limit:expr))? $(because $cause:literal)?;)+
        })+
    })+) => {
        &[$(Table {
            selection: $selection,
            rows: &[$($(Row {
                workload: $workload,
                workload_title: $workload_title,
                metric: stringify!($metric),
                metric_title: $metric_title,
                target: Target::$target $(($limit))?,
                cause: tables!(@cause $($cause)?),
            },)+)+],
        },)+]
    };
}

pub(super) const TABLES: &[Table] = tables! {
    "zones" {
        "zones-java" "one default Java producer, one partition" {
            rec_s "throughput, records/s" RatioAtLeast(3.0);
        }
        "zones-synced" "the same with `flush.messages=1`" {
            rec_s "throughput, records/s" RatioAtLeast(3.0);
        }
        "zones-librdkafka" "default librdkafka, 2,000 keyed records/s on 48 partitions" {
            p50_ms "p50 acknowledgement latency, ms" None because "working-ahead";
            p99_ms "p99 acknowledgement latency, ms" AtMost(25.0) because "working-ahead";
        }
        "zones-idempotent" "the same with idempotence and `linger.ms=10`" {
            p50_ms "p50 acknowledgement latency, ms" None because "working-ahead";
            p99_ms "p99 acknowledgement latency, ms" AtMost(30.0) because "working-ahead";
        }
        "zones-steady" "four franz-go producers, 2,000 records/s on 12 partitions" {
            cores "CPU of all nodes, cores" None;
            p50_ms "p50 end-to-end latency, ms" None because "starved-jvms";
            p99_ms "p99 end-to-end latency, ms" None because "starved-jvms";
        }
        "zones-lone" "one record at a time" {
            p50_ms "p50 end-to-end latency, ms" None;
        }
    }
    "produce,fetch,small,e2e,conns" {
        "produce" "produce 64 KiB batches" {
            MB_s "throughput, MB/s" RatioAtLeast(2.5);
            cpu_s_per_GB "CPU, s/GB" RatioAtMost(0.25);
            p99_ms "p99 latency, ms" None;
        }
        "small" "produce one 100-byte record per request, 100 connections" {
            req_s "throughput, requests/s" RatioAtLeast(1.3);
            cpu_us_per_req "CPU per request, µs" RatioAtMost(0.5);
            p99_ms "p99 latency, ms" None;
        }
        "fetch" "fetch from the page cache" {
            MB_s "throughput, MB/s" RatioAtLeast(1.0);
            cpu_s_per_GB "CPU, s/GB" RatioAtMost(1.0);
        }
        "e2e" "produce and consume 1,000 records/s" {
            p50_ms "p50 end-to-end latency, ms" None;
            p99_ms "p99 end-to-end latency, ms" None;
            p999_ms "p99.9 end-to-end latency, ms" RatioAtMost(1.0 / 3.0);
        }
        "memory" "all produce, fetch and end-to-end workloads on one node" {
            peak_rss_mib "peak resident memory, MiB" RatioAtMost(0.1) because "jvm-heap";
        }
        "conns" "10,000 idle connections" {
            kib_per_conn "resident memory added per connection, KiB" AtMost(3.0) because "jvm-heap";
        }
    }
    "codecs" {
        "lz4" "Java producer, 240-byte records, lz4" {
            cpu_us_per_record "CPU per record, µs" RatioAtMost(1.0 / 3.0);
        }
        "zstd" "Java producer, 240-byte records, zstd" {
            cpu_us_per_record "CPU per record, µs" RatioAtMost(1.0 / 3.0);
        }
        "snappy" "Java producer, 240-byte records, snappy" {
            cpu_us_per_record "CPU per record, µs" RatioAtMost(1.0 / 3.0);
        }
        "gzip" "Java producer, 240-byte records, gzip" {
            cpu_us_per_record "CPU per record, µs" RatioAtMost(1.0 / 3.0);
        }
    }
    "synced" {
        "unsynced-produce" "produce 64 KiB batches without fsync" {
            MB_s "throughput, MB/s" None;
            cpu_s_per_GB "CPU, s/GB" None;
            p99_ms "p99 latency, ms" None;
        }
        "synced-produce" "produce 64 KiB batches with `flush.messages=1`" {
            MB_s "throughput, MB/s" None;
            cpu_s_per_GB "CPU, s/GB" None;
            p99_ms "p99 latency, ms" None;
        }
        "unsynced-small" "produce one record per request without fsync" {
            req_s "throughput, requests/s" None;
            p99_ms "p99 latency, ms" None;
        }
        "synced-small" "produce one record per request with `flush.messages=1`" {
            req_s "throughput, requests/s" None;
            p99_ms "p99 latency, ms" None;
        }
    }
    "cold-reader" {
        "cold-reader" "produce 500 records/s on one network thread" {
            alone_p99_ms "p99 latency without a consumer, ms" None;
            beside_p99_ms "p99 latency with a cold consumer, ms" None because "blocking-reads";
            p99_times "p99 latency with a cold consumer ÷ without, factor" AtMost(2.0) because "blocking-reads";
            beside_other_p99_ms "p99 latency with a cold consumer on another node, ms" None;
            p99_times_other "p99 latency with a cold consumer on the same node ÷ on another node, factor" None;
        }
    }
    "catch-up" {
        "catch-up-alone" "one consumer reads 0.5 GB from disk" {
            MB_s "throughput, MB/s" RatioAtLeast(1.3);
            cpu_s_per_GB "CPU, s/GB" RatioAtMost(1.0);
        }
        "catch-up" "four consumers read 2 GB from disk" {
            MB_s "throughput, MB/s" RatioAtLeast(1.3);
            cpu_s_per_GB "CPU, s/GB" RatioAtMost(1.0);
        }
    }
    "tiered,tiered-distant,tiered-replica" {
        "tiered" "upload 2 GB to a directory" {
            upload_MB_s "throughput, MB/s" None;
            upload_cpu_s_per_GB "CPU, s/GB" RatioAtMost(1.0 / 3.0);
            p99_times "p99 produce latency with a remote consumer ÷ without, factor" AtMost(1.5);
            peak_rss_mib "peak resident memory, MiB" None;
        }
        "tiered-read" "one consumer reads 2 GB from a directory" {
            MB_s "throughput, MB/s" None;
            cpu_s_per_GB "CPU, s/GB" RatioAtMost(1.0 / 3.0);
        }
        "tiered-distant" "one consumer reads 2 GB from S3 with 50 ms of latency" {
            MB_s "throughput, MB/s" None;
            raw_times "throughput of a parallel download ÷ of the consumer, factor" AtMost(1.25);
            peak_rss_mib "peak resident memory with a 256 MiB cache, MiB" AtMost(320.0);
        }
        "tiered-replica" "add a replica to a tiered partition of 5 GB" {
            in_sync_s "time to join the ISR, s" None;
            copied_MB "data copied, MB" None;
        }
    }
    "start" {
        "start" "start a node with 6 partitions" {
            start_ms "time to the first accepted record, ms" RatioAtMost(1.0 / 20.0) because "jvm-startup";
            idle_rss_mib "resident memory when idle, MiB" RatioAtMost(0.1);
        }
    }
    "topics,restart" {
        "topics" "create 10 topics of 1,000 partitions" {
            led_s "time until all have a leader, s" RatioAtMost(0.1) because "empty-partitions";
            cpu_s "CPU until all have a leader, s" RatioAtMost(0.1) because "empty-partitions";
        }
        "restart" "restart a node with 14,000 empty partitions" {
            clean_stop_s "time for a clean shutdown, s" None;
            clean_start_s "time to the first accepted record after a clean shutdown, s" RatioAtMost(0.1)
                because "empty-partitions";
            killed_start_s "time to the first accepted record after `kill -9`, s" RatioAtMost(0.1)
                because "empty-partitions";
        }
    }
    "compaction" {
        "compaction" "compact 2 GB, uncompressed" {
            cpu_s_per_GB "CPU, s/GB" RatioAtMost(1.0 / 3.0);
            peak_rss_mib "peak resident memory, MiB" RatioAtMost(0.25);
        }
        "compaction-zstd" "compact 2 GB, stored with zstd" {
            cpu_s_per_GB "CPU, s/GB on disk" RatioAtMost(1.0 / 3.0);
            peak_rss_mib "peak resident memory, MiB" RatioAtMost(0.25);
        }
    }
    "replicas" {
        "replicated" "produce 64 KiB batches, 3 replicas, `acks=all`" {
            MB_s "throughput, MB/s" None;
            cpu_s_per_GB "CPU of all nodes, s/GB" None;
        }
        "replicated-e2e" "produce and consume 1,000 records/s, 3 replicas" {
            p50_ms "p50 end-to-end latency, ms" None because "starved-jvms";
            p99_ms "p99 end-to-end latency, ms" None because "starved-jvms";
        }
        "broker-killed" "`kill -9` of one of 3 brokers" {
            gap_ms "longest time without an acknowledgement, ms" AtMost(500.0) because "broker-session-timeout";
        }
        "broker-stopped" "controlled shutdown of one of 3 brokers" {
            gap_ms "longest time without an acknowledgement, ms" AtMost(50.0) because "starved-jvms";
        }
    }
    "gray-failures" {
        "slow-lookups" "name lookups take 5 s, then the active controller is killed" {
            outage_s "time without writes, s" AtMost(3.0) because "gray-failures";
        }
        "hung-data-disk" "a data disk hangs" {
            outage_s "time without writes, s" AtMost(10.0) because "gray-failures";
        }
        "hung-disks" "the data disk and the metadata disk hang" {
            outage_s "time without writes, s" AtMost(10.0) because "gray-failures";
        }
        "inbound-dropped" "connections to a node are dropped, but its heartbeats pass" {
            outage_s "time without writes, s" AtMost(10.0) because "gray-failures";
        }
        "peers-rejected" "the other nodes' connections to a broker are reset" {
            outage_s "time without writes, s" AtMost(10.0) because "gray-failures";
        }
        "large-packets-lost" "packets above 1,400 bytes between a node and its peers are lost" {
            outage_s "time without writes, s" AtMost(10.0) because "gray-failures";
        }
        "broken-link" "the link between two brokers is down" {
            outage_s "time without writes, s" AtMost(10.0) because "gray-failures";
        }
        "firewall-state-lost" "a firewall drops a node's established connections" {
            outage_s "time without writes, s" AtMost(10.0) because "gray-failures";
        }
        "packet-loss" "30 percent packet loss at one node for 50 s" {
            outage_s "time without writes, s" AtMost(15.0) because "gray-failures";
        }
        "flapping-link" "a node's link goes down or up every 3 s for 50 s" {
            outage_s "time without writes, s" AtMost(15.0) because "gray-failures";
        }
        "lost-host" "a host disappears" {
            outage_s "time without writes, s" AtMost(3.0) because "gray-failures";
        }
        "frozen-process" "a process is frozen" {
            outage_s "time without writes, s" AtMost(3.0) because "gray-failures";
        }
        "lost-controller" "the active controller's host disappears" {
            outage_s "time without writes, s" AtMost(5.0) because "gray-failures";
        }
        "frozen-controller" "the active controller's process is frozen" {
            outage_s "time without writes, s" AtMost(5.0) because "gray-failures";
        }
    }
    "follower-cost,takeover" {
        "followed-small" "produce one record per request, `acks=1`" {
            cpu_times "leader's CPU with a follower ÷ without, factor" AtMost(1.3);
        }
        "followed-small-all" "produce one record per request, `acks=all`" {
            cpu_times "leader's CPU with a follower ÷ without, factor" AtMost(1.3);
        }
        "takeover" "`kill -9` of one of 3 brokers with 10,000 partitions" {
            led_ms "time until every partition has a serving leader, ms" AtMost(1000.0);
        }
    }
    "steady" {
        "steady-few" "10,000 records/s on 100 partitions" {
            cores "CPU of all nodes, cores" None;
            p50_ms "p50 end-to-end latency, ms" None because "starved-jvms";
            p99_ms "p99 end-to-end latency, ms" None because "starved-jvms";
        }
        "steady-many" "10,000 records/s on 3,000 partitions" {
            cores "CPU of all nodes, cores" None;
            p50_ms "p50 end-to-end latency, ms" None because "starved-jvms";
            p99_ms "p99 end-to-end latency, ms" None because "starved-jvms";
        }
    }
    "open-messaging" {
        "open-messaging" "50 MB/s on 16 partitions" {
            cores "CPU of all nodes, cores" None;
            p50_ms "p50 end-to-end latency, ms" None because "starved-jvms";
            p99_ms "p99 end-to-end latency, ms" None because "starved-jvms";
            p999_ms "p99.9 end-to-end latency, ms" None because "starved-jvms";
        }
    }
    "replication-cost" {
        "replication-cost" "3,000 records/s on 100 partitions" {
            cores "CPU of all nodes, cores" None;
            syscalls_per_record "system calls per record, count" None;
            p50_ms "p50 end-to-end latency, ms" None;
            p99_ms "p99 end-to-end latency, ms" AtMost(4.8);
            floor_times "CPU ÷ that of the floor, factor" None;
        }
        "floor" "the floor for that load" {
            cores "CPU of all nodes, cores" None;
            syscalls_per_record "system calls per record, count" None;
            p50_ms "p50 end-to-end latency, ms" None;
        }
        "one-record" "one record at a time, with the floor's clients" {
            p50_ms "p50 end-to-end latency, ms" None;
            floor_p50_ms "p50 end-to-end latency of the floor, ms" None;
            floor_times "the first ÷ the second, factor" AtMost(1.5);
        }
        "synchronous" "a synchronous producer, next to 800 requests/s on each broker" {
            one_p50_ms "p50 latency to one broker, ms" None;
            all_p50_ms "p50 latency to three brokers in turn, ms" None;
            all_times "the second ÷ the first, factor" AtMost(1.5);
        }
    }
    "steady-single,fan-out,max-rate,secured" {
        "single-few" "10,000 records/s on 100 partitions" {
            cores "CPU, cores" RatioAtMost(1.0 / 3.0);
            rec_s "throughput, records/s" None;
            p50_ms "p50 end-to-end latency, ms" None;
            p99_ms "p99 end-to-end latency, ms" None;
        }
        "single-many" "10,000 records/s on 2,000 partitions" {
            cores "CPU, cores" RatioAtMost(1.0 / 3.0);
            rec_s "throughput, records/s" None;
            p50_ms "p50 end-to-end latency, ms" None;
            p99_ms "p99 end-to-end latency, ms" None;
        }
        "secured" "10,000 records/s with TLS, SASL and ACLs" {
            cores "CPU, cores" None;
            rec_s "throughput, records/s" None;
            p50_ms "p50 end-to-end latency, ms" None;
            p99_ms "p99 end-to-end latency, ms" None;
        }
        "fan-out" "2,000 records/s to each of ten consumer groups" {
            cores "CPU, cores" None;
            rec_s "throughput, records/s" None;
            p50_ms "p50 end-to-end latency, ms" None;
            p99_ms "p99 end-to-end latency, ms" None;
        }
        "max-rate" "highest rate with a p99 end-to-end latency of at most 20 ms" {
            rec_s "throughput, records/s" None;
            at_least_rec_s "no rate failed: at least, records/s" None;
            failed_rec_s "no rate passed: lowest tried, records/s" None;
        }
    }
    "threads" {
        "threads-steady" "4,000 records/s from 16 producers on 96 partitions" {
            busiest_thread_percent "busiest thread's share of its node's CPU, percent" AtMost(15.0);
            cores "CPU of all nodes, cores" None;
        }
        "threads-bulk" "produce 64 KiB batches to 24 partitions" {
            busiest_thread_percent "busiest thread's share of its node's CPU, percent" AtMost(15.0);
            MB_s "throughput, MB/s" None;
        }
        "threads-transactions" "transactions of 10 records, 32 producers" {
            busiest_thread_percent "busiest thread's share of its node's CPU, percent" AtMost(15.0);
            txn_s "throughput, transactions/s" None;
        }
    }
    "listing,handshake-storm" {
        "listing" "a client lists 200,000 partitions every second" {
            alone_p99_ms "p99 end-to-end latency without that client, ms" None;
            p99_ms "p99 end-to-end latency with that client, ms" None;
            p99_times "p99 latency with that client ÷ without, factor" AtMost(2.0);
            partitions_s "rate of that client, partitions/s" None;
        }
        "handshake-storm" "a client opens 200 TLS connections/s" {
            alone_p99_ms "p99 end-to-end latency without that client, ms" None;
            p99_ms "p99 end-to-end latency with that client, ms" None because "cpu-saturation";
            p99_times "p99 latency with that client ÷ without, factor" AtMost(2.0) because "cpu-saturation";
            conns_s "rate of that client, connections/s" None;
        }
    }
    "sustained" {
        "sustained" "five minutes at 70 percent of the disk's rate" {
            disk_MB_s "write rate of the disk, MB/s" None;
            written_MB_s "write rate of all replicas, MB/s" None;
            p50_ms "p50 end-to-end latency, ms" None;
            p99_ms "p99 end-to-end latency, ms" AtMost(30.0);
        }
    }
    "idle-partitions" {
        "beside-idle-slow" "100 records/s next to 100,000 idle partitions" {
            p50_ms "p50 end-to-end latency, ms" None;
            p50_times "p50 latency ÷ that without them, factor" AtMost(1.5);
            p99_times "p99 latency ÷ that without them, factor" AtMost(1.5);
            cpu_times "CPU ÷ that without them, factor" AtMost(1.5);
        }
        "beside-idle-fast" "1,000 records/s next to 100,000 idle partitions" {
            p50_ms "p50 end-to-end latency, ms" None;
            p50_times "p50 latency ÷ that without them, factor" AtMost(1.5);
            p99_times "p99 latency ÷ that without them, factor" AtMost(1.5);
            cpu_times "CPU ÷ that without them, factor" AtMost(1.5);
        }
        "idle-replicas" "300,000 replicas without traffic" {
            cores "CPU of all nodes, cores" AtMost(0.05);
            kib_per_replica "resident memory per replica, KiB" AtMost(2.0);
        }
        "idle-failover" "`kill -9` of one of these nodes" {
            led_s "time until every partition has a leader, s" AtMost(2.0);
            in_sync_s "time from its start until all its replicas are in sync, s" AtMost(20.0);
        }
    }
    "broker-million" {
        "broker-million" "1.9 million partitions on three nodes" {
            created_s "time until the last topic accepts records, s" None;
            rss_gib "resident memory of all nodes, GiB" AtMost(6.0);
            peak_rss_gib "sum of the nodes' peak memory, GiB" None;
            restart_s "time to stop and restart a node, s" AtMost(60.0);
            killed_restart_s "time to restart a node after `kill -9`, s" AtMost(60.0);
            deleted_s "time to delete all topics, s" None;
        }
    }
    "failover" {
        "controller-memory" "idle dedicated controller" {
            idle_rss_mib "resident memory, MiB" AtMost(20.0);
        }
        "config-change" "sequential configuration changes, 3 controllers" {
            p50_ms "p50 latency, ms" RatioAtMost(0.2) because "metadata-append-linger";
            p99_ms "p99 latency, ms" None because "metadata-append-linger";
        }
        "failover" "`kill -9` of the active controller of 3" {
            gap_ms "time without a committed change, ms" AtMost(200.0) because "quorum-fetch-timeout";
            lost "acknowledged changes missing from any controller's log, count" AtMost(0.0);
            max_gap_ms "longest time without a committed change, ms" AtMost(1000.0) because "quorum-fetch-timeout";
        }
    }
    "controller-scale,controller-million" {
        "controller-scale" "one controller, 100 topics of 1,000 partitions" {
            topic_ms "time to create one topic, ms" AtMost(100.0);
            created_s "time to create all topics, s" AtMost(10.0);
            ready_s "time until ready after `kill -9`, s" AtMost(2.0) because "jvm-startup";
            creator_bytes "memory per partition after creation, bytes" AtMost(600.0);
            restarted_bytes "memory per partition after a restart, bytes" AtMost(600.0);
        }
        "controller-million" "3 controllers, 1,900,000 partitions" {
            created_s "time to create all partitions, s" None;
            rss_mib "resident memory per controller, MiB" AtMost(2048.0);
            peak_rss_mib "peak resident memory per controller, MiB" None;
            failover_ms "time from `kill -9` of the active controller to a committed change, ms" AtMost(1000.0);
            loaded_s "time for a restarted controller to load its snapshot and catch up, s" AtMost(10.0);
            restarted_rss_mib "resident memory after a restart, MiB" AtMost(2048.0);
            restarted_peak_rss_mib "peak resident memory during a restart, MiB" None;
        }
    }
    "members,rolling-members,beats,member-scale" {
        "few-members" "a group of 30" {
            balanced_s "time until balanced after all members start, s" None because "heartbeat-interval";
            join_s "time until balanced after a join, s" AtMost(1.0) because "heartbeat-interval";
            leave_s "time until balanced after a leave, s" AtMost(1.0) because "heartbeat-interval";
        }
        "members" "a group of 1,000" {
            balanced_s "time until balanced after all members start, s" None because "heartbeat-interval";
            join_s "time until balanced after a join, s" AtMost(1.0) because "heartbeat-interval";
            leave_s "time until balanced after a leave, s" AtMost(1.0) because "heartbeat-interval";
            cores "CPU while settled, cores" RatioAtMost(1.0);
        }
        "many-members" "a group of 10,000" {
            balanced_s "time until balanced after all members start, s" None because "heartbeat-interval";
            join_s "time until balanced after a join, s" AtMost(2.0) because "heartbeat-interval";
            leave_s "time until balanced after a leave, s" AtMost(2.0) because "heartbeat-interval";
            cores "CPU while settled, cores" RatioAtMost(1.0);
            kib_per_member "memory per member, KiB" AtMost(3.0);
        }
        "rolling-consumer" "1,000 members restart in 60 s, consumer protocol" {
            cpu_s "CPU time, s" None;
            balanced_s "time until balanced after the last restart, s" None;
        }
        "rolling-classic" "1,000 members restart in 60 s, classic protocol" {
            cpu_s "CPU time, s" None;
            balanced_s "time until balanced after the last restart, s" None;
        }
        "beats" "100,000 members in 100 groups, a heartbeat every 5 s" {
            cores "CPU, cores" AtMost(0.5);
            cpu_us_per_hb "CPU per heartbeat, µs" None;
            hb_p99_ms "p99 heartbeat latency, ms" None because "cpu-saturation";
            kib_per_member "memory per member, KiB" None;
        }
        "member-scale" "300,000 members in 300 groups on 10,000 connections" {
            unbalanced_groups "groups not balanced within three minutes" None because "cpu-saturation";
            hb_s "throughput, heartbeats/s" None;
            cores "CPU, cores" None;
            hb_p99_ms "p99 heartbeat latency, ms" None because "cpu-saturation";
            kib_per_member "memory per member, KiB" None;
        }
    }
    "commit" {
        "first-commit" "offset commits on 100 connections, seconds 0 to 10" {
            commits_s "throughput, commits/s" None;
            cpu_us_per_commit "CPU per commit, µs" None;
            p99_ms "p99 latency, ms" None;
        }
        "commit" "offset commits on 100 connections, seconds 10 to 20" {
            commits_s "throughput, commits/s" RatioAtLeast(1.5);
            cpu_us_per_commit "CPU per commit, µs" RatioAtMost(1.0 / 3.0);
            p99_ms "p99 latency, ms" RatioAtMost(0.5);
        }
        "later-commit" "offset commits on 100 connections, seconds 20 to 30" {
            commits_s "throughput, commits/s" None;
            cpu_us_per_commit "CPU per commit, µs" None;
            p99_ms "p99 latency, ms" None;
        }
    }
    "coordinator-load" {
        "coordinator-dirty" "load 10 million offset commits of 100,000 keys, not compacted" {
            load_ms "time from process start to the first correct OffsetFetch, ms" None;
        }
        "coordinator-load" "load 10 million offset commits of 100,000 keys, compacted" {
            load_ms "time from process start to the first correct OffsetFetch, ms" AtMost(1000.0) because "jvm-startup";
        }
    }
    "transactions" {
        "transaction" "transactions of 10 records, 1 producer, one node" {
            txn_s "throughput, transactions/s" RatioAtLeast(10.0) because "transaction-retry-backoff";
            cpu_us_per_txn "CPU per transaction, µs" RatioAtMost(1.0 / 8.0);
            p99_ms "p99 latency, ms" None because "transaction-retry-backoff";
        }
        "transactions" "transactions of 10 records, 4 producers, one node" {
            txn_s "throughput, transactions/s" None because "transaction-retry-backoff";
            cpu_us_per_txn "CPU per transaction, µs" None;
        }
        "replicated-transaction" "transactions of 10 records, 1 producer, 3 replicas" {
            txn_s "throughput, transactions/s" RatioAtLeast(20.0) because "transaction-retry-backoff";
            cpu_us_per_txn "CPU of all nodes per transaction, µs" None;
            p99_ms "p99 latency, ms" None because "transaction-retry-backoff";
        }
        "replicated-transactions" "transactions of 10 records, 4 producers, 3 replicas" {
            txn_s "throughput, transactions/s" None because "transaction-retry-backoff";
        }
    }
    "shares" {
        "shares" "100 share consumers, one record per request" {
            rec_s "throughput, accepted records/s" RatioAtLeast(4.0);
            cpu_us_per_rec "CPU per record, µs" RatioAtMost(0.2);
        }
        "many-shares" "100 share consumers, 10 records per request" {
            rec_s "throughput, accepted records/s" None;
            cpu_us_per_rec "CPU per record, µs" None;
        }
        "share-latency" "100 share consumers, 1,000 records/s" {
            p99_ms "p99 latency from produce to delivery, ms" RatioAtMost(1.0 / 3.0) because "cpu-saturation";
            cores "CPU, cores" None;
        }
        "share-waiting" "10,000 idle share consumers" {
            kib_per_consumer "memory per consumer, excluding its connection, KiB" AtMost(3.0);
        }
    }
    "tls" {
        "tls-produce" "produce 64 KiB batches over TLS 1.3" {
            MB_s "throughput, MB/s" None;
            cpu_s_per_GB "CPU, s/GB" RatioAtMost(1.0 / 3.0);
        }
        "tls-fetch" "fetch from the page cache over TLS 1.3" {
            MB_s "throughput, MB/s" None;
            cpu_s_per_GB "CPU, s/GB" RatioAtMost(1.0 / 3.0);
        }
    }
    "handshakes,acls" {
        "handshakes" "up to 1,000 new TLS 1.3 connections/s" {
            cpu_us_per_conn "CPU per connection, µs" RatioAtMost(1.0 / 3.0);
            conns_s "throughput, connections/s" None;
        }
        "acl-check" "authorization with 10,000 ACLs, slowest distribution" {
            slowest_ns "time per check, ns" AtMost(1000.0);
        }
        "authorized-small" "produce one record per request" {
            cpu_times "CPU with an authorizer ÷ without, factor" None;
        }
    }
    "planner" {
        "planner" "plan for 200 brokers and 500,000 replicas" {
            grow_s "time to plan for 20 new brokers, s" AtMost(10.0);
            shrink_s "time to plan the removal of 20 brokers, s" AtMost(10.0);
            peak_mib "peak resident memory, MiB" AtMost(1024.0);
        }
    }
    "resize" {
        "resize" "produce 1,000 records/s, `acks=all`, while 3 brokers become 5 and 3 again" {
            steady_p99_ms "p99 produce latency without moves, ms" None;
            grow_times "p99 while growing ÷ without moves, factor" AtMost(2.0);
            shrink_times "p99 while shrinking ÷ without moves, factor" AtMost(2.0);
            grow_s "time to grow, s" None;
            shrink_s "time to shrink, s" None;
        }
    }
    "monitoring" {
        "monitoring" "produce one record per request" {
            cpu_times "CPU with logging and a scrape per second ÷ without, factor" None;
        }
    }
    "console,unseen-console" {
        "console" "console with 10,000 topics, 100,000 partitions and 2,000 groups" {
            median_ms "median page latency, ms" None;
            slowest_ms "maximum page latency, ms" AtMost(200.0);
            more_mib "peak resident memory added, MiB" AtMost(30.0);
        }
        "unseen-console" "produce one record per request" {
            cpu_times "CPU with an idle console ÷ without, factor" None;
        }
    }
    "schema-registry" {
        "schema-load" "restart with 100,000 schema versions" {
            s "time until the last schema is served, s" AtMost(3.0);
            text_mib "text of the schemas, MiB" None;
            more_mib "peak resident memory added, MiB" None;
            excess_mib "memory added beyond twice the text, MiB" AtMost(32.0);
        }
        "schema-lookup" "look up random schema IDs on 32 connections" {
            req_s "throughput, requests/s" None;
            core_req_s "throughput per core of CPU time, requests/s" AtLeast(20_000.0);
        }
        "schema-validation" "produce 2 GB of 1 KiB records with schema IDs" {
            disabled_cpu "CPU without the registry, s/GB" None;
            unvalidated_cpu "CPU with the registry, s/GB" None;
            validated_cpu "CPU with ID validation, s/GB" None;
            unvalidated_times "CPU with the registry ÷ without, factor" None;
            validated_times "CPU with ID validation ÷ without, factor" AtMost(1.1);
        }
    }
    "mirror" {
        "mirror-backlog" "copy a backlog of 500 MB in 16 partitions" {
            MB_s "throughput, MB/s" None;
            cpu_s_per_GB "CPU, s/GB" RatioAtMost(0.2) because "mirrored-batches";
            delayed_MB_s "throughput with 50 ms of delay, MB/s" None;
            delayed_times "time with the delay ÷ without, factor" AtMost(1.42);
            more_mib "peak resident memory added, MiB" AtMost(128.0) because "jvm-heap";
        }
        "mirror-lag" "produce 10,000 records/s to the source, consume from the destination" {
            p50_ms "p50 end-to-end latency, ms" None;
            p99_ms "p99 end-to-end latency, ms" AtMost(100.0);
        }
        "mirror-idle" "10,000 empty mirrored partitions in 5,000 topics" {
            cores "CPU of the destination, cores" AtMost(0.05);
            source_cores "CPU of the source, cores" None;
            failover_s "time of an interrupted failover from a silent source, s" None;
        }
    }
};
