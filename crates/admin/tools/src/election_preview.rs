//! Shows the result of an unclean election without running it, for `klamm status` and `kafka-leader-election --dry-run`.

use std::collections::BTreeSet;

use klamm_client::{Admin, ClientError};
use klamm_lifecycle::ElectionPreview;
use klamm_metadata::LogRanking;
use klamm_types::{NodeId, TopicPartition};

use crate::failure::{Outcome, bail};
use crate::terminal::Terminal;

pub(crate) async fn print(
    admin: &Admin,
    selected: Option<&BTreeSet<TopicPartition>>,
    terminal: &mut Terminal<'_>,
) -> Outcome {
    let view = match admin.client.current_view().await {
        Ok(view) => view,
        Err(cause) => bail!("Cannot preview the election without current metadata: {cause}"),
    };
    let brokers = view.broker().cluster.brokers.iter();
    let live = brokers
        .filter(|broker| !broker.is_fenced)
        .map(|broker| broker.broker_id)
        .collect();
    let previews = read(&view.admin(), selected, &live).await?;
    for preview in &previews {
        terminal.line(format!("{} has no leader.", preview.name))?;
        for sentence in preview.describe() {
            terminal.line(format!("  {sentence}."))?;
        }
    }
    terminal.line(format!(
        "Dry run: found {} partition(s) without a leader, and changed nothing.",
        previews.len()
    ))?;
    Ok(())
}

/// Reads the logs that the `live` brokers have of the leaderless partitions among `selected`, or among all for `None`.
pub(crate) async fn read(
    admin: &Admin,
    selected: Option<&BTreeSet<TopicPartition>>,
    live: &BTreeSet<i32>,
) -> Result<Vec<ElectionPreview>, ClientError> {
    let mut names: Vec<String> = match selected {
        Some(selected) => selected.iter().map(|name| name.topic.to_string()).collect(),
        None => admin
            .list_topics()
            .await?
            .into_iter()
            .filter_map(|topic| topic.name)
            .collect(),
    };
    names.sort();
    names.dedup();
    let nodes = |ids: Vec<i32>| Vec::from_iter(ids.into_iter().map(NodeId));
    let mut previews = Vec::new();
    for topic in admin.describe_topics(&names, PAGE_SIZE).await? {
        for partition in topic.partitions {
            let name = TopicPartition::new(&topic.name, partition.index);
            if partition.leader.is_none() && selected.is_none_or(|selected| selected.contains(&name)) {
                let ranking = LogRanking {
                    replicas: &nodes(partition.replicas),
                    isr: &nodes(partition.isr),
                    last_known_elr: &nodes(partition.last_known_elr.unwrap_or_default()),
                };
                previews.push(ElectionPreview::new(name, ranking));
            }
        }
    }
    ElectionPreview::read_logs(&mut previews, &admin.client, &nodes(live.iter().copied().collect())).await;
    Ok(previews)
}

const PAGE_SIZE: i32 = 2_000;
