//! CreateAcls and DeleteAcls, versions 1 to 3.
//!
//! Each ACL and each filter has its own result. Creating an existing ACL succeeds without a record. An ACL that matches
//! several filters is listed for each and removed once. A request that exceeds the batch size limit fails as a whole.

use std::collections::BTreeSet;

use klamm_authorizer::{
    Acl, AclFilter, AddressRange, CLUSTER_NAME, Operation, PatternType, PermissionType, ResourceType,
};
use klamm_machine::Outcome;
use klamm_metadata::{MetadataVersion, acl_record};
use klamm_protocol::MetadataRecord;
use klamm_protocol::messages::create_acls_request::{AclCreation, CreateAclsRequest};
use klamm_protocol::messages::create_acls_response::{AclCreationResult, CreateAclsResponse};
use klamm_protocol::messages::delete_acls_request::{DeleteAclsFilter, DeleteAclsRequest};
use klamm_protocol::messages::delete_acls_response::{
    DeleteAclsFilterResult, DeleteAclsMatchingAcl, DeleteAclsResponse,
};
use klamm_protocol::messages::remove_access_control_entry_record::RemoveAccessControlEntryRecord;
use klamm_types::{ErrorCode, Uuid};

use crate::controller::Decision;
use crate::error::code_and_message;
use crate::{ApiError, Controller, ControllerResponse, RECORDS_PER_REQUEST_MAX, Random, RequestContext};

impl Controller {
    pub(crate) fn create_acls(&self, context: &RequestContext, request: CreateAclsRequest) -> Decision {
        let mut random = Random::new(context.seed);
        let mut records = Vec::new();
        let mut created = BTreeSet::new();
        let mut outcomes: Vec<Result<(), ApiError>> = Vec::with_capacity(request.creations.len());
        for creation in request.creations {
            let acl = validate_creation(creation, self.version());
            if let Ok(acl) = &acl
                && !self.image().acls.contains(acl)
                && created.insert(acl.clone())
            {
                records.push(acl_record(self.unused_acl_id(&mut random), acl));
            }
            outcomes.push(acl.map(drop));
        }
        if records.len() > RECORDS_PER_REQUEST_MAX {
            records.clear();
            outcomes.fill(Err(ApiError::excessively_large()));
        }
        let results = outcomes.into_iter().map(|outcome| {
            let (error_code, error_message) = code_and_message(outcome);
            AclCreationResult {
                error_code,
                error_message,
                ..Default::default()
            }
        });
        let response = CreateAclsResponse {
            results: results.collect(),
            ..Default::default()
        };
        Outcome::new(records, ControllerResponse::CreateAcls(response))
    }

    pub(crate) fn delete_acls(&self, request: DeleteAclsRequest) -> Decision {
        let mut removed = BTreeSet::new();
        let mut filter_results: Vec<DeleteAclsFilterResult> = Vec::with_capacity(request.filters.len());
        for filter in request.filters {
            let result = validate_filter(filter).map(|filter| self.matching_acls(&filter, &mut removed));
            filter_results.push(filter_result(result));
        }
        if removed.len() > RECORDS_PER_REQUEST_MAX {
            removed.clear();
            let message =
                format!("Cannot remove more than {RECORDS_PER_REQUEST_MAX} acls in a single delete operation.");
            filter_results.fill(filter_result(Err(invalid(message))));
        }
        let records = removed.into_iter().map(|id| {
            MetadataRecord::RemoveAccessControlEntry(RemoveAccessControlEntryRecord {
                id,
                ..Default::default()
            })
        });
        let response = DeleteAclsResponse {
            filter_results,
            ..Default::default()
        };
        Outcome::new(records.collect(), ControllerResponse::DeleteAcls(response))
    }

    fn unused_acl_id(&self, random: &mut Random) -> Uuid {
        loop {
            let id = random.uuid();
            if self.image().acls.get(id).is_none() {
                return id;
            }
        }
    }

    fn matching_acls(&self, filter: &AclFilter, removed: &mut BTreeSet<Uuid>) -> Vec<DeleteAclsMatchingAcl> {
        let matching = self.image().acls.matching(filter).into_iter();
        let matching = matching.map(|(id, acl)| {
            removed.insert(id);
            DeleteAclsMatchingAcl {
                resource_type: acl.resource_type.0,
                resource_name: acl.resource_name.clone(),
                pattern_type: acl.pattern_type.0,
                principal: acl.principal.clone(),
                host: acl.host.clone(),
                operation: acl.operation.0,
                permission_type: acl.permission_type.0,
                ..Default::default()
            }
        });
        matching.collect()
    }
}

fn validate_creation(creation: AclCreation, version: MetadataVersion) -> Result<Acl, ApiError> {
    let acl = Acl {
        resource_type: ResourceType(creation.resource_type),
        resource_name: creation.resource_name,
        pattern_type: PatternType(creation.resource_pattern_type),
        principal: creation.principal,
        host: creation.host,
        operation: Operation(creation.operation),
        permission_type: PermissionType(creation.permission_type),
    };
    if acl.resource_type == ResourceType::CLUSTER && acl.resource_name != CLUSTER_NAME {
        let message = format!("The only valid name for the CLUSTER resource is {CLUSTER_NAME}");
        return Err(invalid(message));
    }
    if acl.resource_name.is_empty() {
        return Err(invalid("Invalid empty resource name"));
    }
    if acl.resource_type == ResourceType::ANY || !acl.resource_type.is_known() {
        return Err(invalid(format!("Invalid resourceType {}", acl.resource_type)));
    }
    if ![PatternType::LITERAL, PatternType::PREFIXED].contains(&acl.pattern_type) {
        return Err(invalid(format!("Invalid patternType {}", acl.pattern_type)));
    }
    if acl.operation == Operation::ANY || !acl.operation.is_known() {
        return Err(invalid(format!("Invalid operation {}", acl.operation)));
    }
    if ![PermissionType::ALLOW, PermissionType::DENY].contains(&acl.permission_type) {
        return Err(invalid(format!("Invalid permissionType {}", acl.permission_type)));
    }
    if !acl.principal.contains(':') {
        return Err(invalid(format!(
            "Could not parse principal from `{}` (no colon is present separating the principal type from the principal name)",
            acl.principal
        )));
    }
    validate_host(&acl.host, version)?;
    Ok(acl)
}

fn validate_host(host: &str, version: MetadataVersion) -> Result<(), ApiError> {
    if host.is_empty() {
        return Err(invalid("Host pattern cannot be null or empty"));
    }
    if !host.contains('/') {
        return Ok(());
    }
    if !version.supports_acl_address_ranges() {
        let required = MetadataVersion::V4_4_IV1.name();
        let message = format!("CIDR-based ACL host patterns require metadata version {required} or higher.");
        return Err(ApiError::new(ErrorCode::UNSUPPORTED_VERSION, message));
    }
    let range = AddressRange::parse(host);
    range
        .map(drop)
        .map_err(|error| invalid(format!("Invalid CIDR notation '{host}': {error}")))
}

fn validate_filter(filter: DeleteAclsFilter) -> Result<AclFilter, ApiError> {
    let filter = AclFilter {
        resource_type: ResourceType(filter.resource_type_filter),
        resource_name: filter.resource_name_filter,
        pattern_type: PatternType(filter.pattern_type_filter),
        principal: filter.principal_filter,
        host: filter.host_filter,
        operation: Operation(filter.operation),
        permission_type: PermissionType(filter.permission_type),
    };
    if !filter.resource_type.is_known() || !filter.pattern_type.is_known() {
        return Err(invalid("Unknown patternFilter."));
    }
    if !filter.operation.is_known() || !filter.permission_type.is_known() {
        return Err(invalid("Unknown entryFilter."));
    }
    Ok(filter)
}

fn filter_result(result: Result<Vec<DeleteAclsMatchingAcl>, ApiError>) -> DeleteAclsFilterResult {
    let (matching_acls, outcome) = match result {
        Ok(matching) => (matching, Ok(())),
        Err(error) => (Vec::new(), Err(error)),
    };
    let (error_code, error_message) = code_and_message(outcome);
    DeleteAclsFilterResult {
        error_code,
        error_message,
        matching_acls,
        ..Default::default()
    }
}

fn invalid(message: impl Into<String>) -> ApiError {
    ApiError::new(ErrorCode::INVALID_REQUEST, message)
}
