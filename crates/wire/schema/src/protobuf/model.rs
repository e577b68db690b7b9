//! The declarations of a `.proto` file. Unlike a descriptor, they keep the spellings and statements that the stored text shows.

use indexmap::IndexMap;
pub(super) use prost_reflect::prost_types::field_descriptor_proto::{Label, Type};

#[derive(Clone)]
pub(super) struct File {
    pub(super) syntax: Option<String>,
    pub(super) imports: Vec<(ImportKind, String)>,
    /// The top-level options, types and extensions. The full name is the package.
    pub(super) body: Message,
    pub(super) services: Vec<Service>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ImportKind {
    Plain,
    Public,
    Weak,
}

#[derive(Clone, Default)]
pub(super) struct Message {
    pub(super) full_name: String,
    pub(super) reserved: Vec<Reservation>,
    pub(super) options: Vec<Setting>,
    /// The fields that are in no oneof.
    pub(super) fields: Vec<Field>,
    pub(super) oneofs: Vec<FieldBlock>,
    pub(super) extension_ranges: Vec<Reservation>,
    /// The types declared with `message`, without those that maps and groups imply.
    pub(super) messages: Vec<Message>,
    pub(super) enums: Vec<Enum>,
    pub(super) extends: Vec<FieldBlock>,
}

/// A `oneof`, or an `extend` block with the name of the extended type.
#[derive(Clone)]
pub(super) struct FieldBlock {
    pub(super) name: String,
    pub(super) options: Vec<Setting>,
    pub(super) fields: Vec<Field>,
}

#[derive(Clone)]
pub(super) struct Field {
    pub(super) label: Option<Label>,
    pub(super) field_type: FieldType,
    pub(super) name: String,
    pub(super) number: i32,
    /// The options, including `default` and `json_name`.
    pub(super) options: Vec<Setting>,
    pub(super) is_proto3: bool,
}

#[derive(Clone)]
pub(super) enum FieldType {
    Scalar(Type),
    /// A message or enum, as the source names it.
    Named(String),
    Map(Type, Box<FieldType>),
    Group(Box<Message>),
}

#[derive(Clone)]
pub(super) struct Enum {
    pub(super) full_name: String,
    pub(super) reserved: Vec<Reservation>,
    pub(super) options: Vec<Setting>,
    pub(super) constants: Vec<Constant>,
}

#[derive(Clone)]
pub(super) struct Constant {
    pub(super) name: String,
    pub(super) number: i32,
    pub(super) options: Vec<Setting>,
}

/// A `reserved` or `extensions` statement.
#[derive(Clone)]
pub(super) struct Reservation {
    pub(super) items: Vec<Reserved>,
    pub(super) options: Vec<Setting>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reserved {
    /// A number, or an inclusive range in which `max` is `i32::MAX`.
    Numbers(i32, Option<i32>),
    Name(String),
}

#[derive(Clone)]
pub(super) struct Service {
    pub(super) name: String,
    pub(super) options: Vec<Setting>,
    pub(super) methods: Vec<Method>,
}

#[derive(Clone)]
pub(super) struct Method {
    pub(super) name: String,
    /// The types of the request and the response, and whether each is a stream.
    pub(super) types: [(String, bool); 2],
    pub(super) options: Vec<Setting>,
}

/// A Protobuf option, such as `(validate.rules).string.min_len = 1`.
#[derive(Clone)]
pub(super) struct Setting {
    /// The first part of the name. An extension keeps its parentheses, here and in `path`.
    pub(super) name: String,
    pub(super) path: Vec<String>,
    pub(super) value: Literal,
}

#[derive(Clone)]
pub(super) enum Literal {
    /// A number, boolean or enum constant, as it was written.
    Word(String),
    Text(Vec<u8>),
    List(Vec<Literal>),
    Message(IndexMap<String, Literal>),
}

impl Message {
    /// Returns the fields inside and outside oneofs.
    pub(super) fn own_fields(&self) -> impl Iterator<Item = &Field> {
        self.fields
            .iter()
            .chain(self.oneofs.iter().flat_map(|oneof| &oneof.fields))
    }

    /// Returns the message's own fields and the extensions that it declares.
    pub(super) fn declared_fields(&self) -> impl Iterator<Item = &Field> {
        self.own_fields()
            .chain(self.extends.iter().flat_map(|extend| &extend.fields))
    }

    /// Returns this message, followed by the messages and groups in it at any depth.
    pub(super) fn scopes(&self) -> Vec<&Self> {
        let mut scopes = vec![self];
        let mut position = 0;
        while let Some(&scope) = scopes.get(position) {
            scopes.extend(&scope.messages);
            scopes.extend(scope.declared_fields().filter_map(Field::group));
            position += 1;
        }
        scopes
    }

    /// Returns the types of the key and value if this is a well-formed `map_entry` message.
    pub(super) fn map_entry(&self) -> Option<(Type, &FieldType)> {
        let [first, second] = self.fields.as_slice() else {
            return None;
        };
        let is_singular = |field: &&Field| matches!(field.label, None | Some(Label::Optional));
        let find = |number| {
            [first, second]
                .into_iter()
                .filter(is_singular)
                .find(|field| field.number == number)
        };
        let FieldType::Scalar(key) = find(1)?.field_type else {
            return None;
        };
        let value = &find(2)?.field_type;
        let is_entry = self.options.len() == 1
            && find_option(&self.options, "map_entry") == Some("true")
            && !matches!(key, Type::Float | Type::Double | Type::Bytes)
            && matches!(value, FieldType::Scalar(_) | FieldType::Named(_))
            && self.oneofs.len() + self.messages.len() + self.enums.len() + self.extends.len() == 0;
        is_entry.then_some((key, value))
    }
}

impl Field {
    /// Returns the fields of the entry message that a map implies.
    pub(super) fn map_entry_fields(key: Type, value: &FieldType) -> [Self; 2] {
        let fields = [("key", 1, FieldType::Scalar(key)), ("value", 2, value.clone())];
        fields.map(|(name, number, field_type)| Self {
            label: None,
            field_type,
            name: name.to_owned(),
            number,
            options: Vec::new(),
            is_proto3: true,
        })
    }

    pub(super) fn group(&self) -> Option<&Message> {
        match &self.field_type {
            FieldType::Group(group) => Some(group),
            _ => None,
        }
    }
}

impl FieldType {
    /// Returns the name of the message or enum that this type refers to.
    pub(super) fn reference(&self) -> Option<&str> {
        match self {
            Self::Named(name) => Some(name),
            Self::Map(_, value) => value.reference(),
            Self::Scalar(_) | Self::Group(_) => None,
        }
    }
}

impl Literal {
    /// Adds a further value of a repeated field.
    pub(super) fn append(&mut self, other: Self) {
        let mut items = std::mem::replace(self, Self::List(Vec::new())).into_items();
        items.extend(other.into_items());
        *self = Self::List(items);
    }

    pub(super) fn into_items(self) -> Vec<Self> {
        match self {
            Self::List(items) => items,
            single => vec![single],
        }
    }
}

/// Returns the value of a scalar option.
pub(super) fn find_option<'a>(options: &'a [Setting], name: &str) -> Option<&'a str> {
    match &options.iter().find(|option| option.name == name)?.value {
        Literal::Word(word) => Some(word),
        Literal::Text(bytes) => std::str::from_utf8(bytes).ok(),
        Literal::List(_) | Literal::Message(_) => None,
    }
}

/// Returns the name inside the parentheses, or `None` if this part of an option's name is no extension.
pub(super) fn extension_name(part: &str) -> Option<&str> {
    part.strip_prefix('(')?.strip_suffix(')')
}

pub(super) fn join_name(scope: &str, name: &str) -> String {
    if scope.is_empty() {
        name.to_owned()
    } else {
        format!("{scope}.{name}")
    }
}

/// Splits a full name into its scope and its last part.
pub(super) fn split_name(full_name: &str) -> (&str, &str) {
    full_name.rsplit_once('.').unwrap_or(("", full_name))
}

pub(super) fn scalar_name(scalar: Type) -> String {
    scalar.as_str_name().trim_start_matches("TYPE_").to_ascii_lowercase()
}

/// Removes each underscore and capitalizes the character after it.
pub(super) fn to_camel_case(name: &str) -> String {
    let mut words = name.split('_');
    let mut result = words.next().unwrap_or_default().to_owned();
    for mut characters in words.map(str::chars) {
        result.extend(characters.next().map(|first| first.to_ascii_uppercase()));
        result.extend(characters);
    }
    result
}

pub(super) const FIELD_NUMBER_MAX: i32 = (1 << 29) - 1;
