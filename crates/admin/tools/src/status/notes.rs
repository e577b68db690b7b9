//! Reports the states that an operator must know about but that do not make a cluster unhealthy: maintenance,
//! decommissioning, cordons, stray and set-aside data, and remote storage whose health a broker never reports. A rolling restart must be
//! able to continue during each of them.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use klamm_balancer::Journal;
use klamm_client::{Admin, resource_type};
use klamm_config::keys::{KLAMM_REMOTE_STORAGE_URL, REMOTE_LOG_STORAGE_SYSTEM_ENABLE};
use klamm_protocol::messages::describe_configs_response::DescribeConfigsResourceResult;
use klamm_types::TopicPartition;

use super::brokers::{BrokerStatus, DiskStatus};
use crate::config_overrides::read_overrides;
use crate::log_dirs::describe_strays;
use crate::{election_preview, java, share_state_topic};

/// Marks the brokers and disks that the balancer's journal names, and returns one sentence for each state.
pub(super) async fn read(admin: &Admin, brokers: &mut [BrokerStatus]) -> Vec<String> {
    let mut notes = Vec::new();
    match read_overrides(admin, resource_type::BROKER, &[""]).await {
        Ok(defaults) => {
            let keys = defaults.values().flat_map(|configs| configs.keys());
            let journal = Journal::from_keys(keys.map(String::as_str));
            brokers.iter_mut().for_each(|broker| mark(broker, &journal));
        }
        Err(error) => notes.push(format!(
            "Maintenance and decommissioning are unknown: {}",
            java::error_message(&error)
        )),
    }
    join_all(brokers.iter_mut().map(|broker| check_remote_storage(admin, broker))).await;
    notes.extend(brokers.iter().flat_map(describe_broker));
    if brokers.iter().all(BrokerStatus::is_live) {
        notes.extend(share_state_topic::status_note(admin).await);
    }
    notes
}

/// Describes the replicas' logs of partitions without a leader.
pub(super) async fn read_candidates(
    admin: &Admin,
    partitions: &BTreeSet<TopicPartition>,
    live: &BTreeSet<i32>,
    wait: Option<Duration>,
) -> Vec<String> {
    match election_preview::read(admin, Some(partitions), live).await {
        Ok(previews) => previews
            .iter()
            .map(|preview| {
                let sentences = Vec::from_iter(preview.describe_wait(wait).into_iter().chain(preview.describe()));
                format!("{} has no leader. {}", preview.name, sentences.join(". "))
            })
            .collect(),
        Err(error) => vec![format!(
            "The logs of the partitions without a leader are unknown: {}",
            java::error_message(&error)
        )],
    }
}

/// Marks a broker that responded without a storage report, unless its configuration shows that it has no remote storage.
async fn check_remote_storage(admin: &Admin, broker: &mut BrokerStatus) {
    if broker.is_live() && broker.error.is_none() && broker.remote_storage_problems.is_none() {
        let name = broker.id.to_string();
        let configs = admin.describe_configs(resource_type::BROKER, &name, false).await;
        broker.remote_storage_unknown = may_use_remote_storage(configs.ok().as_deref());
    }
}

/// Returns whether a broker's configs enable remote storage, or could not be read.
fn may_use_remote_storage(configs: Option<&[DescribeConfigsResourceResult]>) -> bool {
    let enables = |entry: &DescribeConfigsResourceResult| {
        let is_true = entry.value.as_deref() == Some("true");
        entry.name == REMOTE_LOG_STORAGE_SYSTEM_ENABLE.name() && is_true
            || entry.name == KLAMM_REMOTE_STORAGE_URL.name() && entry.value.is_some()
    };
    configs.is_none_or(|configs| configs.iter().any(enables))
}

fn mark(broker: &mut BrokerStatus, journal: &Journal) {
    broker.maintenance = journal.in_maintenance().any(|id| id == broker.id);
    broker.decommissioning = journal.is_leaving(broker.id, None);
    for disk in &mut broker.disks {
        disk.decommissioning = journal.is_leaving(broker.id, Some(&disk.path));
    }
}

fn describe_broker(broker: &BrokerStatus) -> Vec<String> {
    let id = broker.id;
    let mut notes = Vec::from_iter(broker.storage_notes.iter().map(|note| format!("Broker {id} {note}")));
    if broker.is_other_release {
        notes.push(format!(
            "Broker {id} runs another release of Klamm, so its impairments and corrupt segments are unknown. Also run \
             `klamm status` with the binary of that release"
        ));
    }
    if broker.remote_storage_unknown {
        notes.push(format!(
            "Broker {id} does not report the health of its remote storage. Check its log and its tiered storage metrics"
        ));
    }
    if broker.maintenance {
        notes.push(format!(
            "Broker {id} is in maintenance. To end it, run `klamm brokers maintenance {id} --end`"
        ));
    }
    let is_only_cordoned = |disk: &&DiskStatus| disk.cordoned && !disk.decommissioning;
    let cordoned = broker.disks.iter().filter(is_only_cordoned);
    let cordoned: Vec<&str> = cordoned.map(|disk| disk.path.as_str()).collect();
    if broker.decommissioning {
        notes.push(format!(
            "Broker {id} is being decommissioned. Run `klamm brokers decommission {id}` to finish, or add --cancel"
        ));
    } else if !cordoned.is_empty() {
        notes.push(format!(
            "Broker {id} is cordoned and accepts no new replicas in {}. To lift the cordon, delete the broker's config \
             cordoned.log.dirs",
            cordoned.join(", ")
        ));
    }
    for disk in &broker.disks {
        let path = &disk.path;
        if disk.decommissioning {
            notes.push(format!(
                "The log directory {path} of broker {id} is being decommissioned. Run `klamm brokers decommission {id} \
                 --log-dir {path}` to finish, or add --cancel"
            ));
        }
        if let (Some(directories @ 1..), Some(bytes)) = (disk.stray_directories, disk.stray_bytes) {
            notes.push(format!("Broker {id} has {}", describe_strays(path, directories, bytes)));
        }
    }
    notes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreported_remote_storage_is_noted_unless_it_is_known_to_be_disabled() {
        for (setting, notes_count) in [
            (Some(("remote.log.storage.system.enable", "false")), 0),
            (Some(("remote.log.storage.system.enable", "true")), 1),
            (Some(("klamm.remote.storage.url", "s3://bucket")), 1),
            (None, 1),
        ] {
            let configs = setting.map(|(name, value)| {
                vec![DescribeConfigsResourceResult {
                    name: name.to_owned(),
                    value: Some(value.to_owned()),
                    ..Default::default()
                }]
            });
            let broker = BrokerStatus {
                remote_storage_unknown: may_use_remote_storage(configs.as_deref()),
                ..BrokerStatus::default()
            };
            assert_eq!(describe_broker(&broker).len(), notes_count, "{setting:?}");
        }
    }
}
