//! Converts config values with units, such as `7d` and `10GiB`, to the plain numbers that brokers accept.

use jiff::{Span, SpanRelativeTo};

/// Returns a config's value without its unit. The name of the key determines whether it is a duration or a size.
pub fn to_plain_value(key: &str, value: &str) -> Result<String, String> {
    let (number, expected) = match key.rsplit('.').next() {
        _ if value.is_empty() || value.parse::<i64>().is_ok() => return Ok(value.to_owned()),
        Some("ms") => {
            // The parser ignores a sign, but -1 means "unlimited" in a config.
            let ms = parse_duration_ms(value).ok().filter(|_| !value.starts_with('-'));
            (ms, "milliseconds or a duration, such as 7d, 12h or 30m")
        }
        Some("bytes") => (parse_bytes(value), "bytes or a size, such as 10GiB or 500MB"),
        _ => return Ok(value.to_owned()),
    };
    number
        .map(|number| number.to_string())
        .ok_or_else(|| format!("{key} takes {expected}"))
}

/// Formats a config's number with the largest unit that divides it.
pub fn format_value(key: &str, number: i64) -> String {
    let units: &[_] = if key.rsplit('.').next() == Some("ms") {
        &DURATION_UNITS
    } else {
        &SIZE_UNITS
    };
    match units.iter().find(|(_, size)| number % size == 0) {
        _ if number < 0 => "unlimited".to_owned(),
        Some((unit, size)) if number > 0 => format!("{}{unit}", number / size),
        _ => number.to_string(),
    }
}

/// Parses a duration into the past, so `1h`, `-1h` and `1h ago` are equal.
pub fn parse_duration_ms(text: &str) -> Result<i64, String> {
    // The library would read a time of day, such as 08:00:00, as a duration.
    let span = text.parse::<Span>().ok().filter(|_| !text.contains([':', '+']));
    let duration = span.and_then(|span| span.to_duration(SpanRelativeTo::days_are_24_hours()).ok());
    let ms = duration.and_then(|duration| i64::try_from(duration.as_millis().abs()).ok());
    ms.ok_or_else(|| "expected a duration such as 15m, 1h30m or 2d".to_owned())
}

fn parse_bytes(text: &str) -> Option<i64> {
    let (number, unit) = text.split_at(text.find(char::is_alphabetic)?);
    let (_, size) = SIZE_UNITS.iter().find(|(name, _)| name.eq_ignore_ascii_case(unit))?;
    let (whole, fraction) = number.trim().split_once('.').unwrap_or((number.trim(), ""));
    let digits: u64 = format!("{whole}{fraction}").parse().ok()?;
    let scale = 10_i128.checked_pow(fraction.len().try_into().ok()?)?;
    (i128::from(digits) * i128::from(*size) / scale).try_into().ok()
}

const DURATION_UNITS: [(&str, i64); 5] = [
    ("d", 86_400_000),
    ("h", 3_600_000),
    ("m", 60_000),
    ("s", 1000),
    ("ms", 1),
];
const SIZE_UNITS: [(&str, i64); 9] = [
    ("TiB", 1 << 40),
    ("TB", 1_000_000_000_000),
    ("GiB", 1 << 30),
    ("GB", 1_000_000_000),
    ("MiB", 1 << 20),
    ("MB", 1_000_000),
    ("KiB", 1 << 10),
    ("kB", 1000),
    ("B", 1),
];
