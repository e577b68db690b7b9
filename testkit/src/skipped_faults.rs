//! Keeps a test whose fault the host cannot inject from looking like a pass.

use std::fs::OpenOptions;
use std::io::Write;

use anyhow::{Context, Result, ensure};

/// Adds a test to the file that `KLAMM_SKIPPED_FAULTS` names, from which `cargo xtask` reports it as skipped.
///
/// # Errors
/// Fails without that variable, because nothing would report the omission, and with `KLAMM_REQUIRE_FAULTS`.
pub fn skip_fault(description: &str) -> Result<()> {
    ensure!(
        std::env::var_os("KLAMM_REQUIRE_FAULTS").is_none(),
        "cannot run {description}"
    );
    let path = std::env::var_os("KLAMM_SKIPPED_FAULTS").with_context(|| {
        format!("cannot run {description}. To skip it, use cargo xtask, or set KLAMM_SKIPPED_FAULTS to a file that lists skipped tests")
    })?;
    let line = format!("{}\n", description.trim().replace('\n', " "));
    let mut file = OpenOptions::new().create(true).append(true).open(path)?;
    Ok(file.write_all(line.as_bytes())?)
}
