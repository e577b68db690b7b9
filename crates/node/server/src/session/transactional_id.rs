//! Handlers' access to the transaction coordinators, and transaction verification by partition leaders.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use klamm_coordinator_runtime::shard::ShardError;
use klamm_coordinator_runtime::{TRANSACTION_STATE_TOPIC, TransactionClaim, coordinator_partition};
use klamm_protocol::messages::{describe_transactions_response, list_transactions_response};
use klamm_transactions::{Producer, TransactionCall, TransactionFilter, TransactionResponse, TransactionVersion};
use klamm_types::{ErrorCode, PartitionId, ProducerId, TopicPartition};

use super::Session;
use super::metadata::NodeAddress;
use super::resources::Resources;
use crate::authorization::{Operation, Resource};
use crate::broker::Broker;
use crate::error_code::map_coordinator_error;

/// A transactional ID on which the client is authorized for the requested operation. The handle can outlive the request
/// that created it.
#[derive(Clone)]
pub(crate) struct TransactionalId {
    broker: Arc<Broker>,
    pub(crate) id: Arc<str>,
    /// The `__transaction_state` partition whose leader coordinates this ID.
    partition: PartitionId,
}

impl Session<'_> {
    pub(crate) fn transactional_id(&self, id: &str, operation: Operation) -> Result<TransactionalId, ErrorCode> {
        self.check(operation, Resource::TransactionalId(id))?;
        Ok(self.trusted_transactional_id(id))
    }

    /// Skips authorization, for a request from another broker that has already authorized its client.
    pub(crate) fn trusted_transactional_id(&self, id: &str) -> TransactionalId {
        TransactionalId {
            broker: self.broker.clone(),
            id: id.into(),
            partition: coordinator_partition(id, self.resources().transaction_partitions_count()),
        }
    }
}

impl TransactionalId {
    /// Returns the coordinator's address on the client's listener. The transaction state topic is created on the first lookup.
    pub(crate) fn coordinator(&self, session: &Session<'_>) -> Result<NodeAddress, ErrorCode> {
        session.find_coordinator(TRANSACTION_STATE_TOPIC, self.partition)
    }

    /// Submits a coordinator call that returns a producer ID and epoch. If the coordinator needs a new producer ID,
    /// allocates the ID and repeats the call.
    pub(crate) async fn call_for_producer(
        &self,
        call: impl Fn(Arc<str>, Option<ProducerId>) -> TransactionCall,
    ) -> Result<Producer, ErrorCode> {
        match self.call(call(self.id.clone(), None)).await {
            Ok(TransactionResponse::Producer(result)) => return result,
            Ok(TransactionResponse::NeedsProducerId) => {}
            result => return Err(error_code_of(result)),
        }
        let fresh_id = self.broker.producer_ids.generate().await?;
        match self.call(call(self.id.clone(), Some(fresh_id))).await {
            Ok(TransactionResponse::Producer(result)) => result,
            result => Err(error_code_of(result)),
        }
    }

    pub(crate) async fn add_partitions(
        &self,
        producer: Producer,
        partitions: BTreeSet<TopicPartition>,
        version: TransactionVersion,
    ) -> ErrorCode {
        let call = TransactionCall::AddPartitions {
            transactional_id: self.id.clone(),
            producer,
            partitions,
            version,
            // A request from another broker must not wait, because that broker sends the requests of all its producers over
            // one connection, and waiting would block them all.
            may_wait: !version.bumps_epochs(),
        };
        match self.call(call).await {
            Ok(TransactionResponse::Added(error)) => error,
            result => error_code_of(result),
        }
    }

    /// Returns an error for each partition that is not part of the transaction.
    pub(crate) async fn verify(
        &self,
        producer: Producer,
        partitions: BTreeSet<TopicPartition>,
    ) -> BTreeMap<TopicPartition, ErrorCode> {
        let call = TransactionCall::VerifyPartitions {
            transactional_id: self.id.clone(),
            producer,
            partitions: partitions.clone(),
        };
        match self.call(call).await {
            Ok(TransactionResponse::Verified(verified)) => verified.into_iter().collect(),
            result => fail_all(&partitions, error_code_of(result)),
        }
    }

    pub(crate) async fn describe(&self) -> describe_transactions_response::TransactionState {
        match self.call(TransactionCall::Describe(self.id.to_string())).await {
            Ok(TransactionResponse::Described(described)) => described,
            result => describe_transactions_response::TransactionState {
                transactional_id: self.id.to_string(),
                error_code: error_code_of(result).0,
                ..Default::default()
            },
        }
    }

    async fn call(&self, call: TransactionCall) -> Result<TransactionResponse, ErrorCode> {
        let result = self.broker.resources.transactions.call(self.partition, call).await;
        result.map_err(|error| map_coordinator_error(&error))
    }
}

impl Resources {
    /// Returns the transactions that this broker coordinates and that match the filter.
    pub(crate) async fn list_transactions(
        &self,
        filter: TransactionFilter,
    ) -> Result<Vec<list_transactions_response::TransactionState>, ErrorCode> {
        let filter = Arc::new(filter);
        let pending: Vec<_> = (0..self.actual_partitions_count(TRANSACTION_STATE_TOPIC))
            .map(|partition| {
                let call = TransactionCall::List(filter.clone());
                self.transactions.submit(PartitionId(partition), call)
            })
            .collect();
        let mut listed = Vec::new();
        for pending in pending {
            match pending.response().await {
                Ok(TransactionResponse::Listed(transactions)) => listed.extend(transactions),
                // Another broker coordinates this partition.
                Err(ShardError::NotCoordinator) => {}
                Err(ShardError::MayBeReplaced) => return Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS),
                Ok(_) => return Err(ErrorCode::UNKNOWN_SERVER_ERROR),
                Err(error) => return Err(map_coordinator_error(&error)),
            }
        }
        Ok(listed)
    }

    /// Asks the producer's transaction coordinator whether the claimed partitions belong to the transaction. Returns an
    /// error for each partition that does not.
    pub(crate) async fn verify_transaction(&self, claim: &TransactionClaim) -> BTreeMap<TopicPartition, ErrorCode> {
        let result = self.transaction_verifier.verify(claim).await;
        result.unwrap_or_else(|error| claim.fail_all(map_coordinator_error(&error)))
    }

    /// Returns the number of partitions that transactional IDs are mapped to.
    fn transaction_partitions_count(&self) -> i32 {
        self.partitions_count(TRANSACTION_STATE_TOPIC, self.transaction_partitions_configured)
    }
}

fn fail_all(partitions: &BTreeSet<TopicPartition>, error: ErrorCode) -> BTreeMap<TopicPartition, ErrorCode> {
    partitions.iter().map(|partition| (partition.clone(), error)).collect()
}

/// Returns the error code for a failed call or an unexpected response type.
fn error_code_of(result: Result<TransactionResponse, ErrorCode>) -> ErrorCode {
    result.err().unwrap_or(ErrorCode::UNKNOWN_SERVER_ERROR)
}
