//! The values of all keys of one resource. Configured values are parsed and validated; the rest have their defaults.

use foldhash::fast::FixedState;
use indexmap::IndexMap;

use crate::definition::{Definition, Key};
use crate::error::ConfigErrors;
use crate::keys::Scope;
use crate::value::{ConfigValue, Value};

/// One value, or null, for each key of a scope.
#[derive(Clone, Debug, PartialEq)]
pub struct ConfigValues {
    scope: Scope,
    /// In the order of the names. It is hashed because every fetch looks up several keys.
    values: IndexMap<&'static str, Option<Value>, FixedState>,
}

impl ConfigValues {
    /// Parses the text that `look_up` returns for each key. If `look_up` returns `None`, the key's default is used. On
    /// failure, the errors of all keys are returned.
    pub fn parse<'a>(scope: Scope, look_up: impl Fn(&Definition) -> Option<&'a str>) -> Result<Self, ConfigErrors> {
        let mut values = IndexMap::with_capacity_and_hasher(scope.definitions().len(), FixedState::default());
        let mut errors = Vec::new();
        for (name, definition) in scope.definitions() {
            match definition.parse(look_up(definition)) {
                Ok(value) => drop(values.insert(*name, value)),
                Err(error) => errors.push(error),
            }
        }
        if errors.is_empty() {
            Ok(Self { scope, values })
        } else {
            Err(ConfigErrors(errors))
        }
    }

    /// Returns the value of a key.
    ///
    /// # Panics
    /// If the key belongs to another scope. That is a bug in the caller and shows on first use.
    pub fn get<T: ConfigValue>(&self, key: Key<T>) -> T {
        let value = self.values.get(key.name()).map(Option::as_ref);
        match value.and_then(T::from_value) {
            Some(value) => value,
            None => panic!(
                "{} is not a {:?} configuration key of this type",
                key.name(),
                self.scope
            ),
        }
    }

    /// Looks up a value by name. The outer `None` means an unknown key, the inner `None` a null value.
    pub fn by_name(&self, name: &str) -> Option<Option<&Value>> {
        self.values.get(name).map(Option::as_ref)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&'static str, Option<&Value>)> {
        self.values.iter().map(|(name, value)| (*name, value.as_ref()))
    }
}
