//! Installs the programs that tasks need. Packages from PyPI, npm and conda-forge go under `target/tools`.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use crate::{command, lock, target};

/// Installs packages into the virtual environment `name`, and returns its directory.
pub(crate) fn install_python_packages(name: &str, packages: &[&str]) -> Result<PathBuf> {
    require("python3", "python3-venv")?;
    let home = target().join("tools").join(name);
    install_once(&home, packages, || {
        command::execute(command::new("python3").args(["-m", "venv"]).arg(&home))?;
        let install = ["install", "--quiet", "--disable-pip-version-check"];
        command::execute(command::new(home.join("bin/pip")).args(install).args(packages))
    })?;
    Ok(home)
}

/// Installs npm packages into the directory `name` without running their scripts, and returns it.
pub(crate) fn install_npm_packages(name: &str, packages: &[&str]) -> Result<PathBuf> {
    require("npm", "npm")?;
    let home = target().join("tools").join(name);
    install_once(&home, packages, || {
        let mut npm = command::new("npm");
        npm.args(["install", "--silent", "--ignore-scripts", "--prefix"]);
        command::execute(npm.arg(&home).args(packages))
    })?;
    Ok(home)
}

/// Installs packages from conda-forge into the environment `name`, and returns its directory.
pub(crate) fn install_conda_packages(name: &str, packages: &[&str]) -> Result<PathBuf> {
    let home = target().join("tools").join(name);
    install_once(&home, packages, || {
        let list = packages.join(" and ");
        ensure!(
            command::exists("micromamba"),
            "`micromamba` is missing; it is needed to install {list}"
        );
        // micromamba rejects an existing directory that is not an environment.
        fs::remove_dir_all(&home)?;
        let mut create = command::new("micromamba");
        create.args([
            "create",
            "--yes",
            "--quiet",
            "--override-channels",
            "--channel",
            "conda-forge",
        ]);
        command::execute(create.arg("--prefix").arg(&home).args(packages))
    })?;
    Ok(home)
}

/// Unpacks Debian packages without their dependencies into the directory `name`, and returns it. An installation would
/// start their services.
pub(crate) fn unpack_debian_packages(name: &str, packages: &[&str]) -> Result<PathBuf> {
    let home = target().join("tools").join(name);
    install_once(&home, packages, || {
        let mut download = command::new("apt-get");
        download.args(["download", "-qq"]).args(packages).current_dir(&home);
        command::execute(&mut download).context("run `apt-get update` first")?;
        for entry in fs::read_dir(&home)? {
            let path = entry?.path();
            if path.extension().is_some_and(|extension| extension == "deb") {
                command::execute(command::new("dpkg-deb").arg("--extract").arg(&path).arg(&home))?;
                fs::remove_file(path)?;
            }
        }
        Ok(())
    })?;
    Ok(home)
}

/// Returns whether Rust's standard library for the target is installed.
pub(crate) fn has_rust_target(rust_target: &str) -> Result<bool> {
    let libraries = command::output("rustc", &["--print", "target-libdir", "--target", rust_target])?;
    Ok(Path::new(libraries.trim()).is_dir())
}

/// Runs `install` unless `home` already holds exactly these packages.
pub(crate) fn install_once(home: &Path, packages: &[&str], install: impl FnOnce() -> Result<()>) -> Result<()> {
    let _lock = lock::acquire("tools")?;
    let stamp = home.join("installed");
    let wanted = packages.join("\n");
    if fs::read_to_string(&stamp).is_ok_and(|installed| installed == wanted) {
        return Ok(());
    }
    fs::create_dir_all(home)?;
    install()?;
    fs::write(&stamp, wanted).with_context(|| format!("cannot write {}", stamp.display()))
}

/// Ensures that `program` is available. If it is missing, installs the Debian package `package` when running as root, and
/// otherwise reports which package to install.
pub(crate) fn require(program: &str, package: &str) -> Result<()> {
    if !command::exists(program) && command::exists("apt-get") && command::output("id", &["-u"])?.trim() == "0" {
        let _lock = lock::acquire(lock::INSTALLATION)?;
        let noninteractive = [("DEBIAN_FRONTEND", "noninteractive")];
        command::run_with("apt-get", &["update", "-qq"], &noninteractive)?;
        let install = ["install", "-qq", "--no-install-recommends", package];
        command::run_with("apt-get", &install, &noninteractive)?;
    }
    ensure!(
        command::exists(program),
        "`{program}` is missing; install it (Debian: apt-get install {package})"
    );
    Ok(())
}
