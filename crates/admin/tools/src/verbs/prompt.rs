//! Reads confirmations and passwords from the user.

use std::io::{BufRead, IsTerminal, Read, stderr, stdin};

use crate::failure::{Failure, Outcome, bail};
use crate::terminal::{Terminal, printable};

/// Fails unless the user agrees. A script needs no confirmation.
pub(crate) fn confirm(question: &str, terminal: &mut Terminal<'_>) -> Outcome {
    if !has_user(terminal) {
        return Ok(());
    }
    write!(terminal.err, "{} [y/N] ", printable(question))?;
    if !matches!(read_line(terminal)?.trim().to_lowercase().as_str(), "y" | "yes") {
        bail!("Canceled. Nothing was changed.");
    }
    Ok(())
}

/// Reads a password from the terminal without echo, or else from the first line of standard input. No option takes a
/// password, because other users can see a command line.
pub(super) fn read_password(user: &str, terminal: &mut Terminal<'_>) -> Result<String, Failure> {
    let password = if has_user(terminal) {
        read_hidden(&format!("Password for {}", printable(user)), terminal)?
    } else {
        read_line(terminal)?
    };
    if password.is_empty() {
        bail!("The password is empty. Type it at the prompt, or pass it on standard input.");
    }
    Ok(password)
}

/// Like [`read_password`], but a user must type the password twice.
pub(super) fn read_new_password(user: &str, terminal: &mut Terminal<'_>) -> Result<String, Failure> {
    let password = read_password(user, terminal)?;
    if has_user(terminal) && read_hidden("Repeat the password", terminal)? != password {
        bail!("The passwords differ. Nothing was changed.");
    }
    Ok(password)
}

fn has_user(terminal: &Terminal<'_>) -> bool {
    terminal.handles_signals && stdin().is_terminal() && stderr().is_terminal()
}

fn read_hidden(prompt: &str, terminal: &mut Terminal<'_>) -> Result<String, Failure> {
    write!(terminal.err, "{prompt}: ")?;
    Ok(console::Term::stderr().read_secure_line()?)
}

fn read_line(terminal: &mut Terminal<'_>) -> Result<String, Failure> {
    let mut line = String::new();
    match terminal.input.by_ref().take(LINE_BYTES_MAX as u64).read_line(&mut line) {
        Ok(LINE_BYTES_MAX) => bail!("The first line of standard input must be shorter than {LINE_BYTES_MAX} bytes."),
        Ok(_) => Ok(line
            .trim_start_matches('\u{feff}')
            .trim_end_matches(['\r', '\n'])
            .to_owned()),
        Err(error) => bail!("Cannot read standard input: {error}"),
    }
}

const LINE_BYTES_MAX: usize = 16 << 10;
