//! The schema in a request: its stored form, and the existing version that equals it.

use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::hash::BuildHasher;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use klamm_schema::{Guid, Schema, SchemaType, Strictness};
use serde_json::Value;

use super::Call;
use super::permissions::can_read_version;
use crate::content::{Attachments, Content, Metadata, Reference};
use crate::error::{ApiError, ApiResult, code};
use crate::request::SchemaRequest;
use crate::rule_set;
use crate::settings::{Config, Mode};
use crate::source::{SchemaSource, check_reference_count, resolve_reference};
use crate::state::{Entry, Version};
use crate::subject::{context_of, qualify_subject};

pub(super) struct Candidate<'a> {
    call: &'a Call<'a>,
    pub(super) subject: &'a str,
    pub(super) request: &'a SchemaRequest,
    pub(super) config: Config,
    pub(super) is_import: bool,
    is_normalized: bool,
    /// The submitted text with its resolved references.
    submitted: Arc<Content>,
    /// The metadata after inheritance and the config's defaults and overrides.
    pub(super) metadata: Option<Metadata>,
    /// The request's rules in their stored form.
    own_rule_set: Option<Value>,
    /// The rules after inheritance and the config's defaults and overrides.
    rule_set: Option<Value>,
    /// The parsed schema and its stored text. A request that repeats a stored text needs neither.
    parsed: OnceCell<ApiResult<(Schema, String)>>,
}

impl<'a> Candidate<'a> {
    /// Resolves a request. Without a schema, it means the subject's latest one, so that a client can change only metadata
    /// or rules.
    pub(super) fn new(call: &'a Call<'a>, subject: &'a str, request: &'a SchemaRequest) -> ApiResult<Self> {
        let config = call.effective_config(subject);
        let is_import = call.state.effective_mode(subject) == Mode::Import;
        let latest = call.state.latest(subject).map(|entry| &entry.version.content);
        // A Protobuf file with only comments is stored as an empty text, which an import must be able to restore.
        let is_restored = is_import && request.guid.is_some();
        let text = request
            .schema
            .as_ref()
            .filter(|text| is_restored || !text.trim().is_empty());
        let is_normalized = text.is_some() && (call.query.flag("normalize") || config.normalize == Some(true));
        let submitted = match text {
            Some(text) => {
                let references = resolve_references(call, subject, &request.references, is_normalized)?;
                let attachments = Attachments {
                    references,
                    ..Attachments::default()
                };
                Arc::new(Content::new(parse_type(request)?, text.clone(), attachments))
            }
            None => Arc::clone(latest.ok_or_else(|| ApiError::invalid_schema("the schema is empty"))?),
        };
        let metadata = if is_import {
            request.metadata.clone()
        } else {
            let specific = request.metadata.as_ref().or_else(|| latest?.metadata());
            Metadata::merge([
                config.default_metadata.as_deref(),
                specific,
                config.override_metadata.as_deref(),
            ])
        };
        let (own_rule_set, rule_set) = resolve_rule_sets(request, &config, is_import, latest)?;
        Ok(Self {
            call,
            subject,
            request,
            config,
            is_import,
            is_normalized,
            submitted,
            metadata,
            own_rule_set,
            rule_set,
            parsed: OnceCell::new(),
        })
    }

    /// Returns the schema and the text to store. An import accepts every schema that another registry may have stored.
    pub(super) fn parse(&self) -> ApiResult<&(Schema, String)> {
        let parse = || match self.config.validates_new_schemas() {
            _ if self.is_import => self.parse_with(Strictness::Lenient),
            Some(false) => self.parse_with(Strictness::Lenient),
            Some(true) => self.parse_with(Strictness::Strict),
            None => self.parse_with(Strictness::Strict).or_else(|error| {
                self.check_violations_are_inherited(error)?;
                self.parse_with(Strictness::Lenient)
            }),
        };
        self.parsed.get_or_init(parse).as_ref().map_err(Clone::clone)
    }

    /// Finds the latest eligible version with this schema. Fails if there is none and the schema is invalid.
    pub(super) fn find_version(&self, is_eligible: &dyn Fn(&Version) -> bool) -> ApiResult<Option<Entry<'a>>> {
        let state = self.call.state;
        let versions = || state.versions(self.subject).rev().filter(|entry| is_eligible(entry));
        let is_similar = |entry: &Entry<'_>| self.matches_attachments(&entry.content) && state.owns_id(entry);
        let find_text = |text: &str| versions().find(|entry| *entry.content.text == *text && is_similar(entry));
        let verbatim = find_text(&self.submitted.text);
        if verbatim.is_some() && (!self.is_normalized || self.parse().is_err()) {
            return Ok(verbatim);
        }
        let lenient;
        let (_, text) = match self.parse() {
            Ok(parsed) => parsed,
            Err(error) => {
                lenient = self.parse_with(Strictness::Lenient).map_err(|_| error)?;
                &lenient
            }
        };
        if let Some(entry) = find_text(text) {
            return Ok(Some(entry));
        }
        // Other registries, and older releases of Confluent's, store other layouts.
        let hash = hash_text(text);
        for entry in versions() {
            let cached = entry.content.reprinted_hash.load(Ordering::Relaxed);
            if (cached == 0 || cached == hash)
                && is_similar(&entry)
                && reprint(self.call, entry)?.as_ref() == Some(text)
            {
                return Ok(Some(entry));
            }
        }
        self.parse().map(|_| None)
    }

    /// Builds the content of a new version.
    pub(super) fn to_content(&self, version: i32) -> ApiResult<Content> {
        let mut attachments = Attachments {
            references: self.submitted.references().into(),
            metadata: self.metadata.clone().map(Box::new),
            rule_set: self.rule_set.clone().map(Box::new),
        };
        let is_numbered = self.request.version.is_some_and(|version| version != 0)
            || (has_version(self.metadata.as_ref()) && !self.names_version());
        if is_numbered && !self.is_import {
            let properties = &mut attachments.metadata.get_or_insert_default().properties;
            properties.insert(VERSION_PROPERTY.to_owned(), version.to_string());
        }
        Ok(Content::new(
            self.submitted.schema_type,
            self.parse()?.1.clone(),
            attachments,
        ))
    }

    /// Returns the request's content unchanged if it has its own GUID, which shows that a registry stored it in this form.
    /// Reformatting would change the GUID, which records may contain.
    pub(super) fn to_verbatim_content(&self) -> Option<Content> {
        let guid = Guid::parse(self.request.guid.as_deref()?)?;
        let attachments = Attachments {
            references: self.request.references.as_slice().into(),
            metadata: self.request.metadata.clone().map(Box::new),
            rule_set: self.request.rule_set.clone().filter(|rule_set| rule_set.is_object()),
        };
        let content = Content::new(self.submitted.schema_type, self.submitted.text.to_string(), attachments);
        (content.guid() == guid).then_some(content)
    }

    /// Accepts a schema that failed with `error` if the latest version or a reference already has each of its violations, so
    /// that a subject from a more lenient registry can evolve.
    fn check_violations_are_inherited(&self, error: ApiError) -> ApiResult<()> {
        let state = self.call.state;
        let references = self.submitted.references().iter();
        let referenced = references.filter_map(|reference| resolve_reference(state, self.subject, reference).ok());
        let stored = state.latest(self.subject).into_iter().chain(referenced);
        let sources = stored
            .filter_map(|entry| SchemaSource::of(state, entry).ok())
            .take_while(|source| self.call.may_parse(source));
        let violations = sources.flat_map(|source| source.find_violations().unwrap_or_default());
        let inherited: BTreeSet<String> = violations.map(|violation| violation.message).collect();
        if inherited.is_empty() {
            return Err(error);
        }
        let mut violations = SchemaSource::collect(state, self.subject, &self.submitted)?
            .find_violations()?
            .into_iter();
        match violations.find(|violation| !inherited.contains(&violation.message)) {
            Some(new) => Err(ApiError::new(
                new.code,
                format!("{new}. Correct it, or set validateNewSchemas=false for the subject"),
            )),
            None => Ok(()),
        }
    }

    fn parse_with(&self, strictness: Strictness) -> ApiResult<(Schema, String)> {
        let source = SchemaSource::collect(self.call.state, self.subject, &self.submitted)?;
        let schema = source.parse_with(strictness)?;
        let text = if self.is_normalized {
            schema.normalized_text()
        } else {
            schema.stored_text()
        }?;
        Ok((schema, text))
    }

    /// Compares everything but the text. The registry sets `confluent:version`, so it only counts if the request has it.
    fn matches_attachments(&self, stored: &Content) -> bool {
        let without_version = |metadata: Option<&Metadata>| {
            let mut metadata = metadata.cloned().unwrap_or_default();
            metadata.properties.remove(VERSION_PROPERTY);
            metadata
        };
        let matches = |wanted: Option<&Metadata>| {
            stored.metadata() == wanted
                || (!self.names_version() && without_version(stored.metadata()) == without_version(wanted))
        };
        stored.schema_type == self.submitted.schema_type
            && stored.references() == self.submitted.references()
            && (matches(self.metadata.as_ref()) || matches(self.request.metadata.as_ref()))
            && self.matches_rules(stored.rule_set())
    }

    /// A serializer that sends only a text finds the version with any rules, and receives them in the response.
    fn matches_rules(&self, stored: Option<&Value>) -> bool {
        let own = self.own_rule_set.as_ref();
        let has_text = self.request.schema.as_ref().is_some_and(|text| !text.trim().is_empty());
        rule_set::is_equivalent(stored, self.rule_set.as_ref())
            || (has_text && (own.is_none() || rule_set::is_equivalent(stored, own)))
    }

    fn names_version(&self) -> bool {
        has_version(self.request.metadata.as_ref())
    }
}

/// Returns the request's own rules, and those of a new version. A request without a rule set keeps the rules of the latest
/// version, because they may make clients encrypt fields. An empty one removes them.
fn resolve_rule_sets(
    request: &SchemaRequest,
    config: &Config,
    is_import: bool,
    latest: Option<&Arc<Content>>,
) -> ApiResult<(Option<Value>, Option<Value>)> {
    let requested = request.rule_set.as_deref();
    if is_import {
        return Ok((requested.cloned(), rule_set::merge([None, requested, None])));
    }
    let own = requested.map(rule_set::canonicalize).transpose()?;
    let merged = rule_set::merge([
        config.default_rule_set.as_deref(),
        own.as_ref().or_else(|| latest?.rule_set()),
        config.override_rule_set.as_deref(),
    ]);
    Ok((own, merged))
}

fn has_version(metadata: Option<&Metadata>) -> bool {
    metadata.is_some_and(|metadata| metadata.properties.contains_key(VERSION_PROPERTY))
}

fn parse_type(request: &SchemaRequest) -> ApiResult<SchemaType> {
    let name = request.schema_type.as_deref().filter(|name| !name.is_empty());
    let schema_type = name.map_or(Some(SchemaType::Avro), SchemaType::from_name);
    schema_type.ok_or_else(|| ApiError::invalid_schema("the schemaType must be AVRO, JSON or PROTOBUF"))
}

fn resolve_references(
    call: &Call<'_>,
    subject: &str,
    references: &[Reference],
    is_normalized: bool,
) -> ApiResult<Box<[Reference]>> {
    check_reference_count(references.len())?;
    let mut references = references.to_vec();
    for reference in &mut references {
        let target = resolve_reference(call.state, subject, reference);
        let name = qualify_subject(context_of(subject), &reference.subject);
        // This check keeps a client from making a schema readable by referencing it.
        if !matches!(target, Ok(entry) if can_read_version(call, entry)) && !call.can_see(&name) {
            return Err(ApiError::denied(format_args!("read the referenced subject '{name}'")));
        }
        reference.version = target?.number;
    }
    if is_normalized {
        references.sort_by(|a, b| (&a.subject, a.version, &a.name).cmp(&(&b.subject, b.version, &b.name)));
        references.dedup();
    }
    Ok(references.into())
}

/// Prints a stored schema in Klamm's layout and caches the hash. Returns `None` if it cannot be parsed.
fn reprint(call: &Call<'_>, entry: Entry<'_>) -> ApiResult<Option<String>> {
    let source = SchemaSource::of(call.state, entry)?;
    if !call.may_parse(&source) {
        let message = format!(
            "The versions of subject '{}' are still being indexed. Retry the request",
            entry.subject
        );
        return Err(ApiError::new(code::TIMEOUT, message));
    }
    let text = source.parse().ok().and_then(|schema| schema.stored_text().ok());
    entry
        .content
        .reprinted_hash
        .store(hash_text(text.as_deref().unwrap_or_default()), Ordering::Relaxed);
    Ok(text)
}

/// Returns a hash that is never 0.
fn hash_text(text: &str) -> u32 {
    foldhash::quality::FixedState::default().hash_one(text) as u32 | 1
}

const VERSION_PROPERTY: &str = "confluent:version";
