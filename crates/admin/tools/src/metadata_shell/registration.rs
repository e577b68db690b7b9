//! Formats parts of the metadata like the `toString` methods of Kafka's classes.

use std::collections::BTreeMap;
use std::fmt::Display;

use klamm_metadata::{
    BrokerRegistration, ControllerRegistration, DelegationToken, Endpoint, LeaderRecoveryState, PartitionRegistration,
    VersionRange,
};
use klamm_sasl::ScramCredential;

pub(super) fn format_broker(broker: &BrokerRegistration) -> String {
    let rack = match &broker.rack {
        Some(rack) => format!("Optional[{rack}]"),
        None => "Optional.empty".to_owned(),
    };
    format!(
        "BrokerRegistration(id={}, epoch={}, incarnationId={}, listeners=[{}], supportedFeatures={{{}}}, rack={rack}, \
         fenced={}, inControlledShutdown={}, isMigratingZkBroker={}, directories={}, cordonedDirectories={})",
        broker.id,
        broker.epoch,
        broker.incarnation_id,
        format_listeners(&broker.listeners),
        format_features(&broker.features),
        broker.is_fenced,
        broker.in_controlled_shutdown,
        broker.is_migrating_zk_broker,
        format_list(&broker.directories),
        format_list(broker.cordoned_directories.as_deref().unwrap_or_default()),
    )
}

pub(super) fn format_controller(controller: &ControllerRegistration) -> String {
    format!(
        "ControllerRegistration(id={}, incarnationId={}, zkMigrationReady={}, listeners=[{}], supportedFeatures={{{}}})",
        controller.id,
        controller.incarnation_id,
        controller.zk_migration_ready,
        format_listeners(&controller.listeners),
        format_features(&controller.features),
    )
}

pub(super) fn format_partition(partition: &PartitionRegistration) -> String {
    let recovery = match partition.leader_recovery_state {
        LeaderRecoveryState::Recovered => "RECOVERED",
        LeaderRecoveryState::Recovering => "RECOVERING",
    };
    format!(
        "PartitionRegistration(replicas={}, directories={}, isr={}, removingReplicas={}, addingReplicas={}, elr={}, \
         lastKnownElr={}, leader={}, leaderRecoveryState={recovery}, leaderEpoch={}, partitionEpoch={})",
        format_list(&partition.replicas),
        format_list(&partition.directories),
        format_list(&partition.isr),
        format_list(&partition.removing_replicas),
        format_list(&partition.adding_replicas),
        format_list(&partition.elr),
        format_list(&partition.last_known_elr),
        partition.leader,
        partition.leader_epoch,
        partition.partition_epoch,
    )
}

/// Formats a SCRAM credential. As in Kafka, nothing is redacted, because anyone who can read the file has the keys anyway.
pub(super) fn format_scram(credential: &ScramCredential) -> String {
    format!(
        "ScramCredentialData(salt={}, storedKey={}, serverKey={}, iterations={})",
        const_hex::encode(&credential.salt),
        const_hex::encode(&credential.stored_key),
        const_hex::encode(&credential.server_key),
        credential.iterations,
    )
}

/// Formats a delegation token, with the same unbalanced parentheses as Kafka.
pub(super) fn format_token(id: &str, token: &DelegationToken) -> String {
    format!(
        "DelegationTokenDatatokenId={id}(owner={}(tokenRequester={}(renewers={}, issueTimestamp={}, maxTimestamp={}), \
         expiryTimestamp={}",
        token.owner,
        token.requester,
        token.renewers.join(" "),
        token.issue_timestamp.0,
        token.max_timestamp.0,
        token.expiration_timestamp.0,
    )
}

/// Formats a time as `2026-11-21T09:07:18.766Z[UTC]`.
pub(super) fn format_date(ms: i64) -> String {
    match jiff::Timestamp::from_millisecond(ms) {
        Ok(time) => format!("{time}[UTC]"),
        // Print the raw number if it is outside the range of valid timestamps.
        Err(_) => ms.to_string(),
    }
}

fn format_listeners(listeners: &[Endpoint]) -> String {
    let mut sorted: Vec<&Endpoint> = listeners.iter().collect();
    sorted.sort_by(|a, b| a.name.cmp(&b.name));
    let formatted = sorted.iter().map(|endpoint| {
        let protocol = usize::try_from(endpoint.security_protocol).ok();
        let protocol = protocol.and_then(|id| PROTOCOLS.get(id)).unwrap_or(&"UNKNOWN");
        let Endpoint { name, host, port, .. } = endpoint;
        format!("Endpoint(listenerName='{name}', securityProtocol={protocol}, host='{host}', port={port})")
    });
    formatted.collect::<Vec<_>>().join(", ")
}

fn format_features(features: &BTreeMap<String, VersionRange>) -> String {
    let formatted = features.iter().map(|(name, range)| format!("{name}: {range}"));
    formatted.collect::<Vec<_>>().join(", ")
}

fn format_list<T: Display>(items: &[T]) -> String {
    let formatted: Vec<String> = items.iter().map(T::to_string).collect();
    format!("[{}]", formatted.join(", "))
}

const PROTOCOLS: &[&str] = &["PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL"];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_are_formatted_as_in_java() {
        let check = |ms: i64, expected: &str| assert_eq!(format_date(ms), expected);
        check(-1, "1969-12-31T23:59:59.999Z[UTC]");
        check(0, "1970-01-01T00:00:00Z[UTC]");
        check(951_782_400_700, "2000-02-29T00:00:00.7Z[UTC]");
        check(1_795_252_038_766, "2026-11-21T09:07:18.766Z[UTC]");
    }
}
