//! Passes a voter's directory from one implementation to the other and back, after a clean shutdown and after a kill,
//! while the other two voters keep running.

use anyhow::{Context, Result};

use super::cluster::{MixedCluster, VoterMode};
use crate::case::CaseContext;
use crate::node::Implementation::{self, Kafka, Klamm};
use crate::swap::dump_log;

pub(crate) fn check(context: &CaseContext<'_>) -> Result<()> {
    let mut cluster = MixedCluster::start(context.directory, VoterMode::Dynamic, &[Kafka, Klamm, Kafka], &[Klamm])?;
    cluster.change()?;
    for is_killed in [false, true] {
        for to in [Klamm, Kafka] {
            switch_implementation(&mut cluster, to, is_killed)
                .with_context(|| format!("to {to}, killed {is_killed}"))?;
        }
    }
    cluster.stop_and_compare()?;
    Ok(())
}

/// Restarts the first voter on its directory with the implementation `to`.
fn switch_implementation(cluster: &mut MixedCluster, to: Implementation, is_killed: bool) -> Result<()> {
    let voter = &mut cluster.voters[0];
    let indexes = if is_killed {
        voter.kill()?;
        // The index files of a killed node end in zeros.
        dump_log::Indexes::None
    } else {
        voter.stop()?;
        dump_log::Indexes::after_clean_shutdown(voter.implementation)
    };
    dump_log::check(&voter.log_directory(), indexes)?;
    voter.switch_implementation(to);
    cluster.change()?;
    cluster.voters[0].start()?;
    cluster.change()?;
    cluster.wait_until_replicated()?;
    Ok(())
}
