//! Tests validation of topic, group, client metrics and dynamic broker configurations. The expected messages are those
//! that Kafka 4.3.1 returned to `kafka-configs --alter` for the same settings.

use klamm_config::{
    BrokerConfigs, ConfigError, GroupConfig, NodeConfig, Overrides, Properties, SchemaValidation, TopicConfig,
    describe_topic, keys, overridden_file_settings, validate_client_metrics, validate_group, validate_topic,
};

fn overrides(text: &str) -> Overrides {
    let properties = Properties::parse(text.as_bytes()).unwrap();
    properties
        .iter()
        .map(|entry| (entry.key.clone(), entry.value.clone()))
        .collect()
}

fn node(extra: &str) -> NodeConfig {
    let text = format!(
        "process.roles=broker,controller\nnode.id=1\ncontroller.quorum.voters=1@localhost:9093\n\
         listeners=PLAINTEXT://:9092,CONTROLLER://:9093\ncontroller.listener.names=CONTROLLER\n{extra}"
    );
    NodeConfig::from_properties(&Properties::parse(text.as_bytes()).unwrap(), &[]).unwrap()
}

fn result_text(result: Result<(), ConfigError>) -> String {
    result.map_or_else(|error| error.to_string(), |()| "accepted".to_owned())
}

#[test]
fn topic_overrides_are_validated_as_in_kafka() {
    let check = |settings: &str, expected: &str| {
        assert_eq!(
            result_text(validate_topic(&overrides(settings), &Overrides::new(), &node(""))),
            expected
        );
    };
    check(
        "retention.ms=-1\nsegment.bytes=1048576\ncleanup.policy=compact,delete",
        "accepted",
    );
    check(
        "leader.replication.throttled.replicas=*\nfollower.replication.throttled.replicas=0:1,2:3",
        "accepted",
    );
    check(
        "retention.ms=abc",
        "Invalid value abc for configuration retention.ms: Not a number of type LONG",
    );
    check("bogus=1", "Unknown topic config name: bogus");
    check(
        "segment.bytes=1",
        "Invalid value 1 for configuration segment.bytes: Value must be at least 1048576",
    );
    check(
        "min.compaction.lag.ms=10\nmax.compaction.lag.ms=5",
        "conflict topic config setting min.compaction.lag.ms (10) > max.compaction.lag.ms (5)",
    );
    check(
        "cleanup.policy=x",
        "Invalid value x for configuration cleanup.policy: String must be one of: compact, delete",
    );
    check(
        "leader.replication.throttled.replicas=a",
        "Invalid value [a] for configuration leader.replication.throttled.replicas: \
         leader.replication.throttled.replicas must be the literal '*' or a list of replicas in the following format: \
         [partitionId]:[brokerId],[partitionId]:[brokerId],...",
    );
    check(
        "remote.storage.enable=true",
        "Tiered Storage functionality is disabled in the broker. Topic cannot be configured with remote log storage.",
    );
    check(
        "compression.type=foo",
        "Invalid value foo for configuration compression.type: String must be one of: uncompressed, zstd, lz4, \
         snappy, gzip, producer",
    );
}

#[test]
fn topic_defaults_come_from_the_broker_configuration() {
    let mut configs = BrokerConfigs::new(node("log.retention.hours=1\nlog.segment.bytes=2097152\n"));
    let topic = overrides("segment.ms=5\ncleanup.policy=compact");
    let resolve = |configs: &BrokerConfigs| TopicConfig::resolve(&topic, configs.current()).unwrap();
    let config = resolve(&configs);
    assert_eq!(config.get(keys::topic::RETENTION_MS), 3_600_000);
    assert_eq!(config.local_retention_ms(), 3_600_000);
    assert_eq!(
        (config.segment_bytes(), config.get(keys::topic::SEGMENT_MS)),
        (2_097_152, 5)
    );
    assert!(config.is_compacted() && !config.has_delete_policy());
    let default = overrides("log.retention.ms=9\nlog.segment.bytes=3145728");
    configs.set_all_overrides(&default, &overrides("log.segment.bytes=4194304"));
    let config = resolve(&configs);
    assert_eq!(
        (config.get(keys::topic::RETENTION_MS), config.segment_bytes()),
        (9, 4_194_304)
    );
    configs.set_broker_overrides(&Overrides::new());
    assert_eq!(resolve(&configs).segment_bytes(), 3_145_728);
}

#[test]
fn group_overrides_are_validated_as_in_kafka() {
    let check = |settings: &str, expected: &str| {
        assert_eq!(result_text(validate_group(&overrides(settings), &node(""))), expected);
    };
    check(
        "consumer.session.timeout.ms=46000\nshare.auto.offset.reset=by_duration:PT1H",
        "accepted",
    );
    check(
        "consumer.session.timeout.ms=1",
        "consumer.session.timeout.ms must be in the range 45000 to 60000 inclusive.",
    );
    check(
        "streams.num.standby.replicas=3",
        "streams.num.standby.replicas must be less than or equal to 2",
    );
    check(
        "streams.task.offset.interval.ms=14999",
        "streams.task.offset.interval.ms must be greater than or equal to 15000",
    );
    check("streams.assignor.name=sticky", "accepted");
    check(
        "streams.assignor.name=range",
        "streams.assignor.name 'range' is not a registered task assignor. Registered assignors are: [sticky].",
    );
    check("streams.rack.aware.assignment.tags=zone,rack", "accepted");
    check(
        "streams.rack.aware.assignment.tags=zone, zone",
        "streams.rack.aware.assignment.tags must not contain duplicate tag keys.",
    );
    check(
        "streams.rack.aware.assignment.tags=a,,b",
        "Configuration 'streams.rack.aware.assignment.tags' values must not be empty.",
    );
    check("errors.deadletterqueue.topic.name=_x", "accepted");
    check(
        "errors.deadletterqueue.topic.name=__x",
        "errors.deadletterqueue.topic.name: DLQ topic name must not start with '__'",
    );
    check("x=1", "Unknown group config name: x");
    check(
        "share.auto.offset.reset=foo",
        "Invalid value foo for configuration share.auto.offset.reset: Invalid value `foo` for configuration \
         share.auto.offset.reset. The value must be either 'earliest', 'latest' or of the format \
         'by_duration:<PnDTnHnMn.nS>'.",
    );
    // If the broker's limits are narrowed after a group override was set, the override is clamped to the new limits.
    let narrowed = node("group.consumer.max.session.timeout.ms=50000\n");
    let config = GroupConfig::resolve(&overrides("consumer.session.timeout.ms=60000"), &narrowed).unwrap();
    assert_eq!(config.get(keys::group::CONSUMER_SESSION_TIMEOUT_MS), 50_000);
}

#[test]
fn client_metrics_subscriptions_are_validated_as_in_kafka() {
    let check = |settings: &str, expected: &str| {
        assert_eq!(result_text(validate_client_metrics(&overrides(settings))), expected);
    };
    check(
        "interval.ms=100\nmetrics=a,b\nmatch=client_id=x.*,client_software_version=1",
        "accepted",
    );
    for pattern in ["x(?:a|b)+", "[a-z&&[^b]]?", "a\\\\(", "(?!x)y*+", "]"] {
        check(&format!("match=client_id={pattern}"), "accepted");
    }
    for pattern in ["[", "(a", "a)", "*a", "a|+", "(*a)", "a\\\\"] {
        let illegal = format!(
            "Illegal client matching pattern: client_id={}",
            pattern.replace("\\\\", "\\")
        );
        check(&format!("match=client_id={pattern}"), &illegal);
    }
    check(
        "interval.ms=1",
        "Invalid value 1 for interval.ms, interval must be between 100 and 3600000 (1 hour)",
    );
    check("match=foo=1", "Illegal client matching pattern: foo=1");
    check("x=1", "Unknown client metrics configuration: x");
}

#[test]
fn dynamic_broker_configs_are_validated_as_in_kafka() {
    let configs = BrokerConfigs::new(node("log.retention.ms=7000000\n"));
    let check = |per_broker: bool, settings: &str, expected: &str| {
        let result = configs.validate(&overrides(settings), per_broker);
        assert_eq!(result_text(result), expected);
    };
    check(
        true,
        "num.io.threads=16\nsome.custom=1\nlistener.name.plaintext.ssl.keystore.location=/x",
        "accepted",
    );
    check(
        false,
        "log.retention.ms=-1\nleader.replication.throttled.rate=5\nlistener.name.a.max.connections=1",
        "accepted",
    );
    check(
        true,
        "node.id=4\nlog.dirs=x",
        "Cannot update these configs dynamically: [log.dirs, node.id]",
    );
    check(
        true,
        "num.io.threads=100",
        "Invalid value org.apache.kafka.common.config.ConfigException: Dynamic thread count update validation failed \
         for num.io.threads=100, value should not be greater than double the current value 8 for configuration \
         Invalid dynamic configuration",
    );
    check(
        true,
        "num.io.threads=0",
        "Invalid value 0 for configuration num.io.threads: Value must be at least 1",
    );
    check(
        true,
        "num.io.threads=abc",
        "Invalid value abc for configuration num.io.threads: Not a number of type INT",
    );
    check(
        false,
        "listener.name.plaintext.ssl.keystore.location=/x",
        "Cannot update these configs at default cluster level, broker id must be specified: \
         [listener.name.plaintext.ssl.keystore.location]",
    );
    check(
        true,
        "ssl.keystore.location=/x",
        "These security configs can be dynamically updated only per-listener using the listener prefix: \
         [ssl.keystore.location]",
    );
    check(
        false,
        "cordoned.log.dirs=/x",
        "Cannot update these configs at default cluster level, broker id must be specified: [cordoned.log.dirs]",
    );
    check(
        true,
        "cordoned.log.dirs=/x",
        "requirement failed: All entries in cordoned.log.dirs must be present in log.dirs or log.dir. Missing \
         entries : /x",
    );
    check(
        true,
        "log.local.retention.ms=999999999999",
        "Invalid value org.apache.kafka.common.config.ConfigException: Invalid value 999999999999 for configuration \
         log.local.retention.ms: Value must not be more than log.retention.ms property value: 7000000 for \
         configuration Invalid dynamic configuration",
    );
}

#[test]
fn a_thread_count_can_at_most_double_or_halve() {
    let configs = BrokerConfigs::new(node(""));
    let check = |settings: &str, expected: &str| {
        let actual = result_text(configs.validate(&overrides(settings), false));
        assert!(actual.contains(expected), "{settings}: {actual}");
    };
    check("num.network.threads=6", "accepted");
    check("num.network.threads=1", "accepted");
    check(
        "num.network.threads=7",
        "value should not be greater than double the current value 3",
    );
    check("num.io.threads=3", "value should be at least half the current value 8");
    let listener = overrides("listener.name.plaintext.num.network.threads=7");
    assert!(result_text(configs.validate(&listener, true)).contains("double the current value 3"));
}

#[test]
fn invalid_overrides_are_skipped() {
    let mut configs = BrokerConfigs::new(node(""));
    let default =
        overrides("node.id=4\ncordoned.log.dirs=/x\nnum.io.threads=x\nnum.network.threads=5\nssl.keystore.location=/x");
    let warnings = configs.set_all_overrides(&default, &Overrides::new());
    assert_eq!(warnings.len(), 4, "{warnings:?}");
    assert_eq!(configs.current().get(keys::NUM_NETWORK_THREADS), 5);
    assert_eq!(configs.current().get(keys::NUM_IO_THREADS), 8);
    assert_eq!(configs.default_overrides().len(), 1);
    // An override that would make the configuration invalid is skipped, so the configuration stays unchanged.
    let warnings = configs.set_broker_overrides(&overrides("log.retention.ms=0"));
    assert_eq!(warnings.len(), 1, "{warnings:?}");
    assert_eq!(configs.current().get(keys::NUM_NETWORK_THREADS), 5);
    assert_eq!(configs.current().log_retention_ms(), 604_800_000);
}

/// The metadata log can hold unsupported overrides: Apache Kafka brokers accept classes that Klamm cannot load, and a
/// cordoned log directory may since have been removed from the properties file.
#[test]
fn an_unsupported_broker_override_does_not_affect_the_others() {
    for unsupported in ["metric.reporters=com.example.Reporter", "log.flush.interval.ms=-1"] {
        let mut configs = BrokerConfigs::new(node(""));
        let default = overrides(&format!("{unsupported}\nmin.insync.replicas=2"));
        let warnings = configs.set_all_overrides(&default, &Overrides::new());
        assert_eq!(warnings.len(), 1, "{warnings:?}");
        assert_eq!(configs.current().get(keys::MIN_INSYNC_REPLICAS), 2, "{unsupported}");
    }
    let mut configs = BrokerConfigs::new(node(""));
    let default = overrides("min.insync.replicas=2");
    configs.set_all_overrides(&default, &overrides("cordoned.log.dirs=/gone"));
    assert_eq!(configs.current().get(keys::MIN_INSYNC_REPLICAS), 2);
}

/// Up to 4.0, Apache Kafka accepts any segment size for a topic (KAFKA-19080).
#[test]
fn an_invalid_topic_override_does_not_affect_the_others() {
    let resolve = |settings: &str| TopicConfig::resolve_lenient(&overrides(settings), &node(""));
    let (config, skipped) = resolve("segment.bytes=1000000\ncleanup.policy=compact\nmin.insync.replicas=2");
    assert!(config.is_compacted() && !config.has_delete_policy());
    assert_eq!(config.get(keys::topic::MIN_INSYNC_REPLICAS), 2);
    assert_eq!((config.segment_bytes(), skipped.len()), (1 << 20, 1));
    let (config, _) = resolve("cleanup.policy=compact,archive\nretention.ms=forever");
    assert!(!config.has_delete_policy());
    assert_eq!(config.get(keys::topic::RETENTION_MS), -1);
}

/// At startup, a broker receives the cluster-wide defaults and its per-broker overrides together.
#[test]
fn a_cluster_default_can_depend_on_a_per_broker_override() {
    let mut configs = BrokerConfigs::new(node(""));
    let default = overrides("max.connections.per.ip=0");
    let per_broker = overrides("max.connections.per.ip.overrides=10.0.0.1:5");
    let warnings = configs.set_all_overrides(&default, &per_broker);
    assert!(warnings.is_empty(), "{warnings:?}");
    assert_eq!(configs.current().get(keys::MAX_CONNECTIONS_PER_IP), 0);
}

#[test]
fn stored_topic_configs_of_older_kafka_versions_block_no_change() {
    let stored = "message.format.version=2.8\nsegment.bytes=16384\n";
    let check = |change: &str, expected: &str| {
        let result = validate_topic(&overrides(&format!("{stored}{change}")), &overrides(stored), &node(""));
        assert!(result_text(result).contains(expected), "{change}");
    };
    check("retention.ms=5", "accepted");
    check("leader.replication.throttled.replicas=*", "accepted");
    check("message.format.version=2.7", "Unknown topic config name");
    check("segment.bytes=16385", "Value must be at least 1048576");

    let entries = describe_topic(&BrokerConfigs::new(node("")), &overrides(stored));
    let overridden = entries.iter().filter(|entry| !entry.is_default());
    let described: Vec<_> = overridden
        .map(|entry| (entry.name.as_str(), entry.value.as_deref()))
        .collect();
    assert_eq!(described, [("segment.bytes", Some("1048576"))]);
}

#[test]
fn stored_broker_configs_that_are_invalid_block_no_change() {
    let stored = "log.segment.bytes=500000\nmetric.reporters=com.example.Reporter\n";
    let mut configs = BrokerConfigs::new(node(""));
    configs.set_all_overrides(&overrides(stored), &overrides(stored));
    assert_eq!(configs.current().get(keys::LOG_SEGMENT_BYTES), 1 << 20);
    for (change, is_valid) in [("log.retention.ms=5", true), ("log.segment.bytes=500001", false)] {
        let requested = overrides(&format!("{stored}{change}"));
        assert_eq!(configs.validate(&requested, false).is_ok(), is_valid);
        assert_eq!(configs.validate(&requested, true).is_ok(), is_valid);
        assert_eq!(configs.with_broker_overrides(&requested).is_ok(), is_valid);
    }
}

#[test]
fn a_cluster_default_that_overrides_the_file_is_reported() {
    for (file, default, is_reported) in [
        ("min.insync.replicas=3", "min.insync.replicas=1", true),
        ("min.insync.replicas=03 ", "min.insync.replicas=3", false),
        ("", "min.insync.replicas=2", false),
        ("log.retention.hours=1", "log.retention.ms=1000", true),
        ("log.retention.hours=1", "log.retention.ms=3600000", false),
    ] {
        let mut configs = BrokerConfigs::new(node(file));
        configs.set_all_overrides(&overrides(default), &Overrides::new());
        let warnings = overridden_file_settings(&configs);
        assert_eq!(warnings.len(), usize::from(is_reported), "{file}");
        assert_eq!(
            warnings.concat().contains(&format!("{default} overrides {file} ")),
            is_reported
        );
    }
}

#[test]
fn schema_validation_cannot_be_enabled_without_effect() {
    let node = node("");
    let ids = "confluent.value.schema.validation=TRUE";
    let payload = "klamm.schema.payload.validation=true";
    let both = format!("{ids}\n{payload}");
    for (topic, requested, existing, expected, is_enabled) in [
        ("t", both.as_str(), "", "accepted", true),
        ("t", payload, "", "Also set confluent.key.schema.validation or", false),
        ("t", payload, both.as_str(), "accepted", false),
        ("_schemas", ids, "", "internal topic _schemas", false),
        ("_schemas", ids, ids, "accepted", false),
        ("__klamm_audit", ids, "", "internal topic", false),
    ] {
        let requested = overrides(requested);
        let result = result_text(SchemaValidation::validate(
            topic,
            &requested,
            &overrides(existing),
            &node,
        ));
        assert!(result.contains(expected), "{topic} {requested:?}: {result}");
        let config = TopicConfig::resolve(&requested, &node).unwrap();
        assert_eq!(SchemaValidation::resolve(topic, &config, &node).is_some(), is_enabled);
    }
}

#[test]
fn a_topic_describes_only_the_schema_validation_keys_that_it_sets() {
    let configs = BrokerConfigs::new(node(""));
    let entries = describe_topic(&configs, &overrides("confluent.key.schema.validation=true"));
    let names = entries.iter().map(|entry| entry.name.as_str());
    let described = Vec::from_iter(names.filter(|name| SchemaValidation::KEYS.contains(name)));
    assert_eq!(described, ["confluent.key.schema.validation"]);
}
