//! The kraft.version upgrade: writes the static voters to the log, with the directory IDs and endpoints that they
//! reported to the leader (KIP-853, KIP-1186).

use klamm_types::LeaderEpoch;

use crate::role::Role;
use crate::{ControlRecord, Effects, KRaftVersion, ProposeError, Raft};

/// The reason why a kraft.version upgrade is rejected. Every variant except the first maps to the error code
/// `INVALID_UPDATE_VERSION`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UpgradeError {
    #[error(transparent)]
    NotLeader(#[from] ProposeError),
    #[error(
        "Invalid upgrade of kraft.version from version KRAFT_VERSION_{from} to KRAFT_VERSION_{to} because the new version \
         is a downgrade"
    )]
    Downgrade { from: i16, to: i16 },
    #[error("Invalid upgrade of kraft.version to KRAFT_VERSION_{to} because not all of the voters support it")]
    NotSupportedByAllVoters { to: i16 },
    #[error("Directory id must be known for all of the voters: {voters}")]
    UnknownDirectory { voters: String },
}

impl Raft {
    /// Appends the new kraft.version and the voter set, or only validates the upgrade if `validate_only` is set.
    /// Returns `false` if the quorum is already at `version`.
    pub fn upgrade_kraft_version(
        &mut self,
        now: u64,
        epoch: LeaderEpoch,
        version: KRaftVersion,
        validate_only: bool,
        effects: &mut Effects,
    ) -> Result<bool, UpgradeError> {
        let leader = match &mut self.role {
            Role::Leader(leader) if self.state.epoch() == epoch => leader,
            _ => return Err(self.state.not_leader_error(epoch).into()),
        };
        let Some(voters) = leader.check_upgrade(self.membership.kraft_version(), version)? else {
            return Ok(false);
        };
        if !validate_only {
            let mut records = vec![ControlRecord::KRaftVersion(version)];
            if voters != *self.membership.voters() {
                records.push(ControlRecord::Voters(voters));
            }
            leader.volatile_voters = None;
            self.append_control(records, effects);
            self.poll(now, effects);
        }
        Ok(true)
    }
}
