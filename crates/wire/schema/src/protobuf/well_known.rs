//! The message types whose JSON form is not an object with their fields.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use prost_reflect::{DynamicMessage, MessageDescriptor, ReflectMessage, Value};

use super::built_in;
use super::model::to_camel_case;
use crate::decimal::{format_decimal, parse_decimal};
use crate::json_text::Json;

/// Returns the string form of a message, or `None` if its type has none or the form cannot represent its fields.
pub(super) fn format_as_string(message: &DynamicMessage) -> Option<String> {
    let field = |name| message.get_field_by_name(name);
    let seconds_and_nanos = || {
        let nanos = field("nanos")?
            .as_i32()
            .filter(|nanos| nanos.unsigned_abs() < NANOS_PER_SECOND as u32)?;
        Some((field("seconds")?.as_i64()?, nanos))
    };
    match message.descriptor().full_name() {
        "google.protobuf.Timestamp" => {
            let (seconds, nanos) = seconds_and_nanos().filter(|(_, nanos)| *nanos >= 0)?;
            let time = EPOCH.checked_add(jiff::SignedDuration::from_secs(seconds)).ok()?;
            (time.year() > 0).then(|| format!("{time}{}Z", format_fraction(nanos)))
        }
        "google.protobuf.Duration" => {
            let (seconds, nanos) = seconds_and_nanos()?;
            let sign = if seconds < 0 || nanos < 0 { "-" } else { "" };
            let has_one_sign = seconds.signum() * i64::from(nanos.signum()) >= 0;
            has_one_sign.then(|| format!("{sign}{}{}s", seconds.unsigned_abs(), format_fraction(nanos)))
        }
        "google.protobuf.FieldMask" => {
            let convert = |path: &Value| {
                let path = path.as_str().filter(|path| !path.is_empty() && !path.contains(','))?;
                Some(to_camel_case(path)).filter(|converted| to_snake_case(converted) == path)
            };
            let paths: Option<Vec<String>> = field("paths")?.as_list()?.iter().map(convert).collect();
            Some(paths?.join(","))
        }
        "confluent.type.Decimal" => format_decimal(field("value")?.as_bytes()?, field("scale")?.as_i32()?.into()),
        _ => None,
    }
}

/// Formats the fraction of a second with 0, 3, 6 or 9 digits.
fn format_fraction(nanos: i32) -> String {
    let digits = format!(".{:09}", nanos.unsigned_abs());
    digits.trim_end_matches("000").trim_end_matches('.').to_owned()
}

/// Returns the type that the URL of an `Any` names.
pub(super) fn find_packed_type(any: &MessageDescriptor, url: &str) -> Result<MessageDescriptor, String> {
    let name = url.rsplit('/').next().unwrap_or(url);
    let declared = any.parent_pool().get_message_by_name(name);
    declared.map_or_else(|| built_in::TYPES.find_message(name), Ok)
}

/// Returns whether a type represents arbitrary JSON.
pub(super) fn is_json_container(descriptor: &MessageDescriptor) -> bool {
    matches!(well_known_name(descriptor), "Struct" | "Value" | "ListValue")
}

/// Returns the field that holds all of `json`, if the type is a JSON container or a wrapper.
pub(super) fn select_field(descriptor: &MessageDescriptor, json: &Json) -> Option<&'static str> {
    Some(match (well_known_name(descriptor), json) {
        ("Struct", _) => "fields",
        ("ListValue", _) => "values",
        ("Value", Json::Null) => "null_value",
        ("Value", Json::Bool(_)) => "bool_value",
        ("Value", Json::Number(_)) => "number_value",
        ("Value", Json::String(_)) => "string_value",
        ("Value", Json::Array(_)) => "list_value",
        ("Value", Json::Object(_)) => "struct_value",
        (_, Json::Bool(_) | Json::Number(_) | Json::String(_)) if is_wrapper(descriptor) => "value",
        _ => return None,
    })
}

/// Returns whether the JSON form of an `Any` has this type in its member `value`.
pub(super) fn has_special_form(descriptor: &MessageDescriptor) -> bool {
    is_json_container(descriptor)
        || is_wrapper(descriptor)
        || matches!(
            well_known_name(descriptor),
            "Any" | "Duration" | "FieldMask" | "Timestamp"
        )
}

/// Converts the string form of a type to its fields. Returns `None` if the type has no such form, or the text is invalid.
pub(super) fn parse_string_form(descriptor: &MessageDescriptor, text: &str) -> Option<Vec<(&'static str, Json)>> {
    let number = |number: i128| Json::Number(number.to_string());
    let second = i128::from(NANOS_PER_SECOND);
    Some(match descriptor.full_name() {
        "google.protobuf.Timestamp" => {
            // `jiff::Timestamp` does not reach 9999-12-31, which often stands for "never".
            let pieces = jiff::fmt::temporal::Pieces::parse(text).ok()?;
            let local = pieces.date().to_datetime(pieces.time()?).duration_since(EPOCH);
            let nanos = local.as_nanos() - i128::from(pieces.to_numeric_offset()?.seconds()) * second;
            vec![
                ("seconds", number(nanos.div_euclid(second))),
                ("nanos", number(nanos.rem_euclid(second))),
            ]
        }
        "google.protobuf.Duration" => {
            let nanos = parse_scaled(text.strip_suffix('s')?, 9)?;
            vec![("seconds", number(nanos / second)), ("nanos", number(nanos % second))]
        }
        "google.protobuf.FieldMask" => {
            let paths = text.split(',').filter(|path| !path.is_empty());
            vec![(
                "paths",
                Json::Array(paths.map(to_snake_case).map(Json::String).collect()),
            )]
        }
        "confluent.type.Decimal" => {
            let (unscaled, scale) = parse_decimal(text)?;
            vec![
                ("value", Json::String(STANDARD.encode(unscaled.to_signed_bytes_be()))),
                ("precision", number(unscaled.magnitude().to_string().len() as i128)),
                ("scale", number(scale.into())),
            ]
        }
        _ => return None,
    })
}

/// Parses a decimal and multiplies it by ten to the power of `places`. Returns `None` unless the result is an integer.
pub(super) fn parse_scaled(text: &str, places: i64) -> Option<i128> {
    let (unscaled, scale) = parse_decimal(text)?;
    let unscaled = i128::try_from(unscaled).ok()?;
    let factor = 10_i128.checked_pow(scale.abs_diff(places).try_into().ok()?)?;
    if scale <= places {
        unscaled.checked_mul(factor)
    } else {
        (unscaled % factor == 0).then_some(unscaled / factor)
    }
}

/// Returns the name of a type within `google.protobuf`, which is empty for any other type.
pub(super) fn well_known_name(descriptor: &MessageDescriptor) -> &str {
    descriptor
        .full_name()
        .strip_prefix("google.protobuf.")
        .unwrap_or_default()
}

pub(super) fn is_wrapper(descriptor: &MessageDescriptor) -> bool {
    well_known_name(descriptor).ends_with("Value")
        && descriptor
            .get_field_by_name("value")
            .is_some_and(|field| !field.is_list() && field.kind().as_message().is_none())
}

fn to_snake_case(name: &str) -> String {
    let expand = |character: char| {
        [
            character.is_ascii_uppercase().then_some('_'),
            Some(character.to_ascii_lowercase()),
        ]
    };
    name.chars().flat_map(expand).flatten().collect()
}

const EPOCH: jiff::civil::DateTime = jiff::civil::datetime(1970, 1, 1, 0, 0, 0, 0);
const NANOS_PER_SECOND: i32 = 1_000_000_000;
