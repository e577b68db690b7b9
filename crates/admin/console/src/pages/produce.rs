//! `/topics/NAME/produce`: produces one message and redirects to the page that shows the message. With a schema
//! registry, the key and the value can be JSON that is encoded with the latest version of a subject.

use axum::extract::{Form, Path};
use klamm_metadata::TopicImage;
use klamm_records::RecordHeader;
use klamm_registry_client::{ErrorKind, PayloadEncoder, RecordPart, RegistryClient, RegistryError};
use maud::html;
use serde::Deserialize;

use super::{
    FormResult, Page, PageResult, Visit, field, finish_form, message, parse_number, text_area, topic, topic_forms,
};
use crate::cluster::Cluster;
use crate::cluster::admin::NewRecord;
use crate::cluster::schemas::query;
use crate::failure::Failure;
use crate::render::topic_url;
use crate::visitor::{Permission, Visitor};

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct RecordForm {
    key: String,
    value: String,
    tombstone: Option<String>,
    headers: String,
    partition: String,
    key_subject: String,
    value_subject: String,
    key_message: String,
    value_message: String,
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
    Ok(form(&console.cluster, &visitor, &topic, &record_form, failure.as_ref()))
}

pub(crate) async fn submit(
    Visit(console, visitor): Visit,
    Path(name): Path<String>,
    Form(record_form): Form<RecordForm>,
) -> FormResult {
    visitor.require(Permission::Produce(&name))?;
    let topic = topic_forms::writable_topic(&console.cluster, &name)?;
    let produced = async {
        // Convert line breaks back to LF, because a browser submits each line break in a form field as CRLF.
        let value = record_form.value.replace("\r\n", "\n");
        if record_form.tombstone.is_some() && !value.is_empty() {
            return Err(Failure::invalid(
                "A tombstone cannot have a value. Clear the value or the tombstone checkbox.",
            ));
        }
        let headers = record_form
            .headers
            .lines()
            .filter(|line| !line.trim().is_empty())
            .map(|line| {
                let (key, value) = line
                    .split_once(':')
                    .ok_or_else(|| Failure::invalid(format!("Invalid header “{line}”: expected name: value.")))?;
                Ok(RecordHeader {
                    key: key.trim().as_bytes(),
                    value: Some(value.trim().as_bytes()),
                })
            });
        let key = (!record_form.key.is_empty()).then(|| record_form.key.clone());
        let value = record_form.tombstone.is_none().then_some(value);
        let (key, value) = tokio::join!(
            record_form.encode(&console.cluster, &visitor, RecordPart::Key, key),
            record_form.encode(&console.cluster, &visitor, RecordPart::Value, value)
        );
        let key = key?;
        let value = value?;
        let record = NewRecord {
            partition: parse_number("The partition", &record_form.partition)?,
            key: key.as_deref(),
            value: value.as_deref(),
            headers: headers.collect::<Result<_, Failure>>()?,
        };
        let (partition, offset) = console.cluster.on_behalf_of(&visitor).produce(&topic, record).await?;
        if !visitor.may(Permission::ReadMessages(&name)) {
            return Ok(topic_url(&name, "?done=produced"));
        }
        Ok(format!(
            "{}?done=produced",
            message::message_url(&name, partition, offset)
        ))
    };
    finish_form(produced.await, |failure| {
        form(&console.cluster, &visitor, &topic, &record_form, failure)
    })
}

impl RecordForm {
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

    /// Encodes the text of the key or value with its subject. Without a subject, returns the text as it is.
    async fn encode(
        &self,
        cluster: &Cluster,
        visitor: &Visitor,
        part: RecordPart,
        text: Option<String>,
    ) -> Result<Option<Vec<u8>>, Failure> {
        let (subject, message_name) = match part {
            RecordPart::Key => (self.key_subject.trim(), self.key_message.trim()),
            RecordPart::Value => (self.value_subject.trim(), self.value_message.trim()),
        };
        let json = match text {
            Some(json) if !subject.is_empty() => json,
            plain => return Ok(plain.map(String::into_bytes)),
        };
        visitor.require_subject(subject)?;
        let client = cluster.registry_client(visitor)?;
        let message_name = (!message_name.is_empty()).then(|| message_name.to_owned());
        let encoded = async {
            let encoder = PayloadEncoder::for_latest(&client, subject).await?;
            let encoder =
                encoder.ok_or_else(|| RegistryError::new(ErrorKind::InvalidData, "the subject does not exist"))?;
            cluster
                .io
                .disk_threads
                .compute(move || encoder.encode(&json, message_name.as_deref()))
                .await
        };
        query(
            visitor,
            &format!("encode the {part} with subject {subject}"),
            Box::pin(encoded),
        )
        .await
        .map(Some)
    }
}

fn form(
    cluster: &Cluster,
    visitor: &Visitor,
    topic: &TopicImage,
    record_form: &RecordForm,
    failure: Option<&Failure>,
) -> Page {
    let body = html! {
        h2 { "Produce a message" }
        @if let Some(failure) = failure { (failure) }
        form.column method="post" {
            (field("Key", "key", &record_form.key, "none"))
            (text_area("Value", "value", &record_form.value, ""))
            label.tick { input type="checkbox" name="tombstone" checked[record_form.tombstone.is_some()]; "Tombstone (null value)" }
            @if cluster.has_schema_registry() {
                p.faint { "With a subject, enter the key or value as JSON. It is encoded with the subject's latest version." }
                (field("Key subject", "key_subject", &record_form.key_subject, "none: plain text"))
                (field("Value subject", "value_subject", &record_form.value_subject, "none: plain text"))
                details open[!record_form.key_message.is_empty() || !record_form.value_message.is_empty()] {
                    summary { "Protobuf message types" }
                    (field("Full name of the key's type", "key_message", &record_form.key_message, "the first message"))
                    (field("Full name of the value's type", "value_message", &record_form.value_message, "the first message"))
                }
            }
            (text_area("Headers, one name: value per line", "headers", &record_form.headers, ""))
            (field("Partition", "partition", &record_form.partition, "chosen by key, as in the Java producer"))
            button.first { "Produce" }
        }
    };
    topic::topic_layout(visitor, topic, "/produce", body)
}
