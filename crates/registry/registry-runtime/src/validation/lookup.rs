//! Finds the subject of a key or value, and checks in the registry's state that the subject has its schema.

use std::sync::Arc;

use klamm_config::SubjectStrategy;
use klamm_registry::RegistryState;
use klamm_schema::{Envelope, Schema, SchemaId, SchemaType};

use super::accepted_schemas::MessagePath;
use super::inspector::{Part, Problem, ValidatedTopic};
use super::{PASS_DURATION_MAX, Stage, ValidationPass};

/// A schema that is registered in the subject of a key or value.
pub(super) struct Registration {
    /// The records of this schema ID that have the same subject, or `None` if the path is too long to cache.
    pub(super) path: Option<MessagePath>,
    /// The parsed schema, if the topic checks payloads.
    pub(super) schema: Option<Arc<Schema>>,
}

impl ValidationPass<'_> {
    pub(super) fn look_up(
        &self,
        topic: &ValidatedTopic<'_>,
        part: Part,
        strategy: SubjectStrategy,
        envelope: &Envelope<'_>,
    ) -> Result<Registration, Problem> {
        self.check_deadline()?;
        let id = envelope.id;
        let (subject, path) = match strategy {
            SubjectStrategy::Topic => (format!("{}-{}", topic.name, part.name()), Some(MessagePath::ANY)),
            SubjectStrategy::Record => self.find_record_name(envelope)?,
            SubjectStrategy::TopicRecord => {
                let (name, path) = self.find_record_name(envelope)?;
                (format!("{}-{name}", topic.name), path)
            }
        };
        self.read(|state| {
            if state.subject_has(&subject, id) {
                return Ok(());
            }
            Err(not_found(
                state,
                format!("{id} is not registered in the subject {subject}"),
            ))
        })?;
        let schema = topic
            .settings
            .checks_payload
            .then(|| self.load_schema(&subject, id))
            .transpose()?;
        Ok(Registration { path, schema })
    }

    pub(super) fn check_deadline(&self) -> Result<(), Problem> {
        if self
            .deadline
            .is_some_and(|deadline| self.validator.io.clock.monotonic() > deadline)
        {
            return Err(Problem::Abandoned(format!(
                "validation took more than {PASS_DURATION_MAX:?}; send smaller requests"
            )));
        }
        Ok(())
    }

    fn find_record_name(&self, envelope: &Envelope<'_>) -> Result<(String, Option<MessagePath>), Problem> {
        let id = envelope.id;
        let schema = self.load_schema(DEFAULT_CONTEXT, id)?;
        let name = schema
            .record_name(envelope)
            .map_err(|error| Problem::mismatch(id, &error))?;
        let name = name.ok_or_else(|| {
            Problem::Invalid(format!(
                "{id} has no record name, which the topic's subject name strategy needs"
            ))
        })?;
        let path = match schema.schema_type() {
            SchemaType::Protobuf => envelope.message_indexes().and_then(MessagePath::new),
            SchemaType::Avro | SchemaType::Json => Some(MessagePath::ANY),
        };
        Ok((name.into_owned(), path))
    }

    /// Returns the parsed schema that has this ID in the context of `subject`.
    fn load_schema(&self, subject: &str, id: SchemaId) -> Result<Arc<Schema>, Problem> {
        let unusable = |reason: String| Problem::Unknown(format!("cannot parse {id}: {reason}"));
        let source = self.read(|state| {
            let source = state.source(subject, id).map_err(|error| unusable(error.message))?;
            source.ok_or_else(|| not_found(state, format!("{id} is not registered")))
        })?;
        let guid = source.guid();
        if let Some(parsed) = self.state.parsed.lock().get(guid, &source) {
            return parsed.map_err(unusable);
        }
        if self.stage == Stage::Inline {
            return Err(Problem::Deferred);
        }
        let parsed = source.parse().map(Arc::new).map_err(|error| error.message);
        let bytes = source.size_bytes() + parsed.as_ref().map_or_else(String::len, |schema| schema.weight());
        let evicted = self.state.parsed.lock().insert(guid, source, parsed.clone(), bytes);
        // Network threads take the same lock, so large schemas are freed after it is released.
        drop(evicted);
        parsed.map_err(unusable)
    }

    fn read<T>(&self, query: impl FnOnce(&RegistryState) -> Result<T, Problem>) -> Result<T, Problem> {
        let result = self.validator.registry.read(query);
        result.unwrap_or_else(|| Err(Problem::Unknown("the schema registry is loading".to_owned())))
    }
}

fn not_found(state: &RegistryState, reason: String) -> Problem {
    if state.is_complete() {
        Problem::Invalid(reason)
    } else {
        Problem::Unknown(format!(
            "{reason}, unless it is in an unreadable record of the schema registry's topic"
        ))
    }
}

/// The subject that selects the default context.
const DEFAULT_CONTEXT: &str = "";
