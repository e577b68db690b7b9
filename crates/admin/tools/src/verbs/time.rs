//! Parses the times of Klamm's own commands.

use jiff::tz::TimeZone;
use klamm_record_text::units::parse_time_ms;

use crate::failure::Failure;

/// Calls [`parse_time_ms`]. A time without an offset is UTC, as in Kafka's tools.
pub(crate) fn parse_instant(text: &str, now_ms: i64) -> Result<i64, Failure> {
    parse_time_ms(text, now_ms, &TimeZone::UTC).map_err(Failure::message)
}
