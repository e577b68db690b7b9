//! Links the types of a schema with prost-reflect, for reading and writing payloads.
//!
//! prost-reflect applies the checks of `protoc`, which stored schemas need not pass: imports may be missing, and normalization
//! can move an enum's zero from the first position. It therefore receives one proto2 file with only the facts that affect
//! payloads. In that file:
//!
//! - every type is at the top level, under its full name, and every enum is wrapped in a message for its constants;
//! - an extension is a regular field, named `[full.name]` as in JSON;
//! - a proto3 field without presence has no label.

use std::collections::{BTreeMap, BTreeSet};

use prost_reflect::prost_types::{
    DescriptorProto, EnumDescriptorProto, EnumOptions, EnumValueDescriptorProto, FieldDescriptorProto, FieldOptions,
    FileDescriptorProto, MessageOptions, OneofDescriptorProto,
};
use prost_reflect::{Cardinality, DescriptorPool, FieldDescriptor, MessageDescriptor};

use super::model::{Enum, Field, FieldType, Label, Message, Type, find_option, to_camel_case};
use super::symbols::{Definition, Extension, Symbols};
use super::validator::{RequiredFields, validate_message};

pub(super) struct LinkedTypes {
    pool: DescriptorPool,
    required: RequiredFields,
}

impl LinkedTypes {
    /// Links the declared types, and the built-in types that they use.
    pub(super) fn link(symbols: &Symbols<'_>) -> Result<Self, String> {
        let mut linker = Linker {
            symbols,
            extensions: BTreeMap::new(),
            pending: symbols.types.values().copied().collect(),
            messages: Vec::new(),
        };
        for (name, extension) in &symbols.extensions {
            if let Ok(extendee) = symbols.resolve_type(extension.scope, extension.extendee) {
                linker
                    .extensions
                    .entry(extendee.full_name())
                    .or_default()
                    .push((name, *extension));
            }
        }
        let mut visited = BTreeSet::new();
        while let Some(definition) = linker.pending.pop() {
            match definition {
                _ if !visited.insert(definition.full_name()) => {}
                Definition::Message(message) => linker.add_message(message)?,
                Definition::Enum(enumeration) => linker.messages.push(wrap_enum(enumeration)),
            }
        }
        let file = FileDescriptorProto {
            name: Some("schema".to_owned()),
            message_type: linker.messages,
            ..Default::default()
        };
        let mut pool = DescriptorPool::new();
        pool.add_file_descriptor_proto(file)
            .map_err(|error| error.to_string())?;
        let mut required = RequiredFields::new();
        for message in pool.all_messages() {
            for field in message
                .fields()
                .filter(|field| field.cardinality() == Cardinality::Required)
            {
                required.entry(message.full_name().to_owned()).or_default().push(field);
            }
        }
        Ok(Self { pool, required })
    }

    pub(super) fn find_message(&self, full_name: &str) -> Result<MessageDescriptor, String> {
        self.pool
            .get_message_by_name(full_name)
            .ok_or_else(|| format!("the schema has no message '{full_name}'"))
    }

    pub(super) fn validate_message(&self, descriptor: &MessageDescriptor, bytes: &[u8]) -> Result<(), String> {
        validate_message(descriptor, bytes, &self.required).map(drop)
    }
}

/// Returns whether a field distinguishes its default value from no value.
pub(super) fn has_presence(field: &FieldDescriptor) -> bool {
    field.supports_presence() && field.field_descriptor_proto().label.is_some()
}

struct Linker<'a> {
    symbols: &'a Symbols<'a>,
    /// The extensions of each message, with their full names.
    extensions: BTreeMap<&'a str, Vec<(&'a str, Extension<'a>)>>,
    pending: Vec<Definition<'a>>,
    messages: Vec<DescriptorProto>,
}

impl Linker<'_> {
    fn add_message(&mut self, message: &Message) -> Result<(), String> {
        let scope = message.full_name.as_str();
        if let Some((key, value)) = message.map_entry() {
            return self.add_map_entry(scope, scope, key, value);
        }
        let mut linked = DescriptorProto {
            name: Some(scope.to_owned()),
            ..Default::default()
        };
        for field in &message.fields {
            linked.field.push(self.link_field(scope, field)?);
        }
        for (oneof, index) in message.oneofs.iter().zip(0..) {
            linked.oneof_decl.push(OneofDescriptorProto {
                name: Some(oneof.name.clone()),
                options: None,
            });
            for field in &oneof.fields {
                linked.field.push(FieldDescriptorProto {
                    label: Some(Label::Optional.into()),
                    oneof_index: Some(index),
                    ..self.link_field(scope, field)?
                });
            }
        }
        let mut numbers: BTreeSet<_> = message.own_fields().map(|field| field.number).collect();
        for (name, extension) in self.extensions.remove(scope).unwrap_or_default() {
            // Unrelated files may use the same number for their extensions.
            if numbers.insert(extension.field.number) {
                let mut field = self.link_field(extension.scope, extension.field)?;
                field.set_label(field.label());
                field.name = Some(format!("[{name}]"));
                field.json_name = field.name.clone();
                linked.field.push(field);
            }
        }
        let mut json_names = BTreeSet::new();
        for field in linked
            .field
            .iter_mut()
            .filter(|field| !json_names.insert(field.json_name.clone()))
        {
            field.json_name = Some(format!("({})", field.number()));
        }
        self.messages.push(linked);
        Ok(())
    }

    fn add_map_entry(&mut self, scope: &str, full_name: &str, key: Type, value: &FieldType) -> Result<(), String> {
        let [key, value] = Field::map_entry_fields(key, value).map(|field| self.link_field(scope, &field));
        self.messages.push(DescriptorProto {
            name: Some(full_name.to_owned()),
            field: vec![key?, value?],
            options: Some(MessageOptions {
                map_entry: Some(true),
                ..Default::default()
            }),
            ..Default::default()
        });
        Ok(())
    }

    fn link_field(&mut self, scope: &str, field: &Field) -> Result<FieldDescriptorProto, String> {
        let mut label = field.label;
        let (field_type, type_name) = match &field.field_type {
            FieldType::Scalar(scalar) => (*scalar, None),
            FieldType::Group(group) => (Type::Group, Some(format!(".{}", group.full_name))),
            FieldType::Map(key, value) => {
                let entry = format!("{scope}.{}[]", field.name);
                self.add_map_entry(scope, &entry, *key, value)?;
                label = Some(Label::Repeated);
                (Type::Message, Some(format!(".{entry}")))
            }
            FieldType::Named(name) => {
                let definition = self.symbols.resolve_type(scope, name)?;
                self.pending.push(definition);
                if let Definition::Enum(enumeration) = definition {
                    (Type::Enum, Some(format!(".{}.{WRAPPED_ENUM}", enumeration.full_name)))
                } else {
                    label.get_or_insert(Label::Optional);
                    (Type::Message, Some(format!(".{}", definition.full_name())))
                }
            }
        };
        let is_packed = label == Some(Label::Repeated)
            && find_option(&field.options, "packed").map_or(field.is_proto3, |packed| packed == "true");
        Ok(FieldDescriptorProto {
            name: Some(field.name.clone()),
            json_name: Some(
                find_option(&field.options, "json_name").map_or_else(|| to_camel_case(&field.name), str::to_owned),
            ),
            number: Some(field.number),
            label: label.map(i32::from),
            r#type: Some(field_type.into()),
            type_name,
            options: is_packed.then(|| FieldOptions {
                packed: Some(true),
                ..Default::default()
            }),
            ..Default::default()
        })
    }
}

fn wrap_enum(enumeration: &Enum) -> DescriptorProto {
    let constant = |name: &str, number| EnumValueDescriptorProto {
        name: Some(name.to_owned()),
        number: Some(number),
        options: None,
    };
    let mut value: Vec<_> = enumeration
        .constants
        .iter()
        .map(|declared| constant(&declared.name, declared.number))
        .collect();
    // The first constant is the value of an absent field, which must be zero.
    if value.iter().all(|constant| constant.number() != 0) {
        value.push(constant(UNDECLARED_ZERO, 0));
    }
    value.sort_by_key(|constant| (constant.number() != 0, constant.number()));
    let wrapped = EnumDescriptorProto {
        name: Some(WRAPPED_ENUM.to_owned()),
        value,
        options: Some(EnumOptions {
            allow_alias: Some(true),
            ..Default::default()
        }),
        ..Default::default()
    };
    DescriptorProto {
        name: Some(enumeration.full_name.clone()),
        enum_type: vec![wrapped],
        ..Default::default()
    }
}

/// The name of the constant that is added to an enum without a zero.
pub(super) const UNDECLARED_ZERO: &str = "0";
const WRAPPED_ENUM: &str = "(enum)";
