//! Stage 2 of Produce: waits for partitions that this broker does not know yet.
//!
//! A client can learn of a new partition from a broker with slightly newer metadata. If this broker rejected the client's
//! first batch, it could still accept the later in-flight batches. An idempotent producer could then never resend the first
//! batch, and an acks=0 producer would lose that batch.

use std::sync::Arc;

use klamm_types::ErrorCode;

use super::parsing::{NAMES_MAX, check_records, find_partition};
use super::state::PendingProduce;
use crate::session::{RequestedPartition, Session};

/// Returns whether this broker may be about to lead a partition that it has rejected. That is possible if the partition is
/// still unknown or was only just assigned to this broker.
pub(super) fn has_pending_partitions(request: &PendingProduce) -> bool {
    let mut errors = request.appends.iter().map(|append| ErrorCode(append.reply.error_code));
    // Do not wait if very many partitions were rejected. No real client produces to so many new partitions, and looking
    // them up again would stall other connections.
    if errors
        .clone()
        .filter(|error| is_retriable_with_metadata(*error))
        .count()
        > NAMES_MAX
    {
        return false;
    }
    errors.clone().any(is_unknown)
        || errors.any(is_retriable_with_metadata)
            && !request
                .broker
                .resources
                .led_partitions(&rejected_partitions(request))
                .is_empty()
}

/// Waits until the metadata has all rejected partitions, or for a timeout, and then looks them up again.
pub(super) async fn wait_for_partitions(request: &mut PendingProduce) {
    let rejected = rejected_partitions(request);
    request.broker.resources.wait_for_partitions(&rejected).await;
    request.arrived = request.broker.io.clock.monotonic();
    find_rejected(request);
}

fn rejected_partitions(request: &PendingProduce) -> Vec<RequestedPartition> {
    let names = request.topics.iter().flat_map(|topic| {
        let name = Arc::<str>::from(&*topic.name);
        std::iter::repeat_n((name, topic.id), topic.partitions_count)
    });
    let rejected = names
        .zip(&request.appends)
        .filter(|(_, append)| is_retriable_with_metadata(ErrorCode(append.reply.error_code)));
    rejected
        .map(|((name, id), append)| (name, id, append.reply.index))
        .collect()
}

/// Looks up the rejected partitions again.
fn find_rejected(request: &mut PendingProduce) {
    let mut appends = std::mem::take(&mut request.appends);
    let session = Session::new(&request.broker, request.call());
    let mut remaining = appends.iter_mut();
    for topic in &request.topics {
        for append in remaining.by_ref().take(topic.partitions_count) {
            if is_retriable_with_metadata(ErrorCode(append.reply.error_code)) {
                let lookup = find_partition(&session, topic, append.reply.index);
                let bytes = append.records(&request.body);
                append.set_partition(
                    lookup.and_then(|replica| check_records(&request.client, replica, request.to.version, bytes)),
                );
            }
        }
    }
    request.appends = appends;
}

fn is_unknown(error: ErrorCode) -> bool {
    matches!(
        error,
        ErrorCode::UNKNOWN_TOPIC_OR_PARTITION | ErrorCode::UNKNOWN_TOPIC_ID
    )
}

/// Returns whether newer metadata may resolve this error.
fn is_retriable_with_metadata(error: ErrorCode) -> bool {
    is_unknown(error) || error == ErrorCode::NOT_LEADER_OR_FOLLOWER
}
