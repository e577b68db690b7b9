//! Sends requests, and ensures that no message is sent before its epoch is durable.

use crate::connections::Readiness;
use crate::message::{Request, VoteRequest};
use crate::raft::NEVER;
use crate::{Effect, Effects, Endpoint, Peer, Raft, ReplicaKey};

/// The result of an attempt to send a request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SendResult {
    pub(crate) is_sent: bool,
    /// The time to retry, unless a response arrives first.
    pub(crate) until: u64,
}

impl Raft {
    /// Emits an effect after persisting the election state. Every outgoing message and log write must be emitted through
    /// this function.
    pub(crate) fn emit(&mut self, effect: Effect, effects: &mut Effects) {
        self.state.persist(&self.membership, effects);
        effects.push(effect);
    }

    /// Sends a request, unless one to the same peer is still in flight or the peer is in retry backoff.
    pub(crate) fn send(
        &mut self,
        now: u64,
        to: Peer,
        endpoint: Endpoint,
        request: Request,
        effects: &mut Effects,
    ) -> SendResult {
        let (Readiness::Busy { until } | Readiness::BackingOff { until }) = self.connections.readiness(to, now) else {
            // Sync the log before a Fetch, because the leader treats the fetch offset as durable. A node that just lost
            // leadership may still have unsynced records.
            let must_be_synced = matches!(request, Request::Fetch(_)) && self.config.can_become_voter;
            if must_be_synced && self.log.record_flush(self.log.end().offset) {
                effects.push(Effect::Sync);
            }
            let correlation_id = self.connections.record_request(to, now);
            let effect = Effect::Send {
                to,
                endpoint,
                correlation_id,
                request,
            };
            self.emit(effect, effects);
            return SendResult {
                is_sent: true,
                until: now.saturating_add(self.config.timeouts.request_timeout_ms),
            };
        };
        SendResult { is_sent: false, until }
    }

    pub(crate) fn send_votes(
        &mut self,
        now: u64,
        voters: Vec<ReplicaKey>,
        is_pre_vote: bool,
        effects: &mut Effects,
    ) -> u64 {
        let mut until = NEVER;
        for voter in voters {
            let Some(endpoint) = self.membership.voter_endpoint(voter.id) else {
                continue;
            };
            let request = Request::Vote(VoteRequest {
                epoch: self.state.epoch(),
                candidate: self.config.local.key,
                voter: Some(voter),
                end: self.log.end(),
                is_pre_vote,
            });
            until = until.min(self.send(now, Peer::Node(voter.id), endpoint, request, effects).until);
        }
        until
    }

    /// Discovers the leader by sending a Fetch to a bootstrap server, starting with a random one. The error response
    /// identifies the leader.
    pub(crate) fn fetch_from_any_bootstrap(&mut self, now: u64, effects: &mut Effects) -> u64 {
        if let Some(until) = self.connections.in_flight_until(now) {
            return until;
        }
        let servers = self.membership.discovery_peers();
        let first = self.timer.random().below(servers.len() as u64) as usize;
        let mut until = NEVER;
        for (peer, endpoint) in servers.iter().cycle().skip(first).take(servers.len()) {
            match self.connections.readiness(*peer, now) {
                Readiness::Ready => {
                    let request = self.fetch_request();
                    return self.send(now, *peer, endpoint.clone(), request, effects).until;
                }
                Readiness::Busy { until: ready_at } | Readiness::BackingOff { until: ready_at } => {
                    until = until.min(ready_at)
                }
            }
        }
        until
    }

    pub(crate) fn emit_all(&mut self, replies: impl IntoIterator<Item = Effect>, effects: &mut Effects) {
        for reply in replies {
            self.emit(reply, effects);
        }
    }
}
