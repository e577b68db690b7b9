//! Imports Klamm's image into containerd, and derives the other images from it, because the node reaches no registry.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use serde_json::{Value, json};

use super::control_plane::text;
use super::node::run_ctr;
use super::{Programs, command, disk};

pub(super) fn import(programs: &Programs) -> Result<()> {
    let layout = disk("images");
    fs::create_dir_all(&layout)?;
    command::capture(tar("--extract", &programs.image, &layout).args(["blobs", "manifest.json"]))?;
    let base = read_json(&layout.join("manifest.json"))?[0].take();
    let layer = layout.join(text(&base["Layers"][0]));
    command::capture(tar("--extract", &layer, &disk("")).arg(format!("./{BINARY}")))?;

    let scripts = fs::read_dir(programs.strimzi.join("bin"))?.map(|entry| Ok(entry?.path()));
    let scripts: Vec<PathBuf> = scripts.collect::<Result<_>>()?;
    let mut manifest = vec![
        derive(&base, PAUSE, &[], &["tini", "--", "sleep", "2147483647"])?,
        derive(&base, STRIMZI, &scripts, &[])?,
    ];
    if let Some(previous) = &programs.previous {
        let name = format!("localhost/klamm:{PREVIOUS_TAG}");
        manifest.push(derive(&base, &name, &[previous.join("bin/klamm")], &[])?);
    }
    fs::write(layout.join("manifest.json"), json!(manifest).to_string())?;
    let derived = disk("images.tar");
    command::capture(tar("--create", &derived, &layout).arg("."))?;
    for archive in [&programs.image, &derived] {
        run_ctr(&["images", "import", &archive.to_string_lossy()])?;
    }
    Ok(())
}

/// Returns a copy of the image's binary, for the clients outside the pods.
pub(super) fn binary() -> PathBuf {
    disk(BINARY)
}

/// Adds a layer with `programs` in `/opt/kafka/bin` to an image, and returns the new image's entry for `manifest.json`.
fn derive(base: &Value, name: &str, programs: &[PathBuf], entry_point: &[&str]) -> Result<Value> {
    let layout = disk("images");
    let stem = name.replace(['/', ':'], "-");
    let [config_name, layer_name] = ["json", "tar"].map(|extension| format!("{stem}.{extension}"));
    let root = disk(&stem);
    let directory = root.join("opt/kafka/bin");
    fs::create_dir_all(&directory)?;
    for program in programs {
        fs::copy(program, directory.join(program.file_name().unwrap_or_default()))?;
    }
    let layer = layout.join(&layer_name);
    command::capture(tar("--create", &layer, &root).args(["--mode=755", "opt"]))?;
    let hash = command::capture(Command::new("sha256sum").arg(&layer))?;
    let mut config = read_json(&layout.join(text(&base["Config"])))?;
    config["rootfs"]["diff_ids"] = json!([config["rootfs"]["diff_ids"][0], format!("sha256:{hash:.64}")]);
    config["history"] = Value::Null;
    if !entry_point.is_empty() {
        config["config"] = json!({"Entrypoint": entry_point, "Env": config["config"]["Env"]});
    }
    fs::write(layout.join(&config_name), config.to_string())?;
    Ok(json!({"Config": config_name, "RepoTags": [name], "Layers": [base["Layers"][0], layer_name]}))
}

fn tar(operation: &str, archive: &Path, directory: &Path) -> Command {
    let mut tar = Command::new("tar");
    tar.args([operation, "--file"]).arg(archive);
    tar.arg("--directory").arg(directory);
    tar
}

fn read_json(path: &Path) -> Result<Value> {
    let bytes = fs::read(path).with_context(|| format!("cannot read {}", path.display()))?;
    Ok(serde_json::from_slice(&bytes)?)
}

/// The image of the process that holds a pod's namespaces.
pub(super) const PAUSE: &str = "localhost/pause:1";
/// Klamm's image with the scripts of the Strimzi layer. It stands in for Strimzi's image.
pub(super) const STRIMZI: &str = "localhost/strimzi-klamm:1";
/// The tag of Klamm's image with the binary of the previous release.
pub(super) const PREVIOUS_TAG: &str = "previous";
const BINARY: &str = "opt/kafka/bin/klamm";
