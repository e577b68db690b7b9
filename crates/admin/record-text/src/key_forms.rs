//! The one rule for the bytes of a new key: they must have the form of the topic's keys. Otherwise an equal key would get
//! other bytes and another partition. The rule applies to the final bytes, however they were encoded or copied.

use std::collections::BTreeSet;
use std::fmt;

use klamm_schema::{Envelope, SchemaId};

use crate::as_text;

/// The forms of a sample of keys.
#[derive(Debug, Default)]
pub struct KeyForms {
    forms: BTreeSet<KeyForm>,
    /// Up to two different lengths.
    lengths: BTreeSet<usize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum KeyForm {
    Text,
    Binary,
    Prefixed(SchemaId),
    InHeader(SchemaId),
}

/// What is known about a new key apart from its bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum KeyOrigin {
    #[default]
    Unknown,
    /// The topic has a subject for its keys, so bytes that look like a schema ID are one.
    TopicSubject,
    /// The user has selected the key's schema, which also settles a choice among the topic's forms.
    SelectedSchema,
}

impl KeyForms {
    pub(crate) fn add(&mut self, key: &[u8], envelope: Option<Envelope<'_>>) {
        if !key.is_empty() {
            self.extend([KeyForm::of(key, envelope)], [key.len()]);
        }
    }

    pub(crate) fn merge(&mut self, other: Self) {
        self.extend(other.forms, other.lengths);
    }

    fn extend(&mut self, forms: impl IntoIterator<Item = KeyForm>, lengths: impl IntoIterator<Item = usize>) {
        self.forms
            .extend(forms.into_iter().take(FORMS_MAX.saturating_sub(self.forms.len())));
        self.lengths
            .extend(lengths.into_iter().take(2_usize.saturating_sub(self.lengths.len())));
    }

    pub(crate) fn has_headers(&self) -> bool {
        self.forms.iter().any(|form| matches!(form, KeyForm::InHeader(_)))
    }

    /// Checks a key with its schema ID, if it has one. The error is a lowercase clause.
    pub fn check(&self, key: &[u8], envelope: Option<Envelope<'_>>, origin: KeyOrigin) -> Result<(), String> {
        if key.is_empty() || self.forms.is_empty() {
            return Ok(());
        }
        let form = KeyForm::of(key, envelope);
        // A binary number or UUID can look like text or like a schema ID.
        let is_fixed_size = origin == KeyOrigin::Unknown
            && matches!(key.len(), 2 | 4 | 8 | 16)
            && self.lengths.iter().eq([&key.len()])
            && self.forms.iter().any(|form| *form != KeyForm::Text);
        let has_other_versions =
            form.has_schema() && self.forms.iter().any(|other| other.has_schema() && *other != form);
        let fits = self.forms.contains(&form) && (origin == KeyOrigin::SelectedSchema || !has_other_versions);
        if fits || is_fixed_size {
            return Ok(());
        }
        let known = Vec::from_iter(self.forms.iter().take(FORMS_SHOWN).map(KeyForm::to_string)).join(" and ");
        Err(format!(
            "the key is {form}, but the topic's keys are {known}, so an equal key may have other bytes there"
        ))
    }
}

impl KeyForm {
    fn of(key: &[u8], envelope: Option<Envelope<'_>>) -> Self {
        match envelope {
            Some(envelope) if envelope.header_rest.is_some() => Self::InHeader(envelope.id),
            Some(envelope) => Self::Prefixed(envelope.id),
            None if as_text(key).is_some() => Self::Text,
            None => Self::Binary,
        }
    }

    fn has_schema(self) -> bool {
        matches!(self, Self::Prefixed(_) | Self::InHeader(_))
    }
}

impl fmt::Display for KeyForm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text => f.write_str("text"),
            Self::Binary => f.write_str("binary"),
            Self::Prefixed(id) => write!(f, "data with {id}"),
            Self::InHeader(id) => write!(f, "data with {id} in a header"),
        }
    }
}

const FORMS_MAX: usize = 32;
const FORMS_SHOWN: usize = 3;
