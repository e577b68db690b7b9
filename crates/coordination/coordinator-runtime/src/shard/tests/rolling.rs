//! Tests that the syncs of a segment roll do not run on the thread that submits a call or a marker.

use std::time::Duration;

use klamm_io::sim::{self, DiskOp, Fault, FaultKind, Simulation};
use klamm_io::time;
use klamm_types::{Offset, PartitionId};

use super::fixture::Fixture;
use super::sum_machine::{Call, Response};

/// Returns a fixture whose next append rolls the log. The roll must sync the directory, because no flush task runs.
async fn before_roll(simulation: &Simulation) -> Fixture {
    let mut fixture = Fixture::with_leader(simulation).await;
    fixture.configure("segment.ms", "1000").await;
    fixture.call(Call::Add("a", 1)).await.unwrap();
    time::sleep(Duration::from_secs(2)).await;
    fixture
}

#[test]
fn a_call_whose_roll_syncs_runs_on_the_worker() {
    sim::run(1, |simulation| async move {
        let fixture = before_roll(&simulation).await;
        // The submitting thread leaves the first append to the worker, and performs the second.
        for (sum, log_end_offset) in [(2, 1), (3, 3)] {
            let mut added = fixture.shards.submit(PartitionId(0), Call::Add("a", 1));
            added.flush().await;
            assert_eq!(fixture.partition().log_end_offset(), Some(Offset(log_end_offset)));
            assert_eq!(added.response().await.unwrap(), Response::Sum(sum));
        }
    });
}

#[test]
fn a_prepared_roll_does_not_sync() {
    sim::run(2, |simulation| async move {
        let fixture = before_roll(&simulation).await;
        assert!(fixture.partition().growth_may_sync(1, 100, fixture.now()));
        fixture.partition().sync_for_growth(1, 100, fixture.now());
        fixture.disk().inject(Fault::once(DiskOp::Sync, FaultKind::Io));
        fixture.disk().inject(Fault::once(DiskOp::SyncDir, FaultKind::Io));
        assert_eq!(fixture.call(Call::Add("a", 1)).await.unwrap(), Response::Sum(2));
        assert_eq!(fixture.disk().faults(), 2, "the append synced");
    });
}
