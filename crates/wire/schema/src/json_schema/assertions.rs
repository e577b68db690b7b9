//! The keywords that the `jsonschema` library evaluates: limits, `multipleOf`, `uniqueItems` and regular expressions.
//!
//! The library has no limit on its steps or its recursion, so it never receives a subschema or a `$ref`. Validators are compiled
//! on first use, because most schemas never validate a payload.

use std::sync::OnceLock;

use jsonschema::error::ValidationErrorKind;
use jsonschema::{PatternOptions, Validator};
use serde_json::{Map, Value, json};

use super::abbreviate;
use super::graph::count_steps;
use super::pattern_syntax::to_strict_syntax;
use crate::{Budget, SchemaError};

/// The keywords of one subschema whose values are numbers or booleans, in the form of draft 2020-12.
pub(super) struct Assertions {
    pub(super) keywords: Map<String, Value>,
    validator: OnceLock<Result<Box<Validator>, String>>,
}

impl Assertions {
    pub(super) fn new(keywords: Map<String, Value>) -> Self {
        Self {
            keywords,
            validator: OnceLock::new(),
        }
    }

    /// Returns the reason why `value` is invalid, without the value itself, or `None` if it is valid.
    pub(super) fn find_violation(&self, value: &Value, budget: &mut Budget) -> Result<Option<String>, SchemaError> {
        if self.keywords.is_empty() {
            return Ok(None);
        }
        if value.is_string() || self.keywords.contains_key("uniqueItems") {
            budget.spend(count_steps(value))?;
        } else if self.keywords.contains_key("multipleOf") {
            budget.spend(DIVISION_STEPS)?;
        }
        let validator = self.validator.get_or_init(|| {
            let built = jsonschema::options()
                .offline()
                .build(&Value::Object(self.keywords.clone()));
            built
                .map(Box::new)
                .map_err(|error| format!("the schema has an invalid {}: {error}", error.instance_path()))
        });
        let error = validator.as_ref().map_err(String::as_str)?.validate(value).err();
        Ok(error.map(|error| error.masked_with("the value").to_string()))
    }
}

/// An ECMA-262 regular expression.
pub(super) struct Pattern {
    pub(super) text: String,
    /// The result of compiling with each of [`ENGINES`].
    validators: [OnceLock<Option<Validator>>; ENGINES.len()],
}

impl Pattern {
    pub(super) fn new(text: &str) -> Self {
        Self {
            text: text.to_owned(),
            validators: Default::default(),
        }
    }

    /// Searches `text` with the cheapest engine that reaches a result.
    pub(super) fn is_match(&self, text: &str, budget: &mut Budget) -> Result<bool, SchemaError> {
        let value = Value::from(text);
        for (engine, validator) in ENGINES.iter().zip(&self.validators) {
            let Some(validator) = validator.get_or_init(|| engine.compile(&self.text)) else {
                continue;
            };
            budget.spend(engine.count_steps(text.len()))?;
            match validator.validate(&value) {
                Ok(()) => return Ok(true),
                Err(error) if matches!(error.kind(), ValidationErrorKind::Pattern { .. }) => return Ok(false),
                Err(_) => {}
            }
        }
        Err(format!("the pattern {} is unsupported or too expensive", abbreviate(&self.text)).into())
    }
}

/// The limits of a match. The library does not report the work that a match took, so the budget is charged by these limits.
struct Engine {
    automaton_bytes: usize,
    /// Zero selects the engine that takes linear time, which supports neither look-around nor back references.
    backtracks: usize,
}

impl Engine {
    fn compile(&self, pattern: &str) -> Option<Validator> {
        let options = jsonschema::options().offline();
        let bytes = self.automaton_bytes;
        let options = if self.backtracks == 0 {
            options.with_pattern_options(PatternOptions::regex().size_limit(bytes).dfa_size_limit(bytes))
        } else {
            let limits = PatternOptions::fancy_regex().size_limit(bytes).dfa_size_limit(bytes);
            options.with_pattern_options(limits.backtrack_limit(self.backtracks))
        };
        options.build(&json!({ "pattern": to_strict_syntax(pattern) })).ok()
    }

    fn count_steps(&self, text_bytes: usize) -> usize {
        (text_bytes + 1).saturating_mul((self.automaton_bytes >> 15) + self.backtracks / 64)
    }
}

const ENGINES: [Engine; 4] = [
    Engine {
        automaton_bytes: 32 << 10,
        backtracks: 0,
    },
    Engine {
        automaton_bytes: 1 << 20,
        backtracks: 0,
    },
    Engine {
        automaton_bytes: 256 << 10,
        backtracks: 256,
    },
    Engine {
        automaton_bytes: 256 << 10,
        backtracks: 8192,
    },
];
/// The cost of an exact decimal division.
pub(super) const DIVISION_STEPS: usize = 32;
