//! Formats the status as text that fits one screen, however large the cluster is.

use klamm_metadata::{METADATA_VERSION, MetadataVersion};

use super::brokers::{BrokerState, BrokerStatus, DiskStatus};
use super::quorum::{QuorumStatus, VoterStatus};
use super::report::{ClusterStatus, StopVerdict};
use super::verdict::Verdict;
use crate::terminal::printable;

pub(super) fn render(status: &ClusterStatus) -> String {
    let level = status.features.get(METADATA_VERSION).copied();
    let version = level.map(|level| match MetadataVersion::from_level(level) {
        Some(version) => format!(", {METADATA_VERSION} {version}"),
        None => format!(", {METADATA_VERSION} level {level}"),
    });
    let partitions = &status.partitions;
    let mut lines = vec![
        format!("Cluster:    {}{}", status.cluster_id, version.unwrap_or_default()),
        format!(
            "Quorum:     {}",
            status
                .quorum
                .as_ref()
                .map_or_else(|| "unknown".to_owned(), describe_quorum)
        ),
        format!(
            "Partitions: {} in {} topics; {} offline, {} below min ISR, {} under-replicated, {} being reassigned",
            partitions.total,
            partitions.topics,
            partitions.offline.count,
            partitions.under_min_isr.count,
            partitions.under_replicated.count,
            partitions.reassigning
        ),
        String::new(),
    ];
    lines.extend(broker_table(&status.brokers));
    lines.push(String::new());
    if !status.notes.is_empty() {
        lines.push("Notes:".to_owned());
        lines.extend(list(&status.notes));
        lines.push(String::new());
    }
    let has_other_release = status.brokers.iter().any(|broker| broker.is_other_release);
    let heading = match status.verdict {
        Verdict::Yes if has_other_release => {
            "No problem was found, but brokers of another release were checked only in part."
        }
        Verdict::Yes if status.brokers.iter().any(|broker| broker.remote_storage_unknown) => {
            "The brokers and partitions are healthy, but the health of remote storage is unknown."
        }
        Verdict::Yes => "The cluster is healthy.",
        Verdict::No => "The cluster is not healthy:",
        Verdict::Unknown => "The health of the cluster is unknown:",
    };
    lines.push(heading.to_owned());
    lines.extend(list(&status.problems));
    if let Some(verdict) = &status.safe_to_stop {
        let is_partial = |broker: &BrokerStatus| broker.is_other_release && broker.id != verdict.node;
        lines.extend(describe_verdict(verdict, status.brokers.iter().any(is_partial)));
    }
    lines.iter().map(|line| printable(line) + "\n").collect()
}

fn describe_quorum(quorum: &QuorumStatus) -> String {
    let describe = |voter: &VoterStatus| match (voter.in_sync, voter.lag) {
        (true, _) if voter.is_unreachable() => format!("{} (unreachable)", voter.id),
        (true, _) => voter.id.to_string(),
        (false, Some(lag)) => format!("{} (not in sync, lag {lag})", voter.id),
        (false, None) => format!("{} (not in sync)", voter.id),
    };
    let voters: Vec<String> = quorum.voters.iter().map(describe).collect();
    format!(
        "leader {} in epoch {}; voters {}",
        quorum.leader,
        quorum.epoch,
        voters.join(", ")
    )
}

fn describe_verdict(verdict: &StopVerdict, relies_on_other_release: bool) -> Vec<String> {
    let node = verdict.node;
    let mut lines = vec![match (verdict.verdict, verdict.unavoidable.is_empty()) {
        (Verdict::Yes, true) if relies_on_other_release => {
            format!("Node {node} can be stopped if `klamm status` of the other release finds no problem either.")
        }
        (Verdict::Yes, true) => format!("Node {node} is safe to stop."),
        (Verdict::Yes, false) => format!("Node {node} can be stopped, with this downtime:"),
        (Verdict::No, _) => format!("Node {node} is not safe to stop:"),
        (Verdict::Unknown, _) => format!("The verdict is unknown, so treat node {node} as not safe to stop:"),
    }];
    lines.extend(list(&verdict.reasons));
    lines.extend(list(&verdict.unavoidable));
    if !verdict.safe && verdict.reasons.is_empty() {
        lines.push("Waiting does not help. Add replicas or voters, or pass --accept-downtime.".to_owned());
    }
    lines
}

fn list(items: &[String]) -> Vec<String> {
    let mut lines: Vec<String> = items.iter().take(ITEMS_MAX).map(|item| format!("- {item}")).collect();
    if items.len() > ITEMS_MAX {
        lines.push(format!("- and {} more, which --json lists", items.len() - ITEMS_MAX));
    }
    lines
}

/// Formats the brokers. If there are too many, those with problems and then those with the fullest disks are shown.
fn broker_table(brokers: &[BrokerStatus]) -> Vec<String> {
    let mut shown: Vec<&BrokerStatus> = brokers.iter().collect();
    shown.sort_by_key(|broker| {
        let has_disks = !broker.disks.is_empty() && broker.disks.iter().all(|disk| disk.online);
        let used = broker.disks.iter().filter_map(used_percent).max();
        (
            has_disks && broker.load.out_of_sync_replicas == 0,
            remarks(broker).is_empty(),
            std::cmp::Reverse(used),
        )
    });
    shown.truncate(BROKERS_MAX);
    shown.sort_by_key(|broker| broker.id);
    let mut rows = vec![COLUMNS.map(str::to_owned)];
    rows.extend(shown.iter().map(|broker| broker_row(broker)));
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
    let widths: [usize; COLUMNS.len()] = std::array::from_fn(width);
    let format_row = |row: &[String; COLUMNS.len()]| {
        let cells = row.iter().zip(widths).map(|(cell, width)| format!("{cell:width$}  "));
        cells.collect::<String>().trim_end().to_owned()
    };
    let mut lines: Vec<String> = rows.iter().map(format_row).collect();
    if brokers.len() > shown.len() {
        lines.push(format!("and {} more, which --json lists", brokers.len() - shown.len()));
    }
    lines
}

fn broker_row(broker: &BrokerStatus) -> [String; COLUMNS.len()] {
    let state = match broker.state {
        BrokerState::Up => "up",
        BrokerState::Fenced => "fenced",
        BrokerState::Unreachable => "unreachable",
    };
    // Limit the width of a column, whose text the broker chooses.
    let or_dash = |text: Option<&str>| text.unwrap_or("-").chars().take(CELL_CHARS_MAX).collect::<String>();
    [
        broker.id.to_string(),
        [vec![state], remarks(broker)].concat().join(","),
        or_dash(broker.version.as_deref()),
        or_dash(Some(&broker.address)),
        or_dash(broker.rack.as_deref()),
        broker.load.leaders.to_string(),
        broker.load.replicas.to_string(),
        broker.load.out_of_sync_replicas.to_string(),
        describe_disks(&broker.disks),
    ]
}

/// Returns the words that follow a broker's state in the table.
fn remarks(broker: &BrokerStatus) -> Vec<&'static str> {
    let remarks = [
        (broker.is_stale(), "stale"),
        (broker.is_impaired(), "impaired"),
        (broker.maintenance, "maintenance"),
        (broker.decommissioning, "decommissioning"),
        (broker.disks.iter().any(|disk| disk.cordoned), "cordoned"),
    ];
    remarks
        .into_iter()
        .filter_map(|(applies, word)| applies.then_some(word))
        .collect()
}

/// Describes the fullest disk, and the number of offline disks.
fn describe_disks(disks: &[DiskStatus]) -> String {
    let usage = disks
        .iter()
        .filter_map(|disk| Some((used_percent(disk)?, disk.free_bytes?)));
    let mut parts = Vec::new();
    if let Some((percent, free_bytes)) = usage.max() {
        let free = bytesize::ByteSize(free_bytes).display().si();
        parts.push(format!("{percent}% used, {free} free"));
        if disks.len() > 1 {
            parts.push(format!("fullest of {}", disks.len()));
        }
    }
    match disks.iter().filter(|disk| !disk.online).count() {
        0 if parts.is_empty() => parts.push("-".to_owned()),
        0 => {}
        offline => parts.push(format!("{offline} offline")),
    }
    parts.join(", ")
}

fn used_percent(disk: &DiskStatus) -> Option<u128> {
    let total = u128::from(disk.total_bytes?);
    let free = u128::from(disk.free_bytes?);
    (total.saturating_sub(free) * 100).checked_div(total)
}

const COLUMNS: [&str; 9] = [
    "BROKER",
    "STATE",
    "VERSION",
    "ADDRESS",
    "RACK",
    "LEADERS",
    "REPLICAS",
    "OUT-OF-SYNC",
    "DISK",
];
const BROKERS_MAX: usize = 20;
const ITEMS_MAX: usize = 8;
const CELL_CHARS_MAX: usize = 100;

#[cfg(test)]
mod tests {
    use super::*;

    fn broker(id: i32, free_gigabytes: &[Option<u64>]) -> BrokerStatus {
        let disk = |free: &Option<u64>| DiskStatus {
            path: "/data".to_owned(),
            online: free.is_some(),
            total_bytes: free.map(|_| 100_000_000_000),
            free_bytes: free.map(|free| free * 1_000_000_000),
            ..DiskStatus::default()
        };
        BrokerStatus {
            id,
            address: "host:9092".to_owned(),
            state: BrokerState::Up,
            disks: free_gigabytes.iter().map(disk).collect(),
            ..BrokerStatus::default()
        }
    }

    #[test]
    fn a_large_cluster_shows_the_brokers_that_need_attention() {
        let mut brokers: Vec<BrokerStatus> = (1..=500).map(|id| broker(id, &[Some(50)])).collect();
        brokers.push(broker(501, &[Some(80), Some(3)]));
        brokers.push(broker(502, &[Some(90), None]));
        let lines = broker_table(&brokers);
        assert_eq!(lines.len(), BROKERS_MAX + 2);
        assert!(lines[19].ends_with("97% used, 3.0 GB free, fullest of 2"), "{lines:#?}");
        assert!(lines[20].ends_with("fullest of 2, 1 offline"), "{lines:#?}");
        assert_eq!(lines[21], "and 482 more, which --json lists");
    }
}
