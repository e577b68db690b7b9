//! Tests that the survivors of a classic group keep their partitions while a rebalance would wait for a dead member.

use super::script::check_with;

/// Runs a scenario in a stable group of `a~1`, `b~2` and `c~3`, whose sessions last 10 s. `options` apply to every join.
#[track_caller]
fn check_stable(properties: &str, options: &str, scenario: &str) {
    let prefix = format!(
        "> join g c=a v=3 {options}
         record GroupMetadata g gen=0
         = parked #1
         > join g c=b v=3 {options}
         = parked #2
         > join g c=c v=3 {options}
         = parked #3
         > wait 0
         #1 joined a~1 gen=1 TYPE/range leader=a~1 a~1 b~2 c~3
         #2 joined b~2 gen=1 TYPE/range leader=a~1
         #3 joined c~3 gen=1 TYPE/range leader=a~1
         > sync g c=a m=a~1 a=a~1:x,b~2:y,c~3:z
         record GroupMetadata g gen=1 protocol=range leader=a~1 a~1:x b~2:y c~3:z
         = parked #4
         #4 assigned x
         > sync g c=b m=b~2
         = assigned y
         > sync g c=c m=c~3
         = assigned z
         > disconnect c"
    );
    let prefix = prefix.replace("TYPE", options.strip_prefix("t=").unwrap_or("consumer"));
    let selected = options.strip_prefix("p=").and_then(|names| names.split(',').next());
    let prefix = ["/", "protocol="].iter().fold(prefix, |prefix, before| {
        prefix.replace(
            &format!("{before}range"),
            &format!("{before}{}", selected.unwrap_or("range")),
        )
    });
    check_with(&format!("{NO_DELAY}{properties}"), &format!("{prefix}\n{scenario}"));
}

/// Returns a heartbeat of each of the two survivors, with its expected result.
fn survivors(result: &str) -> String {
    format!("> heartbeat g c=a m=a~1\n= {result}\n> heartbeat g c=b m=b~2\n= {result}")
}

const NO_DELAY: &str = "group.initial.rebalance.delay.ms=0\n";

#[test]
fn a_newcomer_waits_outside_until_the_dead_member_has_expired() {
    let [reading, rejoining] = ["NONE", "REBALANCE_IN_PROGRESS"].map(survivors);
    let scenario = format!(
        "> join g c=d
         = parked #7
         > wait 9999
         {reading}
         > commit g c=a m=a~1 gen=1 t-0=1
         record OffsetCommit g t-0 1
         = t-0:NONE
         > wait 1
         #7 MEMBER_ID_REQUIRED d~7
         {rejoining}
         > join g c=a m=a~1
         = parked #13
         > join g c=b m=b~2
         = parked #14
         > join g c=d m=d~7
         = parked #15
         #13 joined a~1 gen=2 consumer/range leader=a~1 a~1 b~2 d~7
         #14 joined b~2 gen=2 consumer/range leader=a~1
         #15 joined d~7 gen=2 consumer/range leader=a~1"
    );
    check_stable("", "", &scenario);
}

#[test]
fn a_newcomer_that_cannot_have_a_pending_id_starts_again() {
    let reading = survivors("NONE");
    let scenario = format!(
        "> join g c=old v=3
         = parked #7
         > join g c=static i=i
         = parked #8
         > join g c=gone
         = parked #9
         > disconnect gone
         > wait 5000
         {reading}
         > wait 5000
         #7 UNKNOWN_MEMBER_ID
         #8 UNKNOWN_MEMBER_ID
         #9 UNKNOWN_MEMBER_ID
         > join g c=a m=a~1
         = parked #12
         > join g c=b m=b~2
         = parked #13
         #12 joined a~1 gen=2 consumer/range leader=a~1 a~1 b~2
         #13 joined b~2 gen=2 consumer/range leader=a~1"
    );
    check_stable("", "", &scenario);
}

#[test]
fn the_deferral_ends_when_the_member_returns_or_another_has_stopped_anyway() {
    for (request, response) in [
        ("heartbeat g c=c m=c~3", "REBALANCE_IN_PROGRESS"),
        ("leave g c=c m=c~3", "c~3:NONE"),
        ("join g c=c m=c~3", "parked #8"),
        ("join g c=b m=b~2", "parked #8"),
    ] {
        let scenario = format!(
            "> join g c=d
             = parked #7
             > {request}
             = {response}
             #7 MEMBER_ID_REQUIRED d~7
             > heartbeat g c=a m=a~1
             = REBALANCE_IN_PROGRESS"
        );
        check_stable("", "", &scenario);
    }
}

#[test]
fn a_commit_shows_that_a_member_is_alive() {
    let commit = "> commit g c=c m=c~3 gen=1 t-0=1
         record OffsetCommit g t-0 1
         = t-0:NONE";
    check_stable("", "", &format!("{commit}\n> join g c=d\n= MEMBER_ID_REQUIRED d~8"));
    let in_deferral = format!("> join g c=d\n= parked #7\n{commit}\n#7 MEMBER_ID_REQUIRED d~7");
    check_stable("", "", &in_deferral);
}

#[test]
fn only_a_group_that_is_known_to_be_eager_is_deferred() {
    for (protocols, result) in [
        ("range,cooperative-sticky", "parked #7"),
        ("roundrobin", "parked #7"),
        ("sticky", "parked #7"),
        ("RoundRobinAssigner", "parked #7"),
        ("cooperative-sticky", "MEMBER_ID_REQUIRED d~7"),
        ("cooperative-sticky,range", "MEMBER_ID_REQUIRED d~7"),
        ("stream", "MEMBER_ID_REQUIRED d~7"),
        ("custom", "MEMBER_ID_REQUIRED d~7"),
    ] {
        let options = format!("p={protocols}");
        check_stable("", &options, &format!("> join g c=d {options}\n= {result}"));
    }
}

#[test]
fn a_member_that_has_reconnected_and_keeps_its_usual_interval_causes_no_deferral() {
    let scenario = "> heartbeat g c=c m=c~3
         = NONE
         > wait 3500
         > heartbeat g c=a m=a~1
         = NONE
         > join g c=d
         = MEMBER_ID_REQUIRED d~9";
    check_stable("", "s=6000", scenario);
}

#[test]
fn a_silent_member_counts_as_dead_although_its_connection_is_open() {
    let reading = survivors("NONE");
    let scenario = format!(
        "> heartbeat g c=c m=c~3
         = NONE
         > wait 5001
         {reading}
         > join g c=d
         = parked #10
         {reading}
         > wait 4999
         #10 MEMBER_ID_REQUIRED d~10"
    );
    check_stable("", "", &scenario);
}

#[test]
fn a_leave_or_an_expiry_is_deferred_too() {
    let leave = "> leave g c=b m=b~2
         = b~2:NONE";
    let expiry = "> wait 1
         > heartbeat g c=c m=c~3
         = NONE
         > disconnect c
         > heartbeat g c=a m=a~1
         = NONE";
    for event in [leave, expiry] {
        let scenario = format!(
            "{event}
             > wait 9000
             > heartbeat g c=a m=a~1
             = NONE
             > wait 999
             > heartbeat g c=a m=a~1
             = NONE
             > wait 1
             > heartbeat g c=a m=a~1
             = REBALANCE_IN_PROGRESS"
        );
        check_stable("", "", &scenario);
    }
}

#[test]
fn a_newcomer_that_does_not_return_delays_the_rebalance_only_briefly() {
    let scenario = "> join g c=d
         = parked #7
         > leave g c=c m=c~3
         = c~3:NONE
         #7 MEMBER_ID_REQUIRED d~7
         > join g c=a m=a~1
         = parked #9
         > join g c=b m=b~2
         = parked #10
         > wait 3000
         #9 joined a~1 gen=2 consumer/range leader=a~1 a~1 b~2
         #10 joined b~2 gen=2 consumer/range leader=a~1";
    check_stable("", "", scenario);
}

#[test]
fn nothing_is_deferred_where_it_cannot_help_or_is_turned_off() {
    let join = "> join g c=d\n= MEMBER_ID_REQUIRED d~7";
    check_stable("klamm.group.defer.rebalance.enable=false", "", join);
    check_stable("group.max.size=4", "", join);
    check_stable("", "", &format!("> disconnect a\n> disconnect b\n{join}"));
    // Kafka's rebalance timeout would remove the dead member first, or its join timeout would reject the newcomer.
    check_stable("", "s=60001", join);
    check_stable("", "s=400000 r=400000", join);
    check_stable("", "t=connect", "> join g c=d t=connect\n= MEMBER_ID_REQUIRED d~7");
}

#[test]
fn a_static_member_that_restarts_ends_the_deferral_or_starts_none() {
    let stable = |options: &str| {
        format!(
            "> join g c=a i=i {options}
             record GroupMetadata g gen=0
             = parked #1
             > join g c=b i=j {options}
             = parked #2
             > wait 0
             #1 joined i~1 gen=1 consumer/range leader=i~1 i~1@i j~2@j
             #2 joined j~2 gen=1 consumer/range leader=i~1
             > sync g c=a m=i~1 i=i a=i~1:x,j~2:y
             record GroupMetadata g gen=1 protocol=range leader=i~1 i~1@i:x j~2@j:y
             = parked #3
             #3 assigned x
             > disconnect b"
        )
    };
    let restart = "> join g c=b i=j
         record GroupMetadata g gen=1 protocol=range leader=i~1 i~1@i:x j~4@j:y
         = joined j~4 gen=1 consumer/range leader=i~1
         > join g c=d
         = MEMBER_ID_REQUIRED d~5";
    let restart_in_deferral = "> join g c=d
         = parked #4
         > join g c=b i=j
         = parked #5
         #4 MEMBER_ID_REQUIRED d~4";
    // The rebalance timeout would complete the rebalance with the static member.
    let long_session = "> join g c=d\n= MEMBER_ID_REQUIRED d~4";
    for (options, scenario) in [("", restart), ("", restart_in_deferral), ("s=60001", long_session)] {
        check_with(NO_DELAY, &format!("{}\n{scenario}", stable(options)));
    }
}

#[test]
fn a_new_coordinator_still_removes_a_member_that_left_during_a_deferral() {
    let scenario = "> leave g c=b m=b~2
         = b~2:NONE
         > restart
         > wait 9000
         > heartbeat g c=a m=a~1
         = NONE
         > wait 1000
         > heartbeat g c=a m=a~1
         = REBALANCE_IN_PROGRESS";
    check_stable("", "", scenario);
}
