//! Checks the sources for banned macros, APIs and module names, with exceptions per crate.

use super::sources::Source;

struct Ban {
    word: &'static str,
    replacement: &'static str,
    /// The crate folders in which the banned word is allowed.
    allowed_in: &'static [&'static str],
    /// Whether test code may use the banned word.
    allowed_in_tests: bool,
}

const MACHINE_ACCESS: &[&str] = &[
    "io", "xtask", "bench", "compat", "tools", "logging", "launcher", "check", "sim",
];

const BANS: &[Ban] = &[
    ban("todo!", "a real implementation, or remove the code", &[]),
    ban("unimplemented!", "a real implementation, or remove the code", &[]),
    ban("dbg!", "a test or a log line", &[]),
    ban("FIXME", "a fix, or open an issue", &[]),
    ban("XXX:", "a fix, or open an issue", &[]),
    ban("#[ignore", "a test that always runs", &[]),
    ban("#[should_panic", "an assertion on the returned error", &[]),
    ban("../shared", "a copy of the information inside the project", &[]),
    ban("/work/", "a path inside the project", &[]),
    ban_outside_tests("std::fs", "klamm_io::Disk", MACHINE_ACCESS),
    ban_outside_tests(
        "std::net",
        "klamm_io::Net",
        &[
            "io", "xtask", "bench", "compat", "server", "client", "config", "launcher", "sim",
        ],
    ),
    ban_outside_tests("Instant::now", "klamm_io::Clock::monotonic", MACHINE_ACCESS),
    ban_outside_tests("SystemTime::now", "klamm_io::Clock::wall", MACHINE_ACCESS),
    ban_outside_tests("tokio::spawn", "klamm_io::Tasks::spawn", &["io", "compat", "bench"]),
    ban(
        "sync::watch",
        "klamm_io::watch, whose wake-up order is deterministic in simulations",
        &["compat", "bench"],
    ),
    ban_outside_tests(
        "thread::spawn",
        "klamm_io::DiskThreads or NetworkThreads",
        &["io", "compat", "bench", "xtask"],
    ),
    ban(
        "thread::sleep",
        "klamm_io::time::sleep",
        &["io", "testkit", "kubernetes-check", "compat", "bench", "xtask"],
    ),
    ban("allow(unsafe_code)", "a safe interface in klamm-io", &["io"]),
];

/// This file is exempt, because it has to list the banned words.
const THIS_FILE: &str = "xtask/src/tidy/words.rs";

/// File and directory names that do not describe their content.
const VAGUE_NAMES: &[&str] = &[
    "common", "util", "utils", "helper", "helpers", "impls", "misc", "manager2",
];

const fn ban(word: &'static str, replacement: &'static str, allowed_in: &'static [&'static str]) -> Ban {
    Ban {
        word,
        replacement,
        allowed_in,
        allowed_in_tests: false,
    }
}

const fn ban_outside_tests(word: &'static str, replacement: &'static str, allowed_in: &'static [&'static str]) -> Ban {
    Ban {
        allowed_in_tests: true,
        ..ban(word, replacement, allowed_in)
    }
}

pub(crate) fn check(sources: &[Source]) -> Vec<String> {
    sources
        .iter()
        .flat_map(|source| check_name(source).into_iter().chain(check_words(source)))
        .collect()
}

fn check_name(source: &Source) -> Option<String> {
    let mut parts = source.path.trim_end_matches(".rs").split('/');
    let vague = parts.find(|part| VAGUE_NAMES.contains(part))?;
    Some(format!(
        "{}: the name `{vague}` does not describe the contents; use a specific Kafka term",
        source.path
    ))
}

fn check_words(source: &Source) -> Vec<String> {
    let mut findings = Vec::new();
    if source.path == THIS_FILE {
        return findings;
    }
    let production_end = source.production_lines().last().map_or(0, |(number, _)| number);
    for (index, line) in source.text.lines().enumerate() {
        let number = index + 1;
        let is_test = source.is_test() || number > production_end;
        let banned = BANS.iter().filter(|ban| line.contains(ban.word));
        let is_allowed =
            |ban: &&Ban| ban.allowed_in.contains(&source.crate_folder()) || is_test && ban.allowed_in_tests;
        for ban in banned.filter(|ban| !is_allowed(ban)) {
            findings.push(format!(
                "{}:{number}: `{}` is not allowed here; use {}",
                source.path, ban.word, ban.replacement
            ));
        }
        if !is_test && source.path.starts_with("crates/") && names_checkout_file(line) {
            findings.push(format!(
                "{}:{number}: an installed binary has no checkout; name the manual's page by its title",
                source.path
            ));
        }
        if line.contains("select! {") && !next_line(&source.text, index).trim_start().starts_with("biased;") {
            findings.push(format!(
                "{}:{number}: select! without `biased;` polls its branches in random order",
                source.path
            ));
        }
    }
    findings
}

/// Returns whether a line of code, as opposed to a comment, contains the path of a page or script in the repository.
fn names_checkout_file(line: &str) -> bool {
    let is_comment = line.trim_start().starts_with("//");
    !is_comment && ["docs/operating/", "bin/kafka-"].iter().any(|path| line.contains(path))
}

fn next_line(text: &str, index: usize) -> &str {
    text.lines().nth(index + 1).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_must_not_name_a_file_of_the_checkout() {
        assert!(names_checkout_file(r#"    "See docs/operating/security.md.""#));
        assert!(names_checkout_file(r#"    bail!("run bin/kafka-storage.sh");"#));
        assert!(!names_checkout_file("    /// See docs/operating/security.md."));
        assert!(!names_checkout_file(r#"    bail!("run kafka-storage.sh");"#));
    }
}
