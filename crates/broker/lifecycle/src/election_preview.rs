//! Describes the logs of a leaderless partition and the result of an unclean election, for the tools and the console.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use klamm_client::BrokerSender;
use klamm_io::time;
use klamm_metadata::{LogRanking, LogSummary};
use klamm_types::{ErrorCode, LeaderEpoch, NodeId, TopicPartition};

use crate::log_probe::probe_logs;

#[derive(Debug)]
pub struct ElectionPreview {
    pub name: TopicPartition,
    replicas: Vec<NodeId>,
    isr: Vec<NodeId>,
    last_known_elr: Vec<NodeId>,
    /// The log of each replica on a running broker, or the reason why it is unknown.
    logs: BTreeMap<NodeId, Result<LogSummary, ErrorCode>>,
}

impl ElectionPreview {
    pub fn new(name: TopicPartition, ranking: LogRanking<'_>) -> Self {
        Self {
            name,
            replicas: ranking.replicas.to_vec(),
            isr: ranking.isr.to_vec(),
            last_known_elr: ranking.last_known_elr.to_vec(),
            logs: BTreeMap::new(),
        }
    }

    /// Queries the replicas on the `live` brokers concurrently.
    pub async fn read_logs(previews: &mut [Self], brokers: &impl BrokerSender, live: &[NodeId]) {
        let mut probes = Vec::new();
        for &broker in live {
            let hosted = previews.iter().filter(|preview| preview.replicas.contains(&broker));
            let mut partitions = BTreeMap::new();
            partitions.extend(hosted.map(|preview| (preview.name.clone(), LeaderEpoch::NONE)));
            if !partitions.is_empty() {
                probes.push(async move {
                    (
                        broker,
                        time::timeout(TIMEOUT, probe_logs(brokers, broker, &partitions)).await,
                    )
                });
            }
        }
        for (broker, logs) in join_all(probes).await {
            let mut logs = logs.ok().and_then(Result::ok).unwrap_or_default();
            for preview in previews.iter_mut().filter(|preview| preview.replicas.contains(&broker)) {
                let log = logs
                    .remove(&preview.name)
                    .unwrap_or(Err(ErrorCode::BROKER_NOT_AVAILABLE));
                preview.logs.insert(broker, log);
            }
        }
    }

    /// Returns one sentence for each replica, and one for the election. They have no final period.
    pub fn describe(&self) -> Vec<String> {
        let replicas = self.replicas.iter().map(|replica| match self.logs.get(replica) {
            Some(Ok(log)) => format!("The log of broker {replica} {log}"),
            Some(Err(code)) => format!("The log of broker {replica} cannot be read ({code})"),
            None => format!("Broker {replica} is offline"),
        });
        let unknown = || "No replica that could be elected has reported its log".to_owned();
        replicas
            .chain([self.describe_election().unwrap_or_else(unknown)])
            .collect()
    }

    fn describe_election(&self) -> Option<String> {
        let ranking = LogRanking {
            replicas: &self.replicas,
            isr: &self.isr,
            last_known_elr: &self.last_known_elr,
        };
        let log_of = |replica: NodeId| self.logs.get(&replica)?.as_ref().ok();
        let leader = ranking.most_complete(&log_of)?;
        let elected = log_of(leader)?;
        let losses = self.replicas.iter().filter_map(|replica| {
            let Some(log) = log_of(*replica) else {
                return Some(format!("any further records on broker {replica}"));
            };
            let shared_end = log.shared_end(elected);
            (shared_end < log.end).then(|| format!("the offsets {shared_end} to {} on broker {replica}", log.end - 1))
        });
        let losses = Vec::from_iter(losses).join(" and ");
        let losses = if losses.is_empty() { "no records" } else { &losses };
        let gap = if elected.intact_end < elected.end {
            format!(
                ". Consumers would skip the records in its gap at offset {}",
                elected.intact_end
            )
        } else {
            String::new()
        };
        Some(format!(
            "An unclean election by a Klamm controller would choose broker {leader}, and discard {losses}{gap}"
        ))
    }
}

const TIMEOUT: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use klamm_types::Offset;

    use super::*;

    #[test]
    fn the_preview_names_the_gap_of_the_elected_log() {
        let ranking = LogRanking {
            replicas: &[NodeId(1), NodeId(2)],
            isr: &[],
            last_known_elr: &[NodeId(1)],
        };
        let mut preview = ElectionPreview::new(TopicPartition::new("t", 0), ranking);
        for (broker, intact_end, end) in [(1, 110, 200), (2, 190, 190)] {
            let log = LogSummary::new(Offset(end), Offset(intact_end), std::iter::empty());
            preview.logs.insert(NodeId(broker), Ok(log));
        }
        let text = preview.describe_election().unwrap();
        assert!(text.ends_with("its gap at offset 110"), "{text}");
    }
}
