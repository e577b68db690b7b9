//! Translates the schema IDs of copied records to those of the destination's registry. It registers nothing, because the
//! order of the records would decide which version becomes the latest. The errors are lowercase clauses.

use std::collections::BTreeMap;

use bytes::Bytes;
use klamm_client::ProducerRecord;
use klamm_registry_client::{ErrorKind, RecordPart, RegistryClient, RegistryError};
use klamm_schema::{Schema, SchemaId};

use super::destination::Destination;
use super::selection::SelectionArgs;
use super::subjects::{NO_DISCOVERY, Subjects, find_envelope, find_subjects, payload_mut};
use crate::failure::Failure;
use crate::verbs::Session;

pub(super) struct SchemaMapper<'a> {
    /// The source and the destination.
    sessions: [&'a Session; 2],
    topics: [&'a str; 2],
    /// The registries of both sides, or `None` until a record has a schema ID.
    registries: Option<[Option<RegistryClient>; 2]>,
    /// The parts that need a check.
    parts: Vec<RecordPart>,
    subjects: Subjects,
    mappings: BTreeMap<(RecordPart, SchemaId), Mapping>,
}

enum Mapping {
    /// The bytes only look like a schema ID.
    Plain,
    Same,
    Other(i32, Schema),
}

impl<'a> SchemaMapper<'a> {
    pub(super) async fn new(
        selection: &'a SelectionArgs,
        source: &'a Session,
        destination: &mut Destination<'a>,
    ) -> Result<Self, Failure> {
        let (target, topic) = (destination.session, destination.topic);
        let mut parts = selection.formats.automatic_parts();
        let subjects = find_subjects(destination, &parts).await?;
        // Within one registry, every ID stays valid.
        if std::ptr::eq(source, target) {
            parts.retain(|part| subjects.contains_key(part));
        }
        Ok(Self {
            sessions: [source, target],
            topics: [&selection.topic, topic],
            registries: None,
            parts,
            subjects,
            mappings: BTreeMap::new(),
        })
    }

    /// Replaces the record's schema IDs.
    pub(super) async fn map(&mut self, record: &mut ProducerRecord) -> Result<(), String> {
        for index in 0..self.parts.len() {
            let part = self.parts[index];
            if payload_mut(record, part).is_some() {
                let mapped = self.map_part(record, part).await;
                let explain = |reason| format!("{reason}; to copy the bytes unchanged, use --{part}-format text");
                mapped.map_err(explain)?;
            }
        }
        Ok(())
    }

    async fn map_part(&mut self, record: &mut ProducerRecord, part: RecordPart) -> Result<(), String> {
        let envelope = find_envelope(record, part);
        if let Some(id) = envelope.map(|envelope| envelope.id)
            && !self.mappings.contains_key(&(part, id))
        {
            if self.mappings.len() == MAPPINGS_MAX {
                return Err(format!("the topic seems to have more than {MAPPINGS_MAX} schema IDs"));
            }
            let mapping = Box::pin(self.find_mapping(part, id)).await?;
            self.mappings.insert((part, id), mapping);
        }
        let found = envelope.and_then(|envelope| Some((envelope, self.mappings.get(&(part, envelope.id))?)));
        match found {
            Some((envelope, Mapping::Other(id, schema))) => {
                let invalid = |error| format!("the {part} does not match {}: {error}", envelope.id);
                schema.validate(&envelope).map_err(invalid)?;
                let is_prefix = envelope.header_rest.is_none();
                let rest = envelope.header_rest.unwrap_or(envelope.body);
                let replaced = Some(Bytes::from([&[0][..], &id.to_be_bytes(), rest].concat()));
                if is_prefix {
                    *payload_mut(record, part) = replaced;
                } else if let Some((_, value)) = record.headers.iter_mut().rfind(|(name, _)| name == part.header_name())
                {
                    *value = replaced;
                }
                Ok(())
            }
            None | Some((_, Mapping::Plain)) if self.has_subject(part) => Err(format!(
                "the {part} has no schema, but the destination has the subject {}",
                part.subject(self.topics[1])
            )),
            None if self.subjects.contains_key(&part) => Err(format!(
                "the {part} has no schema ID, but the destination's records have one"
            )),
            _ => Ok(()),
        }
    }

    fn has_subject(&self, part: RecordPart) -> bool {
        self.subjects.get(&part).is_some_and(|schema| schema.has_subject)
    }

    async fn find_mapping(&mut self, part: RecordPart, id: SchemaId) -> Result<Mapping, String> {
        let [source_subject, subject] = self.topics.map(|topic| part.subject(topic));
        let has_subject = self.has_subject(part);
        let registries = self.find_registries().await?;
        let (source, target) = match registries {
            // Within one cluster, the ID stays valid even if this user cannot see the registry.
            [None, _] if std::ptr::eq(self.sessions[0], self.sessions[1]) => return Ok(Mapping::Same),
            [None, _] => {
                return Err(format!(
                    "the {part} seems to have {id}, but the source's registry is unknown; {NO_DISCOVERY}"
                ));
            }
            [Some(source), target] => (source, target),
        };
        let Some(schema) = if_found(source.schema(id, &source_subject).await)? else {
            return Ok(Mapping::Plain);
        };
        if let Some(target) = target {
            if let Some(number) = if_found(target.look_up(&subject, &schema, false).await)? {
                // A GUID is the same in every registry.
                if matches!(id, SchemaId::Number(old) if old != number) {
                    let compiled = source.compile(&schema).await.map_err(|error| error.to_string())?;
                    return Ok(Mapping::Other(number, compiled));
                }
                return Ok(Mapping::Same);
            }
            // The clusters can share a registry, or the subjects can be named after records.
            if !has_subject
                && if_found(target.schema(id, &subject).await)?
                    .is_some_and(|other| other.schema == schema.schema && other.references == schema.references)
            {
                return Ok(Mapping::Same);
            }
        }
        Err(format!(
            "the {part} has {id}, whose schema the destination's subject lacks or this user cannot see; \
             register it there with klamm schema create {subject} FILE{}",
            self.sessions[1].cluster_option()
        ))
    }

    async fn find_registries(&mut self) -> Result<[Option<RegistryClient>; 2], String> {
        if let Some(registries) = &self.registries {
            return Ok(registries.clone());
        }
        let explain = |failure: Failure| {
            if failure.is_cluster_denial() {
                return Ok(None);
            }
            Err(failure.to_string().trim_end_matches('.').to_owned())
        };
        let source = self.sessions[0].find_registry().await.or_else(explain)?;
        let target = self.sessions[1].find_registry().await.or_else(explain)?;
        Ok(self.registries.insert([source, target]).clone())
    }
}

fn if_found<T>(result: Result<T, RegistryError>) -> Result<Option<T>, String> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result
            .map(Some)
            .map_err(|error| format!("a request to a schema registry failed: {error}")),
    }
}

/// Binary data can look like a schema ID by chance, and each such ID costs a request to the registry.
const MAPPINGS_MAX: usize = 1000;
