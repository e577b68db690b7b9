//! Finds the subjects of the topic that receives records, because data without a schema ID breaks its deserializers.

use std::collections::BTreeMap;
use std::time::Duration;

use klamm_client::ProducerRecord;
use klamm_io::time;
use klamm_registry_client::{PayloadEncoder, RecordPart};
use klamm_schema::Envelope;

use crate::failure::{Failure, failure};
use crate::terminal::{Terminal, printable};
use crate::verbs::Session;

/// The latest schema of each part that has a subject.
pub(super) type Subjects = BTreeMap<RecordPart, PayloadEncoder>;

/// Looks up the subjects of `parts`. A failing registry causes only a warning, because most topics do not depend on it.
pub(super) async fn find_subjects(
    session: &Session,
    topic: &str,
    parts: &[RecordPart],
    terminal: &mut Terminal<'_>,
) -> Result<Subjects, Failure> {
    let mut subjects = Subjects::new();
    if parts.is_empty() {
        return Ok(subjects);
    }
    let lookup = async {
        if let Some(registry) = session.find_registry().await? {
            for part in parts {
                let latest = PayloadEncoder::for_latest(&registry, &part.subject(topic)).await?;
                subjects.extend(latest.map(|encoder| (*part, encoder)));
            }
        }
        Ok(())
    };
    let found = time::timeout(LOOKUP_TIMEOUT, Box::pin(lookup)).await;
    if let Err(failure) = found.unwrap_or_else(|_| Err(failure!("the lookup timed out."))) {
        let mut reason = failure.to_string();
        if failure.is_cluster_denial() {
            let options = Vec::from_iter(parts.iter().map(|part| format!("--{part}-format text")));
            reason = format!(
                "finding the registry requires DescribeConfigs on the cluster. Create the profile with --registry URL, or \
                 pass {} to send the bytes unchecked.",
                options.join(" ")
            );
        }
        let warning = format!("WARN Cannot check whether topic {topic} has a schema: {reason}");
        terminal.error_line(printable(&warning))?;
    }
    Ok(subjects)
}

/// Finds the schema ID in the header or the prefix of a key or value.
pub(super) fn find_envelope(record: &ProducerRecord, part: RecordPart) -> Option<Envelope<'_>> {
    let header = record.headers.iter().rfind(|(name, _)| name == part.header_name());
    let header = header.and_then(|(_, value)| value.as_deref());
    let payload = match part {
        RecordPart::Key => &record.key,
        RecordPart::Value => &record.value,
    };
    Envelope::parse(header, payload.as_deref()?)
}

pub(super) fn payload_mut(record: &mut ProducerRecord, part: RecordPart) -> &mut Option<bytes::Bytes> {
    match part {
        RecordPart::Key => &mut record.key,
        RecordPart::Value => &mut record.value,
    }
}

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);
