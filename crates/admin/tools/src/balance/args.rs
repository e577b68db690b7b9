//! The command line of `klamm balance`, and the options that `klamm brokers` shares with it.

use std::time::Duration;

use clap::builder::RangedU64ValueParser;
use clap::{Args, Subcommand, ValueHint, value_parser};
use klamm_balancer::Settings;
use klamm_planner::Goal;

use crate::value_parsers::{byte_rate, one_of, percent, seconds};

#[derive(Args)]
pub(crate) struct BalanceArgs {
    #[command(subcommand)]
    pub(super) action: Action,
}

#[derive(Subcommand)]
pub(super) enum Action {
    /// Show the moves that would balance the cluster
    Plan {
        #[command(flatten)]
        goals: GoalArgs,
        #[command(flatten)]
        limits: LimitArgs,
        /// Save the plan as Kafka's reassignment JSON
        #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
        output: Option<String>,
        /// Print the plan as JSON
        #[arg(long)]
        json: bool,
        /// List all partitions instead of the first few
        #[arg(long)]
        verbose: bool,
    },
    /// Balance the cluster, and wait until that is done
    Apply {
        #[command(flatten)]
        goals: GoalArgs,
        #[command(flatten)]
        limits: LimitArgs,
        #[command(flatten)]
        execution: ExecutionArgs,
        #[command(flatten)]
        wait: WaitArgs,
        /// List all partitions instead of the first few
        #[arg(long)]
        verbose: bool,
    },
    /// Show the moves in progress, and why a move is stuck
    Status {
        #[command(flatten)]
        disk: DiskArgs,
        /// Print the status as JSON
        #[arg(long)]
        json: bool,
        /// List all partitions instead of the first few
        #[arg(long)]
        verbose: bool,
    },
    /// Cancel the balancer's moves and remove its throttles
    Cancel(WaitArgs),
}

#[derive(Args, Clone, Default)]
pub(crate) struct GoalArgs {
    /// The goals to meet [default: all]
    #[arg(long, value_name = "GOAL,...", value_delimiter = ',', value_parser = one_of(Goal::ALL.map(|goal| (goal.name(), goal))))]
    goals: Option<Vec<Goal>>,
    /// Relieve only the full disks of this broker; implies --goals capacity
    #[arg(long, value_name = "ID", value_parser = value_parser!(i32).range(0..))]
    broker: Option<i32>,
    /// The tolerated difference between two brokers, relative to the mean [default: 10]
    #[arg(long, value_name = "PERCENT", value_parser = percent(1..=100))]
    tolerance: Option<u8>,
    /// Topics that are not balanced; a trailing * matches any suffix
    #[arg(long, value_name = "TOPIC,...", value_delimiter = ',')]
    exclude_topics: Vec<String>,
    /// Use the assignment in this file instead of planning one
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    #[arg(conflicts_with_all = ["goals", "broker", "tolerance", "exclude_topics"])]
    pub(super) reassignment_json_file: Option<String>,
}

#[derive(Args, Clone, Copy, Default)]
pub(crate) struct LimitArgs {
    /// The maximum rate at which a broker copies existing data [default: 100MiB]
    #[arg(long, value_name = "BYTES_PER_SECOND", value_parser = byte_rate(1000..=1 << 50))]
    throttle: Option<u64>,
    #[command(flatten)]
    disk: DiskArgs,
    /// Accept that a partition ends up in fewer racks than before
    #[arg(long)]
    allow_fewer_racks: bool,
}

#[derive(Args, Clone, Copy, Default)]
pub(super) struct DiskArgs {
    /// The disk usage that no move may exceed [default: 85]
    #[arg(long, value_name = "PERCENT", value_parser = percent(10..=100))]
    disk_limit: Option<u8>,
}

#[derive(Args, Clone, Copy, Default)]
pub(crate) struct ExecutionArgs {
    /// The maximum number of large replicas that a broker receives concurrently [default: 4]
    #[arg(long, value_name = "COUNT", value_parser = RangedU64ValueParser::<usize>::new().range(1..=100))]
    moves_per_broker: Option<usize>,
    /// Move the other partitions although some partitions are offline
    #[arg(long)]
    pub(super) ignore_offline: bool,
}

#[derive(Args, Clone, Copy, Default)]
pub(crate) struct WaitArgs {
    /// Stop waiting after this time; moves in progress continue [default: no limit]
    #[arg(long, value_name = "DURATION", value_parser = seconds)]
    pub(super) timeout: Option<Duration>,
}

/// The options of one action. Those that the action does not have keep their defaults.
#[derive(Default)]
pub(crate) struct SessionOptions {
    pub(crate) goals: GoalArgs,
    pub(crate) limits: LimitArgs,
    pub(crate) execution: ExecutionArgs,
    pub(crate) wait: WaitArgs,
    pub(crate) waits_for_stop: bool,
    pub(crate) is_verbose: bool,
    pub(crate) prints_json: bool,
}

impl Action {
    pub(super) fn to_session_options(&self) -> SessionOptions {
        let mut options = SessionOptions::default();
        match self {
            Self::Plan {
                goals,
                limits,
                json,
                verbose,
                ..
            } => {
                options.goals = goals.clone();
                options.limits = *limits;
                options.prints_json = *json;
                options.is_verbose = *verbose;
            }
            Self::Apply {
                goals,
                limits,
                execution,
                wait,
                verbose,
            } => {
                options.goals = goals.clone();
                options.limits = *limits;
                options.execution = *execution;
                options.wait = *wait;
                options.is_verbose = *verbose;
            }
            Self::Status { disk, json, verbose } => {
                options.limits.disk = *disk;
                options.prints_json = *json;
                options.is_verbose = *verbose;
            }
            Self::Cancel(wait) => options.wait = *wait,
        }
        options
    }
}

impl SessionOptions {
    /// Overrides the cluster's settings with the command line.
    pub(super) fn override_settings(&self, settings: &mut Settings) {
        let Self { goals, limits, .. } = self;
        settings.throttle = limits.throttle.unwrap_or(settings.throttle);
        settings.moves_per_broker = self.execution.moves_per_broker.unwrap_or(settings.moves_per_broker);
        let options = &mut settings.options;
        options.disk_limit_percent = limits.disk.disk_limit.unwrap_or(options.disk_limit_percent);
        options.allows_fewer_racks = limits.allow_fewer_racks;
        options.tolerance_percent = goals.tolerance.unwrap_or(options.tolerance_percent);
        options.relieved_broker = goals.broker;
        let excluded = goals.exclude_topics.iter().map(|topic| topic.trim().to_owned());
        options
            .excluded_topics
            .extend(excluded.filter(|topic| !topic.is_empty()));
        if let Some(selected) = goals.goals.clone().or(goals.broker.map(|_| vec![Goal::Capacity])) {
            options.goals = selected;
        }
    }
}
