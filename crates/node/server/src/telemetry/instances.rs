//! The table of client instances, with the latest values of each.
//!
//! As in Kafka, an instance expires after three push intervals without a request, but no sooner than after a minute, and
//! its request history ends with its connection. The values of a disconnected instance stay until a minute after its last
//! request, so that its final push can still be scraped.

use std::collections::BTreeMap;
use std::time::Duration;

use klamm_channels::{ClientReport, GroupTelemetry, ReportedValue};
use klamm_io::Monotonic;
use klamm_io::metrics::{Labels, Sample};
use klamm_types::Uuid;

use super::client::{ConnectionWatch, TelemetryClient};
use super::pacing::Pacing;
use super::series::{self, Push, SERIES_PER_INSTANCE_MAX, Series};
use super::subscriptions::Subscription;
use crate::metrics;

pub(super) struct Instances {
    instances: BTreeMap<Uuid, Instance>,
    instances_max: usize,
    /// The number of series of all instances.
    series: usize,
    series_max: usize,
    dropped: u64,
    next_expiry_check: Monotonic,
}

struct Instance {
    pacing: Pacing,
    connection: ConnectionWatch,
    requested_at: Monotonic,
    /// `None` until the first push, and after the instance has stopped pushing.
    values: Option<Values>,
}

struct Values {
    /// The labels that describe the client.
    labels: Labels,
    series: Series,
    pushed_at: Monotonic,
    expires_at: Monotonic,
}

impl Instances {
    pub(super) fn new(instances_max: usize, series_max: usize) -> Self {
        Self {
            instances: BTreeMap::new(),
            instances_max,
            series: 0,
            series_max,
            dropped: 0,
            next_expiry_check: Monotonic::default(),
        }
    }

    /// Records a request from an instance, which is added if it is new, and returns its request history. The history starts
    /// again if the subscription has changed or the previous connection has closed.
    pub(super) fn touch(
        &mut self,
        id: Uuid,
        client: &TelemetryClient,
        subscription: &Subscription,
        now: Monotonic,
    ) -> &mut Pacing {
        self.expire(now);
        if self.instances.len() >= self.instances_max && !self.instances.contains_key(&id) {
            self.evict();
        }
        let instance = self.instances.entry(id).or_insert_with(|| Instance {
            pacing: Pacing::new(subscription),
            connection: client.connection.clone(),
            requested_at: now,
            values: None,
        });
        if instance.connection.is_closed() || instance.pacing.subscription_id != subscription.id {
            instance.pacing = Pacing::new(subscription);
        }
        (instance.connection, instance.requested_at) = (client.connection.clone(), now);
        &mut instance.pacing
    }

    /// Stores the values of a push, unless the instance has been evicted since its request was admitted.
    pub(super) fn store(&mut self, id: Uuid, client: &TelemetryClient, push: Push, now: Monotonic) {
        let Some(instance) = self.instances.get_mut(&id) else {
            return;
        };
        let mut series = instance.values.take().map(|values| values.series).unwrap_or_default();
        self.series -= series.len();
        let capacity = SERIES_PER_INSTANCE_MAX.min(self.series_max - self.series);
        self.dropped += push.dropped + series::update(&mut series, push.points, capacity);
        self.series += series.len();
        instance.values = (!series.is_empty()).then(|| Values {
            labels: client.labels(id).into_iter().chain(push.resource).collect(),
            series,
            pushed_at: now,
            expires_at: now.plus(instance.lifetime()),
        });
    }

    /// Returns the values of a group's instances whose client ID, metric name or labels contain `search`.
    pub(super) fn query(&mut self, group_id: &str, search: &str, now: Monotonic) -> GroupTelemetry {
        self.expire(now);
        let to_map = |labels: &Labels| -> BTreeMap<String, String> {
            let labels = labels.iter();
            labels
                .map(|(name, value)| ((*name).to_owned(), value.clone()))
                .collect()
        };
        let mut result = GroupTelemetry::default();
        let mut remaining = GroupTelemetry::VALUES_MAX;
        for (id, instance) in self.instances.iter() {
            let Some(values) = &instance.values else { continue };
            let label = |wanted: &str| {
                values
                    .labels
                    .iter()
                    .find(|(name, _)| *name == wanted)
                    .map(|(_, value)| value)
            };
            if label("group_id").is_none_or(|reported| reported != group_id) {
                continue;
            }
            let client_matches = label("client_id").is_some_and(|client_id| client_id.contains(search));
            let mut matching = values.series.iter().filter(|(key, _)| {
                client_matches
                    || key.metric.contains(search)
                    || key.labels.iter().any(|(_, text)| text.contains(search))
            });
            let series = matching.by_ref().take(remaining).map(|(key, value)| ReportedValue {
                metric: key.metric.clone(),
                labels: to_map(&key.labels),
                value: value.number,
                is_counter: value.is_counter,
            });
            let series: Vec<ReportedValue> = series.collect();
            remaining -= series.len();
            result.clients.extend((!series.is_empty()).then(|| ClientReport {
                client_instance_id: id.to_string(),
                age_ms: now.since(values.pushed_at).as_millis() as u64,
                labels: to_map(&values.labels),
                values: series,
            }));
            if matching.next().is_some() {
                result.is_truncated = true;
                break;
            }
        }
        result
    }

    pub(super) fn collect(&mut self, now: Monotonic, samples: &mut Vec<Sample>) {
        self.expire(now);
        for values in self.instances.values().filter_map(|instance| instance.values.as_ref()) {
            values.collect(samples);
        }
        for (metric, count) in [
            (&metrics::TELEMETRY_INSTANCES, self.instances.len()),
            (&metrics::TELEMETRY_INSTANCES_MAX, self.instances_max),
            (&metrics::TELEMETRY_SERIES, self.series),
            (&metrics::TELEMETRY_SERIES_MAX, self.series_max),
        ] {
            samples.push(Sample::count(metric, Vec::new(), count));
        }
        samples.push(Sample::counter(&metrics::TELEMETRY_DROPPED, Vec::new(), self.dropped));
    }

    fn expire(&mut self, now: Monotonic) {
        if now < self.next_expiry_check {
            return;
        }
        self.next_expiry_check = now.plus(EXPIRY_CHECK_INTERVAL);
        self.instances.retain(|_, instance| {
            instance.values.take_if(|values| values.expires_at <= now);
            let lifetime = if instance.connection.is_closed() {
                LIFETIME_MIN
            } else {
                instance.lifetime()
            };
            now.since(instance.requested_at) < lifetime
        });
        self.series = self.instances.values().map(Instance::series_count).sum();
    }

    /// Removes the least recently used instance. Instances without values go first, so that clients that match no
    /// subscription cannot displace those that do.
    fn evict(&mut self) {
        let instances = self.instances.iter();
        let oldest = instances.min_by_key(|(_, instance)| (instance.values.is_some(), instance.requested_at));
        if let Some(instance) = oldest.map(|(id, _)| *id).and_then(|id| self.instances.remove(&id)) {
            self.series -= instance.series_count();
        }
    }
}

impl Instance {
    fn lifetime(&self) -> Duration {
        (3 * self.pacing.interval).max(LIFETIME_MIN)
    }

    fn series_count(&self) -> usize {
        self.values.as_ref().map_or(0, |values| values.series.len())
    }
}

impl Values {
    fn collect(&self, samples: &mut Vec<Sample>) {
        samples.push(Sample::gauge(&metrics::TELEMETRY_INFO, self.labels.clone(), 1));
        let client = self.labels.iter().filter(|(name, _)| CLIENT_LABELS.contains(name));
        for (key, value) in &self.series {
            let mut labels = vec![("metric", key.metric.clone())];
            labels.extend(client.clone().chain(&key.labels).cloned());
            samples.push(if value.is_counter {
                Sample::float_counter(&metrics::TELEMETRY_TOTAL, labels, value.number)
            } else {
                Sample::float_gauge(&metrics::TELEMETRY_VALUE, labels, value.number)
            });
        }
    }
}

/// The labels of a client that every one of its series has. The others are only on `klamm_client_telemetry_info`.
const CLIENT_LABELS: [&str; 3] = ["client_id", "client_instance_id", "group_id"];
const LIFETIME_MIN: Duration = Duration::from_secs(60);
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::super::series::{Point, SeriesKey, SeriesValue};
    use super::*;

    #[test]
    fn a_full_table_evicts_instances_without_values_first() {
        let mut instances = Instances::new(2, 100);
        let client = TelemetryClient::default();
        let subscription = Subscription {
            id: 1,
            metrics: Vec::new(),
            interval_ms: 1000,
        };
        let mut check = |number: u8, pushes: bool, expected: &[u8], series: usize| {
            let id = Uuid([number; 16]);
            let now = Monotonic(number.into());
            instances.touch(id, &client, &subscription, now);
            let point = Point {
                key: SeriesKey::new("m", &BTreeMap::new()).unwrap(),
                value: SeriesValue {
                    number: 1.0,
                    is_counter: false,
                },
                is_delta: false,
            };
            let push = Push {
                points: pushes.then_some(point).into_iter().collect(),
                ..Push::default()
            };
            instances.store(id, &client, push, now);
            let remaining: Vec<u8> = instances.instances.keys().map(|id| id.0[0]).collect();
            assert_eq!((remaining.as_slice(), instances.series), (expected, series));
        };
        check(1, true, &[1], 1);
        check(2, false, &[1, 2], 1);
        check(3, true, &[1, 3], 2);
        check(4, false, &[3, 4], 1);
    }
}
