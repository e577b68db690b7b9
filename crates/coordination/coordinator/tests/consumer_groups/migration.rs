//! Tests the migration from a classic group to a consumer group and back.

use klamm_coordinator::GroupCall;

use super::prefixes::{CLASSIC_MEMBER_JOINS_FOO, CONSUMER_JOINS_BAR, LAST_CONSUMER_LEAVES, STATIC_CONSUMER_JOINS_BAR};
use super::script::{Script, check, check_with};

#[test]
fn the_first_consumer_protocol_member_upgrades_the_group_and_the_last_one_downgrades_it() {
    check(&format!(
        "{STATIC_CLASSIC_MEMBER_JOINS_BAR}
         > heartbeat g m1 topics=bar
         classic g tombstone
         member g i1~1 [bar] i=i1 classic=range
         epoch g 1
         target g i1~1 bar:0/1/2
         target-epoch g 1
         current g i1~1 stable 1<-1 bar:0@1/1@1/2@1
         member g m1 [bar]
         epoch g 2
         target g i1~1 bar:0/1
         target g m1 bar:2
         target-epoch g 2
         current g m1 unreleased 2<-0
         = m1 2 nothing
         > classic-heartbeat g i1~1 i=i1 gen=1
         = REBALANCE_IN_PROGRESS
         > join g i1~1 i=i1 topics=bar owned=bar:0/1/2
         member g i1~1 [bar] i=i1 classic=range
         current g i1~1 unrevoked 1<-1 bar:0@1/1@1 revoking bar:2@1
         = i1~1 1 range
         > sync g i1~1 i=i1 gen=1
         = assigned bar:0/1
         > classic-heartbeat g i1~1 i=i1 gen=1
         = REBALANCE_IN_PROGRESS
         > join g i1~1 i=i1 topics=bar owned=bar:0/1
         member g i1~1 [bar] i=i1 classic=range
         current g i1~1 stable 2<-1 bar:0@1/1@1
         = i1~1 2 range
         > sync g i1~1 i=i1 gen=2
         = assigned bar:0/1
         > heartbeat g m1 epoch=2
         current g m1 stable 2<-2 bar:2@2
         = m1 2 bar:2
         > describe g
         = Stable 2/2 uniform i1~1(2 0 [bar:0/1] [bar:0/1]) m1(2 1 [bar:2] [bar:2])
         > heartbeat g m1 epoch=-1
         current g i1~1 tombstone
         current g m1 tombstone
         target g i1~1 tombstone
         target g m1 tombstone
         target-epoch g tombstone
         member g i1~1 tombstone
         member g m1 tombstone
         partition-metadata g tombstone
         epoch g tombstone
         classic g 2 range leader=i1~1 i1~1(bar:0/1)
         = m1 -1
         > wait 0
         > classic-heartbeat g i1~1 i=i1 gen=2
         = REBALANCE_IN_PROGRESS
         > join g i1~1 i=i1 topics=bar owned=bar:0/1
         = parked
         #14 i1~1 3 range
         > describe g
         = GROUP_ID_NOT_FOUND Group g is not a consumer group."
    ));
}

#[test]
fn a_static_member_that_returns_to_the_classic_protocol_downgrades_the_group() {
    check(&format!(
        "{STATIC_CONSUMER_JOINS_BAR}
         > join g i=i1 topics=bar
         current g m1 tombstone
         target g m1 tombstone
         member g m1 tombstone
         member g AAAAAAAAQACAAAAAAAAAAg [bar] i=i1
         target g AAAAAAAAQACAAAAAAAAAAg bar:0/1/2
         current g AAAAAAAAQACAAAAAAAAAAg stable 0<-0 bar:0@2/1@2/2@2
         member g AAAAAAAAQACAAAAAAAAAAg [bar] i=i1 classic=range
         current g AAAAAAAAQACAAAAAAAAAAg stable 2<-0 bar:0@2/1@2/2@2
         current g AAAAAAAAQACAAAAAAAAAAg tombstone
         target g AAAAAAAAQACAAAAAAAAAAg tombstone
         target-epoch g tombstone
         member g AAAAAAAAQACAAAAAAAAAAg tombstone
         partition-metadata g tombstone
         epoch g tombstone
         classic g 2 range leader=AAAAAAAAQACAAAAAAAAAAg AAAAAAAAQACAAAAAAAAAAg(bar:0/1/2)
         = AAAAAAAAQACAAAAAAAAAAg 2 range
         > wait 0
         > sync g AAAAAAAAQACAAAAAAAAAAg i=i1 gen=2
         = assigned bar:0/1/2
         > describe g
         = GROUP_ID_NOT_FOUND Group g is not a consumer group."
    ));
    check(&format!(
        "{STATIC_CONSUMER_JOINS_BAR}
         > join g i=i1 topics=bar,foo
         current g m1 tombstone
         target g m1 tombstone
         member g m1 tombstone
         member g AAAAAAAAQACAAAAAAAAAAg [bar] i=i1
         target g AAAAAAAAQACAAAAAAAAAAg bar:0/1/2
         current g AAAAAAAAQACAAAAAAAAAAg stable 0<-0 bar:0@2/1@2/2@2
         member g AAAAAAAAQACAAAAAAAAAAg [bar,foo] i=i1 classic=range
         epoch g 3
         current g AAAAAAAAQACAAAAAAAAAAg tombstone
         target g AAAAAAAAQACAAAAAAAAAAg tombstone
         target-epoch g tombstone
         member g AAAAAAAAQACAAAAAAAAAAg tombstone
         partition-metadata g tombstone
         epoch g tombstone
         classic g 2 range leader=AAAAAAAAQACAAAAAAAAAAg AAAAAAAAQACAAAAAAAAAAg(bar:0/1/2)
         = AAAAAAAAQACAAAAAAAAAAg 0 range
         > wait 0
         > sync g AAAAAAAAQACAAAAAAAAAAg i=i1 gen=2
         = REBALANCE_IN_PROGRESS"
    ));
}

#[test]
fn finishing_a_downgrade_expires_no_session_before_a_queued_heartbeat() {
    let mut script = Script::new("");
    script.run("heartbeat other m2 topics=bar");
    script.wait(44_000);
    script.run("heartbeat g m1 i=i1 topics=bar");
    // The heartbeat of `m2` has arrived in time, but waits in the queue until after the end of its session.
    script.now = script.now.plus_ms(1_001);
    script.run("join g i=i1 topics=bar");
    assert!(script.coordinator.has_unfinished_downgrade());
    let (records, _) = script.decide(0, "", GroupCall::Tick);
    assert_eq!(records, []);
    assert!(!script.coordinator.has_unfinished_downgrade());
    assert_eq!(script.run("heartbeat other m2 epoch=2"), ["= m2 2"]);
}

#[test]
fn a_downgrade_preserves_the_supported_protocols_of_members() {
    check(&format!(
        "{STATIC_CONSUMER_JOINS_BAR}
         > join g i=i1 topics=bar p=range,roundrobin
         current g m1 tombstone
         target g m1 tombstone
         member g m1 tombstone
         member g AAAAAAAAQACAAAAAAAAAAg [bar] i=i1
         target g AAAAAAAAQACAAAAAAAAAAg bar:0/1/2
         current g AAAAAAAAQACAAAAAAAAAAg stable 0<-0 bar:0@2/1@2/2@2
         member g AAAAAAAAQACAAAAAAAAAAg [bar] i=i1 classic=range,roundrobin
         current g AAAAAAAAQACAAAAAAAAAAg stable 2<-0 bar:0@2/1@2/2@2
         current g AAAAAAAAQACAAAAAAAAAAg tombstone
         target g AAAAAAAAQACAAAAAAAAAAg tombstone
         target-epoch g tombstone
         member g AAAAAAAAQACAAAAAAAAAAg tombstone
         partition-metadata g tombstone
         epoch g tombstone
         classic g 2 range leader=AAAAAAAAQACAAAAAAAAAAg AAAAAAAAQACAAAAAAAAAAg(bar:0/1/2)
         = AAAAAAAAQACAAAAAAAAAAg 2 range
         > wait 0
         > join g i=i2 topics=bar p=sticky
         = INCONSISTENT_GROUP_PROTOCOL
         > join g i=i2 topics=bar p=roundrobin
         = parked"
    ));
}

#[test]
fn an_empty_group_of_the_other_type_is_replaced() {
    check(&format!(
        "{STATIC_CLASSIC_MEMBER_JOINS_BAR}
         > leave g i1~1 i=i1
         classic g 2 none leader=none
         = NONE
         > heartbeat g m1 topics=bar
         classic g tombstone
         member g m1 [bar]
         epoch g 2
         target g m1 bar:0/1/2
         target-epoch g 2
         current g m1 stable 2<-0 bar:0@2/1@2/2@2
         = m1 2 bar:0/1/2
         {LAST_CONSUMER_LEAVES}
         > join g i=i2 topics=bar
         target-epoch g tombstone
         partition-metadata g tombstone
         epoch g tombstone
         classic g 0 none leader=none
         = parked"
    ));
}

#[test]
fn unsupported_upgrades_are_rejected() {
    let check = |properties: &str, joins: &str, syncs: &str, reason: &str| {
        check_with(
            properties,
            &format!(
                "> join g i=i1 topics=bar {joins}
                 classic g 0 none leader=none
                 = parked
                 > wait 3000
                 #1 i1~1 1 range
                 > sync g i1~1 i=i1 {syncs}
                 classic g 1 range leader=i1~1 i1~1(bar:0/1/2)
                 = parked
                 #2 assigned bar:0/1/2
                 > heartbeat g m1 topics=bar
                 = GROUP_ID_NOT_FOUND Cannot upgrade classic group g to consumer group because {reason}"
            ),
        );
    };
    let custom = "an unsupported custom assignor is in use. Please refer to the documentation or switch to a default \
                  assignor before re-attempting the upgrade.";
    check("", "", "assign=bar:0/1/2 data=x", custom);
    check(
        "",
        "raw=x",
        "assign=bar:0/1/2",
        "the embedded consumer protocol is malformed.",
    );
    check(
        "",
        "type=connect",
        "assign=bar:0/1/2 type=connect",
        "the group does not use the consumer embedded protocol.",
    );
    let disabled = "online upgrade is disabled.";
    check(
        "group.consumer.migration.policy=downgrade",
        "",
        "assign=bar:0/1/2",
        disabled,
    );
    check(
        "group.consumer.migration.policy=disabled",
        "",
        "assign=bar:0/1/2",
        disabled,
    );
}

#[test]
fn a_group_that_cannot_be_downgraded_remains_a_consumer_group() {
    for properties in ["group.consumer.migration.policy=upgrade", "group.max.size=1"] {
        check_with(
            properties,
            &format!(
                "{CONSUMER_JOINS_BAR}
                 {CLASSIC_MEMBER_JOINS_FOO}
                 > join g c2 topics=foo
                 member g c2 [foo] classic=range
                 epoch g 4
                 target g c1 foo:0/1/2
                 target g c2 foo:3/4/5
                 target-epoch g 4
                 current g c2 unreleased 4<-0
                 = c2 4 range
                 > heartbeat g m1 epoch=-1
                 current g m1 tombstone
                 target g m1 tombstone
                 member g m1 tombstone
                 epoch g 5
                 = m1 -1
                 > describe g
                 = Assigning 5/4 uniform c1(3 0 [foo:0/1/2/3/4/5] [foo:0/1/2]) c2(4 0 [] [foo:3/4/5])"
            ),
        );
    }
}

#[test]
fn an_upgrade_does_not_reassign_the_unrevoked_partitions_of_a_cooperative_member() {
    // The leader has removed bar-2 from its own assignment, but has not yet rejoined to acknowledge the revocation.
    check(
        "> join g i=i1 topics=bar owned=bar:0/1/2
         classic g 0 none leader=none
         = parked
         > wait 3000
         #1 i1~1 1 range
         > sync g i1~1 i=i1 assign=bar:0/1
         classic g 1 range leader=i1~1 i1~1(bar:0/1)
         = parked
         #2 assigned bar:0/1
         > heartbeat g m1 topics=bar
         classic g tombstone
         member g i1~1 [bar] i=i1 classic=range
         epoch g 1
         target g i1~1 bar:0/1
         target-epoch g 1
         current g i1~1 unrevoked 1<-1 bar:0@1/1@1 revoking bar:2@1
         member g m1 [bar]
         epoch g 2
         target g m1 bar:2
         target-epoch g 2
         current g m1 unreleased 2<-0
         = m1 2 nothing
         > sync g i1~1 i=i1 gen=1
         = assigned bar:0/1
         > classic-heartbeat g i1~1 i=i1 gen=1
         = REBALANCE_IN_PROGRESS
         > heartbeat g m1 epoch=2
         current g m1 unreleased 2<-2
         = m1 2
         > join g i1~1 i=i1 topics=bar owned=bar:0/1
         member g i1~1 [bar] i=i1 classic=range
         current g i1~1 stable 2<-1 bar:0@1/1@1
         = i1~1 2 range
         > heartbeat g m1 epoch=2
         current g m1 stable 2<-2 bar:2@2
         = m1 2 bar:2",
    );
}

#[test]
fn a_downgrade_during_reconciliation_preserves_partition_ownership() {
    // Partition bar-2 is in m1's target assignment, but c1 still owns it when m1 leaves. The coordinator must therefore not
    // give bar-2 to m2 yet.
    check(
        "> heartbeat g m0 topics=foo
         member g m0 [foo]
         epoch g 2
         target g m0 foo:0/1/2/3/4/5
         target-epoch g 2
         current g m0 stable 2<-0 foo:0@2/1@2/2@2/3@2/4@2/5@2
         = m0 2 foo:0/1/2/3/4/5
         > join g c1 topics=bar
         member g c1 [bar] classic=range
         epoch g 3
         target g c1 bar:0/1/2
         target-epoch g 3
         current g c1 stable 3<-0 bar:0@3/1@3/2@3
         = c1 3 range
         > sync g c1 gen=3
         = assigned bar:0/1/2
         > heartbeat g m1 topics=bar
         member g m1 [bar]
         epoch g 4
         target g c1 bar:0/1
         target g m1 bar:2
         target-epoch g 4
         current g m1 unreleased 4<-0
         = m1 4 nothing
         > heartbeat g m0 epoch=-1
         current g m0 tombstone
         target g m0 tombstone
         member g m0 tombstone
         epoch g 5
         = m0 -1
         > heartbeat g m1 epoch=-1
         current g c1 tombstone
         current g m1 tombstone
         target g c1 tombstone
         target g m1 tombstone
         target-epoch g tombstone
         member g c1 tombstone
         member g m1 tombstone
         partition-metadata g tombstone
         epoch g tombstone
         classic g 5 range leader=c1 c1(bar:0/1/2)
         = m1 -1
         > heartbeat g m2 topics=bar
         classic g tombstone
         member g c1 [bar] classic=range
         epoch g 5
         target g c1 bar:0/1/2
         target-epoch g 5
         current g c1 stable 5<-5 bar:0@5/1@5/2@5
         member g m2 [bar]
         epoch g 6
         target g c1 bar:0/1
         target g m2 bar:2
         target-epoch g 6
         current g m2 unreleased 6<-0
         = m2 6 nothing",
    );
}

/// Tests KAFKA-21467. The second member is waiting for a rebalance that will select another protocol.
#[test]
fn a_group_is_upgraded_although_a_member_lacks_the_selected_protocol() {
    let mut script = Script::new("");
    for command in [
        "topics bar=3",
        "join g i=i1 topics=bar p=range,roundrobin",
        "wait 6000",
        "sync g i1~1 i=i1 assign=bar:0/1/2",
        "join g i=i2 topics=bar p=roundrobin",
    ] {
        script.run(command);
    }
    let output = script.run("heartbeat g m1 topics=bar");
    for expected in ["member g i2~3 [bar] i=i2 classic=roundrobin", "= m1 2 nothing"] {
        assert!(output.iter().any(|line| line == expected), "{output:?}");
    }
}

const STATIC_CLASSIC_MEMBER_JOINS_BAR: &str = "> join g i=i1 topics=bar
         classic g 0 none leader=none
         = parked
         > wait 3000
         #1 i1~1 1 range
         > wait 3000
         > sync g i1~1 i=i1 assign=bar:0/1/2
         classic g 1 range leader=i1~1 i1~1(bar:0/1/2)
         = parked
         #2 assigned bar:0/1/2";
