//! Extracts every command that the documentation tells a user to type, and runs it as written.
//!
//! [`extraction`] finds the commands, [`shell`] runs them, and [`recipe`] handles the document whose blocks build on
//! each other. Only [`shell::Sandbox`] alters a command, replacing ports that may be in use and directories outside the
//! test's own. [`operator`] follows the runbooks, and [`output`] checks the output that a document shows.

mod backup;
mod balancing;
mod disk_failures;
mod extraction;
mod failover;
mod faulty_cluster;
mod load;
mod mirroring;
mod operator;
mod output;
mod recipe;
mod recovery;
mod securing;
mod shell;

use std::path::{Path, PathBuf};

use extraction::Document;
use klamm_tools::Tool;
use shell::Sandbox;

/// The documents whose blocks need a prepared cluster or depend on each other.
const SEPARATELY_TESTED: &[&str] = &[
    backup::DOCUMENT,
    balancing::DOCUMENT,
    disk_failures::DOCUMENT,
    disk_failures::REFERENCE,
    failover::DOCUMENT,
    mirroring::DOCUMENT,
    mirroring::REFERENCE,
    recipe::DOCUMENT,
    recovery::DOCUMENT,
    recovery::QUORUM_DOCUMENT,
    recovery::REFERENCE,
];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../..")
        .canonicalize()
        .unwrap()
}

/// Tests every documented command. If `KLAMM_TEST_CARGO=real` is set, the test uses the real cargo and the documented
/// ports, which must be free.
#[test]
fn every_command_works_as_written() {
    let is_cargo_real = std::env::var("KLAMM_TEST_CARGO").is_ok_and(|value| value == "real");
    let new_sandbox = if is_cargo_real {
        Sandbox::as_written
    } else {
        Sandbox::new
    };
    let mut count = 0;
    for document in Document::all(&root()) {
        let blocks = document.blocks();
        if SEPARATELY_TESTED.contains(&document.path.as_str()) {
            continue;
        }
        for block in blocks {
            let sandbox = new_sandbox(&root());
            sandbox.run(&block);
            count += block
                .lines
                .iter()
                .filter(|line| !extraction::takes_minutes(line))
                .count();
        }
    }
    assert!(
        count >= 10,
        "only {count} commands were found: check that the extraction still matches the documents"
    );
}

#[test]
fn every_command_in_inline_code_exists() {
    let root = root();
    let xtask = std::fs::read_to_string(root.join("xtask/src/main.rs")).unwrap();
    let exists = |span: &str| {
        let mut words = span.split_whitespace();
        match (words.next().unwrap_or_default(), words.next()) {
            ("cargo", Some("xtask")) => {
                let variant = format!("task::{}", words.next().unwrap_or("test").replace('-', ""));
                xtask.split([' ', '(']).any(|word| word.eq_ignore_ascii_case(&variant))
            }
            ("klamm", Some(word)) => {
                word.starts_with("--")
                    || [
                        "dev",
                        "server",
                        "check",
                        "remote",
                        "quorum",
                        "completions",
                        "container",
                        "tools",
                    ]
                    .contains(&word)
                    || klamm_tools::is_verb(word)
                    || Tool::find(word).is_some()
            }
            (script, _) if script.ends_with(".sh") && (script.starts_with("kafka-") || script.starts_with("bin/")) => {
                root.join("bin").join(script.trim_start_matches("bin/")).exists()
            }
            _ => true,
        }
    };
    for document in Document::all(&root)
        .into_iter()
        .chain(Document::for_contributors(&root))
    {
        for span in document.code_spans() {
            assert!(exists(span), "{} names `{span}`, which does not exist", document.path);
        }
    }
}

#[test]
fn every_test_listed_in_differences_from_kafka_exists() {
    let root = root();
    let mut sources = String::new();
    let mut folders = vec![root.join("crates")];
    while let Some(folder) = folders.pop() {
        for path in std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                sources += &std::fs::read_to_string(path).unwrap();
            }
        }
    }
    let page = std::fs::read_to_string(root.join("docs/differences-from-kafka.md")).unwrap();
    let (differences, _) = page.split_once("## When acknowledged records can be lost").unwrap();
    let last_cells = differences
        .lines()
        .filter_map(|row| row.strip_suffix(" |")?.rsplit('|').next());
    let names: Vec<&str> = last_cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)).collect();
    assert!(names.len() > 30, "{names:?}");
    for name in names {
        assert!(sources.contains(&format!("fn {name}()")), "no test is named {name}");
    }
}
