//! Runs other programs and captures their output.

use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};

pub(crate) fn output(program: &str, arguments: &[&str]) -> Result<String> {
    capture(Command::new(program).args(arguments))
}

/// Returns the standard output of a command, or an error with its standard error output.
pub(crate) fn capture(command: &mut Command) -> Result<String> {
    let words = std::iter::once(command.get_program()).chain(command.get_args());
    let line = Vec::from_iter(words.map(|word| word.to_string_lossy())).join(" ");
    let output = command.stdin(Stdio::null()).output();
    let output = output.with_context(|| format!("cannot start `{line}`"))?;
    if !output.status.success() {
        let errors = String::from_utf8_lossy(&output.stderr);
        bail!("`{line}` failed ({})\n{errors}", output.status);
    }
    Ok(String::from_utf8(output.stdout)?)
}
