//! Profile-guided optimization: runs short benchmark workloads on an instrumented binary, and compiles again with their counts.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use super::toolchain::Toolchain;
use super::{Release, files};
use crate::{bench, command, programs};

/// The workloads that cover the request paths of a broker. None of them needs a JVM or root.
const WORKLOADS: &str = "produce,fetch,small,e2e,members,beats,commit,catch-up,transactions,shares,tls,handshakes,\
                         replicas,steady,steady-single,fan-out,secured";
/// The benchmark kills most of its nodes, so the counters live in a mapped file instead of being written at exit. That needs
/// this option, and `%c` in the file name. With `%m`, all processes share one file.
const MAPPED_COUNTERS: &str = "-Cllvm-args=-runtime-counter-relocation";
const COUNTER_FILE: &str = "%m%c.profraw";
/// The targets of indirect calls are not kept in the mapped file, so neither build may expect them.
const NO_VALUE_PROFILE: &str = "-Cllvm-args=-disable-vp";

/// Builds the optimized binary for this machine's architecture, and returns its path.
pub(super) fn build(toolchain: &Toolchain, release: &Release) -> Result<PathBuf> {
    let profile = train(toolchain, &release.commit, &release.staging)?;
    // Cargo does not watch the input files of registry crates, so a new profile needs a new name.
    let named = profile.with_file_name(format!("{}.profdata", files::sha256(&profile)?));
    std::fs::rename(&profile, &named)?;
    let use_profile = format!("-Cprofile-use={}", named.display());
    toolchain.build(&release.commit, &[&use_profile, NO_VALUE_PROFILE])
}

/// Builds and runs the instrumented binary, and returns the path of its profile.
fn train(toolchain: &Toolchain, commit: &str, staging: &Path) -> Result<PathBuf> {
    // Find a missing tool before the long build.
    let merger = install_merger()?;
    ensure!(
        command::exists("go"),
        "the load generator of profile-guided optimization needs Go; install it, or pass --no-pgo"
    );
    bench::build_harness()?;

    let instrumented = toolchain.build(commit, &["-Cprofile-generate", MAPPED_COUNTERS, NO_VALUE_PROFILE])?;
    let counters = staging.join("counters");
    let mut benchmark = bench::harness();
    benchmark.args(["--short", "--only", WORKLOADS]);
    benchmark.env("KLAMM_BINARY", instrumented);
    bench::execute(benchmark.env("LLVM_PROFILE_FILE", counters.join(COUNTER_FILE)))?;

    // A sparse profile omits the functions that never ran, so they are compiled as usual instead of for size.
    let profile = staging.join("klamm.profdata");
    let inputs = files::list(&counters).context("the instrumented binary wrote no counters")?;
    let mut merge = command::new(merger);
    merge.args(["merge", "--sparse", "--output"]).arg(&profile);
    command::execute(merge.args(inputs.iter().map(|name| counters.join(name))))?;
    Ok(profile)
}

/// Installs the `llvm-profdata` of the compiler's LLVM, because the format of the counters changes between major versions.
fn install_merger() -> Result<PathBuf> {
    let description = command::output("rustc", &["--version", "--verbose"])?;
    let major = llvm_major_version(&description).context("rustc does not report its LLVM version")?;
    let home = programs::install_conda_packages("llvm-tools", &[&format!("llvm-tools={major}")])?;
    Ok(home.join("bin/llvm-profdata"))
}

fn llvm_major_version(description: &str) -> Option<u32> {
    let (_, version) = description.split_once("LLVM version: ")?;
    version.split('.').next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_llvm_version_is_read_from_the_compiler_description() {
        assert_eq!(llvm_major_version("release: 1.95.0\nLLVM version: 22.1.2\n"), Some(22));
        assert_eq!(llvm_major_version("release: 1.95.0\n"), None);
    }
}
