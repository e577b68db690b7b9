//! The simulated network: messages are delayed, lost or duplicated, and connections to a stopped node are refused.

use klamm_types::{NodeId, Offset};

use super::disk::{Batch, Record};
use super::node::CLUSTER;
use super::world::World;
use crate::message::{
    Failure, FetchContent, FetchedBatch, FetchedChunk, FetchedContent, Reply, Request, Response, SnapshotChunk,
    VoterChangeResult,
};
use crate::{CorrelationId, Event, Peer, RequestId, VersionRange};

pub(crate) struct Delivery {
    pub(crate) to: NodeId,
    /// The node incarnation to deliver to, or `None` for whichever is running at delivery time.
    pub(crate) incarnation: Option<u64>,
    pub(crate) event: Event,
    /// The message's payload: batches as they are stored on disk.
    pub(crate) payload: Vec<Batch>,
}

/// A request that awaits a response.
pub(crate) struct PendingRequest {
    return_address: ReturnAddress,
    pub(crate) request: Request,
}

/// The sender of a request, and the peer and correlation ID under which it expects the response.
#[derive(Clone, Copy)]
struct ReturnAddress {
    sender: NodeId,
    incarnation: u64,
    peer: Peer,
    correlation_id: CorrelationId,
}

impl World {
    pub(crate) fn send(
        &mut self,
        index: usize,
        peer: Peer,
        port: u16,
        correlation_id: CorrelationId,
        request: Request,
    ) {
        let sender = self.nodes[index].id;
        let incarnation = self.nodes[index].incarnation;
        let return_address = ReturnAddress {
            sender,
            incarnation,
            peer,
            correlation_id,
        };
        let to = NodeId(i32::from(port));
        let is_down = self
            .nodes
            .get(usize::from(port) - 1)
            .is_none_or(|node| node.raft.is_none());
        if is_down && !self.is_blocked(sender, to) {
            // The destination node is down, so the connection is refused.
            self.respond(to, return_address, Err(Failure::Disconnected), &[]);
            return;
        }
        if request == Request::ApiVersions {
            let response = Response::ApiVersions {
                error: klamm_types::ErrorCode::NONE,
                kraft_versions: Some(VersionRange { min: 0, max: 1 }),
            };
            self.respond(to, return_address, Ok(response), &[]);
            return;
        }
        if self.is_blocked(sender, to) {
            return;
        }
        for delay in self.delays() {
            let id = RequestId(self.next_request);
            self.next_request += 1;
            let pending = PendingRequest {
                return_address,
                request: request.clone(),
            };
            self.requests.insert(id, pending);
            self.queue_request(self.now + delay, to, id, request.clone());
        }
    }

    fn queue_request(&mut self, deliver_at: u64, to: NodeId, id: RequestId, request: Request) {
        let event = Event::Request {
            id,
            cluster_id: Some(CLUSTER.to_owned()),
            request,
        };
        let incarnation = None;
        self.queue_event(deliver_at, to, incarnation, event);
    }

    /// Sends a request from outside the quorum, as an admin tool would.
    pub(crate) fn send_admin_request(&mut self, index: usize, request: Request) {
        let id = RequestId(self.next_request);
        self.next_request += 1;
        let to = self.nodes[index].id;
        self.queue_request(self.now, to, id, request);
    }

    pub(crate) fn reply(&mut self, index: usize, to: RequestId, reply: Reply) {
        let Some(pending) = self.requests.remove(&to) else {
            return;
        };
        let from = self.nodes[index].id;
        let payload = match &reply {
            Reply::Fetch {
                content: FetchContent::Records { from, max_bytes },
                ..
            } => self.nodes[index].disk.read(*from, *max_bytes as usize).to_vec(),
            _ => Vec::new(),
        };
        let response = to_response(reply, &payload);
        self.respond(from, pending.return_address, response, &payload);
    }

    fn respond(&mut self, from: NodeId, to: ReturnAddress, result: Result<Response, Failure>, payload: &[Batch]) {
        if self.is_blocked(from, to.sender) {
            return;
        }
        for delay in self.delays() {
            let delivery = Delivery {
                to: to.sender,
                incarnation: Some(to.incarnation),
                event: Event::Response {
                    from: to.peer,
                    correlation_id: to.correlation_id,
                    result: result.clone(),
                },
                payload: payload.to_vec(),
            };
            self.queue_at(self.now + delay, delivery);
        }
    }

    /// Returns the delay of each copy of a message. The list is empty if the message is lost.
    fn delays(&mut self) -> Vec<u64> {
        if !self.has_faults {
            return vec![1 + self.random.below(3)];
        }
        if self.random.below(1000) < self.plan.lost {
            return Vec::new();
        }
        let copies = if self.random.below(1000) < self.plan.duplicated {
            2
        } else {
            1
        };
        let mut delay = || {
            if self.random.below(1000) < self.plan.slow {
                self.random.below(1500)
            } else {
                1 + self.random.below(10)
            }
        };
        (0..copies).map(|_| delay()).collect()
    }

    pub(crate) fn is_blocked(&self, from: NodeId, to: NodeId) -> bool {
        self.blocked.contains(&(from, to))
    }

    pub(crate) fn send_event(&mut self, index: usize, event: Event) {
        let to = self.nodes[index].id;
        let incarnation = self.nodes[index].incarnation;
        let deliver_at = self.now + self.random.below(5);
        let incarnation = Some(incarnation);
        self.queue_event(deliver_at, to, incarnation, event);
    }

    /// Queues an event without a payload.
    pub(crate) fn queue_event(&mut self, deliver_at: u64, to: NodeId, incarnation: Option<u64>, event: Event) {
        let delivery = Delivery {
            to,
            incarnation,
            event,
            payload: Vec::new(),
        };
        self.queue_at(deliver_at, delivery);
    }

    pub(crate) fn queue_at(&mut self, deliver_at: u64, delivery: Delivery) {
        self.queue.insert((deliver_at, self.next_delivery), delivery);
        self.next_delivery += 1;
    }
}

fn to_response(reply: Reply, payload: &[Batch]) -> Result<Response, Failure> {
    let change = |change: VoterChangeResult| change.error;
    Ok(match reply {
        Reply::Rejected(error) => return Err(Failure::Rejected(error)),
        Reply::Vote { common, is_granted } => Response::Vote { common, is_granted },
        Reply::BeginQuorumEpoch(common) => Response::BeginQuorumEpoch(common),
        Reply::EndQuorumEpoch(common) => Response::EndQuorumEpoch(common),
        Reply::Fetch {
            common,
            high_watermark,
            content,
            ..
        } => Response::Fetch {
            common,
            high_watermark,
            content: fetched(content, payload),
        },
        Reply::FetchSnapshot { common, chunk } => Response::FetchSnapshot {
            common,
            chunk: chunk.map(fetched_chunk),
        },
        Reply::AddVoter(result) => Response::AddVoter(change(result)),
        Reply::RemoveVoter(result) => Response::RemoveVoter(change(result)),
        Reply::UpdateVoter(common) => Response::UpdateVoter(common),
    })
}

fn fetched(content: FetchContent, payload: &[Batch]) -> FetchedContent {
    let batch = |batch: &Batch| FetchedBatch {
        base_offset: batch.base,
        next_offset: batch.next(),
        epoch: batch.epoch,
        control: (batch.base.0..)
            .map(Offset)
            .zip(&batch.records)
            .filter_map(|(offset, record)| match record {
                Record::Control(record) => Some((offset, record.clone())),
                Record::Value(_) => None,
            })
            .collect(),
    };
    match content {
        FetchContent::Empty | FetchContent::Records { .. } => {
            FetchedContent::Batches(payload.iter().map(batch).collect())
        }
        FetchContent::Diverging(end) => FetchedContent::Diverging(end),
        FetchContent::Snapshot(id) => FetchedContent::Snapshot(id),
    }
}

fn fetched_chunk(chunk: SnapshotChunk) -> FetchedChunk {
    FetchedChunk {
        id: chunk.id,
        size_bytes: chunk.size_bytes as i64,
        position: chunk.position as i64,
        len: (chunk.size_bytes - chunk.position).min(chunk.max_bytes as u64),
    }
}
