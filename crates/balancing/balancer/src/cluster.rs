//! Sends the balancer's requests, through a tool's client or through a node's connections to the brokers.
//!
//! Requests that any broker can handle all go to one entry broker until it fails. A broker becomes the entry broker
//! only after its metadata is proven current, so consecutive reads never go back in time.

use std::sync::atomic::{AtomicI32, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use klamm_client::{BrokerSender, Client, ClientError, CurrentBroker, LeaderCheck};
use klamm_io::{Backoff, Io, Monotonic, time};
use klamm_lifecycle::BrokerChannels;
use klamm_protocol::Request;
use klamm_quorum::MetadataCache;
use klamm_types::ErrorCode;

/// A handle for requests to a cluster. Clones share their connections.
#[derive(Clone, Debug)]
pub struct Cluster {
    pub(crate) io: Io,
    connections: Connections,
    /// The ID of the entry broker, or [`NO_BROKER`].
    entry: Arc<AtomicI32>,
}

#[derive(Clone, Debug)]
enum Connections {
    /// The client is pinned to the last entry broker, so that it never gets the addresses from a stale broker.
    Client(Arc<Mutex<Client>>),
    Node(BrokerChannels, MetadataCache),
}

impl Cluster {
    pub fn for_client(client: Client) -> Self {
        Self::new(client.io().clone(), Connections::Client(Arc::new(Mutex::new(client))))
    }

    pub fn for_node(io: &Io, channels: BrokerChannels, metadata: MetadataCache) -> Self {
        Self::new(io.clone(), Connections::Node(channels, metadata))
    }

    fn new(io: Io, connections: Connections) -> Self {
        let entry = Arc::new(AtomicI32::new(NO_BROKER));
        Self { io, connections, entry }
    }

    pub(crate) fn now(&self) -> Monotonic {
        self.io.clock.monotonic()
    }

    /// Returns the time in milliseconds since the Unix epoch.
    pub(crate) fn wall_ms(&self) -> i64 {
        self.io.clock.wall().0
    }

    /// Sends a request once to one broker.
    pub(crate) async fn send<R: Request + Sync>(&self, broker: i32, request: &R) -> Result<R::Response, ClientError> {
        self.send_request(broker, request, i16::MAX).await
    }

    /// Sends a request to the entry broker, and retries a few times with another broker. `error` extracts the response's
    /// top-level error code and message.
    pub(crate) async fn send_any<R: Request + Sync>(
        &self,
        request: &R,
        error: fn(&R::Response) -> (i16, Option<&str>),
    ) -> Result<R::Response, ClientError> {
        let mut backoff = Backoff::new(&self.io, BACKOFF_MIN, BACKOFF_MAX);
        let mut attempts = 0;
        loop {
            let broker = self.entry_broker().await?;
            let outcome = self.send(broker, request).await.and_then(|response| {
                let (code, message) = error(&response);
                ClientError::check(code, message).map(|()| response)
            });
            attempts += 1;
            match outcome {
                Err(error) if error.is_retriable() => {
                    self.entry.store(NO_BROKER, Ordering::Relaxed);
                    if attempts == ATTEMPTS_MAX {
                        return Err(error);
                    }
                }
                outcome => return outcome,
            }
            backoff.wait().await;
        }
    }

    async fn entry_broker(&self) -> Result<i32, ClientError> {
        let entry = self.entry.load(Ordering::Relaxed);
        if entry != NO_BROKER {
            return Ok(entry);
        }
        Ok(Box::pin(self.replace_entry_broker()).await?.id)
    }

    /// Proves that the entry broker has all metadata that was committed before this call, or replaces it with one that has.
    pub(crate) async fn prove_current(&self, check: LeaderCheck) -> Result<CurrentBroker, ClientError> {
        let entry = [self.entry.load(Ordering::Relaxed)];
        if entry != [NO_BROKER]
            && let Ok(current) = Box::pin(CurrentBroker::find(&self.io, self, &entry, check, PROOF_TIMEOUT)).await
        {
            return Ok(current);
        }
        Box::pin(self.replace_entry_broker()).await
    }

    async fn replace_entry_broker(&self) -> Result<CurrentBroker, ClientError> {
        self.entry.store(NO_BROKER, Ordering::Relaxed);
        let current = match &self.connections {
            Connections::Client(client) => {
                let view = load(client).current_view().await?;
                *client.lock().unwrap_or_else(PoisonError::into_inner) = view.client().clone();
                view.broker().clone()
            }
            Connections::Node(_, metadata) => {
                let candidates = self.list_active_brokers(metadata);
                CurrentBroker::find(&self.io, self, &candidates, LeaderCheck::Majority, PROOF_TIMEOUT).await?
            }
        };
        self.entry.store(current.id, Ordering::Relaxed);
        Ok(current)
    }

    /// Lists the active brokers, starting at a random one.
    fn list_active_brokers(&self, metadata: &MetadataCache) -> Vec<i32> {
        let published = metadata.load();
        let brokers = published.image.cluster.brokers.values();
        let mut active: Vec<i32> = brokers
            .filter(|broker| broker.is_active())
            .map(|broker| broker.id.0)
            .collect();
        let first = self.io.random.below(active.len().max(1) as u64) as usize;
        active.rotate_left(first);
        active
    }

    /// Reloads the brokers' addresses after a broker did not respond, because it may have restarted at another address.
    pub(crate) async fn refresh_addresses(&self) {
        if let Connections::Client(client) = &self.connections
            && !matches!(
                time::timeout(PROOF_TIMEOUT, Box::pin(load(client).nodes())).await,
                Ok(Ok(_))
            )
        {
            self.entry.store(NO_BROKER, Ordering::Relaxed);
        }
    }
}

impl BrokerSender for Cluster {
    async fn send_request<R: Request + Sync>(
        &self,
        broker: i32,
        request: &R,
        version_max: i16,
    ) -> Result<R::Response, ClientError> {
        match &self.connections {
            Connections::Client(client) => Box::pin(load(client).send_request(broker, request, version_max)).await,
            Connections::Node(channels, _) => Box::pin(channels.send_request(broker, request, version_max)).await,
        }
    }
}

fn load(client: &Mutex<Client>) -> Client {
    client.lock().unwrap_or_else(PoisonError::into_inner).clone()
}

/// The error extractor for a response without a top-level error.
pub(crate) fn no_error<T>(_: &T) -> (i16, Option<&str>) {
    (0, None)
}

/// Returns whether a later attempt can succeed without an operator's help.
pub(crate) fn is_transient(error: &ClientError) -> bool {
    error.is_retriable() || matches!(error, ClientError::Timeout(_))
}

/// Combines the errors of independent requests. Permanent errors take precedence, because a retry cannot resolve them.
pub(crate) fn combine_errors(errors: Vec<ClientError>) -> Result<(), ClientError> {
    let (transient, permanent): (Vec<_>, Vec<_>) = errors.into_iter().partition(is_transient);
    if let [first, _, ..] = &permanent[..] {
        let mut lines: Vec<String> = permanent
            .iter()
            .take(ERRORS_SHOWN_MAX)
            .map(ToString::to_string)
            .collect();
        if permanent.len() > ERRORS_SHOWN_MAX {
            lines.push(format!("... and {} more errors", permanent.len() - ERRORS_SHOWN_MAX));
        }
        return Err(ClientError::Code {
            code: first.code().unwrap_or(ErrorCode::UNKNOWN_SERVER_ERROR),
            message: Some(lines.join("\n")),
        });
    }
    permanent.into_iter().chain(transient).next().map_or(Ok(()), Err)
}

/// The time that the controller is given to complete a change.
pub(crate) const CONTROLLER_TIMEOUT_MS: i32 = 15_000;
const ERRORS_SHOWN_MAX: usize = 10;
const PROOF_TIMEOUT: Duration = Duration::from_secs(5);
const NO_BROKER: i32 = -1;
const ATTEMPTS_MAX: u32 = 6;
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transient_error_hides_no_permanent_error() {
        let rejection = |text: &str| ClientError::check(ErrorCode::INVALID_REQUEST.0, Some(text)).unwrap_err();
        let error = combine_errors(vec![ClientError::UnknownNode(1), rejection("a"), rejection("b")]).unwrap_err();
        assert_eq!((is_transient(&error), error.to_string().as_str()), (false, "a\nb"));
        assert!(is_transient(
            &combine_errors(vec![ClientError::UnknownNode(1); 2]).unwrap_err()
        ));
        assert!(combine_errors(Vec::new()).is_ok());
    }
}
