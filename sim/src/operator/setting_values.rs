//! A table of the values that the operator tries for each dynamic topic and broker key.

use klamm_config::broker_synonyms;

/// A key and its values, separated by `|`. A value may continue with `;KEY=VALUE` for the keys that must change with it.
pub(super) type Setting = (&'static str, &'static str);

/// Returns the broker setting that is the default of a topic setting, if there is one.
pub(super) fn broker_default((key, values): Setting) -> Option<Setting> {
    let key = *broker_synonyms(key).first()?;
    let own = BROKER.iter().copied().find(|(own, _)| *own == key);
    Some(own.unwrap_or((key, values)))
}

/// The topic keys that permit a deletion. No other key may cost a record.
pub(super) const DESTRUCTIVE: [&str; 3] = ["retention.ms", "retention.bytes", "remote.storage.enable"];

pub(super) const TOPIC: &[Setting] = &[
    ("cleanup.policy", "compact,delete|compact|delete|"),
    ("compression.gzip.level", "1"),
    ("compression.lz4.level", "1"),
    ("compression.type", "uncompressed|gzip|snappy|lz4|zstd"),
    ("compression.zstd.level", "1"),
    ("delete.retention.ms", "500|86400000"),
    ("errors.deadletterqueue.group.enable", "true"),
    ("file.delete.delay.ms", "0|10000"),
    ("flush.messages", "1|5"),
    ("flush.ms", "0|500"),
    ("follower.replication.throttled.replicas", "*"),
    ("index.interval.bytes", "0|100000"),
    ("internal.segment.bytes", "300|20000"),
    ("leader.replication.throttled.replicas", "*"),
    ("local.retention.bytes", "1|-1|-2"),
    ("local.retention.ms", "1|-1|-2"),
    ("max.compaction.lag.ms", "100"),
    ("max.decompressed.message.bytes", "1|1000"),
    ("max.message.bytes", "50|1000"),
    ("message.timestamp.after.max.ms", "0"),
    ("message.timestamp.before.max.ms", "0|1000"),
    ("message.timestamp.type", "LogAppendTime"),
    ("min.cleanable.dirty.ratio", "0|1"),
    ("min.compaction.lag.ms", "50|60000"),
    ("min.insync.replicas", "1|2"),
    ("preallocate", "true"),
    ("remote.copy.lag.bytes", "0|1000"),
    ("remote.copy.lag.ms", "-1|2000"),
    (
        "remote.log.copy.disable",
        "true;local.retention.bytes=-2;local.retention.ms=-2",
    ),
    ("remote.log.delete.on.disable", "true"),
    ("remote.storage.enable", "false|false;remote.log.delete.on.disable=true"),
    ("retention.bytes", "1|1000"),
    ("retention.ms", "1|2000"),
    ("segment.bytes", "1048576"),
    ("segment.index.bytes", "24|1000"),
    ("segment.jitter.ms", "500"),
    ("segment.ms", "200|60000"),
    // Client runs cover unclean elections, after which any record may be lost.
    ("unclean.leader.election.enable", "false"),
];

/// The broker keys that do not take their values from [`TOPIC`].
pub(super) const BROKER: &[Setting] = &[
    ("background.threads", "5|20"),
    ("config.providers", ""),
    ("cordoned.log.dirs", "*|/logs-0"),
    ("errors.deadletterqueue.auto.create.topics.enable", "true"),
    ("errors.deadletterqueue.topic.name.prefix", "dead."),
    ("follower.fetch.last.tiered.offset.enable", "true|false"),
    ("follower.replication.throttled.rate", "1000"),
    ("group.consumer.assignment.interval.ms", "0"),
    ("group.consumer.assignor.offload.enable", "false"),
    ("group.coordinator.cached.buffer.max.bytes", "524288"),
    ("group.share.assignment.interval.ms", "0"),
    ("group.share.assignor.offload.enable", "false"),
    ("group.streams.assignment.interval.ms", "0"),
    ("group.streams.assignor.offload.enable", "false"),
    ("klamm.balancer.check.interval.ms", "500|5000"),
    ("klamm.balancer.dead.broker.timeout.ms", "-1|0"),
    ("klamm.balancer.disk.imbalance.min.bytes", "0"),
    ("klamm.balancer.disk.limit.percent", "10|100"),
    ("klamm.balancer.down.brokers.max.percent", "0|100"),
    ("klamm.balancer.excluded.topics", "operator-*"),
    ("klamm.balancer.mode", "off|advise"),
    ("klamm.balancer.moves.per.broker", "1|100"),
    ("klamm.balancer.throttle.bytes.per.second", "5000|1000000"),
    ("klamm.balancer.tolerance.percent", "1|100"),
    ("klamm.group.defer.rebalance.enable", "false|true"),
    ("klamm.group.heartbeats.per.second", "0|10"),
    ("leader.replication.throttled.rate", "1000"),
    (
        "listener.security.protocol.map",
        "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,EXTRA:PLAINTEXT",
    ),
    (
        "listeners",
        "{listeners},EXTRA://:9094;listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,EXTRA:PLAINTEXT",
    ),
    ("log.cleaner.backoff.ms", "100|5000"),
    ("log.cleaner.dedupe.buffer.size", "1048576"),
    ("log.cleaner.io.buffer.load.factor", "0.5"),
    ("log.cleaner.io.buffer.size", "262144"),
    ("log.cleaner.io.max.bytes.per.second", "10000"),
    ("log.cleaner.threads", "2"),
    // A simulated disk would keep the large segments of the internal topics in memory.
    ("log.preallocate", "false"),
    // Lower connection limits would keep the operator from reverting them.
    ("max.connection.creation.rate", "100"),
    ("max.connections", "1000"),
    ("max.connections.per.ip", "200"),
    ("max.connections.per.ip.overrides", "10.0.0.250:0"),
    ("metric.reporters", ""),
    ("num.io.threads", "4|16"),
    ("num.network.threads", "2"),
    ("num.recovery.threads.per.data.dir", "1|4"),
    ("num.replica.fetchers", "1|2"),
    (
        "principal.builder.class",
        "org.apache.kafka.common.security.authenticator.DefaultKafkaPrincipalBuilder",
    ),
    ("producer.id.expiration.ms", "60000"),
    ("remote.fetch.max.wait.ms", "1|2000"),
    ("remote.list.offsets.request.timeout.ms", "1"),
    ("remote.log.index.file.cache.total.size.bytes", "1"),
    ("remote.log.manager.copier.thread.pool.size", "5|20"),
    ("remote.log.manager.copy.max.bytes.per.second", "1000"),
    ("remote.log.manager.expiration.thread.pool.size", "5|20"),
    ("remote.log.manager.fetch.max.bytes.per.second", "1000"),
    ("remote.log.manager.follower.thread.pool.size", "1|4"),
    ("remote.log.reader.threads", "5|20"),
    ("replica.alter.log.dirs.io.max.bytes.per.second", "1000"),
    ("share.coordinator.cached.buffer.max.bytes", "524288"),
    // Without the verification, a delayed write can leave a transaction open forever, as in Kafka.
    ("transaction.partition.verification.enable", "true"),
];

/// The simulated listeners use neither TLS nor SASL, so a broker must reject these settings or keep working with them.
pub(super) const SECURITY: &[Setting] = &[
    ("sasl.enabled.mechanisms", "PLAIN"),
    ("sasl.jaas.config", "incomplete"),
    ("sasl.kerberos.kinit.cmd", "/missing"),
    ("sasl.kerberos.min.time.before.relogin", "1000"),
    ("sasl.kerberos.principal.to.local.rules", "DEFAULT"),
    ("sasl.kerberos.service.name", "kafka"),
    ("sasl.kerberos.ticket.renew.jitter", "0.1"),
    ("sasl.kerberos.ticket.renew.window.factor", "0.5"),
    ("sasl.login.refresh.buffer.seconds", "10"),
    ("sasl.login.refresh.min.period.seconds", "10"),
    ("sasl.login.refresh.window.factor", "0.5"),
    ("sasl.login.refresh.window.jitter", "0.1"),
    ("sasl.mechanism.inter.broker.protocol", "PLAIN"),
    ("ssl.cipher.suites", "TLS_AES_128_GCM_SHA256"),
    ("ssl.client.auth", "required"),
    ("ssl.enabled.protocols", "TLSv1.3"),
    ("ssl.endpoint.identification.algorithm", ""),
    ("ssl.engine.factory.class", "example.Missing"),
    ("ssl.key.password", "example"),
    ("ssl.keymanager.algorithm", "PKIX"),
    ("ssl.keystore.certificate.chain", "incomplete"),
    ("ssl.keystore.key", "incomplete"),
    ("ssl.keystore.location", "/missing"),
    ("ssl.keystore.password", "example"),
    ("ssl.keystore.type", "PEM"),
    ("ssl.max.net.write.buffer.bytes", "1048576"),
    ("ssl.protocol", "TLSv1.2"),
    ("ssl.provider", "SunJSSE"),
    ("ssl.secure.random.implementation", "SHA1PRNG"),
    ("ssl.trustmanager.algorithm", "SunX509"),
    ("ssl.truststore.certificates", "incomplete"),
    ("ssl.truststore.location", "/missing"),
    ("ssl.truststore.password", "example"),
    ("ssl.truststore.type", "PEM"),
];

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use klamm_config::{SchemaValidation, Scope, UpdateMode};

    use super::*;

    #[track_caller]
    fn check(scope: Scope, settings: &[Setting]) {
        let listed: BTreeSet<&str> = settings.iter().map(|(key, _)| *key).collect();
        for (key, definition) in scope.definitions() {
            // Operator runs have neither schemas nor mirrors.
            if SchemaValidation::KEYS.contains(key) || key.starts_with("klamm.mirror.") {
                continue;
            }
            let is_dynamic = scope == Scope::Topic || definition.update_mode != UpdateMode::ReadOnly;
            assert_eq!(
                listed.contains(key),
                is_dynamic,
                "list {key} in {} if and only if it is dynamic",
                file!()
            );
        }
        for key in listed {
            assert!(
                scope.find(key).or(Scope::Quota.find(key)).is_some(),
                "{key} does not exist"
            );
        }
    }

    #[test]
    fn every_dynamic_key_is_classified() {
        check(Scope::Topic, TOPIC);
        let defaults: Vec<Setting> = TOPIC.iter().copied().filter_map(broker_default).collect();
        check(Scope::Broker, &[BROKER, SECURITY, defaults.as_slice()].concat());
    }
}
