//! Exports and imports ACLs. A cluster without an authorizer has none to export, and rejects their import.

use std::collections::BTreeSet;

use klamm_authorizer::{AclFilter, Operation, PatternType, PermissionType, ResourceType};
use klamm_client::{Admin, ClientError, Target};
use klamm_protocol::messages::create_acls_request::{AclCreation, CreateAclsRequest};
use klamm_protocol::messages::{CreateAclsResponse, DescribeAclsResponse};
use klamm_types::ErrorCode;

use super::file::{AclEntry, Backup};
use super::import::Importer;
use super::journal::Journal;
use super::section::Section::Acls;
use crate::acls::describe_request;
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
        .partition(|acl| acl.permission_type == PermissionType::DENY.0);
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
async fn create(importer: &Importer, acls: &[AclCreation], journal: &mut Journal<'_, '_>) -> Result<bool, Failure> {
    let mut are_all_created = true;
    for acls in acls.chunks(ACLS_PER_REQUEST_MAX) {
        // CreateAcls has no validation mode.
        let mut results = vec![Ok(()); acls.len()];
        if !importer.options.is_dry_run {
            let request = CreateAclsRequest {
                creations: acls.to_vec(),
                ..Default::default()
            };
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
    let request = describe_request(&AclFilter::ANY);
    let code = |response: &DescribeAclsResponse| ErrorCode(response.error_code);
    let response = admin.call("describeAcls", Target::Any, &request, code).await?;
    if code(&response) == ErrorCode::SECURITY_DISABLED {
        return Ok(None);
    }
    ClientError::check(response.error_code, response.error_message.as_deref())?;
    let mut entries = BTreeSet::new();
    for resource in response.resources {
        for acl in resource.acls {
            entries.insert(to_entry(&AclCreation {
                resource_type: resource.resource_type,
                resource_name: resource.resource_name.clone(),
                resource_pattern_type: resource.pattern_type,
                principal: acl.principal,
                host: acl.host,
                operation: acl.operation,
                permission_type: acl.permission_type,
                ..Default::default()
            }));
        }
    }
    Ok(Some(entries))
}

fn to_entry(acl: &AclCreation) -> AclEntry {
    AclEntry {
        resource_type: ResourceType(acl.resource_type).to_string(),
        resource_name: acl.resource_name.clone(),
        pattern_type: PatternType(acl.resource_pattern_type).to_string(),
        principal: acl.principal.clone(),
        host: acl.host.clone(),
        operation: Operation(acl.operation).to_string(),
        permission: PermissionType(acl.permission_type).to_string(),
    }
}

/// Converts an entry of the file. Names may be written as in the file or as in `kafka-acls.sh`: `ALTER_CONFIGS` or
/// `AlterConfigs`. The error is a message for the user.
pub(super) fn to_creation(entry: &AclEntry) -> Result<AclCreation, String> {
    let code = |field: &str, text: &str, parse: fn(&str) -> Option<i8>| {
        let title = text.replace('_', "");
        // These two values are valid only in filters.
        let is_filter = ["ANY", "MATCH"].iter().any(|name| name.eq_ignore_ascii_case(&title));
        let code = parse(&title).filter(|_| !is_filter);
        code.ok_or_else(|| format!("the ACL {} has the invalid {field} '{text}'", describe(entry)))
    };
    Ok(AclCreation {
        resource_type: code("resource_type", &entry.resource_type, |text| {
            Some(ResourceType::from_title(text)?.0)
        })?,
        resource_name: entry.resource_name.clone(),
        resource_pattern_type: code("pattern_type", &entry.pattern_type, |text| {
            Some(PatternType::from_title(text)?.0)
        })?,
        principal: entry.principal.clone(),
        host: entry.host.clone(),
        operation: code("operation", &entry.operation, |text| {
            Some(Operation::from_title(text)?.0)
        })?,
        permission_type: code("permission", &entry.permission, |text| {
            Some(PermissionType::from_title(text)?.0)
        })?,
        ..Default::default()
    })
}

fn describe(acl: &AclEntry) -> String {
    format!(
        "{} {} to {} from {} on {} {} '{}'",
        acl.permission, acl.operation, acl.principal, acl.host, acl.pattern_type, acl.resource_type, acl.resource_name
    )
}

const ACLS_PER_REQUEST_MAX: usize = 2_000;
