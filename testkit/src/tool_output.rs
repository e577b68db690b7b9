//! Runs a tool in a test, and asserts its success or failure.

use std::io::Write;
use std::process::{Command, Output, Stdio};

/// Runs a command to completion with `input` on its standard input.
pub fn run_with_input(command: &mut Command, input: &str) -> Output {
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut process = command.stdin(Stdio::piped()).spawn().unwrap();
    process.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
    process.wait_with_output().unwrap()
}

/// Runs a command that must succeed, and returns its standard output.
#[track_caller]
pub fn output(command: &mut Command) -> String {
    success_output(&command.output().unwrap())
}

/// Asserts that a program succeeded, and returns its standard output.
#[track_caller]
pub fn success_output(output: &Output) -> String {
    combined_output(output, true);
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Returns all output of a program that must have failed.
#[track_caller]
pub fn failure_output(output: &Output) -> String {
    combined_output(output, false)
}

/// Asserts whether a program succeeded, and returns its standard output followed by its standard error.
#[track_caller]
pub fn combined_output(output: &Output, succeeds: bool) -> String {
    let text = String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.success(), succeeds, "{text}");
    text
}
