//! Collects the texts that a schema references, so that it can be parsed without the state.

use std::collections::BTreeSet;
use std::sync::Arc;

use klamm_schema::limits::REFERENCES_MAX;
use klamm_schema::{Guid, ResolvedReference, Schema, Strictness};

use crate::content::{Content, Reference};
use crate::error::{ApiError, ApiResult};
use crate::state::{Entry, RegistryState};
use crate::subject::{context_of, qualify_subject};

/// A schema's text with the texts of its direct and indirect references.
#[derive(Clone, Debug, PartialEq)]
pub struct SchemaSource {
    content: Arc<Content>,
    /// The references by name, each after those that it depends on.
    dependencies: Vec<(String, Arc<Content>)>,
}

impl SchemaSource {
    pub(crate) fn of(state: &RegistryState, entry: Entry<'_>) -> ApiResult<Self> {
        Self::collect(state, entry.subject, &entry.content)
    }

    /// Follows the references depth first. The first reference with a name defines it, which also ends cycles.
    pub(crate) fn collect(state: &RegistryState, subject: &str, content: &Arc<Content>) -> ApiResult<Self> {
        let mut dependencies = Vec::new();
        let mut names = BTreeSet::new();
        let mut path = vec![(None, subject, content.references().iter())];
        while let Some((dependency, referrer, references)) = path.last_mut() {
            let Some(reference) = references.next() else {
                dependencies.extend(dependency.take());
                path.pop();
                continue;
            };
            if !names.insert(&reference.name) {
                continue;
            }
            check_reference_count(names.len())?;
            let target = resolve_reference(state, referrer, reference)?;
            let dependency = (reference.name.clone(), Arc::clone(&target.content));
            path.push((
                Some(dependency),
                target.subject,
                target.version.content.references().iter(),
            ));
        }
        Ok(Self {
            content: Arc::clone(content),
            dependencies,
        })
    }

    pub fn guid(&self) -> Guid {
        self.content.guid()
    }

    /// Returns the total size of the texts.
    pub fn size_bytes(&self) -> usize {
        self.content.text.len()
            + self
                .dependencies
                .iter()
                .map(|(_, content)| content.text.len())
                .sum::<usize>()
    }

    /// Parses the schema leniently, because the registry that stored it may have had weaker rules.
    pub fn parse(&self) -> Result<Schema, ApiError> {
        self.parse_with(Strictness::Lenient)
    }

    /// Returns the reasons why a strict parser rejects the schema: all of them for Avro, and the first for the other formats.
    pub(crate) fn find_violations(&self) -> ApiResult<Vec<ApiError>> {
        let Err(error) = self.parse_with(Strictness::Strict) else {
            return Ok(Vec::new());
        };
        let reasons = self.parse()?.find_avro_violations()?;
        if reasons.is_empty() {
            return Ok(vec![error]);
        }
        Ok(reasons.into_iter().map(ApiError::invalid_schema).collect())
    }

    pub(crate) fn parse_with(&self, strictness: Strictness) -> ApiResult<Schema> {
        let references = self.dependencies.iter().map(|(name, content)| ResolvedReference {
            name,
            text: &content.text,
        });
        let references: Vec<_> = references.collect();
        Ok(Schema::parse(
            self.content.schema_type,
            &self.content.text,
            &references,
            strictness,
        )?)
    }
}

/// Finds the live or soft-deleted version that a schema of the subject `referrer` references.
pub(crate) fn resolve_reference<'a>(
    state: &'a RegistryState,
    referrer: &str,
    reference: &Reference,
) -> ApiResult<Entry<'a>> {
    let subject = qualify_subject(context_of(referrer), &reference.subject);
    let version = reference.version;
    let target = if version == -1 {
        state.latest(&subject)
    } else {
        state.version(&subject, version)
    };
    target.ok_or_else(|| {
        ApiError::invalid_schema(format_args!(
            "the referenced version {version} of subject '{subject}' does not exist"
        ))
    })
}

pub(crate) fn check_reference_count(count: usize) -> ApiResult<()> {
    if count > REFERENCES_MAX {
        return Err(ApiError::invalid_schema(format_args!(
            "it has more than {REFERENCES_MAX} direct and indirect references"
        )));
    }
    Ok(())
}
