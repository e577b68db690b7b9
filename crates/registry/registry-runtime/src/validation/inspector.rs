//! Validates the keys and values of one batch, during the leader's own pass over its records.

use std::mem;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use klamm_config::{SchemaValidation, SubjectStrategy};
use klamm_records::Record;
use klamm_records::validate::{RecordInspector, RejectedRecords};
use klamm_schema::{Envelope, KEY_SCHEMA_ID_HEADER, PayloadError, Schema, SchemaId, VALUE_SCHEMA_ID_HEADER};
use klamm_types::Uuid;

use super::accepted_schemas::{MessagePath, SchemaUse};
use super::lookup::Registration;
use super::{Stage, ValidationPass};

/// The validation of one batch in one stage.
pub struct SchemaInspector<'a> {
    pass: &'a ValidationPass<'a>,
    topic: ValidatedTopic<'a>,
    /// For keys and for values, the schemas that the batch has used, newest first.
    recent: [[Option<RecentSchema>; RECENT_SCHEMAS_MAX]; 2],
    lookups_count: usize,
    rejected: RejectedRecords,
    progress: Progress,
}

/// A topic that has schema validation enabled.
#[derive(Clone, Copy, Debug)]
pub struct ValidatedTopic<'a> {
    pub name: &'a str,
    pub id: Uuid,
    pub settings: SchemaValidation,
}

/// The key or the value of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Part {
    Key,
    Value,
}

/// The reason why a key or value is not accepted.
pub(super) enum Problem {
    /// The data has no schema ID, so it is invalid in every state of the registry.
    MissingId,
    /// The data is invalid, provided that the registry's state is current.
    Invalid(String),
    /// The registry's state does not allow a decision.
    Unknown(String),
    /// The work is too expensive for a network thread.
    Deferred,
    /// The work is too expensive for any stage.
    Abandoned(String),
}

enum Progress {
    Inspecting,
    /// The list of rejected records is full, so the remaining records are skipped.
    Rejected,
    NeedsNextStage,
    Undecided(String),
}

struct RecentSchema {
    id: SchemaId,
    path: MessagePath,
    /// The parsed schema, if the topic checks payloads.
    schema: Option<Arc<Schema>>,
}

impl<'a> SchemaInspector<'a> {
    /// Returns `None` if the topic's batches need a later stage than that of `pass`.
    pub fn new(pass: &'a ValidationPass<'a>, topic: ValidatedTopic<'a>) -> Option<Self> {
        (pass.stage != Stage::Inline || !topic.settings.checks_payload).then(|| Self {
            pass,
            topic,
            recent: Default::default(),
            lookups_count: 0,
            rejected: RejectedRecords::default(),
            progress: Progress::Inspecting,
        })
    }

    /// Returns the reason if no later stage can decide about the batch either.
    pub fn undecided_reason(&self) -> Option<&str> {
        match &self.progress {
            Progress::Undecided(reason) => Some(reason),
            _ => None,
        }
    }

    #[inline]
    fn check(&mut self, part: Part, record: &Record<'_>) -> Result<(), Problem> {
        let (strategy, data) = match part {
            Part::Key => (self.topic.settings.key, record.key),
            Part::Value => (self.topic.settings.value, record.value),
        };
        let (Some(strategy), Some(data)) = (strategy, data) else {
            return Ok(());
        };
        let Some(envelope) = Envelope::parse(part.find_header(record), data) else {
            return Err(Problem::MissingId);
        };
        let mut recent = self.recent[part as usize].iter().flatten();
        match recent.find(|recent| recent.id == envelope.id && recent.path.matches(&envelope)) {
            Some(RecentSchema { schema: None, .. }) => Ok(()),
            Some(RecentSchema {
                schema: Some(schema), ..
            }) => self.check_payload(schema, &envelope),
            None => self.check_new_schema(part, strategy, &envelope),
        }
    }

    #[inline(never)]
    fn check_new_schema(
        &mut self,
        part: Part,
        strategy: SubjectStrategy,
        envelope: &Envelope<'_>,
    ) -> Result<(), Problem> {
        let Registration { path, schema } = self.find_registration(part, strategy, envelope)?;
        let result = schema
            .as_ref()
            .map_or(Ok(()), |schema| self.check_payload(schema, envelope));
        let recent = &mut self.recent[part as usize];
        recent.rotate_right(1);
        recent[0] = path.map(|path| RecentSchema {
            id: envelope.id,
            path,
            schema,
        });
        result
    }

    fn find_registration(
        &mut self,
        part: Part,
        strategy: SubjectStrategy,
        envelope: &Envelope<'_>,
    ) -> Result<Registration, Problem> {
        let pass = self.pass;
        if self.topic.settings.checks_payload {
            return pass.look_up(&self.topic, part, strategy, envelope);
        }
        let accepted = pass.state.accepted.local();
        let schema_use = SchemaUse {
            topic_id: self.topic.id,
            part,
            strategy,
            id: envelope.id,
        };
        let path = accepted.lock().find(pass.generation, &schema_use, envelope);
        if path.is_some() {
            return Ok(Registration { path, schema: None });
        }
        self.lookups_count += 1;
        if pass.stage == Stage::Inline && self.lookups_count > INLINE_LOOKUPS_MAX {
            return Err(Problem::Deferred);
        }
        let registration = pass.look_up(&self.topic, part, strategy, envelope)?;
        if let Some(path) = registration.path {
            accepted.lock().insert(pass.generation, schema_use, path);
        }
        Ok(registration)
    }

    #[inline(never)]
    fn check_payload(&self, schema: &Schema, envelope: &Envelope<'_>) -> Result<(), Problem> {
        self.pass.check_deadline()?;
        schema
            .validate(envelope)
            .map_err(|error| Problem::mismatch(envelope.id, &error))
    }

    #[cold]
    fn record_problem(&mut self, index: u32, part: Part, problem: Problem) {
        let is_current = self.pass.stage == Stage::AfterBarrier;
        self.progress = match problem {
            Problem::MissingId => {
                let reason = format!(
                    "it has no valid schema ID as its prefix or in the header {}",
                    part.header_name()
                );
                self.reject(index, part, &reason)
            }
            Problem::Invalid(reason) if is_current => self.reject(index, part, &reason),
            Problem::Unknown(reason) if is_current => Progress::Undecided(sanitize(&reason)),
            Problem::Abandoned(reason) => Progress::Undecided(reason),
            Problem::Invalid(_) | Problem::Unknown(_) | Problem::Deferred => Progress::NeedsNextStage,
        };
    }

    fn reject(&mut self, index: u32, part: Part, reason: &str) -> Progress {
        self.rejected.add(
            index,
            format!("The {} failed schema validation: {}", part.name(), sanitize(reason)),
        );
        if self.rejected.count() < REJECTED_RECORDS_MAX {
            Progress::Inspecting
        } else {
            Progress::Rejected
        }
    }
}

impl RecordInspector for SchemaInspector<'_> {
    fn inspect(&mut self, index: u32, record: &Record<'_>) {
        if !matches!(self.progress, Progress::Inspecting) {
            return;
        }
        if let Err(problem) = self.check(Part::Key, record) {
            self.record_problem(index, Part::Key, problem);
        } else if let Err(problem) = self.check(Part::Value, record) {
            self.record_problem(index, Part::Value, problem);
        }
    }

    fn finish(&mut self) -> Option<RejectedRecords> {
        if !matches!(self.progress, Progress::Inspecting | Progress::Rejected) {
            return None;
        }
        let count = self.rejected.count() as u64;
        if count > 0 {
            self.pass.state.rejected_records.fetch_add(count, Ordering::Relaxed);
        }
        Some(mem::take(&mut self.rejected))
    }
}

impl Part {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Key => "key",
            Self::Value => "value",
        }
    }

    fn header_name(self) -> &'static str {
        match self {
            Self::Key => KEY_SCHEMA_ID_HEADER,
            Self::Value => VALUE_SCHEMA_ID_HEADER,
        }
    }

    /// Returns the value of the last schema ID header, which is the one that deserializers use.
    #[inline]
    fn find_header<'r>(self, record: &Record<'r>) -> Option<&'r [u8]> {
        if record.headers.is_empty() {
            return None;
        }
        let name = self.header_name().as_bytes();
        record.headers.iter().filter(|header| header.key == name).last()?.value
    }
}

impl Problem {
    pub(super) fn mismatch(id: SchemaId, error: &PayloadError) -> Self {
        Self::Invalid(format!("the payload does not match {id}: {error}"))
    }
}

/// Shortens a reason to one line for responses and the broker's log, because it may quote a schema or a payload.
fn sanitize(reason: &str) -> String {
    reason[..reason.floor_char_boundary(REASON_BYTES_MAX)].replace(char::is_control, " ")
}

const RECENT_SCHEMAS_MAX: usize = 8;
const INLINE_LOOKUPS_MAX: usize = 16;
const REJECTED_RECORDS_MAX: usize = 1_000;
const REASON_BYTES_MAX: usize = 512;
