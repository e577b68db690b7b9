//! Checks for a promotion that the clients of its topics keep their access, and undoes the operator's fence of the source.

use std::collections::{BTreeMap, BTreeSet};

use klamm_authorizer::{Acl, Operation, PermissionType, ResourceType};
use klamm_client::{Client, IsolationLevel};
use klamm_mirror::status::Check;
use klamm_mirror::sync::{AclScope, SyncFindingKind, applies_to_writers, lacks_writer, restricts_writes};
use klamm_types::TopicPartition;

use super::acls::{self, SyncedAcls};
use super::command::PromotionStep;
use super::round::{Round, SyncResult, invalid, source_error};
use super::schemas::SCHEMAS_TOPIC;
use crate::store::HistoryReader;

pub(super) async fn sync(
    round: &mut Round<'_>,
    source: &Client,
    history: &mut HistoryReader,
    step: PromotionStep,
    keeps_revocations: bool,
) -> SyncResult {
    let topics = round.followed_topics();
    let groups = round.mirror.definition.groups.compile().map_err(invalid)?;
    let scope = AclScope {
        topics: topics.iter().map(String::as_str).collect(),
        groups: &groups,
        moved_topics: BTreeSet::new(),
    };
    if !round.mirror.definition.syncs_acls {
        return compare_unsynced(round, source, &scope, keeps_revocations).await;
    }
    let Some(synced) = Box::pin(acls::sync(round, source, history)).await? else {
        return Ok(());
    };
    report_local_denials(round, &scope, &synced.source, &synced.local);
    for acl in synced
        .withheld
        .iter()
        .filter(|acl| acl.resource_type == ResourceType::TOPIC && scope.selects(acl) == Ok(true))
    {
        if [Operation::READ, Operation::ALL].contains(&acl.operation)
            || (keeps_revocations && acl.operation == Operation::WRITE)
        {
            add_difference(
                round,
                format!(
                    "the source's change of {acl} is not copied, because clients have moved; apply it with klamm acls"
                ),
            );
        }
    }
    if keeps_revocations {
        report_missing_writers(round, &scope.topics, &synced.local, true);
        return Ok(());
    }
    Box::pin(undo_revocations(round, source, &scope.topics, synced, step)).await
}

async fn undo_revocations(
    round: &mut Round<'_>,
    source: &Client,
    topics: &BTreeSet<&str>,
    synced: SyncedAcls,
    step: PromotionStep,
) -> SyncResult {
    let revoked = synced
        .revocations
        .find_recent(topics, &synced.local, round.store.cluster().wall_ms());
    let mut fences = Vec::new();
    for acl in revoked {
        let limit_ms = synced.revocations.last_write_limit_ms(&acl);
        if Box::pin(is_idle_since(round, source, topics, &acl, limit_ms)).await? {
            fences.push(acl);
        } else {
            let message = format!(
                "the source's recent change of {acl} stays in effect here, because the source may have newer records; \
                 if it serves the cutover, undo it with klamm acls after the promotion"
            );
            add_difference(round, message);
        }
    }
    let (writes, others): (Vec<_>, Vec<_>) = fences.into_iter().partition(|acl| acl.operation == Operation::WRITE);
    for acl in others {
        let message = format!(
            "the source's recent change of {acl} also locks producers out of this cluster; revoke only Write, or pass \
             --keep-revocations"
        );
        add_difference(round, message);
    }
    let mut local = synced.local;
    for acl in &writes {
        let action = if restricts_writes(acl) {
            local.remove(acl);
            "deletes"
        } else {
            local.insert(acl.clone());
            "restores"
        };
        let message =
            format!("the promotion {action} {acl} here, so that producers can write; --keep-revocations prevents that");
        round.outcome.notes.push(SyncFindingKind::Permission.finding(message));
    }
    report_missing_writers(round, topics, &local, false);
    if step == PromotionStep::Stopped {
        let (denials, grants): (Vec<_>, Vec<_>) = writes.into_iter().partition(restricts_writes);
        acls::create(round, &grants, &BTreeSet::new()).await?;
        acls::delete(round, &denials).await?;
    }
    Ok(())
}

/// Returns whether the source has no record from `time_ms` on, in those of `topics` to which `acl` applies.
async fn is_idle_since(
    round: &Round<'_>,
    source: &Client,
    topics: &BTreeSet<&str>,
    acl: &Acl,
    time_ms: i64,
) -> SyncResult<bool> {
    let mut times = BTreeMap::new();
    for (name, topic) in &round.source.topics {
        if topics.contains(name.as_str()) && applies_to_writers(acl, &BTreeSet::from([name.as_str()])) {
            for partition in topic.leaders.keys() {
                times.insert(TopicPartition::new(name.as_str(), *partition), time_ms);
            }
        }
    }
    let later = Box::pin(source.list_available_offsets(&times, IsolationLevel::ReadUncommitted)).await;
    let later = later.map_err(|error| source_error("list the offsets", "Describe on the topics", &error))?;
    Ok(times
        .keys()
        .all(|partition| matches!(later.get(partition), Some(Ok(first)) if first.offset < 0)))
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
                    round.outcome.notes.push(SyncFindingKind::Permission.finding(message));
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
    let message = "no ACL lets a producer write here; grant Write to the topic's producers with klamm acls";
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
