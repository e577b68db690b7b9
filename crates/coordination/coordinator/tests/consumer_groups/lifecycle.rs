//! Tests joining, heartbeats, partition movement, leaving and rejected requests in consumer groups. The expected records
//! and responses match those of Kafka 4.3.1's GroupMetadataManager.

use super::prefixes::{CONSUMER_JOINS_BAR, CONSUMER_JOINS_FOO, LAST_CONSUMER_LEAVES, SECOND_CONSUMER_JOINS_BAR};
use super::script::{check, check_with};

#[test]
fn the_first_member_gets_all_partitions() {
    check(&format!(
        "{CONSUMER_JOINS_FOO}
         > heartbeat g m1 epoch=2
         = m1 2
         > heartbeat g m1 epoch=2 timeout=60000 topics=foo owned=foo:0/1/2/3/4/5
         = m1 2 foo:0/1/2/3/4/5
         > describe g
         = Stable 2/2 uniform m1(2 1 [foo:0/1/2/3/4/5] [foo:0/1/2/3/4/5])"
    ));
}

#[test]
fn a_partition_is_revoked_before_it_is_reassigned() {
    check(&format!(
        "{CONSUMER_JOINS_FOO}
         > heartbeat g m2 topics=foo
         member g m2 [foo]
         epoch g 3
         target g m1 foo:0/1/2
         target g m2 foo:3/4/5
         target-epoch g 3
         current g m2 unreleased 3<-0
         = m2 3 nothing
         > describe g
         = Reconciling 3/3 uniform m1(2 1 [foo:0/1/2/3/4/5] [foo:0/1/2]) m2(3 1 [] [foo:3/4/5])
         > heartbeat g m2 epoch=3
         current g m2 unreleased 3<-3
         = m2 3
         > heartbeat g m1 epoch=2
         current g m1 unrevoked 2<-2 foo:0@2/1@2/2@2 revoking foo:3@2/4@2/5@2
         = m1 2 foo:0/1/2
         > heartbeat g m1 epoch=2
         = m1 2
         > heartbeat g m1 epoch=2 owned=foo:0/1/2/3
         = m1 2
         > heartbeat g m2 epoch=3
         = m2 3
         > heartbeat g m1 epoch=2 owned=foo:0/1/2
         current g m1 stable 3<-2 foo:0@2/1@2/2@2
         = m1 3
         > heartbeat g m2 epoch=3
         current g m2 stable 3<-3 foo:3@3/4@3/5@3
         = m2 3 foo:3/4/5
         > describe g
         = Stable 3/3 uniform m1(3 1 [foo:0/1/2] [foo:0/1/2]) m2(3 1 [foo:3/4/5] [foo:3/4/5])"
    ));
}

#[test]
fn the_partitions_of_a_member_that_leaves_are_reassigned() {
    check(&format!(
        "> heartbeat g m1 topics=bar assignor=range
         member g m1 [bar] assignor=range
         epoch g 2
         target g m1 bar:0/1/2
         target-epoch g 2
         current g m1 stable 2<-0 bar:0@2/1@2/2@2
         = m1 2 bar:0/1/2
         {LAST_CONSUMER_LEAVES}
         > describe g
         = Empty 3/3 uniform
         > heartbeat g m1 epoch=2
         = UNKNOWN_MEMBER_ID Member m1 is not a member of group g.
         > heartbeat g m2 topics=bar
         member g m2 [bar]
         epoch g 4
         target g m2 bar:0/1/2
         target-epoch g 4
         current g m2 stable 4<-0 bar:0@4/1@4/2@4
         = m2 4 bar:0/1/2
         > delete g
         = NON_EMPTY_GROUP
         > heartbeat g m2 epoch=-1
         current g m2 tombstone
         target g m2 tombstone
         member g m2 tombstone
         epoch g 5
         target-epoch g 5
         = m2 -1
         > delete g
         target-epoch g tombstone
         partition-metadata g tombstone
         epoch g tombstone
         = NONE
         > describe g
         = GROUP_ID_NOT_FOUND Group g not found."
    ));
}

#[test]
fn member_epochs_are_validated() {
    check(
        &format!("{CONSUMER_JOINS_FOO}
         > heartbeat g m1 epoch=3
         = FENCED_MEMBER_EPOCH The consumer group member has a greater member epoch (3) than the one known by the group coordinator (2). The member must abandon all its partitions and rejoin.
         > heartbeat g m1 epoch=1
         = FENCED_MEMBER_EPOCH The consumer group member has a smaller member epoch (1) than the one known by the group coordinator (2). The member must abandon all its partitions and rejoin.
         > heartbeat g m1 epoch=2 topics=foo,bar
         member g m1 [bar,foo]
         epoch g 3
         target g m1 bar:0/1/2,foo:0/1/2/3/4/5
         target-epoch g 3
         current g m1 stable 3<-2 bar:0@3/1@3/2@3,foo:0@2/1@2/2@2/3@2/4@2/5@2
         = m1 3 bar:0/1/2,foo:0/1/2/3/4/5
         > heartbeat g m1 epoch=2 owned=foo:0/1/2/3/4/5
         = m1 3
         > heartbeat g m1 epoch=2
         = FENCED_MEMBER_EPOCH The consumer group member has a smaller member epoch (2) than the one known by the group coordinator (3). The member must abandon all its partitions and rejoin.
         > heartbeat g m1 epoch=0 topics=foo,bar
         = m1 3 bar:0/1/2,foo:0/1/2/3/4/5
         > heartbeat g m9 epoch=1
         = UNKNOWN_MEMBER_ID Member m9 is not a member of group g.
         > heartbeat other m1 epoch=1
         = GROUP_ID_NOT_FOUND Consumer group other not found.
         > heartbeat other m1 epoch=-1
         = GROUP_ID_NOT_FOUND Group other not found."),
    );
}

#[test]
fn invalid_heartbeats_are_rejected() {
    check(
        "> heartbeat g topics=foo
         = INVALID_REQUEST MemberId can't be empty.
         > heartbeat g m1 epoch=-3
         = INVALID_REQUEST MemberEpoch is invalid.
         > heartbeat g m1 epoch=-2
         = INVALID_REQUEST InstanceId can't be null.
         > heartbeat g m1 i= topics=foo
         = INVALID_REQUEST InstanceId can't be empty.
         > heartbeat g m1 rack= topics=foo
         = INVALID_REQUEST RackId can't be empty.
         > heartbeat g m1 topics=foo timeout=-1
         = INVALID_REQUEST RebalanceTimeoutMs must be provided in first request.
         > heartbeat g m1 topics=foo owned=foo:0
         = INVALID_REQUEST TopicPartitions must be empty when (re-)joining.
         > heartbeat g m1
         = INVALID_REQUEST Either SubscribedTopicNames or SubscribedTopicRegex must be non-null when (re-)joining.
         > heartbeat g m1 topics=foo assignor=sticky
         = UNSUPPORTED_ASSIGNOR ServerAssignor sticky is not supported. Supported assignors: uniform, range.
         > heartbeat g v=0 topics=foo assignor=range
         member g AAAAAAAAQACAAAAAAAAACg [foo] assignor=range
         epoch g 2
         target g AAAAAAAAQACAAAAAAAAACg foo:0/1/2/3/4/5
         target-epoch g 2
         current g AAAAAAAAQACAAAAAAAAACg stable 2<-0 foo:0@2/1@2/2@2/3@2/4@2/5@2
         = AAAAAAAAQACAAAAAAAAACg 2 foo:0/1/2/3/4/5",
    );
    check_with(
        "group.consumer.max.size=1",
        &format!(
            "{CONSUMER_JOINS_BAR}
             > heartbeat g m2 topics=bar
             = GROUP_MAX_SIZE_REACHED The consumer group has reached its maximum capacity of 1 members.
             > heartbeat g m1 epoch=2
             = m1 2"
        ),
    );
}

#[test]
fn a_member_is_removed_when_its_session_expires() {
    check(&format!(
        "> config g consumer.session.timeout.ms=50000
         {CONSUMER_JOINS_BAR}
         > wait 40000
         > heartbeat g m1 epoch=2
         = m1 2
         > wait 49999
         > restart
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
fn a_member_that_does_not_revoke_in_time_is_removed() {
    check(&format!(
        "> heartbeat g m1 topics=bar timeout=10000
         member g m1 [bar]
         epoch g 2
         target g m1 bar:0/1/2
         target-epoch g 2
         current g m1 stable 2<-0 bar:0@2/1@2/2@2
         = m1 2 bar:0/1/2
         {SECOND_CONSUMER_JOINS_BAR}
         > heartbeat g m1 epoch=2
         current g m1 unrevoked 2<-2 bar:0@2/1@2 revoking bar:2@2
         = m1 2 bar:0/1
         > wait 9999
         > heartbeat g m1 epoch=2
         = m1 2
         > wait 1
         current g m1 tombstone
         target g m1 tombstone
         member g m1 tombstone
         epoch g 4
         > heartbeat g m2 epoch=3
         target g m2 bar:0/1/2
         target-epoch g 4
         current g m2 stable 4<-3 bar:0@4/1@4/2@4
         = m2 4 bar:0/1/2"
    ));
}

#[test]
fn changed_topics_are_assigned_with_the_next_heartbeat() {
    check(
        "> heartbeat g m1 topics=bar,new
         member g m1 [bar,new]
         epoch g 2
         target g m1 bar:0/1/2
         target-epoch g 2
         current g m1 stable 2<-0 bar:0@2/1@2/2@2
         = m1 2 bar:0/1/2
         > heartbeat g m1 epoch=2
         = m1 2
         > topics other=1
         > heartbeat g m1 epoch=2
         = m1 2
         > topics new=1 bar=4
         > heartbeat g m1 epoch=2
         epoch g 3
         target g m1 bar:0/1/2/3,new:0
         target-epoch g 3
         current g m1 stable 3<-2 bar:0@2/1@2/2@2/3@3,new:0@3
         = m1 3 bar:0/1/2/3,new:0
         > delete-topic bar
         > heartbeat g m1 epoch=3
         epoch g 4
         target g m1 new:0
         target-epoch g 4
         current g m1 unrevoked 3<-3 new:0@3 revoking bar:0@2/1@2/2@2/3@3
         = m1 3 new:0
         > heartbeat g m1 epoch=3 owned=new:0
         current g m1 stable 4<-3 new:0@3
         = m1 4",
    );
}

#[test]
fn target_assignments_respect_the_assignment_interval() {
    check_with(
        "group.consumer.assignment.interval.ms=1000",
        &format!(
            "{CONSUMER_JOINS_BAR}
             > wait 400
             > heartbeat g m2 topics=bar
             member g m2 [bar]
             epoch g 3
             current g m2 stable 2<-0
             = m2 2 nothing
             > describe g
             = Assigning 3/2 uniform m1(2 1 [bar:0/1/2] [bar:0/1/2]) m2(2 1 [] [])
             > wait 599
             > heartbeat g m1 epoch=2
             = m1 2
             > wait 1
             > heartbeat g m1 epoch=2
             target g m1 bar:0/1
             target g m2 bar:2
             target-epoch g 3
             current g m1 unrevoked 2<-2 bar:0@2/1@2 revoking bar:2@2
             = m1 2 bar:0/1
             > heartbeat g m2 epoch=2
             current g m2 unreleased 3<-2
             = m2 3"
        ),
    );
}

#[test]
fn a_backward_clock_step_does_not_delay_the_assignment() {
    check_with(
        "group.consumer.assignment.interval.ms=1000",
        &format!(
            "{CONSUMER_JOINS_BAR}
             > restart
             > wait -300000
             {SECOND_CONSUMER_JOINS_BAR}"
        ),
    );
}

#[test]
fn configuration_changes_apply_to_existing_groups() {
    check_with(
        "group.consumer.assignment.interval.ms=1000",
        &format!(
            "{CONSUMER_JOINS_BAR}
             > broker-config group.consumer.assignment.interval.ms=0
             {SECOND_CONSUMER_JOINS_BAR}
             > config g consumer.assignment.interval.ms=5000
             > heartbeat g m3 topics=bar
             member g m3 [bar]
             epoch g 4
             current g m3 stable 3<-0
             = m3 3 nothing"
        ),
    );
}

#[test]
fn a_failed_append_leaves_the_group_unchanged() {
    check(&format!(
        "{CONSUMER_JOINS_BAR}
         > fails heartbeat g m2 topics=bar
         > fails heartbeat g m1 epoch=-1
         > fails heartbeat other m1 topics=foo
         > describe other
         = GROUP_ID_NOT_FOUND Group other not found.
         > describe g
         = Stable 2/2 uniform m1(2 1 [bar:0/1/2] [bar:0/1/2])
         > wait 44999
         > wait 1
         current g m1 tombstone
         target g m1 tombstone
         member g m1 tombstone
         epoch g 3
         target-epoch g 3"
    ));
}

#[test]
fn offsets_are_committed_in_the_epoch_of_the_assignment_or_later() {
    check(&format!(
        "{CONSUMER_JOINS_BAR}
         > heartbeat g m1 epoch=2 topics=foo,bar
         member g m1 [bar,foo]
         epoch g 3
         target g m1 bar:0/1/2,foo:0/1/2/3/4/5
         target-epoch g 3
         current g m1 stable 3<-2 bar:0@2/1@2/2@2,foo:0@3/1@3/2@3/3@3/4@3/5@3
         = m1 3 bar:0/1/2,foo:0/1/2/3/4/5
         > commit g m1 epoch=3 at=foo:0
         offset g foo-0
         = NONE
         > commit g m1 epoch=2 at=bar:0
         offset g bar-0
         = NONE
         > commit g m1 epoch=2 at=foo:0
         = STALE_MEMBER_EPOCH
         > commit g m1 epoch=4 at=foo:0
         = STALE_MEMBER_EPOCH
         > commit g m2 epoch=3 at=foo:0
         = UNKNOWN_MEMBER_ID
         > commit g at=foo:0
         = UNKNOWN_MEMBER_ID
         > commit g m1 epoch=3 at=foo:0 v=8
         = UNSUPPORTED_VERSION"
    ));
}
