//! `/topics/NAME/produce`: produces one message and redirects to the page that shows the message.

use axum::extract::{Form, Path};
use klamm_metadata::TopicImage;
use klamm_records::RecordHeader;
use maud::html;
use serde::Deserialize;

use super::{
    FormResult, Page, PageResult, Visit, field, finish_form, message, parse_number, text_area, topic, topic_forms,
};
use crate::cluster::admin::NewRecord;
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
}

pub(crate) async fn page(Visit(console, visitor): Visit, Path(name): Path<String>) -> PageResult {
    visitor.require(Permission::Produce(&name))?;
    Ok(form(
        &visitor,
        &*topic_forms::writable_topic(&console.cluster, &name)?,
        &RecordForm::default(),
        None,
    ))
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
        let record = NewRecord {
            partition: parse_number("The partition", &record_form.partition)?,
            key: (!record_form.key.is_empty()).then_some(record_form.key.as_bytes()),
            value: record_form.tombstone.is_none().then_some(value.as_bytes()),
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
    finish_form(produced.await, |failure| form(&visitor, &topic, &record_form, failure))
}

fn form(visitor: &Visitor, topic: &TopicImage, record_form: &RecordForm, failure: Option<&Failure>) -> Page {
    let body = html! {
        h2 { "Produce a message" }
        @if let Some(failure) = failure { (failure) }
        form.column method="post" {
            (field("Key", "key", &record_form.key, "none"))
            (text_area("Value", "value", &record_form.value, ""))
            label.tick { input type="checkbox" name="tombstone" checked[record_form.tombstone.is_some()]; "Tombstone (null value)" }
            (text_area("Headers, one name: value per line", "headers", &record_form.headers, ""))
            (field("Partition", "partition", &record_form.partition, "chosen by key, as in the Java producer"))
            button.first { "Produce" }
        }
    };
    topic::topic_layout(visitor, topic, "/produce", body)
}
