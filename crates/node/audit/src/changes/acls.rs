//! Audited changes to ACLs.

use klamm_authorizer::{Operation, PatternType, PermissionType, ResourceType};
use klamm_protocol::messages::*;
use klamm_types::ErrorCode;
use serde_json::{Value, json};

use super::{Activity, AuditedRequest, Change};
use crate::truncate::truncate;

impl AuditedRequest for CreateAclsRequest {
    fn changes(&self, response: Option<&CreateAclsResponse>, emit: &mut dyn FnMut(Change)) {
        let changes = self.creations.iter().enumerate().map(|(index, acl)| Change {
            activity: Activity::Create,
            kind: ACL,
            name: acl.resource_name.clone(),
            details: details(
                acl.resource_type,
                acl.resource_pattern_type,
                Some(&acl.principal),
                Some(&acl.host),
                acl.operation,
                acl.permission_type,
            ),
            error: response.and_then(|response| Some(ErrorCode(response.results.get(index)?.error_code))),
        });
        changes.for_each(emit);
    }
}

impl AuditedRequest for DeleteAclsRequest {
    /// For a filter that succeeded, reports the deleted ACLs instead of the filter.
    fn changes(&self, response: Option<&DeleteAclsResponse>, emit: &mut dyn FnMut(Change)) {
        for (index, filter) in self.filters.iter().enumerate() {
            let result = response.and_then(|response| response.filter_results.get(index));
            let error = result.map(|result| ErrorCode(result.error_code));
            if error != Some(ErrorCode::NONE) {
                emit(Change {
                    activity: Activity::Delete,
                    kind: ACL,
                    name: filter.resource_name_filter.clone().unwrap_or_else(|| "*".to_owned()),
                    details: details(
                        filter.resource_type_filter,
                        filter.pattern_type_filter,
                        filter.principal_filter.as_deref(),
                        filter.host_filter.as_deref(),
                        filter.operation,
                        filter.permission_type,
                    ),
                    error,
                });
            }
            let deleted = result.iter().flat_map(|result| &result.matching_acls);
            let deleted = deleted.map(|acl| Change {
                activity: Activity::Delete,
                kind: ACL,
                name: acl.resource_name.clone(),
                details: details(
                    acl.resource_type,
                    acl.pattern_type,
                    Some(&acl.principal),
                    Some(&acl.host),
                    acl.operation,
                    acl.permission_type,
                ),
                error: Some(ErrorCode(acl.error_code)),
            });
            deleted.for_each(&mut *emit);
        }
    }
}

/// Returns the details of an ACL or filter. A filter's principal or host is null if it matches any value.
fn details(kind: i8, pattern: i8, principal: Option<&str>, host: Option<&str>, operation: i8, permission: i8) -> Value {
    json!({
        "resource_type": ResourceType(kind).name(),
        "pattern_type": PatternType(pattern).name(),
        "principal": principal.map(truncate),
        "host": host.map(truncate),
        "operation": Operation(operation).name(),
        "permission_type": PermissionType(permission).name(),
    })
}

const ACL: &str = "acl";
