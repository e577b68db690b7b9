//! DescribeGroups, versions 0 to 6: describes classic groups and their members. If a group does not exist or is not a
//! classic group, version 6 returns an error, and earlier versions report the group as `Dead`.

use klamm_protocol::messages::describe_groups_response::DescribedGroup;
use klamm_types::ErrorCode;

use crate::store::GroupStore;
use crate::{GroupResponse, RequestContext};

use super::{ClassicGroup, ClassicGroups, ClassicState};

impl ClassicGroups {
    pub(crate) fn describe(&self, context: &RequestContext, ids: &[String], store: &GroupStore) -> GroupResponse {
        let described = ids.iter().map(|id| {
            let group = self.get(id);
            group.map_or_else(|| describe_missing_group(context, id, store), ClassicGroup::describe)
        });
        GroupResponse::DescribeGroups(described.collect())
    }
}

fn describe_missing_group(context: &RequestContext, id: &str, store: &GroupStore) -> DescribedGroup {
    let dead = DescribedGroup {
        group_id: id.to_owned(),
        group_state: "Dead".to_owned(),
        ..Default::default()
    };
    if context.api_version < GROUP_ID_NOT_FOUND_VERSION_MIN {
        return dead;
    }
    let message = if store.contains(id) {
        format!("Group {id} is not a classic group.")
    } else {
        format!("Group {id} not found.")
    };
    DescribedGroup {
        error_code: ErrorCode::GROUP_ID_NOT_FOUND.0,
        error_message: Some(message),
        ..dead
    }
}

impl ClassicGroup {
    /// Describes the group. The protocol and the member metadata are included only if the group is stable.
    fn describe(&self) -> DescribedGroup {
        let protocol = self.protocol().filter(|_| self.state == ClassicState::Stable);
        let members = self.members.iter().map(|(id, member)| member.describe(id, protocol));
        DescribedGroup {
            group_id: self.id.to_string(),
            group_state: self.state.name().to_owned(),
            protocol_type: self.protocol_type().unwrap_or_default().to_owned(),
            protocol_data: protocol.unwrap_or_default().to_owned(),
            members: members.collect(),
            ..Default::default()
        }
    }
}

const GROUP_ID_NOT_FOUND_VERSION_MIN: i16 = 6;
