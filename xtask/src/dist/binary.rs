//! Inspects a `klamm` binary: its architecture, its version, and the system libraries that it needs.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};

use super::VERSION;
use super::toolchain::{GLIBC_MINOR, Toolchain};
use crate::{command, programs};

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Architecture {
    #[value(name = "x86_64", alias = "amd64")]
    X86_64,
    #[value(alias = "arm64")]
    Aarch64,
}

impl Architecture {
    pub(crate) const ALL: [Self; 2] = [Self::X86_64, Self::Aarch64];

    /// Returns the name that Linux, Rust and Python use.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::X86_64 => "x86_64",
            Self::Aarch64 => "aarch64",
        }
    }

    /// Returns the name that Debian and OCI images use.
    pub(super) fn debian_name(self) -> &'static str {
        match self {
            Self::X86_64 => "amd64",
            Self::Aarch64 => "arm64",
        }
    }

    /// Returns the name that Node.js uses.
    pub(super) fn node_name(self) -> &'static str {
        match self {
            Self::X86_64 => "x64",
            Self::Aarch64 => "arm64",
        }
    }

    pub(super) fn rust_target(self) -> String {
        format!("{}-unknown-linux-gnu", self.name())
    }

    pub(crate) fn is_native(self) -> bool {
        self.name() == std::env::consts::ARCH
    }

    fn of_file(path: &Path) -> Result<Self> {
        let mut header = Vec::new();
        let read = File::open(path).and_then(|file| file.take(20).read_to_end(&mut header));
        read.with_context(|| format!("cannot read {}", path.display()))?;
        // The last two bytes are the field `e_machine` of the ELF header.
        match header[..] {
            [0x7f, b'E', b'L', b'F', .., 62, 0] => Ok(Self::X86_64),
            [0x7f, b'E', b'L', b'F', .., 183, 0] => Ok(Self::Aarch64),
            _ => bail!("{} is not a Linux binary for x86_64 or aarch64", path.display()),
        }
    }
}

pub(super) struct Binary {
    pub(super) path: PathBuf,
    pub(super) architecture: Architecture,
    pub(super) linkage: Linkage,
    /// The commit that `klamm --version` reports.
    pub(super) commit: String,
}

/// The requirements of a binary on the dynamic linker.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Linkage {
    /// The minor version of the oldest glibc 2 that the packages support.
    pub(super) glibc_minor: u32,
    /// The needed libraries other than glibc and libgcc.
    other_libraries: Vec<String>,
    has_search_path: bool,
}

impl Binary {
    pub(super) fn inspect(path: &Path) -> Result<Self> {
        let architecture = Architecture::of_file(path)?;
        let path = path.canonicalize()?;
        programs::require("readelf", "binutils")?;
        let mut readelf = command::new("readelf");
        readelf
            .env("LC_ALL", "C")
            .args(["--wide", "--dynamic", "--version-info"]);
        let linkage = Linkage::parse(&command::capture(readelf.arg(&path))?);
        ensure!(
            linkage.other_libraries.is_empty(),
            "{} needs {}, which the packages do not provide",
            path.display(),
            linkage.other_libraries.join(", ")
        );
        let mut binary = Self {
            path,
            architecture,
            linkage,
            commit: String::new(),
        };
        let line = binary.output(&["--version"])?;
        let mut words = line.split([' ', '(', ')', '\n']).filter(|word| !word.is_empty());
        let is_expected = words.next() == Some("klamm") && words.next() == Some(VERSION);
        ensure!(
            is_expected,
            "{} reports `{}`, not klamm {VERSION}",
            binary.path.display(),
            line.trim()
        );
        binary.commit = words.nth(1).unwrap_or("unknown").to_owned();
        Ok(binary)
    }

    /// Checks that the binary runs on every supported system.
    pub(super) fn check_portable(&self) -> Result<()> {
        let path = self.path.display();
        let minor = self.linkage.glibc_minor;
        ensure!(
            minor <= GLIBC_MINOR,
            "{path} needs glibc 2.{minor}, but a release must run on 2.{GLIBC_MINOR}"
        );
        ensure!(
            !self.linkage.has_search_path,
            "{path} searches for libraries in a directory of the build machine"
        );
        Ok(())
    }

    /// Runs the binary, under QEMU if it is for another architecture, and returns its standard output.
    pub(super) fn output(&self, arguments: &[&str]) -> Result<String> {
        if self.architecture.is_native() {
            return command::capture(command::new(&self.path).args(arguments));
        }
        let mut emulator = Toolchain::install(self.architecture)?.emulator()?;
        command::capture(emulator.arg(&self.path).args(arguments))
    }
}

impl Linkage {
    /// Parses the output of `readelf --dynamic --version-info`.
    fn parse(text: &str) -> Self {
        let versions = text.split("Name: GLIBC_2.").skip(1);
        let minors = versions.filter_map(|rest| rest.split(['.', ' ']).next()?.parse().ok());
        let libraries = text.split("Shared library: [").skip(1);
        let libraries = libraries.filter_map(|rest| rest.split(']').next());
        let is_standard = |name: &&str| STANDARD_LIBRARIES.iter().any(|prefix| name.starts_with(prefix));
        Self {
            glibc_minor: minors.fold(GLIBC_MINOR, u32::max),
            other_libraries: libraries.filter(|name| !is_standard(name)).map(str::to_owned).collect(),
            has_search_path: text.contains("(RPATH)") || text.contains("(RUNPATH)"),
        }
    }
}

const STANDARD_LIBRARIES: [&str; 8] = [
    "ld-linux",
    "libc.so",
    "libdl.so",
    "libgcc_s.so",
    "libm.so",
    "libpthread.so",
    "librt.so",
    "libutil.so",
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_linkage_is_read_from_the_dynamic_section() {
        let old = " 0x01 (NEEDED)  Shared library: [libc.so.6]\n  0x10:   Name: GLIBC_2.3.4  Flags: none  Version: 9\n";
        let new = " 0x01 (NEEDED)  Shared library: [libgssapi_krb5.so.2]\n 0x1d (RUNPATH)  Library runpath: [/opt/lib]\n  \
                   0x20:   Name: GLIBC_2.34  Flags: none  Version: 3\n";
        let linkage = |glibc_minor, libraries: &[&str], has_search_path| Linkage {
            glibc_minor,
            other_libraries: libraries.iter().map(|name| (*name).to_owned()).collect(),
            has_search_path,
        };
        assert_eq!(Linkage::parse(old), linkage(28, &[], false));
        assert_eq!(
            Linkage::parse(&format!("{new}{old}")),
            linkage(34, &["libgssapi_krb5.so.2"], true)
        );
    }

    #[test]
    fn only_linux_binaries_have_an_architecture() {
        assert!(
            Architecture::of_file(&std::env::current_exe().unwrap())
                .unwrap()
                .is_native()
        );
        let error = Architecture::of_file(&crate::root().join("Cargo.toml")).unwrap_err();
        assert!(
            error
                .to_string()
                .ends_with("is not a Linux binary for x86_64 or aarch64")
        );
    }
}
