//! Maps a client certificate's subject to a principal with `ssl.principal.mapping.rules` (Kafka's SslPrincipalMapper).

use klamm_pattern::{MatchError, Pattern, PatternError, Replacement};

use crate::error::TlsError;

/// The mapping rules. The first matching rule applies.
#[derive(Clone, Debug)]
pub struct PrincipalMapping(Vec<Rule>);

#[derive(Clone, Debug)]
enum Rule {
    Default,
    Replace {
        pattern: Box<Pattern>,
        replacement: Replacement,
        case: Option<Case>,
    },
}

#[derive(Clone, Copy, Debug)]
enum Case {
    Lower,
    Upper,
}

impl PrincipalMapping {
    /// Parses rules of the form `RULE:pattern/replacement/[LU],DEFAULT`.
    pub fn parse(text: &str) -> Result<Self, TlsError> {
        let invalid = |rest: &str| TlsError::new(format!("ssl.principal.mapping.rules: Invalid rule: {rest}"));
        let mut rules = Vec::new();
        let mut rest = text.trim();
        while !rest.is_empty() {
            let after = if let Some(after) = rest.strip_prefix("DEFAULT") {
                rules.push(Rule::Default);
                after
            } else if let Some(body) = rest.strip_prefix("RULE:") {
                let (pattern, body) = split_at_slash(body).ok_or_else(|| invalid(rest))?;
                let (replacement, after) = split_at_slash(body).ok_or_else(|| invalid(rest))?;
                let (case, after) = match after.chars().next() {
                    Some('L') => (Some(Case::Lower), &after[1..]),
                    Some('U') => (Some(Case::Upper), &after[1..]),
                    _ => (None, after),
                };
                rules.push(
                    Rule::new(pattern, replacement, case)
                        .map_err(|error| invalid(&format!("RULE:{pattern}/{replacement}/ ({error})")))?,
                );
                after
            } else {
                rest
            };
            let after = after.trim_start();
            rest = match after.strip_prefix(',') {
                Some(next) => next.trim_start(),
                None if after.is_empty() => after,
                None => return Err(invalid(rest)),
            };
        }
        Ok(Self(rules))
    }

    /// Returns the principal name, or `None` if no rule matches, in which case the client is rejected.
    pub fn apply(&self, distinguished_name: &str) -> Option<String> {
        // Stop at the first rule that matches or returns an error. After an error the client is rejected, because a later
        // rule must not map it instead.
        let result = self
            .0
            .iter()
            .find_map(|rule| rule.apply(distinguished_name).transpose())?;
        result
            .inspect_err(|error| tracing::warn!(subject = distinguished_name, %error, "cannot apply ssl.principal.mapping.rules"))
            .ok()
    }
}

impl Rule {
    fn new(pattern: &str, replacement: &str, case: Option<Case>) -> Result<Self, PatternError> {
        let pattern = Box::new(Pattern::new(pattern)?);
        Ok(Self::Replace {
            replacement: pattern.replacement(&quote_missing_groups(replacement, pattern.group_count()))?,
            pattern,
            case,
        })
    }

    fn apply(&self, name: &str) -> Result<Option<String>, MatchError> {
        let Self::Replace {
            pattern,
            replacement,
            case,
        } = self
        else {
            return Ok(Some(name.to_owned()));
        };
        if !pattern.matches(name)? {
            return Ok(None);
        }
        let mapped = pattern.replace_all(name, replacement)?;
        Ok(Some(match case {
            Some(Case::Lower) => mapped.to_lowercase(),
            Some(Case::Upper) => mapped.to_uppercase(),
            None => mapped,
        }))
    }
}

/// Splits `text` at the next unescaped slash.
fn split_at_slash(text: &str) -> Option<(&str, &str)> {
    let mut is_escaped = false;
    for (position, c) in text.char_indices() {
        match c {
            _ if is_escaped => is_escaped = false,
            '\\' => is_escaped = true,
            '/' => return Some((&text[..position], &text[position + 1..])),
            _ => {}
        }
    }
    None
}

/// Inserts a backslash for each numbered reference to a regex group that does not exist, which makes the reference literal.
///
/// Kafka inserts backslashes only if the pattern has groups, and does not adjust the position for earlier insertions. This
/// function reproduces both quirks, so that a rule never maps clients that it would not map in Kafka.
fn quote_missing_groups(replacement: &str, group_count: usize) -> String {
    let original: Vec<char> = replacement.chars().collect();
    let mut quoted = original.clone();
    for (position, pair) in original.windows(2).enumerate() {
        let first_digit = pair[1].to_digit(10).filter(|_| pair[0] == '$');
        if group_count > 0 && first_digit.is_some_and(|digit| digit as usize > group_count) {
            quoted.insert(position, '\\');
        }
    }
    quoted.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_mapped_as_kafkas_mapper_does() {
        let rules = "RULE:^CN=(.*?),OU=ServiceUsers.*$/$1/, RULE:^CN=(.*?),OU=(.*?),O=(.*?),L=(.*?),ST=(.*?),C=(.*?)$/$1@$2/L,\
                     RULE:^.*[Cc][Nn]=([a-zA-Z0-9.]*).*$/$1/U,DEFAULT";
        let check = |rules: &str, name: &str, expected: Option<&str>| {
            let mapped = PrincipalMapping::parse(rules).unwrap().apply(name);
            assert_eq!(mapped.as_deref(), expected, "{rules} {name}");
        };
        check(rules, "CN=Duke,OU=ServiceUsers,O=Org,C=US", Some("Duke"));
        check(rules, "CN=Duke,OU=SME,O=mycp,L=Fulton,ST=MD,C=US", Some("duke@sme"));
        check(rules, "cn=duke,OU=JavaSoft,O=Sun Microsystems", Some("DUKE"));
        check(
            rules,
            "OU=JavaSoft,O=Sun Microsystems,C=US",
            Some("OU=JavaSoft,O=Sun Microsystems,C=US"),
        );
        check("DEFAULT", "CN=a", Some("CN=a"));
        check("RULE:^CN=(a)$/$1/", "CN=b", None);
        check("RULE:^CN=(.*?),O=(.*)$/$1@$4/", "CN=a,O=b", Some("a@$4"));
        check("RULE:^CN=(.*?),O=(.*)$/$12/", "CN=a,O=b", Some("a2"));
        check("RULE:^CN=(.*)\\/x$/$1/", "CN=a/x", Some("a"));
        check("RULE:.*/svc/", "CN=a", Some("svcsvc"));
        check("RULE:(.*)/u-$1/", "CN=alice", Some("u-CN=aliceu-"));
        check("RULE:[a-z]*/x/", "ab", Some("xx"));
    }

    #[test]
    fn invalid_rules_are_rejected() {
        for rules in [
            "RULE:",
            "RULE:^CN=(.*?)",
            "RULE:a/b",
            "x",
            "DEFAULT/L",
            "RULE:(a)/${name}/",
            "RULE:a/$1/",
            "RULE:(a)/$4$5/",
            "RULE:(a)/$/",
            "RULE:(?U)\\w/b/",
        ] {
            assert!(PrincipalMapping::parse(rules).is_err(), "{rules}");
        }
    }

    #[test]
    fn rules_are_java_regular_expressions() {
        let check = |rule: &str, name: &str, expected: Option<&str>| {
            let mapped = PrincipalMapping::parse(rule).unwrap().apply(name);
            assert_eq!(mapped.as_deref(), expected, "{rule} {name}");
        };
        check("RULE:^CN=(?<name>[^,]+).*$/${name}/", "CN=alice,O=a", Some("alice"));
        check(
            "RULE:(?i)^cn=(\\p{Alnum}+),O=\\Qa+b\\E$/$1/",
            "CN=bob,O=a+b",
            Some("bob"),
        );
        check("RULE:^CN=(?!admin)(.*)$/$1/", "CN=admin", None);
        check("RULE:^CN=(\\w+)$/$1/", "CN=\u{430}dmin", None);
        let exponential = "RULE:(a|aa|a(?=a))+\\1b/x/,DEFAULT";
        check(exponential, &"a".repeat(100), None);
    }
}
