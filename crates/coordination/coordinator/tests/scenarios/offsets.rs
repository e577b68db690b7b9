//! Tests committed offsets: commit validation, fetching, deletion and expiration.

use klamm_metadata::MetadataVersion;

use super::script::{check, check_with, record_versions};

/// A scenario prefix that creates a stable group whose only member, `c~1`, consumes topic `t`.
const STABLE: &str = "> join g v=3 p=range:[t]
    record GroupMetadata g gen=0
    = parked #1
    > wait 3000
    #1 joined c~1 gen=1 consumer/range leader=c~1 c~1
    > sync g m=c~1 a=c~1:x
    record GroupMetadata g gen=1 protocol=range leader=c~1 c~1:x
    = parked #2
    #2 assigned x\n";

#[track_caller]
fn check_stable(scenario: &str) {
    check(&format!("{STABLE}{scenario}"));
}

#[test]
fn any_client_may_commit_for_an_empty_group() {
    check(
        "> fetch g t-0
         = t-0:-1
         > fetch g all
         = nothing
         > commit g t-0=5:note epoch=3 u-1=6
         record OffsetCommit g t-0 5 epoch=3 metadata=note
         record OffsetCommit g u-1 6 epoch=3
         = t-0:NONE u-1:NONE
         > fetch g t-0 t-1 u-1
         = t-0:5:note t-1:-1 u-1:6
         > fetch g all
         = t-0:5:note u-1:6
         > commit g t-0=4
         record OffsetCommit g t-0 4
         = t-0:NONE
         > restart
         > fetch g all
         = t-0:4 u-1:6
         > describe g
         = g Empty",
    );
}

#[test]
fn only_members_of_this_generation_commit_for_a_group_with_members() {
    check_stable(
        "> commit g t-0=1
         = t-0:UNKNOWN_MEMBER_ID
         > commit g m=x gen=1 t-0=1
         = t-0:UNKNOWN_MEMBER_ID
         > commit g m=c~1 gen=2 t-0=1
         = t-0:ILLEGAL_GENERATION
         > commit g m=c~1 i=i gen=1 t-0=1
         = t-0:UNKNOWN_MEMBER_ID
         > commit h m=c~1 gen=1 t-0=1
         = t-0:GROUP_ID_NOT_FOUND
         > commit h m=c~1 gen=1 t-0=1 v=8
         = t-0:ILLEGAL_GENERATION
         > commit g m=c~1 gen=1 t-0=1
         record OffsetCommit g t-0 1
         = t-0:NONE
         > join g m=c~1
         = parked #10
         #10 joined c~1 gen=2 consumer/range leader=c~1 c~1
         > commit g m=c~1 gen=2 t-0=2
         = t-0:REBALANCE_IN_PROGRESS",
    );
}

#[test]
fn a_commit_keeps_the_member_alive() {
    check_stable(
        "> wait 9999
         > commit g m=c~1 gen=1 t-0=1
         record OffsetCommit g t-0 1
         = t-0:NONE
         > wait 9999
         > heartbeat g m=c~1
         = NONE",
    );
}

#[test]
fn the_maximum_offset_metadata_size_is_enforced() {
    check_with(
        "offset.metadata.max.bytes=3",
        "> commit g t-0=1:abcd t-1=1:abc t-2=1:äöü
         record OffsetCommit g t-1 1 metadata=abc
         record OffsetCommit g t-2 1 metadata=äöü
         = t-0:OFFSET_METADATA_TOO_LARGE t-1:NONE t-2:NONE",
    );
}

#[test]
fn offsets_of_an_earlier_topic_with_the_same_name_are_not_returned() {
    check(
        "> commit g t-0=5 id=7 v=10
         record OffsetCommit g t-0 5 id=AAAAAAAAAAAAAAAAAAAABw
         = t-0:NONE
         > fetch g t-0 id=7
         = t-0:5
         > fetch g t-0 id=8
         = t-0:-1
         > fetch g t-0
         = t-0:5
         > commit g t-0=6
         record OffsetCommit g t-0 6
         = t-0:NONE
         > fetch g t-0 id=8
         = t-0:6",
    );
}

#[test]
fn offsets_in_use_are_not_deleted() {
    check_stable(
        "> commit g m=c~1 gen=1 t-0=1 u-0=2
         record OffsetCommit g t-0 1
         record OffsetCommit g u-0 2
         = t-0:NONE u-0:NONE
         > delete-offsets g t-0 u-0 u-1
         record OffsetCommit g u-0 tombstone
         = t-0:GROUP_SUBSCRIBED_TO_TOPIC u-0:NONE u-1:NONE
         > fetch g all
         = t-0:1
         > delete-offsets h t-0
         = GROUP_ID_NOT_FOUND
         > leave g m=c~1
         record GroupMetadata g gen=2
         = c~1:NONE
         > delete-offsets g t-0
         record OffsetCommit g t-0 tombstone
         = t-0:NONE",
    );
    // The coordinator cannot determine which topics the members use if they are not consumers.
    check(
        "> join g v=3 t=connect p=v1
         record GroupMetadata g gen=0
         = parked #1
         > delete-offsets g t-0
         = NON_EMPTY_GROUP",
    );
    // A subscription that cannot be parsed may include any topic.
    check(
        "> join g v=3 p=range:x
         record GroupMetadata g gen=0
         = parked #1
         > wait 3000
         #1 joined c~1 gen=1 consumer/range leader=c~1 c~1
         > delete-offsets g t-0
         = t-0:GROUP_SUBSCRIBED_TO_TOPIC",
    );
}

#[test]
fn offsets_of_a_simple_group_expire_after_their_commit() {
    check_with(
        "offsets.retention.minutes=30\noffsets.retention.check.interval.ms=60000",
        "> commit g t-0=1
         record OffsetCommit g t-0 1
         = t-0:NONE
         > wait 60000
         > commit g t-1=1
         record OffsetCommit g t-1 1
         = t-1:NONE
         > wait 1740000
         record OffsetCommit g t-0 tombstone
         > fetch g all
         = t-1:1
         > wait 60000
         record OffsetCommit g t-1 tombstone
         record GroupMetadata g tombstone
         > list
         =",
    );
}

#[test]
fn offsets_of_subscribed_topics_expire_only_after_the_group_becomes_empty() {
    check_with(
        "offsets.retention.minutes=1\noffsets.retention.check.interval.ms=1000",
        "> join g v=3 p=range:[t] s=1000000
         record GroupMetadata g gen=0
         = parked #1
         > wait 3000
         #1 joined c~1 gen=1 consumer/range leader=c~1 c~1
         > sync g m=c~1
         record GroupMetadata g gen=1 protocol=range leader=c~1 c~1:
         = parked #2
         #2 assigned
         > commit g m=c~1 gen=1 t-0=1 u-0=2
         record OffsetCommit g t-0 1
         record OffsetCommit g u-0 2
         = t-0:NONE u-0:NONE
         > wait 59999
         > wait 1
         record OffsetCommit g u-0 tombstone
         > leave g m=c~1
         record GroupMetadata g gen=2
         = c~1:NONE
         > wait 59999
         > wait 1
         record OffsetCommit g t-0 tombstone
         record GroupMetadata g tombstone",
    );
}

#[test]
fn an_empty_group_without_offsets_is_deleted() {
    check_with(
        "offsets.retention.check.interval.ms=1000",
        "> join g s=6000
         record GroupMetadata g gen=0
         = MEMBER_ID_REQUIRED c~1
         > wait 1000
         record GroupMetadata g tombstone
         > join g m=c~1
         = UNKNOWN_MEMBER_ID c~1",
    );
}

#[test]
fn old_clients_choose_the_retention() {
    check_with(
        "offsets.retention.check.interval.ms=1000",
        "> commit g t-0=1 retention=2000 v=4
         record OffsetCommit g t-0 1 expires=1002000
         = t-0:NONE
         > wait 1999
         > wait 1
         record OffsetCommit g t-0 tombstone
         record GroupMetadata g tombstone",
    );
}

#[test]
fn offsets_of_deleted_topics_are_removed() {
    check(
        "> commit g t-0=1 u-0=1
         record OffsetCommit g t-0 1
         record OffsetCommit g u-0 1
         = t-0:NONE u-0:NONE
         > commit h t-1=1
         record OffsetCommit h t-1 1
         = t-1:NONE
         > commit h t-2=1 id=9 v=10
         record OffsetCommit h t-2 1 id=AAAAAAAAAAAAAAAAAAAACQ
         = t-2:NONE
         > topic-deleted t
         record OffsetCommit g t-0 tombstone
         record OffsetCommit h t-1 tombstone
         > fetch g all
         = u-0:1
         > fetch h all
         = t-2:1",
    );
}

#[test]
fn transactional_offsets_become_visible_when_the_transaction_commits() {
    check(
        "> txn-commit g producer=7 t-0=5
         record OffsetCommit g t-0 5
         = t-0:NONE
         > fetch g t-0
         = t-0:-1
         > fetch g t-0 stable
         = t-0:-1:UNSTABLE_OFFSET_COMMIT
         > end-transaction 7 commit
         > fetch g t-0 stable
         = t-0:5
         > txn-commit g producer=7 t-0=6
         record OffsetCommit g t-0 6
         = t-0:NONE
         > fetch g all stable
         = t-0:-1:UNSTABLE_OFFSET_COMMIT
         > fetch g all
         = t-0:5
         > end-transaction 7 abort
         > fetch g all stable
         = t-0:5",
    );
}

#[test]
fn a_later_plain_commit_overrides_an_earlier_transactional_one() {
    check(
        "> txn-commit g producer=7 t-0=5
         record OffsetCommit g t-0 5
         = t-0:NONE
         > commit g t-0=6
         record OffsetCommit g t-0 6
         = t-0:NONE
         > end-transaction 7 commit
         > fetch g t-0 stable
         = t-0:6",
    );
}

#[test]
fn a_tombstone_removes_pending_transactional_offsets() {
    check(
        "> txn-commit g producer=7 t-0=5
         record OffsetCommit g t-0 5
         = t-0:NONE
         > delete-offsets g t-0
         record OffsetCommit g t-0 tombstone
         = t-0:NONE
         > end-transaction 7 commit
         > fetch g t-0 stable
         = t-0:-1",
    );
}

#[test]
fn transactional_commits_validate_the_member_and_its_generation() {
    check_stable(
        "> txn-commit g producer=7 t-0=5
         record OffsetCommit g t-0 5
         = t-0:NONE
         > txn-commit g m=c~1 gen=1 t-0=5
         record OffsetCommit g t-0 5
         = t-0:NONE
         > txn-commit g m=c~1 gen=2 t-0=5
         = t-0:ILLEGAL_GENERATION
         > txn-commit g m=x gen=1 t-0=5
         = t-0:UNKNOWN_MEMBER_ID
         > txn-commit h m=x gen=1 t-0=5
         = t-0:ILLEGAL_GENERATION
         > txn-commit h m=x gen=1 t-0=5 v=6
         = t-0:GROUP_ID_NOT_FOUND
         > txn-commit - t-0=5
         = t-0:INVALID_GROUP_ID",
    );
}

#[test]
fn a_commit_whose_append_fails_is_rolled_back() {
    check(
        "> commit g t-0=1
         record OffsetCommit g t-0 1
         = t-0:NONE
         > fails commit g t-0=2 t-1=3
         > fetch g all
         = t-0:1
         > fails commit h t-0=2
         > list
         = g:classic:Empty:
         > fails delete g
         > fetch g all
         = t-0:1",
    );
}

/// Kafka 3.3 reads offsets (type 1) and group metadata (type 2) up to version 3.
#[test]
fn records_are_readable_by_the_kafka_release_of_the_metadata_version() {
    let commands = [
        "commit g t-0=5 id=7 v=10",
        "txn-commit g producer=7 t-1=5 id=7",
        "join h c=a i=i",
    ];
    for version in MetadataVersion::all() {
        let can_return_to_3_4 =
            version <= MetadataVersion::V3_4_IV0 || !version.metadata_changes_between(MetadataVersion::V3_4_IV0);
        let offset = (1, if can_return_to_3_4 { 3 } else { 4 });
        assert_eq!(
            record_versions(version, &commands),
            [offset, offset, (2, 3)],
            "{version}"
        );
    }
}
