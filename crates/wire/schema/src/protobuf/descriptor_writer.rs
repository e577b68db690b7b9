//! Serializes a file as a `FileDescriptorProto`, for `format=serialized`.
//!
//! As in Confluent's registry, the file is named `default`, and type names and labels appear as the text has them. The
//! descriptor is built as JSON for the payload encoder, because the generated types cannot hold Confluent's options.

use std::collections::BTreeSet;

use prost_reflect::FieldDescriptor;

use super::built_in;
use super::encoder::encode_message;
use super::model::{
    Enum, FIELD_NUMBER_MAX, Field, FieldType, File, ImportKind, Label, Literal, Message, Reservation, Reserved,
    Service, Setting, Type, find_option, split_name, to_camel_case,
};
use super::normalizer::{Normalizer, normalize_number};
use super::symbols::Symbols;
use crate::SchemaError;
use crate::json_text::{Json, Object};

pub(super) fn serialize_file(file: &File, symbols: &Symbols<'_>) -> Result<Vec<u8>, SchemaError> {
    let mut writer = DescriptorWriter {
        symbols,
        normalizer: Normalizer::new(symbols),
    };
    let package = &file.body.full_name;
    let mut node = writer.start_node("default", "File", package, &file.body.options)?;
    node.set_optional("package", Some(package).filter(|package| !package.is_empty()));
    node.set_optional("syntax", file.syntax.as_ref());
    let mut paths = BTreeSet::new();
    for (index, (kind, path)) in file.imports.iter().filter(|(_, path)| paths.insert(path)).enumerate() {
        node.push("dependency", Json::String(path.clone()));
        match kind {
            ImportKind::Plain => {}
            ImportKind::Public => node.push("public_dependency", Json::Number(index.to_string())),
            ImportKind::Weak => node.push("weak_dependency", Json::Number(index.to_string())),
        }
    }
    writer.add_body(&mut node, &file.body)?;
    if let Some(messages) = node.0.swap_remove("nested_type") {
        node.0.insert("message_type".to_owned(), messages);
    }
    for service in &file.services {
        node.push("service", writer.describe_service(package, service)?.into());
    }
    let descriptor = built_in::TYPES.find_message("google.protobuf.FileDescriptorProto")?;
    Ok(encode_message(&descriptor, &node.into())?)
}

struct DescriptorWriter<'a> {
    symbols: &'a Symbols<'a>,
    normalizer: Normalizer<'a>,
}

/// A descriptor as JSON. The encoder accepts a string for every scalar type.
#[derive(Default)]
struct Node(Object);

impl DescriptorWriter<'_> {
    fn describe_message(&mut self, message: &Message) -> Result<Node, SchemaError> {
        let mut node = self.start_node(
            split_name(&message.full_name).1,
            "Message",
            &message.full_name,
            &message.options,
        )?;
        self.add_body(&mut node, message)?;
        Ok(node)
    }

    fn add_body(&mut self, node: &mut Node, body: &Message) -> Result<(), SchemaError> {
        let scope = &body.full_name;
        // The declared messages precede those of maps and groups, so that they keep their message indexes.
        for nested in &body.messages {
            node.push("nested_type", self.describe_message(nested)?.into());
        }
        for enumeration in &body.enums {
            node.push("enum_type", self.describe_enum(enumeration)?.into());
        }
        let mut oneof_count = 0;
        for oneof in body.oneofs.iter().filter(|oneof| !oneof.fields.is_empty()) {
            node.push(
                "oneof_decl",
                self.start_node(&oneof.name, "Oneof", scope, &oneof.options)?.into(),
            );
            for field in &oneof.fields {
                let field = self
                    .describe_field(node, scope, field)?
                    .with("oneof_index", oneof_count);
                node.push("field", field.into());
            }
            oneof_count += 1;
        }
        for field in &body.fields {
            let mut described = self.describe_field(node, scope, field)?;
            if described.0.contains_key("proto3_optional") {
                node.push(
                    "oneof_decl",
                    Node::default().with("name", format!("_{}", field.name)).into(),
                );
                described = described.with("oneof_index", oneof_count);
                oneof_count += 1;
            }
            node.push("field", described.into());
        }
        for extend in &body.extends {
            for field in &extend.fields {
                let field = self.describe_field(node, scope, field)?.with("extendee", &extend.name);
                node.push("extension", field.into());
            }
        }
        let exclusive_end = |last: i32| last.min(FIELD_NUMBER_MAX) + 1;
        node.push_reservations("reserved_range", &body.reserved, exclusive_end);
        node.push_reservations("extension_range", &body.extension_ranges, exclusive_end);
        Ok(())
    }

    /// Describes a field, and adds the message of a map or group to `parent`.
    fn describe_field(&mut self, parent: &mut Node, scope: &str, field: &Field) -> Result<Node, SchemaError> {
        let mut node = self
            .start_node(&field.name, "Field", scope, &field.options)?
            .with("number", field.number);
        node.set_optional("label", field.label.map(|label| label.as_str_name()));
        node.set_optional(
            "proto3_optional",
            (field.is_proto3 && field.label == Some(Label::Optional)).then_some(true),
        );
        node.set_optional("json_name", find_option(&field.options, "json_name"));
        let default = find_option(&field.options, "default").map(|default| match field.field_type {
            FieldType::Scalar(Type::String) => default.to_owned(),
            FieldType::Scalar(Type::Bytes) => default.as_bytes().escape_ascii().to_string(),
            _ => normalize_number(default),
        });
        node.set_optional("default_value", default);
        Ok(match &field.field_type {
            FieldType::Scalar(scalar) => node.with("type", scalar.as_str_name()),
            FieldType::Named(name) => node
                .with(
                    "type",
                    self.symbols.resolve_type(scope, name)?.field_type().as_str_name(),
                )
                .with("type_name", name),
            FieldType::Group(group) => {
                parent.push("nested_type", self.describe_message(group)?.into());
                node.with("type", Type::Group.as_str_name())
                    .with("type_name", split_name(&group.full_name).1)
            }
            FieldType::Map(key, value) => {
                // Confluent does not capitalize a name that is a single word.
                let name = to_camel_case(&format!(
                    "{}{}Entry",
                    if field.name.contains('_') { "_" } else { "" },
                    field.name
                ));
                let mut entry = Node::default().with("name", &name);
                entry
                    .0
                    .insert("options".to_owned(), Node::default().with("map_entry", true).into());
                for field in Field::map_entry_fields(*key, value) {
                    entry.push("field", self.describe_field(parent, scope, &field)?.into());
                }
                parent.push("nested_type", entry.into());
                node.with("label", Label::Repeated.as_str_name())
                    .with("type_name", name)
            }
        })
    }

    fn describe_enum(&mut self, enumeration: &Enum) -> Result<Node, SchemaError> {
        let (scope, name) = split_name(&enumeration.full_name);
        let mut node = self.start_node(name, "Enum", scope, &enumeration.options)?;
        for constant in &enumeration.constants {
            let value = self.start_node(&constant.name, "EnumValue", scope, &constant.options)?;
            node.push("value", value.with("number", constant.number).into());
        }
        node.push_reservations("reserved_range", &enumeration.reserved, |last| last);
        Ok(node)
    }

    fn describe_service(&mut self, scope: &str, service: &Service) -> Result<Node, SchemaError> {
        let mut node = self.start_node(&service.name, "Service", scope, &service.options)?;
        for method in &service.methods {
            let [(input, is_input_stream), (output, is_output_stream)] = &method.types;
            let mut described = self.start_node(&method.name, "Method", scope, &method.options)?;
            described.set_optional("client_streaming", is_input_stream.then_some(true));
            described.set_optional("server_streaming", is_output_stream.then_some(true));
            node.push(
                "method",
                described.with("input_type", input).with("output_type", output).into(),
            );
        }
        Ok(node)
    }

    /// Creates a descriptor with a name, and with those options that are valid for the built-in type `{kind}Options`.
    fn start_node(&mut self, name: &str, kind: &str, scope: &str, options: &[Setting]) -> Result<Node, SchemaError> {
        let descriptor = built_in::TYPES.find_message(&format!("google.protobuf.{kind}Options"))?;
        let mut options = options.to_vec();
        self.normalizer.normalize_options(scope, &mut options)?;
        let mut values = Object::new();
        for option in options.into_iter().filter(|option| option.path.is_empty()) {
            let key = option.name.replace('(', "[").replace(')', "]");
            let value = convert_literal(option.value, descriptor.get_field_by_name(&key).as_ref());
            let single = Object::from([(key.clone(), value.clone())]);
            if descriptor.get_field_by_name(&key).is_some()
                && encode_message(&descriptor, &Json::Object(single)).is_ok()
            {
                match (values.entry(key).or_insert(Json::Null), value) {
                    (Json::Array(earlier), Json::Array(items)) => earlier.extend(items),
                    (slot, value) => *slot = value,
                }
            }
        }
        let mut node = Node::default().with("name", name);
        if !values.is_empty() {
            node.0.insert("options".to_owned(), Json::Object(values));
        }
        Ok(node)
    }
}

impl Node {
    fn with(mut self, key: &str, value: impl ToString) -> Self {
        self.set_optional(key, Some(value));
        self
    }

    fn set_optional(&mut self, key: &str, value: Option<impl ToString>) {
        if let Some(value) = value {
            self.0.insert(key.to_owned(), Json::String(value.to_string()));
        }
    }

    fn push(&mut self, key: &str, item: Json) {
        if let Json::Array(items) = self.0.entry(key.to_owned()).or_insert(Json::Array(Vec::new())) {
            items.push(item);
        }
    }

    fn push_reservations(&mut self, key: &str, statements: &[Reservation], end: fn(i32) -> i32) {
        for item in statements.iter().flat_map(|statement| &statement.items) {
            match item {
                Reserved::Name(name) => self.push("reserved_name", Json::String(name.clone())),
                Reserved::Numbers(first, last) => {
                    self.push(
                        key,
                        Self::default()
                            .with("start", first)
                            .with("end", end(last.unwrap_or(*first)))
                            .into(),
                    );
                }
            }
        }
    }
}

impl From<Node> for Json {
    fn from(node: Node) -> Self {
        Self::Object(node.0)
    }
}

/// Converts the value of an option. Unlike JSON, an option needs no brackets around one item of a repeated field.
fn convert_literal(literal: Literal, field: Option<&FieldDescriptor>) -> Json {
    let message = field.and_then(|field| field.kind().as_message().cloned());
    let convert_field = |(name, value): (String, Literal)| {
        let field = message.as_ref().and_then(|message| message.get_field_by_name(&name));
        (name, convert_literal(value, field.as_ref()))
    };
    let convert_item = |item| match item {
        Literal::Word(word) => Json::String(word),
        Literal::Text(bytes) => Json::String(String::from_utf8_lossy(&bytes).into_owned()),
        Literal::Message(fields) => Json::Object(fields.into_iter().map(convert_field).collect()),
        Literal::List(_) => Json::Null,
    };
    if field.is_some_and(FieldDescriptor::is_list) {
        Json::Array(literal.into_items().into_iter().map(convert_item).collect())
    } else {
        convert_item(literal)
    }
}
