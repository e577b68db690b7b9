//! Generates struct variants whose strings, bytes and records borrow from the frame, such as `ProduceRequestRef`. They
//! support only decoding, and skip unknown tagged fields.

use std::fmt::Write;

use super::{Context, decode};
use crate::codegen::names::field_name;
use crate::codegen::schema::{Field, Message, Struct, Type};

pub(crate) fn structs(out: &mut String, message: &Message) {
    for structure in message.structs.iter().filter(|structure| borrows(message, structure)) {
        declaration(out, message, structure);
        implementation(out, &Context { message, structure });
    }
    let name = &message.name;
    let _ = write!(
        out,
        "impl<'a> {name}Ref<'a> {{
            /// As [`Message::decode`], but strings, bytes and records stay in the frame.
            pub fn decode(d: &mut Decoder<'a>, version: i16) -> Result<Self, DecodeError> {{
                if !{name}::VALID_VERSIONS.contains(&version) {{
                    return Err(DecodeError::UnsupportedVersion {{ message: {name}::NAME, version }});
                }}
                Self::read(d, version)
            }}
        }}\n"
    );
}

/// Returns whether the struct or a nested struct has a field that can borrow.
fn borrows(message: &Message, structure: &Struct) -> bool {
    structure.fields.iter().any(|field| type_borrows(message, &field.ty))
}

fn type_borrows(message: &Message, ty: &Type) -> bool {
    match ty {
        Type::Scalar(..) => false,
        Type::String | Type::Bytes | Type::Records => true,
        Type::Struct(name) => message
            .structure(name)
            .is_some_and(|structure| borrows(message, structure)),
        Type::Array(element) => type_borrows(message, element),
    }
}

fn rust(message: &Message, ty: &Type) -> String {
    match ty {
        Type::String => "&'a str".to_owned(),
        Type::Bytes | Type::Records => "&'a [u8]".to_owned(),
        Type::Struct(name) if type_borrows(message, ty) => format!("{name}Ref<'a>"),
        Type::Array(element) => format!("Vec<{}>", rust(message, element)),
        _ => ty.rust(),
    }
}

fn declaration(out: &mut String, message: &Message, structure: &Struct) {
    let name = &structure.name;
    let _ = writeln!(
        out,
        "/// [`{name}`] that borrows from the frame.\n#[derive(Clone, Debug, PartialEq)]\npub struct {name}Ref<'a> {{"
    );
    for field in &structure.fields {
        let plain = rust(message, &field.ty);
        let ty = if field.is_nullable() {
            format!("Option<{plain}>")
        } else {
            plain
        };
        let _ = writeln!(out, "pub {}: {ty},", field_name(&field.name));
    }
    out.push_str("}\n\n");
}

fn implementation(out: &mut String, context: &Context<'_>) {
    let name = &context.structure.name;
    let body = decode::untagged_fields(context, expression) + &tags(context);
    let defaults: String = context
        .structure
        .fields
        .iter()
        .map(|field| format!("{}: {},", field_name(&field.name), default(field)))
        .collect();
    let _ = write!(
        out,
        "impl<'a> {name}Ref<'a> {{
            fn read(d: &mut Decoder<'a>, version: i16) -> Result<Self, DecodeError> {{
                {}let mut value = Self {{ {defaults} }}; {body} Ok(value)
            }}
        }}\n\n",
        context.flexible_line(&body),
    );
}

fn default(field: &Field) -> String {
    match super::structure::default(field) {
        text if text.contains("to_owned") => text.replace(".to_owned()", ""),
        text => text,
    }
}

fn expression(context: &Context<'_>, field: &Field) -> String {
    let path = context.path(field);
    let flexible = context.flexible_argument(field);
    match &field.ty {
        Type::Scalar("Uuid", _) => "d.uuid()?".to_owned(),
        Type::Scalar(method, _) => format!("d.{method}()?"),
        Type::String => format!("d.borrowed_string({flexible})?"),
        Type::Bytes | Type::Records => format!("d.borrowed_bytes({flexible})?"),
        Type::Struct(inner) => format!("{}::read(d, version)?", borrowed_name(context.message, inner)),
        Type::Array(element) => array(context, element, flexible, &path),
    }
}

/// Returns the name of the borrowing variant of struct `name`, or `name` itself if there is none.
fn borrowed_name(message: &Message, name: &str) -> String {
    match message.structure(name) {
        Some(structure) if borrows(message, structure) => format!("{name}Ref"),
        _ => name.to_owned(),
    }
}

fn array(context: &Context<'_>, element: &Type, flexible: &str, path: &str) -> String {
    match element {
        Type::Struct(inner) => {
            let borrowed_name = borrowed_name(context.message, inner);
            format!("d.array({flexible}, {inner}::MIN_SIZE, |d| {borrowed_name}::read(d, version))?")
        }
        Type::String => format!("d.array({flexible}, 1, |d| required(d.borrowed_string({flexible})?, {path}))?"),
        _ => format!("d.scalars({flexible})?"),
    }
}

fn tags(context: &Context<'_>) -> String {
    if !context.has_tags() {
        return String::new();
    }
    let arms = decode::tag_arms(context, expression);
    let body = if arms.is_empty() {
        "for _ in 0..d.tags_count()? { let (_, size) = d.tag()?; d.raw(size)?; }".to_owned()
    } else {
        format!(
            "for _ in 0..d.tags_count()? {{
                let (tag, size) = d.tag()?;
                match tag {{ {arms} _ => {{ d.raw(size)?; }} }}
            }}"
        )
    };
    if context.flexible() == "true" {
        body
    } else {
        format!("if flexible {{ {body} }}")
    }
}
