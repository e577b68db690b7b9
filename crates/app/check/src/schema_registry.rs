//! Warns about the schema registry's writes in a mixed cluster (decision 34). The metadata does not show which software
//! the other brokers run, so the warning applies to every broker that serves the registry.

use klamm_config::{NodeConfig, keys};

use super::report::{Area, Report};

pub(super) fn check(config: &NodeConfig, report: &mut Report) {
    if config.registry_listeners().is_empty() {
        return;
    }
    let topic = config.get(keys::KLAMM_SCHEMA_REGISTRY_TOPIC);
    let (consequence, remedy) = if config.get(keys::KLAMM_SCHEMA_REGISTRY_EXCLUSIVE) {
        (
            "can overwrite the schemas of another registry that starts",
            "Remove klamm.schema.registry.exclusive from all brokers before you start another registry.",
        )
    } else {
        (
            "rejects changes",
            "In a mixed cluster, move the topic's replicas to Klamm brokers, or set \
             klamm.schema.registry.exclusive=true if no other registry will start.",
        )
    };
    let problem = format!("While Apache Kafka leads {topic}, the schema registry {consequence}.");
    report.warning(Area::Configuration, problem, Some(remedy));
}

#[cfg(test)]
mod tests {
    use super::super::host::tests::config;
    use super::*;

    #[test]
    fn a_broker_with_the_registry_is_warned_about_kafka_leaders() {
        for (extra, expected) in [
            ("", "0 obstacles, 0 warnings"),
            ("~listeners=:8081", "rejects changes"),
            ("~listeners=:8081\n~exclusive=true", "can overwrite"),
        ] {
            let mut report = Report::default();
            check(&config(&extra.replace('~', "klamm.schema.registry.")), &mut report);
            report.finish(Area::Configuration);
            assert!(report.to_text().contains(expected), "{}", report.to_text());
        }
    }
}
