//! `remove-controller`: removes a voter (KIP-853), and with `--unregister` also its registration (KIP-1312).

use klamm_client::{Admin, ClientError, Target};
use klamm_protocol::messages::remove_raft_voter_request::RemoveRaftVoterRequest;
use klamm_types::{ErrorCode, Uuid};

use super::{retriable_error, voter_change_failure};
use crate::cluster::send_unregister_controller;
use crate::failure::{Failure, Outcome, bail, failure};
use crate::java;
use crate::subcommands::ParsedArgs;
use crate::terminal::Terminal;

pub(super) async fn run(admin: &Admin, parsed: &ParsedArgs, terminal: &mut Terminal<'_>) -> Outcome {
    let id: i32 = parsed.number("--controller-id").unwrap_or(-1);
    if id < 0 {
        bail!("Invalid negative --controller-id: {id}");
    }
    let text = parsed.value("--controller-directory-id").unwrap_or_default();
    let directory: Uuid = text
        .parse()
        .map_err(|_| failure!("Failed to parse --controller-directory-id: {text}"))?;
    let voter = format!("KRaft controller {id} with directory id {directory}");
    let unregisters = parsed.has("--unregister");
    if parsed.has("--dry-run") {
        terminal.line(format!("DRY RUN of removing {voter}"))?;
        if unregisters {
            terminal.line(format!("DRY RUN of unregistering KRaft controller {id}"))?;
        }
        return Ok(());
    }
    remove_voter(admin, id, directory).await.map_err(|error| {
        if unregisters && is_not_removable(&error) {
            failure_with_hint("remove KRaft voter", id, &error)
        } else {
            voter_change_failure(&error)
        }
    })?;
    terminal.line(format!("Removed {voter}"))?;
    if unregisters {
        send_unregister_controller(admin, id)
            .await
            .and_then(|(code, message)| ClientError::check(code, message.as_deref()))
            .map_err(|error| failure_with_hint("unregister controller", id, &error))?;
        terminal.line(format!("Unregistered KRaft controller {id}"))?;
    }
    Ok(())
}

async fn remove_voter(admin: &Admin, voter_id: i32, voter_directory_id: Uuid) -> Result<(), ClientError> {
    let request = RemoveRaftVoterRequest {
        cluster_id: None,
        voter_id,
        voter_directory_id,
        ..RemoveRaftVoterRequest::default()
    };
    let sent = admin.call("removeRaftVoter", Target::Controller, &request, |r| {
        retriable_error(ErrorCode(r.error_code))
    });
    let response = sent.await?;
    ClientError::check(response.error_code, response.error_message.as_deref())
}

/// Returns whether `error` means that the controller is not a voter or that the quorum is static. In both cases the
/// controller can still be unregistered.
fn is_not_removable(error: &ClientError) -> bool {
    matches!(error, ClientError::UnsupportedVersion { .. })
        || matches!(
            error.code(),
            Some(ErrorCode::VOTER_NOT_FOUND | ErrorCode::UNSUPPORTED_VERSION)
        )
}

fn failure_with_hint(action: &str, id: i32, error: &ClientError) -> Failure {
    failure!(
        "Failed to {action} {id}: {}. To unregister the controller from the cluster, run `kafka-cluster.sh \
         unregister-controller --id {id}`.",
        java::error_message(error)
    )
}
