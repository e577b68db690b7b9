//! `klamm quorum`: compares the surviving copies of the metadata, and starts a new quorum from the most recent one.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, ensure};
use klamm_config::NodeConfig;
use klamm_io::{Io, block_on};
use klamm_node::read_config;
use klamm_quorum::{CopyPosition, MetadataCopy, NodeReport, Recovery, RecoveryOptions};
use klamm_types::NodeId;

#[derive(clap::Subcommand, Debug)]
pub enum QuorumCommand {
    /// Show how recent a node's copy of the metadata is, without changing it
    Inspect {
        /// The node's properties file
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
        /// Also save a report on the metadata and the partitions in this directory. The node must be stopped
        #[arg(long, value_name = "DIRECTORY")]
        save: Option<PathBuf>,
    },
    /// Start a new quorum on this controller from a surviving copy. Without --execute, only check and print the plan
    Recover(RecoverArguments),
}

#[derive(clap::Args, Debug)]
pub struct RecoverArguments {
    /// The properties file of the stopped controller. Its directories may be empty
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    /// A directory with another node's meta.properties and __cluster_metadata-0. The default is this controller's own
    #[arg(long, value_name = "DIRECTORY")]
    from: Option<PathBuf>,
    /// A directory with the report of each surviving node, from `klamm quorum inspect --save`
    #[arg(long, value_name = "DIRECTORY")]
    reports: Option<PathBuf>,
    /// The nodes whose metadata will never return
    #[arg(long, value_name = "ID,...", value_delimiter = ',', value_parser = clap::value_parser!(i32).range(0..))]
    lost: Vec<i32>,
    /// The nodes that have not run since their report was saved, although their metadata cannot prove that
    #[arg(long, value_name = "ID,...", value_delimiter = ',', value_parser = clap::value_parser!(i32).range(0..))]
    trust_reports: Vec<i32>,
    /// Use a corrupt copy up to its first unreadable record
    #[arg(long)]
    accept_incomplete: bool,
    /// Write the recovered metadata log
    #[arg(long)]
    execute: bool,
}

pub fn run(command: &QuorumCommand) -> anyhow::Result<()> {
    let io = Io::real(1)?;
    let lines = match command {
        QuorumCommand::Inspect { config, save } => inspect(&io, &read_config(&io, config)?, save.as_deref())?,
        QuorumCommand::Recover(arguments) => recover(&io, arguments)?,
    };
    Ok(writeln!(std::io::stdout(), "{}", lines.join("\n"))?)
}

fn inspect(io: &Io, config: &NodeConfig, save: Option<&Path>) -> anyhow::Result<Vec<String>> {
    let id = config.node_id();
    let dir = PathBuf::from(config.metadata_log_dir());
    let copy = MetadataCopy::read(io, &dir)?;
    let position = copy.as_ref().map(|copy| copy.position);
    let found = position.map_or(id, |position| position.node.id);
    ensure!(
        found == id,
        "{} belongs to node {found}, not to node {id}. Check --config.",
        dir.display()
    );
    let mut lines = match &copy {
        Some(copy) => describe(copy),
        None => vec![
            format!(
                "Node {id} has no metadata in {}. Check that its volume is mounted.",
                dir.display()
            ),
            format!("Option:      --lost {id}"),
        ],
    };
    if let Some(reports) = save {
        let saved = NodeReport::collect(io, config, copy.as_ref())?.save(&*io.disk, &std::path::absolute(reports)?);
        let path = saved.with_context(|| format!("cannot save the report in {}", reports.display()))?;
        lines.push(format!("Report:      {}", path.display()));
    }
    Ok(lines)
}

fn recover(io: &Io, arguments: &RecoverArguments) -> anyhow::Result<Vec<String>> {
    let reports = match &arguments.reports {
        Some(dir) => NodeReport::load_all(&*io.disk, dir)
            .with_context(|| format!("cannot read the reports in {}", dir.display()))?,
        None => Vec::new(),
    };
    let options = RecoveryOptions {
        config: Arc::new(read_config(io, &arguments.config)?),
        source: arguments.from.clone(),
        survivors: reports.iter().filter_map(|report| report.position).collect(),
        reports: reports.into_iter().map(|report| (report.node, report)).collect(),
        lost: arguments.lost.iter().copied().map(NodeId).collect(),
        trusted_reports: arguments.trust_reports.iter().copied().map(NodeId).collect(),
        accept_incomplete: arguments.accept_incomplete,
    };
    let recovery = if arguments.execute {
        block_on(Recovery::execute(io, &options))??
    } else {
        block_on(Recovery::plan(io, &options))??
    };
    let mut lines = describe(&recovery.source);
    let id = options.config.node_id();
    lines.push(format!(
        "New quorum:  starts on node {id}, after epoch {}",
        recovery.epoch
    ));
    lines.extend(
        recovery
            .incomplete_partitions()
            .iter()
            .map(|partition| format!("WARNING: no surviving replica of {partition} is known to have all its records.")),
    );
    let Some(backup_dir) = &recovery.backup_dir else {
        lines.push("This was a dry run. Repeat the command with --execute to recover the quorum.".to_owned());
        return Ok(lines);
    };
    lines.push(format!("Backup:      {}", backup_dir.display()));
    lines.push("The metadata is recovered. Do not run this command on another controller.".to_owned());
    lines.push(if recovery.source.voters.is_some() {
        format!("Start node {id}, which is now the only voter. Then start the other nodes, and add the controllers as voters.")
    } else if options.config.voters().len() <= 2 {
        // A majority needs every voter, so empty controllers cannot elect each other.
        format!("Start node {id}, and then any other nodes.")
    } else {
        let others = options.config.voters().len() / 2;
        format!("Start node {id} and only {others} of the other controllers. Start the rest once the quorum has a leader.")
    });
    Ok(lines)
}

fn describe(copy: &MetadataCopy) -> Vec<String> {
    let list = |ids: Vec<NodeId>| Vec::from_iter(ids.iter().map(NodeId::to_string)).join(", ");
    let CopyPosition { node, end } = copy.position;
    let image = copy.image();
    let time = jiff::Timestamp::from_millisecond(copy.timestamp.0).unwrap_or_default();
    let mut lines = vec![
        format!("Copy:        {}", copy.dir.display()),
        format!("Node:        {} of the cluster {}", node.id, copy.cluster_id),
        format!(
            "Log end:     epoch {}, offset {}, written at {time}",
            end.epoch, end.offset
        ),
        format!(
            "Voters:      {}",
            copy.voters
                .as_ref()
                .map_or("static".to_owned(), |voters| list(voters.ids()))
        ),
        format!("Brokers:     {}", list(image.cluster.brokers.keys().copied().collect())),
        format!(
            "Topics:      {}, with {} partitions",
            image.topics.by_id.len(),
            image.topics.partitions_count()
        ),
    ];
    lines.extend(copy.unreadable_end.map(|expected| {
        format!(
            "WARNING: the records from offset {} to at least {expected} are missing or corrupt.",
            end.offset
        )
    }));
    lines
}
