//! Converts the key or value of a form to bytes, by the rules of `klamm produce`.

use klamm_metadata::TopicImage;
use klamm_record_text::{KeyOrigin, SampleDepth, TopicSchema, write_compact_json};
use klamm_registry_client::{ErrorKind, PayloadEncoder, RecordPart};
use klamm_schema::{Envelope, SchemaId};
use serde::de::IgnoredAny;

use super::message;
use crate::cluster::Cluster;
use crate::cluster::schemas::query;
use crate::failure::Failure;
use crate::visitor::Visitor;

/// The inputs for the key or for the value.
#[derive(PartialEq, Eq)]
pub(super) struct PartInput<'a> {
    pub(super) text: Option<String>,
    pub(super) format: &'a str,
    pub(super) subject: &'a str,
    pub(super) message_name: &'a str,
}

pub(super) struct PartEncoder<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) visitor: &'a Visitor,
    pub(super) topic: &'a TopicImage,
    pub(super) part: RecordPart,
}

impl PartEncoder<'_> {
    /// Returns the bytes, and whether they start with a schema ID. The topic's own subject applies unless the user has selected a
    /// format or another subject. A subject that `is_inherited` from a message in another topic is no selection.
    pub(super) async fn encode(
        &self,
        text: String,
        input: &PartInput<'_>,
        is_inherited: bool,
    ) -> Result<(Vec<u8>, bool), Failure> {
        let Self { part, .. } = *self;
        let PartInput { format, subject, .. } = *input;
        if !format.is_empty() && !subject.is_empty() {
            return Err(Failure::invalid(format!(
                "The {part} has both a format and a subject. Select the format auto, or clear the subject."
            )));
        }
        let own_subject = part.subject(&self.topic.name);
        let is_own = format.is_empty() && (subject.is_empty() || is_inherited || subject == own_subject);
        let own = if is_own { self.find_topic_schema().await? } else { None };
        let (encoder, subject) = match own.map(|schema| schema.encoder) {
            Some(Ok(encoder)) => (encoder, own_subject.as_str()),
            Some(Err(reason)) if subject != own_subject || part == RecordPart::Key => {
                return Err(Failure::invalid(format!(
                    "The topic has a {part} schema, but {reason}. Enter a schema ID as the subject, or select the format text."
                )));
            }
            _ if subject.is_empty() => {
                let encoded = message::parse_format(format)?.encode(&text);
                let explain = |reason| Failure::invalid(format!("Cannot encode the {part} as {format}: {reason}."));
                return Ok((encoded.map_err(explain)?, false));
            }
            _ => (self.load(subject).await?, subject),
        };
        let message_name = Some(input.message_name.to_owned()).filter(|name| !name.is_empty());
        let threads = &self.cluster.io.disk_threads;
        let encoded = threads.compute(move || encoder.encode(&text, message_name.as_deref()));
        let action = format!("encode the {part} with subject {subject}");
        Ok((query(self.visitor, &action, encoded).await?, true))
    }

    /// Rejects unedited bytes from another topic, with this schema ID, that would be unreadable here.
    pub(super) async fn check_unedited(&self, id: Option<SchemaId>) -> Result<(), Failure> {
        let Some(schema) = self.find_topic_schema().await? else {
            return Ok(());
        };
        let Self { part, visitor, .. } = *self;
        let subject = part.subject(&self.topic.name);
        let reject = |reason: String| {
            Failure::invalid(format!(
                "Nothing was written, because {reason}. To encode the {part}, edit it or its subject. To send the bytes \
                 unchanged, use klamm copy with --{part}-format text."
            ))
        };
        let foreign = || reject(format!("the {part} has no schema of the subject {subject}"));
        let id = id.ok_or_else(foreign)?;
        if schema.has_subject {
            let client = self.cluster.registry_client(visitor)?;
            let is_version = async {
                match client.versions_with(id, &subject).await {
                    Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
                    versions => Ok(versions?.iter().any(|version| version.subject == subject)),
                }
            };
            if !query(visitor, "check the destination's schema", is_version).await? {
                return Err(foreign());
            }
        }
        Ok(())
    }

    /// Rejects a key without the form of the topic's keys. `subject` is the content of the form's field.
    pub(super) async fn check_key(
        &self,
        key: &[u8],
        envelope: Option<Envelope<'_>>,
        subject: &str,
    ) -> Result<(), Failure> {
        let (origin, depth) = match subject.parse::<i32>() {
            Ok(_) => (KeyOrigin::SelectedSchema, SampleDepth::Keys),
            Err(_) if subject.is_empty() => (KeyOrigin::Unknown, SampleDepth::Values),
            Err(_) => (KeyOrigin::TopicSubject, SampleDepth::Keys),
        };
        let sample = match self.cluster.sample(self.topic, depth).await {
            // The write reports an unavailable partition.
            Err(_) if depth == SampleDepth::Values => return Ok(()),
            sample => sample?,
        };
        sample.key_forms.check(key, envelope, origin).map_err(|reason| {
            Failure::invalid(format!(
                "Nothing was written, because {reason}. Select the key's format, or enter its schema ID as the subject."
            ))
        })
    }

    async fn find_topic_schema(&self) -> Result<Option<TopicSchema>, Failure> {
        let Self {
            cluster,
            visitor,
            topic,
            part,
        } = *self;
        let client = cluster.registry_client(visitor).ok();
        let mut found = None;
        if let Some(client) = &client {
            let finding = async {
                match TopicSchema::find(client, &topic.name, part).await {
                    // The records decide for a visitor who may not read the subject.
                    Err(error) if error.kind() == ErrorKind::Denied => Ok(None),
                    found => found,
                }
            };
            found = query(visitor, "find the topic's schema", finding).await?;
        }
        let sample = match (part, &found) {
            (RecordPart::Value, Some(_)) => return Ok(found),
            (RecordPart::Key, Some(_)) => cluster.sample(topic, SampleDepth::Keys).await?,
            // The write reports an unavailable partition.
            (_, None) => cluster.sample(topic, SampleDepth::Values).await.unwrap_or_default(),
        };
        let followed = TopicSchema::follow(found, client.as_ref(), &topic.name, part, &sample);
        query(visitor, "load the schema of the topic's keys", Box::pin(followed)).await
    }

    /// Loads the latest version of a subject, or else a version of the topic's subject by its schema ID.
    async fn load(&self, name: &str) -> Result<PayloadEncoder, Failure> {
        let own_subject = self.part.subject(&self.topic.name);
        if self.cluster.guards_subjects() {
            self.visitor.require_subject(name)?;
        }
        let client = self.cluster.registry_client(self.visitor)?;
        let loading = async {
            match (PayloadEncoder::for_latest(&client, name).await, name.parse()) {
                (Ok(Some(encoder)), _) => Ok(Some(encoder)),
                (Err(error), Err(_)) => Err(error),
                (Err(error), _) if error.kind() != ErrorKind::Denied => Err(error),
                (_, Ok(id)) => PayloadEncoder::for_id(&client, id, &own_subject).await.map(Some),
                (Ok(None), Err(_)) => Ok(None),
            }
        };
        let action = format!("encode the {} with subject {name}", self.part);
        let found = query(self.visitor, &action, Box::pin(loading)).await?;
        found.ok_or_else(|| Failure::invalid(format!("Cannot {action}: the subject does not exist.")))
    }
}

/// Removes the whitespace from valid JSON that has several lines. Any other text is unchanged.
pub(super) fn unindent(text: String) -> String {
    if !text.contains('\n') || serde_json::from_str::<IgnoredAny>(&text).is_err() {
        return text;
    }
    let mut json = Vec::new();
    write_compact_json(text.as_bytes(), &mut json);
    String::from_utf8(json).unwrap_or(text)
}
