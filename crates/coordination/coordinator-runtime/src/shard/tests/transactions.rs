//! Tests transactional calls and the messages that a machine sends to other nodes.

use klamm_io::sim::{self, Fault, FaultKind};
use klamm_log::LogError;
use klamm_replica::PartitionError;
use klamm_types::{PartitionId, ProducerEpoch, ProducerId};

use super::fixture::{Fixture, NODE, OTHER, topic};
use super::sum_machine::{Call, Response};
use crate::shard::{EndOfTransaction, ShardError, TransactionEnd, TransactionWriter};

const PRODUCER: ProducerId = ProducerId(9);

fn transaction(fixture: &Fixture) -> TransactionWriter {
    TransactionWriter {
        producer_id: PRODUCER,
        producer_epoch: ProducerEpoch(0),
        verification: fixture.verify(PRODUCER, ProducerEpoch(0)),
    }
}

fn end(is_commit: bool, coordinator_epoch: i32) -> Call {
    Call::End(EndOfTransaction {
        end: TransactionEnd {
            producer_id: PRODUCER,
            producer_epoch: ProducerEpoch(0),
            is_commit,
        },
        coordinator_epoch,
        transaction_version: 0,
    })
}

#[test]
fn transactional_records_take_effect_on_commit() {
    sim::run(20, |simulation| async move {
        let mut fixture = Fixture::with_leader(&simulation).await;
        for (is_commit, sum) in [(false, 5), (true, 7)] {
            // Submit a non-transactional call first, so that the transactional call finds an open batch of a different
            // writer.
            let plain = fixture.shards.submit(PartitionId(0), Call::Add("a", 0));
            let writer = transaction(&fixture);
            fixture.call(Call::AddInTransaction(writer, "a", 2)).await.unwrap();
            plain.response().await.unwrap();
            assert_eq!(
                fixture.call(Call::Get("a")).await.unwrap(),
                Response::Sum(5 * i64::from(is_commit))
            );
            fixture.call(end(is_commit, 3)).await.unwrap();
            if !is_commit {
                fixture.call(Call::Add("a", 5)).await.unwrap();
            }
            assert_eq!(fixture.sum("a").await, sum);
            fixture.restart_shards().await;
            assert_eq!(fixture.sum("a").await, sum);
        }
    });
}

#[test]
fn an_unverified_transaction_is_rejected() {
    sim::run(21, |simulation| async move {
        let fixture = Fixture::with_leader(&simulation).await;
        let unverified = TransactionWriter {
            verification: None,
            ..transaction(&fixture)
        };
        let error = fixture.call(Call::AddInTransaction(unverified, "a", 2)).await;
        assert!(matches!(error, Err(ShardError::Append(_))), "{error:?}");
        assert_eq!(fixture.call(Call::Add("a", 1)).await.unwrap(), Response::Sum(1));
    });
}

#[test]
fn a_marker_with_an_older_coordinator_epoch_is_rejected() {
    sim::run(22, |simulation| async move {
        let fixture = Fixture::with_leader(&simulation).await;
        fixture
            .call(Call::AddInTransaction(transaction(&fixture), "a", 2))
            .await
            .unwrap();
        fixture.call(end(true, 3)).await.unwrap();
        fixture
            .call(Call::AddInTransaction(transaction(&fixture), "a", 2))
            .await
            .unwrap();
        assert!(matches!(fixture.call(end(true, 2)).await, Err(ShardError::Append(_))));
        assert_eq!(fixture.sum("a").await, 2);
        fixture.call(end(true, 4)).await.unwrap();
        assert_eq!(fixture.sum("a").await, 4);
    });
}

#[test]
fn only_the_caller_of_a_queued_marker_receives_its_error() {
    sim::run(24, |simulation| async move {
        let fixture = Fixture::with_leader(&simulation).await;
        for coordinator_epoch in [Some(3), None] {
            let added = fixture.call(Call::AddInTransaction(transaction(&fixture), "a", 2));
            added.await.unwrap();
            if let Some(coordinator_epoch) = coordinator_epoch {
                fixture.call(end(true, coordinator_epoch)).await.unwrap();
            }
        }
        fixture.disk().inject(Fault::on_every_change(FaultKind::Hang));
        let calls =
            [end(true, 2), end(false, 4), Call::Get("a")].map(|call| fixture.shards.submit(PartitionId(0), call));
        fixture.wait_until_idle().await;
        fixture.disk().clear_faults();
        for (index, call) in calls.into_iter().enumerate() {
            let Err(ShardError::Append(error)) = call.response().await else {
                panic!("call {index} did not fail");
            };
            let is_fenced = matches!(*error, PartitionError::Log(LogError::TransactionCoordinatorFenced(_)));
            assert_eq!(is_fenced, index == 0, "{error}");
        }
        fixture.wait_until_idle().await;
        assert_eq!(fixture.sum("a").await, 2);
    });
}

#[test]
fn outgoing_messages_are_sent_only_after_the_commit() {
    sim::run(23, |simulation| async move {
        let mut fixture = Fixture::new(&simulation);
        fixture.apply(&topic(&[NODE, OTHER])).await;
        fixture.wait_until_idle().await;
        // The call times out, but its message is still sent later.
        assert!(matches!(
            fixture.call(Call::AddAndSend("a", 1)).await,
            Err(ShardError::TimedOut)
        ));
        assert_eq!(fixture.sent(), Vec::<&str>::new());
        fixture.elect(NODE, &[NODE]).await;
        fixture.wait_until_idle().await;
        assert_eq!(fixture.sent(), ["a"]);
        fixture.configure("min.insync.replicas", "2").await;
        assert!(fixture.call(Call::AddAndSend("b", 1)).await.is_err());
        fixture.configure("min.insync.replicas", "1").await;
        fixture.call(Call::AddAndSend("c", 1)).await.unwrap();
        assert_eq!(fixture.sent(), ["a", "c"]);
    });
}
