//! Parses the times of Klamm's own commands.

use jiff::tz::TimeZone;
use klamm_record_text::units::parse_time_ms;

use crate::failure::Failure;

/// Calls [`parse_time_ms`]. A time without an offset is UTC, as in Kafka's tools.
pub(crate) fn parse_instant(text: &str, now_ms: i64) -> Result<i64, Failure> {
    parse_time_ms(text, now_ms, &TimeZone::UTC).map_err(Failure::message)
}

/// Formats milliseconds since the Unix epoch in UTC, to the second.
pub(super) fn format_time(ms: i64) -> String {
    format!("{:.0}", jiff::Timestamp::from_millisecond(ms).unwrap_or_default())
}

/// Formats the time since `ms` with its largest unit, such as `3h ago`.
pub(super) fn format_age(ms: i64, now_ms: i64) -> String {
    let seconds = (now_ms - ms).max(0) / 1000;
    let units = [("d", 86_400), ("h", 3600), ("m", 60)];
    let (unit, size) = units
        .into_iter()
        .find(|(_, size)| seconds >= 2 * size)
        .unwrap_or(("s", 1));
    format!("{}{unit} ago", seconds / size)
}
