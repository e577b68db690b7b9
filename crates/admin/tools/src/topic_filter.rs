//! Selects topics by the regular expression that is passed to `--topic` or `--include`.

use klamm_pattern::{Pattern, PatternError};

use crate::failure::{Failure, failure};

/// A Java regular expression that must match a whole topic name.
#[derive(Clone, Debug)]
pub(crate) struct TopicFilter(Pattern);

impl TopicFilter {
    /// Compiles a pattern as Kafka's `TopicFilter` does: commas separate alternatives, and spaces and outer quotes are
    /// ignored.
    pub(crate) fn new(pattern: &str) -> Result<Self, Failure> {
        let text = pattern.trim().replace(',', "|").replace(' ', "");
        compile(text.trim_matches(['"', '\'']), pattern).map(Self)
    }

    /// Compiles a pattern unchanged, as the console consumer's `--include` does.
    pub(crate) fn verbatim(pattern: &str) -> Result<Self, Failure> {
        compile(pattern, pattern).map(Self)
    }

    pub(crate) fn matches(&self, topic: &str) -> Result<bool, Failure> {
        let matches = self.0.matches(topic);
        matches.map_err(|error| failure!("Cannot match the topic {topic}: {error}."))
    }

    /// Returns the names that match.
    pub(crate) fn select(&self, names: impl Iterator<Item = String>) -> Result<Vec<String>, Failure> {
        let selected = names.map(|name| Ok(self.matches(&name)?.then_some(name)));
        selected.filter_map(Result::transpose).collect()
    }
}

/// Compiles `pattern`. An error quotes `argument`, the text that the user wrote.
pub(crate) fn compile(pattern: &str, argument: &str) -> Result<Pattern, Failure> {
    Pattern::new(pattern).map_err(|error| match error {
        PatternError::Invalid(_) => failure!("{argument} is an invalid regex."),
        PatternError::Unsupported(_) => failure!("Cannot use the regex {argument}: {error}."),
    })
}

/// Returns whether a topic is one of Kafka's internal topics.
pub(crate) fn is_internal(topic: &str) -> bool {
    matches!(
        topic,
        "__consumer_offsets" | "__transaction_state" | "__share_group_state"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_whole_names() {
        let check = |pattern: &str, topic: &str, expected: bool| {
            assert_eq!(
                TopicFilter::new(pattern).unwrap().matches(topic).unwrap(),
                expected,
                "{pattern} {topic}"
            );
        };
        check("a", "a", true);
        check("a", "ab", false);
        check("a.*", "ab", true);
        check("a, b", "b", true);
        check("'a'", "a", true);
        check("(?i)orders.*", "ORDERS-eu", true);
        check("(?!__).*", "__consumer_offsets", false);
        check("\\Qa.b\\E", "a-b", false);
        assert!(TopicFilter::new("a)|(.*").is_err());
        assert!(TopicFilter::new("(").is_err());
    }
}
