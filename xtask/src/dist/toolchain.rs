//! Builds the binary for an old glibc, with conda-forge's GCC and system root for the target architecture.
//!
//! A binary needs the glibc that it was linked with, so the build machine's own C compiler cannot be used.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::binary::Architecture;
use super::files;
use crate::{command, programs, root, target};

/// The minor version of the oldest supported glibc, which is that of RHEL 8 and Debian 10.
pub(super) const GLIBC_MINOR: u32 = 28;
/// A separate target directory, so that these builds and those with the machine's compiler keep their caches.
const BUILD_DIRECTORY: &str = "dist-build";

pub(crate) struct Toolchain {
    architecture: Architecture,
    home: PathBuf,
}

/// Returns the requested architectures or, by default, those for which Rust can compile.
pub(super) fn select_architectures(requested: &[Architecture]) -> Result<Vec<Architecture>> {
    let mut selected = Vec::new();
    for architecture in Architecture::ALL {
        let rust_target = architecture.rust_target();
        let is_installed = programs::has_rust_target(&rust_target)?;
        let remedy = format!("run `rustup target add {rust_target}`");
        if requested.contains(&architecture) {
            ensure!(
                is_installed,
                "Rust's standard library for {rust_target} is missing; {remedy}"
            );
            selected.push(architecture);
        } else if requested.is_empty() && is_installed {
            selected.push(architecture);
        } else if requested.is_empty() {
            eprintln!("xtask: skipping {}; to build it, {remedy}", architecture.name());
        }
    }
    Ok(selected)
}

/// Returns the replacements for the build machine's directories, which messages and assertions would otherwise embed in the binary.
fn path_mappings() -> Result<[String; 3]> {
    let cargo_home = std::env::var("CARGO_HOME").context("CARGO_HOME is not set; run this task as `cargo xtask`")?;
    Ok([
        format!("{cargo_home}=/cargo"),
        format!("{}=/klamm", root().display()),
        format!("{}=/target", target().display()),
    ])
}

/// Returns the newest version that could be installed and tested for the target.
fn gcc_version(architecture: Architecture) -> &'static str {
    match architecture {
        Architecture::X86_64 => "16.2.0",
        Architecture::Aarch64 => "15.2.0",
    }
}

impl Toolchain {
    pub(crate) fn install(architecture: Architecture) -> Result<Self> {
        let platform = match architecture {
            Architecture::X86_64 => "linux-64",
            Architecture::Aarch64 => "linux-aarch64",
        };
        let compiler = format!("gcc_impl_{platform}={}", gcc_version(architecture));
        let sysroot = format!("sysroot_{platform}=2.{GLIBC_MINOR}");
        let home = programs::install_conda_packages(&format!("gcc-{}", architecture.name()), &[&compiler, &sysroot])?;
        let toolchain = Self { architecture, home };
        // This file differs from GCC's built-in defaults only in adding the environment's `lib` to the binary's RPATH.
        files::remove(&toolchain.compiler_directory().join("specs"))?;
        Ok(toolchain)
    }

    /// Builds the binary with the profile `dist`, and returns its path.
    pub(super) fn build(&self, commit: &str) -> Result<PathBuf> {
        let mut cargo = self.cargo("build");
        let inherited = std::env::var("RUSTFLAGS").unwrap_or_default();
        let mut all = Vec::from_iter(inherited.split_whitespace().map(str::to_owned));
        all.extend(self.linker_options()?);
        let mappings = path_mappings()?;
        all.extend(mappings.iter().map(|mapping| format!("--remap-path-prefix={mapping}")));
        // This separator keeps paths with spaces intact.
        cargo.env("CARGO_ENCODED_RUSTFLAGS", all.join("\x1f"));
        let c_options = mappings.map(|mapping| format!("'-ffile-prefix-map={mapping}'"));
        cargo
            .env("CFLAGS", c_options.join(" "))
            .env("CC_SHELL_ESCAPED_FLAGS", "1");
        // Some C libraries embed the time of their compilation.
        cargo.env("SOURCE_DATE_EPOCH", "0");
        cargo.args(["--profile", "dist", "--package", "klamm"]);
        command::execute(cargo.env("KLAMM_COMMIT", commit))?;
        let directory = target().join(BUILD_DIRECTORY).join(self.architecture.rust_target());
        Ok(directory.join("dist/klamm"))
    }

    /// Selects the LLD of the Rust toolchain, which merges identical functions. It is the default linker on x86-64, but not
    /// together with another C compiler.
    fn linker_options(&self) -> Result<Vec<String>> {
        let libraries = command::output("rustc", &["--print", "target-libdir"])?;
        let directory = Path::new(libraries.trim()).with_file_name("bin/gcc-ld");
        if self.architecture != Architecture::X86_64 || !directory.is_dir() {
            return Ok(Vec::new());
        }
        Ok(vec![
            format!("-Clink-arg=-B{}", directory.display()),
            "-Clink-arg=-fuse-ld=lld".to_owned(),
        ])
    }

    /// Runs the tests of the record and log formats under QEMU, because checksums and codecs have code per architecture.
    pub(crate) fn test_formats(&self) -> Result<()> {
        let emulator = self.emulator()?;
        let words = std::iter::once(emulator.get_program()).chain(emulator.get_args());
        let words: Vec<String> = words.map(|word| word.to_string_lossy().into_owned()).collect();
        // A JSON array of strings is valid TOML, and keeps paths with spaces intact.
        let runner = format!(
            "target.{}.runner={}",
            self.architecture.rust_target(),
            serde_json::to_string(&words)?
        );
        let mut cargo = self.cargo("test");
        cargo.args(["--config", &runner, "--tests", "--no-fail-fast"]);
        cargo.args(["--package", "klamm-records", "--package", "klamm-log"]);
        // This test executes its own binary, which the kernel cannot run, and would measure the emulator's memory.
        command::execute(cargo.args(["--", "--skip", "bombs_are_rejected_without_buffering"]))
    }

    fn cargo(&self, subcommand: &str) -> Command {
        let rust_target = self.architecture.rust_target();
        let mut cargo = command::cargo();
        cargo.args([subcommand, "--locked", "--target", &rust_target]);
        cargo.arg("--target-dir").arg(target().join(BUILD_DIRECTORY));
        let suffix = rust_target.replace('-', "_");
        cargo.env(
            format!("CARGO_TARGET_{}_LINKER", suffix.to_uppercase()),
            self.program("gcc"),
        );
        cargo.env(format!("CC_{suffix}"), self.program("gcc"));
        cargo.env(format!("AR_{suffix}"), self.program("ar"));
        cargo
    }

    /// Returns the search path of the libraries that the binary needs: the old glibc's directory, followed by that of libgcc.
    pub(crate) fn library_path(&self) -> Result<OsString> {
        let directories = [self.sysroot().join("lib64"), self.compiler_directory()];
        Ok(std::env::join_paths(directories)?)
    }

    fn compiler_directory(&self) -> PathBuf {
        self.home
            .join("lib/gcc")
            .join(self.prefix())
            .join(gcc_version(self.architecture))
    }

    fn sysroot(&self) -> PathBuf {
        self.home.join(self.prefix()).join("sysroot")
    }

    /// Returns a command that runs a binary of this architecture under QEMU.
    pub(crate) fn emulator(&self) -> Result<Command> {
        let program = format!("qemu-{}", self.architecture.name());
        programs::require(&program, "qemu-user")?;
        let mut qemu = command::new(program);
        let mut variable = OsString::from("LD_LIBRARY_PATH=");
        variable.push(self.library_path()?);
        qemu.arg("-L").arg(self.sysroot()).arg("-E").arg(variable);
        Ok(qemu)
    }

    fn program(&self, name: &str) -> PathBuf {
        self.home.join(format!("bin/{}-{name}", self.prefix()))
    }

    fn prefix(&self) -> String {
        format!("{}-conda-linux-gnu", self.architecture.name())
    }
}
