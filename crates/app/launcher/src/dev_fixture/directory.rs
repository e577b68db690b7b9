//! The temporary directory of a fixture.
//!
//! The fixture holds a lock on a file in it. If the fixture itself is killed, the next one finds the lock free and removes the
//! directory.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use anyhow::Context;
use klamm_io::{OsRandom, Random};
use klamm_types::Uuid;

/// A directory that is removed when it is dropped.
pub(super) struct TemporaryDirectory {
    pub(super) path: PathBuf,
    _lock: File,
}

impl TemporaryDirectory {
    pub(super) fn create() -> anyhow::Result<Self> {
        let parent = std::path::absolute(std::env::temp_dir()).unwrap_or_else(|_| PathBuf::from("/tmp"));
        remove_abandoned(&parent);
        let path = parent.join(format!("{PREFIX}{}", OsRandom.uuid()));
        let lock = create_locked(&path).with_context(|| {
            let parent = parent.display();
            format!("cannot create a directory in {parent}; set TMPDIR to a writable directory")
        })?;
        Ok(Self { path, _lock: lock })
    }
}

impl Drop for TemporaryDirectory {
    fn drop(&mut self) {
        // After a failure, the next fixture tries again.
        let _ = remove(&self.path);
    }
}

fn create_locked(directory: &Path) -> io::Result<File> {
    DirBuilder::new().mode(0o700).create(directory)?;
    // The file gets its name only once it is locked, so that another fixture never finds it free.
    let unnamed = directory.join(LOCK_FILE).with_extension("new");
    let lock = File::create(&unnamed)?;
    lock.lock()?;
    fs::rename(unnamed, directory.join(LOCK_FILE))?;
    Ok(lock)
}

/// Removes the directories of this user's fixtures that no longer run.
fn remove_abandoned(parent: &Path) {
    let user = rustix::process::geteuid().as_raw();
    for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
        let is_abandoned = is_fixture_name(&entry.file_name().to_string_lossy())
            && entry
                .metadata()
                .is_ok_and(|found| found.is_dir() && found.uid() == user)
            && File::open(entry.path().join(LOCK_FILE)).is_ok_and(|lock| lock.try_lock().is_ok());
        if is_abandoned {
            let _ = remove(&entry.path());
        }
    }
}

fn is_fixture_name(name: &str) -> bool {
    name.strip_prefix(PREFIX).is_some_and(|id| id.parse::<Uuid>().is_ok())
}

/// Removes the lock file last, so that the next fixture still recognizes a directory whose removal was interrupted.
fn remove(directory: &Path) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            fs::remove_dir_all(entry.path())?;
        } else if entry.file_name() != LOCK_FILE {
            fs::remove_file(entry.path())?;
        }
    }
    fs::remove_dir_all(directory)
}

const PREFIX: &str = "klamm-fixture-";
const LOCK_FILE: &str = "fixture.lock";
