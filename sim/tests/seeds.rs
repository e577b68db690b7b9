//! Runs a few seeds twice each, and checks that they are deterministic and find no violation. `cargo xtask sim` runs many more.

use klamm_sim::coverage::Coverage;
use klamm_sim::{mirror, registry, scenario};

/// Runs a simulation on two threads concurrently. Simulated time makes the results independent of the machine's load.
fn twice<T: Send>(simulate: impl Fn() -> T + Send + Copy) -> [T; 2] {
    std::thread::scope(|scope| {
        let second = scope.spawn(simulate);
        [simulate(), second.join().unwrap()]
    })
}

#[test]
fn a_seed_is_deterministic_and_violates_no_invariant() {
    let [first, second] = twice(|| scenario::run(1, false).unwrap());
    assert!(first.violations.is_empty(), "{:?}", first.violations);
    assert_eq!((first.trace, first.events), (second.trace, second.events));
    assert!(first.events > 1000, "{}", first.events);
}

#[test]
fn a_seed_with_tiered_storage_is_deterministic_and_reads_remote_records() {
    let is_small_and_tiered = |seed: &u64| {
        let swarm = scenario::swarm_of(*seed);
        swarm.operations.tiering && swarm.members.len() == 1 && swarm.think_ms_max > 100
    };
    let seed = (1..).find(is_small_and_tiered).unwrap();
    let [first, second] = [(); 2].map(|()| scenario::run(seed, false).unwrap());
    assert!(first.violations.is_empty(), "seed {seed}: {:?}", first.violations);
    assert_eq!(first.trace, second.trace, "seed {seed}");
    assert!(first.counters.get(Coverage::RemoteBytesRead) > 0, "seed {seed}");
}

#[test]
fn registry_seeds_are_deterministic_and_violate_no_invariant() {
    // In seed 6, nodes act as Apache Kafka.
    for seed in [1, 2, 6] {
        let [first, second] = twice(|| registry::run(seed, false).unwrap());
        assert!(first.violations.is_empty(), "seed {seed}: {:?}", first.violations);
        assert_eq!(first.trace, second.trace, "seed {seed}");
        assert!(first.counters.get(Coverage::SchemaReadBack) > 0, "seed {seed}");
    }
}

#[test]
fn mirror_seeds_are_deterministic_and_violate_no_invariant() {
    for seed in 1..=2 {
        let [first, second] = twice(|| mirror::run(seed, false).unwrap());
        assert!(first.violations.is_empty(), "seed {seed}: {:?}", first.violations);
        assert_eq!(first.trace, second.trace, "seed {seed}");
        assert!(first.counters.get(Coverage::CutoverWriteKept) > 0, "seed {seed}");
    }
}
