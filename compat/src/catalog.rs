//! A table of the cases, in the order in which they run.

use anyhow::Result;

use crate::case::CaseContext;
use crate::coordination::{
    crashed_members, fixture_groups, group_log, internal_topics, rebalances, share_groups, streams_groups,
    transaction_tools, transactions,
};
use crate::external_tools::Tool;
use crate::external_tools::Tool::{
    ApacheKafka, Chromium, ConfluentKafka, FranzGo, JavaClients, KafkaSuite, Kafkajs, Kcat, Kerberos, Keycloak,
    Prometheus, Sarama,
};
use crate::external_tools::apache_kafka::Release;
use crate::hostile::{Row, half_open};
use crate::node::{Implementation, Node};
use crate::operations::{browser, keycloak, prometheus, quickstart, record_copy, schema_registry};
use crate::replication::{experiments, mirroring};
use crate::security::{
    access, acls, certificate_matrix, delegation_tokens, kerberos, kerberos_check, kerberos_login, oauth, quotas, sasl,
    sasl_ssl, tls,
};
use crate::storage::{
    compacted_gaps, compaction, damage, directories, directory_failure, kraft_version, lazy_directories,
    metadata_files, object_stores, replica_moves,
};
use crate::{hostile, kafka_suite, mixed_quorum, replication, swap};

pub(crate) struct Case {
    pub(crate) name: &'static str,
    /// The required tools. Apache Kafka is added automatically when it is the implementation under test.
    pub(crate) required_tools: &'static [Tool],
    /// The releases of Apache Kafka with which the case runs.
    pub(crate) releases: &'static [Release],
    pub(crate) steps: Steps,
}

impl Case {
    const fn with_releases(self, releases: &'static [Release]) -> Self {
        Self { releases, ..self }
    }
}

pub(crate) enum Steps {
    /// The case runs the scenario file of the same name on the node that the cases share.
    Scenario,
    /// The case sends a table of malformed or invalid requests to the node that the cases share.
    Hostile(fn(&Node) -> Result<Vec<Row>>),
    /// A function that starts its own nodes, run once for each listed implementation.
    Standalone(&'static [Implementation], fn(&CaseContext<'_>) -> Result<()>),
}

const fn scenario(name: &'static str, required_tools: &'static [Tool]) -> Case {
    Case {
        name,
        required_tools,
        releases: CURRENT_RELEASES,
        steps: Steps::Scenario,
    }
}

const fn hostile(name: &'static str, rows: fn(&Node) -> Result<Vec<Row>>) -> Case {
    Case {
        steps: Steps::Hostile(rows),
        ..scenario(name, &[])
    }
}

/// A standalone case that runs against each implementation.
const fn both(name: &'static str, required_tools: &'static [Tool], check: fn(&CaseContext<'_>) -> Result<()>) -> Case {
    Case {
        steps: Steps::Standalone(&[Implementation::Kafka, Implementation::Klamm], check),
        ..scenario(name, required_tools)
    }
}

/// A standalone case that runs only against Klamm, which includes mixed clusters.
const fn klamm(name: &'static str, required_tools: &'static [Tool], check: fn(&CaseContext<'_>) -> Result<()>) -> Case {
    Case {
        steps: Steps::Standalone(&[Implementation::Klamm], check),
        ..scenario(name, required_tools)
    }
}

const CURRENT_RELEASES: &[Release] = &[(4, 3), (4, 4)];
const OLDER_RELEASES: &[Release] = &[(3, 3), (3, 6), (3, 7), (3, 8), (3, 9), (4, 0), (4, 1), (4, 2)];
const ALL_RELEASES: &[Release] = &[
    (3, 3),
    (3, 6),
    (3, 7),
    (3, 8),
    (3, 9),
    (4, 0),
    (4, 1),
    (4, 2),
    (4, 3),
    (4, 4),
];
/// The current releases, and one older release of each major version.
const SAMPLED_RELEASES: &[Release] = &[(3, 9), (4, 1), (4, 3), (4, 4)];

const MIRRORING_TOOLS: &[Tool] = &[ApacheKafka, ConfluentKafka, FranzGo];
const HICCUP_TOOLS: &[Tool] = &[
    JavaClients,
    ConfluentKafka,
    FranzGo,
    Sarama,
    Tool::KafkaGo,
    Tool::Wirefilter,
];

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
    both("codecs", &[ApacheKafka], hostile::codecs::check),
    klamm("bombs-beside-others", &[], hostile::bombs::check),
    klamm("denied-names-beside-others", &[], access::check_denied_names),
    klamm("browser", &[Chromium], browser::check),
    klamm("keycloak", &[Chromium, Keycloak], keycloak::check),
    klamm(
        "prometheus",
        &[ApacheKafka, ConfluentKafka, Prometheus],
        prometheus::check,
    ),
    klamm(
        "schema-registry",
        &[ConfluentKafka, FranzGo, Kafkajs],
        schema_registry::check,
    ),
    klamm("record-copy", &[ApacheKafka, ConfluentKafka], record_copy::check),
    klamm(
        "key-placement",
        &[ApacheKafka, ConfluentKafka, FranzGo, Sarama],
        record_copy::check_keys,
    ),
    klamm("half-open-connections", &[], half_open::check),
    klamm("half-open-handshakes", &[], half_open::check_handshakes),
    klamm("walk-through", &[ConfluentKafka], quickstart::check),
    both("directory-failure", &[ApacheKafka, Kcat], directory_failure::check),
    klamm("compaction", &[], compaction::check),
    both("replica-moves", &[ApacheKafka, Kcat], replica_moves::check),
    both("directories", &[], directories::check),
    both("compacted-gaps", &[ApacheKafka], compacted_gaps::check),
    klamm("lazy-directories", &[ApacheKafka], lazy_directories::check),
    both("damage", &[], damage::check),
    both("internal-topics", &[ApacheKafka], internal_topics::check),
    both("quotas", &[ApacheKafka], quotas::check),
    both("share-groups", &[ApacheKafka], share_groups::tools),
    both("transaction-tools", &[ApacheKafka], transaction_tools::check),
    both("foreign-groups", &[ApacheKafka], fixture_groups::check),
    both("share-consumers", &[JavaClients], share_groups::consumers),
    both("share-turns", &[JavaClients], share_groups::swapped),
    both("rebalances-java", &[JavaClients], rebalances::java),
    both("rebalances-librdkafka", &[ConfluentKafka], rebalances::librdkafka),
    both("rebalances-franz-go", &[FranzGo], rebalances::franz_go),
    both("rebalances-share", &[JavaClients], rebalances::share),
    both("rebalances-streams", &[JavaClients], rebalances::streams),
    both(
        "crashed-members",
        &[ApacheKafka, Kcat, Sarama, Kafkajs],
        crashed_members::check,
    ),
    both("group-log", &[ApacheKafka], group_log::check),
    both("transaction-steps", &[JavaClients], transactions::steps),
    both(
        "transaction-copies",
        &[JavaClients, ConfluentKafka, FranzGo, Sarama],
        transactions::copies,
    ),
    both("transaction-foreign", &[ApacheKafka, Kcat], transactions::foreign),
    both(
        "transaction-left-open",
        &[JavaClients],
        transactions::check_open_transactions,
    ),
    both("streams-groups", &[JavaClients], streams_groups::check),
    klamm("streams-groups-swapped", &[JavaClients], streams_groups::swapped),
    both("streams-descriptions", &[JavaClients], streams_groups::descriptions).with_releases(&[(4, 4)]),
    klamm("streams-warmups", &[JavaClients], streams_groups::warmups),
    klamm(
        "streams-swapped-in-warmup",
        &[ApacheKafka, JavaClients],
        streams_groups::swapped_in_warmup,
    )
    .with_releases(&[(4, 4)]),
    both("acls", &[ApacheKafka], acls::check),
    both("access", &[], access::check),
    both("tls", &[ApacheKafka, Kcat, ConfluentKafka, FranzGo, Sarama], tls::check),
    klamm("tls-certificate-matrix", &[JavaClients], certificate_matrix::check),
    both("sasl", &[ApacheKafka, Kcat, ConfluentKafka], sasl::check),
    klamm("sasl-mixed", &[ApacheKafka], sasl::mixed),
    both("delegation-tokens", &[ApacheKafka], delegation_tokens::check),
    klamm("delegation-tokens-swapped", &[ApacheKafka], delegation_tokens::swapped),
    both("oauth", &[ApacheKafka], oauth::check),
    klamm("oauth-mixed", &[ApacheKafka], oauth::mixed),
    both("kerberos", &[ApacheKafka, Kcat, Kerberos], kerberos::check),
    klamm("kerberos-mixed", &[ApacheKafka, Kerberos], kerberos::mixed),
    klamm("kerberos-check", &[Kerberos], kerberos_check::check),
    klamm("kerberos-login", &[Kerberos], kerberos_login::check),
    klamm("kerberos-swap", &[ApacheKafka, Kerberos], kerberos_login::swap),
    both(
        "logins",
        &[ApacheKafka, ConfluentKafka, FranzGo, Sarama],
        sasl_ssl::check,
    ),
    both("kraft-version", &[ApacheKafka], kraft_version::check),
    both("metadata-files", &[ApacheKafka], metadata_files::check),
    both("directory-swap", &[ApacheKafka], swap::clean),
    both("directory-swap-killed", &[ApacheKafka], swap::killed),
    klamm("older-release-swap", &[ApacheKafka], swap::older_release).with_releases(OLDER_RELEASES),
    klamm("quorum-one-of-three", &[ApacheKafka], mixed_quorum::one_of_three).with_releases(SAMPLED_RELEASES),
    klamm("quorum-two-of-three", &[ApacheKafka], mixed_quorum::two_of_three),
    klamm("quorum-kafka-broker", &[ApacheKafka], mixed_quorum::kafka_broker),
    klamm("quorum-klamm-broker", &[ApacheKafka], mixed_quorum::klamm_broker),
    klamm(
        "quorum-changed-voters",
        &[ApacheKafka],
        mixed_quorum::check_voter_changes,
    ),
    klamm(
        "quorum-upgraded-version",
        &[ApacheKafka],
        mixed_quorum::check_version_upgrade,
    ),
    klamm("quorum-swapped-voter", &[ApacheKafka], mixed_quorum::check_voter_swap),
    klamm("mixed-replicas", &[ApacheKafka], replication::mixed_replicas),
    klamm("mixed-transactions", &[JavaClients], replication::mixed_transactions),
    klamm("kills", &[FranzGo], replication::kills),
    klamm("copies-under-kills", &[FranzGo], replication::copies),
    klamm("queue-under-kills", &[FranzGo], replication::queue),
    klamm("freezes", &[FranzGo], replication::freezes),
    klamm(
        "ordinary-events",
        &[FranzGo, JavaClients, Prometheus],
        replication::ordinary_events,
    ),
    klamm("outage-alerts", &[Prometheus], replication::outage_alerts),
    klamm("power-loss", &[FranzGo], replication::power_loss),
    both("unflushed-tails", &[], replication::unflushed_tails),
    klamm(
        "mixed-log-comparison",
        &[ApacheKafka],
        replication::mixed_log_comparison,
    ),
    klamm("hung-disk", &[], replication::disk_hangs),
    klamm("mixed-hang", &[ApacheKafka], replication::mixed_disk_hangs),
    klamm("network-faults", &[FranzGo], replication::network_faults),
    klamm("disk-faults", &[FranzGo], replication::disk_faults),
    klamm("slow-rolls", &[], replication::slow_rolls),
    klamm("gray-failures", &[Tool::Nftables], experiments::gray_failures),
    klamm(
        "history-klamm",
        &[Tool::Nftables, Tool::Wirefilter, JavaClients],
        experiments::history,
    ),
    klamm(
        "history-mixed",
        &[Tool::Nftables, Tool::Wirefilter, JavaClients],
        experiments::mixed_history,
    ),
    klamm(
        "history-acks-1",
        &[Tool::Nftables, JavaClients],
        experiments::lossy_history,
    ),
    klamm("false-alarms-cpu", &[Tool::Nftables], experiments::saturated_cpu),
    klamm("false-alarms-disk", &[Tool::Nftables], experiments::saturated_disk),
    klamm(
        "false-alarms-network",
        &[Tool::Nftables, Tool::Wirefilter],
        experiments::slow_network,
    ),
    both("hiccups", HICCUP_TOOLS, experiments::hiccups),
    both(
        "new-distant-replica",
        &[Tool::Nftables, Tool::Wirefilter],
        experiments::new_distant_replica,
    ),
    klamm("bulk-load", &[Tool::Nftables], experiments::bulk_load),
    klamm("rolling-swap", &[ApacheKafka, FranzGo], replication::combined).with_releases(ALL_RELEASES),
    klamm(
        "rolling-tiered-swap",
        &[ApacheKafka, FranzGo, Tool::LocalTieredStorage],
        replication::tiered,
    )
    .with_releases(SAMPLED_RELEASES),
    klamm("tiered-s3", &[Tool::SeaweedFs], object_stores::s3),
    klamm("runbooks", &[Tool::SeaweedFs, Kcat], replication::runbooks),
    klamm("tiered-azure", &[Tool::Azurite], object_stores::azure),
    klamm("rolling-secured-swap", &[ApacheKafka, FranzGo], replication::secured).with_releases(SAMPLED_RELEASES),
    klamm(
        "rolling-dedicated-swap",
        &[ApacheKafka, FranzGo],
        replication::dedicated,
    ),
    klamm(
        "rolling-zookeeper-swap",
        &[ApacheKafka, FranzGo],
        replication::zookeeper_migration,
    )
    .with_releases(&[(3, 9)]),
    klamm(
        "rolling-upgrade",
        &[Tool::PreviousKlamm, FranzGo],
        replication::rolling_upgrade,
    ),
    klamm("mirror-kafka", MIRRORING_TOOLS, mirroring::from_kafka),
    klamm("mirror-zookeeper", MIRRORING_TOOLS, mirroring::from_zookeeper_mode).with_releases(&[(3, 9)]),
    klamm("mirror-waves", &[ApacheKafka, JavaClients], mirroring::in_waves),
    klamm("mirror-klamm", MIRRORING_TOOLS, mirroring::from_klamm),
    klamm("resize-klamm", &[FranzGo], replication::resize),
    klamm("resize-mixed", &[ApacheKafka, FranzGo], replication::resize_mixed),
    klamm("kafka-suite", &[KafkaSuite], kafka_suite::check),
    klamm("mixed-registry", &[ApacheKafka], schema_registry::check_kafka_leader),
];
