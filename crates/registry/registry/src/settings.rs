//! The config and the mode of a subject or context.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::content::Metadata;

/// The settings of one scope, in the order in which Confluent stores them.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Config {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub alias: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) normalize: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) compatibility_level: Option<Level>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) compatibility_group: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) default_metadata: Option<Box<Metadata>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) override_metadata: Option<Box<Metadata>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) default_rule_set: Option<Box<Value>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) override_rule_set: Option<Box<Value>>,
    /// The remaining settings, of which only `validateNewSchemas` has an effect. Updates preserve them for a swap back.
    #[serde(flatten)]
    pub(crate) other: Map<String, Value>,
}

/// A compatibility level.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum Level {
    None,
    #[default]
    Backward,
    BackwardTransitive,
    Forward,
    ForwardTransitive,
    Full,
    FullTransitive,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum Mode {
    #[default]
    ReadWrite,
    ReadOnly,
    /// Acts like `ReadOnly`. Contrary to Confluent's manual, its registry lets a subject's own mode take precedence.
    #[serde(rename = "READONLY_OVERRIDE")]
    ReadOnlyOverride,
    Import,
}

impl Config {
    /// Returns the form that `PUT /config` takes and returns, in which the level is named `compatibility`.
    pub fn to_update(&self) -> Value {
        let mut update = serde_json::json!(self);
        if let Some(fields) = update.as_object_mut()
            && let Some(level) = fields.shift_remove("compatibilityLevel")
        {
            fields.insert("compatibility".to_owned(), level);
        }
        update
    }

    /// Takes the missing settings from `fallback`.
    pub fn or(self, fallback: &Self) -> Self {
        let mut fallback = fallback.clone();
        fallback.other.extend(self.other);
        Self {
            alias: self.alias.or(fallback.alias),
            normalize: self.normalize.or(fallback.normalize),
            compatibility_level: self.compatibility_level.or(fallback.compatibility_level),
            compatibility_group: self.compatibility_group.or(fallback.compatibility_group),
            default_metadata: self.default_metadata.or(fallback.default_metadata),
            override_metadata: self.override_metadata.or(fallback.override_metadata),
            default_rule_set: self.default_rule_set.or(fallback.default_rule_set),
            override_rule_set: self.override_rule_set.or(fallback.override_rule_set),
            other: fallback.other,
        }
    }

    /// Returns the value of `validateNewSchemas`, or `None` if it is not set.
    pub(crate) fn validates_new_schemas(&self) -> Option<bool> {
        self.other.get(VALIDATE_NEW_SCHEMAS)?.as_bool()
    }

    pub(crate) fn level(&self) -> Level {
        self.compatibility_level.unwrap_or_default()
    }
}

impl Level {
    /// Parses the name of a level in any case.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::deserialize(Value::from(name.to_ascii_uppercase())).ok()
    }

    pub(crate) fn is_backward(self) -> bool {
        !matches!(self, Self::None | Self::Forward | Self::ForwardTransitive)
    }

    pub(crate) fn is_forward(self) -> bool {
        !matches!(self, Self::None | Self::Backward | Self::BackwardTransitive)
    }

    /// Returns how many of the latest versions a new schema is compared with.
    pub(crate) fn depth(self) -> usize {
        match self {
            Self::None => 0,
            Self::Backward | Self::Forward | Self::Full => 1,
            Self::BackwardTransitive | Self::ForwardTransitive | Self::FullTransitive => usize::MAX,
        }
    }
}

impl Mode {
    pub fn is_read_only(self) -> bool {
        matches!(self, Self::ReadOnly | Self::ReadOnlyOverride)
    }
}

pub(crate) const VALIDATE_NEW_SCHEMAS: &str = "validateNewSchemas";
