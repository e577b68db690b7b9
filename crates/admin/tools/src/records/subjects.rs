//! Finds the subjects of the topic that receives records, because data without a schema ID breaks its deserializers.

use std::collections::BTreeMap;
use std::time::Duration;

use klamm_client::ProducerRecord;
use klamm_io::time;
use klamm_registry_client::{PayloadEncoder, RecordPart};
use klamm_schema::Envelope;

use crate::failure::{Failure, bail};
use crate::terminal::{Terminal, printable};
use crate::verbs::Session;

/// The latest schema of each part that has a subject.
pub(super) type Subjects = BTreeMap<RecordPart, PayloadEncoder>;

/// Looks up the subjects of `parts`. An outage of the registry is an error. A registry that this user cannot find, reach or read
/// causes only a warning, because most topics do not depend on it.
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
    let options = Vec::from_iter(parts.iter().map(|part| format!("--{part}-format text"))).join(" ");
    // The result is `Ok(Some(reason))` in an outage.
    let lookup = async {
        if let Some(registry) = session.find_registry().await? {
            for part in parts {
                match PayloadEncoder::for_latest(&registry, &part.subject(topic)).await {
                    Err(error) if error.is_unavailable() => return Ok(Some(error.to_string())),
                    latest => subjects.extend(latest?.map(|encoder| (*part, encoder))),
                }
            }
        }
        Ok::<_, Failure>(None)
    };
    let found = time::timeout(LOOKUP_TIMEOUT, Box::pin(lookup)).await;
    let unchecked = format!("Cannot check whether topic {topic} has a schema");
    let reason = match found.unwrap_or_else(|_| Ok(Some("the registry did not respond".to_owned()))) {
        Ok(None) => return Ok(subjects),
        Ok(Some(reason)) => bail!(
            "{}. Repeat the command, or pass {options} to send the bytes unchecked.",
            printable(&format!("{unchecked}: {reason}"))
        ),
        Err(failure) if failure.is_cluster_denial() => format!(
            "finding the registry requires DescribeConfigs on the cluster. Create the profile with --registry URL, or pass \
             {options} to send the bytes unchecked."
        ),
        Err(failure) => failure.to_string(),
    };
    terminal.error_line(printable(&format!("WARN {unchecked}: {reason}")))?;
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

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(15);
