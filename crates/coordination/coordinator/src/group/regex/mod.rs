//! Regular expressions in the RE2/J dialect, which KIP-848 prescribes for topic subscriptions. Admin clients use the
//! same dialect to filter transactional IDs.
//!
//! An expression is translated to the syntax of the `regex` crate. Topic names are ASCII, so every character class,
//! including Unicode classes, reduces to a set of ASCII characters, and case-insensitive parts are expanded to both
//! cases. Matching takes linear time in both dialects.

mod ascii_set;
mod translate;

/// A compiled regular expression that matches entire names.
#[derive(Debug)]
pub struct NameRegex {
    regex: ::regex::bytes::Regex,
}

/// An error in a regular expression, displayed with RE2/J's message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RegexError {
    #[error("invalid character class range")]
    CharRange,
    #[error("invalid escape sequence")]
    Escape,
    #[error("invalid named capture")]
    NamedCapture,
    #[error("invalid or unsupported Perl syntax")]
    PerlOp,
    #[error("invalid nested repetition operator")]
    RepeatOp,
    #[error("invalid repeat count")]
    RepeatSize,
    #[error("missing closing ]")]
    MissingBracket,
    #[error("missing closing )")]
    MissingParen,
    /// An unmatched `)`, which RE2/J reports as an internal error.
    #[error("regexp/syntax: internal error")]
    UnopenedParen,
    #[error("missing argument to repetition operator")]
    MissingRepeatArgument,
    #[error("trailing backslash at end of expression")]
    TrailingBackslash,
    #[error("duplicate capture group name")]
    DuplicateNamedCapture,
    /// The expression exceeds Klamm's size limits. Kafka would accept it, whatever the memory cost.
    #[error("expression too large")]
    TooLarge,
}

impl NameRegex {
    pub fn new(expression: &str) -> Result<Self, RegexError> {
        if expression.len() > EXPRESSION_BYTES_MAX {
            return Err(RegexError::TooLarge);
        }
        let translated = translate::translate(expression)?;
        let compiled = ::regex::bytes::RegexBuilder::new(&translated)
            .unicode(false)
            .size_limit(COMPILED_BYTES_MAX)
            .dfa_size_limit(COMPILED_BYTES_MAX)
            .build();
        // The translated pattern is always well-formed, so the `regex` crate can reject it only for its nesting depth or
        // size.
        let regex = compiled.map_err(|_| RegexError::TooLarge)?;
        Ok(Self { regex })
    }

    /// Returns whether the entire name matches.
    pub fn is_match(&self, name: &str) -> bool {
        self.regex.is_match(name.as_bytes())
    }
}

const EXPRESSION_BYTES_MAX: usize = 32 * 1024;
const COMPILED_BYTES_MAX: usize = 4 << 20;

#[cfg(test)]
mod tests {
    use super::NameRegex;

    /// Results from RE2/J 1.8, the version in Kafka 4.3.1. The first line lists topics. Each other line has an
    /// expression and either its error or whether each topic matches (`1` or `0`). Most expressions are randomly
    /// generated. Sequences such as `\n` are regex escapes, not escapes of the file format.
    const RESULTS: &str = include_str!("re2j_results.txt");

    #[test]
    fn results_match_re2j() {
        let mut lines = RESULTS.lines();
        let topics: Vec<&str> = lines.next().unwrap_or_default().split(' ').collect();
        assert!(topics.len() > 10);
        let mut count = 0;
        for line in lines {
            let (expression, expected) = line.split_once('\t').unwrap_or_default();
            let result = match NameRegex::new(expression) {
                Ok(regex) => topics
                    .iter()
                    .map(|topic| if regex.is_match(topic) { '1' } else { '0' })
                    .collect(),
                Err(error) => error.to_string(),
            };
            assert_eq!(result, expected, "{expression}");
            count += 1;
        }
        assert!(count > 500);
    }

    #[test]
    fn oversized_expressions_are_rejected() {
        for expression in ["((a{1000}){1000}){1000}", &"(".repeat(40_000), &"(a".repeat(5_000)] {
            assert!(NameRegex::new(expression).is_err());
        }
        let nested = format!("{}a{}", "(".repeat(10_000), ")".repeat(10_000));
        assert!(NameRegex::new(&nested).is_err());
    }
}
