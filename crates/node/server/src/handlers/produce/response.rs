//! Stage 7 of Produce: builds the response.

use klamm_protocol::messages::produce_response::{
    NodeEndpoint, PartitionProduceResponse, ProduceResponse, TopicProduceResponse,
};
use klamm_types::{ErrorCode, PartitionId, TopicName, Uuid};

use super::rejection_log::log_rejection;
use super::state::{PendingProduce, RequestedTopic};
use crate::authorization::Operation;
use crate::fetch_session::TopicRef;
use crate::handlers::current_leader::{CurrentLeader, report_leader};
use crate::request::{RequestError, ResponseBuffer};
use crate::session::Session;
use crate::usage::Counts;

pub(super) fn write_response(request: &mut PendingProduce, out: &mut ResponseBuffer) -> Result<(), RequestError> {
    let mut failures = 0;
    let throttle_time_ms = request.throttle_ms();
    count_failures(request);
    out.delay = request.delay.take();
    let mut appends = std::mem::take(&mut request.appends).into_iter();
    let mut response = ProduceResponse {
        throttle_time_ms,
        responses: Vec::with_capacity(request.topics.len()),
        ..Default::default()
    };
    for topic in std::mem::take(&mut request.topics) {
        let replies = appends.by_ref().take(topic.partitions_count).map(|append| {
            if append.reply.error_code != 0 {
                failures += 1;
                log_rejection(&request.broker, &request.client, &topic, &append, failures);
            }
            append.reply
        });
        let mut partition_responses: Vec<_> = replies.collect();
        for failed in partition_responses.iter_mut().filter(|reply| reply.error_code != 0) {
            let error = ErrorCode(failed.error_code);
            if error == ErrorCode::NOT_LEADER_OR_FOLLOWER && request.to.version >= FIRST_VERSION_WITH_LEADERS {
                add_current_leader(request, &topic, failed, &mut response.node_endpoints);
            }
        }
        response.responses.push(TopicProduceResponse {
            name: topic.name,
            topic_id: topic.id,
            partition_responses,
            ..Default::default()
        });
    }
    // Muting also slows down clients that ignore the throttle time or receive no response.
    out.mute(response.throttle_time_ms);
    match request.acks {
        // Closing the connection is the only way to signal an error with acks=0.
        0 if failures > 0 => {
            out.count_errors(&response, request.to.version);
            Err(RequestError::ByHandler("a produce request with acks=0 failed"))
        }
        0 => Ok(()),
        _ => Ok(out.reply(request.to, &response)?),
    }
}

/// Adds the errors to the usage of the request's topics.
fn count_failures(request: &PendingProduce) {
    let error = Counts {
        errors: 1,
        ..Counts::default()
    };
    let failed = request.appends.iter().filter(|append| append.reply.error_code != 0);
    for partition in failed.filter_map(|append| append.partition.as_deref()) {
        request.client.count_for_topic(partition, &error);
    }
}

fn add_current_leader(
    request: &PendingProduce,
    topic: &RequestedTopic,
    reply: &mut PartitionProduceResponse,
    endpoints: &mut Vec<NodeEndpoint>,
) {
    let topic = match topic.id {
        Uuid::ZERO => TopicRef::Name(TopicName::new(&topic.name)),
        id => TopicRef::Id(id),
    };
    let session = Session::new(&request.broker, request.call());
    let index = PartitionId(reply.index);
    let Some(leader) = CurrentLeader::find(&session, &topic, index, Operation::Write) else {
        return;
    };
    report_leader!(leader, reply, endpoints, NodeEndpoint);
}

const FIRST_VERSION_WITH_LEADERS: i16 = 10;
