//! Finds the subjects of the topic that receives records, because data without a schema ID breaks its deserializers.

use std::collections::BTreeMap;
use std::time::Duration;

use klamm_client::ProducerRecord;
use klamm_io::time;
use klamm_record_text::TopicSchema;
use klamm_registry_client::{RecordPart, RegistryClient};
use klamm_schema::Envelope;

use super::destination::read_sample;
use crate::failure::{Failure, bail};
use crate::terminal::printable;
use crate::verbs::Session;

/// The schema of each part that has one.
pub(super) type Subjects = BTreeMap<RecordPart, TopicSchema>;

/// Looks up the subjects of `parts`. An outage of the registry is an error. If this user cannot find, reach or read the registry,
/// the topic's records show whether it has schemas.
pub(super) async fn find_subjects(session: &Session, topic: &str, parts: &[RecordPart]) -> Result<Subjects, Failure> {
    let mut subjects = Subjects::new();
    if parts.is_empty() {
        return Ok(subjects);
    }
    let options = Vec::from_iter(parts.iter().map(|part| format!("--{part}-format text"))).join(" ");
    // The result is `Ok(Some(reason))` in an outage.
    let lookup = async {
        if let Some(registry) = session.find_registry().await? {
            for part in parts {
                match TopicSchema::find(&registry, topic, *part).await {
                    Err(error) if error.is_unavailable() => return Ok(Some(error.to_string())),
                    latest => subjects.extend(latest?.map(|schema| (*part, schema))),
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
        Err(failure) if failure.is_cluster_denial() => NO_DISCOVERY.to_owned(),
        Err(failure) => failure.to_string().trim_end_matches('.').to_owned(),
    };
    let Ok(sample) = Box::pin(read_sample(session, topic)).await else {
        bail!(
            "{}. To send the bytes unchecked, pass {options}.",
            printable(&format!("{unchecked}, or read its records: {reason}"))
        );
    };
    for part in parts
        .iter()
        .filter(|part| sample.schema_ids(**part).iter().any(Option::is_some))
    {
        subjects.insert(*part, TopicSchema(Err(reason.clone())));
    }
    Ok(subjects)
}

/// Switches the keys' schema to the version that the topic's keys have.
pub(super) async fn follow_keys(
    session: &Session,
    registry: &RegistryClient,
    topic: &str,
    schema: TopicSchema,
) -> Result<TopicSchema, Failure> {
    Ok(match Box::pin(read_sample(session, topic)).await {
        Ok(sample) => schema.follow_keys(registry, topic, &sample).await?,
        Err(error) => TopicSchema(Err(format!("its keys cannot be read to find their version ({error})"))),
    })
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

pub(super) const NO_DISCOVERY: &str =
    "finding the registry requires DescribeConfigs on the cluster, or a profile that was created with --registry URL";
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(15);
