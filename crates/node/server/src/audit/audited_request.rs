//! Tracks a mutating request from its arrival to its response, because the audit log needs both the request and the
//! response to determine what changed.
//!
//! Only mutating requests are copied, and only if auditing or the console is enabled.

use std::net::SocketAddr;
use std::sync::Arc;

use klamm_audit::{BROKER_LOGGER, Change};
use klamm_io::{Io, TaskKind};
use klamm_protocol::ApiKey;
use klamm_types::ErrorCode;
use tokio::runtime::Handle;

use super::Audit;
use super::event_log::EventLog;
use super::requester::Requester;

pub(crate) struct AuditedRequest {
    log: Arc<EventLog>,
    request: RequestCopy,
    decider: Decider,
}

/// The parts of a request that its audit events need.
pub(crate) struct RequestCopy {
    pub(crate) api: ApiKey,
    pub(crate) version: i16,
    /// The size of the size prefix and the header that precede the response body.
    pub(crate) response_header_bytes: usize,
    pub(crate) principal: String,
    pub(crate) peer: SocketAddr,
    pub(crate) listener: Arc<str>,
    pub(crate) client_id: Option<Vec<u8>>,
    pub(crate) body: Vec<u8>,
}

/// The node that decides the outcome of a mutating request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Decider {
    ThisNode,
    /// The controller decides the outcome and writes the audit events, while this broker only remembers the requester. As
    /// an exception, the broker audits log level changes itself.
    Controller,
}

impl Audit {
    /// Starts tracking a request if its changes are audited or shown in the console. `copy` is called only for a tracked
    /// request.
    pub(crate) fn track(
        &self,
        api: ApiKey,
        decider: Decider,
        copy: impl FnOnce() -> RequestCopy,
    ) -> Option<AuditedRequest> {
        let log = self.0.as_ref().filter(|_| klamm_audit::is_change(api))?;
        let is_enabled = match decider {
            Decider::ThisNode => log.enabled.changes,
            Decider::Controller => {
                log.recent_changes.is_some() || log.enabled.changes && api == ApiKey::IncrementalAlterConfigs
            }
        };
        is_enabled.then(|| AuditedRequest {
            log: log.clone(),
            request: copy(),
            decider,
        })
    }
}

impl AuditedRequest {
    /// Audits the request with its response. `reply` includes the size prefix and header.
    pub(crate) fn complete(self, reply: &[u8]) {
        let response = reply.get(self.request.response_header_bytes..);
        self.finish(response.map(<[u8]>::to_vec));
    }

    /// Audits a request whose client did not wait for the response; the change may still take effect.
    pub(crate) fn abandon(self) {
        self.finish(None);
    }

    /// Writes the events. A large request is decoded on another thread, so that it does not stall other connections.
    fn finish(self, response: Option<Vec<u8>>) {
        if self.request.body.len() <= LARGE_BODY_BYTES || Handle::try_current().is_err() {
            return self.write_events(response.as_deref());
        }
        let Io {
            tasks, disk_threads, ..
        } = self.log.io.clone();
        tasks.spawn(TaskKind::Audit, async move {
            disk_threads
                .compute(move || self.write_events(response.as_deref()))
                .await;
        });
    }

    fn write_events(self, response: Option<&[u8]>) {
        let request = &self.request;
        let requester = Requester {
            principal: Some(&request.principal),
            peer: request.peer,
            listener: &request.listener,
            client_id: request.client_id.as_deref(),
        };
        // Limit the number of failure events, because a request may name a million nonexistent resources.
        let mut failures = 0;
        let mut record = |change: Change| {
            if self.decider == Decider::Controller && change.kind != BROKER_LOGGER {
                if change.error == Some(ErrorCode::NONE) {
                    self.log.remember_change(&requester, &change);
                }
                return;
            }
            let is_already_audited = change.error.is_some_and(is_denial);
            if is_already_audited || !self.log.enabled.changes {
                return;
            }
            let is_failure = change.error.is_some_and(ErrorCode::is_error);
            failures += usize::from(is_failure);
            if !is_failure || failures <= FAILURES_MAX {
                self.log.record_change(&requester, request.api, &change);
            }
        };
        if let Err(error) = klamm_audit::changes(request.api, request.version, &request.body, response, &mut record) {
            tracing::error!(api = %request.api, %error, "cannot decode a request or its response for the audit log");
        }
        self.log.count_lost(failures.saturating_sub(FAILURES_MAX));
    }
}

/// Returns whether `error` is an authorization error. Authorization errors are audited by a separate event.
fn is_denial(error: ErrorCode) -> bool {
    matches!(
        error,
        ErrorCode::TOPIC_AUTHORIZATION_FAILED
            | ErrorCode::GROUP_AUTHORIZATION_FAILED
            | ErrorCode::CLUSTER_AUTHORIZATION_FAILED
            | ErrorCode::DELEGATION_TOKEN_AUTHORIZATION_FAILED
    )
}

/// A request body above this size, which holds a few thousand names, is decoded on another thread.
const LARGE_BODY_BYTES: usize = 64 * 1024;
/// Maximum number of failure events per request.
const FAILURES_MAX: usize = 100;

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use klamm_io::{sim, time};
    use klamm_protocol::Message;
    use klamm_protocol::messages::{UnregisterBrokerRequest, UnregisterBrokerResponse};

    use super::super::tests::{events, start};
    use super::*;
    use crate::request::{Call, Client, HandlerOutcome, RequestError};

    /// The controller may already have applied the change when the client disconnects.
    #[test]
    fn an_abandoned_request_is_audited() {
        sim::run(1, |simulation| async move {
            let io = simulation.host("node").io();
            let audit = start(&io);
            let client = Client::new("CONTROLLER".into(), ([10, 0, 0, 7], 5000).into(), None);
            let call = Call {
                client_id: Some(b"tool"),
                ..Call::for_test(ApiKey::UnregisterBroker, 0, &client)
            };
            let body = UnregisterBrokerRequest {
                broker_id: 7,
                ..Default::default()
            };
            let body = body.to_bytes(0).unwrap();
            let deferred = HandlerOutcome::defer(
                call.to,
                std::future::pending::<Result<UnregisterBrokerResponse, RequestError>>(),
            );
            drop(deferred.audit(call.start_audit(&audit, &body, Decider::ThisNode), &[]));
            time::sleep(Duration::from_secs(1)).await;
            let events = events(&io);
            let [event] = events.as_slice() else {
                panic!("{events:?}")
            };
            assert_eq!(
                (&event["status"], &event["resources"][0]["name"]),
                (&"Unknown".into(), &"7".into())
            );
            assert_eq!(
                event["src_endpoint"],
                serde_json::json!({"ip": "10.0.0.7", "port": 5000})
            );
            assert_eq!(event["actor"]["app_name"], "tool");
        });
    }
}
