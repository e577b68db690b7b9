//! Reports the states that an operator must know about but that do not make a cluster unhealthy: maintenance,
//! decommissioning, cordons and stray data. A rolling restart must be able to continue during each of them.

use klamm_balancer::Journal;
use klamm_client::{Admin, resource_type};

use super::brokers::{BrokerStatus, DiskStatus};
use crate::config_overrides::read_overrides;
use crate::java;
use crate::log_dirs::describe_strays;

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
    notes.extend(brokers.iter().flat_map(describe_broker));
    notes
}

fn mark(broker: &mut BrokerStatus, journal: &Journal) {
    broker.maintenance = journal.in_maintenance().any(|id| id == broker.id);
    broker.decommissioning = journal.is_leaving(broker.id, None);
    for disk in &mut broker.disks {
        disk.decommissioning = journal.is_leaving(broker.id, Some(&disk.path));
    }
}

fn describe_broker(broker: &BrokerStatus) -> Vec<String> {
    let (id, mut notes) = (broker.id, Vec::new());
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
