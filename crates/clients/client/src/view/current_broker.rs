//! Proves that a broker's metadata is current, with a read barrier like Raft's ReadIndex.
//!
//! DescribeQuorum returns the end of the leader's log, and the broker must apply the log up to there. The broker's own entry
//! in DescribeQuorum shows only what it has fetched. The offset that it has applied is the finalized features epoch of
//! ApiVersions, in Kafka (`KRaftMetadataCache.features`) as in Klamm.

use std::time::Duration;

use klamm_io::{Io, Monotonic, time};
use klamm_protocol::Request;
use klamm_protocol::messages::{DescribeClusterRequest, DescribeClusterResponse};
use klamm_types::ErrorCode;

use super::hedging::{self, Attempt};
use super::{UnknownView, completeness};
use crate::{BrokerSender, ClientError, QuorumDescription, software_version_request};

/// An unfenced broker that has applied all metadata that was committed before the proof started.
#[derive(Clone, Debug)]
pub struct CurrentBroker {
    pub id: i32,
    /// The offset up to which the broker has at least applied the metadata log, inclusive.
    pub metadata_offset: i64,
    /// The registered brokers.
    pub cluster: DescribeClusterResponse,
    /// Whether `cluster` includes the fenced brokers, which needs Kafka 4.0.
    pub lists_fenced: bool,
}

/// The protection against a quorum leader that was replaced and has not noticed yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaderCheck {
    /// Waits until a majority of the voters has fetched from the leader again, which takes up to 500 ms.
    Majority,
    /// Relies on an isolated leader to resign, so the view can be a few seconds old during a network partition.
    Lease,
}

impl CurrentBroker {
    /// Returns the first of `candidates` whose proof succeeds within `timeout`. Each is tried once, in the given order.
    /// While the quorum has no leader, the requests block the connections of `brokers`.
    pub async fn find<B: BrokerSender>(
        io: &Io,
        brokers: &B,
        candidates: &[i32],
        check: LeaderCheck,
        timeout: Duration,
    ) -> Result<Self, UnknownView> {
        let deadline = io.clock.monotonic().plus(timeout);
        let mut attempts: Vec<Attempt<'_, Self>> = Vec::new();
        for &broker in candidates {
            attempts.push(Box::pin(Self::prove(io, brokers, broker, check, deadline)));
        }
        hedging::first_success(attempts).await
    }

    /// Proves that ACLs hide no topic from this client. `is_listed` returns whether the caller's listing from this broker
    /// contains a topic. A topic that was created after the listing is not an error.
    pub async fn prove_complete<B: BrokerSender>(
        &self,
        brokers: &B,
        is_listed: impl Fn(&str) -> bool,
    ) -> Result<(), UnknownView> {
        Box::pin(completeness::describe_omitted(brokers, self, is_listed)).await?;
        Ok(())
    }

    pub(super) async fn prove<B: BrokerSender>(
        io: &Io,
        brokers: &B,
        broker: i32,
        check: LeaderCheck,
        deadline: Monotonic,
    ) -> Result<Self, UnknownView> {
        let proof = Proof {
            io,
            brokers,
            broker,
            deadline,
        };
        // The first request is not forwarded, so that an unreachable broker is not reported as an unreachable quorum.
        let applied = proof.read_applied_offset().await?;
        let metadata_offset = proof.read_barrier(check).await?;
        proof.wait_until_applied(applied, metadata_offset).await?;
        let (cluster, lists_fenced) = proof.describe_cluster().await?;
        let mut registered = cluster.brokers.iter();
        if !registered.any(|listed| listed.broker_id == broker && !listed.is_fenced) {
            return Err(UnknownView::Fenced { broker });
        }
        Ok(Self {
            id: broker,
            metadata_offset,
            cluster,
            lists_fenced,
        })
    }
}

/// The requests of one proof, which share a deadline.
struct Proof<'a, B> {
    io: &'a Io,
    brokers: &'a B,
    broker: i32,
    deadline: Monotonic,
}

impl<B: BrokerSender> Proof<'_, B> {
    /// Returns an offset that is at least the last committed offset.
    async fn read_barrier(&self, check: LeaderCheck) -> Result<i64, UnknownView> {
        let mut baseline = self.describe_quorum().await?;
        let mut current = baseline.clone();
        while check == LeaderCheck::Majority && !has_majority(&current, &baseline) {
            time::sleep(POLL_INTERVAL).await;
            if self.remaining() < POLL_INTERVAL {
                return Err(self.no_quorum("the leader has no contact with a majority of the voters"));
            }
            current = self.describe_quorum().await?;
            if current.partition.leader_epoch != baseline.partition.leader_epoch {
                baseline = current.clone();
            }
        }
        // The high watermark alone is not enough, because that of a new leader can trail the committed offset.
        match baseline.leader_state().map(|leader| leader.log_end_offset) {
            Some(end) if end > 0 => Ok(end.max(baseline.partition.high_watermark) - 1),
            _ => Err(self.no_quorum("the leader did not report its log end offset")),
        }
    }

    async fn wait_until_applied(&self, mut applied: i64, barrier: i64) -> Result<(), UnknownView> {
        while applied < barrier {
            match self.read_applied_offset().await {
                Ok(offset) if offset >= barrier => break,
                Ok(offset) => applied = offset,
                Err(ClientError::Timeout(_)) => {}
                Err(error) => return Err(error.into()),
            }
            if self.remaining() < POLL_INTERVAL {
                return Err(UnknownView::Stale {
                    broker: self.broker,
                    lag: barrier.saturating_sub(applied),
                });
            }
            time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn read_applied_offset(&self) -> Result<i64, ClientError> {
        let response = self.send(&software_version_request()).await?;
        ClientError::check(response.error_code, None)?;
        Ok(response.finalized_features_epoch)
    }

    async fn describe_quorum(&self) -> Result<QuorumDescription, UnknownView> {
        let response = self.send(&QuorumDescription::request()).await;
        match response.and_then(QuorumDescription::from_response) {
            Ok(Some(quorum)) => Ok(quorum),
            Ok(None) => Err(self.no_quorum("the response has no metadata partition")),
            Err(error) if error.code() == Some(ErrorCode::CLUSTER_AUTHORIZATION_FAILED) => {
                Err(UnknownView::Denied { operation: "Describe" })
            }
            Err(ClientError::Timeout(_) | ClientError::RequestTimeout { .. }) => {
                Err(self.no_quorum("no leader responded"))
            }
            Err(ClientError::Code { code, .. }) => Err(self.no_quorum(&format!("DescribeQuorum failed with {code}"))),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns the registered brokers, and whether they include the fenced ones.
    async fn describe_cluster(&self) -> Result<(DescribeClusterResponse, bool), ClientError> {
        let mut request = DescribeClusterRequest {
            include_fenced_brokers: true,
            ..Default::default()
        };
        let mut result = self.send(&request).await;
        if matches!(result, Err(ClientError::Encode { .. })) {
            request.include_fenced_brokers = false;
            result = self.send(&request).await;
        }
        let response = result?;
        ClientError::check(response.error_code, response.error_message.as_deref())?;
        Ok((response, request.include_fenced_brokers))
    }

    async fn send<R: Request + Sync>(&self, request: &R) -> Result<R::Response, ClientError> {
        let sending = Box::pin(self.brokers.send_request(self.broker, request, i16::MAX));
        match time::timeout(self.remaining(), sending).await {
            Ok(result) => result,
            Err(_) => Err(ClientError::Timeout(format!("broker {} did not respond", self.broker))),
        }
    }

    fn remaining(&self) -> Duration {
        self.deadline.since(self.io.clock.monotonic())
    }

    fn no_quorum(&self, reason: &str) -> UnknownView {
        UnknownView::NoQuorum {
            broker: self.broker,
            reason: reason.to_owned(),
        }
    }
}

/// Returns whether a majority of the voters still followed the leader after its `baseline` response.
fn has_majority(current: &QuorumDescription, baseline: &QuorumDescription) -> bool {
    let voters = &current.partition.current_voters;
    let following = voters.iter().filter(|voter| current.has_fetched_since(voter, baseline));
    following.count() > voters.len() / 2
}

const POLL_INTERVAL: Duration = Duration::from_millis(50);
