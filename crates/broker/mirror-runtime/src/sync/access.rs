//! Checks for a promotion that the clients of its topics keep their access, and undoes the revocations that the operator names.

use std::collections::BTreeSet;

use klamm_authorizer::{Acl, Operation, PermissionType, ResourceType};
use klamm_client::Client;
use klamm_mirror::status::Check;
use klamm_mirror::sync::{
    AclScope, RevocationChoice, SyncFindingKind, applies_to_writers, has_write_grant, lacks_writer, restricts_writes,
};

use super::acls::{self, SyncedAcls};
use super::command::PromotionStep;
use super::round::{Round, SyncResult, invalid};
use super::schemas::SCHEMAS_TOPIC;
use crate::store::HistoryReader;

pub(super) async fn sync(
    round: &mut Round<'_>,
    source: &Client,
    history: &mut HistoryReader,
    step: PromotionStep,
    choice: &RevocationChoice,
) -> SyncResult {
    let topics = round.followed_topics();
    let groups = round.mirror.definition.groups.compile().map_err(invalid)?;
    let scope = AclScope {
        topics: topics.iter().map(String::as_str).collect(),
        groups: &groups,
        moved_topics: BTreeSet::new(),
    };
    if !round.mirror.definition.syncs_acls {
        if !choice.undone_principals.is_empty() {
            let message =
                "--undo-revocations requires a mirror with --acls; omit it, and grant the access with klamm acls";
            return Err(invalid(message.to_owned()));
        }
        return compare_unsynced(round, source, &scope, choice.keeps_others).await;
    }
    let Some(synced) = Box::pin(acls::sync(round, source, history)).await? else {
        return Ok(());
    };
    report_local_denials(round, &scope, &synced.source, &synced.local);
    report_withheld(round, &scope, &synced, choice);
    Box::pin(undo_revocations(round, &scope.topics, synced, step, choice)).await
}

/// Names the source's changes that the sync has not copied, because they also apply to the topics of an earlier wave.
fn report_withheld(round: &mut Round<'_>, scope: &AclScope<'_>, synced: &SyncedAcls, choice: &RevocationChoice) {
    for acl in &synced.withheld {
        if acl.resource_type != ResourceType::TOPIC || scope.selects(acl) != Ok(true) {
            continue;
        }
        let is_revocation = acl.operation == Operation::WRITE
            && (acl.permission_type == PermissionType::ALLOW) == synced.local.contains(acl);
        if is_revocation && choice.undone_principals.contains(&acl.principal) {
            continue;
        }
        if is_revocation && !choice.keeps_others {
            require_choice(round, acl);
        } else if is_revocation || [Operation::READ, Operation::ALL].contains(&acl.operation) {
            let message = format!(
                "the source's change of {acl} is not copied, because clients have moved; apply it with klamm acls"
            );
            add_difference(round, message);
        }
    }
}

async fn undo_revocations(
    round: &mut Round<'_>,
    topics: &BTreeSet<&str>,
    synced: SyncedAcls,
    step: PromotionStep,
    choice: &RevocationChoice,
) -> SyncResult {
    let mut local = synced.local;
    let mut grants = Vec::new();
    let mut denials = Vec::new();
    let mut unmatched = choice.undone_principals.clone();
    let revocations = synced.revocations.find(topics, &local);
    for acl in local.intersection(&synced.source) {
        if restricts_writes(acl) && applies_to_writers(acl, topics) && !revocations.contains(acl) {
            let remedy = "if it only serves the cutover, remove it with klamm acls afterwards";
            add_note(round, format!("{acl} stays in effect here; {remedy}"));
        }
    }
    for acl in revocations {
        unmatched.remove(&acl.principal);
        let is_named = choice.undone_principals.contains(&acl.principal);
        if !is_named && choice.keeps_others {
            add_note(round, format!("{}, which stays in effect here", describe(&acl)));
        } else if !is_named {
            require_choice(round, &acl);
        } else if acl.operation != Operation::WRITE {
            let message = "the promotion undoes only changes of Write, so correct it with klamm acls afterwards";
            add_difference(round, format!("{}; {message}", describe(&acl)));
        } else if restricts_writes(&acl) {
            add_note(round, format!("the promotion deletes {acl} here"));
            local.remove(&acl);
            denials.push(acl);
        } else {
            add_note(round, format!("the promotion restores {acl} here"));
            local.insert(acl.clone());
            grants.push(acl);
        }
    }
    // The mirror has no record of a grant that was deleted before its first sync of ACLs.
    for principal in unmatched {
        let is_withheld = synced.withheld.iter().any(|acl| acl.principal == principal);
        if !is_withheld && !has_write_grant(&principal, topics, &local) {
            let message = format!(
                "no revocation of {principal} is known, and no ACL lets it write to these topics here; check the name, or \
                 grant Write and remove any denial of it with klamm acls"
            );
            add_difference(round, message);
        }
    }
    report_missing_writers(round, topics, &local, choice.keeps_others);
    if step == PromotionStep::Stopped && round.outcome.problems.is_empty() {
        acls::create(round, &grants, &BTreeSet::new()).await?;
        acls::delete(round, &denials).await?;
    }
    Ok(())
}

/// Rejects the promotion, because only the operator knows whether a revocation serves the cutover or is meant to last.
fn require_choice(round: &mut Round<'_>, acl: &Acl) {
    let remedy = if acl.operation == Operation::WRITE {
        format!("pass --undo-revocations '{}'", acl.principal)
    } else {
        "revoke only Write at the source".to_owned()
    };
    let message = format!(
        "{}; if that only serves the cutover, {remedy}, and otherwise pass --keep-revocations",
        describe(acl)
    );
    round
        .outcome
        .problems
        .push(SyncFindingKind::Permission.finding(message));
}

fn describe(revocation: &Acl) -> String {
    if revocation.permission_type == PermissionType::ALLOW {
        format!("the source has deleted {revocation}")
    } else {
        format!("the source has {revocation}")
    }
}

/// Compares the ACLs of a mirror that does not copy them.
async fn compare_unsynced(
    round: &mut Round<'_>,
    source: &Client,
    scope: &AclScope<'_>,
    keeps_revocations: bool,
) -> SyncResult {
    let message = match (acls::list_source(source).await, acls::list_local(round).await?) {
        (Err(error), _) => error.message,
        (Ok(None), None) => return Ok(()),
        (Ok(None), Some(_)) => "only this cluster has an authorizer; check that its ACLs admit the clients".to_owned(),
        (Ok(Some(_)), None) => "only the source has an authorizer, so every client has full access here".to_owned(),
        (Ok(Some(originals)), Some(local)) => {
            let plan = scope.plan(&originals, &local, &BTreeSet::new()).map_err(invalid)?;
            for acl in plan.created_allows.iter().chain(&plan.created_denies) {
                if restricts_writes(acl) {
                    let message = format!("only the source has {acl}; create it here unless it serves the cutover");
                    add_note(round, message);
                } else {
                    add_difference(
                        round,
                        format!("only the source has {acl}; create it here, or run update --acls"),
                    );
                }
            }
            report_local_denials(round, scope, &originals, &local);
            report_missing_writers(round, &scope.topics, &local, keeps_revocations);
            return Ok(());
        }
    };
    add_difference(round, message);
    Ok(())
}

/// Names the topics whose producers may have lost their access before the mirror could record it.
fn report_missing_writers(
    round: &mut Round<'_>,
    topics: &BTreeSet<&str>,
    local: &BTreeSet<Acl>,
    keeps_revocations: bool,
) {
    let message = "no ACL lets a producer write here; grant Write to the topic's producers, and remove any denial of it, with klamm acls";
    for &topic in topics {
        if !lacks_writer(topic, local) {
            continue;
        }
        let finding = SyncFindingKind::Permission.finding(message).with_topic(topic);
        // The built-in registry needs no ACL.
        if keeps_revocations || topic == SCHEMAS_TOPIC {
            round.outcome.notes.push(finding);
        } else {
            round.add_difference(Check::Access, finding);
        }
    }
}

fn report_local_denials(round: &mut Round<'_>, scope: &AclScope<'_>, source: &BTreeSet<Acl>, local: &BTreeSet<Acl>) {
    for acl in local.difference(source) {
        if acl.permission_type == PermissionType::DENY && scope.selects(acl) != Ok(false) {
            add_difference(
                round,
                format!("only this cluster has {acl}; delete it if it applies to a client that moves"),
            );
        }
    }
}

fn add_difference(round: &mut Round<'_>, message: String) {
    round.add_difference(Check::Access, SyncFindingKind::Permission.finding(message));
}

fn add_note(round: &mut Round<'_>, message: String) {
    round.outcome.notes.push(SyncFindingKind::Permission.finding(message));
}
