//! The rows of the table of usage. A full table adds its lighter half to rows of "other" clients, so the sums stay exact.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use klamm_channels::{Grouping, Usage, UsageKey, UsageQuery, UsageReport};
use klamm_io::{Clock, Monotonic};
use klamm_types::{Timestamp, Uuid};

use super::Counts;
use super::connection::CollectedUsage;
use super::user_metrics::UserCounters;

pub(super) struct UsageTable {
    clients: BTreeMap<RowKey, Row>,
    /// The sums of the dropped rows, by topic.
    others: BTreeMap<Option<Uuid>, Row>,
    /// The number and the start of the recent periods. The last one is in progress.
    periods: VecDeque<(u64, Monotonic)>,
    since: Timestamp,
    pub(super) users: UserCounters,
}

/// A client and a topic, or `None` for all of its requests.
type RowKey = (Arc<UsageKey>, Option<Uuid>);

#[derive(Default)]
struct Row {
    /// The counts of the recent periods that have any, by the period's number.
    periods: Vec<(u64, Counts)>,
    last_request: Option<i64>,
    last_write: Option<i64>,
    last_read: Option<i64>,
}

/// A copy of the rows that a query needs, so that grouping them does not hold the table's lock.
pub(super) struct Snapshot {
    rows: Vec<(RowKey, Usage)>,
    since: Timestamp,
}

impl UsageTable {
    pub(super) fn new(clock: &dyn Clock) -> Self {
        Self {
            clients: BTreeMap::new(),
            others: BTreeMap::new(),
            periods: [(0, clock.monotonic())].into(),
            since: clock.wall(),
            users: UserCounters::default(),
        }
    }

    pub(super) fn client_rows(&self) -> usize {
        self.clients.len()
    }

    pub(super) fn add(&mut self, usage: CollectedUsage, now: Timestamp) {
        let period = self.current_period();
        let topics = usage.topics.into_iter().map(|(topic, counts)| (Some(topic), counts));
        for (topic, counts) in topics.chain([(None, usage.total)]) {
            let key = (usage.client.clone(), topic);
            if self.clients.len() == ROWS_MAX && !self.clients.contains_key(&key) {
                self.drop_lighter_half();
            }
            let row = self.clients.entry(key).or_default();
            row.add(period, &counts);
            row.last_request = Some(now.0);
            row.last_write = row.last_write.max((counts.bytes_in > 0).then_some(now.0));
            row.last_read = row.last_read.max((counts.bytes_out > 0).then_some(now.0));
            self.users.add(&usage.client.user, topic, &counts, period);
        }
    }

    /// Starts the next period, and removes old counts and the rows of deleted topics.
    pub(super) fn end_period(&mut self, now: Monotonic, exists: impl Fn(Uuid) -> bool) {
        let period = self.current_period() + 1;
        if self.periods.len() == PERIODS_MAX {
            self.periods.pop_front();
        }
        self.periods.push_back((period, now));
        let first = self.periods[0].0;
        let keep = |topic: Option<Uuid>, row: &mut Row| {
            row.periods.retain(|(period, _)| *period >= first);
            if row.periods.is_empty() {
                row.periods = Vec::new();
            }
            topic.is_none_or(&exists)
        };
        self.clients.retain(|(_, topic), row| keep(*topic, row));
        self.others.retain(|topic, row| keep(*topic, row));
        self.users.expire(period, &exists);
    }

    pub(super) fn snapshot(&self, query: &UsageQuery, now: Monotonic) -> Snapshot {
        let nearest = self
            .periods
            .iter()
            .min_by_key(|(_, start)| now.since(*start).abs_diff(query.window));
        let (first, start) = nearest.copied().unwrap_or_default();
        let other = Arc::new(UsageKey {
            is_other: true,
            ..UsageKey::default()
        });
        let others = self.others.iter().map(|(topic, row)| ((other.clone(), *topic), row));
        let rows = self.clients.iter().map(|(key, row)| (key.clone(), row)).chain(others);
        let is_by_topic = query.grouping == Grouping::Topic || !query.topics.is_empty();
        let selected = rows.filter(|((_, topic), _)| topic.is_some() == is_by_topic);
        Snapshot {
            rows: selected
                .map(|(key, row)| (key, row.to_usage(first, now.since(start))))
                .collect(),
            since: self.since,
        }
    }

    fn current_period(&self) -> u64 {
        self.periods.back().map_or(0, |(period, _)| *period)
    }

    fn drop_lighter_half(&mut self) {
        let rank = |row: &Row| (row.to_usage(0, PERIOD).weight().to_bits(), row.last_request);
        let mut ranks = Vec::from_iter(self.clients.values().map(rank).zip(0..));
        let median = *ranks.select_nth_unstable(ROWS_MAX / 2).1;
        let mut indexes = 0..;
        for ((_, topic), row) in self
            .clients
            .extract_if(.., |_, row| (rank(row), indexes.next().unwrap_or(0)) < median)
        {
            let other = self.others.entry(topic).or_default();
            row.periods
                .iter()
                .for_each(|(period, counts)| other.add(*period, counts));
            other.last_request = other.last_request.max(row.last_request);
            other.last_write = other.last_write.max(row.last_write);
            other.last_read = other.last_read.max(row.last_read);
        }
    }
}

impl Row {
    fn add(&mut self, period: u64, counts: &Counts) {
        if let Some((_, sum)) = self.periods.iter_mut().rfind(|(other, _)| *other == period) {
            sum.add(counts);
        } else {
            self.periods.reserve_exact(1);
            self.periods.push((period, *counts));
        }
    }

    fn to_usage(&self, first_period: u64, elapsed: Duration) -> Usage {
        let mut sum = Counts::default();
        self.periods
            .iter()
            .filter(|(period, _)| *period >= first_period)
            .for_each(|(_, counts)| sum.add(counts));
        Usage {
            last_request: self.last_request,
            last_write: self.last_write,
            last_read: self.last_read,
            ..sum.to_rates(elapsed)
        }
    }
}

impl Snapshot {
    /// Groups the rows. `open` has the client of each open connection, and `find_name` returns `None` for a hidden topic.
    pub(super) fn into_report<'a>(
        self,
        query: &UsageQuery,
        open: &[Arc<UsageKey>],
        find_name: impl Fn(Uuid) -> Option<&'a str>,
    ) -> UsageReport {
        let selected = std::collections::BTreeSet::from_iter(query.topics.iter().map(String::as_str));
        let mut connections = BTreeMap::<&UsageKey, u64>::new();
        open.iter()
            .for_each(|client| *connections.entry(client).or_default() += 1);
        let mut rows = BTreeMap::<UsageKey, Usage>::new();
        for ((client, topic), mut usage) in self.rows {
            let name = match topic {
                Some(id) => find_name(id).filter(|name| selected.is_empty() || selected.contains(name)),
                None => {
                    usage.connections = connections.get(&*client).copied().unwrap_or(0);
                    Some("")
                }
            };
            if let Some(name) = name {
                rows.entry(query.grouping.select(&client, name))
                    .or_default()
                    .add(&usage);
            }
        }
        UsageReport {
            rows: Vec::from_iter(rows),
            partitions: BTreeMap::new(),
            since: self.since.0,
        }
    }
}

pub(super) const PERIOD: Duration = Duration::from_secs(10);
const PERIODS_MAX: usize = (UsageQuery::WINDOW_MAX.as_secs() / PERIOD.as_secs()) as usize + 1;
pub(super) const ROWS_MAX: usize = 16_384;

#[cfg(test)]
mod tests {
    use super::super::connection::TopicCounts;
    use super::*;

    const TOPIC: Uuid = Uuid([1; 16]);

    fn new_table() -> UsageTable {
        UsageTable {
            clients: BTreeMap::new(),
            others: BTreeMap::new(),
            periods: [(0, Monotonic(0))].into(),
            since: Timestamp(0),
            users: UserCounters::default(),
        }
    }

    fn write(table: &mut UsageTable, client_id: &str, bytes_in: u64) {
        let total = Counts {
            requests: 1,
            bytes_in,
            ..Counts::default()
        };
        let client = Arc::new(UsageKey {
            client_id: client_id.to_owned(),
            ..UsageKey::default()
        });
        let topics = TopicCounts::from_iter([(TOPIC, total)]);
        table.add(CollectedUsage { client, total, topics }, Timestamp(7));
    }

    fn report(table: &UsageTable, grouping: Grouping, seconds: u64) -> Vec<(UsageKey, Usage)> {
        let query = UsageQuery {
            window: 3 * PERIOD,
            ..UsageQuery::new(grouping, Vec::new())
        };
        let snapshot = table.snapshot(&query, Monotonic(0).plus(Duration::from_secs(seconds)));
        snapshot.into_report(&query, &[], |_| Some("t")).rows
    }

    #[test]
    fn a_flood_of_client_ids_keeps_the_heaviest_and_the_sums() {
        let mut table = new_table();
        for number in 0..50_000 {
            write(&mut table, &number.to_string(), 10);
            if number % 1000 == 0 {
                write(&mut table, "heavy", 10_000);
            }
            assert!(table.client_rows() <= ROWS_MAX);
        }
        let clients = report(&table, Grouping::Client, 1);
        let heavy = clients.iter().find(|(key, _)| key.client_id == "heavy").unwrap();
        assert_eq!(heavy.1.bytes_in as u64, 500_000);
        for rows in [clients, report(&table, Grouping::Topic, 1)] {
            assert_eq!(
                rows.iter().map(|(_, usage)| usage.bytes_in as u64).sum::<u64>(),
                1_000_000
            );
        }
    }

    #[test]
    fn a_rate_covers_its_window_and_the_last_write_outlives_it() {
        let mut table = new_table();
        let mut rates = Vec::new();
        for seconds in (10..=100).step_by(10) {
            write(&mut table, "job", if seconds <= 60 { 300 } else { 0 });
            table.end_period(Monotonic(0).plus(Duration::from_secs(seconds)), |_| true);
            let (_, usage) = report(&table, Grouping::Topic, seconds)[0].clone();
            assert_eq!(usage.last_write, Some(7));
            rates.push(usage.bytes_in as u64);
        }
        assert_eq!(rates, [30, 30, 30, 30, 30, 30, 20, 10, 0, 0]);
        table.end_period(Monotonic(0), |_| false);
        assert_eq!(report(&table, Grouping::Topic, 0), []);
    }
}
