//! The texts that a condition compares as times instead of alphabetically.

use std::cmp::Ordering;

use jiff::SignedDuration;
use jiff::civil::Time;
use klamm_schema::parse_date_nanos;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TimeValue {
    /// Nanoseconds since 1970.
    Instant(i128),
    TimeOfDay(Time),
    Duration(SignedDuration),
}

impl TimeValue {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        if text.as_bytes().get(2) == Some(&b':') {
            // The library would ignore an offset.
            text.parse()
                .ok()
                .filter(|_| !text.contains(['-', '+', '[']))
                .map(Self::TimeOfDay)
        } else if text
            .strip_suffix('s')
            .is_some_and(|seconds| seconds.parse::<f64>().is_ok())
        {
            text.parse().ok().map(Self::Duration)
        } else {
            parse_date_nanos(text).map(Self::Instant)
        }
    }

    /// Returns `None` for values of different kinds.
    pub(crate) fn compare(self, other: Self) -> Option<Ordering> {
        match (self, other) {
            (Self::Instant(first), Self::Instant(second)) => Some(first.cmp(&second)),
            (Self::TimeOfDay(first), Self::TimeOfDay(second)) => Some(first.cmp(&second)),
            (Self::Duration(first), Self::Duration(second)) => Some(first.cmp(&second)),
            _ => None,
        }
    }

    pub(crate) fn describe_kind(self) -> &'static str {
        match self {
            Self::Instant(_) => DATE,
            Self::TimeOfDay(_) => "a time of day, such as 08:00",
            Self::Duration(_) => DURATION,
        }
    }
}

pub(crate) const DATE: &str = "a date, such as 2027-01-03 or 2027-01-03T08:00+01:00";
pub(crate) const DURATION: &str = "a duration in seconds, such as 1.5s";
