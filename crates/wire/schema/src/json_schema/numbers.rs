//! The spelling and the comparison of numbers.

use std::cmp::Ordering;

use num_bigint::BigInt;
use serde_json::{Number, Value};

use crate::decimal::parse_decimal;
use crate::json_text::Json;

/// Spells a JSON number as Java's `BigDecimal.toString` does. Returns `None` if the exponent exceeds 32 bits.
pub(super) fn respell(text: &str) -> Option<String> {
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let scale = fraction.len() as i64 - i64::from(exponent.parse::<i32>().ok()?);
    let digits = format!("{whole}{fraction}");
    let (sign, digits) = match digits.trim_start_matches(['-', '0']) {
        "" => ("", "0"),
        digits if text.starts_with('-') => ("-", digits),
        digits => ("", digits),
    };
    let with_point = |digits: &str, places: usize| {
        let (whole, fraction) = digits.split_at(digits.len() - places);
        let point = if places == 0 { "" } else { "." };
        format!("{sign}{whole}{point}{fraction}")
    };
    let exponent = digits.len() as i64 - 1 - scale;
    Some(match usize::try_from(scale) {
        Ok(places) if exponent >= -6 => with_point(
            &("0".repeat((places + 1).saturating_sub(digits.len())) + digits),
            places,
        ),
        _ => format!("{}E{exponent:+}", with_point(digits, digits.len() - 1)),
    })
}

/// Converts a schema, with the numbers of [`unify_integers`]. A number that overflows becomes the nearest finite one.
pub(super) fn to_value(json: &Json) -> Value {
    match json {
        Json::Null => Value::Null,
        Json::Bool(value) => Value::Bool(*value),
        Json::String(text) => Value::String(text.clone()),
        Json::Number(text) => {
            let extreme = if text.starts_with('-') { f64::MIN } else { f64::MAX };
            let mut number = text.parse().map_or(extreme.into(), Value::Number);
            unify_integers(&mut number);
            number
        }
        Json::Array(items) => items.iter().map(to_value).collect(),
        Json::Object(members) => members.iter().map(|(key, value)| (key, to_value(value))).collect(),
    }
}

/// Replaces numbers such as `1.0` with integers, so that `==` and hashing follow JSON Schema's equality.
pub(super) fn unify_integers(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(unify_integers),
        Value::Object(members) => members.values_mut().for_each(unify_integers),
        Value::Number(number) if number.is_f64() => {
            let whole = number.as_f64().filter(|float| float.fract() == 0.0);
            if let Some(integer) = whole.and_then(|float| Number::from_i128(float as i128)) {
                *number = integer;
            }
        }
        _ => {}
    }
}

pub(super) fn is_integer(value: &Value) -> bool {
    value.as_f64().is_some_and(|number| number.fract() == 0.0)
}

/// Compares two numbers, exactly if both are integers of up to 64 bits.
pub(super) fn compare(left: &Number, right: &Number) -> Option<Ordering> {
    match left.as_i128().zip(right.as_i128()) {
        Some((left, right)) => Some(left.cmp(&right)),
        None => left.as_f64().partial_cmp(&right.as_f64()),
    }
}

/// Tests divisibility in decimal arithmetic, in which 0.3 is a multiple of 0.1.
pub(super) fn is_multiple(number: &Number, divisor: &Number) -> bool {
    let decimals = parse_decimal(&number.to_string()).zip(parse_decimal(&divisor.to_string()));
    decimals.is_some_and(|((number, scale), (divisor, divisor_scale))| {
        let shift = |places: i64| BigInt::from(10).pow(u32::try_from(places).unwrap_or(0));
        divisor != BigInt::ZERO
            && number * shift(divisor_scale - scale) % (divisor * shift(scale - divisor_scale)) == BigInt::ZERO
    })
}
