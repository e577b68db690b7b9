//! Tests share groups: state initialization before assignment, shared assignments, and pending changes after a restart. The
//! expected records and responses match those of Kafka 4.3.1's GroupMetadataManager, except that altering offsets bumps the
//! group epoch.

use super::prefixes::{SHARE_MEMBER_JOINS_BAR, SHARE_MEMBER_JOINS_MISSING_TOPIC};
use super::script::{check, check_with};

#[test]
fn partitions_are_assigned_once_their_share_state_is_initialized() {
    check(
        "> share g m1 topics=foo
         member g m1 [foo]
         epoch g 2
         target g m1
         target-epoch g 2
         current g m1 2<-0
         state g initializing foo:0/1/2/3/4/5
         = m1 2 nothing
         initialize g 2 foo:0/1/2/3/4/5
         > share g m1 epoch=2
         = m1 2
         > state-change-succeeds
         state g initialized foo:0/1/2/3/4/5
         > share g m1 epoch=2
         epoch g 3
         target g m1 foo:0/1/2/3/4/5
         target-epoch g 3
         current g m1 3<-2 foo:0/1/2/3/4/5
         = m1 3 foo:0/1/2/3/4/5
         > share g m1 epoch=2
         = m1 3
         > share g m1 epoch=3 topics=foo
         = m1 3 foo:0/1/2/3/4/5
         > share-partitions g
         = foo:0/1/2/3/4/5
         > share-describe g
         = Stable 3/3 simple m1(3 foo [foo:0/1/2/3/4/5])
         > list
         = g:share:Stable:share",
    );
}

#[test]
fn partitions_are_distributed_and_shared_among_members() {
    check(
        "> topics one=1
         > share g m1 topics=one,bar
         member g m1 [bar,one]
         epoch g 2
         target g m1
         target-epoch g 2
         current g m1 2<-0
         state g initializing bar:0/1/2,one:0
         = m1 2 nothing
         initialize g 2 bar:0/1/2,one:0
         > state-change-succeeds
         state g initialized bar:0/1/2,one:0
         > share g m2 topics=one,bar
         member g m2 [bar,one]
         epoch g 3
         target g m1 bar:0/2
         target g m2 bar:1,one:0
         target-epoch g 3
         current g m2 3<-0 bar:1,one:0
         = m2 3 bar:1,one:0
         > share g m1 epoch=2
         current g m1 3<-2 bar:0/2
         = m1 3 bar:0/2
         > share g m3 topics=one
         member g m3 [one]
         epoch g 4
         target g m1 bar:0/2,one:0
         target g m3 one:0
         target-epoch g 4
         current g m3 4<-0 one:0
         = m3 4 one:0
         > share g m2 epoch=3
         current g m2 4<-3 bar:1,one:0
         = m2 4",
    );
}

#[test]
fn a_member_is_removed_when_it_leaves_or_its_session_expires() {
    check_with(
        "group.share.max.size=2",
        &format!(
            "{SHARE_MEMBER_JOINS_MISSING_TOPIC}
             > share g m2 topics=gone
             member g m2 [gone]
             epoch g 3
             target g m2
             target-epoch g 3
             current g m2 3<-0
             = m2 3 nothing
             > share g m3 topics=gone
             = GROUP_MAX_SIZE_REACHED The share group has reached its maximum capacity of 2 members.
             > wait 30000
             > share g m2 epoch=3
             = m2 3
             > wait 15000
             current g m1 tombstone
             target g m1 tombstone
             member g m1 tombstone
             epoch g 4
             > share g m1 epoch=2
             = UNKNOWN_MEMBER_ID Member m1 is not a member of group g.
             > share g m2 epoch=-1
             current g m2 tombstone
             target g m2 tombstone
             member g m2 tombstone
             epoch g 5
             target-epoch g 5
             = m2 -1
             > share-describe g
             = Empty 5/5 simple
             > share g m2 epoch=-1
             = UNKNOWN_MEMBER_ID Member m2 is not a member of group g."
        ),
    );
}

#[test]
fn the_group_configuration_overrides_the_session_timeout() {
    check(&format!(
        "> config g share.session.timeout.ms=50000
         {SHARE_MEMBER_JOINS_MISSING_TOPIC}
         > wait 49999
         > wait 1
         current g m1 tombstone
         target g m1 tombstone
         member g m1 tombstone
         epoch g 3
         target-epoch g 3"
    ));
}

#[test]
fn invalid_heartbeats_are_rejected() {
    check(&format!(
        "> share g m1
         = INVALID_REQUEST SubscribedTopicNames must be set in first request.
         > share g m1 epoch=-2
         = INVALID_REQUEST MemberEpoch is invalid.
         > share g m1 epoch=1
         = GROUP_ID_NOT_FOUND Share group g not found.
         > share g m1 epoch=-1
         = GROUP_ID_NOT_FOUND Group g not found.
         {SHARE_MEMBER_JOINS_MISSING_TOPIC}
         > share g m1 epoch=3
         = FENCED_MEMBER_EPOCH The share group member has a greater member epoch (3) than the one known by the group \
         coordinator (2). The member must abandon all its partitions and rejoin.
         > share g m1 epoch=1
         = FENCED_MEMBER_EPOCH The share group member has a smaller member epoch (1) than the one known by the group \
         coordinator (2), and it does not match the previous member epoch (0). The member must abandon all its partitions \
         and rejoin.
         > heartbeat g m1 topics=foo
         = GROUP_ID_NOT_FOUND Group g is not a consumer group.
         > heartbeat c m1 topics=gone
         member c m1 [gone]
         epoch c 2
         target c m1
         target-epoch c 2
         current c m1 stable 2<-0
         = m1 2 nothing
         > share c m1 topics=foo
         = GROUP_ID_NOT_FOUND Group c is not a share group."
    ));
}

#[test]
fn added_partitions_and_deleted_topics_update_the_share_state() {
    check(&format!(
        "{SHARE_MEMBER_JOINS_BAR}
         > state-change-succeeds
         state g initialized bar:0/1/2
         > topics bar=4
         > share g m1 epoch=2
         epoch g 3
         target g m1 bar:0/1/2
         target-epoch g 3
         current g m1 3<-2 bar:0/1/2
         state g initializing bar:3 initialized bar:0/1/2
         = m1 3 bar:0/1/2
         initialize g 3 bar:3 from 0
         > state-change-succeeds
         state g initialized bar:0/1/2/3
         > share g m1 epoch=3
         epoch g 4
         target g m1 bar:0/1/2/3
         target-epoch g 4
         current g m1 4<-3 bar:0/1/2/3
         = m1 4 bar:0/1/2/3
         > delete-topic bar
         > wait 1
         state g
         > share g m1 epoch=4
         epoch g 5
         target g m1
         target-epoch g 5
         current g m1 5<-4
         = m1 5 nothing"
    ));
}

#[test]
fn a_failed_or_interrupted_initialization_is_retried() {
    check(&format!(
        "{SHARE_MEMBER_JOINS_BAR}
         > state-change-fails
         state g
         > share g m1 epoch=2
         epoch g 3
         target-epoch g 3
         current g m1 3<-2
         state g initializing bar:0/1/2
         = m1 3
         initialize g 3 bar:0/1/2
         > restart
         > share g m1 epoch=3
         epoch g 4
         target-epoch g 4
         current g m1 4<-3
         = m1 4
         initialize g 4 bar:0/1/2
         > state-change-succeeds
         > state-change-succeeds
         state g initialized bar:0/1/2
         > wait 30000
         > fails share g m1 epoch=4
         > share g m1 epoch=4
         epoch g 5
         target g m1 bar:0/1/2
         target-epoch g 5
         current g m1 5<-4 bar:0/1/2
         = m1 5 bar:0/1/2"
    ));
}

#[test]
fn a_state_change_without_a_response_is_resent_after_the_retry_interval() {
    check(&format!(
        "{SHARE_MEMBER_JOINS_BAR}
         > wait 29999
         > share g m1 epoch=2
         = m1 2
         > wait 1
         > share g m1 epoch=2
         epoch g 3
         target-epoch g 3
         current g m1 3<-2
         = m1 3
         initialize g 3 bar:0/1/2"
    ));
}

#[test]
fn a_group_is_deleted_after_its_share_state() {
    check(&format!(
        "{SHARE_MEMBER_JOINS_BAR}
         > state-change-succeeds
         state g initialized bar:0/1/2
         > delete g
         = NON_EMPTY_GROUP
         > share g m1 epoch=-1
         current g m1 tombstone
         target g m1 tombstone
         member g m1 tombstone
         epoch g 3
         target-epoch g 3
         = m1 -1
         > delete g
         state g deleting bar
         = parked
         delete g bar:0/1/2
         > state-change-fails
         #4 COORDINATOR_NOT_AVAILABLE
         > fails delete g
         > restart
         delete g bar:0/1/2
         > delete g
         = parked
         delete g bar:0/1/2
         > state-change-succeeds
         state g
         > state-change-succeeds
         target-epoch g tombstone
         state g tombstone
         epoch g tombstone
         #6 NONE
         > share-describe g
         = GROUP_ID_NOT_FOUND Group g not found."
    ));
}

#[test]
fn a_join_during_deletion_keeps_the_group() {
    check(
        "> alter-share-offsets g at=bar:0 offset=5
         epoch g 2
         state g initializing bar:0
         = parked
         initialize g 2 bar:0 from 5
         > state-change-succeeds
         state g initialized bar:0
         #1 NONE
         > delete g
         state g deleting bar
         = parked
         delete g bar:0
         > share g m1 topics=bar
         member g m1 [bar]
         epoch g 3
         target g m1
         target-epoch g 3
         current g m1 3<-0
         state g initializing bar:1/2
         = m1 3 nothing
         initialize g 3 bar:1/2
         > state-change-succeeds
         #2 NON_EMPTY_GROUP
         > state-change-succeeds
         state g initialized bar:1/2
         > share g m1 epoch=3
         epoch g 4
         target g m1 bar:1/2
         target-epoch g 4
         current g m1 4<-3 bar:1/2
         state g initializing bar:0 initialized bar:1/2
         = m1 4 bar:1/2
         initialize g 4 bar:0 from 0",
    );
}

#[test]
fn offsets_of_an_empty_group_can_be_altered_and_deleted() {
    check(
        "> alter-share-offsets g at=bar:0/1/9,gone:0 offset=5
         epoch g 2
         state g initializing bar:0/1
         = parked
         initialize g 2 bar:0/1 from 5
         > state-change-succeeds
         state g initialized bar:0/1
         #1 NONE NONE UNKNOWN_TOPIC_OR_PARTITION UNKNOWN_TOPIC_OR_PARTITION
         > alter-share-offsets g at=bar:9
         = UNKNOWN_TOPIC_OR_PARTITION
         > delete-share-offsets g topics=bar,foo,gone
         state g deleting bar
         = parked
         delete g bar:0/1
         > state-change-fails
         #3 COORDINATOR_NOT_AVAILABLE UNKNOWN_TOPIC_OR_PARTITION UNKNOWN_TOPIC_OR_PARTITION
         > delete-share-offsets g topics=bar
         = parked
         delete g bar:0/1/2
         > state-change-succeeds
         state g
         #4 NONE
         > delete-share-offsets x topics=bar
         = GROUP_ID_NOT_FOUND
         > share g m1 topics=gone
         member g m1 [gone]
         epoch g 3
         target g m1
         target-epoch g 3
         current g m1 3<-0
         = m1 3 nothing
         > alter-share-offsets g at=bar:0 offset=5
         = NON_EMPTY_GROUP
         > delete-share-offsets g topics=bar
         = NON_EMPTY_GROUP",
    );
}

#[test]
fn leftover_records_of_departed_members_are_deleted() {
    check(&format!(
        "{SHARE_MEMBER_JOINS_BAR}
         > state-change-succeeds
         state g initialized bar:0/1/2
         > share g m1 epoch=2
         epoch g 3
         target g m1 bar:0/1/2
         target-epoch g 3
         current g m1 3<-2 bar:0/1/2
         = m1 3 bar:0/1/2
         > share g m1 epoch=-1
         current g m1 tombstone
         target g m1 tombstone
         member g m1 tombstone
         epoch g 4
         target-epoch g 4
         = m1 -1
         > lose target g m1 tombstone
         > restart
         target g m1 tombstone
         epoch g 5"
    ));
}
