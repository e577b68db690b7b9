//! Exports and imports ACLs. A cluster without an authorizer has none to export, and rejects their import.

use std::collections::BTreeSet;

use klamm_authorizer::{Acl, AclFilter, Operation, PatternType, PermissionType, ResourceType};
use klamm_client::acl_requests::{self, ACLS_PER_REQUEST_MAX};
use klamm_client::{Admin, ClientError, Target};
use klamm_protocol::messages::{CreateAclsResponse, DescribeAclsResponse};
use klamm_types::ErrorCode;

use super::file::{AclEntry, Backup};
use super::import::Importer;
use super::journal::Journal;
use super::section::Section::Acls;
use crate::failure::{Failure, Outcome};

pub(super) async fn export(admin: &Admin, backup: &mut Backup) -> Result<(), ClientError> {
    backup.acls = read(admin).await?.unwrap_or_default().into_iter().collect();
    Ok(())
}

pub(super) async fn import(importer: &Importer, entries: &[AclEntry], journal: &mut Journal<'_, '_>) -> Outcome {
    if entries.is_empty() {
        return Ok(());
    }
    let Some(mut existing) = read(&importer.admin).await? else {
        let reason = "the cluster has no authorizer; set authorizer.class.name, or leave out acls with --only";
        return Ok(journal.failed(Acls, &format!("add the ACLs ({})", entries.len()), reason)?);
    };
    let mut missing = Vec::new();
    for entry in entries {
        let creation = to_creation(entry).map_err(Failure::message)?;
        if existing.insert(to_entry(&creation)) {
            missing.push(creation);
        } else {
            journal.unchanged(Acls);
        }
    }
    let (denying, allowing): (Vec<_>, Vec<_>) = missing
        .into_iter()
        .partition(|acl| acl.permission_type == PermissionType::DENY);
    // An ALLOW without the DENY that restricts it would grant more access than the exported cluster did.
    if create(importer, &denying, journal).await? {
        create(importer, &allowing, journal).await?;
    } else if !allowing.is_empty() {
        let change = format!("add the ALLOW ACLs ({})", allowing.len());
        journal.failed(Acls, &change, "they are added only after all DENY ACLs")?;
    }
    Ok(())
}

/// Creates ACLs, and returns whether the cluster accepted all of them.
async fn create(importer: &Importer, acls: &[Acl], journal: &mut Journal<'_, '_>) -> Result<bool, Failure> {
    let mut are_all_created = true;
    for acls in acls.chunks(ACLS_PER_REQUEST_MAX) {
        // CreateAcls has no validation mode.
        let mut results = vec![Ok(()); acls.len()];
        if !importer.options.is_dry_run {
            let request = acl_requests::create(acls);
            let code = |r: &CreateAclsResponse| ErrorCode(r.results.first().map_or(0, |result| result.error_code));
            let response = importer.admin.call("createAcls", Target::Any, &request, code).await?;
            let checked = response.results.iter();
            results = checked
                .map(|result| ClientError::check(result.error_code, result.error_message.as_deref()))
                .collect();
            results.resize(acls.len(), Err(ClientError::Closed));
        }
        for (acl, result) in acls.iter().map(to_entry).zip(results) {
            are_all_created &= result.is_ok();
            journal.record(Acls, &format!("add the ACL {}", describe(&acl)), result)?;
        }
    }
    Ok(are_all_created)
}

/// Returns all ACLs, or `None` if the cluster has no authorizer.
async fn read(admin: &Admin) -> Result<Option<BTreeSet<AclEntry>>, ClientError> {
    let request = acl_requests::describe(&AclFilter::ANY);
    let code = |response: &DescribeAclsResponse| ErrorCode(response.error_code);
    let response = admin.call("describeAcls", Target::Any, &request, code).await?;
    Ok(acl_requests::read_described(response)?.map(|acls| acls.iter().map(to_entry).collect()))
}

fn to_entry(acl: &Acl) -> AclEntry {
    AclEntry {
        resource_type: acl.resource_type.to_string(),
        resource_name: acl.resource_name.clone(),
        pattern_type: acl.pattern_type.to_string(),
        principal: acl.principal.clone(),
        host: acl.host.clone(),
        operation: acl.operation.to_string(),
        permission: acl.permission_type.to_string(),
    }
}

/// Converts an entry of the file. Names may be written as in the file or as in `kafka-acls.sh`: `ALTER_CONFIGS` or
/// `AlterConfigs`. The error is a message for the user.
pub(super) fn to_creation(entry: &AclEntry) -> Result<Acl, String> {
    let code = |field: &str, text: &str, parse: fn(&str) -> Option<i8>| {
        let title = text.replace('_', "");
        // These two values are valid only in filters.
        let is_filter = ["ANY", "MATCH"].iter().any(|name| name.eq_ignore_ascii_case(&title));
        let code = parse(&title).filter(|_| !is_filter);
        code.ok_or_else(|| format!("the ACL {} has the invalid {field} '{text}'", describe(entry)))
    };
    Ok(Acl {
        resource_type: ResourceType(code("resource_type", &entry.resource_type, |text| {
            Some(ResourceType::from_title(text)?.0)
        })?),
        resource_name: entry.resource_name.clone(),
        pattern_type: PatternType(code("pattern_type", &entry.pattern_type, |text| {
            Some(PatternType::from_title(text)?.0)
        })?),
        principal: entry.principal.clone(),
        host: entry.host.clone(),
        operation: Operation(code("operation", &entry.operation, |text| {
            Some(Operation::from_title(text)?.0)
        })?),
        permission_type: PermissionType(code("permission", &entry.permission, |text| {
            Some(PermissionType::from_title(text)?.0)
        })?),
    })
}

pub(super) fn describe(acl: &AclEntry) -> String {
    format!(
        "{} {} to {} from {} on {} {} '{}'",
        acl.permission, acl.operation, acl.principal, acl.host, acl.pattern_type, acl.resource_type, acl.resource_name
    )
}
