//! Audited deletions of records and groups, and changes to committed offsets.

use klamm_protocol::messages::*;
use serde_json::json;

use super::topics::partition_change;
use super::{Activity, AuditedRequest, Change, ResponseErrors};
use crate::truncate::truncate;

impl AuditedRequest for DeleteRecordsRequest {
    fn changes(&self, response: Option<&DeleteRecordsResponse>, emit: &mut dyn FnMut(Change)) {
        let errors = ResponseErrors::new(response, |response| {
            response.topics.iter().flat_map(|topic| {
                let partitions = topic.partitions.iter();
                partitions.map(|result| ((topic.name.as_str(), result.partition_index), result.error_code))
            })
        });
        let changes = self.topics.iter().flat_map(|topic| {
            topic.partitions.iter().map(|partition| {
                let key = (topic.name.as_str(), partition.partition_index);
                // -1 means all records.
                let before = ("before_offset", partition.offset.into());
                Change {
                    activity: Activity::Delete,
                    kind: "records",
                    ..partition_change(&topic.name, partition.partition_index, [before], errors.get(&key))
                }
            })
        });
        changes.for_each(emit);
    }
}

impl AuditedRequest for DeleteGroupsRequest {
    fn changes(&self, response: Option<&DeleteGroupsResponse>, emit: &mut dyn FnMut(Change)) {
        let errors = ResponseErrors::new(response, |response| {
            response
                .results
                .iter()
                .map(|result| (result.group_id.as_str(), result.error_code))
        });
        let changes = self.groups_names.iter().map(|group| Change {
            activity: Activity::Delete,
            kind: GROUP,
            name: group.clone(),
            details: json!({}),
            error: errors.get(&group.as_str()),
        });
        changes.for_each(emit);
    }
}

impl AuditedRequest for OffsetDeleteRequest {
    fn changes(&self, response: Option<&OffsetDeleteResponse>, emit: &mut dyn FnMut(Change)) {
        let errors = ResponseErrors::new(response, |response| {
            response.topics.iter().flat_map(|topic| {
                let partitions = topic.partitions.iter();
                partitions.map(|result| ((topic.name.as_str(), result.partition_index), result.error_code))
            })
        });
        let errors = errors.with_top_level(response.map(|response| response.error_code));
        let changes = self.topics.iter().flat_map(|topic| {
            topic.partitions.iter().map(|partition| Change {
                activity: Activity::Delete,
                kind: "committed_offset",
                name: truncate(&self.group_id),
                details: json!({"topic": truncate(&topic.name), "partition": partition.partition_index}),
                error: errors.get(&(topic.name.as_str(), partition.partition_index)),
            })
        });
        changes.for_each(emit);
    }
}

impl AuditedRequest for AlterShareGroupOffsetsRequest {
    fn changes(&self, response: Option<&AlterShareGroupOffsetsResponse>, emit: &mut dyn FnMut(Change)) {
        let errors = ResponseErrors::new(response, |response| {
            response.responses.iter().flat_map(|topic| {
                let partitions = topic.partitions.iter();
                partitions.map(|result| ((topic.topic_name.as_str(), result.partition_index), result.error_code))
            })
        });
        let errors = errors.with_top_level(response.map(|response| response.error_code));
        let changes = self.topics.iter().flat_map(|topic| {
            topic.partitions.iter().map(|partition| Change {
                activity: Activity::Update,
                kind: SHARE_OFFSET,
                name: truncate(&self.group_id),
                details: json!({
                    "topic": truncate(&topic.topic_name),
                    "partition": partition.partition_index,
                    "offset": partition.start_offset,
                }),
                error: errors.get(&(topic.topic_name.as_str(), partition.partition_index)),
            })
        });
        changes.for_each(emit);
    }
}

impl AuditedRequest for DeleteShareGroupOffsetsRequest {
    fn changes(&self, response: Option<&DeleteShareGroupOffsetsResponse>, emit: &mut dyn FnMut(Change)) {
        let errors = ResponseErrors::new(response, |response| {
            let topics = response.responses.iter();
            topics.map(|result| (result.topic_name.as_str(), result.error_code))
        });
        let errors = errors.with_top_level(response.map(|response| response.error_code));
        let changes = self.topics.iter().map(|topic| Change {
            activity: Activity::Delete,
            kind: SHARE_OFFSET,
            name: truncate(&self.group_id),
            details: json!({"topic": truncate(&topic.topic_name)}),
            error: errors.get(&topic.topic_name.as_str()),
        });
        changes.for_each(emit);
    }
}

const SHARE_OFFSET: &str = "share_group_offset";
pub(super) const GROUP: &str = "group";
