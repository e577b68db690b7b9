//! Converts a broker's metrics into Cruise Control's metric types.
//!
//! Cruise Control discards a broker's sample if a broker-level type is missing, so all of them are always reported. Klamm
//! has no request or response queue and does not time its flushes, so those types are 0.

use std::collections::BTreeMap;
use std::time::Duration;

use klamm_io::metrics::{LocalHistogram, Reading, Sample};

use crate::record::{MetricRecord, Subject};

/// The values of a broker's metrics at one time.
#[derive(Default)]
pub(crate) struct Readings {
    /// The counters that are reported as rates, by metric type and subject.
    counters: BTreeMap<(u8, Subject), f64>,
    /// The values that are reported as they are.
    gauges: BTreeMap<(u8, Subject), f64>,
}

impl Readings {
    /// `cpu_time` is the process's CPU time per core, and `sizes` has the topic, number and size of every local replica.
    pub(crate) fn new(samples: &[Sample], cpu_time: Duration, sizes: impl Iterator<Item = (String, i32, u64)>) -> Self {
        let mut readings = Self::default();
        readings
            .counters
            .insert((CPU_UTILIZATION, Subject::Broker), cpu_time.as_secs_f64());
        readings.gauges.insert((HANDLER_IDLE, Subject::Broker), 1.0);
        let sizes = sizes
            .map(|(topic, partition, bytes)| ((PARTITION_SIZE, Subject::Partition(topic, partition)), bytes as f64));
        readings.gauges.extend(sizes);
        samples.iter().for_each(|sample| readings.add(sample));
        readings
    }

    fn add(&mut self, sample: &Sample) {
        let label = |name: &str| {
            sample
                .labels
                .iter()
                .find(|(key, _)| *key == name)
                .map(|(_, value)| value.as_str())
        };
        let name = sample.metric.name;
        match &sample.reading {
            Reading::Counter(count) => {
                let Some((_, broker, topic)) = TRAFFIC
                    .iter()
                    .find(|(suffix, ..)| name.strip_prefix(TRAFFIC_PREFIX) == Some(suffix))
                else {
                    return;
                };
                let key = label("topic").map_or((*broker, Subject::Broker), |name| {
                    (*topic, Subject::Topic(name.to_owned()))
                });
                self.counters.insert(key, *count as f64);
            }
            Reading::FloatGauge(idle) if name == HANDLER_IDLE_NAME => {
                self.gauges.insert((HANDLER_IDLE, Subject::Broker), *idle);
            }
            Reading::Durations { count, recent } => {
                let request = REQUESTS.iter().position(|request| Some(*request) == label("request"));
                let phase = PHASES.iter().position(|phase| *phase == name);
                if let Some((request, phase)) = request.zip(phase) {
                    self.counters
                        .insert((REQUEST_RATES + request as u8, Subject::Broker), *count as f64);
                    self.add_times(2 * (phase * REQUESTS.len() + request) as u8, recent);
                }
            }
            _ => {}
        }
    }

    /// Adds the statistics of one request type and phase, which is at `offset` in both ranges of metric types.
    fn add_times(&mut self, offset: u8, micros: &LocalHistogram) {
        let ms = |quantile: f64| micros.quantile(quantile) as f64 / 1000.0;
        // The histogram has no sum, so the mean is taken over its percentiles.
        let mean = (0..100)
            .map(|percentile| ms((f64::from(percentile) + 0.5) / 100.0))
            .sum::<f64>()
            / 100.0;
        for (kind, value) in [
            (MAX_AND_MEAN, ms(1.0)),
            (MAX_AND_MEAN + 1, mean),
            (PERCENTILES, ms(0.5)),
            (PERCENTILES + 1, ms(0.999)),
        ] {
            self.gauges.insert((kind + offset, Subject::Broker), value);
        }
    }

    /// Returns the records for the time since `previous`. A counter that fell has a rate of 0: a topic's counter falls when
    /// the topic is deleted and created again.
    pub(crate) fn records_since(&self, previous: &Self, elapsed: Duration) -> Vec<MetricRecord> {
        let broker_kinds =
            (0..=LAST_KIND).filter(|kind| *kind != PARTITION_SIZE && TRAFFIC.iter().all(|(.., topic)| topic != kind));
        let mut values: BTreeMap<(u8, Subject), f64> =
            broker_kinds.map(|kind| ((kind, Subject::Broker), 0.0)).collect();
        values.extend(self.gauges.clone());
        for (key, count) in &self.counters {
            let increase = count - previous.counters.get(key).copied().unwrap_or(0.0);
            values.insert(key.clone(), increase.max(0.0) / elapsed.as_secs_f64().max(0.001));
        }
        values
            .into_iter()
            .map(|((kind, subject), value)| MetricRecord { kind, subject, value })
            .collect()
    }

    /// Drops the values that [`Self::records_since`] does not need from a previous reading.
    pub(crate) fn into_baseline(self) -> Self {
        Self {
            gauges: BTreeMap::new(),
            ..self
        }
    }
}

const TRAFFIC_PREFIX: &str = "kafka_server_brokertopicmetrics_";
/// The traffic counters, each with its metric type for the broker and for one topic.
const TRAFFIC: [(&str, u8, u8); 7] = [
    ("bytesin_total", 0, 2),
    ("bytesout_total", 1, 3),
    ("replicationbytesin_total", 6, 11),
    ("replicationbytesout_total", 7, 12),
    ("totalproducerequests_total", 8, 13),
    ("totalfetchrequests_total", 9, 14),
    ("messagesin_total", 10, 15),
];
/// The request types and the phases, in the order of their metric types.
const REQUESTS: [&str; 3] = ["Produce", "FetchConsumer", "FetchFollower"];
const PHASES: [&str; 3] = [
    "kafka_network_requestmetrics_requestqueuetimems",
    "kafka_network_requestmetrics_totaltimems",
    "kafka_network_requestmetrics_localtimems",
];
const HANDLER_IDLE_NAME: &str = "kafka_server_kafkarequesthandlerpool_requesthandleravgidle_percent";

const PARTITION_SIZE: u8 = 4;
const CPU_UTILIZATION: u8 = 5;
const REQUEST_RATES: u8 = 16;
const HANDLER_IDLE: u8 = 19;
/// The first of the metric types with the maximum and the mean of a request time.
const MAX_AND_MEAN: u8 = 22;
/// The first of the metric types with the median and the 99.9th percentile of a request time.
const PERCENTILES: u8 = 43;
const LAST_KIND: u8 = 62;

#[cfg(test)]
mod tests {
    use klamm_io::metrics::Metric;

    use super::*;

    static BYTES_IN: Metric = Metric {
        name: "kafka_server_brokertopicmetrics_bytesin_total",
        mbean: None,
        help: "",
    };
    static TOTAL_TIME: Metric = Metric {
        name: PHASES[1],
        mbean: None,
        help: "",
    };

    fn readings(seconds: u64) -> Readings {
        let mut recent = Box::new(LocalHistogram::default());
        recent.record(4000, 10);
        let samples = [
            Sample::counter(&BYTES_IN, vec![("topic", "t".to_owned())], 100 * seconds),
            Sample {
                metric: &TOTAL_TIME,
                labels: vec![("request", "FetchConsumer".to_owned())],
                reading: Reading::Durations {
                    count: 3 * seconds,
                    recent,
                },
            },
        ];
        Readings::new(
            &samples,
            Duration::from_secs(seconds) / 4,
            [("t".to_owned(), 0, 77)].into_iter(),
        )
    }

    #[test]
    fn counters_become_rates_and_every_broker_type_is_present() {
        let records = readings(100).records_since(&readings(40).into_baseline(), Duration::from_secs(60));
        let value = |kind: u8| {
            records
                .iter()
                .find(|record| record.kind == kind)
                .map(|record| record.value)
        };
        assert_eq!([2, 4, 5, 17, 20].map(value), [100.0, 77.0, 0.25, 3.0, 0.0].map(Some));
        for kind in [30, 31, 51, 52] {
            assert!(value(kind).is_some_and(|ms| (4.0..=5.0).contains(&ms)), "{kind}");
        }
        assert_eq!(
            records
                .iter()
                .filter(|record| record.subject == Subject::Broker)
                .count(),
            55
        );
    }
}
