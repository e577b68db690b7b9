//! The clap value parsers that several commands share.

use std::fmt::Display;
use std::ops::RangeInclusive;
use std::time::Duration;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use klamm_record_text::units::{parse_bytes, parse_duration_ms};

/// Parses the name of one of `choices`. The help and the shell completion list the names.
pub(crate) fn one_of<T: Copy + Send + Sync + 'static, const N: usize>(
    choices: [(&'static str, T); N],
) -> impl TypedValueParser<Value = T> {
    PossibleValuesParser::new(choices.map(|(name, _)| name)).try_map(move |given| {
        let found = choices.into_iter().find(|(name, _)| *name == given);
        found.map(|(_, value)| value).ok_or("unknown name")
    })
}

/// Parses a number of seconds, or a duration with a unit.
pub(crate) fn seconds(text: &str) -> Result<Duration, &'static str> {
    let ms = match text.parse::<u32>() {
        Ok(seconds) => Some(i64::from(seconds) * 1000),
        Err(_) => parse_duration_ms(text).ok().filter(|_| !text.starts_with('-')),
    };
    ms.map(|ms| Duration::from_millis(ms.unsigned_abs()))
        .ok_or("expected seconds or a duration, such as 90 or 15m")
}

/// Parses a rate per second as a number of bytes, or as a size with a unit.
pub(crate) fn byte_rate(range: RangeInclusive<u64>) -> impl TypedValueParser<Value = u64> {
    move |text: &str| {
        let size = text.strip_suffix("/s").unwrap_or(text);
        let rate = size.parse().ok().or_else(|| parse_bytes(size)?.try_into().ok());
        check_range(rate.ok_or("expected bytes per second or a size, such as 50MB")?, &range)
    }
}

pub(crate) fn percent(range: RangeInclusive<u8>) -> impl TypedValueParser<Value = u8> {
    move |text: &str| {
        let number = text.strip_suffix('%').unwrap_or(text).parse();
        let expected = |_| format!("expected a whole percentage from {} to {}", range.start(), range.end());
        check_range(number.map_err(expected)?, &range)
    }
}

fn check_range<T: PartialOrd + Display>(number: T, range: &RangeInclusive<T>) -> Result<T, String> {
    if number < *range.start() {
        Err(format!("the minimum is {}", range.start()))
    } else if number > *range.end() {
        Err(format!("the maximum is {}", range.end()))
    } else {
        Ok(number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse<P: TypedValueParser>(parser: P, text: &str) -> Option<P::Value> {
        parser.parse_ref(&clap::Command::new("test"), None, text.as_ref()).ok()
    }

    #[test]
    fn numbers_can_have_units() {
        let durations = ["90", "1m30s", "1.5", "-5", "-5s"].map(|text| seconds(text).ok());
        let ninety = Some(Duration::from_secs(90));
        assert_eq!(durations, [ninety, ninety, None, None, None]);
        let rates = ["2000", "2kB", "2kB/s", "2k", "1B"].map(|text| parse(byte_rate(1000..=9000), text));
        assert_eq!(rates, [Some(2000), Some(2000), Some(2000), None, None]);
        let percentages = ["5", "5%", "0.05", "0%"].map(|text| parse(percent(1..=100), text));
        assert_eq!(percentages, [Some(5), Some(5), None, None]);
    }
}
