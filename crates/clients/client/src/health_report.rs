//! Reports whether a broker is impaired or has a hung disk, for which Kafka's protocol has no fields.
//!
//! A tool requests the report with an empty tagged field of DescribeLogDirs (KIP-482), which Apache Kafka ignores. A Klamm
//! broker then describes no log directory, because that could wait for the hung disk. The response's field is UTF-8: one
//! line with the impairment, which may be empty, one with `true` or `false` for a blocked disk, and one for each
//! hung log directory.

use bytes::Bytes;
use klamm_protocol::messages::{DescribeLogDirsRequest, DescribeLogDirsResponse};
use klamm_protocol::private_tags::HEALTH_REPORT_TAG;

use crate::requests;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HealthReport {
    /// The reason why the broker should lead no partition, or `None` if there is none.
    pub impairment: Option<String>,
    /// Whether a disk is too slow or too full for appends at the moment. A brief block is normal under load.
    pub has_blocked_disk: bool,
    pub hung_directories: Vec<String>,
}

impl HealthReport {
    pub fn request() -> DescribeLogDirsRequest {
        requests::tagged_query(HEALTH_REPORT_TAG, Bytes::new())
    }

    pub fn is_requested(request: &DescribeLogDirsRequest) -> bool {
        request
            .unknown_tagged_fields
            .iter()
            .any(|(tag, _)| *tag == HEALTH_REPORT_TAG)
    }

    /// Returns the report in a response, or `None` if the broker sent none or an invalid one.
    pub fn of(response: &DescribeLogDirsResponse) -> Option<Self> {
        let (_, field) = response
            .unknown_tagged_fields
            .iter()
            .find(|(tag, _)| *tag == HEALTH_REPORT_TAG)?;
        let (impairment, disks) = std::str::from_utf8(field).ok()?.split_once('\n')?;
        let (is_blocked, directories) = disks.split_once('\n')?;
        Some(Self {
            impairment: (!impairment.is_empty()).then(|| impairment.to_owned()),
            has_blocked_disk: is_blocked.parse().ok()?,
            hung_directories: directories.lines().map(str::to_owned).collect(),
        })
    }

    pub fn to_response(&self) -> DescribeLogDirsResponse {
        let impairment = self.impairment.as_deref().unwrap_or_default();
        let field = format!(
            "{impairment}\n{}\n{}",
            self.has_blocked_disk,
            self.hung_directories.join("\n")
        );
        DescribeLogDirsResponse {
            unknown_tagged_fields: vec![(HEALTH_REPORT_TAG, Bytes::from(field))],
            ..Default::default()
        }
    }

    /// Returns one clause for each problem.
    pub fn problems(&self) -> Vec<String> {
        let hung = self.hung_directories.iter();
        let hung = hung.map(|path| format!("the disk of the log directory {path} hangs"));
        self.impairment.iter().cloned().chain(hung).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_health_report_round_trips_and_a_missing_one_is_not_healthy() {
        let impaired = HealthReport {
            impairment: Some("a thread hangs".to_owned()),
            has_blocked_disk: true,
            hung_directories: vec!["/a".to_owned(), "/b".to_owned()],
        };
        assert_eq!(impaired.problems()[2], "the disk of the log directory /b hangs");
        for report in [impaired, HealthReport::default()] {
            assert_eq!(HealthReport::of(&report.to_response()), Some(report));
        }
        assert_eq!(HealthReport::of(&DescribeLogDirsResponse::default()), None);
    }
}
