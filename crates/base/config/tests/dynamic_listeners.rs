//! Tests dynamic configs that concern listeners and security. The expected rejection messages come from Apache Kafka 4.4.0.

use klamm_config::{BrokerConfigs, NodeConfig, Overrides, Properties, SecurityProtocol};

const FILE: &str = "process.roles=broker,controller\nnode.id=1\ncontroller.quorum.voters=1@localhost:9093\n\
    controller.listener.names=CONTROLLER\nlisteners=PLAINTEXT://:9092,CONTROLLER://:9093,OLD://:9094\n\
    listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,OLD:PLAINTEXT\n";
const ADVERTISED: &str = "advertised.listeners=PLAINTEXT://a:9092\n";
const REPLACED: &str = "listeners=PLAINTEXT://:9092,CONTROLLER://:9093,NEW://:9095\n\
    listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,NEW:SSL\n";

fn parse(extra: &str) -> Result<NodeConfig, String> {
    let properties = Properties::parse_text(&format!("{FILE}{extra}")).unwrap();
    NodeConfig::from_properties(&properties, &[]).map_err(|errors| errors.to_string())
}

fn overrides(text: &str) -> Overrides {
    let pairs = text.lines().filter_map(|line| line.split_once('='));
    pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

/// Applies the overrides `stored` on top of the properties `file`, as if they were read from the metadata log. Returns the
/// resulting configuration and the warnings.
fn apply(file: &str, stored: &str) -> (BrokerConfigs, Vec<String>) {
    let mut configs = BrokerConfigs::new(parse(file).unwrap());
    let warnings = configs.set_all_overrides(&Overrides::new(), &overrides(stored));
    (configs, warnings)
}

#[test]
fn maps_and_lists_accept_the_same_forms_as_in_kafka() {
    let map = |tail: &str| {
        let config = parse(&format!(
            "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,{tail}"
        ));
        config.ok()?.listeners().protocol_of("OLD")
    };
    for tail in ["OLD:SSL,", "OLD:SSL,,", "OLD:SSL, ", " old : ssl", "OLD:none,OLD:SSL"] {
        assert_eq!(map(tail), Some(SecurityProtocol::Ssl), "{tail}");
    }
    assert_eq!(map(",OLD:SSL"), None);
    let limits = parse("max.connections.per.ip.overrides=a:1,::1:2,").unwrap();
    assert_eq!(limits.max_connections_per_ip_overrides().len(), 2);
    let repeated = parse("listeners=plaintext://:9092 , CONTROLLER://:9093,CONTROLLER://:9093").unwrap();
    assert_eq!(repeated.listeners().bound().len(), 2);
    let error = parse("listeners=PLAINTEXT://:9092,CONTROLLER://:9093,").unwrap_err();
    assert!(
        error.contains("Configuration 'listeners' values must not be empty."),
        "{error}"
    );
}

#[test]
fn listener_changes_are_validated_as_in_kafka() {
    let check = |file: &str, change: &str, expected: Option<&str>| {
        let error = apply(file, "").0.validate(&overrides(change), true).err();
        let expected = expected.map(|message| {
            format!(
                "Invalid value org.apache.kafka.common.config.ConfigException: {message} for configuration Invalid \
                 dynamic configuration"
            )
        });
        assert_eq!(error.map(|error| error.to_string()), expected, "{change}");
    };
    check(ADVERTISED, REPLACED, None);
    check(ADVERTISED, "listener.name.old.ssl.client.auth=required", None);
    check(
        "",
        REPLACED,
        Some(
            "Advertised listeners 'Set(ListenerName(PLAINTEXT), ListenerName(OLD))' must be a subset of listeners \
             'Set(ListenerName(PLAINTEXT), ListenerName(CONTROLLER), ListenerName(NEW))'",
        ),
    );
    check(
        ADVERTISED,
        "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,OLD:SSL",
        Some("Security protocol cannot be updated for existing listener ListenerName(OLD)"),
    );
    check(
        ADVERTISED,
        "max.connections=5\nlistener.name.old.ssl.client.auth=required",
        Some(
            "Configs cannot be updated dynamically for existing listener ListenerName(OLD), restart broker or create a \
             new listener for update",
        ),
    );
}

#[test]
fn an_unsupported_override_does_not_undo_a_listener_change() {
    let (configs, warnings) = apply(ADVERTISED, &format!("{REPLACED}metric.reporters=a.B"));
    assert_eq!(configs.current().listeners().bound()[2].listener, "NEW");
    assert_eq!(
        (warnings.len(), configs.security_errors().len()),
        (1, 0),
        "{warnings:?}"
    );
}

#[test]
fn an_unsupported_security_override_is_an_error_unless_the_operator_excludes_it() {
    for stored in [
        "principal.builder.class=a.B",
        "listener.name.old.principal.builder.class=a.B",
        "ssl.engine.factory.class=a.B",
        "listener.name.old.plain.sasl.server.callback.handler.class=a.B",
        "listeners=CONTROLLER://:9093",
        "listener.name.old.plain.sasl.jaas.config=${file:/a:b}\nconfig.providers=file",
    ] {
        let (name, _) = stored.split_once('=').unwrap();
        let (configs, _) = apply("", stored);
        let errors = configs.security_errors();
        assert!(errors.len() == 1 && errors[0].starts_with(name), "{errors:?}");
        assert!(apply("", "").0.validate(&overrides(stored), true).is_err(), "{stored}");
        let (configs, _) = apply(&format!("klamm.ignored.dynamic.configs={name}"), stored);
        assert!(configs.security_errors().is_empty(), "{stored}");
    }
}

#[test]
fn an_override_without_effect_produces_a_warning() {
    let secured = "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:SSL,OLD:SSL";
    for stored in [
        "super.users=User:a",
        "allow.everyone.if.no.acl.found=true",
        "background.threads=9",
        "num.recovery.threads.per.data.dir=1",
        "listener.name.controller.ssl.client.auth=required",
        "listeners=PLAINTEXT://:9092,CONTROLLER://:9099,OLD://:9094",
        "some.plugin=1",
    ] {
        let (name, _) = stored.split_once('=').unwrap();
        let (configs, warnings) = apply(secured, stored);
        assert!(
            warnings.iter().any(|warning| warning.contains(name)),
            "{stored}: {warnings:?}"
        );
        assert!(!configs.current().properties().contains("super.users"));
    }
}

/// Kafka would resolve the config provider variable. If Klamm skipped the override instead, the default retention could
/// delete records.
#[test]
fn a_stored_value_with_an_unresolved_variable_stops_the_broker() {
    let stored = "config.providers=env\nlog.retention.ms=${env:RETENTION}";
    let (configs, _) = apply("", stored);
    assert!(configs.security_errors()[0].starts_with("log.retention.ms"));
    let (configs, _) = apply("klamm.ignored.dynamic.configs=log.retention.ms", stored);
    assert!(configs.security_errors().is_empty());
}

#[test]
fn new_overrides_have_no_duplicates_and_are_within_their_limits() {
    let (configs, _) = apply("", "");
    let error = |text: &str| configs.validate(&overrides(text), true).unwrap_err().to_string();
    assert_eq!(
        error("log.cleanup.policy=delete,delete"),
        "Configuration 'log.cleanup.policy' values must not be duplicated."
    );
    assert_eq!(
        error("group.share.assignment.interval.ms=99999999"),
        "group.share.assignment.interval.ms must be less than or equal to group.share.max.assignment.interval.ms"
    );
}
