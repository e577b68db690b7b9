//! The message types whose JSON form is not an object with their fields.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use prost_reflect::{DynamicMessage, MessageDescriptor, ReflectMessage};

use crate::decimal::{format_decimal, parse_decimal};
use crate::json_text::Json;

/// Returns the text of a valid `Timestamp`, or of a `Decimal` within the limits.
pub(super) fn format_as_string(message: &DynamicMessage) -> Option<String> {
    let field = |name| message.get_field_by_name(name);
    match message.descriptor().full_name() {
        "google.protobuf.Timestamp" => {
            let nanos = field("nanos")?
                .as_i32()
                .filter(|nanos| (0..NANOS_PER_SECOND).contains(nanos))?;
            let elapsed = jiff::SignedDuration::new(field("seconds")?.as_i64()?, nanos);
            Some(format!(
                "{}Z",
                EPOCH.checked_add(elapsed).ok().filter(|time| time.year() > 0)?
            ))
        }
        "confluent.type.Decimal" => format_decimal(field("value")?.as_bytes()?, field("scale")?.as_i32()?.into()),
        _ => None,
    }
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

fn is_wrapper(descriptor: &MessageDescriptor) -> bool {
    well_known_name(descriptor).ends_with("Value") && descriptor.get_field_by_name("value").is_some()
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
