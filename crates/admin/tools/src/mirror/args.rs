//! The command line of `klamm mirror`.

use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand, ValueHint, value_parser};
use klamm_mirror_runtime::operations::{ComparisonScope, Selection};

use super::settings::join_patterns;
use crate::value_parsers::{byte_rate, one_of, seconds};

#[derive(Args)]
pub(crate) struct MirrorArgs {
    #[command(subcommand)]
    pub(super) action: Action,
    /// The limit on each wait [default: 60s; 1s for --dry-run; none for --wait and verify]
    #[arg(long, global = true, display_order = 100, value_name = "DURATION", value_parser = seconds)]
    pub(super) timeout: Option<Duration>,
    /// Print the result as JSON
    #[arg(long, global = true, display_order = 101)]
    pub(super) json: bool,
    /// List all topics and problems instead of the first few
    #[arg(long, global = true, display_order = 102)]
    pub(super) verbose: bool,
}

#[derive(Subcommand)]
pub(super) enum Action {
    /// Start copying topics, their configs and group offsets
    Create(CreateArgs),
    /// Change the given settings, and reconnect to the source
    Update(UpdateArgs),
    /// Show the lag and the problems of one mirror or of all
    Status(StatusArgs),
    /// Compare both clusters record by record
    Verify {
        #[command(flatten)]
        target: TargetArgs,
        #[command(flatten)]
        source: SourceConfigArgs,
    },
    /// Stop copying, and keep the topics read-only
    Pause(TargetArgs),
    /// Continue copying, and retry failed partitions
    Resume(TargetArgs),
    /// Prove that clients see the same as at the source, and make the topics writable
    Promote(PromoteArgs),
    /// Make the topics writable without the source, and show the possible loss
    Failover {
        #[command(flatten)]
        target: TargetArgs,
        /// Run the checks, and change nothing
        #[arg(long)]
        dry_run: bool,
    },
    /// Remove a mirror after its cutover, and keep the topics
    Delete {
        /// The mirror's name
        name: String,
    },
}

#[derive(Args)]
#[command(group = ArgGroup::new("location").args(["source", "source_config"]).required(true))]
pub(super) struct CreateArgs {
    #[command(flatten)]
    pub(super) settings: SettingArgs,
    /// The maximum rate at which the brokers read the source
    #[arg(long, value_name = "BYTES_PER_SECOND", value_parser = byte_rate(1..=THROTTLE_MAX))]
    pub(super) throttle: Option<u64>,
    /// Copy only the records since this time, such as 2026-01-31T12:00:00Z, or of this age, such as 2h
    #[arg(long, value_name = "TIME")]
    pub(super) from: Option<String>,
    /// Continue on the existing topics that the source has promoted from this cluster
    #[arg(long, conflicts_with = "from")]
    pub(super) reverse: bool,
}

#[derive(Args)]
pub(super) struct UpdateArgs {
    #[command(flatten)]
    pub(super) settings: SettingArgs,
    /// The maximum rate at which the brokers read the source; 0 removes the limit
    #[arg(long, value_name = "BYTES_PER_SECOND", value_parser = byte_rate(0..=THROTTLE_MAX))]
    pub(super) throttle: Option<u64>,
    /// Stop syncing ACLs
    #[arg(long, conflicts_with = "acls")]
    pub(super) no_acls: bool,
    /// Undo --follow-log-start
    #[arg(long, conflicts_with = "follow_log_start")]
    pub(super) no_follow_log_start: bool,
    /// Stop reporting the current gaps as problems
    #[arg(long)]
    pub(super) acknowledge_gaps: bool,
}

// The options that `create` and `update` share. Patterns stay text, because the operation checks them with the other settings.
#[derive(Args)]
pub(super) struct SettingArgs {
    /// The mirror's name
    pub(super) name: String,
    /// The cluster to copy, if it needs neither TLS nor credentials
    #[arg(long, value_name = "HOST:PORT,...", conflicts_with = "source_config")]
    pub(super) source: Option<String>,
    #[command(flatten)]
    pub(super) file: SourceConfigArgs,
    /// The topics to copy [default: all]
    #[arg(long, value_name = "JAVA_REGEX")]
    pub(super) topics: Vec<String>,
    /// The topics not to copy
    #[arg(long, value_name = "JAVA_REGEX")]
    pub(super) exclude_topics: Vec<String>,
    /// The groups whose offsets are synced [default: all]
    #[arg(long, value_name = "JAVA_REGEX")]
    pub(super) groups: Vec<String>,
    /// The groups whose offsets are not synced
    #[arg(long, value_name = "JAVA_REGEX")]
    pub(super) exclude_groups: Vec<String>,
    /// Sync ACLs too
    #[arg(long)]
    pub(super) acls: bool,
    /// Delete the records that the source deletes
    #[arg(long)]
    pub(super) follow_log_start: bool,
    /// Follow the log start in these topics, in addition to the repartition topics of Kafka Streams
    #[arg(long, value_name = "JAVA_REGEX")]
    pub(super) follow_log_start_topics: Vec<String>,
    /// Never follow the log start in these topics
    #[arg(long, value_name = "JAVA_REGEX")]
    pub(super) ignore_log_start_topics: Vec<String>,
    /// The replication factor of the copies [default: the source's, up to the number of brokers]
    #[arg(long, value_name = "COUNT", value_parser = value_parser!(i16).range(1..))]
    pub(super) replication_factor: Option<i16>,
    /// Run the checks, and change nothing
    #[arg(long)]
    pub(super) dry_run: bool,
}

#[derive(Args)]
pub(super) struct StatusArgs {
    /// The mirror's name [default: all mirrors]
    pub(super) name: Option<String>,
    /// Show only these topics
    #[arg(long, value_name = "JAVA_REGEX", value_parser = parse_selection, requires = "name")]
    pub(super) topics: Option<Selection>,
    /// Wait until the mirror has caught up
    #[arg(long)]
    pub(super) wait: bool,
    /// The lag per partition that --wait accepts
    #[arg(long, value_name = "RECORDS", default_value_t = 0, requires = "wait")]
    pub(super) max_lag: u64,
}

#[derive(Args)]
pub(super) struct PromoteArgs {
    #[command(flatten)]
    pub(super) target: TargetArgs,
    #[command(flatten)]
    pub(super) source: SourceConfigArgs,
    /// Promote although the copy lacks records of the source, or the outcome of a transaction is unproven
    #[arg(long)]
    pub(super) accept_gaps: bool,
    /// Delete the records that the source has deleted
    #[arg(long)]
    pub(super) follow_log_start: bool,
    /// Keep the copied records that the source has deleted, even if they have expired
    #[arg(long, conflicts_with = "follow_log_start")]
    pub(super) keep_deleted_records: bool,
    /// Restore the write access that the source has revoked from this principal, such as 'User:*'; can be repeated
    #[arg(long, value_name = "PRINCIPAL", value_parser = parse_principal)]
    pub(super) undo_revocations: Vec<String>,
    /// Keep the source's other revocations of write access in this cluster
    #[arg(long)]
    pub(super) keep_revocations: bool,
    /// The partitions whose records are compared, without a time limit
    #[arg(long, value_name = "PARTITIONS", default_value = "compacted", value_parser = one_of(COMPARISON_SCOPES))]
    pub(super) compare: ComparisonScope,
    /// Run the checks, and change nothing
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Cancel an unfinished promotion, and continue copying
    #[arg(long, conflicts_with_all = [
        "accept_gaps", "follow_log_start", "keep_deleted_records", "undo_revocations", "keep_revocations", "compare", "dry_run",
    ])]
    pub(super) cancel: bool,
}

#[derive(Args)]
pub(super) struct TargetArgs {
    /// The mirror's name
    pub(super) name: String,
    /// The topics to act on [default: all]
    #[arg(long, value_name = "JAVA_REGEX", value_parser = parse_selection)]
    topics: Option<Selection>,
}

#[derive(Args)]
pub(super) struct SourceConfigArgs {
    /// The source's client properties, with bootstrap.servers; each broker needs them as NAME.properties in klamm.mirror.sources.dir
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub(super) source_config: Option<String>,
}

impl Action {
    /// Returns the word for the action in the output.
    pub(super) fn label(&self) -> &'static str {
        match self {
            Self::Create(_) => "create",
            Self::Update(_) => "update",
            Self::Status(_) => "status",
            Self::Verify { .. } => "verify",
            Self::Pause(_) => "pause",
            Self::Resume(_) => "resume",
            Self::Promote(args) if args.cancel => "cancel",
            Self::Promote(_) => "promote",
            Self::Failover { .. } => "failover",
            Self::Delete { .. } => "delete",
        }
    }

    pub(super) fn is_dry_run(&self) -> bool {
        match self {
            Self::Create(CreateArgs { settings, .. }) | Self::Update(UpdateArgs { settings, .. }) => settings.dry_run,
            Self::Promote(PromoteArgs { dry_run, .. }) | Self::Failover { dry_run, .. } => *dry_run,
            Self::Status(_) | Self::Verify { .. } | Self::Pause(_) | Self::Resume(_) | Self::Delete { .. } => false,
        }
    }
}

impl TargetArgs {
    pub(super) fn selection(&self) -> Selection {
        self.topics.clone().unwrap_or_default()
    }
}

fn parse_selection(list: &str) -> Result<Selection, String> {
    Selection::matching(&join_patterns(list)).map_err(|error| error.to_string())
}

/// Checks one principal. The value is not split at commas, which the names of certificates contain.
fn parse_principal(text: &str) -> Result<String, String> {
    if !text.contains(':') {
        return Err(format!("expected a principal with its type, such as 'User:{text}'"));
    }
    Ok(text.to_owned())
}

const COMPARISON_SCOPES: [(&str, ComparisonScope); 3] = [
    ("all", ComparisonScope::All),
    ("compacted", ComparisonScope::Compacted),
    ("none", ComparisonScope::None),
];
const THROTTLE_MAX: u64 = 1 << 50;
