//! Converts dates and timestamps between their stored numbers and ISO 8601 text.

use jiff::SignedDuration;
use jiff::civil::{DateTime, Time};
use jiff::fmt::temporal::Pieces;

/// The meaning of a number that counts from 1970, or from midnight.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum DateType {
    Date,
    /// An instant, with the nanoseconds per unit.
    Timestamp(i64),
    /// A date and time without a zone, with the nanoseconds per unit.
    LocalTimestamp(i64),
    /// A time of day, with the nanoseconds per unit.
    Time(i64),
}

impl DateType {
    /// Returns the date, or the digits of the number if it is outside the years 0 to 9999, or outside the day.
    pub(crate) fn format(self, number: i64) -> String {
        match (self, self.to_date_time(number)) {
            (_, None) => number.to_string(),
            (Self::Date, Some(time)) => time.date().to_string(),
            (Self::Timestamp(_), Some(time)) => format!("{time}Z"),
            (Self::LocalTimestamp(_), Some(time)) => time.to_string(),
            (Self::Time(_), Some(time)) => time.time().to_string(),
        }
    }

    /// Returns `None` unless the type can store the text exactly.
    pub(crate) fn parse(self, text: &str) -> Option<i64> {
        if let Ok(number) = text.parse() {
            return self.to_date_time(number).is_none().then_some(number);
        }
        let has_offset = || Pieces::parse(text).is_ok_and(|pieces| pieces.offset().is_some());
        let nanos = match self {
            // The library would ignore a date or an offset.
            Self::Time(_) if text.contains(['-', '+', '[']) => None,
            Self::Time(_) => Some(text.parse::<Time>().ok()?.duration_since(Time::midnight()).as_nanos()),
            Self::Date | Self::LocalTimestamp(_) if has_offset() => None,
            _ => parse_date_nanos(text),
        };
        let nanos = nanos.filter(|nanos| nanos % self.unit_nanos() == 0)?;
        (nanos / self.unit_nanos()).try_into().ok()
    }

    pub(crate) fn describe(self) -> String {
        let noun = match self {
            Self::Date => "date",
            Self::Time(_) => "time of day",
            Self::Timestamp(_) | Self::LocalTimestamp(_) => "timestamp",
        };
        let example = self.format(EXAMPLE_NUMBER);
        format!("a {noun} with at most the precision of {example}, or its number")
    }

    fn to_date_time(self, number: i64) -> Option<DateTime> {
        let nanos = i128::from(number) * self.unit_nanos();
        let age = SignedDuration::new(
            (nanos / SECOND_NANOS).try_into().ok()?,
            (nanos % SECOND_NANOS).try_into().ok()?,
        );
        let time = EPOCH.checked_add(age).ok().filter(|time| time.year() >= 0)?;
        (!matches!(self, Self::Time(_)) || time.date() == EPOCH.date()).then_some(time)
    }

    fn unit_nanos(self) -> i128 {
        match self {
            Self::Date => 24 * 60 * 60 * SECOND_NANOS,
            Self::Timestamp(nanos) | Self::LocalTimestamp(nanos) | Self::Time(nanos) => nanos.into(),
        }
    }
}

/// Parses a date with an optional time as nanoseconds since 1970. A time without an offset is UTC.
pub fn parse_date_nanos(text: &str) -> Option<i128> {
    // The library would also read a plain number, such as 20270103, and would ignore the name of a zone.
    if text.as_bytes().get(4) != Some(&b'-') || text.contains('[') {
        return None;
    }
    // The range of `Timestamp` ends before 9999-12-31, which often stands for "never".
    let pieces = Pieces::parse(text).ok()?;
    let local = pieces.date().to_datetime(pieces.time().unwrap_or_default());
    let offset_seconds = pieces.to_numeric_offset().map_or(0, |offset| offset.seconds());
    Some(local.duration_since(EPOCH).as_nanos() - i128::from(offset_seconds) * SECOND_NANOS)
}

const EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);
const SECOND_NANOS: i128 = 1_000_000_000;
/// A number whose text shows all digits of its type.
const EXAMPLE_NUMBER: i64 = 1;
