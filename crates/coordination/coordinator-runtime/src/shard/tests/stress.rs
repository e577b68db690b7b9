//! Tests shards under stress: threads submit calls as fast as they can during leader changes and append failures. Each call
//! must complete once, each thread's calls must keep their order, and the log must match the responses.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use klamm_io::sim;
use klamm_types::PartitionId;

use super::fixture::{Fixture, NODE, OTHER, topic};
use super::sum_machine::{Call, Response, SumMachine};
use crate::shard::{ShardError, Shards};

/// Each thread adds to a sum with its own name, so that each sum reflects only one thread's calls.
const NAMES: [&str; 4] = ["a", "b", "c", "d"];
const CHANGES: u64 = 60;
/// The number of responses that the test waits for before its next leader election, configuration change or broadcast.
const RESPONSES_PER_CHANGE: u64 = 150;
/// The maximum number of iterations, so that a lost call does not hang the test. An iteration takes a few microseconds.
const ITERATIONS_MAX: u64 = 3_000_000;

#[derive(Default)]
struct Counts {
    added: AtomicU64,
    not_coordinator: AtomicU64,
    failed: AtomicU64,
    is_finished: AtomicBool,
}

impl Counts {
    fn responses(&self) -> u64 {
        [&self.added, &self.not_coordinator, &self.failed]
            .iter()
            .map(|count| count.load(Ordering::Relaxed))
            .sum()
    }
}

/// The range in which the machine's sum must be, given the responses that a thread received.
#[derive(Clone, Copy, Debug, Default)]
struct Bounds {
    low: i64,
    high: i64,
}

impl Bounds {
    fn added(&mut self, result: Result<Response, ShardError>, counts: &Counts) {
        let count = match result {
            Ok(Response::Sum(sum)) => {
                assert!((self.low + 1..=self.high + 1).contains(&sum), "{sum} after {self:?}");
                (self.low, self.high) = (sum, sum);
                &counts.added
            }
            // The call was rolled back or never handled, so the sum is unchanged.
            Err(ShardError::Append(_) | ShardError::Loading) => &counts.failed,
            // The call's record may or may not be in the log.
            Err(ShardError::NotCoordinator | ShardError::MayBeReplaced) => {
                self.high += 1;
                &counts.not_coordinator
            }
            other => panic!("{other:?}"),
        };
        count.fetch_add(1, Ordering::Relaxed);
    }

    fn read(&mut self, result: &Result<Response, ShardError>) {
        if let Ok(Response::Sum(sum)) = result {
            assert!((self.low..=self.high).contains(sum), "{sum} is read after {self:?}");
            (self.low, self.high) = (*sum, *sum);
        }
    }
}

/// Submits calls in bursts of one to six until the test ends.
fn call(shards: &Shards<SumMachine>, name: &'static str, counts: &Counts) -> Bounds {
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let mut bounds = Bounds::default();
    let mut burst = 0;
    while !counts.is_finished.load(Ordering::Relaxed) {
        burst = burst % 6 + 1;
        let submitted: Vec<_> = (0..burst)
            .map(|number| match number % 3 {
                1 => (false, shards.submit(PartitionId(0), Call::Get(name))),
                2 => (true, shards.submit(PartitionId(0), Call::AddExpensively(name, 1))),
                _ => (true, shards.submit(PartitionId(0), Call::Add(name, 1))),
            })
            .collect();
        for (is_addition, submitted) in submitted {
            let result = runtime.block_on(submitted.response());
            if is_addition {
                bounds.added(result, counts)
            } else {
                bounds.read(&result)
            }
        }
    }
    bounds
}

async fn run_until(fixture: &Fixture, phase: &str, condition: impl Fn() -> bool) {
    for _ in 0..ITERATIONS_MAX {
        if condition() {
            return;
        }
        fixture.wait_until_idle().await;
    }
    panic!("{phase}: a call is lost");
}

async fn change(fixture: &mut Fixture, number: u64) {
    match number % 6 {
        0 => fixture.elect(OTHER, &[NODE, OTHER]).await,
        1 | 5 => fixture.elect(NODE, &[NODE]).await,
        2 => fixture.configure("min.insync.replicas", "2").await,
        3 => fixture.configure("min.insync.replicas", "1").await,
        _ => fixture.shards.broadcast(&number.to_string()).await,
    }
}

#[test]
fn no_call_is_lost_or_reordered_while_leaders_change_and_appends_fail() {
    sim::run(17, |simulation| async move {
        let mut fixture = Fixture::new(&simulation);
        fixture.apply(&topic(&[NODE, OTHER])).await;
        fixture.elect(NODE, &[NODE]).await;
        fixture.wait_until_idle().await;
        // Create the segment now, because only the simulator's thread can run a queued write.
        fixture.call(Call::Add("first", 1)).await.unwrap();
        fixture.wait_until_idle().await;
        let counts = Arc::new(Counts::default());
        let threads: BTreeMap<&str, _> = NAMES
            .into_iter()
            .map(|name| {
                let shards = fixture.shards.clone();
                let counts = counts.clone();
                (name, std::thread::spawn(move || call(&shards, name, &counts)))
            })
            .collect();
        for number in 0..CHANGES {
            let target = counts.responses() + RESPONSES_PER_CHANGE;
            run_until(&fixture, "during the changes", || counts.responses() >= target).await;
            change(&mut fixture, number).await;
        }
        counts.is_finished.store(true, Ordering::Relaxed);
        run_until(&fixture, "at the end", || {
            threads.values().all(|thread| thread.is_finished())
        })
        .await;
        let mut total = 1;
        fixture.restart_shards().await;
        while matches!(fixture.call(Call::Get(NAMES[0])).await, Err(ShardError::Loading)) {
            fixture.wait_until_idle().await;
        }
        for (name, thread) in threads {
            let bounds = thread.join().unwrap();
            let sum = fixture.sum(name).await;
            assert!(
                (bounds.low..=bounds.high).contains(&sum),
                "{name}: {sum} after {bounds:?}"
            );
            total += sum;
        }
        // No record was appended to the log twice.
        assert_eq!(
            fixture.batches().iter().map(|count| i64::from(*count)).sum::<i64>(),
            total
        );
        for count in [&counts.added, &counts.not_coordinator, &counts.failed] {
            assert!(count.load(Ordering::Relaxed) > 0);
        }
    });
}
