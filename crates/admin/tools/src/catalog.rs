//! The catalog of tools: all tools that Apache Kafka 4.4 has a script for, some tools that older guides mention, and
//! Klamm's own tools. Each entry has a description, or names an alternative if Klamm does not include the tool.

/// One of Kafka's tools.
#[derive(Clone, Copy, Debug)]
pub struct Tool {
    /// The script's name without `kafka-` and `.sh`.
    pub name: &'static str,
    /// The simple name of the tool's Java class, for `kafka-run-class.sh`.
    class: &'static str,
    pub about: &'static str,
    pub is_included: bool,
}

impl Tool {
    /// Finds a tool by its name, its script name (`kafka-topics.sh`) or its class (`kafka.tools.GetOffsetShell`).
    pub fn find(word: &str) -> Option<&'static Self> {
        let name = word.strip_suffix(".sh").unwrap_or(word);
        let name = name.strip_prefix("kafka-").unwrap_or(name);
        let class = word
            .rsplit_once('.')
            .map(|(_, class)| class)
            .filter(|class| !class.is_empty());
        TOOLS.iter().find(|tool| tool.name == name || Some(tool.class) == class)
    }

    /// Returns the name of an included tool's script in `bin`, or `None` for a tool that Apache Kafka does not have.
    pub fn script_name(&self) -> Option<String> {
        (self.is_included && !self.class.is_empty()).then(|| format!("kafka-{}.sh", self.name))
    }

    /// Returns a message that explains why the tool is not included and what to use instead.
    pub(crate) fn unavailable_message(&self) -> String {
        let has_prefix = !["connect-", "zookeeper-", "trogdor"]
            .iter()
            .any(|other| self.name.starts_with(other));
        let prefix = if has_prefix { "kafka-" } else { "" };
        format!("{prefix}{} is not part of Klamm: {}", self.name, self.about)
    }
}

const fn included(name: &'static str, class: &'static str, about: &'static str) -> Tool {
    Tool {
        name,
        class,
        about,
        is_included: true,
    }
}

const fn unavailable(name: &'static str, class: &'static str, about: &'static str) -> Tool {
    Tool {
        name,
        class,
        about,
        is_included: false,
    }
}

pub const TOOLS: &[Tool] = &[
    included(
        "topics",
        "TopicCommand",
        "Create, list, describe, alter and delete topics",
    ),
    included(
        "console-producer",
        "ConsoleProducer",
        "Produce records from lines of standard input",
    ),
    included("console-consumer", "ConsoleConsumer", "Consume records and print them"),
    included(
        "console-share-consumer",
        "ConsoleShareConsumer",
        "Consume records in a share group and print them",
    ),
    included(
        "consumer-groups",
        "ConsumerGroupCommand",
        "List, describe and delete consumer groups, and reset their offsets",
    ),
    included(
        "share-groups",
        "ShareGroupCommand",
        "List, describe and delete share groups, and reset their offsets",
    ),
    included(
        "streams-groups",
        "StreamsGroupCommand",
        "List, describe and delete streams groups, and reset their offsets",
    ),
    included(
        "streams-application-reset",
        "StreamsResetter",
        "Reset a Kafka Streams application to reprocess its input",
    ),
    included("groups", "GroupsCommand", "List groups of all types"),
    included("lag", "", "Show consumer lag in records and in seconds"),
    included("status", "", "Show the health of the cluster, or wait for it"),
    included(
        "balance",
        "",
        "Spread replicas and leaders evenly over the brokers and their disks",
    ),
    included(
        "brokers",
        "",
        "Decommission a broker or a log directory, or put a broker into maintenance",
    ),
    included("export", "", "Back up topics, configs, ACLs, quotas and offsets"),
    included("import", "", "Restore a backup that export wrote"),
    included("configs", "ConfigCommand", "Describe and alter configurations"),
    included(
        "acls",
        "AclCommand",
        "Add, remove and list ACLs, and explain authorization decisions",
    ),
    included(
        "delegation-tokens",
        "DelegationTokenCommand",
        "Create, renew, expire and describe delegation tokens",
    ),
    included("get-offsets", "GetOffsetShell", "Print the offsets of partitions"),
    included(
        "delete-records",
        "DeleteRecordsCommand",
        "Delete records up to an offset",
    ),
    included(
        "reassign-partitions",
        "ReassignPartitionsCommand",
        "Move replicas to other brokers or log directories",
    ),
    included(
        "leader-election",
        "LeaderElectionCommand",
        "Trigger a preferred or unclean leader election",
    ),
    included(
        "replica-verification",
        "ReplicaVerificationTool",
        "Verify that the replicas of partitions have the same data",
    ),
    included(
        "transactions",
        "TransactionsCommand",
        "Describe transactions and producers, and abort hanging transactions",
    ),
    included(
        "log-dirs",
        "LogDirsCommand",
        "Describe log directories and their disk usage",
    ),
    included(
        "dump-log",
        "DumpLogSegments",
        "Print the contents of segments, indexes and snapshots",
    ),
    included(
        "storage",
        "StorageTool",
        "Format log directories and generate cluster IDs",
    ),
    included(
        "cluster",
        "ClusterTool",
        "Show the cluster ID and endpoints, or unregister a node",
    ),
    included(
        "metadata-quorum",
        "MetadataQuorumCommand",
        "Describe the metadata quorum, and add or remove controllers",
    ),
    included(
        "metadata-shell",
        "MetadataShell",
        "Browse a metadata snapshot interactively",
    ),
    included(
        "features",
        "FeatureCommand",
        "Describe, upgrade and downgrade feature levels",
    ),
    included(
        "broker-api-versions",
        "BrokerApiVersionsCommand",
        "Show the API versions that each broker supports",
    ),
    included(
        "producer-perf-test",
        "ProducerPerformance",
        "Measure producer throughput and latency",
    ),
    included(
        "verifiable-producer",
        "VerifiableProducer",
        "Produce records and report each result as JSON",
    ),
    included(
        "share-consumer-perf-test",
        "ShareConsumerPerformance",
        "Measure share consumer throughput",
    ),
    included(
        "verifiable-share-consumer",
        "VerifiableShareConsumer",
        "Consume in a share group and report each event as JSON",
    ),
    included(
        "consumer-perf-test",
        "ConsumerPerformance",
        "Measure consumer throughput",
    ),
    included(
        "verifiable-consumer",
        "VerifiableConsumer",
        "Consume in a consumer group and report each event as JSON",
    ),
    included(
        "e2e-latency",
        "EndToEndLatency",
        "Measure the latency from producer to consumer",
    ),
    included(
        "client-metrics",
        "ClientMetricsCommand",
        "List, describe, alter and delete client metrics subscriptions",
    ),
    unavailable(
        "jmx",
        "JmxTool",
        "Klamm does not run on a JVM and has no JMX. Set klamm.metrics.listeners=:9404 and read the metrics at \
         http://localhost:9404/metrics.",
    ),
    unavailable("connect-standalone", "ConnectStandalone", CONNECT),
    unavailable("connect-distributed", "ConnectDistributed", CONNECT),
    unavailable("connect-mirror-maker", "MirrorMaker", CONNECT),
    unavailable("connect-plugin-path", "ConnectPluginPath", CONNECT),
    unavailable("trogdor", "Trogdor", USE_KAFKA_TOOL),
    unavailable("zookeeper-server-start", "QuorumPeerMain", ZOOKEEPER),
    unavailable("zookeeper-server-stop", "", ZOOKEEPER),
    unavailable("zookeeper-shell", "ZooKeeperMainWithTlsSupportForKafka", ZOOKEEPER),
    unavailable(
        "mirror-maker",
        "",
        "Kafka 4.0 replaced it with connect-mirror-maker.sh, which works with this broker.",
    ),
    unavailable(
        "preferred-replica-election",
        "PreferredReplicaLeaderElectionCommand",
        "Kafka 3.0 replaced it with kafka-leader-election.sh, which works with this broker.",
    ),
];

const USE_KAFKA_TOOL: &str = "use the tool from an Apache Kafka distribution, which works with this broker.";
const CONNECT: &str =
    "Kafka Connect is a separate program. Run it from an Apache Kafka distribution; it works with this broker.";
const ZOOKEEPER: &str = "ZooKeeper is not used since Kafka 4.0. Start the nodes with kafka-server-start.sh only.";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tools_are_found_by_every_name_that_guides_use() {
        let check = |word: &str, expected: Option<&str>| {
            assert_eq!(Tool::find(word).map(|tool| tool.name), expected, "{word}");
        };
        check("topics", Some("topics"));
        check("kafka-topics", Some("topics"));
        check("kafka-topics.sh", Some("topics"));
        check("kafka.tools.GetOffsetShell", Some("get-offsets"));
        check("org.apache.kafka.tools.GetOffsetShell", Some("get-offsets"));
        check("connect-standalone.sh", Some("connect-standalone"));
        check("GetOffsetShell", None);
        check("kafka.", None);
        check("", None);
    }
}
