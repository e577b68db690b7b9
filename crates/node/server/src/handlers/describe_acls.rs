//! DescribeAcls, versions 1 to 3: returns the ACLs in this node's metadata that match a filter.
//!
//! Brokers and controllers respond locally. A node without an authorizer returns no ACLs, even if some exist.

use std::sync::Arc;

use klamm_authorizer::{Acl, AclFilter, Acls, Operation, PatternType, PermissionType, ResourceType};
use klamm_protocol::messages::describe_acls_response::{AclDescription, DescribeAclsResource};
use klamm_protocol::messages::{DescribeAclsRequest, DescribeAclsResponse};
use klamm_types::ErrorCode;

use crate::authorization::Authorization;
use crate::controller::ControllerNode;
use crate::request::{Call, ClusterAccess, DeferredResponses, HandlerOutcome, Origin};
use crate::session::Session;

pub(crate) fn handle(
    session: &Session<'_>,
    access: ClusterAccess,
    request: DescribeAclsRequest,
) -> DescribeAclsResponse {
    let metadata = session.metadata();
    describe(
        session.broker.authorization.as_ref(),
        &metadata.whole(&access).acls,
        request,
    )
}

pub(crate) fn on_controller(
    node: &Arc<ControllerNode>,
    call: Call<'_>,
    _: Origin,
    access: ClusterAccess,
    request: DescribeAclsRequest,
) -> HandlerOutcome {
    let metadata = node.metadata.visible_to(call.access());
    let response = describe(node.authorization.as_ref(), &metadata.whole(&access).acls, request);
    // Encode the response here, because this is a compute thread if there are many ACLs.
    HandlerOutcome::defer_responses(std::future::ready(DeferredResponses::encode(call.to, &response)))
}

fn describe(authorization: Option<&Authorization>, acls: &Acls, request: DescribeAclsRequest) -> DescribeAclsResponse {
    if authorization.is_none() {
        return DescribeAclsResponse {
            error_code: ErrorCode::SECURITY_DISABLED.0,
            error_message: Some("No Authorizer is configured on the broker".to_owned()),
            ..Default::default()
        };
    }
    let filter = AclFilter {
        resource_type: ResourceType(request.resource_type_filter),
        resource_name: request.resource_name_filter,
        pattern_type: PatternType(request.pattern_type_filter),
        principal: request.principal_filter,
        host: request.host_filter,
        operation: Operation(request.operation),
        permission_type: PermissionType(request.permission_type),
    };
    let mut matching: Vec<&Acl> = acls.matching(&filter).into_iter().map(|(_, acl)| acl).collect();
    matching.sort_unstable();
    matching.dedup();
    let by_pattern = matching.chunk_by(|a, b| pattern(a) == pattern(b));
    DescribeAclsResponse {
        resources: by_pattern.filter_map(resource).collect(),
        ..Default::default()
    }
}

fn resource(acls: &[&Acl]) -> Option<DescribeAclsResource> {
    let (resource_type, resource_name, pattern_type) = pattern(acls.first()?);
    let described = acls.iter().map(|acl| AclDescription {
        principal: acl.principal.clone(),
        host: acl.host.clone(),
        operation: acl.operation.0,
        permission_type: acl.permission_type.0,
        ..Default::default()
    });
    Some(DescribeAclsResource {
        resource_type: resource_type.0,
        resource_name: resource_name.to_owned(),
        pattern_type: pattern_type.0,
        acls: described.collect(),
        ..Default::default()
    })
}

fn pattern(acl: &Acl) -> (ResourceType, &str, PatternType) {
    (acl.resource_type, &acl.resource_name, acl.pattern_type)
}
