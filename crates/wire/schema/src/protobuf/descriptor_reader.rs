//! Converts a `FileDescriptorProto`, which most serializers register, to `.proto` text for the parser.
//!
//! As in Confluent's registry, map entries and groups become declared messages, and custom options are dropped, except for
//! those of `confluent/meta.proto`. The descriptor is read by reflection, because the generated types omit extensions.

use std::borrow::Cow;
use std::collections::BTreeMap;

use indexmap::IndexMap;
use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, ReflectMessage, Value};

use super::built_in;
use super::decoder::decode_message;
use super::model::{Label, Type, scalar_name};
use super::printer::{Quoted, label_name};
use super::tokens::is_name;
use crate::limits::JSON_BYTES_MAX;

pub(super) fn decode_descriptor(bytes: &[u8]) -> Result<String, String> {
    let descriptor = built_in::TYPES.find_message("google.protobuf.FileDescriptorProto")?;
    convert_to_text(&decode_message(descriptor, bytes, &mut 0, JSON_BYTES_MAX)?)
}

pub(super) fn convert_to_text(file: &DynamicMessage) -> Result<String, String> {
    let mut text = String::new();
    let syntax = string(file, "syntax").filter(|syntax| !syntax.is_empty());
    if let Some(syntax) = syntax {
        text += &format!("syntax = {};", Quoted(syntax.as_bytes()));
    }
    if string(file, "package").is_some_and(|package| !package.is_empty()) {
        text += &format!("package {};", name(file, "package")?);
    }
    let indexes = |key, kind| {
        list(file, key)
            .iter()
            .filter_map(move |index| Some((index.as_i32()?, kind)))
    };
    let kinds: BTreeMap<_, _> = indexes("weak_dependency", "weak")
        .chain(indexes("public_dependency", "public"))
        .collect();
    for (path, index) in list(file, "dependency").iter().filter_map(Value::as_str).zip(0..) {
        text += &format!(
            "import {} {};",
            kinds.get(&index).unwrap_or(&""),
            Quoted(path.as_bytes())
        );
    }
    write_body(&mut text, file, syntax == Some("proto3"))?;
    for service in children(file, "service") {
        text += &format!("service {} {{{}", name(service, "name")?, option_statements(service));
        for method in children(service, "method") {
            let stream = |key| if is_set(method, key) { "stream" } else { "" };
            text += &format!(
                "rpc {} ({} {})",
                name(method, "name")?,
                stream("client_streaming"),
                name(method, "input_type")?
            );
            text += &format!(
                "returns ({} {}) {{{}}}",
                stream("server_streaming"),
                name(method, "output_type")?,
                option_statements(method)
            );
        }
        text.push('}');
    }
    Ok(text)
}

/// Writes the content of a file or message.
fn write_body(text: &mut String, body: &DynamicMessage, is_proto3: bool) -> Result<(), String> {
    *text += &option_statements(body);
    write_reservations(text, body, 1);
    let mut oneofs = BTreeMap::<i32, String>::new();
    for field in children(body, "field") {
        match number(field, "oneof_index").filter(|_| !is_set(field, "proto3_optional")) {
            Some(index) => write_field(oneofs.entry(index).or_default(), field, true)?,
            None => write_field(text, field, is_proto3)?,
        }
    }
    for (index, fields) in oneofs {
        let oneof = list(body, "oneof_decl").get(index as usize).and_then(Value::as_message);
        let oneof = oneof.ok_or("a field belongs to an undeclared oneof")?;
        *text += &format!(
            "oneof {} {{{}{fields}}}",
            name(oneof, "name")?,
            option_statements(oneof)
        );
    }
    for message in children(body, "message_type").chain(children(body, "nested_type")) {
        *text += &format!("message {} {{", name(message, "name")?);
        write_body(text, message, is_proto3)?;
        text.push('}');
    }
    for enumeration in children(body, "enum_type") {
        *text += &format!(
            "enum {} {{{}",
            name(enumeration, "name")?,
            option_statements(enumeration)
        );
        write_reservations(text, enumeration, 0);
        for constant in children(enumeration, "value") {
            write_assignment(text, constant)?;
        }
        text.push('}');
    }
    let mut extends = IndexMap::<&str, String>::new();
    for field in children(body, "extension") {
        write_field(extends.entry(name(field, "extendee")?).or_default(), field, is_proto3)?;
    }
    text.extend(
        extends
            .iter()
            .map(|(extendee, fields)| format!("extend {extendee} {{{fields}}}")),
    );
    Ok(())
}

fn write_field(text: &mut String, field: &DynamicMessage, omits_optional: bool) -> Result<(), String> {
    let label = number(field, "label")
        .and_then(|label| Label::try_from(label).ok())
        .unwrap_or(Label::Optional);
    if label != Label::Optional || !omits_optional || is_set(field, "proto3_optional") {
        *text += label_name(label);
    }
    let type_name = match number(field, "type").and_then(|number| Type::try_from(number).ok()) {
        None | Some(Type::Message | Type::Enum | Type::Group) => name(field, "type_name")?.to_owned(),
        Some(scalar) => scalar_name(scalar),
    };
    text.extend([" ", &type_name, " "]);
    write_assignment(text, field)
}

/// Writes the name, number and options of a field or enum constant.
fn write_assignment(text: &mut String, item: &DynamicMessage) -> Result<(), String> {
    *text += &format!("{} = {}", name(item, "name")?, number(item, "number").unwrap_or(0));
    let mut options = options(item);
    for (key, option) in [("default_value", "default"), ("json_name", "json_name")] {
        options.extend(string(item, key).map(|value| format!("{option} = {}", Quoted(value.as_bytes()))));
    }
    if !options.is_empty() {
        *text += &format!("[{}]", options.join(","));
    }
    text.push(';');
    Ok(())
}

/// Writes `reserved` and `extensions`. `end_excess` is 1 for a message, whose ranges exclude their end, and 0 for an enum.
fn write_reservations(text: &mut String, owner: &DynamicMessage, end_excess: i32) {
    for (key, keyword) in [("reserved_range", "reserved"), ("extension_range", "extensions")] {
        for range in children(owner, key) {
            let first = number(range, "start").unwrap_or(0);
            let last = number(range, "end").unwrap_or(0).saturating_sub(end_excess);
            let end = if first == last {
                String::new()
            } else {
                format!(" to {last}")
            };
            *text += &format!("{keyword} {first}{end};");
        }
    }
    for name in list(owner, "reserved_name").iter().filter_map(Value::as_str) {
        *text += &format!("reserved {};", Quoted(name.as_bytes()));
    }
}

fn option_statements(owner: &DynamicMessage) -> String {
    options(owner)
        .iter()
        .flat_map(|option| ["option ", option, ";"])
        .collect()
}

/// Returns each option as an assignment, in the order of the declarations in `descriptor.proto`.
fn options(owner: &DynamicMessage) -> Vec<String> {
    let options = get(owner, "options").and_then(Value::as_message);
    let mut fields: Vec<(FieldDescriptor, _)> = options.into_iter().flat_map(DynamicMessage::fields).collect();
    fields.retain(|(field, _)| field.name() != "uninterpreted_option");
    fields.sort_by_key(|(field, _)| field.path().last().copied());
    let mut assignments = Vec::new();
    for (field, value) in fields {
        let name = field.name().replace('[', "(").replace(']', ")");
        let items = value.as_list().unwrap_or(std::slice::from_ref(value));
        assignments.extend(
            items
                .iter()
                .map(|item| format!("{name} = {}", format_value(item, &field.kind()))),
        );
    }
    assignments
}

fn format_value(value: &Value, kind: &Kind) -> String {
    match value {
        Value::String(text) => Quoted(text.as_bytes()).to_string(),
        Value::Bool(value) => value.to_string(),
        Value::EnumNumber(number) => {
            let constant = kind.as_enum().and_then(|constants| constants.get_value(*number));
            constant.map_or(number.to_string(), |constant| constant.name().to_owned())
        }
        Value::List(items) => format!(
            "[{}]",
            Vec::from_iter(items.iter().map(|item| format_value(item, kind))).join(",")
        ),
        // The built-in options have no numbers, bytes or maps.
        other => {
            let fields = other.as_message().into_iter().flat_map(DynamicMessage::fields);
            let fields =
                fields.map(|(field, value)| format!("{}: {}", field.name(), format_value(value, &field.kind())));
            format!("{{{}}}", Vec::from_iter(fields).join(","))
        }
    }
}

/// Returns a field of a descriptor, or `None` if it is not set.
fn get<'a>(message: &'a DynamicMessage, key: &str) -> Option<&'a Value> {
    match message.get_field(&message.descriptor().get_field_by_name(key)?) {
        Cow::Borrowed(value) => Some(value),
        Cow::Owned(_default) => None,
    }
}

/// Returns a name after checking it, because other text could add declarations.
fn name<'a>(message: &'a DynamicMessage, key: &str) -> Result<&'a str, String> {
    let name = string(message, key).unwrap_or_default();
    if is_name(name) {
        Ok(name)
    } else {
        Err(format!("'{name:.40}' is not a valid {key}"))
    }
}

fn string<'a>(message: &'a DynamicMessage, key: &str) -> Option<&'a str> {
    get(message, key)?.as_str()
}

fn number(message: &DynamicMessage, key: &str) -> Option<i32> {
    get(message, key).and_then(|value| value.as_i32().or(value.as_enum_number()))
}

fn is_set(message: &DynamicMessage, key: &str) -> bool {
    get(message, key) == Some(&Value::Bool(true))
}

fn list<'a>(message: &'a DynamicMessage, key: &str) -> &'a [Value] {
    get(message, key).and_then(Value::as_list).unwrap_or_default()
}

fn children<'a>(message: &'a DynamicMessage, key: &str) -> impl Iterator<Item = &'a DynamicMessage> {
    list(message, key).iter().filter_map(Value::as_message)
}
