//! Generates the builders of the records that consumer, share and streams groups have in common. These records have the
//! same key fields, but each group type has its own message types.

/// Implements `RecordBuilder` for the calling module's `Records`, and adds `group_metadata` and `target_metadata`.
///
/// Each entry names a `GroupRecord` variant and its types in `messages`. The calling module also provides
/// `MemberMetadata`, `CurrentAssignment`, and the function `target_value`, which converts a target assignment.
macro_rules! record_builder {
    (
        group: $group:ty,
        target_type: $target_type:ty,
        member: $member:ident($member_key:ident),
        target: $target:ident($target_key:ident),
        current: $current:ident($current_key:ident),
        assignment: $assignment:ident($assignment_key:ident, $assignment_value:ident),
        metadata: $metadata:ident($metadata_key:ident, $metadata_value:ident),
    ) => {
        impl<'a> RecordBuilder<'a, $group> for Records<'a> {
            fn new(group_id: &'a str) -> Self {
                Self { group_id }
            }

            fn member(self, member_id: &str, metadata: Option<&MemberMetadata>) -> GroupRecord {
                GroupRecord::$member {
                    key: messages::$member_key {
                        group_id: self.group_id.to_owned(),
                        member_id: member_id.to_owned(),
                    },
                    value: metadata.map(|metadata| Box::new(metadata.to_record())),
                }
            }

            fn target(self, member_id: &str, target: Option<&$target_type>) -> GroupRecord {
                GroupRecord::$target {
                    key: messages::$target_key {
                        group_id: self.group_id.to_owned(),
                        member_id: member_id.to_owned(),
                    },
                    value: target.map(target_value),
                }
            }

            fn current(self, member_id: &str, current: Option<&CurrentAssignment>) -> GroupRecord {
                GroupRecord::$current {
                    key: messages::$current_key {
                        group_id: self.group_id.to_owned(),
                        member_id: member_id.to_owned(),
                    },
                    value: current.map(|current| current.to_record().into()),
                }
            }

            fn assignment_epoch(self, assignment_epoch: i32, timestamp: Timestamp) -> GroupRecord {
                let value = messages::$assignment_value {
                    assignment_epoch,
                    assignment_timestamp: timestamp.0,
                    ..Default::default()
                };
                self.target_metadata(Some(value))
            }
        }

        impl Records<'_> {
            fn group_metadata(self, value: Option<messages::$metadata_value>) -> GroupRecord {
                let key = messages::$metadata_key {
                    group_id: self.group_id.to_owned(),
                };
                GroupRecord::$metadata { key, value }
            }

            fn target_metadata(self, value: Option<messages::$assignment_value>) -> GroupRecord {
                let key = messages::$assignment_key {
                    group_id: self.group_id.to_owned(),
                };
                GroupRecord::$assignment { key, value }
            }
        }
    };
}
pub(super) use record_builder;
