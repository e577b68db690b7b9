//! InitProducerId, versions 0 to 6: assigns a producer ID, so that duplicate batches can be detected (KIP-98).
//!
//! If the request has no transactional ID, any broker assigns a new producer ID. Otherwise, the transaction coordinator
//! assigns the producer ID and fences the previous producer. From version 3, the producer may send its current ID and
//! epoch. Version 4 adds the error PRODUCER_FENCED. Two-phase commit, which version 6 adds, is not supported.

use klamm_config::keys;
use klamm_protocol::messages::{InitProducerIdRequest, InitProducerIdResponse};
use klamm_transactions::{Producer, TransactionCall};
use klamm_types::{ErrorCode, ProducerEpoch, ProducerId};

use crate::authorization::{Operation, Resource};
use crate::error_code::downgrade_producer_fenced;
use crate::session::{Session, TransactionalId};

pub(crate) fn handle(
    session: &Session<'_>,
    request: InitProducerIdRequest,
) -> impl Future<Output = InitProducerIdResponse> + use<> {
    let checked = check(session, &request);
    let producer_ids = session.broker.producer_ids.clone();
    let version = session.call.version;
    async move {
        let claimed = Producer::new(request.producer_id, request.producer_epoch);
        let producer = match checked {
            Ok(Some(id)) => {
                id.call_for_producer(|transactional_id, fresh_id| TransactionCall::InitProducerId {
                    transactional_id,
                    timeout_ms: request.transaction_timeout_ms,
                    claimed: (claimed != Producer::NONE).then_some(claimed),
                    fresh_id,
                })
                .await
            }
            Ok(None) => producer_ids.generate().await.map(|id| Producer {
                id,
                epoch: ProducerEpoch(0),
            }),
            Err(error) => Err(error),
        };
        let error = producer.err().unwrap_or(ErrorCode::NONE);
        let producer = producer.unwrap_or(Producer::NONE);
        InitProducerIdResponse {
            error_code: downgrade_producer_fenced(error, version >= FIRST_VERSION_WITH_FENCED).0,
            producer_id: producer.id.0,
            producer_epoch: producer.epoch.0,
            ..Default::default()
        }
    }
}

/// Validates and authorizes the request, and returns its transactional ID, if any.
fn check(session: &Session<'_>, request: &InitProducerIdRequest) -> Result<Option<TransactionalId>, ErrorCode> {
    let Some(id) = request.transactional_id.as_deref() else {
        // Write permission on at least one topic allows idempotent writes.
        if !session.allows(Operation::IdempotentWrite, Resource::Cluster) {
            let allowed = session.check(Operation::Write, Resource::AnyTopic);
            allowed.map_err(|_| ErrorCode::CLUSTER_AUTHORIZATION_FAILED)?;
        }
        if has_only_id_or_epoch(request) {
            return Err(ErrorCode::INVALID_REQUEST);
        }
        if let Some(limit) = &session.broker.producer_limit {
            let expiration = session.broker.configs.node().duration(keys::PRODUCER_ID_EXPIRATION_MS);
            let count = session.broker.resources.producer_count();
            limit.admit(session.call.client, count, expiration)?;
        }
        return Ok(None);
    };
    let authorized = session.transactional_id(id, Operation::Write)?;
    if has_only_id_or_epoch(request) || id.is_empty() {
        return Err(ErrorCode::INVALID_REQUEST);
    }
    if request.keep_prepared_txn {
        return Err(ErrorCode::UNSUPPORTED_VERSION);
    }
    if request.enable2_pc {
        return Err(ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED);
    }
    let max = session.broker.configs.node().get(keys::TRANSACTION_MAX_TIMEOUT_MS);
    if (1..=max).contains(&request.transaction_timeout_ms) {
        Ok(Some(authorized))
    } else {
        Err(ErrorCode::INVALID_TRANSACTION_TIMEOUT)
    }
}

/// Returns whether only one of producer ID and epoch is set, which is invalid.
fn has_only_id_or_epoch(request: &InitProducerIdRequest) -> bool {
    let has_id = request.producer_id != ProducerId::NONE.0;
    let has_epoch = request.producer_epoch != ProducerEpoch::NONE.0;
    has_id != has_epoch
}

const FIRST_VERSION_WITH_FENCED: i16 = 4;
