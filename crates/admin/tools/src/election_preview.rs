//! Shows the result of an unclean election without running it, for `klamm status` and `kafka-leader-election --dry-run`.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use klamm_client::{Admin, ClientError, Target};
use klamm_io::time;
use klamm_lifecycle::ElectionPreview;
use klamm_metadata::LogRanking;
use klamm_protocol::messages::metadata_request::MetadataRequest;
use klamm_types::{NodeId, TopicPartition};

use crate::failure::{Outcome, bail};
use crate::terminal::Terminal;

/// The selected partitions, by their state.
#[derive(Default)]
struct Selection {
    leaderless: Vec<ElectionPreview>,
    /// The leaders of the other partitions.
    leaders: BTreeSet<i32>,
    unknown: BTreeSet<TopicPartition>,
}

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
    let selection = read_selection(&view.admin(), selected, &live).await?;
    if let Some(name) = selection.unknown.first() {
        bail!("Partition {name} does not exist. List the topic's partitions with kafka-topics.sh --describe.");
    }
    for preview in &selection.leaderless {
        terminal.line(format!("{} has no leader.", preview.name))?;
        for sentence in preview.describe() {
            terminal.line(format!("  {sentence}."))?;
        }
    }
    if let Some(leader) = find_unreachable(admin, &selection.leaders).await {
        bail!(
            "The preview is incomplete: broker {leader} is still a leader, but does not respond. If it has stopped, retry \
             after the controller has fenced it."
        );
    }
    terminal.line(format!(
        "Dry run: found {} partition(s) without a leader, and changed nothing.",
        selection.leaderless.len()
    ))?;
    Ok(())
}

/// Reads the logs that the `live` brokers have of the leaderless partitions among `selected`, or among all for `None`.
pub(crate) async fn read(
    admin: &Admin,
    selected: Option<&BTreeSet<TopicPartition>>,
    live: &BTreeSet<i32>,
) -> Result<Vec<ElectionPreview>, ClientError> {
    Ok(read_selection(admin, selected, live).await?.leaderless)
}

async fn find_unreachable(admin: &Admin, brokers: &BTreeSet<i32>) -> Option<i32> {
    let mut probes = Vec::new();
    for &broker in brokers {
        probes.push(async move {
            let request = MetadataRequest {
                topics: Some(Vec::new()),
                ..Default::default()
            };
            let response = time::timeout(PROBE_TIMEOUT, admin.client.send_once(Target::Node(broker), &request)).await;
            (!matches!(response, Ok(Ok(_)))).then_some(broker)
        });
    }
    join_all(probes).await.into_iter().flatten().next()
}

async fn read_selection(
    admin: &Admin,
    selected: Option<&BTreeSet<TopicPartition>>,
    live: &BTreeSet<i32>,
) -> Result<Selection, ClientError> {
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
    let mut selection = Selection {
        unknown: selected.cloned().unwrap_or_default(),
        ..Selection::default()
    };
    for topic in admin.describe_topics(&names, PAGE_SIZE).await? {
        for partition in topic.partitions {
            let name = TopicPartition::new(&topic.name, partition.index);
            if selected.is_some() && !selection.unknown.remove(&name) {
                continue;
            }
            if let Some(leader) = partition.leader {
                selection.leaders.insert(leader);
            } else {
                let ranking = LogRanking {
                    replicas: &nodes(partition.replicas),
                    isr: &nodes(partition.isr),
                    last_known_elr: &nodes(partition.last_known_elr.unwrap_or_default()),
                };
                let elr = nodes(partition.elr.unwrap_or_default());
                selection.leaderless.push(ElectionPreview::new(name, ranking, &elr));
            }
        }
    }
    ElectionPreview::read_logs(
        &mut selection.leaderless,
        &admin.client,
        &nodes(live.iter().copied().collect()),
    )
    .await;
    Ok(selection)
}

const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
const PAGE_SIZE: i32 = 2_000;
