//! A table of the cases, in the order in which they run.

use anyhow::Result;

use crate::external_tools::Tool;
use crate::external_tools::Tool::{
    ApacheKafka, Chromium, ConfluentKafka, FranzGo, JavaClients, KafkaSuite, Kafkajs, Kcat, Kerberos, Prometheus,
    Sarama,
};
use crate::hostile::Row;
use crate::node::{Implementation, Node};
use crate::replication::experiments;
use crate::{
    Options, access, acls, browser, compacted_gaps, compaction, damage, delegation_tokens, directories,
    directory_failure, fixture_groups, group_log, half_open, hostile, internal_topics, kafka_suite, kerberos,
    kraft_version, lazy_directories, metadata_files, mixed_quorum, oauth, prometheus, quickstart, quotas,
    replica_moves, replication, sasl, sasl_ssl, share_groups, streams_groups, swap, tls, transaction_tools,
    transactions,
};

pub(crate) struct Case {
    pub(crate) name: &'static str,
    /// The required tools. Apache Kafka is added automatically when it is the implementation under test.
    pub(crate) required_tools: &'static [Tool],
    pub(crate) steps: Steps,
}

pub(crate) enum Steps {
    /// The case runs the scenario file of the same name on the node that the cases share.
    Scenario,
    /// The case sends a table of malformed or invalid requests to the node that the cases share.
    Hostile(fn(&Node) -> Result<Vec<Row>>),
    /// A function that starts its own nodes, run once for each listed implementation.
    Standalone(&'static [Implementation], fn(&CaseContext<'_>) -> Result<()>),
    /// Like `Standalone`, but for features that only the newest Apache Kafka and its clients support.
    StandaloneSinceNewest(&'static [Implementation], fn(&CaseContext<'_>) -> Result<()>),
}

/// The context passed to a case that starts its own nodes.
pub(crate) struct CaseContext<'a> {
    pub(crate) implementation: Implementation,
    pub(crate) options: &'a Options,
    /// An empty directory for the case's nodes.
    pub(crate) directory: &'a std::path::Path,
}

const fn scenario(name: &'static str, required_tools: &'static [Tool]) -> Case {
    Case {
        name,
        required_tools,
        steps: Steps::Scenario,
    }
}

const fn hostile(name: &'static str, rows: fn(&Node) -> Result<Vec<Row>>) -> Case {
    Case {
        name,
        required_tools: &[],
        steps: Steps::Hostile(rows),
    }
}

pub(crate) const CASES: &[Case] = &[
    scenario("kcat", &[Kcat]),
    scenario("console-clients", &[ApacheKafka]),
    scenario("topics", &[ApacheKafka]),
    scenario("configs", &[ApacheKafka]),
    scenario("get-offsets", &[ApacheKafka, Kcat]),
    scenario("log-dirs", &[ApacheKafka, Kcat]),
    scenario("metadata-quorum", &[ApacheKafka]),
    scenario("features", &[ApacheKafka]),
    scenario("broker-api-versions", &[ApacheKafka]),
    scenario("delete-records", &[ApacheKafka, Kcat]),
    scenario("producer-tools", &[ApacheKafka]),
    scenario("groups", &[ApacheKafka, Kcat]),
    scenario("groups-clients", &[ApacheKafka, Kcat, ConfluentKafka]),
    scenario("groups-consumer", &[ApacheKafka, Kcat, ConfluentKafka]),
    scenario("groups-go-node", &[FranzGo, Kafkajs]),
    scenario("confluent-kafka", &[ConfluentKafka]),
    scenario("franz-go", &[FranzGo]),
    scenario("kafkajs", &[Kafkajs]),
    hostile("hostile-frames", hostile::frames::rows),
    hostile("hostile-produce", hostile::produce::rows),
    hostile("hostile-bombs", hostile::bombs::rows),
    hostile("hostile-fetch", hostile::fetch::rows),
    hostile("hostile-reads", hostile::reads::rows),
    hostile("hostile-topics", hostile::topics::rows),
    hostile("hostile-configs", hostile::configs::rows),
    hostile("hostile-classic-groups", hostile::classic_groups::rows),
    hostile("hostile-consumer-groups", hostile::consumer_groups::rows),
    hostile("hostile-streams-groups", hostile::streams_groups::rows),
    hostile("hostile-upgrades", hostile::upgrades::rows),
    hostile("hostile-offsets", hostile::offsets::rows),
    hostile("hostile-controller", hostile::controller::rows),
    // These come after `hostile-classic-groups`, which expects the shared node to have no share groups.
    scenario("share-franz-go", &[FranzGo]),
    scenario("share-confluent-kafka", &[ConfluentKafka]),
    Case {
        name: "codecs",
        required_tools: &[ApacheKafka],
        steps: Steps::Standalone(&[Implementation::Kafka, Implementation::Klamm], hostile::codecs::check),
    },
    Case {
        name: "bombs-beside-others",
        required_tools: &[],
        steps: Steps::Standalone(&[Implementation::Klamm], hostile::bombs::check),
    },
    Case {
        name: "denied-names-beside-others",
        required_tools: &[],
        steps: Steps::Standalone(&[Implementation::Klamm], access::check_denied_names),
    },
    Case {
        name: "browser",
        required_tools: &[Chromium],
        steps: Steps::Standalone(&[Implementation::Klamm], browser::check),
    },
    Case {
        name: "prometheus",
        required_tools: &[ApacheKafka, ConfluentKafka, Prometheus],
        steps: Steps::Standalone(&[Implementation::Klamm], prometheus::check),
    },
    Case {
        name: "half-open-connections",
        required_tools: &[],
        steps: Steps::Standalone(&[Implementation::Klamm], half_open::check),
    },
    Case {
        name: "half-open-handshakes",
        required_tools: &[],
        steps: Steps::Standalone(&[Implementation::Klamm], half_open::check_handshakes),
    },
    Case {
        name: "walk-through",
        required_tools: &[ConfluentKafka],
        steps: Steps::Standalone(&[Implementation::Klamm], quickstart::check),
    },
    Case {
        name: "directory-failure",
        required_tools: &[ApacheKafka, Kcat],
        steps: Steps::Standalone(
            &[Implementation::Kafka, Implementation::Klamm],
            directory_failure::check,
        ),
    },
    Case {
        name: "compaction",
        required_tools: &[],
        steps: Steps::Standalone(&[Implementation::Klamm], compaction::check),
    },
    Case {
        name: "replica-moves",
        required_tools: &[ApacheKafka, Kcat],
        steps: Steps::Standalone(&[Implementation::Kafka, Implementation::Klamm], replica_moves::check),
    },
    Case {
        name: "directories",
        required_tools: &[],
        steps: Steps::Standalone(&[Implementation::Kafka, Implementation::Klamm], directories::check),
    },
    Case {
        name: "compacted-gaps",
        required_tools: &[ApacheKafka],
        steps: Steps::Standalone(&[Implementation::Kafka, Implementation::Klamm], compacted_gaps::check),
    },
    Case {
        name: "lazy-directories",
        required_tools: &[ApacheKafka],
        steps: Steps::Standalone(&[Implementation::Klamm], lazy_directories::check),
    },
    Case {
        name: "damage",
        required_tools: &[],
        steps: Steps::Standalone(&[Implementation::Kafka, Implementation::Klamm], damage::check),
    },
    Case {
        name: "internal-topics",
        required_tools: &[ApacheKafka],
        steps: Steps::Standalone(&[Implementation::Kafka, Implementation::Klamm], internal_topics::check),
    },
    Case {
        name: "quotas",
        required_tools: &[ApacheKafka],
        steps: Steps::Standalone(&[Implementation::Kafka, Implementation::Klamm], quotas::check),
    },
    Case {
        name: "share-groups",
        required_tools: &[ApacheKafka],
        steps: Steps::Standalone(&[Implementation::Kafka, Implementation::Klamm], share_groups::tools),
    },
    Case {
        name: "transaction-tools",
        required_tools: &[ApacheKafka],
        steps: Steps::Standalone(
            &[Implementation::Kafka, Implementation::Klamm],
            transaction_tools::check,
        ),
    },
    Case {
        name: "foreign-groups",
        required_tools: &[ApacheKafka],
        steps: Steps::Standalone(&[Implementation::Kafka, Implementation::Klamm], fixture_groups::check),
    },
    Case {
        name: "share-consumers",
        required_tools: &[JavaClients],
        steps: Steps::Standalone(&[Implementation::Kafka, Implementation::Klamm], share_groups::consumers),
    },
    Case {
        name: "share-turns",
        required_tools: &[JavaClients],
        steps: Steps::Standalone(&[Implementation::Kafka, Implementation::Klamm], share_groups::swapped),
    },
    Case {
        name: "group-log",
        required_tools: &[ApacheKafka],
        steps: Steps::Standalone(&[Implementation::Kafka, Implementation::Klamm], group_log::check),
    },
    Case {
        name: "transaction-steps",
        required_tools: &[JavaClients],
        steps: Steps::Standalone(&[Implementation::Kafka, Implementation::Klamm], transactions::steps),
    },
    Case {
        name: "transaction-copies",
        required_tools: &[JavaClients, ConfluentKafka, FranzGo, Sarama],
        steps: Steps::Standalone(&[Implementation::Kafka, Implementation::Klamm], transactions::copies),
    },
    Case {
        name: "transaction-foreign",
        required_tools: &[ApacheKafka, Kcat],
        steps: Steps::Standalone(&[Implementation::Kafka, Implementation::Klamm], transactions::foreign),
    },
    Case {
        name: "transaction-left-open",
        required_tools: &[JavaClients],
        steps: Steps::Standalone(
            &[Implementation::Kafka, Implementation::Klamm],
            transactions::check_open_transactions,
        ),
    },
    Case {
        name: "streams-groups",
        required_tools: &[JavaClients],
        steps: Steps::Standalone(&[Implementation::Kafka, Implementation::Klamm], streams_groups::check),
    },
    Case {
        name: "streams-groups-swapped",
        required_tools: &[JavaClients],
        steps: Steps::Standalone(&[Implementation::Klamm], streams_groups::swapped),
    },
    Case {
        name: "streams-descriptions",
        required_tools: &[JavaClients],
        steps: Steps::StandaloneSinceNewest(
            &[Implementation::Kafka, Implementation::Klamm],
            streams_groups::descriptions,
        ),
    },
    Case {
        name: "streams-warmups",
        required_tools: &[JavaClients],
        steps: Steps::Standalone(&[Implementation::Klamm], streams_groups::warmups),
    },
    Case {
        name: "streams-swapped-in-warmup",
        required_tools: &[ApacheKafka, JavaClients],
        steps: Steps::StandaloneSinceNewest(&[Implementation::Klamm], streams_groups::swapped_in_warmup),
    },
    Case {
        name: "acls",
        required_tools: &[ApacheKafka],
        steps: Steps::Standalone(&[Implementation::Kafka, Implementation::Klamm], acls::check),
    },
    Case {
        name: "access",
        required_tools: &[],
        steps: Steps::Standalone(&[Implementation::Kafka, Implementation::Klamm], access::check),
    },
    Case {
        name: "tls",
        required_tools: &[ApacheKafka, Kcat, ConfluentKafka, FranzGo, Sarama],
        steps: Steps::Standalone(&[Implementation::Kafka, Implementation::Klamm], tls::check),
    },
    Case {
        name: "tls-certificate-matrix",
        required_tools: &[JavaClients],
        steps: Steps::Standalone(&[Implementation::Klamm], crate::certificate_matrix::check),
    },
    Case {
        name: "sasl",
        required_tools: &[ApacheKafka, Kcat, ConfluentKafka],
        steps: Steps::Standalone(&[Implementation::Kafka, Implementation::Klamm], sasl::check),
    },
    Case {
        name: "sasl-mixed",
        required_tools: &[ApacheKafka],
        steps: Steps::Standalone(&[Implementation::Klamm], sasl::mixed),
    },
    Case {
        name: "delegation-tokens",
        required_tools: &[ApacheKafka],
        steps: Steps::Standalone(
            &[Implementation::Kafka, Implementation::Klamm],
            delegation_tokens::check,
        ),
    },
    Case {
        name: "delegation-tokens-swapped",
        required_tools: &[ApacheKafka],
        steps: Steps::Standalone(&[Implementation::Klamm], delegation_tokens::swapped),
    },
    Case {
        name: "oauth",
        required_tools: &[ApacheKafka],
        steps: Steps::Standalone(&[Implementation::Kafka, Implementation::Klamm], oauth::check),
    },
    Case {
        name: "oauth-mixed",
        required_tools: &[ApacheKafka],
        steps: Steps::Standalone(&[Implementation::Klamm], oauth::mixed),
    },
    Case {
        name: "kerberos",
        required_tools: &[ApacheKafka, Kcat, Kerberos],
        steps: Steps::Standalone(&[Implementation::Kafka, Implementation::Klamm], kerberos::check),
    },
    Case {
        name: "kerberos-mixed",
        required_tools: &[ApacheKafka, Kerberos],
        steps: Steps::Standalone(&[Implementation::Klamm], kerberos::mixed),
    },
    Case {
        name: "logins",
        required_tools: &[ApacheKafka, ConfluentKafka, FranzGo, Sarama],
        steps: Steps::Standalone(&[Implementation::Kafka, Implementation::Klamm], sasl_ssl::check),
    },
    Case {
        name: "kraft-version",
        required_tools: &[ApacheKafka],
        steps: Steps::Standalone(&[Implementation::Kafka, Implementation::Klamm], kraft_version::check),
    },
    Case {
        name: "metadata-files",
        required_tools: &[ApacheKafka],
        steps: Steps::Standalone(&[Implementation::Kafka, Implementation::Klamm], metadata_files::check),
    },
    Case {
        name: "directory-swap",
        required_tools: &[ApacheKafka],
        steps: Steps::Standalone(&[Implementation::Kafka, Implementation::Klamm], swap::clean),
    },
    Case {
        name: "directory-swap-killed",
        required_tools: &[ApacheKafka],
        steps: Steps::Standalone(&[Implementation::Kafka, Implementation::Klamm], swap::killed),
    },
    Case {
        name: "quorum-one-of-three",
        required_tools: &[ApacheKafka],
        steps: Steps::Standalone(&[Implementation::Klamm], mixed_quorum::one_of_three),
    },
    Case {
        name: "quorum-two-of-three",
        required_tools: &[ApacheKafka],
        steps: Steps::Standalone(&[Implementation::Klamm], mixed_quorum::two_of_three),
    },
    Case {
        name: "quorum-kafka-broker",
        required_tools: &[ApacheKafka],
        steps: Steps::Standalone(&[Implementation::Klamm], mixed_quorum::kafka_broker),
    },
    Case {
        name: "quorum-klamm-broker",
        required_tools: &[ApacheKafka],
        steps: Steps::Standalone(&[Implementation::Klamm], mixed_quorum::klamm_broker),
    },
    Case {
        name: "quorum-changed-voters",
        required_tools: &[ApacheKafka],
        steps: Steps::Standalone(&[Implementation::Klamm], mixed_quorum::check_voter_changes),
    },
    Case {
        name: "quorum-upgraded-version",
        required_tools: &[ApacheKafka],
        steps: Steps::Standalone(&[Implementation::Klamm], mixed_quorum::check_version_upgrade),
    },
    Case {
        name: "quorum-swapped-voter",
        required_tools: &[ApacheKafka],
        steps: Steps::Standalone(&[Implementation::Klamm], mixed_quorum::check_voter_swap),
    },
    Case {
        name: "mixed-replicas",
        required_tools: &[ApacheKafka],
        steps: Steps::Standalone(&[Implementation::Klamm], replication::mixed_replicas),
    },
    Case {
        name: "mixed-transactions",
        required_tools: &[JavaClients],
        steps: Steps::Standalone(&[Implementation::Klamm], replication::mixed_transactions),
    },
    Case {
        name: "kills",
        required_tools: &[FranzGo],
        steps: Steps::Standalone(&[Implementation::Klamm], replication::kills),
    },
    Case {
        name: "copies-under-kills",
        required_tools: &[FranzGo],
        steps: Steps::Standalone(&[Implementation::Klamm], replication::copies),
    },
    Case {
        name: "queue-under-kills",
        required_tools: &[FranzGo],
        steps: Steps::Standalone(&[Implementation::Klamm], replication::queue),
    },
    Case {
        name: "freezes",
        required_tools: &[FranzGo],
        steps: Steps::Standalone(&[Implementation::Klamm], replication::freezes),
    },
    Case {
        name: "power-loss",
        required_tools: &[FranzGo],
        steps: Steps::Standalone(&[Implementation::Klamm], replication::power_loss),
    },
    Case {
        name: "hung-disk",
        required_tools: &[],
        steps: Steps::Standalone(&[Implementation::Klamm], replication::disk_hangs),
    },
    Case {
        name: "network-faults",
        required_tools: &[FranzGo],
        steps: Steps::Standalone(&[Implementation::Klamm], replication::network_faults),
    },
    Case {
        name: "disk-faults",
        required_tools: &[FranzGo],
        steps: Steps::Standalone(&[Implementation::Klamm], replication::disk_faults),
    },
    Case {
        name: "gray-failures",
        required_tools: &[Tool::Nftables],
        steps: Steps::Standalone(&[Implementation::Klamm], experiments::gray_failures),
    },
    Case {
        name: "history-klamm",
        required_tools: &[Tool::Nftables, JavaClients],
        steps: Steps::Standalone(&[Implementation::Klamm], experiments::history),
    },
    Case {
        name: "history-mixed",
        required_tools: &[Tool::Nftables, JavaClients],
        steps: Steps::Standalone(&[Implementation::Klamm], experiments::mixed_history),
    },
    Case {
        name: "history-acks-1",
        required_tools: &[Tool::Nftables, JavaClients],
        steps: Steps::Standalone(&[Implementation::Klamm], experiments::lossy_history),
    },
    Case {
        name: "false-alarms-cpu",
        required_tools: &[Tool::Nftables],
        steps: Steps::Standalone(&[Implementation::Klamm], experiments::saturated_cpu),
    },
    Case {
        name: "false-alarms-disk",
        required_tools: &[Tool::Nftables],
        steps: Steps::Standalone(&[Implementation::Klamm], experiments::saturated_disk),
    },
    Case {
        name: "false-alarms-network",
        required_tools: &[Tool::Nftables, Tool::Wirefilter],
        steps: Steps::Standalone(&[Implementation::Klamm], experiments::slow_network),
    },
    Case {
        name: "rolling-swap",
        required_tools: &[ApacheKafka, FranzGo],
        steps: Steps::Standalone(&[Implementation::Klamm], replication::combined),
    },
    Case {
        name: "rolling-tiered-swap",
        required_tools: &[ApacheKafka, FranzGo, Tool::LocalTieredStorage],
        steps: Steps::Standalone(&[Implementation::Klamm], replication::tiered),
    },
    Case {
        name: "tiered-s3",
        required_tools: &[Tool::SeaweedFs],
        steps: Steps::Standalone(&[Implementation::Klamm], crate::object_stores::s3),
    },
    Case {
        name: "runbooks",
        required_tools: &[Tool::SeaweedFs, Kcat],
        steps: Steps::Standalone(&[Implementation::Klamm], replication::runbooks),
    },
    Case {
        name: "tiered-azure",
        required_tools: &[Tool::Azurite],
        steps: Steps::Standalone(&[Implementation::Klamm], crate::object_stores::azure),
    },
    Case {
        name: "rolling-secured-swap",
        required_tools: &[ApacheKafka, FranzGo],
        steps: Steps::Standalone(&[Implementation::Klamm], replication::secured),
    },
    Case {
        name: "rolling-dedicated-swap",
        required_tools: &[ApacheKafka, FranzGo],
        steps: Steps::Standalone(&[Implementation::Klamm], replication::dedicated),
    },
    Case {
        name: "resize-klamm",
        required_tools: &[FranzGo],
        steps: Steps::Standalone(&[Implementation::Klamm], replication::resize),
    },
    Case {
        name: "resize-mixed",
        required_tools: &[ApacheKafka, FranzGo],
        steps: Steps::Standalone(&[Implementation::Klamm], replication::resize_mixed),
    },
    Case {
        name: "kafka-suite",
        required_tools: &[KafkaSuite],
        steps: Steps::Standalone(&[Implementation::Klamm], kafka_suite::check),
    },
];
