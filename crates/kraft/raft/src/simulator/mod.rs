//! A single-threaded quorum simulator: real [`crate::Raft`]s with simulated disks, clocks and network, seeded fault
//! injection, and an invariant check after every event.
//!
//! A run has a phase with faults, which checks safety, and a phase without, which checks liveness.
//! `KLAMM_RAFT_SEEDS=20000` runs more seeds and `KLAMM_RAFT_SECONDS=600` lengthens each run. `KLAMM_RAFT_FIRST_SEED=17`
//! with `KLAMM_RAFT_SEEDS=1` reruns one seed. `KLAMM_RAFT_REPEAT=1` runs each seed twice to check determinism.

mod checker;
mod disk;
mod faults;
mod network;
mod node;
mod plan;
mod world;

use plan::Plan;
use world::World;

/// A bug injected to verify that the checker detects it. The `checker` module lists the numbered invariants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InjectedBug {
    /// R1: a node votes for a second candidate in the same epoch.
    VotesTwice,
    /// R1: a vote is sent before it is durable.
    VoteNotPersisted,
    /// R3: records on a single replica count as replicated to a majority.
    MinorityCommits,
    /// R4: records of older epochs are committed by counting replicas alone.
    OldEpochsCommitted,
    /// R5: fetched records are not synced before the next Fetch.
    FetchesUnsynced,
    /// R6: a log that diverged from the leader's is truncated too far.
    TruncatesCommitted,
    /// R9: a voter change does not wait for the previous one to commit.
    ConcurrentVoterChanges,
}

/// Runs one seed. Returns a fingerprint of the run, or a description of the violated invariant.
fn run(seed: u64, seconds: u64, injected_bug: Option<InjectedBug>, is_traced: bool) -> Result<u64, String> {
    let plan = Plan::from_seed(seed, seconds);
    let mut world = World::new(plan, injected_bug);
    world.is_traced = is_traced;
    world.run_with_faults();
    world.run_without_faults();
    match world.checker.violation() {
        Some(violation) => Err(violation.to_owned()),
        None => Ok(world.trace()),
    }
}

fn env_number(name: &str, default: u64) -> u64 {
    std::env::var(name)
        .ok()
        .and_then(|text| text.parse().ok())
        .unwrap_or(default)
}

#[test]
fn no_seed_violates_an_invariant() {
    let is_long = std::env::var_os("KLAMM_LONG_TESTS").is_some();
    let seeds = env_number("KLAMM_RAFT_SEEDS", if is_long { 200 } else { 25 });
    let seconds = env_number("KLAMM_RAFT_SECONDS", 60);
    let first = env_number("KLAMM_RAFT_FIRST_SEED", 1);
    let is_repeated = env_number("KLAMM_RAFT_REPEAT", 0) > 0;
    for seed in first..first + seeds {
        let trace = run(seed, seconds, None, false);
        if let Err(violation) = &trace {
            panic!(
                "{violation}\nreproduce: KLAMM_RAFT_FIRST_SEED={seed} KLAMM_RAFT_SEEDS=1 KLAMM_RAFT_SECONDS={seconds} \
                 cargo test --workspace --lib no_seed_violates"
            );
        }
        if is_repeated {
            assert_eq!(run(seed, seconds, None, false), trace, "seed {seed} of {seconds} s");
        }
    }
}

/// Regression test: a Fetch response arrived during a snapshot download from the same leader, which the replica had
/// reached by two routes.
#[test]
fn a_late_fetch_response_does_not_disturb_a_snapshot_download() {
    assert_eq!(run(2, 300, None, false).err(), None);
}

/// A late response of a deposed leader makes an observer truncate records that the next leader has committed.
#[test]
fn a_replica_in_an_old_epoch_may_truncate_what_a_later_epoch_committed() {
    assert_eq!(run(654_907_029_980, 600, None, false).err(), None);
}

#[test]
fn the_same_seed_produces_the_same_run() {
    for seed in [1, 2, 3, 4, 5, 6, 7, 8] {
        assert_eq!(run(seed, 30, None, true), run(seed, 30, None, true), "seed {seed}");
    }
    assert_ne!(run(1, 30, None, true), run(2, 30, None, true));
}

#[test]
fn the_checker_detects_injected_bugs() {
    let check = |injected_bug: InjectedBug, expected: &[&str]| {
        let found = (1..=400).find_map(|seed| run(seed, 60, Some(injected_bug), false).err());
        let violation = found.unwrap_or_else(|| panic!("{injected_bug:?} was not found"));
        assert!(
            expected.iter().any(|rule| violation.contains(rule)),
            "{injected_bug:?} was found as {violation}"
        );
    };
    check(InjectedBug::VotesTwice, &["R1"]);
    check(InjectedBug::VoteNotPersisted, &["R1"]);
    check(InjectedBug::MinorityCommits, &["R3"]);
    check(InjectedBug::OldEpochsCommitted, &["R4"]);
    check(InjectedBug::FetchesUnsynced, &["R5"]);
    check(InjectedBug::TruncatesCommitted, &["R6"]);
    check(InjectedBug::ConcurrentVoterChanges, &["R9"]);
}
