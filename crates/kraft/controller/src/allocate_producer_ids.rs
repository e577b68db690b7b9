//! AllocateProducerIds, version 0: allocates the next block of 1,000 producer IDs to a broker (KIP-730).

use klamm_machine::Outcome;
use klamm_protocol::MetadataRecord;
use klamm_protocol::messages::{AllocateProducerIdsRequest, AllocateProducerIdsResponse, ProducerIdsRecord};
use klamm_types::{BrokerEpoch, ErrorCode, NodeId};

use crate::controller::Decision;
use crate::{Controller, ControllerResponse};

impl Controller {
    pub(crate) fn allocate_producer_ids(&self, request: AllocateProducerIdsRequest) -> Decision {
        let reject = |code: ErrorCode| {
            Outcome::reply(ControllerResponse::AllocateProducerIds(AllocateProducerIdsResponse {
                error_code: code.0,
                ..Default::default()
            }))
        };
        let broker = self.check_broker_epoch(NodeId(request.broker_id), BrokerEpoch(request.broker_epoch));
        if let Err(error) = broker {
            return reject(error.code);
        }
        let first = self.image().next_producer_id.map_or(0, |id| id.0);
        // Producer IDs are never reused, so allocation fails once they are exhausted.
        let Some(next) = first.checked_add(i64::from(BLOCK_SIZE)) else {
            return reject(ErrorCode::UNKNOWN_SERVER_ERROR);
        };
        let record = ProducerIdsRecord {
            broker_id: request.broker_id,
            broker_epoch: request.broker_epoch,
            next_producer_id: next,
            ..Default::default()
        };
        let response = AllocateProducerIdsResponse {
            producer_id_start: first,
            producer_id_len: BLOCK_SIZE,
            ..Default::default()
        };
        Outcome::new(
            vec![MetadataRecord::ProducerIds(record)],
            ControllerResponse::AllocateProducerIds(response),
        )
    }
}

const BLOCK_SIZE: i32 = 1_000;
