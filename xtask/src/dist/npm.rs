//! Builds the npm packages: the module `@klamm/test`, and `@klamm/linux-ARCHITECTURE` with the binary.

use std::path::Path;

use anyhow::Result;

use super::archive::ReleaseTree;
use super::binary::Binary;
use super::{Release, VERSION, files};
use crate::{command, programs, root};

const TYPESCRIPT_PACKAGES: [&str; 2] = ["typescript@7.1.2", "@types/node@26.6.13"];

pub(super) fn build_module(release: &Release) -> Result<()> {
    let manifest = files::fill_template("packaging/npm/package.json", &[("VERSION", VERSION)])?;
    pack(release, "test", &manifest, |content| {
        files::copy(&root().join("packaging/npm/index.js"), &content.join("index.js"))?;
        files::copy(&root().join("LICENSE"), &content.join("LICENSE"))?;
        let types = release.staging.join("npm-types");
        declare_types(&types)?;
        files::copy(&types, content)
    })
}

pub(super) fn build_binary(release: &Release, binary: &Binary, tree: &ReleaseTree) -> Result<()> {
    let architecture = binary.architecture.node_name();
    let values = [("VERSION", VERSION), ("ARCHITECTURE", architecture)];
    let manifest = files::fill_template("packaging/npm/binary-package.json", &values)?;
    let name = format!("linux-{architecture}");
    pack(release, &name, &manifest, |content| tree.copy_binary(content))
}

/// Checks the types in the module's comments, and writes them to `index.d.ts` in `directory`.
pub(crate) fn declare_types(directory: &Path) -> Result<()> {
    let modules = programs::install_npm_packages("typescript", &TYPESCRIPT_PACKAGES)?.join("node_modules");
    let mut tsc = command::new(modules.join(".bin/tsc"));
    tsc.args([
        "--allowJs",
        "--checkJs",
        "--strict",
        "--declaration",
        "--emitDeclarationOnly",
    ]);
    tsc.args(["--module", "nodenext", "--target", "esnext", "--types", "node"]);
    tsc.arg("--typeRoots").arg(modules.join("@types"));
    command::execute(tsc.arg("--outDir").arg(directory).arg("packaging/npm/index.js"))
}

/// Writes the tarball of `@klamm/NAME` with the layout and the name that `npm pack` gives it.
fn pack(release: &Release, name: &str, manifest: &str, fill: impl FnOnce(&Path) -> Result<()>) -> Result<()> {
    let parent = release.staging.join(format!("npm-{name}"));
    files::write(&parent.join("package/package.json"), manifest)?;
    fill(&parent.join("package"))?;
    let output = release.output.join(format!("klamm-{name}-{VERSION}.tgz"));
    files::pack(release, &parent, &["package"], &output)
}
