//! `/topics/NAME/produce`: produces one message and redirects to the page that shows the message. With a schema
//! registry, the key and the value can be JSON that is encoded with a schema.

use axum::extract::{Form, Path};
use klamm_metadata::TopicImage;
use klamm_record_text::{Format, StoredKey};
use klamm_records::RecordHeader;
use klamm_registry_client::{ErrorKind, RecordPart, RegistryClient, RegistryError};
use klamm_schema::Envelope;
use maud::html;
use serde::Deserialize;

use super::header_text::{self, Header};
use super::record_encoding::{PartEncoder, PartInput, unindent};
use super::{
    FormResult, Page, PageResult, Visit, field, finish_form, message, parse_number, select_field, text_area,
    text_area_with_rows, topic, topic_forms,
};
use crate::cluster::Cluster;
use crate::cluster::admin::NewRecord;
use crate::cluster::key_lookup::{WantedKey, find_key};
use crate::cluster::message::Message;
use crate::cluster::schemas::query;
use crate::failure::Failure;
use crate::render::{count, topic_url, url};
use crate::visitor::{Permission, Visitor};

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct RecordForm {
    pub(super) key: String,
    pub(super) value: String,
    pub(super) tombstone: Option<String>,
    pub(super) headers: String,
    pub(super) partition: String,
    pub(super) key_subject: String,
    pub(super) value_subject: String,
    pub(super) key_message: String,
    pub(super) value_message: String,
    pub(super) key_format: String,
    pub(super) value_format: String,
    /// The destination of a copy.
    pub(super) topic: String,
}

/// The message of which a form produces a copy.
pub(super) struct Original {
    pub(super) message: Message,
    /// The form before any edits.
    pub(super) form: RecordForm,
    pub(super) headers: Vec<Header>,
    /// Whether the form has indented the value's JSON. An edited value is then stored on one line again.
    pub(super) is_value_indented: bool,
}

pub(crate) async fn page(Visit(console, visitor): Visit, Path(name): Path<String>) -> PageResult {
    visitor.require(Permission::Produce(&name))?;
    let topic = topic_forms::writable_topic(&console.cluster, &name)?;
    let mut record_form = RecordForm::default();
    let mut failure = None;
    if let Ok(client) = console.cluster.registry_client(&visitor) {
        failure = query(
            &visitor,
            "find the topic's subjects",
            record_form.suggest_subjects(&client, &name),
        )
        .await
        .err();
    }
    Ok(form(
        &console.cluster,
        &visitor,
        &topic,
        &record_form,
        None,
        failure.as_ref(),
    ))
}

pub(crate) async fn submit(
    Visit(console, visitor): Visit,
    Path(name): Path<String>,
    Form(record_form): Form<RecordForm>,
) -> FormResult {
    visitor.require(Permission::Produce(&name))?;
    let topic = topic_forms::writable_topic(&console.cluster, &name)?;
    let produced = record_form.produce(&console.cluster, &visitor, &name, None);
    finish_form(produced.await, |failure| {
        form(&console.cluster, &visitor, &topic, &record_form, None, failure)
    })
}

impl RecordForm {
    /// Produces the message to the topic `name`, and returns the URL of the confirmation.
    pub(super) async fn produce(
        &self,
        cluster: &Cluster,
        visitor: &Visitor,
        name: &str,
        original: Option<&Original>,
    ) -> Result<String, Failure> {
        visitor.require(Permission::Produce(name))?;
        let topic = topic_forms::writable_topic(cluster, name)?;
        if self.tombstone.is_some() && !self.value.is_empty() {
            return Err(Failure::invalid(
                "A tombstone cannot have a value. Clear the value or the tombstone checkbox.",
            ));
        }
        let originals = original.map_or(&[][..], |original| &original.headers);
        let mut headers = header_text::parse_headers(&self.headers, originals)?;
        let selected = parse_number("The partition", &self.partition)?;
        let [key_encoder, value_encoder] = [RecordPart::Key, RecordPart::Value].map(|part| PartEncoder {
            cluster,
            visitor,
            topic: &topic,
            part,
        });
        let value = Box::pin(self.encode(&value_encoder, original, &mut headers)).await?;
        let mut produced = (0, 0);
        let with_same_key =
            original.filter(|original| original.form.topic == name && self.keeps(RecordPart::Key, original));
        // A key without a schema has one form, and the original shows that its partition has it.
        let is_located = with_same_key.is_some_and(|original| selected == Some(original.message.partition))
            && self.key_subject.is_empty();
        if value.is_none() && !self.key.is_empty() && !is_located {
            for key in Box::pin(self.find_stored_keys(&key_encoder, original, selected)).await? {
                let name = RecordPart::Key.header_name();
                headers.retain(|(other, _)| other != name);
                headers.extend(key.schema_header.map(|id| (name.into(), Some(id))));
                let record = to_record(Some(key.partition), Some(&key.bytes), None, &headers);
                produced = cluster.on_behalf_of(visitor).produce(&topic, record).await?;
            }
        } else {
            let key = Box::pin(self.encode(&key_encoder, original, &mut headers)).await?;
            if let Some(key) = key
                .as_deref()
                .filter(|_| with_same_key.is_none() && self.key_format.is_empty())
            {
                let header = headers.iter().rfind(|(name, _)| name == RecordPart::Key.header_name());
                let envelope = Envelope::parse(header.and_then(|(_, value)| value.as_deref()), key);
                Box::pin(key_encoder.check_key(key, envelope, self.key_subject.trim())).await?;
            }
            let partition = selected.or(with_same_key.map(|original| original.message.partition));
            let record = to_record(partition, key.as_deref(), value.as_deref(), &headers);
            produced = cluster.on_behalf_of(visitor).produce(&topic, record).await?;
        }
        let (partition, offset) = produced;
        if !visitor.may(Permission::ReadMessages(name)) {
            return Ok(topic_url(name, "?done=produced"));
        }
        let query = [
            ("done", "produced"),
            ("key_format", &self.key_format),
            ("value_format", &self.value_format),
        ];
        Ok(url(&message::message_url(name, partition, offset), &query))
    }

    /// Searches for the key of a tombstone. A format or another subject than the topic's determines its bytes.
    async fn find_stored_keys(
        &self,
        encoder: &PartEncoder<'_>,
        original: Option<&Original>,
        partition: Option<i32>,
    ) -> Result<Vec<StoredKey>, Failure> {
        let input = self.input(RecordPart::Key);
        let original_subject = original.map_or("", |original| &original.form.key_subject);
        let own_subject = RecordPart::Key.subject(&encoder.topic.name);
        let mut bytes = None;
        if !input.format.is_empty() || !["", original_subject, &own_subject].contains(&input.subject) {
            bytes = self.encode(encoder, original, &mut Vec::new()).await?;
        }
        let message = Some(input.message_name).filter(|name| !name.is_empty());
        let wanted = bytes
            .as_deref()
            .map_or(WantedKey::Text(&self.key, message), WantedKey::Bytes);
        find_key(
            &encoder.cluster.for_visitor(encoder.visitor),
            encoder.topic,
            wanted,
            partition,
        )
        .await
    }

    fn input(&self, part: RecordPart) -> PartInput<'_> {
        let (text, format, subject, message_name) = match part {
            RecordPart::Key => (
                Some(&self.key).filter(|key| !key.is_empty()),
                &self.key_format,
                &self.key_subject,
                &self.key_message,
            ),
            RecordPart::Value => (
                self.tombstone.is_none().then_some(&self.value),
                &self.value_format,
                &self.value_subject,
                &self.value_message,
            ),
        };
        PartInput {
            // A browser submits each line break in a form field as CRLF.
            text: text.map(|text| text.replace("\r\n", "\n").replace('\r', "\n")),
            format,
            subject: subject.trim(),
            message_name: message_name.trim(),
        }
    }

    fn keeps(&self, part: RecordPart, original: &Original) -> bool {
        self.input(part) == original.form.input(part)
    }

    /// Fills in the subjects of the topic that exist.
    async fn suggest_subjects(&mut self, client: &RegistryClient, topic: &str) -> Result<(), RegistryError> {
        for (part, field) in [
            (RecordPart::Value, &mut self.value_subject),
            (RecordPart::Key, &mut self.key_subject),
        ] {
            let subject = part.subject(topic);
            match client.versions(&subject).await {
                Ok(_) => *field = subject,
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Encodes the key or value. If it was not edited, returns the original bytes.
    async fn encode(
        &self,
        encoder: &PartEncoder<'_>,
        original: Option<&Original>,
        headers: &mut Vec<Header>,
    ) -> Result<Option<Vec<u8>>, Failure> {
        let part = encoder.part;
        if let Some(original) = original.filter(|original| self.keeps(part, original)) {
            let record = original.message.view("");
            let bytes = record.field(part).bytes;
            if bytes.is_some() && *original.form.topic != *encoder.topic.name {
                encoder
                    .check_unedited(record.envelope(part).map(|envelope| envelope.id))
                    .await?;
            }
            return Ok(bytes.map(<[u8]>::to_vec));
        }
        let mut input = self.input(part);
        let Some(text) = input.text.take() else { return Ok(None) };
        let is_indented = part == RecordPart::Value && original.is_some_and(|original| original.is_value_indented);
        let text = if is_indented { unindent(text) } else { text };
        let is_inherited = original.is_some_and(|original| original.form.input(part).subject == input.subject);
        let (bytes, has_schema_id) = encoder.encode(text, &input, is_inherited).await?;
        // The new schema ID is a prefix, which the old header would override.
        headers.retain(|(name, _)| !has_schema_id || name != part.header_name());
        Ok(Some(bytes))
    }
}

fn to_record<'a>(
    partition: Option<i32>,
    key: Option<&'a [u8]>,
    value: Option<&'a [u8]>,
    headers: &'a [Header],
) -> NewRecord<'a> {
    let headers = headers.iter().map(|(key, value)| RecordHeader {
        key,
        value: value.as_deref(),
    });
    NewRecord {
        partition,
        key,
        value,
        headers: headers.collect(),
    }
}

pub(super) fn form(
    cluster: &Cluster,
    visitor: &Visitor,
    topic: &TopicImage,
    record_form: &RecordForm,
    original: Option<&Original>,
    failure: Option<&Failure>,
) -> Page {
    let formats = [Format::Text, Format::Hex, Format::Base64]
        .into_iter()
        .chain(Format::FIXED_SIZE)
        .map(|format| (format.name(), format.name()));
    let formats: Vec<_> = [("", "auto")].into_iter().chain(formats).collect();
    let partition_hint = if original.is_some() {
        "the same, unless the key or topic changes"
    } else {
        "chosen by key, as for the topic's other keys"
    };
    let body = html! {
        @if let Some(Original { message, is_value_indented, .. }) = original {
            h2 { "Resend offset " (count(message.offset)) " of partition " (message.partition) " " (message::kind(message)) }
            p.faint {
                "This appends a new message with the current time. Everything that you do not edit keeps its exact bytes."
                @if *is_value_indented { " Edited JSON is stored without its indentation." }
            }
        } @else {
            h2 { "Produce a message" }
        }
        @if let Some(failure) = failure { (failure) }
        form.column.record method="post" {
            @if original.is_some() { (field("Topic", "topic", &record_form.topic, "")) }
            (field("Key", "key", &record_form.key, "none"))
            (text_area_with_rows("Value", "value", &record_form.value, "", 12))
            label.tick { input type="checkbox" name="tombstone" checked[record_form.tombstone.is_some()]; "Tombstone (null value)" }
            div.formats {
                (select_field("Key format", "key_format", &record_form.key_format, &formats))
                (select_field("Value format", "value_format", &record_form.value_format, &formats))
            }
            @if cluster.has_schema_registry() {
                p.faint { "With a subject, enter the key or value as JSON. To send plain text to a topic that has one, select the format text." }
                div.fields {
                    (field("Key subject", "key_subject", &record_form.key_subject, "the topic's, if it has one"))
                    (field("Value subject", "value_subject", &record_form.value_subject, "the topic's, if it has one"))
                }
                details open[!record_form.key_message.is_empty() || !record_form.value_message.is_empty()] {
                    summary { "Protobuf message types" }
                    (field("Full name of the key's type", "key_message", &record_form.key_message, "the first message"))
                    (field("Full name of the value's type", "value_message", &record_form.value_message, "the first message"))
                }
            }
            (text_area("Headers, one name: value per line", "headers", &record_form.headers, ""))
            p.faint { "Start each further line of a header's value with |, and put a name that has a colon in double quotes." }
            (field("Partition", "partition", &record_form.partition, partition_hint))
            button.first { "Produce" }
        }
    };
    topic::topic_layout(cluster, visitor, topic, "/produce", body)
}
