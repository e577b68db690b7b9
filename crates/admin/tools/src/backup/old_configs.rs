//! Adapts the configs in a backup of Kafka 3.x to a cluster that no longer accepts them.

use std::collections::BTreeSet;

use klamm_client::{Admin, ClientError, Target};
use klamm_config::kafka_3::upgrade_configs;
use klamm_protocol::ApiKey;

use super::file::{Backup, ConfigKind};
use super::journal::Journal;
use super::section::Section;
use crate::failure::Outcome;

/// Drops or replaces the outdated configs in `sections`, and names each one. A Kafka 3.x cluster receives them unchanged.
pub(super) async fn upgrade(
    admin: &Admin,
    sections: &BTreeSet<Section>,
    backup: &mut Backup,
    journal: &mut Journal<'_, '_>,
) -> Outcome {
    let mut resources = Vec::new();
    for topic in &mut backup.topics {
        resources.push((Section::Topics, format!("topic {}", topic.name), "", &mut topic.configs));
    }
    for entry in &mut backup.configs {
        let section = match entry.kind {
            ConfigKind::BrokerDefaults => Section::Configs,
            ConfigKind::Broker => Section::BrokerConfigs,
            ConfigKind::Group | ConfigKind::ClientMetrics => continue,
        };
        resources.push((section, entry.subject(), "log.", &mut entry.configs));
    }
    resources.retain(|(section, _, prefix, configs)| {
        sections.contains(section) && !upgrade_configs(&mut (**configs).clone(), prefix).is_empty()
    });
    if resources.is_empty() || runs_kafka_3(admin).await? {
        return Ok(());
    }
    for (section, subject, prefix, configs) in resources {
        for (setting, reason) in upgrade_configs(configs, prefix) {
            journal.skipped(section, &format!("{setting} of {subject}"), reason)?;
        }
    }
    Ok(())
}

/// Returns whether a broker offers Fetch version 0, which Kafka 4.0 removed together with the configs.
async fn runs_kafka_3(admin: &Admin) -> Result<bool, ClientError> {
    let response = admin.api_versions("apiVersions", Target::Any).await?;
    Ok(response
        .api_keys
        .iter()
        .any(|api| api.api_key == ApiKey::Fetch as i16 && api.min_version == 0))
}
