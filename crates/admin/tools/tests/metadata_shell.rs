//! Tests that `metadata-shell` prints the same output as `kafka-metadata-shell` of Apache Kafka 4.3.1. The
//! `metadata_shell/` directory holds a snapshot that a broker of that release wrote, the commands to run, and Kafka's
//! output for those commands.

use std::path::{Path, PathBuf};

use crate::runner::run_tool;

fn shell(args: &[&str], input: &str) -> (u8, String, String) {
    run_tool("metadata-shell", args, input)
}

fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/metadata_shell")
        .join(name)
}

fn snapshot() -> String {
    fixture(SNAPSHOT).display().to_string()
}

#[test]
fn session_output_matches_kafka() {
    let text = |name: &str| std::fs::read_to_string(fixture(name)).unwrap();
    let (code, out, err) = shell(&["-s", &snapshot()], &text("commands.txt"));
    assert_eq!((code, err.as_str()), (0, ""));
    let expected = text("output.txt");
    for (line, (ours, theirs)) in (1..).zip(out.lines().zip(expected.lines())) {
        assert_eq!(ours, theirs, "line {line}");
    }
    assert_eq!(out, expected);
}

#[test]
fn command_can_be_given_as_arguments() {
    let check = |args: &[&str], expected: (u8, &str, &str)| {
        let snapshot = snapshot();
        let args: Vec<&str> = ["--snapshot", &snapshot]
            .into_iter()
            .chain(args.iter().copied())
            .collect();
        let (code, out, err) = shell(&args, "");
        assert_eq!((code, out.as_str(), err.lines().last().unwrap_or_default()), expected);
    };
    check(&["ls"], (0, "image\nlocal\n", ""));
    check(
        &["cat", "/image/provenance"],
        (0, "offset 236, epoch 1, time 2026-11-21T09:07:18.766Z[UTC]\n", ""),
    );
    // A command passed on the command line cannot be one of the interactive-only commands, such as `cd`.
    let choice = "invalid choice: 'cd' (choose from 'cat', 'find', 'ls', 'tree')\n";
    check(&["cd", "/"], (0, choice, ""));
    check(&["l"], (0, "invalid choice: 'l': did you mean 'ls'?\n", ""));
    let unknown = "kafka-metadata-shell: error: unrecognized arguments: '-x'";
    check(&["ls", "-x"], (1, "", unknown));
}

#[test]
fn unreadable_input_is_reported() {
    let check = |args: &[&str], expected: &str| {
        let (code, _, err) = shell(args, "");
        assert_eq!((code, err.lines().last().unwrap_or_default()), (1, expected));
    };
    check(
        &["-s", "/nope", "ls"],
        "Unexpected error: java.nio.file.NoSuchFileException: /nope",
    );
    check(
        &["ls"],
        "kafka-metadata-shell: error: argument --snapshot/-s is required",
    );
    let dir = tempfile::tempdir().unwrap();
    let no_log = format!("Unexpected error: no metadata log found in {}", dir.path().display());
    check(&["-d", &dir.path().display().to_string(), "ls"], &no_log);
    let torn = dir.path().join("torn.checkpoint");
    let bytes = std::fs::read(fixture(SNAPSHOT)).unwrap();
    std::fs::write(&torn, &bytes[..bytes.len() - 1]).unwrap();
    let expected = format!("Unexpected error: {}: the last batch is incomplete", torn.display());
    check(&["-s", &torn.display().to_string(), "ls"], &expected);
}

#[test]
fn directory_loads_its_snapshot_and_the_log_after_it() {
    let dir = tempfile::tempdir().unwrap();
    let log = dir.path().join("__cluster_metadata-0");
    std::fs::create_dir(&log).unwrap();
    std::fs::copy(fixture(SNAPSHOT), log.join(SNAPSHOT)).unwrap();
    let dir = dir.path().display().to_string();
    let (code, out, err) = shell(&["-d", &dir, "cat", "/image/provenance"], "");
    assert_eq!(
        (code, out.as_str(), err.as_str()),
        (0, "offset 368, epoch 1, time 2026-11-21T09:07:18.766Z[UTC]\n", "")
    );
}

const SNAPSHOT: &str = "00000000000000000369-0000000001.checkpoint";
