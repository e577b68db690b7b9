//! Converts the input lines of `klamm produce` to records. The errors of a line are lowercase clauses.

use std::collections::BTreeMap;

use bytes::Bytes;
use klamm_client::ProducerRecord;
use klamm_config::Properties;
use klamm_record_text::{
    Field, Format, JsonField, JsonRecord, KeyOrigin, RecordView, SampleDepth, TopicFormats, TopicSchema,
};
use klamm_records::RecordHeader;
use klamm_registry_client::{PayloadEncoder, RecordPart, RegistryClient};
use klamm_schema::{SchemaId, SchemaType};

use super::decoder::Decoder;
use super::destination::Destination;
use super::subjects::{Subjects, find_envelope, find_subjects, payload_mut};
use super::{FormatArgs, parse_separator};
use crate::failure::{Failure, bail};
use crate::schema_registry::{SchemaChoice, detect_file_type};
use crate::terminal::{Terminal, printable};

#[derive(Debug, clap::Args)]
pub(super) struct EncodingArgs {
    /// The key of all records
    #[arg(long, group = "key_source", allow_negative_numbers = true)]
    pub(super) key: Option<String>,
    /// Split each line into a key and a value at this separator
    #[arg(long, value_name = "SEPARATOR", group = "key_source", value_parser = parse_separator)]
    key_separator: Option<String>,
    /// Read whole records, as `klamm consume --json` prints them
    #[arg(long, group = "key_source")]
    json: bool,
    /// Add a header to all records
    #[arg(long, short = 'H', value_name = "NAME=VALUE", value_parser = parse_header)]
    header: Vec<(Bytes, Option<Bytes>)>,
    /// Encode JSON values as Avro, Protobuf or JSON Schema: a file to register, a schema ID, or `latest`
    #[arg(long, value_name = "FILE", conflicts_with = "value_format")]
    schema: Option<String>,
    /// Like --schema, for the keys
    #[arg(long, value_name = "FILE", conflicts_with = "key_format", requires = "key_source")]
    key_schema: Option<String>,
    /// The full name of the values' Protobuf message, by default the first one
    #[arg(long, value_name = "NAME", conflicts_with = "value_format")]
    message: Option<String>,
    /// Like --message, for the keys [default: that of the topic's keys]
    #[arg(long, value_name = "NAME", conflicts_with = "key_format", requires = "key_source")]
    key_message: Option<String>,
    /// Read Avro's JSON encoding, in which a union names its branch and each character of a string is one byte
    #[arg(long, conflicts_with = "json")]
    avro_json: bool,
    #[command(flatten)]
    formats: FormatArgs,
}

impl EncodingArgs {
    /// Returns whether an option determines the bytes of the keys.
    pub(super) fn selects_key_encoding(&self) -> bool {
        self.key_schema.is_some() || self.has_key_format()
    }

    pub(super) fn has_key_format(&self) -> bool {
        self.formats.formats().key != Format::Auto
    }

    pub(super) fn message_name(&self, part: RecordPart) -> Option<&str> {
        match part {
            RecordPart::Key => self.key_message.as_deref(),
            RecordPart::Value => self.message.as_deref(),
        }
    }

    pub(super) fn headers(&self) -> &[(Bytes, Option<Bytes>)] {
        &self.header
    }
}

pub(super) struct LineEncoder<'a> {
    args: &'a EncodingArgs,
    topic: &'a str,
    decoder: Decoder<'a>,
    /// The schemas of `--key-schema` and `--schema`.
    selected: BTreeMap<RecordPart, PayloadEncoder>,
    /// The selected schemas that are registered only after a record has matched them.
    unregistered: Vec<(RecordPart, SchemaChoice, RegistryClient)>,
    /// The topic's schemas for the parts that have neither a selected schema nor a format.
    subjects: Subjects,
    /// The schemas that JSON records have named.
    named: BTreeMap<(RecordPart, i32), PayloadEncoder>,
    line_number: u64,
}

pub(super) struct EncodedLine {
    pub(super) number: u64,
    pub(super) record: ProducerRecord,
    /// Whether the line is a copy of a stored record.
    pub(super) is_copy: bool,
}

impl<'a> LineEncoder<'a> {
    /// Loads the selected schemas and the topic's own.
    pub(super) async fn new(
        args: &'a EncodingArgs,
        destination: &mut Destination<'a>,
        has_values: bool,
        terminal: &mut Terminal<'_>,
    ) -> Result<Self, Failure> {
        let Destination { session, topic, .. } = *destination;
        let mut decoder = Decoder::new(session);
        let mut selected = BTreeMap::new();
        let mut unregistered = Vec::new();
        for (part, source) in [(RecordPart::Key, &args.key_schema), (RecordPart::Value, &args.schema)] {
            if args.formats.formats().of(part) == Format::Protobuf {
                bail!("Protobuf cannot be encoded without a schema. Use --schema or --key-schema.");
            }
            let Some(source) = source else { continue };
            let choice = SchemaChoice::new(
                part,
                detect_file_type(source, terminal),
                &schema_properties(&session.properties, part, source),
                terminal,
            )?;
            let explain = |reason: &dyn std::fmt::Display| {
                Failure::Message(printable(&format!("Cannot use the {part} schema: {reason}.")))
            };
            let (client, _) = decoder.registry().await.map_err(|reason| explain(&reason))?;
            if let Some(encoder) = choice.check(client).await.map_err(|error| explain(&error))? {
                selected.insert(part, encoder);
                unregistered.push((part, choice, client.clone()));
            } else {
                let loaded = load_schema(part, &choice, client, topic).await;
                selected.insert(part, loaded.map_err(|reason| explain(&reason))?);
            }
        }
        if let Some(encoder) = selected.get_mut(&RecordPart::Key) {
            destination.key_origin = destination.key_origin.and(Some(KeyOrigin::SelectedSchema));
            if let Ok(sample) = destination.sample(SampleDepth::Values).await {
                TopicSchema::follow_message(encoder, sample);
            }
        }
        let mut parts = args.formats.automatic_parts();
        let has_keys = args.key.is_some() || args.key_separator.is_some() || args.json;
        parts.retain(|part| {
            !selected.contains_key(part) && if *part == RecordPart::Key { has_keys } else { has_values }
        });
        let subjects = find_subjects(destination, &parts).await?;
        if args.message.is_some()
            && !selected.contains_key(&RecordPart::Value)
            && !subjects.contains_key(&RecordPart::Value)
        {
            bail!("--message needs a Protobuf schema, but the topic has none. Add --schema.");
        }
        Ok(Self {
            args,
            topic,
            decoder,
            selected,
            unregistered,
            subjects,
            named: BTreeMap::new(),
            line_number: 0,
        })
    }

    pub(super) fn line_number(&self) -> u64 {
        self.line_number
    }

    /// Converts the next line. Returns `None` for an empty line.
    pub(super) async fn encode(&mut self, line: &[u8]) -> Result<Option<EncodedLine>, String> {
        self.line_number += 1;
        if self.line_number == 1 && matches!(line, [0xff, 0xfe, ..] | [0xfe, 0xff, ..]) {
            return Err("the input is UTF-16; convert it with iconv -f UTF-16 -t UTF-8".to_owned());
        }
        // Concatenated files have a byte-order mark at the start of later lines too.
        let line = line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(line);
        let keeps_spaces = match &self.args.key_separator {
            Some(separator) => separator.trim().is_empty(),
            None => {
                !self.args.json && self.is_plain(RecordPart::Value) && !self.subjects.contains_key(&RecordPart::Value)
            }
        };
        if line.is_empty() || !keeps_spaces && line.trim_ascii().is_empty() {
            return Ok(None);
        }
        self.encode_record(Some(line)).await.map(Some)
    }

    /// Converts a value that is not split into lines, or `None` for a tombstone.
    pub(super) async fn encode_whole(&mut self, value: Option<&[u8]>) -> Result<EncodedLine, String> {
        self.line_number += 1;
        self.encode_record(value).await
    }

    /// Registers the schemas from files, unless a record has done that.
    pub(super) async fn register_schemas(&mut self) -> Result<(), String> {
        for (part, choice, client) in std::mem::take(&mut self.unregistered) {
            let loaded = load_schema(part, &choice, &client, self.topic).await;
            let encoder = loaded.map_err(|reason| format!("the {part} schema cannot be registered: {reason}"))?;
            self.selected.insert(part, encoder);
        }
        Ok(())
    }

    async fn encode_record(&mut self, input: Option<&[u8]>) -> Result<EncodedLine, String> {
        loop {
            let (mut record, is_copy) = match input {
                Some(line) if self.args.json => self.encode_json(to_utf8(line)?).await?,
                _ => (self.encode_text(input)?, false),
            };
            self.topic.clone_into(&mut record.topic);
            record.headers.extend_from_slice(&self.args.header);
            for (part, schema) in &self.subjects {
                if find_envelope(&record, *part).is_none() {
                    encode_for_subject(&mut record, *part, schema, self.args)?;
                }
            }
            if self.unregistered.is_empty() {
                return Ok(EncodedLine {
                    number: self.line_number,
                    record,
                    is_copy,
                });
            }
            // The input is valid, so the second pass encodes it with the real IDs.
            Box::pin(self.register_schemas()).await?;
        }
    }

    fn is_plain(&self, part: RecordPart) -> bool {
        !self.selected.contains_key(&part)
            && matches!(self.args.formats.formats().of(part), Format::Auto | Format::Text)
    }

    fn encode_text(&self, input: Option<&[u8]>) -> Result<ProducerRecord, String> {
        let (key, value) = match self.args.key_separator.as_ref().zip(input) {
            None => (self.args.key.as_deref().map(str::as_bytes), input),
            Some((separator, line)) => {
                let at = memchr::memmem::find(line, separator.as_bytes());
                let at = at.ok_or_else(|| format!("it has no key separator {separator:?}"))?;
                (Some(&line[..at]), Some(&line[at + separator.len()..]))
            }
        };
        let encode = |part, text: &[u8]| {
            let encoded = match self.selected.get(&part) {
                Some(encoder) => encode_with(
                    encoder,
                    to_utf8(text)?,
                    self.args.message_name(part),
                    self.args.avro_json,
                ),
                None if self.is_plain(part) => Ok(text.to_vec()),
                None => self.args.formats.formats().of(part).encode(to_utf8(text)?),
            };
            encoded
                .map(Bytes::from)
                .map_err(|reason| format!("the {part} is invalid: {reason}"))
        };
        Ok(ProducerRecord {
            key: key.map(|key| encode(RecordPart::Key, key)).transpose()?,
            value: value.map(|value| encode(RecordPart::Value, value)).transpose()?,
            ..ProducerRecord::default()
        })
    }

    /// Returns the record, and whether it is a copy of a stored record.
    async fn encode_json(&mut self, line: &str) -> Result<(ProducerRecord, bool), String> {
        let parsed = JsonRecord::parse(line)?;
        let headers = parsed
            .headers
            .iter()
            .cloned()
            .map(|(key, value)| (key.into(), value.map(Bytes::from)));
        let mut record = ProducerRecord {
            partition: parsed.partition,
            timestamp: parsed.timestamp,
            headers: headers.collect(),
            ..ProducerRecord::default()
        };
        for (part, field, output) in [
            (RecordPart::Key, &parsed.key, &mut record.key),
            (RecordPart::Value, &parsed.value, &mut record.value),
        ] {
            let invalid = |reason| format!("the {part} is invalid: {reason}");
            let has_selected_schema = self.selected.contains_key(&part);
            // With original bytes, `null` is a decoded value and not a tombstone.
            let bytes = match field.json.filter(|json| *json != "null" || field.bytes.is_some()) {
                Some(_) if field.bytes.is_some() && !has_selected_schema => {
                    Box::pin(self.check_unedited(&parsed, part, field)).await?;
                    field.bytes.clone()
                }
                Some(json) if has_selected_schema || field.schema_id.is_some() => {
                    // The new ID is a prefix, and a header would override it.
                    record.headers.retain(|(name, _)| name != part.header_name());
                    let message = self.args.message_name(part).or(field.message.as_deref());
                    let encoder = Box::pin(self.find_encoder(part, field)).await?;
                    Some(encode_with(encoder, json, message, false).map_err(invalid)?)
                }
                _ => field.encode(self.args.formats.formats().of(part)).map_err(invalid)?,
            };
            *output = bytes.map(Bytes::from);
        }
        Ok((record, parsed.is_copy || parsed.topic.is_some()))
    }

    /// Checks that the original bytes decode to the JSON. Sending them would otherwise discard an edit, or write an ID that
    /// means another schema in this cluster's registry.
    async fn check_unedited(
        &mut self,
        record: &JsonRecord<'_>,
        part: RecordPart,
        field: &JsonField<'_>,
    ) -> Result<(), String> {
        let headers = record.headers.iter().map(|(key, value)| RecordHeader {
            key,
            value: value.as_deref(),
        });
        let mut view = RecordView {
            topic: record.topic.as_deref().unwrap_or(self.topic),
            key: Field::new(record.key.bytes.as_deref()),
            value: Field::new(record.value.bytes.as_deref()),
            headers: headers.collect(),
            ..RecordView::default()
        };
        let format = match &field.format {
            _ if field.schema_id.is_some() => Format::Auto,
            Some(name) => name.parse().unwrap_or(Format::Auto),
            None => Format::Text,
        };
        let remedy = format!("remove \"{part}\" to send the original bytes");
        if let Some(encoded) = (TopicFormats {
            key: format,
            value: format,
        })
        .detect(&view, part)
        {
            let decoded = self.decoder.decode(&encoded, view.topic).await;
            let decoded = decoded.map_err(|error| {
                format!(
                    "\"{part}Bytes\" cannot be checked. {} Use {}, or {remedy}",
                    error.reason,
                    schema_option(part)
                )
            })?;
            view.set_decoded(part, decoded);
        }
        if field.describes(view.field(part)) {
            return Ok(());
        }
        Err(format!(
            "\"{part}\" differs from \"{part}Bytes\"; remove \"{part}Bytes\" to encode an edited {part}, or {remedy}"
        ))
    }

    async fn find_encoder(&mut self, part: RecordPart, field: &JsonField<'_>) -> Result<&PayloadEncoder, String> {
        if let Some(encoder) = self.selected.get(&part) {
            return Ok(encoder);
        }
        let id = field.schema_id.and_then(|id| id.parse().ok());
        let id = id.ok_or_else(|| format!("\"{part}SchemaId\" is not a number; use {}", schema_option(part)))?;
        if !self.named.contains_key(&(part, id)) {
            let (client, _) = self.decoder.registry().await?;
            let encoder = PayloadEncoder::for_id(client, id, &part.subject(self.topic)).await;
            if self.named.len() == NAMED_SCHEMAS_MAX {
                self.named.pop_first();
            }
            self.named.insert(
                (part, id),
                encoder.map_err(|error| format!("cannot use schema ID {id}: {error}"))?,
            );
        }
        Ok(&self.named[&(part, id)])
    }
}

async fn load_schema(
    part: RecordPart,
    choice: &SchemaChoice,
    client: &RegistryClient,
    topic: &str,
) -> Result<PayloadEncoder, String> {
    let loaded = choice.load(client, topic).await.map_err(|error| error.to_string())?;
    loaded.ok_or_else(|| format!("the registry has no {part} schema for topic {topic}; specify a file to register"))
}

/// Encodes a key or value that has no schema ID with the topic's schema.
fn encode_for_subject(
    record: &mut ProducerRecord,
    part: RecordPart,
    schema: &TopicSchema,
    args: &EncodingArgs,
) -> Result<(), String> {
    let Some(payload) = payload_mut(record, part) else {
        return Ok(());
    };
    let encoded = match &schema.encoder {
        Ok(encoder) => {
            encoder.check_unencrypted().map_err(|error| error.to_string())?;
            let encoded =
                to_utf8(payload).and_then(|json| encode_with(encoder, json, args.message_name(part), args.avro_json));
            encoded.map_err(|reason| format!("correct the {part}, which is invalid: {reason}"))
        }
        Err(reason) if part == RecordPart::Key && schema.has_subject => Err(format!(
            "{reason}; send a line of a dump with --json, or select the encoding with --key-schema ID and --key-message"
        )),
        Err(reason) if schema.has_subject => Err(format!("{reason}; use {0} latest or {0} ID", schema_option(part))),
        Err(reason) => Err(format!(
            "{reason}; use {} ID with a profile that has the registry",
            schema_option(part)
        )),
    };
    let explain = |remedy| {
        format!("the topic has a {part} schema; {remedy}, or use --{part}-format text to send the bytes unchanged")
    };
    *payload = encoded.map_err(explain)?.into();
    Ok(())
}

/// Adds the argument of `--schema` or `--key-schema` to the client's properties, which can also select a subject name strategy.
fn schema_properties(client: &Properties, part: RecordPart, source: &str) -> Properties {
    let mut properties = client.clone();
    if source.parse::<i32>().is_ok() {
        properties.set(format!("{part}.schema.id"), source);
    } else if source != "latest" {
        properties.set(format!("{part}.schema.file"), source);
    }
    properties
}

fn schema_option(part: RecordPart) -> &'static str {
    match part {
        RecordPart::Key => "--key-schema",
        RecordPart::Value => "--schema",
    }
}

fn encode_with(
    encoder: &PayloadEncoder,
    json: &str,
    message: Option<&str>,
    is_avro_json: bool,
) -> Result<Vec<u8>, String> {
    let is_avro = encoder.schema_type() == SchemaType::Avro;
    let encoded = if is_avro && is_avro_json {
        encoder.encode_avro_json(json)
    } else {
        encoder.encode(json, message)
    };
    encoded.map_err(|error| {
        let title = encoder.schema_type().title();
        let is_other_form = is_avro && encoder.encode_avro_json(json).is_ok();
        let hint = if is_other_form { OTHER_FORM } else { "" };
        match encoder.id() {
            SchemaId::Number(0) => format!("{error} ({title}){hint}"),
            id => format!("{error} ({title}, {id}){hint}"),
        }
    })
}

fn to_utf8(bytes: &[u8]) -> Result<&str, String> {
    str::from_utf8(bytes).map_err(|_| "it is not valid UTF-8; convert the input with iconv".to_owned())
}

fn parse_header(text: &str) -> Result<(Bytes, Option<Bytes>), &'static str> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    Ok((name.to_owned().into(), Some(value.to_owned().into())))
}

/// The hint for a line that casts doubt on the earlier ones, whose bytes were read as Base64.
pub(super) const OTHER_FORM: &str = "; if the input is in Avro's JSON encoding, add --avro-json";
const NAMED_SCHEMAS_MAX: usize = 100;
