//! Runs other programs in the workspace's root and reports which of them failed.

use std::ffi::OsStr;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};

use crate::{root, steps};

/// Returns a cargo command that behaves as if it had been typed in the workspace's root.
pub(crate) fn cargo() -> Command {
    new("cargo")
}

/// Returns a command that runs in the workspace's root.
pub(crate) fn new(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    command.current_dir(root());
    command.env("KLAMM_SKIPPED_FAULTS", steps::skipped_faults_path());
    // Remove the variables with which `cargo run` describes the xtask package. Some build scripts track those variables, so
    // a nested cargo would rerun the scripts and rebuild everything that depends on them.
    for (name, _) in std::env::vars().filter(|(name, _)| is_package_variable(name)) {
        command.env_remove(name);
    }
    command
}

fn is_package_variable(variable: &str) -> bool {
    ["CARGO_MANIFEST_", "CARGO_PKG_"]
        .iter()
        .any(|start| variable.starts_with(start))
}

/// Runs a program with its output shown; an exit code other than 0 is an error.
pub(crate) fn run(program: &str, arguments: &[&str]) -> Result<()> {
    run_with(program, arguments, &[])
}

/// Like [`run`], but also sets `variables` in the program's environment.
pub(crate) fn run_with(program: &str, arguments: &[&str], variables: &[(&str, &str)]) -> Result<()> {
    execute(new(program).args(arguments).envs(variables.iter().copied()))
}

/// Prints a command and runs it with its output shown; an exit code other than 0 is an error.
pub(crate) fn execute(command: &mut Command) -> Result<()> {
    let line = line(command);
    eprintln!("$ {line}");
    let status = command
        .stdin(Stdio::null())
        .status()
        .with_context(|| format!("cannot start `{line}`"))?;
    if !status.success() {
        bail!("`{line}` failed ({status})");
    }
    Ok(())
}

/// Runs a program and returns its standard output.
pub(crate) fn output(program: &str, arguments: &[&str]) -> Result<String> {
    capture(new(program).args(arguments))
}

/// Runs a command and returns its standard output. If the command fails, the returned error includes its standard error
/// output, unless the caller has redirected that stream.
pub(crate) fn capture(command: &mut Command) -> Result<String> {
    let line = line(command);
    let output = command
        .stdin(Stdio::null())
        .output()
        .with_context(|| format!("cannot start `{line}`"))?;
    if !output.status.success() {
        bail!(
            "`{line}` failed ({})\n{}",
            output.status,
            String::from_utf8_lossy(&output.stderr)
        );
    }
    Ok(String::from_utf8(output.stdout)?)
}

/// Formats a command's program and arguments as one line, for use in messages.
pub(crate) fn line(command: &Command) -> String {
    let words = std::iter::once(command.get_program()).chain(command.get_args());
    words.map(OsStr::to_string_lossy).collect::<Vec<_>>().join(" ")
}

/// Returns whether a program is on the `PATH`.
pub(crate) fn exists(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|directory| directory.join(program).is_file())
}
