//! The command line and the connection that `klamm balance` and `klamm brokers` have in common.

use std::ops::RangeInclusive;
use std::time::Duration;

use klamm_balancer::{Cluster, Observer, RunHolder, RunRequest, Settings};
use klamm_client::Admin;
use klamm_io::{Monotonic, time};
use klamm_planner::Goal;

use super::execution::{NO_LIMIT, TIMED_OUT};
use crate::failure::{Failure, Outcome, bail_usage, failure};
use crate::options::{Opt, Options};
use crate::terminal::{ShutdownSignals, Terminal};
use crate::{admin, client_properties, properties, suggestion};

/// The options that both tools have.
pub(crate) mod options {
    pub(crate) use crate::common_options::COMMAND_CONFIG;
    use crate::options::{Opt, flag, integer, long, text};

    pub(crate) const BOOTSTRAP_SERVER: Opt = text(
        "bootstrap-server",
        "HOST1:PORT1,...",
        "The brokers to connect to. (default: the selected profile, or localhost:9092)",
    );
    pub(crate) const THROTTLE: Opt = long(
        "throttle",
        "bytes per second",
        "The maximum rate at which a broker copies existing data. (default: 104857600)",
    );
    pub(crate) const MOVES_PER_BROKER: Opt = integer(
        "moves-per-broker",
        "count",
        "The maximum number of large replicas that a broker receives concurrently. (default: 4)",
    );
    pub(crate) const DISK_LIMIT: Opt = integer(
        "disk-limit",
        "percent",
        "The disk usage that no move may exceed. (default: 85)",
    );
    pub(crate) const ALLOW_FEWER_RACKS: Opt = flag(
        "allow-fewer-racks",
        "Accept that a partition ends up in fewer racks than before.",
    );
    pub(crate) const IGNORE_OFFLINE: Opt = flag(
        "ignore-offline",
        "Move the other partitions although some partitions are offline.",
    );
    pub(crate) const TIMEOUT: Opt = integer(
        "timeout",
        "seconds",
        "Stop waiting after this time. Moves in progress continue. (default: no limit)",
    );
    pub(crate) const VERBOSE: Opt = flag("verbose", "List all partitions instead of the first few.");
}

/// A subcommand.
pub(crate) struct Action {
    pub(crate) name: &'static str,
    pub(crate) about: &'static str,
    /// The names of its options apart from the connection options, separated by spaces.
    pub(crate) options: &'static str,
}

pub(crate) struct Session {
    pub(crate) admin: Admin,
    pub(crate) cluster: Cluster,
    pub(crate) observer: Observer,
    /// The cluster's `klamm.balancer.*` settings, overridden by the command line.
    pub(crate) request: RunRequest,
    pub(crate) deadline: Option<Monotonic>,
    pub(crate) is_verbose: bool,
    pub(crate) prints_json: bool,
    /// The signal handlers, or `None` while a signal still ends the process by itself.
    pub(crate) signals: Option<ShutdownSignals>,
}

/// The settings on the command line. They are parsed before the tool connects, so that a mistake is reported immediately.
#[derive(Default)]
struct Overrides {
    throttle: Option<u64>,
    moves_per_broker: Option<usize>,
    disk_limit: Option<u8>,
    tolerance: Option<u8>,
    broker: Option<i32>,
    goals: Option<Vec<Goal>>,
    excluded_topics: Vec<String>,
}

impl Action {
    pub(crate) fn accepts(&self, option: &str) -> bool {
        ["bootstrap-server", "command-config"]
            .into_iter()
            .chain(self.options.split_whitespace())
            .any(|name| name == option)
    }

    /// Parses a command line whose first operand is one of `actions`, and returns the action's name with the options.
    pub(crate) fn parse(
        about: &str,
        table: &'static [Opt],
        actions: &[Self],
        args: &[String],
        terminal: &mut Terminal<'_>,
    ) -> Result<(&'static str, Options), Failure> {
        let options = Options::parse_own(table, args)?;
        options.handle_help_and_version(about, terminal)?;
        let word = options
            .operands()
            .first()
            .ok_or_else(|| Failure::Help(about.to_owned()))?;
        let Some(action) = actions.iter().find(|action| action.name == word) else {
            let names = actions.iter().map(|action| action.name);
            let hint = suggestion::closest(word, names.clone()).map(|name| format!(" Did you mean {name}?"));
            let names = names.collect::<Vec<_>>().join(", ");
            bail_usage!("'{word}' is not one of {names}.{}", hint.unwrap_or_default());
        };
        if let Some(name) = options.given_names().find(|name| !action.accepts(name)) {
            bail_usage!("--{name} cannot be used with {}.", action.name);
        }
        Ok((action.name, options))
    }
}

impl Session {
    pub(crate) async fn open(options: &Options, terminal: &mut Terminal<'_>) -> Result<Self, Failure> {
        let overrides = Overrides::parse(options)?;
        let timeout = number(options, "timeout", 0..=u32::MAX)?.map(|seconds| Duration::from_secs(seconds.into()));
        let deadline = timeout.map(|timeout| terminal.io.clock.monotonic().plus(timeout));
        let servers = options.value("bootstrap-server")?.unwrap_or_default();
        let properties = properties::from_option(options, "command-config", terminal)?;
        let mut properties = client_properties::prepare(terminal, &properties)?;
        properties::set_default(&mut properties, "client.id", "klamm-balance");
        let client = admin::broker_client(&terminal.io, servers, &properties)?;
        let cluster = Cluster::for_client(client.clone());
        let Ok(settings) = time::timeout(timeout.unwrap_or(NO_LIMIT), Settings::of_cluster(&cluster)).await else {
            terminal.error_line(format!("Timed out while connecting to {servers}. Nothing was changed."))?;
            return Err(Failure::Exit(TIMED_OUT));
        };
        let mut settings = settings?;
        overrides.apply(&mut settings);
        settings.options.allows_fewer_racks = is_given(options, "allow-fewer-racks");
        Ok(Self {
            admin: Admin::new(client),
            observer: Observer::new(cluster.clone()),
            cluster,
            request: RunRequest {
                holder: RunHolder::Tool,
                settings,
                assignments: None,
                ignores_offline: is_given(options, "ignore-offline"),
            },
            deadline,
            is_verbose: is_given(options, "verbose"),
            prints_json: is_given(options, "json"),
            signals: None,
        })
    }

    /// Returns the signal handlers in `slot`, installing them on first use. They are kept for the whole command, so that a
    /// signal between two waits ends the next wait.
    pub(crate) fn signals<'a>(
        slot: &'a mut Option<ShutdownSignals>,
        terminal: &Terminal<'_>,
    ) -> Result<&'a mut ShutdownSignals, Failure> {
        let signals = slot.take().map_or_else(|| terminal.listen_for_signals(), Ok)?;
        Ok(slot.insert(signals))
    }
}

impl Overrides {
    fn parse(options: &Options) -> Result<Self, Failure> {
        let list = |name: &str| -> Result<Option<Vec<String>>, Failure> {
            let text = if is_given(options, name) {
                options.value(name)?
            } else {
                None
            };
            Ok(text.map(|text| {
                text.split(',')
                    .map(str::trim)
                    .filter(|item| !item.is_empty())
                    .map(str::to_owned)
                    .collect()
            }))
        };
        let goal = |name: String| {
            let names = Goal::ALL.map(Goal::name).join(", ");
            Goal::from_name(&name).ok_or_else(|| failure!("'{name}' is not a goal. The goals are {names}."))
        };
        check_file_options(options)?;
        Ok(Self {
            throttle: number(options, "throttle", 1000..=1 << 50)?,
            moves_per_broker: number(options, "moves-per-broker", 1..=100)?,
            disk_limit: number(options, "disk-limit", 10..=100)?,
            tolerance: number(options, "tolerance", 1..=100)?,
            broker: number(options, "broker", 0..=i32::MAX)?,
            goals: list("goals")?
                .map(|names| names.into_iter().map(goal).collect())
                .transpose()?,
            excluded_topics: list("exclude-topics")?.unwrap_or_default(),
        })
    }

    fn apply(self, settings: &mut Settings) {
        settings.throttle = self.throttle.unwrap_or(settings.throttle);
        settings.moves_per_broker = self.moves_per_broker.unwrap_or(settings.moves_per_broker);
        let options = &mut settings.options;
        options.disk_limit_percent = self.disk_limit.unwrap_or(options.disk_limit_percent);
        options.tolerance_percent = self.tolerance.unwrap_or(options.tolerance_percent);
        options.relieved_broker = self.broker;
        options.excluded_topics.extend(self.excluded_topics);
        if let Some(goals) = self.goals.or(self.broker.map(|_| vec![Goal::Capacity])) {
            options.goals = goals;
        }
    }
}

/// Rejects the options that select moves if a file already lists the moves.
fn check_file_options(options: &Options) -> Outcome {
    if !is_given(options, "reassignment-json-file") {
        return Ok(());
    }
    options.exclude(
        "reassignment-json-file",
        &["goals", "broker", "tolerance", "exclude-topics"],
    )
}

/// Like [`Options::has`], for an option that only one of the two tools may have.
fn is_given(options: &Options, name: &str) -> bool {
    options.given_names().any(|given| given == name)
}

pub(crate) fn number<T: std::str::FromStr + PartialOrd + std::fmt::Display>(
    options: &Options,
    name: &str,
    range: RangeInclusive<T>,
) -> Result<Option<T>, Failure> {
    let text = if is_given(options, name) {
        options.value(name)?
    } else {
        None
    };
    let parse = |text: &str| {
        let invalid = || {
            failure!(
                "--{name} must be a number from {} to {}, not '{text}'.",
                range.start(),
                range.end()
            )
        };
        text.parse()
            .ok()
            .filter(|number| range.contains(number))
            .ok_or_else(invalid)
    };
    text.map(parse).transpose()
}
