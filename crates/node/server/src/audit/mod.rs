//! This node's audit events: authentications, denied requests, changes, startup and shutdown.
//!
//! ```text
//! authenticator ─┐
//! authorization ─┼─ Audit ─┬─ EventQueue ─ file task
//! changes ───────┘         └─ EventQueue ─ topic task
//! ```
//! Only the node that decides a request writes its event: a broker for requests that it handles itself, and the active
//! controller for forwarded requests, with the original client's identity. Requests never wait for auditing: an event is
//! either added to a bounded queue or dropped and counted as lost.

mod audited_request;
mod console_change;
mod event_log;
mod event_queue;
mod file;
mod recent_change;
mod registry_change;
mod requester;
mod topic;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use klamm_audit::{Activity, Authentication, Deduplicator, Denial, Event, EventBuilder, RegistryChange};
use klamm_channels::RecentChange;
use klamm_config::{NodeConfig, keys};
use klamm_io::Io;
use parking_lot::Mutex;

use self::event_log::{EventCategories, EventLog};
use self::event_queue::EventQueue;

pub(crate) use audited_request::{AuditedRequest, Decider, RequestCopy};
pub use console_change::AuditedConsoleChange;
pub use registry_change::AuditedRegistryChange;
pub(crate) use requester::Requester;
pub use topic::{AUDIT_CLIENT, AuditTopicChannels};

/// A handle for recording a node's audit events. If auditing is disabled, the handle discards all events.
#[derive(Clone, Default)]
pub struct Audit(Option<Arc<EventLog>>);

/// The audit file cannot be written.
#[derive(Debug, thiserror::Error)]
#[error("klamm.audit.file: cannot write to {}: {source}", .path.display())]
pub struct AuditFileError {
    path: PathBuf,
    source: std::io::Error,
}

impl Audit {
    /// Starts the configured audit writers. Events for the topic are queued until [`Audit::open_topic`].
    pub fn start(io: &Io, config: &NodeConfig, cluster_id: &str) -> Result<Self, AuditFileError> {
        let path = config.get(keys::KLAMM_AUDIT_FILE).map(PathBuf::from);
        if let Some(path) = &path
            && let Err(source) = io.disk.append(path, &[])
        {
            let path = path.clone();
            return Err(AuditFileError { path, source });
        }
        let file = path.as_ref().map(|_| Arc::new(EventQueue::new("file")));
        let has_topic = config.get(keys::KLAMM_AUDIT_TOPIC_ENABLE);
        let topic = has_topic.then(|| Arc::new(EventQueue::new(TOPIC)));
        let queues: Vec<_> = file.clone().into_iter().chain(topic).collect();
        let has_console = !config.console_listeners().is_empty();
        if queues.is_empty() && !has_console {
            return Ok(Self::default());
        }
        let events = config.get(keys::KLAMM_AUDIT_EVENTS);
        let is_enabled = |name: &str| !queues.is_empty() && events.iter().any(|event| event == name);
        let log = Arc::new(EventLog {
            io: io.clone(),
            writer: EventBuilder {
                node_id: config.node_id(),
                cluster_id: cluster_id.to_owned(),
                version: env!("CARGO_PKG_VERSION"),
            },
            enabled: EventCategories {
                authentications: is_enabled("logins"),
                denials: is_enabled("refusals"),
                changes: is_enabled("changes"),
                lifecycle: is_enabled("lifecycle"),
            },
            authentications: Mutex::new(Deduplicator::new(AUTHENTICATIONS_MAX)),
            denials: Mutex::new(Deduplicator::new(DENIALS_MAX)),
            queues,
            started_at: io.clock.wall(),
            count: AtomicU64::new(0),
            recent_changes: has_console.then(Mutex::default),
        });
        io.metrics.register(&log);
        if let (Some(queue), Some(path)) = (file, path) {
            file::start(&log, queue, path);
        }
        Ok(Self(Some(log)))
    }

    /// Records that the node has started serving.
    pub fn record_start(&self) {
        self.record_lifecycle(EventBuilder::start);
    }

    /// Records that the node is shutting down.
    pub fn record_stop(&self) {
        self.record_lifecycle(EventBuilder::stop);
    }

    fn record_lifecycle(&self, event: impl FnOnce(&EventBuilder) -> Event) {
        if let Some(log) = self.0.as_ref().filter(|log| log.enabled.lifecycle) {
            log.write(event(&log.writer));
        }
    }

    /// Records an authentication as `user` on an HTTP listener; `failure` is the reason if it was rejected.
    pub fn record_http_authentication(
        &self,
        listener: &str,
        peer: SocketAddr,
        user: &str,
        mechanism: &str,
        failure: Option<&str>,
    ) {
        let requester = Requester {
            principal: Some(&format!("User:{user}")),
            peer,
            listener,
            client_id: None,
        };
        let login = Authentication {
            mechanism,
            is_reauthentication: false,
            failure,
        };
        self.record_authentication(&requester, &login);
    }

    fn records_changes(&self) -> bool {
        self.0.as_ref().is_some_and(|log| log.enabled.changes)
    }

    /// Records a change that `user` requested from the schema registry.
    fn record_registry_change(&self, listener: &str, peer: SocketAddr, user: &str, change: &RegistryChange<'_>) {
        let Some(log) = self.0.as_ref().filter(|log| log.enabled.changes) else {
            return;
        };
        let requester = Requester {
            principal: Some(&format!("User:{user}")),
            peer,
            listener,
            client_id: None,
        };
        let event = requester.build_event(|client| log.writer.registry_change(client, change));
        match (change.status, change.activity) {
            (400..500, _) => log.write_aggregated(event),
            // Every producer registers its schemas again when it starts, and retries during an outage.
            (_, Activity::Create) => log.write_repeatable(event),
            _ => log.write(event),
        }
    }

    /// Returns the most recent changes that this broker forwarded to the controller, oldest first.
    pub(crate) fn recent_changes(&self) -> Vec<RecentChange> {
        let recent_changes = self.0.as_ref().and_then(|log| log.recent_changes.as_ref());
        recent_changes.map_or_else(Vec::new, |recent_changes| {
            recent_changes.lock().iter().cloned().collect()
        })
    }

    /// Records an authentication attempt. The principal is the authenticated identity, or the claimed one on failure.
    pub(crate) fn record_authentication(&self, requester: &Requester<'_>, login: &Authentication<'_>) {
        let Some(log) = self.0.as_ref().filter(|log| log.enabled.authentications) else {
            return;
        };
        let event = requester.build_event(|client| log.writer.authentication(client, login));
        match login.failure {
            None => log.write_repeatable(event),
            Some(_) => log.write_aggregated(event),
        }
    }

    pub(crate) fn records_denials(&self) -> bool {
        self.0.as_ref().is_some_and(|log| log.enabled.denials)
    }

    pub(crate) fn record_denial(&self, requester: &Requester<'_>, denial: &Denial<'_>) {
        if let Some(log) = self.0.as_ref().filter(|log| log.enabled.denials) {
            log.write_aggregated(requester.build_event(|client| log.writer.denial(client, denial)));
        }
    }
}

impl std::fmt::Debug for Audit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(if self.0.is_some() { "Audit(on)" } else { "Audit(off)" })
    }
}

/// The maximum number of (user, address) pairs for which the authentications of the last minute are tracked. Each pair uses
/// a few KiB of memory.
const AUTHENTICATIONS_MAX: usize = 1024;
/// Maximum number of distinct denials and failures that are tracked for aggregation.
const DENIALS_MAX: usize = 256;
/// The mechanism name for certificate authentication in audit events.
pub(crate) const TLS_MECHANISM: &str = "TLS";

/// The name of the audit topic as an event destination.
const TOPIC: &str = "topic";

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::time::Duration;

    use klamm_config::Properties;
    use klamm_io::{sim, time};
    use serde_json::Value;

    use super::*;
    use crate::request::Client;

    /// Starts an audit log that writes to [`FILE`].
    pub(super) fn start(io: &Io) -> Audit {
        let properties = "process.roles=controller\nnode.id=1\nlisteners=CONTROLLER://:9093\n\
            controller.listener.names=CONTROLLER\ncontroller.quorum.voters=1@localhost:9093\nklamm.audit.file=/audit.jsonl";
        let config = NodeConfig::from_properties(&Properties::parse_text(properties).unwrap(), &[]).unwrap();
        Audit::start(io, &config, "cluster").unwrap()
    }

    pub(super) fn events(io: &Io) -> Vec<Value> {
        let text = String::from_utf8(io.disk.read(Path::new(FILE)).unwrap()).unwrap();
        text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    const FILE: &str = "/audit.jsonl";

    #[test]
    fn repeated_authentications_are_aggregated() {
        sim::run(1, |simulation| async move {
            const MINUTES: u16 = 30;
            let io = simulation.host("node").io();
            let audit = start(&io);
            let login = Authentication {
                mechanism: "PLAIN",
                is_reauthentication: false,
                failure: None,
            };
            for second in 0..MINUTES * 60 {
                let client = Client::new("CLIENTS".into(), ([10, 0, 0, 7], 5000 + second).into(), None);
                audit.record_authentication(&client.to_requester(Some("User:alice")), &login);
                time::sleep(Duration::from_secs(1)).await;
            }
            time::sleep(Duration::from_secs(70)).await;
            let events = events(&io);
            assert!(events.len() <= 2 * usize::from(MINUTES), "{} events", events.len());
            let counts = events.iter().map(|event| event["count"].as_u64().unwrap_or(1));
            assert_eq!(counts.sum::<u64>(), u64::from(MINUTES) * 60);
        });
    }
}
