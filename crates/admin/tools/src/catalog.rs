//! The catalog of tools: all tools that Apache Kafka 4.4 has a script for, and some tools that older guides mention. Each
//! entry has a description, or names an alternative if Klamm does not include the tool.

use crate::failure::{Failure, Outcome};
use crate::options::Opt;
use crate::subcommands::Program;
use crate::terminal::Terminal;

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

    /// Returns the name of the tool's script in `bin`, or `None` if Klamm does not include the tool.
    pub fn script_name(&self) -> Option<String> {
        self.is_included.then(|| format!("kafka-{}.sh", self.name))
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

/// The definition of a tool's command line.
pub(crate) enum CommandLine {
    Options(&'static [Opt]),
    Program(&'static Program),
    /// The tool parses its arguments by itself.
    MetadataShell,
}

/// Builds a [`CommandLine`] from the constants of a tool's module.
macro_rules! command_line {
    (Options, $($module:tt)+) => { CommandLine::Options($($module)+::OPTIONS) };
    (Program, $($module:tt)+) => { CommandLine::Program(&$($module)+::PROGRAM) };
    ($kind:ident, $($module:tt)+) => { CommandLine::$kind };
}

/// Derives the list of tools, their command lines and their entry points from one table.
macro_rules! tools {
    (
        included { $($name:literal, $class:literal, $kind:ident($($module:tt)+), $about:literal;)+ }
        unavailable { $($other_name:literal, $other_class:literal, $advice:expr;)+ }
    ) => {
        pub const TOOLS: &[Tool] = &[
            $(Tool { name: $name, class: $class, about: $about, is_included: true },)+
            $(Tool { name: $other_name, class: $other_class, about: $advice, is_included: false },)+
        ];

        /// Returns `None` if Klamm does not include the tool.
        pub(crate) fn command_line_of(tool: &str) -> Option<CommandLine> {
            match tool {
                $($name => Some(command_line!($kind, crate::$($module)+)),)+
                _ => None,
            }
        }

        /// Runs a tool by name.
        pub(crate) async fn dispatch(tool: &str, args: &[String], terminal: &mut Terminal<'_>) -> Outcome {
            match tool {
                $($name => Box::pin(crate::$($module)+::run(args, terminal)).await,)+
                _ => {
                    let message = Tool::find(tool).map(Tool::unavailable_message);
                    Err(Failure::message(message.unwrap_or_else(|| format!("unknown tool {tool}"))))
                }
            }
        }
    };
}

tools! {
    included {
        "topics", "TopicCommand", Options(topics), "Create, list, describe, alter and delete topics";
        "console-producer", "ConsoleProducer", Options(console_producer),
            "Produce records from lines of standard input";
        "console-consumer", "ConsoleConsumer", Options(console_consumer), "Consume records and print them";
        "console-share-consumer", "ConsoleShareConsumer", Options(console_share_consumer),
            "Consume records in a share group and print them";
        "consumer-groups", "ConsumerGroupCommand", Options(consumer_groups),
            "List, describe and delete consumer groups, and reset their offsets";
        "share-groups", "ShareGroupCommand", Options(share_groups),
            "List, describe and delete share groups, and reset their offsets";
        "streams-groups", "StreamsGroupCommand", Options(streams_groups),
            "List, describe and delete streams groups, and reset their offsets";
        "streams-application-reset", "StreamsResetter", Options(streams_application_reset),
            "Reset a Kafka Streams application to reprocess its input";
        "groups", "GroupsCommand", Options(groups), "List groups of all types";
        "configs", "ConfigCommand", Options(configs), "Describe and alter configurations";
        "acls", "AclCommand", Options(acls), "Add, remove and list ACLs";
        "delegation-tokens", "DelegationTokenCommand", Options(delegation_tokens),
            "Create, renew, expire and describe delegation tokens";
        "get-offsets", "GetOffsetShell", Options(get_offsets), "Print the offsets of partitions";
        "delete-records", "DeleteRecordsCommand", Options(delete_records), "Delete records up to an offset";
        "reassign-partitions", "ReassignPartitionsCommand", Options(reassign_partitions),
            "Move replicas to other brokers or log directories";
        "leader-election", "LeaderElectionCommand", Options(leader_election),
            "Trigger a preferred or unclean leader election";
        "replica-verification", "ReplicaVerificationTool", Options(replica_verification),
            "Verify that the replicas of partitions have the same data";
        "transactions", "TransactionsCommand", Program(transactions),
            "Describe transactions and producers, and abort hanging transactions";
        "log-dirs", "LogDirsCommand", Options(log_dirs), "Describe log directories and their disk usage";
        "dump-log", "DumpLogSegments", Options(dump_log), "Print the contents of segments, indexes and snapshots";
        "storage", "StorageTool", Program(storage), "Format log directories and generate cluster IDs";
        "cluster", "ClusterTool", Program(cluster), "Show the cluster ID and endpoints, or unregister a node";
        "metadata-quorum", "MetadataQuorumCommand", Program(metadata_quorum),
            "Describe the metadata quorum, and add or remove controllers";
        "metadata-shell", "MetadataShell", MetadataShell(metadata_shell), "Browse a metadata snapshot interactively";
        "features", "FeatureCommand", Program(features), "Describe, upgrade and downgrade feature levels";
        "broker-api-versions", "BrokerApiVersionsCommand", Options(broker_api_versions),
            "Show the API versions that each broker supports";
        "producer-perf-test", "ProducerPerformance", Program(producer_perf_test),
            "Measure producer throughput and latency";
        "verifiable-producer", "VerifiableProducer", Program(verifiable_producer),
            "Produce records and report each result as JSON";
        "share-consumer-perf-test", "ShareConsumerPerformance", Options(share_consumer_perf_test),
            "Measure share consumer throughput";
        "verifiable-share-consumer", "VerifiableShareConsumer", Program(verifiable_share_consumer),
            "Consume in a share group and report each event as JSON";
        "consumer-perf-test", "ConsumerPerformance", Options(consumer_perf_test), "Measure consumer throughput";
        "verifiable-consumer", "VerifiableConsumer", Program(verifiable_consumer),
            "Consume in a consumer group and report each event as JSON";
        "e2e-latency", "EndToEndLatency", Options(e2e_latency), "Measure the latency from producer to consumer";
        "client-metrics", "ClientMetricsCommand", Options(client_metrics),
            "List, describe, alter and delete client metrics subscriptions";
    }
    unavailable {
        "jmx", "JmxTool",
            "Klamm does not run on a JVM and has no JMX. Set klamm.metrics.listeners=:9404 and read the metrics at \
             http://localhost:9404/metrics.";
        "connect-standalone", "ConnectStandalone", CONNECT;
        "connect-distributed", "ConnectDistributed", CONNECT;
        "connect-mirror-maker", "MirrorMaker", CONNECT;
        "connect-plugin-path", "ConnectPluginPath", CONNECT;
        "trogdor", "Trogdor", USE_KAFKA_TOOL;
        "zookeeper-server-start", "QuorumPeerMain", ZOOKEEPER;
        "zookeeper-server-stop", "", ZOOKEEPER;
        "zookeeper-shell", "ZooKeeperMainWithTlsSupportForKafka", ZOOKEEPER;
        "mirror-maker", "", "Kafka 4.0 replaced it with connect-mirror-maker.sh, which works with this broker.";
        "preferred-replica-election", "PreferredReplicaLeaderElectionCommand",
            "Kafka 3.0 replaced it with kafka-leader-election.sh, which works with this broker.";
    }
}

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
