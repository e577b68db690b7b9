//! `kafka-transactions find-hanging`: finds transactions that are open in a partition for longer than the maximum
//! timeout and that no coordinator knows about. They block `read_committed` consumers indefinitely.

use std::collections::BTreeMap;

use klamm_client::{Admin, ClientError};
use klamm_protocol::messages::describe_producers_response::ProducerState;
use klamm_protocol::messages::list_transactions_request::ListTransactionsRequest;
use klamm_types::{ErrorCode, TopicPartition};

use super::{parse_partition, producer_to_json, with_context};
use crate::admin::PARTITIONS_PER_PAGE;
use crate::failure::{Failure, Outcome, bail};
use crate::java;
use crate::json_output;
use crate::progress_bar::ProgressBar;
use crate::subcommands::ParsedArgs;
use crate::terminal::Terminal;
use crate::transaction_admin;

type Candidate = (TopicPartition, ProducerState);

pub(super) async fn run(admin: &Admin, parsed: &ParsedArgs, terminal: &mut Terminal<'_>) -> Outcome {
    let broker: Option<i32> = parsed.number("--broker-id");
    if broker.is_none() && !parsed.has("--topic") {
        bail!("The `find-hanging` command requires either --topic or --broker-id to limit the scope of the search");
    }
    if parsed.has("--partition") && !parsed.has("--topic") {
        bail!("The --partition argument requires --topic to be provided");
    }
    let timeout_minutes: i32 = parsed.number("--max-transaction-timeout").unwrap_or(15);
    let partitions = partitions_to_search(admin, parsed, broker).await?;
    let now = terminal.io.clock.wall().0;
    let mut candidates: Vec<Candidate> = Vec::new();
    let mut bar = ProgressBar::new("partitions searched", partitions.len() as u64, terminal);
    for batch in partitions.chunks(BATCH_MAX) {
        let location = broker.map_or("Optional.empty".to_owned(), |id| format!("Optional[{id}]"));
        let context = format!(
            "Failed to describe producers for {} partitions on broker {location}",
            batch.len()
        );
        let described = transaction_admin::describe_producers(admin, batch, broker)
            .await
            .map_err(with_context(context))?;
        for (partition, producers) in described {
            let is_old = |producer: &ProducerState| {
                producer.current_txn_start_offset >= 0
                    && now - producer.last_timestamp > i64::from(timeout_minutes) * MINUTE_MS
            };
            let old = producers.into_iter().filter(is_old);
            candidates.extend(old.map(|producer| (partition.clone(), producer)));
        }
        bar.advance(batch.len() as u64, terminal)?;
    }
    bar.clear();
    let hanging = retain_hanging(admin, candidates).await?;
    if parsed.has("--json") {
        let producers = hanging
            .iter()
            .map(|(partition, producer)| producer_to_json(partition, producer));
        return json_output::print_list("producers", producers, terminal);
    }
    print(&hanging, now, terminal)
}

/// Returns the partitions to search for hanging transactions, as selected by the command line options.
async fn partitions_to_search(
    admin: &Admin,
    parsed: &ParsedArgs,
    broker: Option<i32>,
) -> Result<Vec<TopicPartition>, Failure> {
    let topics = match parsed.value("--topic") {
        Some(_) if parsed.has("--partition") => return Ok(vec![parse_partition(parsed)]),
        Some(topic) => vec![topic.to_owned()],
        None => {
            let listed = admin
                .list_topics()
                .await
                .map_err(with_context("Failed to list topics"))?;
            listed.into_iter().filter_map(|topic| topic.name).collect()
        }
    };
    let mut partitions = Vec::new();
    for batch in topics.chunks(BATCH_MAX) {
        let context = format!("Failed to describe {} topics", batch.len());
        let described = admin.describe_topics(batch, PARTITIONS_PER_PAGE).await;
        for topic in described.map_err(with_context(context))? {
            let is_on_broker = |replicas: &[i32]| broker.is_none_or(|broker| replicas.contains(&broker));
            let hosted = topic
                .partitions
                .iter()
                .filter(|partition| is_on_broker(&partition.replicas));
            partitions.extend(hosted.map(|partition| TopicPartition::new(&topic.name, partition.index)));
        }
    }
    Ok(partitions)
}

/// Returns only the candidate transactions that are hanging, which means that no coordinator will write a marker for them.
async fn retain_hanging(admin: &Admin, candidates: Vec<Candidate>) -> Result<Vec<Candidate>, Failure> {
    if candidates.is_empty() {
        return Ok(candidates);
    }
    let mut by_producer: BTreeMap<i64, Vec<Candidate>> = BTreeMap::new();
    for candidate in candidates {
        by_producer.entry(candidate.1.producer_id).or_default().push(candidate);
    }
    let request = ListTransactionsRequest {
        producer_id_filters: by_producer.keys().copied().collect(),
        ..Default::default()
    };
    let context = format!("Failed to list transactions for {} producers", by_producer.len());
    let listed = transaction_admin::list_transactions(admin, &request)
        .await
        .map_err(with_context(context))?;
    let listed = listed.into_iter().flat_map(|(_, transactions)| transactions);
    let ids: BTreeMap<i64, String> = listed.map(|t| (t.producer_id, t.transactional_id)).collect();
    let mut by_producer: Vec<(i64, Vec<Candidate>)> = by_producer.into_iter().collect();
    java::sort_in_hash_order(&mut by_producer, 16, |(id, _)| (id ^ (id >> 32)) as i32);
    let mut hanging = Vec::new();
    for (producer_id, mut open) in by_producer {
        if let Some(id) = ids.get(&producer_id) {
            let known = match transaction_admin::describe_transaction(admin, id).await {
                Ok((_, state)) => state.topics,
                Err(error) if is_unknown(&error) => Vec::new(),
                Err(error) => {
                    return Err(with_context(format!("Failed to describe {} transactions", ids.len()))(
                        error,
                    ));
                }
            };
            // Remove the partitions that the coordinator still tracks, because it will write their markers.
            open.retain(|(partition, _)| {
                !known
                    .iter()
                    .any(|topic| topic.topic == *partition.topic && topic.partitions.contains(&partition.partition.0))
            });
        }
        hanging.append(&mut open);
    }
    Ok(hanging)
}

fn is_unknown(error: &ClientError) -> bool {
    error.code() == Some(ErrorCode::TRANSACTIONAL_ID_NOT_FOUND)
}

fn print(hanging: &[Candidate], now: i64, terminal: &mut Terminal<'_>) -> Outcome {
    let headers = [
        "Topic",
        "Partition",
        "ProducerId",
        "ProducerEpoch",
        "CoordinatorEpoch",
        "StartOffset",
        "LastTimestamp",
        "Duration(min)",
    ];
    let mut rows = vec![headers.map(str::to_owned)];
    rows.extend(hanging.iter().map(|(partition, producer)| {
        [
            partition.topic.to_string(),
            partition.partition.to_string(),
            producer.producer_id.to_string(),
            producer.producer_epoch.to_string(),
            producer.coordinator_epoch.max(-1).to_string(),
            producer.current_txn_start_offset.to_string(),
            producer.last_timestamp.to_string(),
            ((now - producer.last_timestamp) / MINUTE_MS).to_string(),
        ]
    }));
    Ok(terminal.table(&rows)?)
}

/// The maximum number of topics or partitions per request, which limits the size of a broker's response.
const BATCH_MAX: usize = 500;
const MINUTE_MS: i64 = 60_000;
