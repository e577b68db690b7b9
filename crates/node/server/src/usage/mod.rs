//! The table of usage: what each client has recently done, in total and per topic (docs/decisions/0047).
//!
//! A request adds to the counts of its own connection, so it takes no shared lock. The table collects those counts every ten
//! seconds, before it is read, and when a connection closes or changes its client ID.

mod connection;
mod counts;
mod table;
mod user_metrics;

use std::collections::BTreeMap;
use std::sync::Arc;

use klamm_channels::{UsageQuery, UsageReport};
use klamm_io::metrics::{Collect, Sample};
use klamm_io::{Clock, Io, TaskKind, time};
use klamm_quorum::MetadataCache;
use parking_lot::Mutex;

pub(crate) use self::connection::ConnectionUsage;
use self::connection::PendingUsage;
pub(crate) use self::counts::Counts;
use self::table::{PERIOD, UsageTable};
use crate::metrics;
use crate::request::ConnectionId;

pub(crate) struct UsageMeter {
    clock: Arc<dyn Clock>,
    metadata: MetadataCache,
    /// The open connections, which the connection limits also limit.
    connections: Mutex<BTreeMap<ConnectionId, Arc<Mutex<PendingUsage>>>>,
    /// Never lock a connection while holding this lock.
    table: Mutex<UsageTable>,
}

impl UsageMeter {
    pub(crate) fn start(io: &Io, metadata: MetadataCache) -> Arc<Self> {
        let meter = Arc::new(Self {
            clock: io.clock.clone(),
            metadata,
            connections: Mutex::default(),
            table: Mutex::new(UsageTable::new(&*io.clock)),
        });
        io.metrics.register(&meter);
        io.tasks.spawn(TaskKind::Survey, meter.clone().run(io.clone()));
        meter
    }

    /// Builds the rows of a report, without the topics that `is_visible` rejects. It visits every connection and row.
    pub(crate) fn report(&self, query: &UsageQuery, is_visible: impl Fn(&str) -> bool) -> UsageReport {
        let open = self.collect_pending();
        let published = self.metadata.load();
        let snapshot = self.table.lock().snapshot(query, self.clock.monotonic());
        let find_name = |id| published.image.topics.get(id).map(|topic| topic.name.as_str());
        snapshot.into_report(query, &open, |id| find_name(id).filter(|name| is_visible(name)))
    }

    async fn run(self: Arc<Self>, io: Io) {
        loop {
            time::sleep(PERIOD).await;
            let meter = self.clone();
            io.disk_threads.compute(move || meter.end_period()).await;
        }
    }

    fn end_period(&self) {
        self.collect_pending();
        let published = self.metadata.load();
        let exists = |id| published.image.topics.get(id).is_some();
        self.table.lock().end_period(self.clock.monotonic(), exists);
    }

    /// Moves the counts of all connections to the table, and returns the client of each connection.
    fn collect_pending(&self) -> Vec<Arc<klamm_channels::UsageKey>> {
        // Network threads need the lock to accept and close connections.
        let connections = Vec::from_iter(self.connections.lock().values().cloned());
        let collect = |connection: Arc<Mutex<PendingUsage>>| {
            let mut pending = connection.lock();
            self.flush(&mut pending);
            pending.client().cloned()
        };
        connections.into_iter().filter_map(collect).collect()
    }

    fn flush(&self, pending: &mut PendingUsage) {
        if let Some(taken) = pending.take(self.clock.monotonic()) {
            self.table.lock().add(taken, self.clock.wall());
        }
    }
}

impl Collect for UsageMeter {
    fn collect(&self, samples: &mut Vec<Sample>) {
        self.collect_pending();
        let (users, rows) = {
            let mut table = self.table.lock();
            (table.users.read(), table.client_rows())
        };
        users.collect(&self.metadata.load().image.topics, samples);
        samples.push(Sample::count(&metrics::USAGE_ROWS, Vec::new(), rows));
        samples.push(Sample::count(&metrics::USAGE_ROWS_MAX, Vec::new(), table::ROWS_MAX));
    }
}
