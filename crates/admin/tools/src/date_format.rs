//! Formats times with the subset of Java's `SimpleDateFormat` patterns that the tools need: numeric fields and literal
//! text.

use std::fmt::Write as _;

use jiff::ZonedDateTime;
use jiff::tz::TimeZone;

use crate::failure::{Failure, bail};

#[derive(Clone, Debug)]
pub(crate) struct DateFormat {
    parts: Vec<Part>,
    zone: TimeZone,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Part {
    Text(String),
    /// A pattern letter and its repeat count.
    Field(char, usize),
}

impl DateFormat {
    pub(crate) fn new(pattern: &str, zone: TimeZone) -> Result<Self, Failure> {
        let mut parts: Vec<Part> = Vec::new();
        let mut is_quoted = false;
        for c in pattern.chars() {
            match c {
                '\'' => is_quoted = !is_quoted,
                _ if is_quoted || !c.is_ascii_alphabetic() => push_text(&mut parts, c),
                'y' | 'M' | 'd' | 'H' | 'h' | 'm' | 's' | 'S' | 'a' => match parts.last_mut() {
                    Some(Part::Field(letter, count)) if *letter == c => *count += 1,
                    _ => parts.push(Part::Field(c, 1)),
                },
                _ => bail!("Illegal pattern character '{c}'"),
            }
        }
        Ok(Self { parts, zone })
    }

    /// Formats a time given in milliseconds since the epoch.
    pub(crate) fn format(&self, ms: i64) -> String {
        let time = jiff::Timestamp::from_millisecond(ms).unwrap_or_default();
        let time = time.to_zoned_datetime(self.zone.clone());
        let mut formatted = String::new();
        for part in &self.parts {
            match part {
                Part::Text(text) => formatted.push_str(text),
                Part::Field('a', _) => formatted.push_str(if time.hour() < 12 { "AM" } else { "PM" }),
                Part::Field(letter, count) => {
                    let _ = write!(formatted, "{:0count$}", field_value(&time, *letter, *count));
                }
            }
        }
        formatted
    }
}

fn push_text(parts: &mut Vec<Part>, c: char) {
    match parts.last_mut() {
        Some(Part::Text(text)) => text.push(c),
        _ => parts.push(Part::Text(c.to_string())),
    }
}

fn field_value(time: &ZonedDateTime, letter: char, count: usize) -> i64 {
    match letter {
        'y' if count == 2 => i64::from(time.year() % 100),
        'y' => i64::from(time.year()),
        'M' => i64::from(time.month()),
        'd' => i64::from(time.day()),
        'H' => i64::from(time.hour()),
        'h' => i64::from((time.hour() + 11) % 12 + 1),
        'm' => i64::from(time.minute()),
        's' => i64::from(time.second()),
        _ => i64::from(time.millisecond()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_formatted_as_in_java() {
        let check = |pattern: &str, expected: &str| {
            let format = DateFormat::new(pattern, TimeZone::UTC).unwrap();
            assert_eq!(format.format(1_709_251_199_007), expected, "{pattern}");
        };
        check("yyyy-MM-dd HH:mm:ss:SSS", "2024-02-29 23:59:59:007");
        check("d/M/yy h:mm a", "29/2/24 11:59 PM");
        check("yyyy-MM-dd'T'HH:mm", "2024-02-29T23:59");
        assert!(DateFormat::new("yyyy b", TimeZone::UTC).is_err());
    }
}
