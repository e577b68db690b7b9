//! The finished packages in `target/dist`. A release check tests these files, and the binary that it extracts from them.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};

use super::binary::{Architecture, Binary};
use super::{CHECKSUMS, Options, STAGING, VERSION, describe_commit, directory, files, toolchain};
use crate::steps::Steps;
use crate::{command, lock, target};

pub(crate) struct Packages {
    /// The abbreviated hash of `SHA256SUMS`, which identifies all the files.
    pub(crate) hash: String,
    /// A copy of the binary for this machine, which a later build does not replace.
    pub(crate) node: PathBuf,
}

/// Returns the architectures for which an archive exists.
pub(crate) fn packaged_architectures() -> impl Iterator<Item = Architecture> {
    Architecture::ALL
        .into_iter()
        .filter(|architecture| archive(*architecture).exists())
}

impl Packages {
    /// Returns the packages of the current commit, and builds them if they are missing. Unless `are_all_needed`, those for this
    /// machine's architecture suffice.
    pub(crate) fn obtain(steps: &mut Steps, are_all_needed: bool) -> Result<Self> {
        let mut arch = toolchain::select_architectures(&[])?;
        arch.retain(|architecture| are_all_needed || architecture.is_native());
        match Self::find_current() {
            Ok(packages) if arch.iter().all(|architecture| archive(*architecture).exists()) => return Ok(packages),
            Ok(_) => eprintln!("== building the packages, because an architecture is missing"),
            Err(e) => eprintln!("== building the packages: {e:#}"),
        }
        let options = Options {
            arch,
            ..Options::default()
        };
        super::run_steps(steps, &options)?;
        Self::open()
    }

    /// Fails unless the packages are intact and were built from the current commit, without uncommitted changes.
    pub(crate) fn find_current() -> Result<Self> {
        let packages = Self::open()?;
        let built = Binary::inspect(&packages.node)?.commit;
        ensure!(
            built == describe_commit()? && !built.ends_with("-dirty"),
            "the packages in target/dist are those of {built}"
        );
        Ok(packages)
    }

    fn open() -> Result<Self> {
        let _lock = lock::acquire(STAGING)?;
        ensure!(directory().join(CHECKSUMS).exists(), "target/dist has no packages");
        let mut verify = command::new("sha256sum");
        verify.current_dir(directory()).args(["--check", "--quiet", CHECKSUMS]);
        command::capture(&mut verify).context("the files in target/dist do not match their checksums")?;

        let hash = format!("{:.16}", files::sha256(&directory().join(CHECKSUMS))?);
        let home = target().join(format!("release-check/packages-{hash}"));
        if !home.exists() {
            let native = packaged_architectures().find(|architecture| architecture.is_native());
            let native = native.context("target/dist has no archive for this machine's architecture")?;
            let partial = home.with_extension("partial");
            fs::create_dir_all(&partial)?;
            let mut tar = command::new("tar");
            tar.args(["--extract", "--strip-components=2", "--directory"]);
            tar.arg(&partial).arg("--file").arg(archive(native));
            command::execute(tar.arg(format!("klamm-{VERSION}/bin/klamm")))?;
            fs::rename(&partial, &home)?;
        }
        let node = home.join("klamm");
        Ok(Self { hash, node })
    }
}

fn archive(architecture: Architecture) -> PathBuf {
    directory().join(format!("klamm-{VERSION}-linux-{}.tar.gz", architecture.name()))
}
