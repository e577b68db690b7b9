//! Assembles the release tree, which is laid out like Apache Kafka's distribution, and packs it as the archive.

use std::path::{Path, PathBuf};

use anyhow::Result;

use super::binary::Binary;
use super::dependencies::{self, Dependency};
use super::{Release, VERSION, files, licenses, manual, sbom};
use crate::root;

pub(super) const THIRD_PARTY_LICENSES: &str = "THIRD-PARTY-LICENSES.txt";
pub(super) const SBOM: &str = "sbom.cdx.json";

/// The content of the archive, from which the other packages take their files.
pub(super) struct ReleaseTree {
    pub(super) path: PathBuf,
    pub(super) archive: PathBuf,
    pub(super) dependencies: Vec<Dependency>,
}

impl ReleaseTree {
    pub(super) fn build(release: &Release, binary: &Binary) -> Result<Self> {
        let name = format!("klamm-{VERSION}");
        let architecture = binary.architecture.name();
        let parent = release.staging.join(architecture);
        let path = parent.join(&name);
        for directory in ["bin", "config", "docs", "examples"] {
            files::copy_tracked(directory, &path.join(directory))?;
        }
        for file in ["CHANGELOG.md", "LICENSE", "README.md", "SECURITY.md"] {
            files::copy(&root().join(file), &path.join(file))?;
        }
        manual::remove_dead_links(&path)?;
        files::copy(&binary.path, &path.join("bin/klamm"))?;
        for shell in ["bash", "fish", "zsh"] {
            let script = binary.output(&["completions", shell])?;
            files::write(&path.join(format!("completions/klamm.{shell}")), &script)?;
        }
        let dependencies = dependencies::find(binary.architecture)?;
        files::write(&path.join(THIRD_PARTY_LICENSES), &licenses::render(&dependencies)?)?;
        files::write(&path.join(SBOM), &sbom::render(release, binary, &dependencies, &[])?)?;

        let output = |suffix: &str| release.output.join(format!("{name}-linux-{architecture}.{suffix}"));
        files::copy(&path.join(SBOM), &output("cdx.json"))?;
        files::copy(&path.join(THIRD_PARTY_LICENSES), &output("licenses.txt"))?;
        let archive = output("tar.gz");
        files::pack(release, &parent, &[&name], &archive)?;
        Ok(Self {
            path,
            archive,
            dependencies,
        })
    }

    /// Copies the binary to `directory`, with the notices that must accompany it.
    pub(super) fn copy_binary(&self, directory: &Path) -> Result<()> {
        let names = ["bin/klamm", "LICENSE", THIRD_PARTY_LICENSES, SBOM];
        (names.iter()).try_for_each(|name| files::copy(&self.path.join(name), &directory.join(name)))
    }
}
