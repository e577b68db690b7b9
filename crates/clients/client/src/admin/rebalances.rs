//! The recent rebalances of a group, which Klamm's coordinators report in a tagged field of DescribeGroups.

use klamm_protocol::messages::{DescribeGroupsRequest, DescribeGroupsResponse};
use klamm_protocol::private_tags::REBALANCES_TAG;
use serde::{Deserialize, Serialize};

use super::{Admin, AdminTransport, first_error_code};
use crate::ClientError;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Rebalance {
    /// Milliseconds since the Unix epoch.
    pub started_at: i64,
    /// `None` while the rebalance is in progress.
    pub duration_ms: Option<i64>,
    pub cause: String,
    /// The member that has caused the rebalance, or an empty string.
    pub member_id: String,
    pub client_id: String,
}

impl<T: AdminTransport> Admin<T> {
    /// Returns the rebalances of a group of any type, newest first, or `None` if its coordinator keeps no history.
    pub async fn rebalances(&self, group: &str) -> Result<Option<Vec<Rebalance>>, ClientError> {
        let request = DescribeGroupsRequest {
            groups: vec![group.to_owned()],
            unknown_tagged_fields: vec![(REBALANCES_TAG, Default::default())],
            ..Default::default()
        };
        let code = |r: &DescribeGroupsResponse| first_error_code(&r.groups, |group| group.error_code);
        let response = self.client.call_coordinator(group, &request, i16::MAX, code).await?;
        let field = response
            .unknown_tagged_fields
            .iter()
            .find(|(tag, _)| *tag == REBALANCES_TAG);
        Ok(field.and_then(|(_, json)| serde_json::from_slice(json).ok()))
    }
}
