//! An error in an Avro value, with the path to that value. The path is built while the error propagates, so valid data does
//! not pay for it.

use std::fmt;

pub(super) struct ValueError {
    reason: String,
    /// Field names, map keys and array indexes, innermost first.
    path: Vec<String>,
}

pub(super) type ValueResult<T = ()> = Result<T, ValueError>;

impl ValueError {
    /// Adds the enclosing field, key or index to the path.
    #[cold]
    pub(super) fn within(mut self, segment: impl fmt::Display) -> Self {
        self.path.push(format!("{segment:.SEGMENT_CHARACTERS_MAX$}"));
        self
    }
}

impl<T: Into<String>> From<T> for ValueError {
    #[cold]
    fn from(reason: T) -> Self {
        Self {
            reason: reason.into(),
            path: Vec::new(),
        }
    }
}

impl fmt::Display for ValueError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.reason)?;
        for (index, segment) in self.path.iter().rev().enumerate() {
            match index {
                0 => write!(f, " at {segment}")?,
                SEGMENTS_MAX => return f.write_str("…"),
                _ => write!(f, ".{segment}")?,
            }
        }
        Ok(())
    }
}

const SEGMENTS_MAX: usize = 12;
const SEGMENT_CHARACTERS_MAX: usize = 64;
