//! Rejects words for which technical English has a standard term, in identifiers, comments, strings and documents.
//!
//! The list holds only words that are wrong in every context. Recorded output and fixtures are not checked, nor are the
//! source files that the linters skip.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::Result;

use crate::{command, lint, root};

/// The banned words and phrases in lowercase, each with the suggested replacement.
const BANNED: &[(&[&str], &str)] = &[
    (&["anew"], "again, reload, rebuild or restart"),
    (&["whoever", "somebody", "anybody", "everybody"], NAME_THE_SUBJECT),
    (&["mend", "mends", "mended", "mending"], "repair or fix"),
    (&["vouch", "vouches", "vouched", "vouching"], "verify"),
    (&["seldom"], "rarely"),
    (&["under way"], "in flight or in progress"),
];
/// A word that is banned only in prose outside backticks, because tests use it as a user name.
const BANNED_IN_PROSE: &str = "nobody";
const NAME_THE_SUBJECT: &str = "the name of the client, task or component";

const CHECKED_EXTENSIONS: &[&str] = &["rs", "md", "toml", "sh", "go", "py", "js", "mjs", "cjs", "java", "c"];
/// Directories whose files, except for Rust and Markdown, are test data.
const FIXTURE_DIRECTORIES: &[&str] = &["fixtures", "golden"];
/// This file is exempt, because it has to list the banned words.
const THIS_FILE: &str = "xtask/src/tidy/vocabulary.rs";

pub(crate) fn check() -> Result<Vec<String>> {
    let exempt = lint::exempt_files()?;
    let mut findings = Vec::new();
    let candidates = find_candidates()?;
    for path in candidates
        .split_terminator('\0')
        .filter(|path| is_checked(path, &exempt))
    {
        let bytes = fs::read(root().join(path))?;
        findings.extend(check_file(path, &String::from_utf8_lossy(&bytes)));
    }
    Ok(findings)
}

/// Returns the NUL-terminated paths of the files that may contain a banned word. Git searches much faster than this unoptimized
/// program. It never fails for lack of a match, because this file has one.
fn find_candidates() -> Result<String> {
    let mut git = command::new("git");
    git.args(["grep", "-zlE", "--ignore-case", "--untracked", "-e", BANNED_IN_PROSE]);
    git.env("LC_ALL", "C");
    for phrase in BANNED.iter().flat_map(|(phrases, _)| *phrases) {
        git.arg("-e").arg(phrase.replace(' ', "[^a-z]*"));
    }
    command::capture(&mut git)
}

fn is_checked(path: &str, exempt: &BTreeSet<String>) -> bool {
    let extension = Path::new(path).extension().and_then(|extension| extension.to_str());
    let extension = extension.unwrap_or_default();
    let is_fixture =
        !["rs", "md"].contains(&extension) && path.split('/').any(|part| FIXTURE_DIRECTORIES.contains(&part));
    CHECKED_EXTENSIONS.contains(&extension) && !is_fixture && !exempt.contains(path) && path != THIS_FILE
}

fn check_file(path: &str, text: &str) -> Vec<String> {
    let mut findings = Vec::new();
    for (line, number) in text.lines().zip(1_usize..) {
        let mut report = |word: &str, replacement: &str| {
            findings.push(format!("{path}:{number}: replace `{word}` with {replacement}"));
        };
        let words = split_words(line);
        for (phrases, replacement) in BANNED {
            for phrase in phrases.iter().filter(|phrase| contains_phrase(&words, phrase)) {
                report(phrase, replacement);
            }
        }
        let mut outside_backticks = prose(path, line).split('`').step_by(2);
        if outside_backticks.any(|part| contains_phrase(&split_words(part), BANNED_IN_PROSE)) {
            report(BANNED_IN_PROSE, NAME_THE_SUBJECT);
        }
    }
    findings
}

/// Returns the prose in a line: the whole line in a Markdown file, and only the `//` comment in any other file.
fn prose<'a>(path: &str, line: &'a str) -> &'a str {
    if path.ends_with(".md") {
        return line;
    }
    let comment = line.split_once("// ").or_else(|| line.split_once("//! "));
    comment.map_or("", |(_, comment)| comment)
}

/// Splits text into words at every character that is not a letter or digit, and at the word boundaries of `CamelCase`.
/// Returns the words in lowercase, separated by single spaces.
fn split_words(text: &str) -> String {
    let mut words = String::with_capacity(text.len());
    let mut previous = ' ';
    for character in text.chars() {
        if character.is_alphanumeric() {
            if !previous.is_alphanumeric() || previous.is_lowercase() && character.is_uppercase() {
                words.push(' ');
            }
            words.push(character.to_ascii_lowercase());
        }
        previous = character;
    }
    words
}

/// Returns whether the result of [`split_words`] contains `phrase` as whole words.
fn contains_phrase(words: &str, phrase: &str) -> bool {
    // Run a plain substring search first, because it is much faster than the whole-word check and rules out almost every
    // line.
    words.contains(phrase) && format!("{words} ").contains(&format!(" {phrase} "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn banned_words_are_found_in_identifiers_comments_strings_and_documents() {
        let check = |path: &str, line: &str, expected: &[&str]| {
            let findings = check_file(path, line);
            let words = findings.iter().filter_map(|finding| finding.split('`').nth(1));
            assert_eq!(words.collect::<Vec<_>>(), expected, "{line}");
        };
        check("a.rs", "fn load_anew() {} // Whoever calls this.", &["anew", "whoever"]);
        check(
            "a.rs",
            "struct MendedSegment(ChangeUnderWay);",
            &["mended", "under way"],
        );
        check("a.rs", "const SELDOM_USED: &str = \"vouch\";", &["vouch", "seldom"]);
        check("a.md", "Nobody reads while it is under way.", &["under way", "nobody"]);
        check("a.rs", "//! Taken by nobody's thread.", &["nobody"]);
        check("a.rs", "let user = \"nobody\"; // The user `nobody`.", &[]);
        check("a.md", "We recommend a new amendment under wayward rules.", &[]);
    }

    #[test]
    fn recorded_output_fixtures_and_exempt_sources_are_skipped() {
        let exempt = BTreeSet::from(["bench/kload/main.go".to_owned()]);
        for (path, expected) in [
            ("docs/glossary.md", true),
            ("log/tests/fixtures/mod.rs", true),
            ("bench/kload/new.go", true),
            ("bench/kload/main.go", false),
            ("log/tests/fixtures/Writer.java", false),
            ("compat/scenarios/groups.txt", false),
        ] {
            assert_eq!(is_checked(path, &exempt), expected, "{path}");
        }
    }
}
