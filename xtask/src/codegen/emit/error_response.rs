//! Generates the error response for a request that fails as a whole.
//!
//! A response whose latest version has a top-level error code needs no annotations. A response with an error code per
//! requested item must identify those items in its schema with `per=` and `from=`.

use std::fmt::Write;

use anyhow::{Context, bail};

use crate::codegen::names::{field_name, snake_case, strip_suffix_if_present};
use crate::codegen::schema::{Field, Kind, Message, Struct, Type, Versions};

/// Generates the code that maps the items of a request to the failed items of its response.
struct ErrorResponse<'a> {
    request: &'a Message,
    response: &'a Message,
}

pub(crate) fn implementation(out: &mut String, request: &Message, all: &[Message]) -> anyhow::Result<()> {
    if request.kind != Kind::Request {
        return Ok(());
    }
    let name = &request.name;
    let response = format!("{}Response", strip_suffix_if_present(name, "Request"));
    let response = all.iter().find(|message| message.name == response);
    let generator = ErrorResponse {
        request,
        response: response.with_context(|| format!("{name} has no response"))?,
    };
    let (Some(request_struct), Some(response_struct)) = (request.structs.first(), generator.response.structs.first())
    else {
        bail!("{name} or its response has no fields");
    };
    let latest = Versions {
        low: request.versions.high,
        high: request.versions.high,
    };
    let can_hold_error =
        |field: &Field| !field.per.is_empty() || is_error_code(field) && field.versions.contains(latest);
    if !response_struct.fields.iter().any(can_hold_error) {
        return Ok(());
    }
    let _ = write!(
        out,
        "impl ErrorResponder for {name} {{
            fn error_response(&self, version: i16, error: ErrorCode) -> Self::Response {{ {} }}
        }}\n\n",
        generator.map_struct(response_struct, Some(request_struct), "self")?
    );
    Ok(())
}

impl ErrorResponse<'_> {
    /// Returns an expression that builds the response struct `response_struct` from the expression `source`, whose type is
    /// `request_struct`. `request_struct` is `None` if the request item is not a struct; a `from=` annotation then
    /// identifies the item.
    fn map_struct(
        &self,
        response_struct: &Struct,
        request_struct: Option<&Struct>,
        source: &str,
    ) -> anyhow::Result<String> {
        let path = format!("super::{}::{}", snake_case(&self.response.name), response_struct.name);
        let mut out = format!("{path} {{");
        for field in &response_struct.fields {
            let value = match request_struct {
                _ if is_error_code(field) => Some(error_code_expression(field, self.response.versions)),
                _ if field.is_error_message => Some("Some(error.default_message().to_owned())".to_owned()),
                // For null, a client reports the message of the error code. The field's default would be an empty message.
                _ if field.name == "ErrorMessage" && field.is_nullable() && field.default.is_none() => {
                    Some(null_expression(field, self.response.versions))
                }
                Some(request_struct) if !field.per.is_empty() => Some(self.map_array(field, request_struct, source)?),
                Some(request_struct) if source != "self" => copy_expression(field, request_struct, source),
                _ => None,
            };
            if let Some(value) = value {
                let _ = write!(out, "{}: {value},", field_name(&field.name));
            }
        }
        Ok(out + "..Default::default() }")
    }

    /// Returns an expression that builds a response array. The array has one element for each element of the request arrays
    /// that the field's `per=` annotation names.
    fn map_array(&self, field: &Field, request_struct: &Struct, source: &str) -> anyhow::Result<String> {
        let Type::Array(element) = &field.ty else {
            bail!("{} is not an array", field.name);
        };
        let response_struct = self.response.structure(&element.rust());
        let response_struct = response_struct.with_context(|| format!("{} is not an array of structs", field.name))?;
        let mut chain = String::new();
        for path in &field.per {
            // A dotted path flattens nested arrays. For example, `Dirs.Topics` selects the topics of all directories.
            let (outer, name) = path.rsplit_once('.').unwrap_or(("", path));
            let mut request_struct = request_struct;
            let mut items = source.to_owned();
            for outer in outer.split('.').filter(|outer| !outer.is_empty()) {
                let array = request_struct.fields.iter().find(|field| field.name == outer);
                let element = array.and_then(|array| match &array.ty {
                    Type::Array(element) => self.request.structure(&element.rust()),
                    _ => None,
                });
                items = format!("{items}.{}.iter().flat_map(|item| &item", field_name(outer));
                request_struct = element.with_context(|| format!("{outer} is not an array of structs"))?;
            }
            let array = request_struct.fields.iter().find(|field| field.name == *name);
            let array = array.with_context(|| format!("{} has no field {name}", request_struct.name))?;
            let Type::Array(element) = &array.ty else {
                bail!("{name} is not an array");
            };
            let mapped = match self.request.structure(&element.rust()) {
                Some(inner) => self.map_struct(response_struct, Some(inner), "item")?,
                None => self.map_plain_element(response_struct, element, name)?,
            };
            let items = match outer {
                "" => format!("{items}.{}.iter()", field_name(name)),
                _ => format!("{items}.{})", field_name(name)),
            };
            let flatten = if array.is_nullable() { ".flatten()" } else { "" };
            let items = format!("{items}{flatten}.map(|item| {mapped})");
            chain = if chain.is_empty() {
                items
            } else {
                format!("{chain}.chain({items})")
            };
        }
        Ok(format!("{chain}.collect()"))
    }

    /// Returns an expression that builds a response struct from a request array element that is not a struct. The element
    /// is stored in the response field whose `from=` annotation names the request array.
    fn map_plain_element(&self, response_struct: &Struct, element: &Type, array: &str) -> anyhow::Result<String> {
        let mut fields = response_struct.fields.iter();
        let destination = fields.find(|field| field.from.as_deref() == Some(array));
        let destination =
            destination.with_context(|| format!("no field of {} has from={array}", response_struct.name))?;
        let item = if *element == Type::String {
            "item.clone()"
        } else {
            "*item"
        };
        let item = if destination.is_nullable() {
            format!("Some({item})")
        } else {
            item.to_owned()
        };
        let rest = self.map_struct(response_struct, None, "item")?;
        let assignment = format!("{{ {}: {item},", field_name(&destination.name));
        Ok(rest.replacen('{', &assignment, 1))
    }
}

fn is_error_code(field: &Field) -> bool {
    field.name == "ErrorCode" && field.ty == Type::Scalar("i16", 2)
}

/// Returns an expression that yields the error code in the versions that have the field.
fn error_code_expression(field: &Field, known: Versions) -> String {
    match field.versions.condition(known) {
        Some(condition) if !field.ignorable => format!("if {condition} {{ error.0 }} else {{ 0 }}"),
        _ => "error.0".to_owned(),
    }
}

/// Returns an expression that yields null in the versions that can encode it, and otherwise the field's default.
fn null_expression(field: &Field, known: Versions) -> String {
    match field.versions.condition(known) {
        Some(condition) if !field.ignorable => format!("if {condition} {{ None }} else {{ Some(String::new()) }}"),
        _ => "None".to_owned(),
    }
}

/// Returns an expression that copies a request field into the response field `field`. The request field is the one that the
/// `from=` annotation names, or by default the field with the same name.
fn copy_expression(field: &Field, request_struct: &Struct, source: &str) -> Option<String> {
    let is_same = |other: &&Field| {
        let has_name = other.name == field.name || Some(&other.name) == field.from.as_ref();
        has_name && other.ty == field.ty && !matches!(other.ty, Type::Array(_) | Type::Struct(_))
    };
    let other = request_struct.fields.iter().find(is_same)?;
    let mut value = format!("{source}.{}", field_name(&other.name));
    if !matches!(other.ty, Type::Scalar(..)) {
        value += ".clone()";
    }
    Some(match (other.is_nullable(), field.is_nullable()) {
        (false, true) => format!("Some({value})"),
        (true, false) => format!("{value}.unwrap_or_default()"),
        // Replace null with the default, because the request allows null in some versions in which the response does not.
        (true, true) if !field.nullable.contains(other.nullable.intersect(other.versions)) => {
            format!("Some({value}.unwrap_or_default())")
        }
        _ => value,
    })
}
