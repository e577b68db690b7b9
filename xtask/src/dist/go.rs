//! Packs the Go module `klamm/klammtest`. It contains no binary.

use anyhow::Result;

use super::{Release, VERSION, files};
use crate::root;

pub(super) fn build(release: &Release) -> Result<()> {
    let parent = release.staging.join("go");
    files::copy_tracked("packaging/go/klammtest", &parent.join("klammtest"))?;
    files::copy(&root().join("LICENSE"), &parent.join("klammtest/LICENSE"))?;
    let output = release.output.join(format!("klamm-go-{VERSION}.tar.gz"));
    files::pack(release, &parent, &["klammtest"], &output)
}
