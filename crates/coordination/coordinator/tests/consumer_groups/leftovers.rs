//! Tests a coordinator whose replica became the leader after being offline for longer than the tombstone retention.

use super::prefixes::{
    CONSUMER_JOINS_BAR, CONSUMER_JOINS_FOO, LAST_CONSUMER_LEAVES, REGEX_MEMBER_RECEIVES_BAR, REGEX_RESOLVES_TO_BAR,
};
use super::script::check;

#[test]
fn a_leftover_member_whose_partitions_were_reassigned_is_removed() {
    check(&format!(
        "{CONSUMER_JOINS_FOO}
         {LAST_CONSUMER_LEAVES}
         > heartbeat g m2 topics=foo
         member g m2 [foo]
         epoch g 4
         target g m2 foo:0/1/2/3/4/5
         target-epoch g 4
         current g m2 stable 4<-0 foo:0@4/1@4/2@4/3@4/4@4/5@4
         = m2 4 foo:0/1/2/3/4/5
         > lose tombstone
         > restart
         current g m1 tombstone
         target g m1 tombstone
         member g m1 tombstone
         epoch g 5
         > heartbeat g m2 epoch=4
         target-epoch g 5
         current g m2 stable 5<-4 foo:0@4/1@4/2@4/3@4/4@4/5@4
         = m2 5
         > restart
         > describe g
         = Stable 5/5 uniform m2(5 1 [foo:0/1/2/3/4/5] [foo:0/1/2/3/4/5])"
    ));
}

#[test]
fn targets_and_regexes_without_a_member_are_deleted() {
    check(&format!(
        "{REGEX_RESOLVES_TO_BAR}
         {REGEX_MEMBER_RECEIVES_BAR}
         > heartbeat g m1 epoch=-1
         current g m1 tombstone
         target g m1 tombstone
         member g m1 tombstone
         regex g ba. tombstone
         epoch g 3
         target-epoch g 3
         = m1 -1
         > heartbeat g m2 topics=bar
         member g m2 [bar]
         epoch g 4
         target g m2 bar:0/1/2
         target-epoch g 4
         current g m2 stable 4<-0 bar:0@4/1@4/2@4
         = m2 4 bar:0/1/2
         > lose target g m1 tombstone
         > lose regex g ba. tombstone
         > restart
         target g m1 tombstone
         regex g ba. tombstone
         epoch g 5
         > restart"
    ));
}

#[test]
fn a_member_without_a_metadata_record_must_rejoin() {
    check(&format!(
        "{CONSUMER_JOINS_BAR}
         > lose member g m1
         > restart
         current g m1 tombstone
         target g m1 tombstone
         member g m1 tombstone
         epoch g 3
         target-epoch g 3
         > heartbeat g m1 epoch=2
         = UNKNOWN_MEMBER_ID Member m1 is not a member of group g."
    ));
}
