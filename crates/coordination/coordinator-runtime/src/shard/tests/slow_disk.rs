//! Tests a shard whose batches wait for the disk.

use std::time::Duration;

use klamm_io::sim::{self, Fault, FaultKind};
use klamm_io::time;
use klamm_types::{Offset, PartitionId, ProducerEpoch, ProducerId};

use super::fixture::Fixture;
use super::sum_machine::{Call, Response};
use crate::shard::{ShardError, TransactionWriter};

#[test]
fn a_roll_does_not_run_on_the_submitting_thread() {
    sim::run(1, |simulation| async move {
        let mut fixture = Fixture::with_leader(&simulation).await;
        fixture.configure("segment.ms", "1000").await;
        fixture.call(Call::Add("a", 1)).await.unwrap();
        time::sleep(Duration::from_secs(2)).await;
        // A writer thread performs the first append, and the submitting thread performs the second.
        for (sum, log_end_offset) in [(2, 1), (3, 3)] {
            let mut added = fixture.shards.submit(PartitionId(0), Call::Add("a", 1));
            added.flush().await;
            assert_eq!(fixture.partition().log_end_offset(), Some(Offset(log_end_offset)));
            assert_eq!(added.response().await.unwrap(), Response::Sum(sum));
            time::sleep(Duration::from_millis(10)).await;
        }
    });
}

#[test]
fn calls_outlast_a_hang_that_is_longer_than_the_commit_timeout() {
    sim::run(2, |simulation| async move {
        let fixture = Fixture::with_leader(&simulation).await;
        fixture.disk().inject(Fault::on_every_change(FaultKind::Hang));
        let mut calls = Vec::new();
        for _ in 0..3 {
            let mut added = fixture.shards.submit(PartitionId(0), Call::Add("a", 1));
            added.flush().await;
            calls.push(added);
            time::sleep(Duration::from_secs(20)).await;
        }
        assert_eq!(fixture.partition().log_end_offset(), Some(Offset::ZERO));
        fixture.disk().clear_faults();
        for (sum, added) in (1..).zip(calls) {
            assert_eq!(added.response().await.unwrap(), Response::Sum(sum));
        }
    });
}

#[test]
fn a_queued_batch_that_fails_rolls_back_the_batches_behind_it() {
    sim::run(3, |simulation| async move {
        let fixture = Fixture::with_leader(&simulation).await;
        fixture.call(Call::Add("a", 1)).await.unwrap();
        fixture.disk().inject(Fault::on_every_change(FaultKind::Hang));
        let unverified = TransactionWriter {
            producer_id: ProducerId(9),
            producer_epoch: ProducerEpoch(0),
            verification: None,
        };
        let mut calls = Vec::new();
        for call in [
            Call::Add("a", 10),
            Call::AddInTransaction(unverified, "a", 10),
            Call::Add("a", 10),
        ] {
            let mut added = fixture.shards.submit(PartitionId(0), call);
            added.flush().await;
            calls.push(added);
        }
        fixture.disk().clear_faults();
        let mut results = Vec::new();
        for added in calls {
            results.push(added.response().await);
        }
        let is_expected = matches!(
            results[..],
            [
                Ok(Response::Sum(11)),
                Err(ShardError::Append(_)),
                Err(ShardError::Append(_))
            ]
        );
        assert!(is_expected, "{results:?}");
        assert_eq!(fixture.call(Call::Add("a", 100)).await.unwrap(), Response::Sum(111));
        assert_eq!(fixture.partition().log_end_offset(), Some(Offset(3)));
    });
}
