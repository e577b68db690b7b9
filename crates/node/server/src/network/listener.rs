//! One listening socket: accepts connections within the quotas and assigns them to the network threads by load.

use std::sync::Arc;
use std::time::Duration;

use klamm_io::metrics::GaugeGuard;
use klamm_io::{AcceptedConnection, Listener, NetworkThreads, TaskHandle, TaskKind, Tasks, time};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::close_reason::CloseReason;
use super::connection::{Connection, ConnectionLimits};
use super::listener_metrics::ListenerMetrics;
use crate::authentication::{FailureLog, SaslListener, TlsAcceptor, authenticate_sasl, wait_for_first_byte};
use crate::dispatch::Apis;
use crate::quota::{AdmissionError, ConnectionPermit, ConnectionQuotas};

/// The task that accepts the connections of one listener.
pub(crate) struct Acceptor {
    pub(crate) name: Arc<str>,
    pub(crate) listener: Listener,
    pub(crate) apis: Apis,
    pub(crate) limits: ConnectionLimits,
    pub(crate) quotas: ConnectionQuotas,
    pub(crate) threads: Arc<NetworkThreads>,
    pub(crate) tasks: Tasks,
    pub(crate) metrics: ListenerMetrics,
    pub(crate) failure_log: Arc<FailureLog>,
    /// Slots for throttled connections that are waiting to be closed.
    pub(crate) throttled: Arc<Semaphore>,
    /// The TLS configuration, or `None` for a listener without TLS. Likewise, `sasl` is `None` for a listener without SASL.
    pub(crate) tls: Option<TlsAcceptor>,
    pub(crate) sasl: Option<Arc<SaslListener>>,
    /// The tasks of the connections. Finished tasks are removed only when the vector is full.
    pub(crate) connections: Arc<Mutex<Vec<TaskHandle>>>,
}

/// A handle to a listener that is serving. Dropping it leaves the listener open.
#[derive(Debug)]
pub struct OpenListener {
    acceptor: TaskHandle,
    connections: Arc<Mutex<Vec<TaskHandle>>>,
}

impl OpenListener {
    /// Releases the port and closes all connections, without waiting for their requests.
    pub async fn close(self) {
        self.acceptor.abort();
        self.acceptor.join().await;
        self.connections.lock().iter().for_each(TaskHandle::abort);
    }
}

impl Acceptor {
    pub(crate) fn start(self) -> OpenListener {
        let tasks = self.tasks.clone();
        let connections = self.connections.clone();
        let acceptor = tasks.spawn(TaskKind::Acceptor, self.accept());
        OpenListener { acceptor, connections }
    }

    fn track(&self, connection: TaskHandle) {
        let mut connections = self.connections.lock();
        if connections.len() == connections.capacity() {
            connections.retain(|task| !task.is_finished());
            // Reserve spare capacity, so that the amortized cost of removing finished tasks is constant per connection.
            let open = connections.len();
            connections.reserve(open);
        }
        connections.push(connection);
    }

    async fn accept(self) {
        let mut failures = 0;
        loop {
            match self.listener.accept().await {
                Ok(accepted) => {
                    let ip = accepted.peer_addr().ip();
                    match self.quotas.admit(&self.name, ip).await {
                        Ok(permit) => self.track(self.assign(accepted, permit)),
                        Err(AdmissionError::RateExceeded { wait, .. }) => self.close_after(accepted, wait),
                        Err(rejection) => {
                            tracing::info!(listener = &*self.name, "rejected connection: {rejection}")
                        }
                    }
                }
                Err(e) => {
                    if u64::is_multiple_of(failures, FAILURES_PER_LOG_LINE) {
                        tracing::warn!(listener = &*self.name, error = %e, failures, "cannot accept a connection");
                    }
                    failures += 1;
                    time::sleep(RETRY_BACKOFF).await;
                }
            }
        }
    }

    /// Closes a throttled connection after `delay`, which postpones the peer's retry. Closes the connection immediately if
    /// too many throttled connections are already waiting.
    fn close_after(&self, accepted: AcceptedConnection, delay: Duration) {
        let Ok(permit) = self.throttled.clone().try_acquire_owned() else {
            return;
        };
        self.tasks.spawn(TaskKind::Connection, async move {
            time::sleep(delay).await;
            drop((accepted, permit));
        });
    }

    fn assign(&self, mut accepted: AcceptedConnection, permit: ConnectionPermit) -> TaskHandle {
        let thread = self.threads.least_loaded();
        accepted.assign_to(&thread);
        let client = self.apis.new_client(self.name.clone(), accepted.peer_addr());
        let apis = self.apis.clone();
        let limits = self.limits.clone();
        let metrics = self.metrics.clone();
        let failure_log = self.failure_log.clone();
        let tls = self.tls.clone();
        let sasl = self.sasl.clone();
        let open = |tasks: Tasks| async move {
            let open = metrics.connections.increment_scoped();
            let mut stream = accepted
                .into_stream()
                .inspect_err(|error| tracing::debug!(%error, "could not register a connection"))
                .ok()?;
            let mut client = client;
            let is_secured = tls.is_some() || sasl.is_some();
            if let Some(tls) = tls {
                // Boxed to keep the connection's future small.
                let handshake = match Box::pin(wait_for_first_byte(&mut stream, &tasks)).await {
                    Ok(()) => Box::pin(tls.accept(stream, sasl.is_some(), tasks.clone())).await,
                    Err(error) => Err(error),
                };
                match handshake {
                    Ok((secured, principal)) => {
                        stream = secured;
                        if let Some(principal) = principal {
                            client = apis.authenticate_certificate(client, principal);
                        }
                    }
                    Err(error) => {
                        metrics.authentications.count_failure(&error);
                        error.report(&client, &failure_log, apis.audit());
                        return None;
                    }
                }
            }
            let mut session = None;
            if let Some(sasl) = sasl {
                match Box::pin(authenticate_sasl(&mut stream, &sasl, &apis, &client, &tasks)).await {
                    Ok(sasl_session) => {
                        client = apis.authenticated(client, sasl_session.principal());
                        session = Some(Box::new(sasl_session));
                    }
                    Err(error) => {
                        metrics.authentications.count_failure(&error);
                        error.report(&client, &failure_log, apis.audit());
                        return None;
                    }
                }
            }
            metrics.authentications.successes.add(is_secured.into());
            let connection = Connection::new(stream, session, apis, client, limits, &metrics, permit);
            let serving = connection.serve(tasks, failure_log);
            Some((serving, open, metrics))
        };
        // Boxed so that an open connection does not store the state of its handshake.
        thread.spawn(TaskKind::Connection, |tasks| serve_when_open(Box::pin(open(tasks))))
    }
}

async fn serve_when_open<S: Future<Output = CloseReason>>(
    opening: impl Future<Output = Option<(S, GaugeGuard, ListenerMetrics)>>,
) {
    let Some((serving, _open, metrics)) = opening.await else {
        return;
    };
    if let CloseReason::Authentication(_) = serving.await {
        metrics.authentications.reauthentication_failures.add(1);
    }
}

/// Maximum number of throttled connections per listener that are waiting to be closed.
pub(crate) const THROTTLED_MAX: usize = 256;
const RETRY_BACKOFF: Duration = Duration::from_millis(100);
/// Only one in this many accept failures is logged, which results in at most one log line every 30 seconds.
const FAILURES_PER_LOG_LINE: u64 = 300;

#[cfg(test)]
mod tests {
    use std::future::Future;
    use std::pin::Pin;

    use klamm_io::Stream;

    use super::*;
    use crate::request::Client;

    fn size_of_future<A, F: Future>(_: impl FnOnce(A) -> F) -> usize {
        size_of::<F>()
    }

    fn size_of_boxed<A, B, C, F: Future>(_: impl FnOnce(A, B, C) -> Pin<Box<F>>) -> usize {
        size_of::<F>()
    }

    /// The futures must stay small, because thousands of connections, including hostile connections, may be waiting in each
    /// of them.
    #[test]
    fn a_waiting_connection_uses_little_memory() {
        type ApisAndClient = (&'static Apis, &'static Client);
        type StreamAndTasks = (&'static mut Stream, &'static Tasks);
        let handshake = |(stream, tls, tasks): (Stream, TlsAcceptor, Tasks)| tls.accept(stream, true, tasks);
        let authentication = |((stream, tasks), listener, (apis, client)): (
            StreamAndTasks,
            &'static Arc<SaslListener>,
            ApisAndClient,
        )| { authenticate_sasl(stream, listener, apis, client, tasks) };
        let sizes = [
            (
                "the first byte",
                size_of_future(|(stream, tasks): StreamAndTasks| wait_for_first_byte(stream, tasks)),
                512,
            ),
            ("a handshake", size_of_future(handshake), 1024),
            ("SASL authentication", size_of_future(authentication), 1280),
            ("requests", size_of_boxed(Connection::serve), 1408),
        ];
        let too_large: Vec<_> = sizes.iter().filter(|(_, bytes, bytes_max)| bytes > bytes_max).collect();
        assert!(too_large.is_empty(), "waiting for {too_large:?}");
    }
}
