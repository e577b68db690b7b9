//! Builds a mirror's definition from the options of `create` and `update`.

use klamm_mirror::status::{Finding, FindingKind};
use klamm_mirror::{Definition, SourceLocation};

use super::args::{CreateArgs, SettingArgs, UpdateArgs};
use crate::failure::{Failure, failure};

/// Returns a definition without the source's cluster ID, and one problem for each option whose value it omits.
pub(super) fn parse(args: &CreateArgs, now_ms: i64) -> (Definition, Vec<Finding>) {
    // Clap requires `--source` or `--source-config`.
    let file = SourceLocation::File(args.settings.name.clone());
    let source = args.settings.source.clone().map_or(file, SourceLocation::Address);
    let start_time = args.from.as_deref().map(|text| {
        parse_time(text, now_ms).ok_or_else(|| {
            failure!("--from must be a past time such as 2026-01-31T12:00:00Z, an age such as 2h, or epoch milliseconds with 13 digits, not '{text}'.")
        })
    });
    let mut problems = Vec::new();
    let definition = Definition {
        start_time_ms: keep_valid(start_time.transpose(), &mut problems),
        bytes_per_second_max: args.throttle,
        ..apply(Definition::new(source, ""), &args.settings)
    };
    (definition, problems)
}

/// Returns the `stored` definition, in which each given option has replaced its setting.
pub(super) fn parse_update(stored: &Definition, args: &UpdateArgs) -> Definition {
    let mut definition = apply(stored.clone(), &args.settings);
    if let Some(servers) = &args.settings.source {
        definition.source = SourceLocation::Address(servers.clone());
    } else if args.settings.file.source_config.is_some() {
        definition.source = SourceLocation::File(args.settings.name.clone());
    }
    if let Some(rate) = args.throttle {
        definition.bytes_per_second_max = (rate > 0).then_some(rate);
    }
    definition.syncs_acls &= !args.no_acls;
    definition.follows_log_start &= !args.no_follow_log_start;
    definition
}

fn keep_valid<T>(value: Result<Option<T>, Failure>, problems: &mut Vec<Finding>) -> Option<T> {
    value.unwrap_or_else(|failure| {
        problems.push(Finding::new(FindingKind::Setting, failure.to_string()));
        None
    })
}

/// Applies the given patterns, switches and replication factor.
fn apply(mut definition: Definition, args: &SettingArgs) -> Definition {
    for (lists, patterns) in [
        (&args.topics, &mut definition.topics.include),
        (&args.exclude_topics, &mut definition.topics.exclude),
        (&args.groups, &mut definition.groups.include),
        (&args.exclude_groups, &mut definition.groups.exclude),
        (&args.follow_log_start_topics, &mut definition.log_start_topics.include),
        (&args.ignore_log_start_topics, &mut definition.log_start_topics.exclude),
    ] {
        if !lists.is_empty() {
            *patterns = lists
                .iter()
                .flat_map(|list| split_patterns(list))
                .map(str::to_owned)
                .collect();
        }
    }
    definition.syncs_acls |= args.acls;
    definition.follows_log_start |= args.follow_log_start;
    definition.replication_factor = args.replication_factor.or(definition.replication_factor);
    definition
}

/// Converts a comma-separated list of patterns to one pattern.
pub(super) fn join_patterns(list: &str) -> String {
    split_patterns(list).join("|")
}

/// Splits a list of patterns, as in MirrorMaker 2. A comma is no separator if it is escaped, quoted, or part of a quantifier
/// or character class.
fn split_patterns(list: &str) -> Vec<&str> {
    let mut patterns = Vec::new();
    let mut start = 0;
    let mut class_depth = 0_usize;
    let mut is_quantifier = false;
    let mut is_quoted = false;
    let mut characters = list.char_indices();
    while let Some((index, character)) = characters.next() {
        match character {
            _ if is_quoted => is_quoted = !list[index..].starts_with(r"\E"),
            '\\' => is_quoted = matches!(characters.next(), Some((_, 'Q'))),
            '[' => class_depth += 1,
            ']' => class_depth = class_depth.saturating_sub(1),
            '{' | '}' if class_depth == 0 => is_quantifier = character == '{',
            ',' if class_depth == 0 && !is_quantifier => {
                patterns.push(list[start..index].trim());
                start = index + 1;
            }
            _ => {}
        }
    }
    patterns.push(list[start..].trim());
    patterns.retain(|pattern| !pattern.is_empty());
    patterns
}

/// Parses a time that is not in the future.
fn parse_time(text: &str, now_ms: i64) -> Option<i64> {
    let time_ms = crate::verbs::time::parse_instant(text, now_ms).ok()?;
    (time_ms <= now_ms).then_some(time_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commas_separate_patterns() {
        assert_eq!(join_patterns("a, b.* ,c,"), "a|b.*|c");
        for pattern in ["a|b", "a{1,2}", "[{,]", r"a\,b", r"\Qa,[\E", "größe"] {
            assert_eq!(join_patterns(pattern), pattern);
            assert_eq!(join_patterns(&format!("{pattern},z")), format!("{pattern}|z"));
        }
    }

    #[test]
    fn a_start_time_is_a_past_time_or_an_age() {
        let check = |text: &str, expected: Option<i64>| assert_eq!(parse_time(text, 100_000_000), expected, "{text}");
        check("2h", Some(92_800_000));
        check("1h30m", Some(94_600_000));
        check("1970-01-01T00:00:01.5Z", Some(1500));
        check("1970-01-01T01:00:01+01:00", Some(1000));
        check("1970-01-02", Some(86_400_000));
        for invalid in ["1970-01-03", "1234", "-1", "h", ""] {
            check(invalid, None);
        }
    }
}
