//! The finished packages in `target/dist`. A release check tests these files, and the binary that it extracts from them.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};

use super::binary::Architecture;
use super::{CHECKSUMS, STAGING, VERSION, directory, files, toolchain};
use crate::{checkout, command, lock, target};

/// The file with the commit from which `dist` has compiled the packages, and their hash.
const ORIGIN: &str = ".origin";

pub(crate) struct Packages {
    /// See [`hash_packages`].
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

/// Returns the abbreviated hash of `SHA256SUMS`, which identifies all the files.
pub(crate) fn hash_packages() -> Result<String> {
    Ok(format!("{:.16}", files::sha256(&directory().join(CHECKSUMS))?))
}

/// Records the commit of the packages. It is `None` for a given binary, whose sources are unknown.
pub(super) fn record_origin(commit: Option<&str>) -> Result<()> {
    let origin = format!("{} {}\n", commit.unwrap_or("--binary"), hash_packages()?);
    files::write(&directory().join(ORIGIN), &origin)
}

impl Packages {
    /// Verifies the files, and extracts the binary.
    pub(crate) fn open() -> Result<Self> {
        let _lock = lock::acquire(STAGING)?;
        verify_checksums()?;
        let native = packaged_architectures().find(|architecture| architecture.is_native());
        let native = native.context("target/dist has no archive for this machine's architecture")?;
        let hash = hash_packages()?;
        let home = target().join(format!("release-check/packages-{hash}"));
        fs::create_dir_all(home.join("bin"))?;
        let mut tar = command::new("tar");
        tar.args(["--extract", "--strip-components=1", "--directory"]);
        tar.arg(&home).arg("--file").arg(archive(native));
        command::execute(tar.arg(format!("klamm-{VERSION}/bin/klamm")))?;
        // Another run may be executing the previous copy.
        let node = home.join("klamm");
        fs::rename(home.join("bin/klamm"), &node)?;
        Ok(Self { hash, node })
    }

    /// Like [`Self::open`], but fails unless `dist` has compiled the packages from a commit with the current product.
    pub(crate) fn open_current() -> Result<Self> {
        let packages = Self::open()?;
        let origin = fs::read_to_string(directory().join(ORIGIN)).unwrap_or_default();
        let built = origin.strip_suffix(&format!(" {}\n", packages.hash));
        let built = built.unwrap_or("an unknown commit");
        let product = checkout::product_commit("HEAD")?;
        ensure!(
            checkout::product_commit(built).is_ok_and(|commit| commit == product),
            "the packages in target/dist were built from {built}, but the product is that of {product}; run `cargo xtask dist`"
        );
        Ok(packages)
    }

    /// Fails unless there are packages for every installed Rust target.
    pub(crate) fn check_architectures() -> Result<()> {
        for architecture in toolchain::select_architectures(&[])? {
            ensure!(
                archive(architecture).exists(),
                "target/dist has no packages for {}; run `cargo xtask dist` without --arch",
                architecture.name()
            );
        }
        Ok(())
    }
}

fn verify_checksums() -> Result<()> {
    let sums = fs::read_to_string(directory().join(CHECKSUMS));
    let sums = sums.context("target/dist has no packages; run `cargo xtask dist`")?;
    let mut verify = command::new("sha256sum");
    verify.current_dir(directory()).args(["--check", "--quiet", CHECKSUMS]);
    command::capture(&mut verify).context("the files in target/dist do not match their checksums")?;
    for entry in fs::read_dir(directory())? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        let is_package = name.starts_with("klamm-") || name.starts_with("klamm_");
        ensure!(
            !is_package || sums.contains(&format!("  {name}\n")),
            "target/dist/{name} is not in {CHECKSUMS}; remove it"
        );
    }
    Ok(())
}

fn archive(architecture: Architecture) -> PathBuf {
    directory().join(format!("klamm-{VERSION}-linux-{}.tar.gz", architecture.name()))
}
