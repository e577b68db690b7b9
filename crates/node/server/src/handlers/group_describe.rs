//! The steps that ConsumerGroupDescribe, ShareGroupDescribe and StreamsGroupDescribe have in common.

/// Submits `$call` for the request's groups, and evaluates to the future of the response.
///
/// This is a macro because each API has its own types. The calling module provides `DescribedGroup`, and `hide_topics`,
/// which replaces a group that names an unauthorized topic with an error.
macro_rules! describe_groups {
    ($session:ident, $request:ident, $is_served:ident, $call:ident, $variant:ident => $response:ident) => {{
        use klamm_protocol::ErrorResponder;
        use $crate::authorization::authorized_operations;

        let mut response = $response::default();
        let mut pending = Vec::new();
        if $is_served {
            let (invalid, valid): (Vec<_>, Vec<_>) = $request.group_ids.drain(..).partition(String::is_empty);
            let invalid = invalid.into_iter().map(|group_id| DescribedGroup {
                group_id,
                error_code: ErrorCode::INVALID_GROUP_ID.0,
                ..Default::default()
            });
            response.groups = invalid.collect();
            pending = $session.call_groups(valid, Operation::Describe, $call);
        } else {
            response = $request.error_response($session.call.version, ErrorCode::UNSUPPORTED_VERSION);
        }
        let access = $session.call.access();
        async move {
            for pending in pending {
                if let klamm_coordinator::GroupResponse::$variant(groups) = pending.response().await {
                    response.groups.extend(groups);
                }
            }
            let mut budget = $crate::request::EntryBudget::default();
            for group in &mut response.groups {
                budget.spend(1 + group.members.len()).await;
                if !access.is_unrestricted() {
                    hide_topics(&access, group);
                }
                if $request.include_authorized_operations && group.error_code == 0 {
                    group.authorized_operations =
                        authorized_operations::for_resource(&access, Resource::Group(&group.group_id));
                }
            }
            response
        }
    }};
}
pub(super) use describe_groups;
