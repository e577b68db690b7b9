//! Parses the value of `--to-datetime` like Kafka's `Utils.getDateTime`, except that the milliseconds are optional, and that an
//! offset whose minutes Java would ignore is rejected.

use jiff::civil::DateTime;
use jiff::fmt::strtime::BrokenDownTime;

/// Parses Java's `yyyy-MM-dd'T'HH:mm:ss.SSSXXX` into milliseconds since the epoch. The zone defaults to UTC.
pub(crate) fn parse_date_time(text: &str) -> Option<i64> {
    let text = text.trim_start();
    let clock_at = text.find('T')? + 1;
    let rest = text[clock_at..].trim_start_matches(|character: char| character.is_ascii_digit() || character == ':');
    // The library would read a leap second as 59.
    let time = text.strip_suffix(rest).filter(|time| !time.ends_with(":60"))?;
    let time = DateTime::strptime("%Y-%m-%dT%H:%M:%S", time).ok()?;
    // `SSS` is a count and not a fraction, so `.5` means 5 ms.
    let (ms, zone) = match rest.strip_prefix('.') {
        Some(rest) => {
            let zone = rest.trim_start_matches(|character: char| character.is_ascii_digit());
            (
                rest.strip_suffix(zone)?.parse().ok().filter(|ms: &i64| *ms < 1000)?,
                zone,
            )
        }
        None => (0, rest),
    };
    let seconds = time.duration_since(EPOCH).as_secs() - i64::from(parse_zone_seconds(zone.trim_start())?);
    Some(seconds * 1000 + ms)
}

/// Returns Java's error message for a text that [`parse_date_time`] rejects.
pub(crate) fn parse_error_message(text: &str) -> String {
    if text.trim_end_matches('T').contains('T') {
        format!("java.text.ParseException: Unparseable date: \"{text}\"")
    } else {
        "java.text.ParseException: Error parsing timestamp. It does not contain a 'T' according to ISO8601 format"
            .to_owned()
    }
}

/// Parses `Z`, `+hh:mm` or `+hh`. Java ignores any text after them, even the minutes of `+0530`.
fn parse_zone_seconds(zone: &str) -> Option<i32> {
    if zone.is_empty() || zone.starts_with('Z') {
        return Some(0);
    }
    if zone
        .get(3..)?
        .trim_start_matches('0')
        .starts_with(|character: char| character.is_ascii_digit())
    {
        return None;
    }
    let parse = |text: &str| BrokenDownTime::parse("%:z", text).ok()?.offset();
    let offset = (zone.get(..6).and_then(parse)).or_else(|| parse(&format!("{}:00", zone.get(..3)?)))?;
    Some(offset.seconds()).filter(|seconds| (-13 * 3600..=14 * 3600).contains(seconds))
}

const EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn milliseconds_are_optional_and_no_minutes_are_ignored() {
        assert_eq!(parse_date_time("1970-01-01T00:00:01Z"), Some(1000));
        assert_eq!(parse_date_time("1970-01-01T01:00:01+01:00"), Some(1000));
        assert_eq!(parse_date_time("2025-01-01T10:00:00.000+0530"), None);
    }

    /// The expected values are the results of Kafka 4.4.0.
    #[test]
    fn date_times_are_parsed_as_in_kafka() {
        const HOUR_MS: i64 = 3_600_000;
        const TEN_MS: i64 = 1_735_725_600_000;
        for (text, expected) in [
            ("2025-01-01T10:00:00.5", Some(TEN_MS + 5)),
            ("2025-1-1T1:2:3.4", Some(TEN_MS - 9 * HOUR_MS + 123_004)),
            ("2025-01-01T10:00:00.000Zjunk", Some(TEN_MS)),
            ("2025-01-01T10:00:00.000+01", Some(TEN_MS - HOUR_MS)),
            ("2025-01-01T10:00:00.000+0100", Some(TEN_MS - HOUR_MS)),
            ("2025-01-01T10:00:00.000+01:99", Some(TEN_MS - HOUR_MS)),
            ("2025-01-01T10:00:00.000 +01:00", Some(TEN_MS - HOUR_MS)),
            ("2025-01-01T10:00:00.000+01:00[Europe/Paris]", Some(TEN_MS - HOUR_MS)),
            ("2025-01-01T10:00:00.000-01:30", Some(TEN_MS + 3 * HOUR_MS / 2)),
            ("2025-01-01T10:00:00.000+14:00", Some(TEN_MS - 14 * HOUR_MS)),
            ("9999-12-31T23:59:59.999", Some(253_402_300_799_999)),
            ("2025-01-01T10:00:00.000+1:00", None),
            ("2025-01-01T10:00:00.000-14:00", None),
            ("2025-01-01T10:00:00.000+99:00", None),
            ("2025-01-01T10:00:00.123456", None),
            ("2025-01-01T10:00:60.000", None),
            ("2025-02-29T00:00:00.000", None),
            ("999999999-01-01T00:00:00.000", None),
            ("2025-01-01T", None),
        ] {
            assert_eq!(parse_date_time(text), expected, "{text}");
        }
    }
}
