//! Finds the subjects of the topic that receives records, because data without a schema ID breaks its deserializers.

use std::collections::BTreeMap;
use std::time::Duration;

use klamm_client::ProducerRecord;
use klamm_io::time;
use klamm_record_text::{KeyOrigin, SampleDepth, TopicSchema};
use klamm_registry_client::{RecordPart, RegistryClient};
use klamm_schema::Envelope;

use super::destination::Destination;
use crate::failure::{Failure, bail};
use crate::terminal::printable;
use crate::verbs::Session;

/// The schema of each part that has one.
pub(super) type Subjects = BTreeMap<RecordPart, TopicSchema>;

/// Finds the schemas of `parts`. An outage of the registry is an error. If this user cannot find, reach or read the registry,
/// the topic's records show whether it has schemas.
pub(super) async fn find_subjects(
    destination: &mut Destination<'_>,
    parts: &[RecordPart],
) -> Result<Subjects, Failure> {
    let Destination { session, topic, .. } = *destination;
    if parts.is_empty() {
        return Ok(Subjects::new());
    }
    let options = Vec::from_iter(parts.iter().map(|part| format!("--{part}-format text"))).join(" ");
    let unchecked = format!("Cannot check whether topic {topic} has a schema");
    let lookup = time::timeout(LOOKUP_TIMEOUT, Box::pin(look_up(session, topic, parts))).await;
    let reason = match lookup.unwrap_or_else(|_| Ok(Err("the registry did not respond".to_owned()))) {
        Ok(Ok((registry, subjects))) => return Box::pin(follow_records(destination, registry, parts, subjects)).await,
        Ok(Err(reason)) => bail!(
            "{}. Repeat the command, or pass {options} to send the bytes unchecked.",
            printable(&format!("{unchecked}: {reason}"))
        ),
        Err(failure) if failure.is_cluster_denial() => NO_DISCOVERY.to_owned(),
        Err(failure) => failure.to_string().trim_end_matches('.').to_owned(),
    };
    let Ok(sample) = destination.sample(SampleDepth::Values).await else {
        bail!(
            "{}. To send the bytes unchecked, pass {options}.",
            printable(&format!("{unchecked}, or read its records: {reason}"))
        );
    };
    let with_ids = parts.iter().filter(|part| sample.has_schema(**part));
    Ok(with_ids
        .map(|part| (*part, TopicSchema::unknown(reason.clone())))
        .collect())
}

/// Loads the latest versions. The inner error is the reason for an outage.
async fn look_up(
    session: &Session,
    topic: &str,
    parts: &[RecordPart],
) -> Result<Result<(Option<RegistryClient>, Subjects), String>, Failure> {
    let mut subjects = Subjects::new();
    let registry = session.find_registry().await?;
    for (registry, part) in registry.iter().cycle().zip(parts) {
        match TopicSchema::find(registry, topic, *part).await {
            Err(error) if error.is_unavailable() => return Ok(Err(error.to_string())),
            latest => subjects.extend(latest?.map(|schema| (*part, schema))),
        }
    }
    Ok(Ok((registry, subjects)))
}

async fn follow_records(
    destination: &mut Destination<'_>,
    registry: Option<RegistryClient>,
    parts: &[RecordPart],
    mut subjects: Subjects,
) -> Result<Subjects, Failure> {
    let topic = destination.topic;
    for &part in parts {
        let depth = match (part, subjects.contains_key(&part)) {
            (RecordPart::Value, true) => continue,
            (RecordPart::Key, true) => SampleDepth::Keys,
            (_, false) => SampleDepth::Values,
        };
        let found = subjects.remove(&part);
        if part == RecordPart::Key && found.is_some() {
            destination.key_origin = destination.key_origin.and(Some(KeyOrigin::TopicSubject));
        }
        let schema = match destination.sample(depth).await {
            Ok(sample) => TopicSchema::follow(found, registry.as_ref(), topic, part, sample).await?,
            // A user who may only write can use a topic without a subject.
            Err(error) => found.map(|mut schema| {
                schema.encoder = Err(format!("its keys cannot be read to find their version ({error})"));
                schema
            }),
        };
        subjects.extend(schema.map(|schema| (part, schema)));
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

pub(super) const NO_DISCOVERY: &str =
    "finding the registry requires DescribeConfigs on the cluster, or a profile that was created with --registry URL";
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(15);
