//! Parses the times, durations and sizes of Klamm's commands and the console. Kafka's tools have Java's syntax instead.

use bytesize::{ParseOptions, Unit};
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use jiff::{Span, SpanRelativeTo, Timestamp};

/// Parses a duration before `now_ms`, a date with an optional time, or epoch milliseconds. A time without an offset is in
/// `zone`. The result is never negative, because negative timestamps have special meanings in ListOffsets.
pub fn parse_time_ms(text: &str, now_ms: i64, zone: &TimeZone) -> Result<i64, String> {
    let text = text.trim();
    let ms = if text.bytes().all(|byte| byte.is_ascii_digit()) {
        // A shorter number could be an offset, seconds or a date.
        text.parse().ok().filter(|_| text.len() == EPOCH_MS_DIGITS)
    } else if let Ok(duration_ms) = parse_duration_ms(text) {
        Some(now_ms.saturating_sub(duration_ms))
    } else {
        parse_date_time(text, zone)?.map(Timestamp::as_millisecond)
    };
    ms.map(|ms| ms.max(0)).ok_or_else(|| {
        format!(
            "{text:?} is not a time. Use a duration before now (15m, 1h30m, 2d), a date (2027-01-03, \
             2027-01-03T08:00+01:00) or epoch milliseconds ({EPOCH_MS_DIGITS} digits)."
        )
    })
}

/// Returns a config's value without its unit. The name of the key determines whether it is a duration or a size.
pub fn to_plain_value(key: &str, value: &str) -> Result<String, String> {
    let (number, expected) = match key.rsplit('.').next() {
        _ if value.is_empty() || value.parse::<i64>().is_ok() => return Ok(value.to_owned()),
        Some("ms" | "bytes") if value.eq_ignore_ascii_case(UNLIMITED) => (Some(-1), ""),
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

/// Parses the value of a quota, such as `10MB/s` or `50%`. The error names the expected form.
pub fn parse_quota(key: &str, text: &str) -> Result<f64, &'static str> {
    let text = text.trim();
    let (value, expected) = if key.ends_with("_byte_rate") {
        let text = text.trim_end_matches("/s");
        (
            text.parse().ok().or_else(|| Some(parse_bytes(text)? as f64)),
            "a positive number, or bytes such as 10MiB",
        )
    } else {
        let unit = if key.ends_with("_percentage") { "%" } else { "/s" };
        (text.trim_end_matches(unit).trim().parse().ok(), "a positive number")
    };
    value
        .filter(|value: &f64| value.is_finite() && *value > 0.0)
        .ok_or(expected)
}

/// Formats a config's number with the largest unit that divides it.
pub fn format_value(key: &str, number: i64) -> String {
    let units: &[_] = if key.rsplit('.').next() == Some("ms") {
        &DURATION_UNITS
    } else {
        &SIZE_UNITS.map(|unit| (unit.symbol(), unit.bytes().cast_signed()))
    };
    match units.iter().find(|(_, size)| number % size == 0) {
        _ if number < 0 => UNLIMITED.to_owned(),
        Some((unit, size)) if number > 0 => format!("{}{unit}", number / size),
        _ => number.to_string(),
    }
}

/// Parses a duration into the past, so `1h`, `-1h` and `1h ago` are equal.
pub fn parse_duration_ms(text: &str) -> Result<i64, String> {
    // The library would read a time of day, such as 08:00:00, as a duration, and 1,000ms as one millisecond.
    // It accepts a fraction only of hours and smaller units.
    let days = text.strip_suffix('d').and_then(|days| days.trim().parse::<f64>().ok());
    let hours = days.map(|days| format!("{:.9}h", days * 24.0));
    let span = hours
        .as_deref()
        .unwrap_or(text)
        .parse::<Span>()
        .ok()
        .filter(|_| !text.contains([':', '+', ',']));
    let duration = span.and_then(|span| span.to_duration(SpanRelativeTo::days_are_24_hours()).ok());
    let ms = duration.and_then(|duration| i64::try_from(duration.as_millis().abs()).ok());
    ms.ok_or_else(|| "expected a duration such as 15m, 1h30m or 2d".to_owned())
}

/// Returns `None` if `text` is not a date, and an error if a clock change in `zone` repeats or skips the time.
fn parse_date_time(text: &str, zone: &TimeZone) -> Result<Option<Timestamp>, String> {
    if let Ok(timestamp) = text.replace(" +", "+").replace(" -", "-").parse() {
        return Ok(Some(timestamp));
    }
    // The library would ignore the name of a zone, as in 2027-01-03T08:00[Europe/Paris].
    let Some(time) = text.parse::<DateTime>().ok().filter(|_| !text.contains('[')) else {
        return Ok(None);
    };
    let timestamp = zone.to_ambiguous_timestamp(time);
    if timestamp.is_ambiguous() {
        let zone = zone.iana_name().unwrap_or("this time zone");
        return Err(format!(
            "The time {text:?} occurs twice or never in {zone}. Add its offset from UTC, such as +01:00."
        ));
    }
    Ok(timestamp.unambiguous().ok())
}

/// Parses a size with a unit. `10G` is `10GiB`, as in the JVM's options. `10Gb` is rejected, because it could be bits.
pub fn parse_bytes(text: &str) -> Option<i64> {
    if text.ends_with(['K', 'M', 'G', 'T']) {
        return parse_bytes(&format!("{text}iB"));
    }
    if text.ends_with('b') && text.contains(char::is_uppercase) {
        return None;
    }
    let size = ParseOptions::default().reject_short_units().parse(text).ok()?;
    // The library would read 1.5 as one byte.
    i64::try_from(size.0)
        .ok()
        .filter(|_| text.contains(char::is_alphabetic))
}

const UNLIMITED: &str = "unlimited";
const EPOCH_MS_DIGITS: usize = 13;
const DURATION_UNITS: [(&str, i64); 5] = [
    ("d", 86_400_000),
    ("h", 3_600_000),
    ("m", 60_000),
    ("s", 1000),
    ("ms", 1),
];
const SIZE_UNITS: [Unit; 9] = [
    Unit::TebiByte,
    Unit::TeraByte,
    Unit::GibiByte,
    Unit::GigaByte,
    Unit::MebiByte,
    Unit::MegaByte,
    Unit::KibiByte,
    Unit::KiloByte,
    Unit::Byte,
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_parsed_and_ambiguous_ones_are_rejected() {
        for (text, expected) in [
            ("15m", Some(99_100_000)),
            ("1h30m", Some(94_600_000)),
            ("0.5d", Some(56_800_000)),
            ("-1d", Some(13_600_000)),
            ("1d ago", Some(13_600_000)),
            ("2w", Some(0)),
            ("1970-01-02", Some(86_400_000)),
            ("1970-01-01 00:00:01.5", Some(1_500)),
            ("1970-01-01T02:00+01:00", Some(3_600_000)),
            ("1970-01-01 02:00 +01:00", Some(3_600_000)),
            ("1969-12-31T23:59:59.999Z", Some(0)),
            (" 1798953600000 ", Some(1_798_953_600_000)),
            ("1798953600", None),
            ("20270103", None),
            ("14:30:00", None),
            ("+1h", None),
            ("2027-01-03T08:00[Europe/Paris]", None),
            ("01/02/2027", None),
            ("", None),
        ] {
            assert_eq!(
                parse_time_ms(text, 100_000_000, &TimeZone::UTC).ok(),
                expected,
                "{text}"
            );
        }
    }

    #[test]
    fn sizes_have_decimal_or_binary_units() {
        for (text, expected) in [
            ("1KB", Some("1000")),
            ("1 kib", Some("1024")),
            ("2.01kB", Some("2010")),
            ("1.5GB", Some("1500000000")),
            ("10GiB", Some("10737418240")),
            ("-1", Some("-1")),
            ("10G", Some("10737418240")),
            ("unlimited", Some("-1")),
            ("10Gb", None),
            ("10m", None),
            ("1.5", None),
            ("-1GB", None),
            ("99999999999TiB", None),
        ] {
            assert_eq!(
                to_plain_value("retention.bytes", text).ok().as_deref(),
                expected,
                "{text}"
            );
        }
        let sizes = [1, 2000, 2048, 3 << 30].map(|bytes| format_value("retention.bytes", bytes));
        assert_eq!(sizes, ["1B", "2kB", "2KiB", "3GiB"]);
    }
}
