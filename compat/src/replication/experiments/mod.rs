//! Fault experiments on combined nodes with default timeouts: write outages, histories, false alarms and hiccups.
//!
//! All experiments use one [`injector`]. Each runs in a new process inside a [`sandbox`], and needs root and loop devices.

mod bulk_load;
mod delay;
mod distant_replica;
mod false_alarms;
mod fault;
mod hiccups;
mod history;
mod injector;
mod name_server;
mod outage;
mod partition_changes;
mod probe;
mod sandbox;
mod saturation;
mod workers;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use clap::ValueEnum;

use self::fault::Fault;
pub(crate) use self::hiccups::check as hiccups;
use crate::Options;
use crate::case::CaseContext;
use crate::external_tools::Tool;
use crate::node::Implementation::{self, Kafka, Klamm};

#[derive(Debug, clap::Args)]
pub(crate) struct ExperimentOptions {
    /// The duration of each history and false-alarm case, and of `bulk-load` [default: 120, or 30 with --short]
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..=14_400))]
    duration: Option<u64>,
    /// The seed of a history's faults and operations
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// The faults that `gray-failures`, `history-klamm` and `history-mixed` inject
    #[arg(long, value_delimiter = ',', value_name = "FAULTS")]
    faults: Vec<Fault>,
    /// Run only the cells of `hiccups` whose name contains one of these strings
    #[arg(long, value_delimiter = ',', value_name = "FILTERS")]
    cells: Vec<String>,
    /// Only print the seconds without writes during this fault, for the implementation that --against names
    #[arg(long, value_name = "FAULT", hide_possible_values = true)]
    measure_outage: Option<Fault>,
    /// Only run this experiment; the process must have its own namespaces
    #[arg(long, hide = true)]
    experiment: Option<Experiment>,
    #[arg(long, hide = true)]
    experiment_fault: Option<Fault>,
    #[arg(long, hide = true)]
    experiment_directory: Option<PathBuf>,
    #[arg(long, hide = true)]
    experiment_against: Option<Implementation>,
    #[arg(long, hide = true, value_delimiter = ',')]
    experiment_cells: Vec<String>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Experiment {
    Outage,
    Healing,
    History,
    MixedHistory,
    LossyHistory,
    FalseAlarms,
    Hiccups,
    BulkLoad,
    DistantReplica,
}

/// Runs each fault on a new cluster, because the response to a fault backs off after earlier faults.
pub(crate) fn gray_failures(context: &CaseContext<'_>) -> Result<()> {
    let mut failed = Vec::new();
    for fault in selected_faults(context.options, Fault::GRAY_FAILURES) {
        let directory = context.directory.join(value_name(&fault));
        if let Err(e) = spawn(Experiment::Healing, Some(fault), &directory) {
            failed.push(format!("{fault}: {e:#}"));
        }
    }
    ensure!(failed.is_empty(), "{}", failed.join("\n"));
    Ok(())
}

pub(crate) fn history(context: &CaseContext<'_>) -> Result<()> {
    spawn(Experiment::History, None, context.directory)
}

pub(crate) fn mixed_history(context: &CaseContext<'_>) -> Result<()> {
    spawn(Experiment::MixedHistory, None, context.directory)
}

pub(crate) fn lossy_history(context: &CaseContext<'_>) -> Result<()> {
    spawn(Experiment::LossyHistory, None, context.directory)
}

pub(crate) fn saturated_cpu(context: &CaseContext<'_>) -> Result<()> {
    spawn(Experiment::FalseAlarms, Some(Fault::SaturatedCpu), context.directory)
}

pub(crate) fn saturated_disk(context: &CaseContext<'_>) -> Result<()> {
    spawn(Experiment::FalseAlarms, Some(Fault::SaturatedDisk), context.directory)
}

pub(crate) fn slow_network(context: &CaseContext<'_>) -> Result<()> {
    spawn(Experiment::FalseAlarms, Some(Fault::SlowNetwork), context.directory)
}

pub(crate) fn bulk_load(context: &CaseContext<'_>) -> Result<()> {
    spawn(Experiment::BulkLoad, None, context.directory)
}

pub(crate) fn new_distant_replica(context: &CaseContext<'_>) -> Result<()> {
    let against = format!("--experiment-against={}", value_name(&context.implementation));
    spawn_with(Experiment::DistantReplica, vec![against], context.directory)
}

/// Runs the single experiment that the options request. Returns `None` if they request none.
pub(crate) fn run_requested(options: &Options) -> Option<Result<()>> {
    match options.experiments.experiment {
        Some(experiment) => Some(run_in_sandbox(experiment, options)),
        None => options
            .experiments
            .measure_outage
            .map(|fault| measure_outage(fault, options)),
    }
}

fn measure_outage(fault: Fault, options: &Options) -> Result<()> {
    if measured_implementation(options)? == Kafka {
        Tool::ApacheKafka.install()?;
    }
    Tool::Nftables.install()?;
    let mut directory = tempfile::Builder::new().prefix("compat-outage-").tempdir()?;
    let result = spawn(Experiment::Outage, Some(fault), directory.path());
    directory.disable_cleanup(options.keep || result.is_err());
    result
}

fn spawn(experiment: Experiment, fault: Option<Fault>, directory: &Path) -> Result<()> {
    let fault = fault.map(|fault| format!("--experiment-fault={fault}"));
    spawn_with(experiment, fault.into_iter().collect(), directory)
}

/// Runs an experiment in a sandbox, with `arguments` in addition to those of this process.
fn spawn_with(experiment: Experiment, mut arguments: Vec<String>, directory: &Path) -> Result<()> {
    std::fs::create_dir_all(directory)?;
    arguments.extend([
        format!("--experiment={}", value_name(&experiment)),
        format!("--experiment-directory={}", directory.display()),
    ]);
    arguments.extend(std::env::args().skip(1));
    sandbox::run(&arguments).with_context(|| format!("the experiment in {}", directory.display()))
}

fn run_in_sandbox(experiment: Experiment, options: &Options) -> Result<()> {
    let own = &options.experiments;
    let directory = own
        .experiment_directory
        .as_deref()
        .context("--experiment-directory is missing")?;
    let fault = own.experiment_fault.context("--experiment-fault is missing");
    let implementation = own.experiment_against.context("--experiment-against is missing");
    let duration = Duration::from_secs(own.duration.unwrap_or(if options.short { 30 } else { 120 }));
    let schedule = history::Schedule {
        seed: own.seed,
        duration,
        faults: selected_faults(options, &[Fault::GRAY_FAILURES, Fault::CLEAN_FAILURES].concat()),
    };
    sandbox::prepare(directory)?;
    match experiment {
        Experiment::Outage => outage::measure(directory, measured_implementation(options)?, fault?),
        Experiment::Healing => outage::check_healing(directory, fault?),
        Experiment::History => history::check(directory, Klamm, &schedule),
        Experiment::MixedHistory => history::check(directory, Kafka, &schedule),
        Experiment::LossyHistory => history::check_loss_is_detected(directory, own.seed),
        Experiment::FalseAlarms => false_alarms::check(directory, fault?, duration),
        Experiment::Hiccups => hiccups::run_cells(directory, implementation?, &own.experiment_cells, options),
        Experiment::DistantReplica => distant_replica::check(directory, implementation?),
        Experiment::BulkLoad => bulk_load::check(directory, duration),
    }
}

fn measured_implementation(options: &Options) -> Result<Implementation> {
    match options.against.implementations() {
        [implementation] => Ok(*implementation),
        _ => bail!("--measure-outage needs --against kafka or --against klamm"),
    }
}

fn selected_faults(options: &Options, default: &[Fault]) -> Vec<Fault> {
    match options.experiments.faults.as_slice() {
        [] => default.to_vec(),
        faults => faults.to_vec(),
    }
}

/// Returns the name of a value on the command line.
fn value_name(value: &impl ValueEnum) -> String {
    let name = value.to_possible_value().map(|value| value.get_name().to_owned());
    name.unwrap_or_default()
}
