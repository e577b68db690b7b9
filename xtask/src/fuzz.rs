//! `cargo xtask fuzz`: builds the targets in `fuzz` with coverage instrumentation, and runs each for a fixed time.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};

use crate::steps::Steps;
use crate::{command, root, target, workspace};

pub(crate) const DEFAULT_SECONDS: u32 = 300;
/// The instrumentation that guides libFuzzer. Unlike the sanitizers, it needs no nightly compiler.
const RUSTFLAGS: [&str; 7] = [
    "-Cpasses=sancov-module",
    "-Cllvm-args=-sanitizer-coverage-level=4",
    "-Cllvm-args=-sanitizer-coverage-inline-8bit-counters",
    "-Cllvm-args=-sanitizer-coverage-pc-table",
    "-Cllvm-args=-sanitizer-coverage-trace-compares",
    "-Ccodegen-units=1",
    "-Cdebug-assertions",
];

#[derive(clap::Args)]
pub(crate) struct Options {
    /// The run time of each target
    #[arg(long, default_value_t = DEFAULT_SECONDS, value_parser = clap::value_parser!(u32).range(1..))]
    seconds: u32,
    /// Run only these targets [default: all]
    targets: Vec<String>,
}

pub(crate) fn run(options: &Options) -> Result<()> {
    Steps::run(|steps| run_steps(steps, &options.targets, options.seconds))
}

/// Runs the selected targets, or all targets if the selection is empty.
pub(crate) fn run_steps(steps: &mut Steps, selected: &[String], seconds: u32) -> Result<()> {
    let files = workspace::files()?;
    let mut names: Vec<String> = files
        .iter()
        .filter_map(|file| file.split_once("/fuzz_targets/")?.1.strip_suffix(".rs"))
        .map(str::to_owned)
        .collect();
    for name in selected {
        ensure!(
            names.contains(name),
            "there is no fuzz target `{name}`; use one of {}",
            names.join(", ")
        );
    }
    names.retain(|name| selected.is_empty() || selected.contains(name));
    let binaries = steps.require("build the fuzz targets", || build(&names))?;
    for name in &names {
        steps.attempt(&format!("fuzz {name} for {seconds} s"), || {
            run_target(&binaries, name, seconds)
        });
    }
    Ok(())
}

/// Type-checks the targets, except for those in `fuzz/services`.
pub(crate) fn check() -> Result<()> {
    command::execute(&mut cargo("check")?)
}

/// Returns the directory of the binaries.
fn build(names: &[String]) -> Result<PathBuf> {
    // An explicit target keeps the instrumentation out of build scripts and macros.
    let host = command::output("rustc", &["--print", "host-tuple"])?;
    let mut build = cargo("build")?;
    build.args(["--release", "--workspace", "--target", host.trim()]);
    build.args(names.iter().map(|name| format!("--bin={name}")));
    command::execute(build.env("RUSTFLAGS", RUSTFLAGS.join(" ")))?;
    Ok(target().join("fuzz").join(host.trim()).join("release"))
}

fn run_target(binaries: &Path, name: &str, seconds: u32) -> Result<()> {
    let corpus = format!("fuzz/corpus/{name}");
    let artifacts = format!("fuzz/artifacts/{name}/");
    fs::create_dir_all(root().join(&corpus))?;
    fs::create_dir_all(root().join(&artifacts))?;
    let mut fuzzer = command::new(binaries.join(name));
    fuzzer.args(["-timeout=60", "-verbosity=0", "-print_final_stats=1"]);
    fuzzer.arg(format!("-max_total_time={seconds}"));
    fuzzer.arg(format!("-artifact_prefix={artifacts}")).arg(corpus);
    let seeds = match name {
        "key_stores" => "crates/wire/tls/tests/golden/stores".to_owned(),
        _ => format!("fuzz/seeds/{name}"),
    };
    if root().join(&seeds).exists() {
        fuzzer.arg(seeds);
    }
    let dictionary = format!("fuzz/dictionaries/{name}.dict");
    if root().join(&dictionary).exists() {
        fuzzer.arg(format!("-dict={dictionary}"));
    }
    command::execute(&mut fuzzer)
}

/// Returns a cargo command for the fuzz workspace, after locking that workspace to the dependency versions that are shipped.
fn cargo(subcommand: &str) -> Result<Command> {
    fs::copy(root().join("Cargo.lock"), root().join("fuzz/Cargo.lock"))?;
    let mut cargo = command::cargo();
    cargo.args([subcommand, "--manifest-path", "fuzz/Cargo.toml", "--target-dir"]);
    cargo.arg(target().join("fuzz"));
    Ok(cargo)
}
