//! Prints a file in the layout of Confluent's registry. GUIDs depend on every byte, including the indentation of blank lines.

use std::fmt::{self, Display, Write};

use super::model::{
    Enum, Field, FieldBlock, FieldType, File, ImportKind, Label, Literal, Message, Method, Reservation, Reserved,
    Service, Setting, scalar_name, split_name,
};
use super::tokens::{ESCAPES, TOKENS_MAX, tokenize};
use crate::limits::SCHEMA_BYTES_MAX;
use crate::{Budget, SchemaError};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Layout {
    Stored,
    /// Omits empty oneofs, but not the line break before them.
    Normalized,
}

/// Displays bytes as a string literal.
pub(super) struct Quoted<'a>(pub(super) &'a [u8]);

/// Prints a file. Fails if the text would exceed a limit of the parser, so that all stored text can be read again.
pub(super) fn print_file(file: &File, layout: Layout) -> Result<String, SchemaError> {
    let mut printer = Printer {
        text: String::new(),
        depth: 0,
        layout,
    };
    printer.write_file(file).map_err(|_| SchemaError::TooLarge)?;
    tokenize(&printer.text, &mut Budget::new(TOKENS_MAX))?;
    Ok(printer.text)
}

struct Printer {
    text: String,
    depth: usize,
    layout: Layout,
}

impl Printer {
    fn write_file(&mut self, file: &File) -> fmt::Result {
        if let Some(syntax) = &file.syntax {
            writeln!(self, "syntax = \"{syntax}\";")?;
        }
        if !file.body.full_name.is_empty() {
            writeln!(self, "package {};", file.body.full_name)?;
        }
        self.write_section(0, &file.imports, |printer, (kind, path)| {
            let kind = match kind {
                ImportKind::Plain => "",
                ImportKind::Public => "public ",
                ImportKind::Weak => "weak ",
            };
            writeln!(printer, "import {kind}{};", Quoted(path.as_bytes()))
        })?;
        self.write_body(0, &file.body)?;
        self.write_section(0, &file.services, Self::write_service)
    }

    fn write_body(&mut self, indent: usize, body: &Message) -> fmt::Result {
        self.write_section(indent, &body.reserved, |printer, statement| {
            printer.write_reservation("reserved", statement)
        })?;
        self.write_section(indent, &body.options, Self::write_option_statement)?;
        let (groups, fields): (Vec<_>, Vec<_>) = body.fields.iter().partition(|field| field.group().is_some());
        self.write_section(indent, &fields, |printer, field| printer.write_field(field))?;
        self.write_section(indent, &body.oneofs, |printer, oneof| {
            if printer.layout == Layout::Normalized && oneof.fields.is_empty() {
                return Ok(());
            }
            printer.write_block("oneof", oneof)
        })?;
        self.write_section(indent, &groups, |printer, field| printer.write_field(field))?;
        self.write_section(indent, &body.extension_ranges, |printer, statement| {
            printer.write_reservation("extensions", statement)
        })?;
        if body.messages.len() + body.enums.len() > 0 {
            writeln!(self)?;
        }
        self.write_items(indent, &body.messages, |printer, message| {
            write!(printer, "message {} {{", split_name(&message.full_name).1)?;
            printer.write_body(1, message)?;
            writeln!(printer, "}}")
        })?;
        self.write_items(indent, &body.enums, Self::write_enum)?;
        self.write_section(indent, &body.extends, |printer, extend| {
            printer.write_block("extend", extend)
        })
    }

    fn write_block(&mut self, keyword: &str, block: &FieldBlock) -> fmt::Result {
        write!(self, "{keyword} {} {{", block.name)?;
        self.write_section(1, &block.options, Self::write_option_statement)?;
        self.write_section(1, &block.fields, Self::write_field)?;
        writeln!(self, "}}")
    }

    fn write_field(&mut self, field: &Field) -> fmt::Result {
        if let Some(label) = field.label {
            write!(self, "{} ", label_name(label))?;
        }
        let name = field
            .group()
            .map_or(field.name.as_str(), |group| split_name(&group.full_name).1);
        write!(self, "{} {name} = {}", field.field_type, field.number)?;
        self.write_option_list(&field.options)?;
        let Some(group) = field.group() else {
            return writeln!(self, ";");
        };
        write!(self, " {{")?;
        self.write_body(1, group)?;
        writeln!(self, "}}")
    }

    fn write_enum(&mut self, enumeration: &Enum) -> fmt::Result {
        write!(self, "enum {} {{", split_name(&enumeration.full_name).1)?;
        if enumeration.reserved.len() + enumeration.options.len() + enumeration.constants.len() > 0 {
            writeln!(self)?;
        }
        self.write_items(1, &enumeration.reserved, |printer, statement| {
            printer.write_reservation("reserved", statement)
        })?;
        self.write_items(1, &enumeration.options, Self::write_option_statement)?;
        self.write_items(1, &enumeration.constants, |printer, constant| {
            write!(printer, "{} = {}", constant.name, constant.number)?;
            printer.write_option_list(&constant.options)?;
            writeln!(printer, ";")
        })?;
        writeln!(self, "}}")
    }

    fn write_reservation(&mut self, keyword: &str, statement: &Reservation) -> fmt::Result {
        for (position, item) in statement.items.iter().enumerate() {
            self.write_str(if position == 0 { keyword } else { "," })?;
            match item {
                Reserved::Numbers(number, None) => write!(self, " {number}"),
                Reserved::Numbers(first, Some(i32::MAX)) => write!(self, " {first} to max"),
                Reserved::Numbers(first, Some(last)) => write!(self, " {first} to {last}"),
                Reserved::Name(name) => write!(self, " {}", Quoted(name.as_bytes())),
            }?;
        }
        self.write_option_list(&statement.options)?;
        writeln!(self, ";")
    }

    fn write_service(&mut self, service: &Service) -> fmt::Result {
        write!(self, "service {} {{", service.name)?;
        self.write_section(1, &service.options, Self::write_option_statement)?;
        self.write_section(1, &service.methods, Self::write_method)?;
        writeln!(self, "}}")
    }

    fn write_method(&mut self, method: &Method) -> fmt::Result {
        let [request, response] = method
            .types
            .each_ref()
            .map(|(name, is_stream)| format!("{}{name}", if *is_stream { "stream " } else { "" }));
        write!(self, "rpc {} ({request}) returns ({response})", method.name)?;
        if !method.options.is_empty() {
            write!(self, " {{")?;
            self.write_section(1, &method.options, Self::write_option_statement)?;
            write!(self, "}}")?;
        }
        writeln!(self, ";")
    }

    fn write_option_statement(&mut self, option: &Setting) -> fmt::Result {
        write!(self, "option ")?;
        self.write_option(option)?;
        writeln!(self, ";")
    }

    fn write_option_list(&mut self, options: &[Setting]) -> fmt::Result {
        match options {
            [] => Ok(()),
            [option] => {
                write!(self, " [")?;
                self.write_option(option)?;
                write!(self, "]")
            }
            _ => self.write_list([" [", "]"], options, Self::write_option),
        }
    }

    fn write_option(&mut self, option: &Setting) -> fmt::Result {
        self.write_str(&option.name)?;
        option.path.iter().try_for_each(|part| write!(self, ".{part}"))?;
        write!(self, " = ")?;
        self.write_literal(&option.value)
    }

    fn write_literal(&mut self, literal: &Literal) -> fmt::Result {
        match literal {
            Literal::Word(word) => self.write_str(word),
            Literal::Text(bytes) => write!(self, "{}", Quoted(bytes)),
            Literal::List(items) => self.write_list(["[", "]"], items, Self::write_literal),
            Literal::Message(fields) => {
                self.write_list(["{", "}"], &Vec::from_iter(fields), |printer, (name, value)| {
                    write!(printer, "{name}: ")?;
                    printer.write_literal(value)
                })
            }
        }
    }

    fn write_list<T>(
        &mut self,
        [open, close]: [&str; 2],
        items: &[T],
        write: fn(&mut Self, &T) -> fmt::Result,
    ) -> fmt::Result {
        writeln!(self, "{open}")?;
        self.depth += 1;
        for (item, count) in items.iter().zip(1..) {
            write(self, item)?;
            self.write_str(if count < items.len() { ",\n" } else { "\n" })?;
        }
        self.depth -= 1;
        self.write_str(close)
    }

    /// Writes a line break and the items, if there are any.
    fn write_section<T>(&mut self, indent: usize, items: &[T], write: fn(&mut Self, &T) -> fmt::Result) -> fmt::Result {
        if !items.is_empty() {
            writeln!(self)?;
        }
        self.write_items(indent, items, write)
    }

    fn write_items<T>(&mut self, indent: usize, items: &[T], write: fn(&mut Self, &T) -> fmt::Result) -> fmt::Result {
        self.depth += indent;
        for item in items {
            write(self, item)?;
        }
        self.depth -= indent;
        Ok(())
    }
}

impl Write for Printer {
    /// Appends text that has a line break only at its end. Fails above the size limit.
    fn write_str(&mut self, text: &str) -> fmt::Result {
        if self.text.ends_with('\n') {
            self.text.extend(std::iter::repeat_n("  ", self.depth));
        }
        self.text.push_str(text);
        if self.text.len() > SCHEMA_BYTES_MAX {
            Err(fmt::Error)
        } else {
            Ok(())
        }
    }
}

impl Display for FieldType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Scalar(scalar) => f.write_str(&scalar_name(*scalar)),
            Self::Named(name) => f.write_str(name),
            Self::Map(key, value) => write!(f, "map<{}, {value}>", scalar_name(*key)),
            Self::Group(_) => f.write_str("group"),
        }
    }
}

impl Display for Quoted<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_char('"')?;
        for chunk in self.0.utf8_chunks() {
            for character in chunk.valid().chars() {
                match (
                    character,
                    ESCAPES.iter().find(|(_, byte)| char::from(*byte) == character),
                ) {
                    (_, Some((letter, _))) => write!(f, "\\{}", char::from(*letter)),
                    ('"' | '\'' | '\\', _) => write!(f, "\\{character}"),
                    ('\0', _) => f.write_str("\\000"),
                    _ => f.write_char(character),
                }?;
            }
            chunk.invalid().iter().try_for_each(|byte| write!(f, "\\{byte:03o}"))?;
        }
        f.write_char('"')
    }
}

pub(super) fn label_name(label: Label) -> &'static str {
    match label {
        Label::Optional => "optional",
        Label::Required => "required",
        Label::Repeated => "repeated",
    }
}
