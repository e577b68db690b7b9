//! Formats and parses numbers, sizes, durations and times. Times are in the visitor's time zone.

use bytesize::ByteSize;
use jiff::Timestamp;
use klamm_record_text::units::parse_time_ms;

use crate::time_zone;

/// Formats a number as `1,234,567`.
pub(crate) fn count(number: impl ToString) -> String {
    let digits = number.to_string();
    let mut shown = String::new();
    for (at, digit) in digits.chars().enumerate() {
        if (digits.len() - at).is_multiple_of(3) && shown.ends_with(|before: char| before.is_ascii_digit()) {
            shown.push(',');
        }
        shown.push(digit);
    }
    shown
}

/// Formats a count with its noun: `1 record`, `2 records`.
pub(crate) fn plural(number: impl ToString, noun: &str) -> String {
    let number = count(number);
    format!("{number} {noun}{}", if number == "1" { "" } else { "s" })
}

/// Formats a size as `1.5 MiB` or `2 MiB`. A rate can be a fraction of a byte.
pub(crate) fn bytes(amount: f64) -> String {
    if amount < 100.0 {
        format!("{} B", rate(amount))
    } else {
        ByteSize(amount.round() as u64).to_string().replace(".0 ", " ")
    }
}

/// Formats a rate, with one decimal if it is below 100 and not whole.
pub(crate) fn rate(amount: f64) -> String {
    if amount.abs() < 100.0 {
        format!("{amount:.1}").trim_end_matches(".0").to_owned()
    } else {
        count(amount.round() as i64)
    }
}

/// Formats a duration in its two largest units: `3 min 20 s`.
pub(crate) fn duration(seconds: f64) -> String {
    let whole = seconds as i64;
    let steps = [(86_400, "d", 3_600, "h"), (3_600, "h", 60, "min"), (60, "min", 1, "s")];
    match steps.into_iter().find(|(size, ..)| whole >= *size) {
        Some((size, unit, part, _)) if whole % size < part => format!("{} {unit}", count(whole / size)),
        Some((size, unit, part, part_unit)) => {
            format!("{} {unit} {} {part_unit}", count(whole / size), whole % size / part)
        }
        None => format!("{} s", rate(seconds)),
    }
}

/// Formats milliseconds since the Unix epoch. An invalid timestamp is shown as the raw number.
pub(crate) fn time(ms: i64) -> String {
    match Timestamp::from_millisecond(ms) {
        Ok(time) if ms >= 0 => time
            .to_zoned_datetime(time_zone::current())
            .strftime("%Y-%m-%d %H:%M:%S%.3f")
            .to_string(),
        _ => ms.to_string(),
    }
}

/// Calls [`parse_time_ms`] with the visitor's time zone.
pub(crate) fn parse_time(text: &str, now: i64) -> Result<i64, String> {
    parse_time_ms(text, now, &time_zone::current())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn amounts_are_formatted_with_readable_units() {
        assert_eq!([0, 999, 1000, -123_456].map(count), ["0", "999", "1,000", "-123,456"]);
        assert_eq!(
            [0.0, 999.0, 1536.0, 5e12].map(bytes),
            ["0 B", "999 B", "1.5 KiB", "4.5 TiB"]
        );
        let durations = [0.0, 1.26, 60.5, 200.0, 7_260.0, 604_800.0].map(duration);
        assert_eq!(durations, ["0 s", "1.3 s", "1 min", "3 min 20 s", "2 h 1 min", "7 d"]);
        assert_eq!(
            [1_500, -1, i64::MAX].map(time),
            ["1970-01-01 00:00:01.500", "-1", "9223372036854775807"]
        );
    }
}
