//! `cargo xtask cost`: counts the work per record of a few fixed loads, and compares it with the stored counts.
//!
//! The loads run on real nodes in the simulator, so neither the machine nor its other work changes the allocations and system calls.

mod counts;
mod load;

use std::fs;
use std::process::{Command, ExitCode};

use anyhow::{Context, Result, ensure};
use clap::Parser;
use klamm_io::sim::CountingAllocator;

use self::counts::Counts;
use self::load::{LOADS, Load};

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

const STORED_PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/costs.txt");

#[derive(Parser)]
#[command(name = "cargo xtask cost", about = "Count the work per record")]
struct Arguments {
    /// Replace the stored counts
    #[arg(long)]
    renew: bool,
    /// Do not count instructions, which needs Valgrind
    #[arg(long, conflicts_with = "renew")]
    no_instructions: bool,
    /// Only run the load with this index
    #[arg(long, hide = true)]
    load: Option<usize>,
    /// Stop that load after its warm-up
    #[arg(long, hide = true)]
    warm_up_only: bool,
}

fn main() -> ExitCode {
    match run(&Arguments::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("cost: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(arguments: &Arguments) -> Result<()> {
    if let Some(index) = arguments.load {
        let load = LOADS.get(index).context("there is no such load")?;
        return load.run(arguments.warm_up_only).map(drop);
    }
    let mut measured = Vec::new();
    for (index, load) in LOADS.iter().enumerate() {
        let mut counts = load.run(false).context(load.name)?;
        if !arguments.no_instructions {
            counts.instructions = Some(count_instructions_per_record(index, load)?);
        }
        measured.push((load.name, counts));
    }
    if arguments.renew {
        fs::write(STORED_PATH, counts::format(&measured)).context(STORED_PATH)?;
    }
    let stored = fs::read_to_string(STORED_PATH).context(STORED_PATH)?;
    let mut risen = Vec::new();
    for (name, counts) in measured {
        let stored =
            Counts::find(&stored, name).with_context(|| format!("{name} has no stored counts; use --renew"))?;
        println!("{name}: {}", counts.compare(&stored));
        risen.extend(counts.exceeds(&stored).then_some(name));
    }
    ensure!(
        risen.is_empty(),
        "a record costs over 5 % more in {}. Remove the extra work, or run `cargo xtask cost --renew` and give the reason in the commit.",
        risen.join(", ")
    );
    Ok(())
}

fn count_instructions_per_record(index: usize, load: &Load) -> Result<f64> {
    let count = |extra: &[&str]| -> Result<f64> {
        let mut valgrind = Command::new("valgrind");
        valgrind.args(["--tool=cachegrind", "--cache-sim=no", "--cachegrind-out-file=/dev/null"]);
        valgrind.arg(std::env::current_exe()?).arg(format!("--load={index}"));
        let output = valgrind.args(extra).output().context("cannot run valgrind")?;
        let report = String::from_utf8_lossy(&output.stderr);
        let total = report.split_once("refs:").filter(|_| output.status.success());
        let total = total.and_then(|(_, rest)| rest.split_whitespace().next()?.replace(',', "").parse().ok());
        total.with_context(|| format!("valgrind failed: {report}"))
    };
    Ok((count(&[])? - count(&["--warm-up-only"])?) / load.records_count() as f64)
}
