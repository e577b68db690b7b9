//! The counters per user and topic. Beyond the limit of series, a user's further topics share the label `(other)`, and then
//! further users do, so that sums stay exact.

use std::collections::BTreeMap;

use klamm_io::metrics::Sample;
use klamm_metadata::TopicsImage;
use klamm_types::Uuid;

use super::Counts;
use crate::metrics;

#[derive(Clone, Default)]
pub(super) struct UserCounters {
    users: BTreeMap<String, UserSeries>,
    topic_count: usize,
}

#[derive(Clone, Default)]
struct UserSeries {
    total: Series,
    /// `None` stands for the topics beyond the limit.
    topics: BTreeMap<Option<Uuid>, Series>,
}

#[derive(Clone, Default)]
struct Series {
    counts: Counts,
    last_period: u64,
    was_read: bool,
}

impl Series {
    /// The first reading is zero, because Prometheus does not count a series' first value as an increase.
    fn value(&self) -> Counts {
        if self.was_read { self.counts } else { Counts::default() }
    }
}

impl UserCounters {
    /// Adds to a topic's counters, or without a topic to the user's own.
    pub(super) fn add(&mut self, user: &str, topic: Option<Uuid>, counts: &Counts, period: u64) {
        let user = if self.users.len() < USERS_MAX || self.users.contains_key(user) {
            user
        } else {
            OTHER
        };
        let series = self.users.entry(user.to_owned()).or_default();
        series.total.last_period = period;
        if topic.is_none() {
            return series.total.counts.add(counts);
        }
        let topic = topic.filter(|_| self.topic_count < TOPIC_SERIES_MAX || series.topics.contains_key(&topic));
        self.topic_count += usize::from(topic.is_some() && !series.topics.contains_key(&topic));
        let series = series.topics.entry(topic).or_default();
        series.counts.add(counts);
        series.last_period = period;
    }

    /// Returns a copy for one scrape.
    pub(super) fn read(&mut self) -> Self {
        let copy = self.clone();
        for user in self.users.values_mut() {
            user.topics
                .values_mut()
                .chain([&mut user.total])
                .for_each(|series| series.was_read = true);
        }
        copy
    }

    /// Removes the series of deleted topics. While a limit is reached, it also removes the idle series.
    pub(super) fn expire(&mut self, period: u64, exists: impl Fn(Uuid) -> bool) {
        let is_full = self.users.len() >= USERS_MAX || self.topic_count >= TOPIC_SERIES_MAX;
        let is_kept = |last_period: u64| !is_full || period - last_period < IDLE_PERIODS_MAX;
        self.users.retain(|_, series| {
            series
                .topics
                .retain(|topic, series| topic.is_none_or(&exists) && is_kept(series.last_period));
            is_kept(series.total.last_period)
        });
        self.topic_count = self
            .users
            .values()
            .flat_map(|series| series.topics.keys().flatten())
            .count();
    }

    pub(super) fn collect(&self, topics: &TopicsImage, samples: &mut Vec<Sample>) {
        for (user, series) in &self.users {
            let labels = vec![("user", user.clone())];
            let total = series.total.value();
            samples.extend([
                Sample::counter(&metrics::USER_REQUESTS, labels.clone(), total.requests),
                Sample::counter(&metrics::USER_ERRORS, labels.clone(), total.errors),
                Sample::float_counter(&metrics::USER_THROTTLED, labels, total.throttle_ms as f64 / 1000.0),
            ]);
            for (topic, series) in &series.topics {
                let counts = series.value();
                let name = topic.map_or(Some(OTHER), |id| topics.get(id).map(|topic| topic.name.as_str()));
                let Some(name) = name else { continue };
                let labels = vec![("user", user.clone()), ("topic", name.to_owned())];
                let values = [
                    (&metrics::USER_RECORDS_IN, counts.records_in),
                    (&metrics::USER_BYTES_IN, counts.bytes_in),
                    (&metrics::USER_BYTES_OUT, counts.bytes_out),
                ];
                samples.extend(values.map(|(metric, value)| Sample::counter(metric, labels.clone(), value)));
            }
        }
    }
}

/// Neither a principal nor a topic can have this name.
const OTHER: &str = "(other)";
const USERS_MAX: usize = 500;
const TOPIC_SERIES_MAX: usize = 3000;
/// One hour.
const IDLE_PERIODS_MAX: u64 = 360;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_series_are_limited_and_their_sum_is_exact() {
        let mut counters = UserCounters::default();
        let counts = Counts {
            bytes_in: 1,
            ..Counts::default()
        };
        for number in 0..10_000_u128 {
            let topic = Uuid(number.to_be_bytes());
            counters.add(&format!("User:{}", number % 1000), Some(topic), &counts, 0);
        }
        let sums = Vec::from_iter(counters.users.values().flat_map(|series| series.topics.values()));
        assert_eq!(sums.len(), TOPIC_SERIES_MAX + USERS_MAX + 1);
        assert_eq!(sums.iter().map(|series| series.counts.bytes_in).sum::<u64>(), 10_000);
        counters.expire(IDLE_PERIODS_MAX, |_| true);
        assert!(counters.users.is_empty());
    }
}
