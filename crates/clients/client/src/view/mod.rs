//! A view of the cluster that is proven current and complete, for verdicts and deletions.
//!
//! A broker that no longer applies metadata still responds to requests and still forwards them to the controller, and a
//! listing silently omits the topics that ACLs hide. Neither shows in a response, so both need a proof. The proofs use only
//! Kafka's APIs. They hold for one point in time, and only for reads from the proven broker.

mod completeness;
mod current_broker;
mod hedging;
mod unknown;

use std::collections::BTreeSet;

use klamm_io::{Monotonic, time};
use klamm_protocol::messages::metadata_response::MetadataResponseTopic;

use self::hedging::Attempt;
use crate::{Admin, Client, ClientConfig, ClientError, ClusterNode, Endpoint};

pub use current_broker::{CurrentBroker, LeaderCheck};
pub use unknown::UnknownView;

/// A client that is pinned to a broker with current metadata. [`Client::current_view`] creates it.
#[derive(Clone, Debug)]
pub struct ClusterView {
    client: Client,
    broker: CurrentBroker,
}

impl ClusterView {
    pub(crate) async fn find(client: &Client) -> Result<Self, UnknownView> {
        let clock = &client.io().clock;
        let mut backoff = client.backoff();
        let retry_until = clock.monotonic().plus(client.config().call_timeout);
        loop {
            // The caller's client may be pinned, or connected to a broker that has stopped responding.
            let discovery = Client::new(client.io().clone(), client.config().clone());
            let nodes = discovery.nodes().await?;
            match search(client, nodes).await {
                Err(unknown) if unknown.is_transient() && clock.monotonic() < retry_until => backoff.wait().await,
                result => return result,
            }
        }
    }

    /// Returns a client that sends the requests for any broker and for the controller to the proven broker. It never
    /// fails over, because another broker may be stale.
    pub fn client(&self) -> &Client {
        &self.client
    }

    pub fn admin(&self) -> Admin {
        Admin::new(self.client.clone())
    }

    pub fn broker(&self) -> &CurrentBroker {
        &self.broker
    }

    /// Returns all topics sorted by name, or an error if ACLs may hide one.
    pub async fn all_topics(&self) -> Result<Vec<MetadataResponseTopic>, UnknownView> {
        let mut topics = self.client.metadata(None).await?.topics;
        let listed: BTreeSet<String> = topics.iter().filter_map(|topic| topic.name.clone()).collect();
        let omitted = completeness::describe_omitted(&self.client, &self.broker, |name: &str| listed.contains(name));
        topics.extend(omitted.await?);
        topics.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(topics)
    }

    /// See [`CurrentBroker::prove_complete`].
    pub async fn prove_complete(&self, is_listed: impl Fn(&str) -> bool) -> Result<(), UnknownView> {
        self.broker.prove_complete(&self.client, is_listed).await
    }
}

/// Tries the discovered `nodes`, with the bootstrap servers first. A stale broker may have listed them, so the search
/// continues with the brokers that the remaining bootstrap servers list.
async fn search(client: &Client, mut nodes: Vec<ClusterNode>) -> Result<ClusterView, UnknownView> {
    let config = client.config();
    let deadline = client.io().clock.monotonic().plus(config.connection.request_timeout);
    nodes.sort_by_key(|node| {
        let position = config.bootstrap.iter().position(|server| *server == node.endpoint);
        position.unwrap_or(usize::MAX)
    });
    let mut attempts = attempts_on(client, nodes.clone(), deadline);
    for server in &config.bootstrap {
        if nodes.iter().all(|node| node.endpoint != *server) {
            attempts.push(Box::pin(search_through(
                client,
                server.clone(),
                nodes.clone(),
                deadline,
            )));
        }
    }
    hedging::first_success(attempts).await
}

/// Tries the brokers that `server` lists, except for those that are `known` already.
async fn search_through(
    client: &Client,
    server: Endpoint,
    known: Vec<ClusterNode>,
    deadline: Monotonic,
) -> Result<ClusterView, UnknownView> {
    let config = ClientConfig {
        bootstrap: vec![server],
        call_timeout: std::time::Duration::ZERO,
        ..client.config().clone()
    };
    let discovery = Client::new(client.io().clone(), config);
    let remaining = deadline.since(client.io().clock.monotonic());
    let Ok(Ok(mut nodes)) = time::timeout(remaining, discovery.nodes()).await else {
        return Err(UnknownView::NoBroker);
    };
    nodes.retain(|node| !known.contains(node));
    hedging::first_success(attempts_on(client, nodes, deadline)).await
}

fn attempts_on(client: &Client, nodes: Vec<ClusterNode>, deadline: Monotonic) -> Vec<Attempt<'static, ClusterView>> {
    let mut attempts: Vec<Attempt<'static, ClusterView>> = Vec::new();
    for node in nodes {
        let pinned = Client::with_pinned_broker(client.io().clone(), client.config().clone(), Some(node.clone()));
        attempts.push(Box::pin(prove_pinned(pinned, node, deadline)));
    }
    attempts
}

async fn prove_pinned(client: Client, node: ClusterNode, deadline: Monotonic) -> Result<ClusterView, UnknownView> {
    let broker = CurrentBroker::prove(client.io(), &client, node.id, LeaderCheck::Majority, deadline).await?;
    // The address came from unproven metadata, and may belong to another broker by now.
    let has_address = broker.cluster.brokers.iter().any(|listed| {
        listed.broker_id == node.id && listed.host == node.endpoint.host && listed.port == i32::from(node.endpoint.port)
    });
    if !has_address {
        return Err(ClientError::UnknownNode(node.id).into());
    }
    Ok(ClusterView { client, broker })
}
