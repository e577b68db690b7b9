//! The commands for disaster recovery, which work on a node's metadata log or bucket directly.

pub mod quorum_command;
pub mod remote_command;
