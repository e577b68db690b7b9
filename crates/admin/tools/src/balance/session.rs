//! The connection and the state that `klamm balance` and `klamm brokers` have in common.

use klamm_balancer::{Cluster, Observer, RunHolder, RunRequest, Settings};
use klamm_client::Admin;
use klamm_io::{Monotonic, time};

use super::args::SessionOptions;
use super::execution::{NO_LIMIT, TIMED_OUT};
use crate::connection::ClusterTarget;
use crate::failure::Failure;
use crate::terminal::{ShutdownSignals, Terminal};
use crate::{admin, properties};

pub(crate) struct Session {
    pub(crate) admin: Admin,
    pub(crate) cluster: Cluster,
    pub(crate) observer: Observer,
    /// The cluster's `klamm.balancer.*` settings, overridden by the command line.
    pub(crate) request: RunRequest,
    pub(crate) deadline: Option<Monotonic>,
    pub(crate) is_verbose: bool,
    pub(crate) prints_json: bool,
    /// The signal handlers, or `None` while a signal still ends the process by itself.
    pub(crate) signals: Option<ShutdownSignals>,
}

impl Session {
    pub(crate) async fn open(
        target: &ClusterTarget,
        options: &SessionOptions,
        terminal: &mut Terminal<'_>,
    ) -> Result<Self, Failure> {
        let timeout = options.wait.timeout;
        let deadline = timeout.map(|timeout| terminal.io.clock.monotonic().plus(timeout));
        let servers = &target.servers;
        let mut properties = target.prepare_properties(timeout.is_some() || options.waits_for_stop, terminal)?;
        properties::set_default(&mut properties, "client.id", "klamm-balance");
        let client = admin::broker_client(&terminal.io, servers, &properties)?;
        let cluster = Cluster::for_client(client.clone());
        let Ok(settings) = time::timeout(timeout.unwrap_or(NO_LIMIT), Settings::of_cluster(&cluster)).await else {
            terminal.error_line(format!("Timed out while connecting to {servers}. Nothing was changed."))?;
            return Err(Failure::Exit(TIMED_OUT));
        };
        let mut settings = settings?;
        options.override_settings(&mut settings);
        Ok(Self {
            admin: Admin::new(client),
            observer: Observer::new(cluster.clone()),
            cluster,
            request: RunRequest {
                holder: RunHolder::Tool,
                settings,
                target: None,
                ignores_offline: options.execution.ignore_offline,
            },
            deadline,
            is_verbose: options.is_verbose,
            prints_json: options.prints_json,
            signals: None,
        })
    }

    /// Returns the signal handlers in `slot`, installing them on first use. They are kept for the whole command, so that a
    /// signal between two waits ends the next wait.
    pub(crate) fn signals<'a>(
        slot: &'a mut Option<ShutdownSignals>,
        terminal: &Terminal<'_>,
    ) -> Result<&'a mut ShutdownSignals, Failure> {
        let signals = slot.take().map_or_else(|| terminal.listen_for_signals(), Ok)?;
        Ok(slot.insert(signals))
    }
}
