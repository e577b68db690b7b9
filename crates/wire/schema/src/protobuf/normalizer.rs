//! Rewrites a file for `normalize=true`. Messages keep their order, because payloads select them by index.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;

use indexmap::IndexMap;

use super::model::{
    Field, FieldType, File, Label, Literal, Message, Reservation, Reserved, Setting, Type, extension_name, split_name,
};
use super::symbols::{Symbols, type_references};
use super::tokens::{is_numeric, parse_unsigned};
use crate::{Budget, SchemaError};

pub(super) fn normalize_file(file: &File, symbols: &Symbols<'_>) -> Result<File, SchemaError> {
    let mut normalizer = Normalizer::new(symbols);
    for definition in type_references(file).flat_map(|(scope, name)| symbols.resolve_type(scope, name)) {
        *normalizer.use_counts.entry(definition.full_name()).or_default() += 1;
    }
    let mut file = file.clone();
    file.syntax.take_if(|syntax| syntax == "proto2");
    file.imports.sort();
    file.imports.dedup();
    normalizer.normalize_message(&mut file.body)?;
    let package = &file.body.full_name;
    for service in &mut file.services {
        normalizer.normalize_options(package, &mut service.options)?;
        for method in &mut service.methods {
            method
                .types
                .iter_mut()
                .for_each(|(name, _)| normalizer.qualify_name(package, name));
            normalizer.normalize_options(package, &mut method.options)?;
        }
    }
    Ok(file)
}

pub(super) struct Normalizer<'a> {
    symbols: &'a Symbols<'a>,
    use_counts: BTreeMap<&'a str, usize>,
    budget: Budget,
}

impl<'a> Normalizer<'a> {
    pub(super) fn new(symbols: &'a Symbols<'a>) -> Self {
        Self {
            symbols,
            use_counts: BTreeMap::new(),
            budget: Budget::default(),
        }
    }

    /// Sorts options, and combines the assignments to each known extension into one value under its full name.
    pub(super) fn normalize_options(&mut self, scope: &str, options: &mut Vec<Setting>) -> Result<(), SchemaError> {
        let mut combined = BTreeMap::new();
        for mut option in take(options) {
            let Some((name, extension)) =
                extension_name(&option.name).and_then(|name| self.symbols.resolve_extension(scope, name))
            else {
                options.push(option);
                continue;
            };
            let is_shadowed = self
                .symbols
                .resolve_extension(scope, &name)
                .is_some_and(|(nearest, _)| nearest != name);
            option.name = format!("({}{name})", if is_shadowed { "." } else { "" });
            for part in take(&mut option.path).into_iter().rev() {
                let key = extension_name(&part).map_or(part.clone(), |name| format!("[{name}]"));
                option.value = Literal::Message(IndexMap::from([(key, option.value)]));
            }
            let message = self.symbols.resolve_message(extension.scope, extension.field);
            if message.is_none() || extension.field.label == Some(Label::Repeated) {
                options.push(option);
            } else if let Some(Setting { value, .. }) = combined.get_mut(&name) {
                self.merge_values(value, option.value, message)?;
            } else {
                combined.insert(name, option);
            }
        }
        options.extend(combined.into_values());
        options.sort_by_cached_key(|option| extension_name(&option.name).unwrap_or(&option.name).to_owned());
        // A default depends on the type of its field.
        options
            .iter_mut()
            .filter(|option| option.name != "default")
            .for_each(|option| normalize_literal(&mut option.value));
        Ok(())
    }

    /// Merges two values of the type `message`, in which repeated fields accumulate.
    fn merge_values(
        &mut self,
        target: &mut Literal,
        source: Literal,
        message: Option<&Message>,
    ) -> Result<(), SchemaError> {
        match (target, source, message) {
            (Literal::Message(target), Literal::Message(source), Some(message)) => {
                for (name, value) in source {
                    let Some(earlier) = target.get_mut(&name) else {
                        target.insert(name, value);
                        continue;
                    };
                    self.budget.spend(message.oneofs.len() + message.own_fields().count())?;
                    let singular = message
                        .own_fields()
                        .find(|field| field.name == name && field.label != Some(Label::Repeated));
                    let nested = singular.and_then(|field| self.symbols.resolve_message(&message.full_name, field));
                    self.merge_values(earlier, value, nested)?;
                }
            }
            (target, source, _) => target.append(source),
        }
        Ok(())
    }

    fn normalize_message(&mut self, message: &mut Message) -> Result<(), SchemaError> {
        self.restore_maps(message);
        let scope = &message.full_name;
        split_reservations(&mut message.reserved);
        split_reservations(&mut message.extension_ranges);
        self.normalize_options(scope, &mut message.options)?;
        self.normalize_fields(scope, &mut message.fields)?;
        for block in message.oneofs.iter_mut().chain(&mut message.extends) {
            self.normalize_options(scope, &mut block.options)?;
            self.normalize_fields(scope, &mut block.fields)?;
        }
        message
            .oneofs
            .sort_by_key(|oneof| oneof.fields.first().map(|field| field.number));
        message
            .extends
            .iter_mut()
            .for_each(|extend| self.qualify_name(scope, &mut extend.name));
        for enumeration in &mut message.enums {
            split_reservations(&mut enumeration.reserved);
            self.normalize_options(scope, &mut enumeration.options)?;
            enumeration
                .constants
                .sort_by(|left, right| (left.number, &left.name).cmp(&(right.number, &right.name)));
            for constant in &mut enumeration.constants {
                self.normalize_options(scope, &mut constant.options)?;
            }
        }
        message
            .messages
            .iter_mut()
            .try_for_each(|nested| self.normalize_message(nested))
    }

    /// Replaces each nested `map_entry` message and its field with `map<>`, unless something else uses the message.
    fn restore_maps(&self, message: &mut Message) {
        let mut replaced = BTreeSet::new();
        for field in message
            .fields
            .iter_mut()
            .filter(|field| field.label == Some(Label::Repeated))
        {
            if let Some(entry) = self.symbols.resolve_message(&message.full_name, field)
                && let Some((key, value)) = entry.map_entry()
                && split_name(&entry.full_name).0 == message.full_name
                && self.use_counts.get(entry.full_name.as_str()) == Some(&1)
            {
                field.label = None;
                field.field_type = FieldType::Map(key, Box::new(value.clone()));
                replaced.insert(&entry.full_name);
            }
        }
        message.messages.retain(|nested| !replaced.contains(&nested.full_name));
    }

    fn normalize_fields(&mut self, scope: &str, fields: &mut [Field]) -> Result<(), SchemaError> {
        fields.sort_by_key(|field| field.number);
        for field in fields {
            self.normalize_type(scope, &mut field.field_type)?;
            self.normalize_options(scope, &mut field.options)?;
            if !matches!(field.field_type, FieldType::Scalar(Type::Bytes | Type::String)) {
                for option in field.options.iter_mut().filter(|option| option.name == "default") {
                    if let Literal::Word(word) = &mut option.value {
                        *word = normalize_number(word);
                    }
                }
            }
        }
        Ok(())
    }

    fn normalize_type(&mut self, scope: &str, field_type: &mut FieldType) -> Result<(), SchemaError> {
        match field_type {
            FieldType::Scalar(_) => {}
            FieldType::Named(name) => self.qualify_name(scope, name),
            FieldType::Map(_, value) => self.normalize_type(scope, value)?,
            FieldType::Group(group) => self.normalize_message(group)?,
        }
        Ok(())
    }

    fn qualify_name(&self, scope: &str, name: &mut String) {
        if let Ok(definition) = self.symbols.resolve_type(scope, name) {
            *name = format!(".{}", definition.full_name());
        }
    }
}

/// Writes a number in its shortest decimal form. Any other word stays as it is.
pub(super) fn normalize_number(word: &str) -> String {
    let (sign, digits) = word.strip_prefix('-').map_or(("", word), |digits| ("-", digits));
    let float = digits
        .parse::<f64>()
        .ok()
        .filter(|float| is_numeric(digits) && float.is_finite());
    match (parse_unsigned(digits), float) {
        (Some(integer), _) => format!("{sign}{integer}"),
        (None, Some(float)) if float == 0.0 || (1e-7..1e19).contains(&float) => format!("{sign}{float}"),
        (None, Some(float)) => format!("{sign}{float:e}"),
        (None, None) => word.to_owned(),
    }
}

fn normalize_literal(literal: &mut Literal) {
    match literal {
        Literal::Word(word) => *word = normalize_number(word),
        Literal::Text(_) => {}
        Literal::List(items) => {
            items.iter_mut().for_each(normalize_literal);
            if items.len() == 1 {
                *literal = items.remove(0);
            }
        }
        Literal::Message(fields) => {
            fields.sort_keys();
            fields.values_mut().for_each(normalize_literal);
        }
    }
}

/// Sorts ranges and names into a statement each. A statement with options stays whole, because copies would multiply its size.
fn split_reservations(statements: &mut Vec<Reservation>) {
    for statement in take(statements) {
        if !statement.options.is_empty() {
            statements.push(statement);
            continue;
        }
        for mut item in statement.items {
            if let Reserved::Numbers(first, last) = &mut item {
                last.take_if(|last| last == first);
            }
            statements.push(Reservation {
                items: vec![item],
                options: Vec::new(),
            });
        }
    }
    statements.sort_by(|left, right| left.items.cmp(&right.items));
}
