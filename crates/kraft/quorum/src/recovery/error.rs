//! The reasons why a recovery is rejected or fails, each with its remedy.

use std::path::PathBuf;

use klamm_log::LogError;
use klamm_types::{NodeId, Offset};

use super::CopyPosition;
use crate::{FormatError, QuorumError};

#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    #[error(
        "Node {0} is not a controller. Run the command on a controller, and pass a copy of this node's metadata with --from."
    )]
    NotController(NodeId),
    #[error(
        "{} has no metadata. Pass --from with a directory that has the meta.properties and the __cluster_metadata-0 of a \
         surviving node.", .0.display()
    )]
    NoMetadata(PathBuf),
    #[error("The metadata in {} is corrupt from its start. Use another node's copy, and pass --lost for this node.", .0.display())]
    Unreadable(PathBuf),
    #[error("{} belongs to node {node} of the cluster {cluster_id}. Check --config and --from.", .dir.display())]
    OtherIdentity {
        dir: PathBuf,
        node: NodeId,
        cluster_id: String,
    },
    #[error(
        "The copy is readable up to offset {end}, but it had records up to offset {expected}. Use another node's copy, or \
         pass --accept-incomplete to lose the changes in between."
    )]
    Incomplete { end: Offset, expected: Offset },
    #[error(
        "The metadata of these nodes has not been compared: {0}. Run `klamm quorum inspect --save` on each, and add its \
         report to --reports. Pass --lost ID only for a node whose metadata will never return."
    )]
    Uncompared(String),
    #[error(
        "The partitions of broker {0} have not been compared. Run `klamm quorum inspect --save` on it, and add \
         its report to --reports."
    )]
    MissingReport(NodeId),
    #[error("The report {} is incomplete or corrupt. Save and copy it again.", .0.display())]
    InvalidReport(PathBuf),
    #[error(
        "The report of node {node} is older than {cause}, so its logs may have changed. Stop all nodes, save their \
         reports in a new directory, and copy the source again. If this error persists, check the clocks."
    )]
    OutdatedReport { node: NodeId, cause: &'static str },
    #[error(
        "The report of node {0} may be from before its last start, because its metadata lacks that registration. Stop the \
         node, and save its report again. If you have done so and this error persists, pass --trust-reports {0}."
    )]
    UnprovenReport(NodeId),
    #[error("The report of node {0} is from another cluster than the source. Check --reports and --from.")]
    ForeignReport(NodeId),
    #[error("{} is not formatted. Mount its volume, or remove it from log.dirs if its disk is lost.", .0.display())]
    UnformattedDirectory(PathBuf),
    #[error("Node {0} is both lost and a survivor. Remove it from --lost, or remove its report.")]
    LostSurvivor(NodeId),
    #[error("Node {} has more recent metadata ({survivor}) than the source ({copy}). Recover from that node's copy.", .survivor.node.id)]
    NewerSurvivor { survivor: CopyPosition, copy: CopyPosition },
    #[error("The voters {0} have survived and are a majority, so the quorum is not lost. Start them.")]
    MajoritySurvives(String),
    #[error(
        "A controller accepts connections at {0}. If the quorum has a leader, it needs no recovery. Otherwise stop all \
         controllers, and repeat the command."
    )]
    ControllerRuns(String),
    #[error("Another process has locked {}. Stop the node, and repeat the command.", .0.display())]
    Locked(PathBuf),
    #[error(
        "The metadata has static voters, so controller.quorum.voters must list this node and the other controllers."
    )]
    StaticVotersMissing,
    #[error(
        "This node has already recovered the quorum and has run since. Start it. If the quorum was lost again, delete {} \
         and inspect all nodes again.", .0.display()
    )]
    AlreadyRecovered(PathBuf),
    #[error("The epoch {0} is too high to be raised, so the copy is probably corrupt. Use another node's copy.")]
    EpochExhausted(i32),
    #[error(transparent)]
    Format(#[from] FormatError),
    #[error(transparent)]
    Quorum(#[from] QuorumError),
    #[error(transparent)]
    Log(#[from] LogError),
    #[error(transparent)]
    Io(#[from] std::io::Error),
}
