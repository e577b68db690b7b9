//! Formats durations for operators.

use std::fmt;
use std::time::Duration;

/// A duration that is displayed in its two largest units, as `3 min 20 s`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimeSpan(pub Duration);

impl fmt::Display for TimeSpan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.as_secs() {
            seconds @ ..60 => write!(f, "{seconds} s"),
            seconds @ ..3600 => write!(f, "{} min {} s", seconds / 60, seconds % 60),
            seconds => write!(f, "{} h {} min", seconds / 3600, seconds % 3600 / 60),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_use_readable_units() {
        let spans = [59, 200, 180_060].map(|seconds| TimeSpan(Duration::from_secs(seconds)).to_string());
        assert_eq!(spans, ["59 s", "3 min 20 s", "50 h 1 min"]);
    }
}
