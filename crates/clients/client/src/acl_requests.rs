//! Converts between ACLs and the messages of DescribeAcls, CreateAcls and DeleteAcls.

use std::collections::BTreeSet;

use klamm_authorizer::{Acl, AclFilter, Operation, PatternType, PermissionType, ResourceType};
use klamm_protocol::messages::create_acls_request::{AclCreation, CreateAclsRequest};
use klamm_protocol::messages::delete_acls_request::{DeleteAclsFilter, DeleteAclsRequest};
use klamm_protocol::messages::{DescribeAclsRequest, DescribeAclsResponse};
use klamm_types::ErrorCode;

use crate::ClientError;

pub fn describe(filter: &AclFilter) -> DescribeAclsRequest {
    DescribeAclsRequest {
        resource_type_filter: filter.resource_type.0,
        resource_name_filter: filter.resource_name.clone(),
        pattern_type_filter: filter.pattern_type.0,
        principal_filter: filter.principal.clone(),
        host_filter: filter.host.clone(),
        operation: filter.operation.0,
        permission_type: filter.permission_type.0,
        ..Default::default()
    }
}

/// Returns the described ACLs, or `None` if the cluster has no authorizer.
pub fn read_described(response: DescribeAclsResponse) -> Result<Option<BTreeSet<Acl>>, ClientError> {
    if ErrorCode(response.error_code) == ErrorCode::SECURITY_DISABLED {
        return Ok(None);
    }
    ClientError::check(response.error_code, response.error_message.as_deref())?;
    let mut acls = BTreeSet::new();
    for resource in response.resources {
        acls.extend(resource.acls.into_iter().map(|acl| Acl {
            resource_type: ResourceType(resource.resource_type),
            resource_name: resource.resource_name.clone(),
            pattern_type: PatternType(resource.pattern_type),
            principal: acl.principal,
            host: acl.host,
            operation: Operation(acl.operation),
            permission_type: PermissionType(acl.permission_type),
        }));
    }
    Ok(Some(acls))
}

pub fn create(acls: &[Acl]) -> CreateAclsRequest {
    let creations = acls.iter().map(|acl| AclCreation {
        resource_type: acl.resource_type.0,
        resource_name: acl.resource_name.clone(),
        resource_pattern_type: acl.pattern_type.0,
        principal: acl.principal.clone(),
        host: acl.host.clone(),
        operation: acl.operation.0,
        permission_type: acl.permission_type.0,
        ..Default::default()
    });
    CreateAclsRequest {
        creations: creations.collect(),
        ..Default::default()
    }
}

pub fn delete(filters: Vec<AclFilter>) -> DeleteAclsRequest {
    let filters = filters.into_iter().map(|filter| DeleteAclsFilter {
        resource_type_filter: filter.resource_type.0,
        resource_name_filter: filter.resource_name,
        pattern_type_filter: filter.pattern_type.0,
        principal_filter: filter.principal,
        host_filter: filter.host,
        operation: filter.operation.0,
        permission_type: filter.permission_type.0,
        ..Default::default()
    });
    DeleteAclsRequest {
        filters: filters.collect(),
        ..Default::default()
    }
}

/// The number of ACLs to create or delete per request, well below the controller's limit of 10,000 records.
pub const ACLS_PER_REQUEST_MAX: usize = 2_000;
