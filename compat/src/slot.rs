//! Separates concurrent runs: each value of `KLAMM_COMPAT_SLOT` has its own ports and its own directories of scripts.
//!
//! The scripts cannot be shared because they contain the Kafka version and the address of the run's identity provider.
//! File locks protect the resources that slots share.

use std::fs::{self, File};
use std::path::PathBuf;
use std::sync::OnceLock;

use anyhow::{Context, Result};
use klamm_testkit::ports;

use crate::layout;

/// The [lock] for ports 9092 to 9095 on the host.
pub(crate) const DEFAULT_PORTS: &str = "default-ports";
/// The [lock] for the package managers and the installed tools.
pub(crate) const INSTALLATION: &str = "installation";

const VARIABLE: &str = "KLAMM_COMPAT_SLOT";
const SLOT_MAX: u16 = 8;

static SLOT: OnceLock<u16> = OnceLock::new();

/// Reads and validates the slot. Call it before any other function of this module.
pub(crate) fn initialize() -> Result<()> {
    let Ok(text) = std::env::var(VARIABLE) else {
        return Ok(());
    };
    let slot = text.parse().ok().filter(|slot| (1..=SLOT_MAX).contains(slot));
    let slot = slot.with_context(|| format!("{VARIABLE} is `{text}`; use a number from 1 to {SLOT_MAX}"))?;
    SLOT.get_or_init(|| slot);
    Ok(())
}

/// Returns unused ports from the range of this run.
pub(crate) fn free_ports<const COUNT: usize>() -> Result<[u16; COUNT]> {
    let range = SLOT.get().map_or(ports::COMPAT, |slot| ports::compat_slot(*slot));
    // Concurrent runs start their search at different ports.
    let skipped = (std::process::id() as usize * 20) % range.len();
    let candidates = range.clone().cycle().skip(skipped).take(range.len());
    ports::find_free(candidates).with_context(|| format!("no {COUNT} free ports in {range:?}"))
}

/// Returns this run's directory `name` under `target/compat`.
pub(crate) fn directory(name: &str) -> PathBuf {
    match SLOT.get() {
        Some(slot) => layout::cache(&format!("{name}-{slot}")),
        None => layout::cache(name),
    }
}

/// Waits for exclusive use of a resource, which lasts until the file is dropped. `xtask` locks the same files.
pub(crate) fn lock(resource: &str) -> Result<File> {
    let directory = layout::target().join("locks");
    fs::create_dir_all(&directory)?;
    let file = File::create(directory.join(resource))?;
    if file.try_lock().is_err() {
        eprintln!("compat: waiting for the lock `{resource}`");
        file.lock().with_context(|| format!("cannot lock `{resource}`"))?;
    }
    Ok(file)
}
