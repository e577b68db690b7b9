//! `kafka-transactions abort`: aborts a transaction in one partition, bypassing a coordinator that may not know about it.

use klamm_client::Admin;

use super::{parse_partition, with_context};
use crate::failure::{Failure, Outcome, failure};
use crate::subcommands::ParsedArgs;
use crate::transaction_admin::{self, OpenTransaction};

pub(super) async fn run(admin: &Admin, parsed: &ParsedArgs) -> Outcome {
    let transaction = match parsed.number("--start-offset") {
        Some(start) => find_transaction_at(admin, parsed, start).await?,
        None => transaction_from_arguments(parsed)?,
    };
    let context = format!("Failed to abort transaction {transaction}");
    transaction_admin::abort_transaction(admin, &transaction)
        .await
        .map_err(with_context(context))
}

/// Identifies the transaction from explicit arguments, for brokers before 3.0, which cannot describe their producers.
fn transaction_from_arguments(parsed: &ParsedArgs) -> Result<OpenTransaction, Failure> {
    let missing = |name: &str| failure!("Missing required argument {name}");
    let producer_id = parsed.number("--producer-id").ok_or_else(|| {
        Failure::message(
            "The transaction to abort must be identified either with --start-offset (for brokers on 3.0 or above) or \
             with --producer-id, --producer-epoch, and --coordinator-epoch (for older brokers)",
        )
    })?;
    let producer_epoch = parsed.number("--producer-epoch");
    let producer_epoch = producer_epoch.ok_or_else(|| missing("--producer-epoch"))?;
    let coordinator_epoch: Option<i32> = parsed.number("--coordinator-epoch");
    let coordinator_epoch = coordinator_epoch.ok_or_else(|| missing("--coordinator-epoch"))?;
    Ok(OpenTransaction {
        partition: parse_partition(parsed),
        producer_id,
        producer_epoch,
        coordinator_epoch: coordinator_epoch_or_zero(coordinator_epoch),
    })
}

async fn find_transaction_at(admin: &Admin, parsed: &ParsedArgs, start: i64) -> Result<OpenTransaction, Failure> {
    let partition = parse_partition(parsed);
    let context = format!("Failed to validate producer state for partition {partition}");
    let described = transaction_admin::describe_producers(admin, std::slice::from_ref(&partition), None).await;
    let mut producers = described
        .map_err(with_context(context))?
        .into_iter()
        .flat_map(|(_, found)| found);
    // The start offset is -1 if no transaction is open.
    let producer = producers.find(|producer| start >= 0 && producer.current_txn_start_offset == start);
    let producer = producer.ok_or_else(|| {
        failure!("Could not find any open transactions starting at offset {start} on partition {partition}")
    })?;
    Ok(OpenTransaction {
        partition,
        producer_id: producer.producer_id,
        // The cast is lossless, because a producer epoch has 16 bits although this protocol field has 32.
        producer_epoch: producer.producer_epoch as i16,
        coordinator_epoch: coordinator_epoch_or_zero(producer.coordinator_epoch),
    })
}

/// Returns the coordinator epoch to put in the abort marker. An epoch of -1 means that no marker was written yet. It is
/// replaced with 0, which does not fence any coordinator.
fn coordinator_epoch_or_zero(coordinator_epoch: i32) -> i32 {
    coordinator_epoch.max(0)
}
