//! Collects the warnings that the node's validation logs, so that the report shows what a starting node would log.

use std::fmt::{Debug, Write};
use std::sync::Arc;

use parking_lot::Mutex;
use tracing::field::{Field, Visit};
use tracing::level_filters::LevelFilter;
use tracing::{Event, Subscriber};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;

/// The logged warnings and errors that have not been taken yet. Clones share them.
#[derive(Clone, Debug, Default)]
pub(super) struct CapturedLog(Arc<Mutex<Vec<String>>>);

impl CapturedLog {
    /// Starts capturing the log of all threads.
    pub(super) fn install() -> Self {
        let log = Self::default();
        // If the process already has a subscriber, the warnings go there.
        let _ = tracing_subscriber::registry()
            .with(LevelFilter::WARN)
            .with(log.clone())
            .try_init();
        log
    }

    pub(super) fn take(&self) -> Vec<String> {
        std::mem::take(&mut self.0.lock())
    }
}

impl<S: Subscriber> Layer<S> for CapturedLog {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut line = LogLine::default();
        event.record(&mut line);
        self.0.lock().push(line.0);
    }
}

/// An event's message, followed by its other fields.
#[derive(Default)]
struct LogLine(String);

impl Visit for LogLine {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        // Writing to a string cannot fail.
        let _ = match field.name() {
            "message" => write!(self.0, "{value:?}"),
            name => write!(self.0, " ({name}={value:?})"),
        };
    }
}
