//! Parses the times and durations of the verbs.

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use klamm_record_text::units::parse_duration_ms;

use crate::failure::{Failure, failure};

/// Parses a duration before `now_ms`, a date with an optional time, or epoch milliseconds. A time without an offset is UTC,
/// as in Kafka's tools.
pub(crate) fn parse_instant(text: &str, now_ms: i64) -> Result<i64, Failure> {
    let text = text.trim();
    let instant = if text.bytes().all(|byte| byte.is_ascii_digit()) {
        // A shorter number is probably an offset, or in seconds.
        text.parse().ok().filter(|_| text.len() == EPOCH_MS_DIGITS)
    } else if let Ok(duration) = parse_duration_ms(text) {
        Some(now_ms.saturating_sub(duration))
    } else {
        let in_utc = || {
            TimeZone::UTC
                .to_timestamp(text.parse::<DateTime>().ok()?)
                .ok()
                .filter(|_| !text.contains('['))
        };
        text.parse().ok().or_else(in_utc).map(Timestamp::as_millisecond)
    };
    // Negative timestamps have special meanings in ListOffsets.
    instant.map(|ms| ms.max(0)).ok_or_else(|| {
        failure!("{text:?} is not a time. Use a duration before now (15m, 1h30m, 2d), a date (2027-01-03, 2027-01-03T08:00+01:00) or epoch milliseconds.")
    })
}

const EPOCH_MS_DIGITS: usize = 13;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_parsed_and_ambiguous_ones_are_rejected() {
        for (text, expected) in [
            ("1h30m", Some(94_600_000)),
            ("-1d", Some(13_600_000)),
            ("2w", Some(0)),
            ("1970-01-02", Some(86_400_000)),
            ("1970-01-01T02:00+01:00", Some(3_600_000)),
            ("1798953600000", Some(1_798_953_600_000)),
            ("1798953600", None),
            ("08:00:00", None),
            ("+1h", None),
            ("01/02/2027", None),
            ("", None),
        ] {
            assert_eq!(parse_instant(text, 100_000_000).ok(), expected, "{text}");
        }
    }
}
