//! Reports a broker's stray data, corrupt segments and remote storage problems, for which Kafka's protocol has no fields.
//!
//! A tool requests the report with an empty tagged field of DescribeLogDirs (KIP-482), which Apache Kafka ignores. The
//! response's field is big-endian, and each text is UTF-8 after its length (4):
//!
//! ```text
//! remote problems, one per line │ corrupt segments (8) │ per log directory: path, stray directories (8), stray bytes (8)
//! ```
//! A second field has one note per line, and in release 0.4.0, a third has one problem per line.

use std::collections::BTreeMap;

use bytes::Bytes;
use klamm_protocol::messages::{DescribeLogDirsRequest, DescribeLogDirsResponse};
use klamm_protocol::private_tags::{STORAGE_NOTES_TAG, STORAGE_PROBLEMS_TAG, STORAGE_REPORT_TAG};

use crate::requests;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StorageReport {
    /// One line for each current problem of remote storage, such as an outage.
    pub remote_problems: Vec<String>,
    /// The number of segments that are known to be corrupt and are not repaired yet.
    pub corrupt_segments: u64,
    /// The stray data by log directory. The paths are those of the response's results.
    pub strays: BTreeMap<String, StrayData>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StrayData {
    pub directories: u64,
    pub bytes: u64,
}

impl StorageReport {
    /// Builds a request for the report and the log directories. It selects no partition, so the response stays small.
    pub fn request() -> DescribeLogDirsRequest {
        requests::tagged_query(STORAGE_REPORT_TAG, Bytes::new())
    }

    pub fn is_requested(request: &DescribeLogDirsRequest) -> bool {
        request
            .unknown_tagged_fields
            .iter()
            .any(|(tag, _)| *tag == STORAGE_REPORT_TAG)
    }

    /// Returns the report in a response, or `None` if the broker sent none or an invalid one.
    pub fn of(response: &DescribeLogDirsResponse) -> Option<Self> {
        let (_, field) = response
            .unknown_tagged_fields
            .iter()
            .find(|(tag, _)| *tag == STORAGE_REPORT_TAG)?;
        let (problems, rest) = split_text(field)?;
        let (corrupt_segments, mut rest) = rest.split_first_chunk()?;
        let mut strays = BTreeMap::new();
        while !rest.is_empty() {
            let (path, entry) = split_text(rest)?;
            let (directories, entry) = entry.split_first_chunk()?;
            let (bytes, entry) = entry.split_first_chunk()?;
            let directories = u64::from_be_bytes(*directories);
            let bytes = u64::from_be_bytes(*bytes);
            strays.insert(path.to_owned(), StrayData { directories, bytes });
            rest = entry;
        }
        let remote_problems = problems.lines().map(str::to_owned).collect();
        Some(Self {
            remote_problems,
            corrupt_segments: u64::from_be_bytes(*corrupt_segments),
            strays,
        })
    }

    /// Returns the states that an operator should know about, as clauses whose subject is the broker.
    pub fn notes_of(response: &DescribeLogDirsResponse) -> Vec<String> {
        Self::lines_of(response, STORAGE_NOTES_TAG)
    }

    /// Returns the states that make the cluster unhealthy, as clauses whose subject is the broker.
    pub fn problems_of(response: &DescribeLogDirsResponse) -> Vec<String> {
        Self::lines_of(response, STORAGE_PROBLEMS_TAG)
    }

    pub(crate) fn lines_of(response: &DescribeLogDirsResponse, wanted: u32) -> Vec<String> {
        let field = response.unknown_tagged_fields.iter().find(|(tag, _)| *tag == wanted);
        let text = field.and_then(|(_, field)| std::str::from_utf8(field).ok());
        text.unwrap_or_default().lines().map(str::to_owned).collect()
    }

    pub fn notes_to_tagged_field(notes: &[String]) -> (u32, Bytes) {
        (STORAGE_NOTES_TAG, notes.join("\n").into())
    }

    pub fn strays_in(&self, log_dir: &str) -> StrayData {
        self.strays.get(log_dir).copied().unwrap_or_default()
    }

    pub fn to_tagged_field(&self) -> (u32, Bytes) {
        let mut field = Vec::new();
        push_text(&mut field, &self.remote_problems.join("\n"));
        field.extend(self.corrupt_segments.to_be_bytes());
        for (path, strays) in &self.strays {
            push_text(&mut field, path);
            field.extend(strays.directories.to_be_bytes());
            field.extend(strays.bytes.to_be_bytes());
        }
        (STORAGE_REPORT_TAG, field.into())
    }
}

fn push_text(field: &mut Vec<u8>, text: &str) {
    field.extend(u32::try_from(text.len()).unwrap_or(u32::MAX).to_be_bytes());
    field.extend(text.as_bytes());
}

fn split_text(bytes: &[u8]) -> Option<(&str, &[u8])> {
    let (length, rest) = bytes.split_first_chunk()?;
    let (text, rest) = rest.split_at_checked(usize::try_from(u32::from_be_bytes(*length)).ok()?)?;
    Some((std::str::from_utf8(text).ok()?, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_round_trips_and_a_truncated_entry_is_rejected() {
        let directories = 2;
        let bytes = 1 << 40;
        let report = StorageReport {
            remote_problems: vec!["a".to_owned(), "bc".to_owned()],
            corrupt_segments: 3,
            strays: [("/data".to_owned(), StrayData { directories, bytes })].into(),
        };
        let (tag, field) = report.to_tagged_field();
        let parse = |length: usize| {
            StorageReport::of(&DescribeLogDirsResponse {
                unknown_tagged_fields: vec![(tag, field.slice(..length))],
                ..Default::default()
            })
        };
        assert_eq!(parse(field.len()), Some(report));
        assert!((0..field.len()).all(|length| parse(length).is_some() == (length == 16)));
    }
}
