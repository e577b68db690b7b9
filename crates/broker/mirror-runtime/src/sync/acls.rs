//! Copies ACLs. The mirror records each ACL before it creates it, and deletes only recorded ones.
//!
//! It also records the source's grants that this cluster already has, so that they follow the source after `__klamm_mirror` was lost,
//! or after an earlier mirror has copied them. It adopts no denial, because deleting this cluster's own would grant access.

use std::collections::BTreeSet;

use klamm_authorizer::{Acl, AclFilter, ResourceType};
use klamm_channels::no_error;
use klamm_client::acl_requests::{self, ACLS_PER_REQUEST_MAX};
use klamm_client::{
    Client, ClientError, Target, read_software_version, requests, resource_type, software_version_request,
};
use klamm_mirror::StoredState;
use klamm_mirror::sync::{AclScope, Revocations, SyncFindingKind, acl_record, created_acls, is_internal_topic};
use klamm_types::ErrorCode;

use super::round::{Role, Round, SyncResult, invalid, local_error, omitted, send_once, source_error};
use crate::store::HistoryReader;

/// The ACLs of both clusters after a sync, or after the sync that a dry run has planned.
pub(super) struct SyncedAcls {
    pub(super) source: BTreeSet<Acl>,
    pub(super) local: BTreeSet<Acl>,
    pub(super) withheld: Vec<Acl>,
    pub(super) revocations: Revocations,
}

/// Returns `None` if no topic follows the source.
pub(super) async fn sync(
    round: &mut Round<'_>,
    source: &Client,
    history: &mut HistoryReader,
) -> SyncResult<Option<SyncedAcls>> {
    let originals = read_source(round, source).await?;
    let created = created_acls(round.read_history(history).await?, round.mirror.id).map_err(invalid)?;
    round.reload_state().await?;
    let topics = round.followed_topics();
    if topics.is_empty() {
        return Ok(None);
    }
    let mut revocations = Revocations::load(history.history(), round.mirror.id).map_err(invalid)?;
    let mut local = read_local(round).await?;
    let groups = round.mirror.definition.groups.compile().map_err(invalid)?;
    let scope = AclScope {
        topics: topics.iter().map(String::as_str).collect(),
        groups: &groups,
        moved_topics: round
            .state
            .topics_of(round.mirror.id)
            .filter(|entry| !entry.state.is_active())
            .map(|entry| entry.name.as_str())
            .collect(),
    };
    let mut plan = scope.plan(&originals, &local, &created).map_err(invalid)?;
    plan.exclude_shared_grants(&find_other_topics(round));
    if !plan.withheld.is_empty() && matches!(round.role, Role::LeaseHolder(_)) {
        let message = format!(
            "ACL changes of the source ({}) are not copied, because clients have moved; review them with klamm acls",
            plan.withheld.len()
        );
        round.outcome.notes.push(SyncFindingKind::Permission.finding(message));
    }
    let records = revocations.add(&plan, &created);
    if !round.is_dry_run {
        round.append_history(&records).await?;
        delete(round, &plan.deleted_allows).await?;
        if !plan.created_denies.is_empty() || !plan.created_allows.is_empty() || !plan.adopted_allows.is_empty() {
            Box::pin(check_direction(round, source)).await?;
        }
        record(round, &plan.adopted_allows, &created).await?;
        create(round, &plan.created_denies, &created).await?;
        create(round, &plan.created_allows, &created).await?;
        delete(round, &plan.deleted_denies).await?;
    }
    local.extend(plan.created_allows.into_iter().chain(plan.created_denies));
    for acl in plan.deleted_allows.iter().chain(&plan.deleted_denies) {
        local.remove(acl);
    }
    Ok(Some(SyncedAcls {
        source: originals,
        local,
        withheld: plan.withheld,
        revocations,
    }))
}

/// Returns the local topics that are not read-only copies of this mirror, except for the internal ones.
fn find_other_topics<'a>(round: &'a Round<'_>) -> BTreeSet<&'a str> {
    let is_copy = |name: &str| round.entry(name).is_some_and(|entry| !entry.state.is_stopped());
    let names = round.local.topics.keys().map(String::as_str);
    names
        .filter(|name| !is_internal_topic(name) && !is_copy(name))
        .collect()
}

/// Fails if the source copies ACLs from this cluster. An ACL does not show its origin, so the source's copy of an ACL that is
/// deleted here would look like a new one.
pub(super) async fn check_direction(round: &Round<'_>, source: &Client) -> SyncResult {
    let state = read_source_mirrors(source).await;
    let state = state
        .map_err(|error| source_error("check for an opposite mirror", "DescribeConfigs on the cluster", &error))?;
    if let Some(key) = state.unreadable_keys().next() {
        return Err(invalid(format!(
            "cannot copy ACLs, because the source's config {key} may define an opposite mirror; upgrade this cluster"
        )));
    }
    for mirror in state.mirrors() {
        let is_finished = mirror.is_closed && state.topics_of(mirror.id).all(|entry| entry.state.is_stopped());
        if mirror.definition.syncs_acls && mirror.definition.source_cluster_id == round.local.cluster_id && !is_finished
        {
            return Err(invalid(format!(
                "cannot copy ACLs, because the source's mirror {} copies them from this cluster, so deleted ACLs would \
                 return; omit --acls, or first promote or fail over that whole mirror",
                mirror.name
            )));
        }
    }
    Ok(())
}

/// Reads the source's own mirrors. Only Klamm has any, so other sources may reject the request.
async fn read_source_mirrors(source: &Client) -> Result<StoredState, ClientError> {
    let request = requests::describe_configs(resource_type::BROKER, &[""], None);
    let mut response = Box::pin(source.send(Target::Any, &request, |_| ErrorCode::NONE)).await?;
    let result = response.results.pop().ok_or_else(omitted);
    let error = match result.and_then(|result| ClientError::check(result.error_code, None).map(|()| result.configs)) {
        Ok(configs) => {
            return Ok(StoredState::from_keys(
                configs.iter().map(|config| config.name.as_str()),
            ));
        }
        Err(error) => error,
    };
    let request = software_version_request();
    match Box::pin(source.send(Target::Any, &request, |response| ErrorCode(response.error_code))).await {
        Ok(response) if read_software_version(&response).is_some() => Err(error),
        // Kafka has tagged fields only from version 2.4 on.
        Ok(_) | Err(ClientError::Encode { .. }) => Ok(StoredState::default()),
        Err(error) => Err(error),
    }
}

/// Returns `None` if the source has no authorizer.
pub(super) async fn list_source(source: &Client) -> SyncResult<Option<BTreeSet<Acl>>> {
    let request = acl_requests::describe(&AclFilter::ANY);
    let response = Box::pin(source.send(Target::Any, &request, |response| ErrorCode(response.error_code))).await;
    let acls = response.and_then(acl_requests::read_described);
    acls.map_err(|error| source_error("list the ACLs", "Describe on the cluster", &error))
}

/// Returns `None` if this cluster has no authorizer.
pub(super) async fn list_local(round: &Round<'_>) -> SyncResult<Option<BTreeSet<Acl>>> {
    let request = acl_requests::describe(&AclFilter::ANY);
    let response = round.store.cluster().send_any(&request, no_error).await;
    response
        .and_then(acl_requests::read_described)
        .map_err(|error| local_error("list the ACLs", &error))
}

pub(super) async fn read_source(round: &mut Round<'_>, source: &Client) -> SyncResult<BTreeSet<Acl>> {
    let acls = list_source(source)
        .await?
        .ok_or_else(|| invalid("cannot copy ACLs, because the source has no authorizer; omit --acls".to_owned()))?;
    if matches!(round.role, Role::Command(_)) {
        let count = acls
            .iter()
            .filter(|acl| acl.resource_type == ResourceType::CLUSTER)
            .count();
        let message =
            format!("ACLs on the cluster ({count}), SCRAM credentials, IAM policies and vendor roles are not copied");
        round.outcome.notes.push(SyncFindingKind::Permission.finding(message));
    }
    Ok(acls)
}

pub(super) async fn read_local(round: &Round<'_>) -> SyncResult<BTreeSet<Acl>> {
    list_local(round).await?.ok_or_else(|| {
        invalid("cannot copy ACLs, because this cluster has no authorizer; set authorizer.class.name".to_owned())
    })
}

async fn record(round: &Round<'_>, acls: &[Acl], recorded: &BTreeSet<Acl>) -> SyncResult {
    let records: Vec<_> = acls
        .iter()
        .filter(|acl| !recorded.contains(acl))
        .map(|acl| acl_record(round.mirror.id, acl, true))
        .collect();
    round.append_history(&records).await
}

pub(super) async fn create(round: &Round<'_>, acls: &[Acl], recorded: &BTreeSet<Acl>) -> SyncResult {
    record(round, acls, recorded).await?;
    for acls in acls.chunks(ACLS_PER_REQUEST_MAX) {
        let response = send_once(round.store.cluster(), &acl_requests::create(acls)).await;
        let results = response.map_err(|error| local_error("create ACLs", &error))?.results;
        check_results(
            "create",
            acls,
            results
                .into_iter()
                .map(|result| (result.error_code, result.error_message)),
        )?;
    }
    Ok(())
}

pub(super) async fn delete(round: &Round<'_>, acls: &[Acl]) -> SyncResult {
    for acls in acls.chunks(ACLS_PER_REQUEST_MAX) {
        let request = acl_requests::delete(acls.iter().map(exact_filter).collect());
        let response = send_once(round.store.cluster(), &request).await;
        let results = response
            .map_err(|error| local_error("delete ACLs", &error))?
            .filter_results;
        check_results(
            "delete",
            acls,
            results
                .into_iter()
                .map(|result| (result.error_code, result.error_message)),
        )?;
        let tombstones: Vec<_> = acls.iter().map(|acl| acl_record(round.mirror.id, acl, false)).collect();
        round.append_history(&tombstones).await?;
    }
    Ok(())
}

fn check_results(action: &str, acls: &[Acl], mut results: impl Iterator<Item = (i16, Option<String>)>) -> SyncResult {
    acls.iter().try_for_each(|acl| {
        let result = results
            .next()
            .ok_or_else(omitted)
            .and_then(|(code, message)| ClientError::check(code, message.as_deref()));
        result.map_err(|error| local_error(format!("{action} {acl}"), &error))
    })
}

fn exact_filter(acl: &Acl) -> AclFilter {
    AclFilter {
        resource_type: acl.resource_type,
        resource_name: Some(acl.resource_name.clone()),
        pattern_type: acl.pattern_type,
        principal: Some(acl.principal.clone()),
        host: Some(acl.host.clone()),
        operation: acl.operation,
        permission_type: acl.permission_type,
    }
}
