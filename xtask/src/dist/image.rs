//! Builds the container image without a container engine, as a tar file in the OCI image layout.
//!
//! `packaging/image/build-layer.sh` creates the only layer, both here and in the Dockerfile. The tar file also has the
//! `manifest.json` of Docker's own format, which `docker load` needs unless it uses the containerd image store.

use std::path::Path;

use anyhow::{Context, Result};
use serde_json::{Value, json};

use super::archive::ReleaseTree;
use super::binary::{Architecture, Binary};
use super::sbom::{self, SystemPackage};
use super::{Release, VERSION, files};
use crate::{command, programs, root};

const MANIFEST_TYPE: &str = "application/vnd.oci.image.manifest.v1+json";

pub(super) fn build(release: &Release, binary: &Binary, tree: &ReleaseTree) -> Result<()> {
    programs::require("mmdebstrap", "mmdebstrap")?;
    let architecture = binary.architecture.debian_name();
    let layout = release.staging.join(format!("image-{architecture}"));
    files::write(&layout.join("oci-layout"), r#"{"imageLayoutVersion":"1.0.0"}"#)?;
    let layer = layout.join("layer.tar");
    let mut script = command::new(root().join("packaging/image/build-layer.sh"));
    script.arg(&tree.archive).arg(architecture).arg(&layer);
    command::execute(script.env("SOURCE_DATE_EPOCH", release.time.to_string()))?;

    let name = file_stem(binary.architecture);
    let sbom = sbom::render(release, binary, &tree.dependencies, &list_system_packages(&layer)?)?;
    files::write(&release.output.join(format!("{name}.cdx.json")), &sbom)?;
    write_layout(
        &layout,
        &layer,
        &configuration(release, binary, &files::sha256(&layer)?)?,
    )?;
    let entries = ["blobs", "index.json", "manifest.json", "oci-layout"];
    files::pack(release, &layout, &entries, &release.output.join(format!("{name}.tar")))?;
    files::copy_tracked("packaging/image", &release.output.join("image"))
}

/// Returns the file name of the image for this machine's architecture.
pub(crate) fn native_name() -> Result<String> {
    let mut architectures = Architecture::ALL.into_iter();
    let architecture = architectures.find(|architecture| architecture.is_native());
    let stem = file_stem(architecture.context("there is no image for this machine's architecture")?);
    Ok(format!("{stem}.tar"))
}

fn file_stem(architecture: Architecture) -> String {
    match architecture {
        Architecture::X86_64 => format!("klamm-{VERSION}.oci"),
        Architecture::Aarch64 => format!("klamm-{VERSION}-aarch64.oci"),
    }
}

/// Returns the image's configuration. `layer_hash` is the hash of the uncompressed layer.
fn configuration(release: &Release, binary: &Binary, layer_hash: &str) -> Result<Value> {
    let mut container: Value = serde_json::from_str(&files::read(&root().join("packaging/image/config.json"))?)?;
    container["Labels"]["org.opencontainers.image.version"] = json!(VERSION);
    container["Labels"]["org.opencontainers.image.revision"] = json!(binary.commit);
    let created = release.format_time("+%FT%TZ")?;
    Ok(json!({
        "created": created,
        "architecture": binary.architecture.debian_name(),
        "os": "linux",
        "config": container,
        "rootfs": { "type": "layers", "diff_ids": [format!("sha256:{layer_hash}")] },
        "history": [{ "created": created, "created_by": "cargo xtask dist" }],
    }))
}

fn write_layout(layout: &Path, layer: &Path, configuration: &Value) -> Result<()> {
    let add_json = |value: &Value, media_type: &str| {
        let path = layout.join("blob.json");
        files::write(&path, &value.to_string())?;
        add_blob(layout, &path, media_type)
    };
    files::compress(layer, 6)?;
    let layer = add_blob(
        layout,
        &layer.with_extension("tar.gz"),
        "application/vnd.oci.image.layer.v1.tar+gzip",
    )?;
    let config = add_json(configuration, "application/vnd.oci.image.config.v1+json")?;
    let manifest = json!({ "schemaVersion": 2, "mediaType": MANIFEST_TYPE, "config": config, "layers": [layer] });
    let mut manifest = add_json(&manifest, MANIFEST_TYPE)?;
    // With the host `localhost`, no container engine pulls an unrelated image of the same name from a public registry.
    let name = format!("localhost/klamm:{VERSION}");
    manifest["annotations"] = json!({ "io.containerd.image.name": name, "org.opencontainers.image.ref.name": name });
    manifest["platform"] = json!({ "architecture": configuration["architecture"], "os": "linux" });
    let index = json!({
        "schemaVersion": 2,
        "mediaType": "application/vnd.oci.image.index.v1+json",
        "manifests": [manifest],
    });
    files::write(&layout.join("index.json"), &index.to_string())?;
    let path = |blob: &Value| {
        format!(
            "blobs/{}",
            blob["digest"].as_str().unwrap_or_default().replace(':', "/")
        )
    };
    let docker = json!([{ "Config": path(&config), "RepoTags": [name], "Layers": [path(&layer)] }]);
    files::write(&layout.join("manifest.json"), &docker.to_string())
}

/// Moves a file to its place in the layout, and returns its descriptor.
fn add_blob(layout: &Path, file: &Path, media_type: &str) -> Result<Value> {
    let hash = files::sha256(file)?;
    let size = file.metadata()?.len();
    files::copy(file, &layout.join("blobs/sha256").join(&hash))?;
    files::remove(file)?;
    Ok(json!({ "mediaType": media_type, "digest": format!("sha256:{hash}"), "size": size }))
}

/// Reads the package database of the layer.
fn list_system_packages(layer: &Path) -> Result<Vec<SystemPackage>> {
    let mut tar = command::new("tar");
    tar.args(["--extract", "--to-stdout", "--file"]).arg(layer);
    let status = command::capture(tar.arg("./var/lib/dpkg/status"))?;
    let parse = |entry: &str| {
        let field = |name: &str| {
            entry
                .lines()
                .find_map(|line| line.strip_prefix(name))
                .map(str::to_owned)
        };
        Some(SystemPackage {
            name: field("Package: ")?,
            version: field("Version: ")?,
            architecture: field("Architecture: ")?,
        })
    };
    let packages: Option<Vec<_>> = status.split_terminator("\n\n").map(parse).collect();
    packages.context("cannot parse the package database of the image")
}
