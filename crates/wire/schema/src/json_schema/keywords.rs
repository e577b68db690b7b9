//! The drafts, and the keywords that each of them has.
//!
//! Like Confluent's registry, this module checks the JSON type of a keyword's value rather than the meta-schema. For example, it
//! accepts an empty `enum` and a negative `minLength`.

use serde_json::{Map, Value};

use super::graph::ValueType;
use super::numbers::is_integer;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Draft {
    V4,
    V6,
    V7,
    /// Drafts 2019-09 and 2020-12.
    V2020,
}

impl Draft {
    /// Returns the draft that `$schema` names, or `None` if it is absent or unknown.
    pub(super) fn detect(schema: &Value) -> Option<Self> {
        let (_, path) = schema.get("$schema")?.as_str()?.split_once("://json-schema.org/")?;
        match path.trim_end_matches('#') {
            "draft-04/schema" => Some(Self::V4),
            "draft-06/schema" => Some(Self::V6),
            "draft-07/schema" => Some(Self::V7),
            "draft/2019-09/schema" | "draft/2020-12/schema" => Some(Self::V2020),
            _ => None,
        }
    }

    fn supports(self, keyword: &str) -> bool {
        match keyword {
            "id" => self == Self::V4,
            "$id" | "const" | "contains" | "propertyNames" => self >= Self::V6,
            "if" | "then" | "else" | "readOnly" | "writeOnly" => self >= Self::V7,
            "$anchor"
            | "$defs"
            | "$dynamicAnchor"
            | "$dynamicRef"
            | "$recursiveRef"
            | "dependentRequired"
            | "dependentSchemas"
            | "maxContains"
            | "minContains"
            | "prefixItems"
            | "unevaluatedItems"
            | "unevaluatedProperties" => self == Self::V2020,
            _ => true,
        }
    }
}

/// The members of a subschema, without the keywords of other drafts.
#[derive(Clone, Copy)]
pub(super) struct Keywords<'a> {
    pub(super) members: &'a Map<String, Value>,
    pub(super) draft: Draft,
}

impl<'a> Keywords<'a> {
    pub(super) fn get(self, keyword: &str) -> Option<&'a Value> {
        self.members.get(keyword).filter(|_| self.draft.supports(keyword))
    }

    pub(super) fn text(self, keyword: &str) -> Option<&'a str> {
        self.get(keyword)?.as_str()
    }

    /// Returns the members of a keyword's value.
    pub(super) fn entries(self, keyword: &str) -> impl Iterator<Item = (&'a String, &'a Value)> {
        self.get(keyword).and_then(Value::as_object).into_iter().flatten()
    }

    /// Returns the types that `type` names, or else the types that the other keywords apply to.
    pub(super) fn types(self) -> Vec<ValueType> {
        let found: Vec<_> = match self.get("type") {
            Some(Value::Array(names)) => names.iter().filter_map(ValueType::parse).collect(),
            Some(name) => ValueType::parse(name).into_iter().collect(),
            None => self.iter().filter_map(|(keyword, _)| applies_to(keyword)).collect(),
        };
        let mut types = Vec::new();
        for value_type in found {
            if !types.contains(&value_type) {
                types.push(value_type);
            }
        }
        types
    }

    /// Returns the keywords for [`Assertions`](super::assertions::Assertions).
    pub(super) fn assertions(self, value_type: ValueType) -> Map<String, Value> {
        let relevant = self
            .iter()
            .filter(|(keyword, _)| applies_to(keyword).is_some_and(|target| target.includes(value_type)));
        let translated = relevant.filter_map(|(keyword, value)| {
            let value = match (keyword, value) {
                ("exclusiveMinimum", Value::Bool(true)) => self.get("minimum")?.clone(),
                ("exclusiveMaximum", Value::Bool(true)) => self.get("maximum")?.clone(),
                ("minLength" | "minItems" | "minProperties", _) if value.as_f64() < Some(0.0) => 0.into(),
                ("uniqueItems", Value::Bool(true)) | (_, Value::Number(_)) => value.clone(),
                _ => return None,
            };
            Some((keyword.to_owned(), value))
        });
        translated.collect()
    }

    /// Checks the keywords that constrain values. A keyword for a type that `type` excludes has no effect, and is not checked.
    pub(super) fn check_constraints(self) -> Result<(), String> {
        let types = self.types();
        let is_relevant = |target: ValueType| types.iter().any(|value_type| target.includes(*value_type));
        for (keyword, value) in self
            .iter()
            .filter(|(keyword, _)| applies_to(keyword).is_none_or(is_relevant))
        {
            let has_members =
                |check: fn(&Value) -> bool| value.as_object().is_some_and(|members| members.values().all(check));
            let (is_valid, expected) = match keyword {
                "type" => {
                    let names = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
                    (
                        names.iter().all(|name| ValueType::parse(name).is_some()),
                        "a JSON type or a list of them",
                    )
                }
                "exclusiveMinimum" | "exclusiveMaximum" if self.draft == Draft::V4 => {
                    (value.is_boolean(), "a boolean in draft 4")
                }
                "multipleOf" if self.draft < Draft::V2020 => (value.is_number() && *value != 0, "a nonzero number"),
                "minimum" | "maximum" | "exclusiveMinimum" | "exclusiveMaximum" | "multipleOf" => {
                    (value.is_number(), "a number")
                }
                "minLength" | "maxLength" | "minItems" | "maxItems" | "minProperties" | "maxProperties"
                | "minContains" | "maxContains" => (is_integer(value), "an integer"),
                "uniqueItems" => (value.is_boolean(), "a boolean"),
                "$ref" | "$dynamicRef" | "$recursiveRef" | "pattern" | "format" => (value.is_string(), "a string"),
                "enum" | "allOf" | "anyOf" | "oneOf" | "prefixItems" => (value.is_array(), "an array"),
                "properties" | "patternProperties" | "$defs" => (value.is_object(), "an object"),
                "required" => (is_name_list(value), "an array of strings"),
                "dependentRequired" => (has_members(is_name_list), "an object of string arrays"),
                "dependentSchemas" => (has_members(|member| !member.is_array()), "an object of schemas"),
                "dependencies" => (
                    has_members(|member| !member.is_array() || is_name_list(member)),
                    "an object of schemas or string arrays",
                ),
                _ => continue,
            };
            if !is_valid {
                return Err(format!("{keyword} must be {expected}"));
            }
        }
        Ok(())
    }

    /// Rejects usable keywords that Confluent's registry rejects in a new schema.
    pub(super) fn check_registration(self) -> Result<(), String> {
        for (keyword, value) in self.iter() {
            let problem = match keyword {
                "title" | "description" | "$id" | "id" | "$anchor" if !value.is_string() => "must be a string",
                "readOnly" | "writeOnly" if !value.is_boolean() => "must be a boolean",
                "required" if !value.is_array() => "must be an array of strings",
                "items" if value.is_array() && self.draft == Draft::V2020 => {
                    "must be a schema; use prefixItems for a tuple"
                }
                "$dynamicRef" => "is not supported; use $ref",
                _ => continue,
            };
            return Err(format!("{keyword} {problem}"));
        }
        Ok(())
    }

    fn iter(self) -> impl Iterator<Item = (&'a str, &'a Value)> {
        let members = self.members.iter().map(|(keyword, value)| (keyword.as_str(), value));
        members.filter(move |(keyword, _)| self.draft.supports(keyword))
    }
}

/// Returns the only type of value that a keyword constrains.
fn applies_to(keyword: &str) -> Option<ValueType> {
    Some(match keyword {
        "minimum" | "maximum" | "exclusiveMinimum" | "exclusiveMaximum" | "multipleOf" => ValueType::Number,
        "minLength" | "maxLength" | "pattern" | "format" => ValueType::String,
        "items" | "prefixItems" | "additionalItems" | "minItems" | "maxItems" | "uniqueItems" | "contains" => {
            ValueType::Array
        }
        "properties"
        | "patternProperties"
        | "additionalProperties"
        | "propertyNames"
        | "required"
        | "minProperties"
        | "maxProperties"
        | "dependencies"
        | "dependentRequired"
        | "dependentSchemas" => ValueType::Object,
        _ => return None,
    })
}

fn is_name_list(value: &Value) -> bool {
    value.as_array().is_some_and(|names| names.iter().all(Value::is_string))
}
