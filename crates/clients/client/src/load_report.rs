//! Reports a broker's produce latency and the traffic of its partitions, for which Kafka's protocol has no fields.
//!
//! The balancer requests the report with a tagged field of DescribeLogDirs (KIP-482), which Apache Kafka ignores. The
//! request's field is one byte, which is 1 if the traffic is wanted. The response's field is big-endian:
//!
//! ```text
//! produce p99 in microseconds, 0 if unknown (8) │ per partition: name length (1), topic, partition (4), bytes (8)
//! ```

use std::time::Duration;

use bytes::Bytes;
use klamm_protocol::messages::{DescribeLogDirsRequest, DescribeLogDirsResponse};
use klamm_protocol::private_tags::LOAD_REPORT_TAG;
use klamm_types::TopicPartition;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LoadReport {
    /// The recent 99th percentile of the time until produce requests are replicated, or `None` if there were too few.
    pub produce_p99: Option<Duration>,
    /// The bytes that clients have produced to and consumed from each partition since the broker opened it.
    pub traffic: Vec<(TopicPartition, u64)>,
}

/// The parts of a report that a request selects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoadQuery {
    Latency = 0,
    LatencyAndTraffic = 1,
}

impl LoadQuery {
    /// Returns the query in a request, or `None` if the request does not ask for a report.
    pub fn of(request: &DescribeLogDirsRequest) -> Option<Self> {
        let (_, field) = request
            .unknown_tagged_fields
            .iter()
            .find(|(tag, _)| *tag == LOAD_REPORT_TAG)?;
        Some(if field.first() == Some(&1) {
            Self::LatencyAndTraffic
        } else {
            Self::Latency
        })
    }

    pub fn to_tagged_field(self) -> (u32, Bytes) {
        (LOAD_REPORT_TAG, vec![self as u8].into())
    }
}

impl LoadReport {
    /// Returns the report in a response, or `None` if the broker sent none or an invalid one.
    pub fn of(response: &DescribeLogDirsResponse) -> Option<Self> {
        let (_, field) = response
            .unknown_tagged_fields
            .iter()
            .find(|(tag, _)| *tag == LOAD_REPORT_TAG)?;
        let (micros, mut rest) = field.split_first_chunk()?;
        let mut traffic = Vec::new();
        while let Some((length, entry)) = rest.split_first() {
            let (topic, entry) = entry.split_at_checked(usize::from(*length))?;
            let (partition, entry) = entry.split_first_chunk()?;
            let (bytes, entry) = entry.split_first_chunk()?;
            let name = TopicPartition::new(std::str::from_utf8(topic).ok()?, i32::from_be_bytes(*partition));
            traffic.push((name, u64::from_be_bytes(*bytes)));
            rest = entry;
        }
        let produce_p99 = Some(Duration::from_micros(u64::from_be_bytes(*micros))).filter(|time| !time.is_zero());
        Some(Self { produce_p99, traffic })
    }

    pub fn to_tagged_field(&self) -> (u32, Bytes) {
        let micros = self
            .produce_p99
            .map_or(0, |time| u64::try_from(time.as_micros()).unwrap_or(u64::MAX).max(1));
        let mut field = micros.to_be_bytes().to_vec();
        for (name, bytes) in &self.traffic {
            // A valid topic name has at most 249 bytes.
            let Ok(length) = u8::try_from(name.topic.len()) else {
                continue;
            };
            field.push(length);
            field.extend(name.topic.as_bytes());
            field.extend(name.partition.0.to_be_bytes());
            field.extend(bytes.to_be_bytes());
        }
        (LOAD_REPORT_TAG, field.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_round_trips_and_a_truncated_one_is_rejected() {
        let report = LoadReport {
            produce_p99: Some(Duration::from_micros(1500)),
            traffic: vec![(TopicPartition::new("orders", 3), 1 << 40)],
        };
        let (tag, field) = report.to_tagged_field();
        let parse = |length: usize| {
            LoadReport::of(&DescribeLogDirsResponse {
                unknown_tagged_fields: vec![(tag, field.slice(..length))],
                ..Default::default()
            })
        };
        assert_eq!(parse(field.len()), Some(report));
        assert!((0..field.len()).all(|length| parse(length).is_some() == (length == 8)));
        assert_eq!(LoadReport::of(&DescribeLogDirsResponse::default()), None);
    }
}
