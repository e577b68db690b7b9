//! Reads `.proto` text with protox-parse.
//!
//! Confluent's registry stores schemas that the parser rejects, such as those with field number 0, an empty oneof or a default
//! in proto3. The parser therefore receives an outline, in which literals are placeholders. The outline has one line for each
//! token, so the line of a source span is the index of the original token. It has no comments, because the parser recurses
//! for each brace, and must not disagree with the nesting limit about where a comment ends.

use std::collections::BTreeMap;

use prost_reflect::prost_types::source_code_info::Location;
use prost_reflect::prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto, ServiceDescriptorProto,
};

use super::model::{
    Constant, Enum, FIELD_NUMBER_MAX, Field, FieldBlock, FieldType, File, ImportKind, Literal, Message, Method,
    Reservation, Service, Setting, Type, join_name,
};
use super::tokens::{Cursor, Token, check_nesting, is_numeric, is_word, tokenize};
use crate::limits::check_name_length;
use crate::{Budget, SchemaError};

pub(super) fn parse_text(text: &str, token_budget: &mut Budget) -> Result<File, SchemaError> {
    let tokens = tokenize(text, token_budget)?;
    if Cursor(&tokens).peek() == "edition" {
        return Err("editions are not supported; use the syntax proto2 or proto3".into());
    }
    let outline = build_outline(&tokens)?;
    let mut file = protox_parse::parse("", &outline).map_err(|error| {
        let before = error.span().and_then(|span| outline.get(..span.start));
        match before.and_then(|before| tokens.get(before.matches('\n').count())) {
            Some(token) => format!("line {}: {error}", token.line),
            None => error.to_string(),
        }
    })?;
    let mut locations = file.source_code_info.take().unwrap_or_default().location;
    locations.sort_by(|left, right| (&left.path, &left.span).cmp(&(&right.path, &right.span)));
    let root = Node {
        tokens: &tokens,
        locations: &locations,
        depth: 0,
        is_proto3: file.syntax() == "proto3",
    };
    root.read_file(&file)
}

fn build_outline(tokens: &[Token<'_>]) -> Result<String, String> {
    let mut outline = String::new();
    let mut cursor = Cursor(tokens);
    let mut depth = 0_usize;
    let mut previous = [""; 2];
    while !cursor.0.is_empty() {
        let start = cursor;
        let line = match (previous, cursor.peek()) {
            _ if cursor.is_at_string() => match cursor.read_literal(0)? {
                Literal::Text(text) if text == b"proto2" => "'proto2'",
                Literal::Text(text) if text == b"proto3" => "'proto3'",
                _ if outline == "syntax\n=\n" => return Err("the syntax must be proto2 or proto3".to_owned()),
                _ => "'string'",
            },
            ([_, before], text) if before == "=" || is_numeric(text) => cursor.read_literal(0).map(|_| "1")?,
            ([_, "1"] | ["to", "max"], "[") => cursor.read_option_list().map(|_| "")?,
            (["oneof", _], "{") => cursor.require("{").map(|()| ONEOF_START)?,
            // Other registries have stored a proto3 `optional` field inside its synthetic oneof, where a label is invalid.
            ([name, ONEOF_START], "optional") if name.starts_with('_') => cursor.require("optional").map(|()| "")?,
            _ => cursor.advance(),
        };
        depth = (depth + usize::from(line.starts_with('{'))).saturating_sub(usize::from(line == "}"));
        check_nesting(depth)?;
        outline.push_str(line);
        outline.extend(std::iter::repeat_n('\n', start.0.len() - cursor.0.len()));
        previous = [previous[1], line];
    }
    Ok(outline)
}

/// The source locations of one part of a descriptor. They share the first `depth` numbers of their paths.
#[derive(Clone, Copy)]
struct Node<'a> {
    tokens: &'a [Token<'a>],
    locations: &'a [Location],
    depth: usize,
    is_proto3: bool,
}

/// The message types of one scope, with their positions in the outline. Maps and groups consume theirs.
struct NestedTypes<'a> {
    scope: &'a str,
    map_entries: std::vec::IntoIter<&'a DescriptorProto>,
    declared: BTreeMap<usize, (Node<'a>, &'a DescriptorProto)>,
}

impl<'a> Node<'a> {
    fn read_file(self, file: &'a FileDescriptorProto) -> Result<File, SchemaError> {
        check_nesting(file.package().matches('.').count())?;
        let mut imports = Vec::new();
        for (node, _) in self.children(FILE_DEPENDENCY, &file.dependency) {
            let mut cursor = node.cursor();
            cursor.advance();
            let kinds = [("public", ImportKind::Public), ("weak", ImportKind::Weak)];
            let kind = kinds.into_iter().find(|(keyword, _)| cursor.accept(keyword));
            imports.push((kind.map_or(ImportKind::Plain, |(_, kind)| kind), cursor.read_string()?));
        }
        imports.sort_by_key(|(kind, _)| *kind);
        let mut nested = self.collect_types(FILE_MESSAGE, &file.message_type, file.package());
        let services = self.children(FILE_SERVICE, &file.service);
        Ok(File {
            syntax: self
                .child(FILE_SYNTAX)
                .start()
                .map(|_| file.syntax.as_deref().unwrap_or("proto2").to_owned()),
            imports,
            body: Message {
                full_name: file.package().to_owned(),
                options: self.read_options(FILE_OPTIONS)?,
                extends: self.read_extends(FILE_EXTENSION, &file.extension, &mut nested)?,
                enums: self.read_enums(FILE_ENUM, &file.enum_type, file.package())?,
                messages: nested.read_remaining()?,
                ..Message::default()
            },
            services: services
                .map(|(node, service)| node.read_service(service))
                .collect::<Result<_, _>>()?,
        })
    }

    fn read_message(self, message: &'a DescriptorProto, scope: &str) -> Result<Message, SchemaError> {
        let full_name = join_name(scope, message.name());
        check_name_length(full_name.len())?;
        let mut nested = self.collect_types(MESSAGE_NESTED, &message.nested_type, &full_name);
        let mut oneofs = Vec::new();
        // The synthetic oneofs of optional fields come last, and have no location.
        for (node, oneof) in self
            .children(MESSAGE_ONEOF, &message.oneof_decl)
            .take_while(|(node, _)| node.start().is_some())
        {
            oneofs.push(FieldBlock {
                name: oneof.name().to_owned(),
                options: node.read_options(ONEOF_OPTIONS)?,
                fields: Vec::new(),
            });
        }
        let mut fields = Vec::new();
        for (node, field) in self.children(MESSAGE_FIELD, &message.field) {
            let is_placeholder = node.cursor().peek() == "{";
            if !is_placeholder {
                let oneof = field.oneof_index.and_then(|index| oneofs.get_mut(index as usize));
                oneof
                    .map_or(&mut fields, |oneof| &mut oneof.fields)
                    .push(node.read_field(field, &mut nested)?);
            }
        }
        Ok(Message {
            reserved: self.read_reservations(&MESSAGE_RESERVED, FIELD_NUMBER_MAX)?,
            options: self.read_options(MESSAGE_OPTIONS)?,
            fields,
            oneofs,
            extension_ranges: self.read_reservations(&[MESSAGE_EXTENSION_RANGE], FIELD_NUMBER_MAX)?,
            extends: self.read_extends(MESSAGE_EXTENSION, &message.extension, &mut nested)?,
            enums: self.read_enums(MESSAGE_ENUM, &message.enum_type, &full_name)?,
            messages: nested.read_remaining()?,
            full_name: full_name.clone(),
        })
    }

    fn read_field(self, field: &FieldDescriptorProto, nested: &mut NestedTypes<'_>) -> Result<Field, SchemaError> {
        let simple_type = |field: &FieldDescriptorProto| {
            field
                .type_name
                .clone()
                .map_or(FieldType::Scalar(field.r#type()), FieldType::Named)
        };
        let field_type = if let Some((node, group)) = self.start().and_then(|start| nested.declared.remove(&start)) {
            FieldType::Group(Box::new(node.read_message(group, nested.scope)?))
        } else if field.r#type() == Type::Message
            && let Some([key, value]) = nested.map_entries.next().map(|entry| entry.field.as_slice())
        {
            // The parser resolves no names, so only a map is known to have a message type.
            FieldType::Map(key.r#type(), Box::new(simple_type(value)))
        } else {
            simple_type(field)
        };
        let mut cursor = self.child(FIELD_NUMBER).cursor();
        let number = cursor.read_integer()?;
        let mut options = cursor.read_option_list()?;
        options.sort_by_key(|option| ["default", "json_name"].iter().position(|name| option.name == *name));
        for option in options.iter_mut().filter(|option| option.name == "default") {
            adjust_quotes(&mut option.value, matches!(field_type, FieldType::Scalar(Type::String)));
        }
        Ok(Field {
            label: self.child(FIELD_LABEL).start().map(|_| field.label()),
            field_type,
            name: field.name().to_owned(),
            number,
            options,
            is_proto3: self.is_proto3,
        })
    }

    fn read_extends(
        self,
        tag: i32,
        fields: &'a [FieldDescriptorProto],
        nested: &mut NestedTypes<'_>,
    ) -> Result<Vec<FieldBlock>, SchemaError> {
        let mut fields = self.children(tag, fields).peekable();
        let mut starts = self.child(tag).starts().peekable();
        let mut blocks = Vec::new();
        while let Some(start) = starts.next() {
            let head: String = self
                .cursor_at(start)
                .0
                .iter()
                .map(|token| token.text)
                .take_while(|text| *text != "{")
                .collect();
            let mut block = FieldBlock {
                name: head.replacen("extend", "", 1),
                options: Vec::new(),
                fields: Vec::new(),
            };
            let end = starts.peek().copied().unwrap_or(usize::MAX);
            while let Some((node, field)) = fields.next_if(|(node, _)| node.start() < Some(end)) {
                block.fields.push(node.read_field(field, nested)?);
            }
            blocks.push(block);
        }
        Ok(blocks)
    }

    fn read_enums(self, tag: i32, enums: &'a [EnumDescriptorProto], scope: &str) -> Result<Vec<Enum>, String> {
        let mut result = Vec::new();
        for (node, enumeration) in self.children(tag, enums) {
            let mut constants = Vec::new();
            for (node, constant) in node.children(ENUM_VALUE, &enumeration.value) {
                let mut cursor = node.child(ENUM_VALUE_NUMBER).cursor();
                constants.push(Constant {
                    name: constant.name().to_owned(),
                    number: cursor.read_integer()?,
                    options: cursor.read_option_list()?,
                });
            }
            result.push(Enum {
                full_name: join_name(scope, enumeration.name()),
                reserved: node.read_reservations(&ENUM_RESERVED, i32::MAX)?,
                options: node.read_options(ENUM_OPTIONS)?,
                constants,
            });
        }
        Ok(result)
    }

    fn read_service(self, service: &'a ServiceDescriptorProto) -> Result<Service, String> {
        let mut methods = Vec::new();
        for (node, method) in self.children(SERVICE_METHOD, &service.method) {
            methods.push(Method {
                name: method.name().to_owned(),
                types: [
                    (method.input_type().to_owned(), method.client_streaming()),
                    (method.output_type().to_owned(), method.server_streaming()),
                ],
                options: node.read_options(METHOD_OPTIONS)?,
            });
        }
        Ok(Service {
            name: service.name().to_owned(),
            options: self.read_options(SERVICE_OPTIONS)?,
            methods,
        })
    }

    fn read_options(self, tag: i32) -> Result<Vec<Setting>, String> {
        let mut options = Vec::new();
        for start in self.child(tag).starts() {
            let mut cursor = self.cursor_at(start + 1);
            options.push(cursor.read_option()?);
            cursor.require(";")?;
        }
        Ok(options)
    }

    fn read_reservations(self, tags: &[i32], number_max: i32) -> Result<Vec<Reservation>, String> {
        let mut starts: Vec<_> = tags.iter().flat_map(|tag| self.child(*tag).starts()).collect();
        starts.sort_unstable();
        starts
            .into_iter()
            .map(|start| self.cursor_at(start).read_reservation(number_max))
            .collect()
    }

    fn collect_types(self, tag: i32, types: &'a [DescriptorProto], scope: &'a str) -> NestedTypes<'a> {
        let mut map_entries = Vec::new();
        let mut declared = BTreeMap::new();
        for (node, message) in self.children(tag, types) {
            if let Some(start) = node.start() {
                declared.insert(start, (node, message));
            } else {
                map_entries.push(message);
            }
        }
        NestedTypes {
            scope,
            map_entries: map_entries.into_iter(),
            declared,
        }
    }

    fn children<T>(self, tag: i32, items: &'a [T]) -> impl Iterator<Item = (Self, &'a T)> {
        let list = self.child(tag);
        items
            .iter()
            .zip(0..)
            .map(move |(item, index)| (list.child(index), item))
    }

    fn child(self, number: i32) -> Self {
        let count_below = |number| {
            self.locations
                .partition_point(|location| location.path.get(self.depth) < Some(&number))
        };
        Self {
            locations: &self.locations[count_below(number)..count_below(number + 1)],
            depth: self.depth + 1,
            ..self
        }
    }

    /// Returns the index of the first token of each statement that has exactly this path.
    fn starts(self) -> impl Iterator<Item = usize> {
        let own = self
            .locations
            .iter()
            .take_while(move |location| location.path.len() == self.depth);
        own.filter_map(|location| usize::try_from(*location.span.first()?).ok())
    }

    fn start(self) -> Option<usize> {
        self.starts().next()
    }

    fn cursor(self) -> Cursor<'a> {
        self.cursor_at(self.start().unwrap_or(usize::MAX))
    }

    fn cursor_at(self, index: usize) -> Cursor<'a> {
        Cursor(self.tokens.get(index..).unwrap_or_default())
    }
}

impl NestedTypes<'_> {
    fn read_remaining(self) -> Result<Vec<Message>, SchemaError> {
        self.declared
            .into_values()
            .map(|(node, message)| node.read_message(message, self.scope))
            .collect()
    }
}

/// Quotes a default if its field is a string, and otherwise removes the quotes where that is possible, as Confluent does.
fn adjust_quotes(default: &mut Literal, is_string: bool) {
    match default {
        Literal::Word(word) if is_string => *default = Literal::Text(word.as_bytes().to_vec()),
        Literal::Text(bytes) if !is_string => {
            let text = String::from_utf8_lossy(bytes).into_owned();
            if is_word(text.strip_prefix('-').unwrap_or(&text)) {
                *default = Literal::Word(text);
            }
        }
        _ => {}
    }
}

// The paths of source locations consist of the field numbers in `descriptor.proto`.
const FILE_DEPENDENCY: i32 = 3;
const FILE_MESSAGE: i32 = 4;
const FILE_ENUM: i32 = 5;
const FILE_SERVICE: i32 = 6;
const FILE_EXTENSION: i32 = 7;
const FILE_OPTIONS: i32 = 8;
const FILE_SYNTAX: i32 = 12;
const MESSAGE_FIELD: i32 = 2;
const MESSAGE_NESTED: i32 = 3;
const MESSAGE_ENUM: i32 = 4;
const MESSAGE_EXTENSION_RANGE: i32 = 5;
const MESSAGE_EXTENSION: i32 = 6;
const MESSAGE_OPTIONS: i32 = 7;
const MESSAGE_ONEOF: i32 = 8;
const MESSAGE_RESERVED: [i32; 2] = [9, 10];
const FIELD_NUMBER: i32 = 3;
const FIELD_LABEL: i32 = 4;
const ONEOF_OPTIONS: i32 = 2;
const ENUM_VALUE: i32 = 2;
const ENUM_OPTIONS: i32 = 3;
const ENUM_RESERVED: [i32; 2] = [4, 5];
const ENUM_VALUE_NUMBER: i32 = 2;
const SERVICE_METHOD: i32 = 2;
const SERVICE_OPTIONS: i32 = 3;
const METHOD_OPTIONS: i32 = 4;

/// The start of a oneof in the outline. The parser rejects a oneof without fields.
const ONEOF_START: &str = "{ bool placeholder = 1;";
