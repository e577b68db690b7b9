//! File locks in `target/locks` for the resources that concurrent tasks share. The compatibility harness locks the same files.

use std::fs::{self, File};

use anyhow::{Context, Result};

use crate::target;

/// Ports 9092 to 9095 on the host.
pub(crate) const DEFAULT_PORTS: &str = "default-ports";
/// The system's package manager.
pub(crate) const INSTALLATION: &str = "installation";

/// Waits for exclusive use of a resource, which lasts until the file is dropped or the process exits.
pub(crate) fn acquire(resource: &str) -> Result<File> {
    let directory = target().join("locks");
    fs::create_dir_all(&directory)?;
    let file = File::create(directory.join(resource))?;
    if file.try_lock().is_err() {
        eprintln!("xtask: waiting for the lock `{resource}`");
        file.lock().with_context(|| format!("cannot lock `{resource}`"))?;
    }
    Ok(file)
}
