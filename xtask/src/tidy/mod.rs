//! Checks project rules that the compiler does not. Each check returns a list of findings, and any finding fails the task.

mod impl_spread;
mod levels;
mod sizes;
mod sources;
mod test_files;
mod vocabulary;
mod words;

use anyhow::{Result, bail};

pub(crate) use sources::Source;

/// Runs every check and prints each finding with its location and remedy.
pub(crate) fn run() -> Result<()> {
    let sources = Source::all()?;
    let mut findings = levels::check()?;
    // Both checks parse every file, which takes most of the time.
    std::thread::scope(|scope| {
        let spread = scope.spawn(|| impl_spread::check(&sources));
        findings.extend(sizes::check(&sources));
        findings.extend(spread.join().expect("the check does not panic"));
    });
    findings.extend(vocabulary::check()?);
    findings.extend(words::check(&sources));
    findings.extend(test_files::check(&sources)?);
    findings.extend(crate::metrics::check(&sources)?);
    for finding in &findings {
        eprintln!("tidy: {finding}");
    }
    match findings.len() {
        0 => Ok(()),
        n => bail!("{n} findings"),
    }
}
