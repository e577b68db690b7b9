//! Resolves names, and checks a new schema.
//!
//! As in Confluent's registry, all referenced and built-in types are visible without an import.

use std::collections::{BTreeMap, BTreeSet};

use super::built_in;
use super::model::{Enum, Field, FieldType, File, Literal, Message, Type, join_name, split_name};

/// The declarations of some files by their full names. The first file that declares a name takes precedence.
#[derive(Default)]
pub(super) struct Symbols<'a> {
    pub(super) types: BTreeMap<&'a str, Definition<'a>>,
    pub(super) extensions: BTreeMap<String, Extension<'a>>,
}

#[derive(Clone, Copy)]
pub(super) enum Definition<'a> {
    Message(&'a Message),
    Enum(&'a Enum),
}

#[derive(Clone, Copy)]
pub(super) struct Extension<'a> {
    pub(super) scope: &'a str,
    pub(super) extendee: &'a str,
    pub(super) field: &'a Field,
}

impl<'a> Symbols<'a> {
    pub(super) fn new(files: impl IntoIterator<Item = &'a File>) -> Self {
        let mut symbols = Self::default();
        for scope in files.into_iter().flat_map(|file| file.body.scopes()) {
            for definition in definitions(scope) {
                symbols.types.entry(definition.full_name()).or_insert(definition);
            }
            for extend in &scope.extends {
                for field in &extend.fields {
                    let extension = Extension {
                        scope: &scope.full_name,
                        extendee: &extend.name,
                        field,
                    };
                    symbols
                        .extensions
                        .entry(join_name(&scope.full_name, &field.name))
                        .or_insert(extension);
                }
            }
        }
        symbols
    }

    pub(super) fn resolve_type(&self, scope: &str, name: &str) -> Result<Definition<'a>, String> {
        let find = |name: String| {
            self.types
                .get(&*name)
                .copied()
                .or_else(|| built_in::symbols_for(&name)?.types.get(&*name).copied())
        };
        let found = candidates(scope, name).find_map(find);
        found.ok_or_else(|| format!("the type '{name}' is not defined in the schema or its references"))
    }

    /// Returns the full name and the declaration of an extension.
    pub(super) fn resolve_extension(&self, scope: &str, name: &str) -> Option<(String, Extension<'a>)> {
        candidates(scope, name).find_map(|name| {
            let extension = *self
                .extensions
                .get(&name)
                .or_else(|| built_in::symbols_for(&name)?.extensions.get(&name))?;
            Some((name, extension))
        })
    }

    /// Returns the declaration of a field's type, or `None` if that is no known message.
    pub(super) fn resolve_message(&self, scope: &str, field: &Field) -> Option<&'a Message> {
        let FieldType::Named(name) = &field.field_type else {
            return None;
        };
        match self.resolve_type(scope, name) {
            Ok(Definition::Message(message)) => Some(message),
            _ => None,
        }
    }

    /// Applies the checks of a registration, which are far fewer than those of `protoc`.
    pub(super) fn check_file(&self, file: &File) -> Result<(), String> {
        let mut names = BTreeSet::new();
        for scope in file.body.scopes() {
            if let Some(name) = definitions(scope)
                .map(Definition::full_name)
                .find(|name| !names.insert(*name))
            {
                return Err(format!("the type '{name}' is defined twice"));
            }
            for field in scope.declared_fields() {
                let is_quoted = field
                    .options
                    .iter()
                    .any(|option| option.name == "default" && matches!(option.value, Literal::Text(_)));
                if is_quoted && !matches!(field.field_type, FieldType::Scalar(Type::String)) {
                    let name = join_name(&scope.full_name, &field.name);
                    return Err(format!(
                        "the default of {name} must be a number or a single word, because it is stored without quotes"
                    ));
                }
            }
        }
        type_references(file).try_for_each(|(scope, name)| self.resolve_type(scope, name).map(drop))
    }
}

impl<'a> Definition<'a> {
    pub(super) fn full_name(self) -> &'a str {
        match self {
            Self::Message(message) => &message.full_name,
            Self::Enum(enumeration) => &enumeration.full_name,
        }
    }

    pub(super) fn field_type(self) -> Type {
        match self {
            Self::Message(_) => Type::Message,
            Self::Enum(_) => Type::Enum,
        }
    }
}

/// Returns the scope and the name of every use of a type.
pub(super) fn type_references(file: &File) -> impl Iterator<Item = (&str, &str)> {
    let in_scopes = file.body.scopes().into_iter().flat_map(|scope| {
        let fields = scope.declared_fields().filter_map(|field| field.field_type.reference());
        let names = fields.chain(scope.extends.iter().map(|extend| extend.name.as_str()));
        names.map(|name| (scope.full_name.as_str(), name))
    });
    let in_methods = file
        .services
        .iter()
        .flat_map(|service| &service.methods)
        .flat_map(|method| &method.types);
    in_scopes.chain(in_methods.map(|(name, _)| (file.body.full_name.as_str(), name.as_str())))
}

fn definitions(scope: &Message) -> impl Iterator<Item = Definition<'_>> {
    let messages = scope
        .messages
        .iter()
        .chain(scope.declared_fields().filter_map(Field::group));
    messages
        .map(Definition::Message)
        .chain(scope.enums.iter().map(Definition::Enum))
}

/// Returns the full names that `name` may stand for, from the innermost scope outward.
fn candidates(scope: &str, name: &str) -> impl Iterator<Item = String> {
    let (scope, name) = name
        .strip_prefix('.')
        .map_or((scope, name), |full_name| ("", full_name));
    let scopes = std::iter::successors(Some(scope), |scope| (!scope.is_empty()).then(|| split_name(scope).0));
    scopes.map(move |scope| join_name(scope, name))
}
