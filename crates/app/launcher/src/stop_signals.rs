//! Handles the signals that stop a node. They are the same signals that stop a JVM.

use std::future::pending;
use std::io;

use klamm_io::platform::is_hangup_ignored;
use tokio::signal::unix::{Signal, SignalKind, signal};

#[derive(Debug)]
pub(crate) struct StopSignals {
    terminate: Signal,
    interrupt: Signal,
    /// `None` if the process must outlive its terminal, as under `nohup`.
    hangup: Option<Signal>,
}

impl StopSignals {
    /// Installs the handlers, after which these signals no longer terminate the process.
    pub(crate) fn listen() -> io::Result<Self> {
        let hangup = if is_hangup_ignored() {
            None
        } else {
            Some(signal(SignalKind::hangup())?)
        };
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            hangup,
        })
    }

    /// Waits for the next signal. Cancellation-safe.
    pub(crate) async fn recv(&mut self) {
        let Self {
            terminate,
            interrupt,
            hangup,
        } = self;
        let hung_up = async {
            match hangup {
                Some(hangup) => hangup.recv().await,
                None => pending().await,
            }
        };
        tokio::select! {
            biased;
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
            _ = hung_up => {}
        }
    }
}
