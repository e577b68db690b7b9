//! Tests the guarantees that a shard gives to any machine, with a toy machine on a simulated broker.
//!
//! Long because each guarantee has a small scenario of its own.

mod fixture;
mod slow_disk;
mod stress;
mod sum_machine;
mod transactions;

use std::future::Future;
use std::path::Path;
use std::task::{Context, Waker};
use std::time::Duration;

use klamm_builders::batches;
use klamm_io::sim::{self, DiskOp, Fault, FaultKind};
use klamm_io::time;
use klamm_records::control::EndTransactionMarker;
use klamm_records::{BatchBuilder, BatchSpec};
use klamm_replica::PartitionError;
use klamm_types::{PartitionId, ProducerEpoch, ProducerId, Timestamp};

use self::fixture::{Fixture, NODE, OTHER, election, topic};
use self::sum_machine::{Call, Response, SumMachine};
use super::ShardError;
use super::loader::load;

fn is_not_coordinator(result: Result<Response, ShardError>) -> bool {
    matches!(result, Err(ShardError::NotCoordinator | ShardError::MayBeReplaced))
}

#[test]
fn a_new_shard_replays_the_acknowledged_records() {
    sim::run(1, |simulation| async move {
        let mut fixture = Fixture::with_leader(&simulation).await;
        assert_eq!(fixture.call(Call::Add("a", 3)).await.unwrap(), Response::Sum(3));
        assert_eq!(fixture.call(Call::Add("a", 4)).await.unwrap(), Response::Sum(7));
        assert_eq!(fixture.call(Call::Add("b", 1)).await.unwrap(), Response::Sum(1));
        fixture.restart_shards().await;
        assert_eq!((fixture.sum("a").await, fixture.sum("b").await), (7, 1));
        assert_eq!(fixture.call(Call::Add("a", 1)).await.unwrap(), Response::Sum(8));
    });
}

#[test]
fn a_load_replays_each_batch_once_with_any_buffer_size() {
    sim::run(1, |simulation| async move {
        let fixture = Fixture::with_leader(&simulation).await;
        for bytes in [100_000, 100_000, 100_000, 400_000, 10, 200_000, 100_000] {
            fixture.call(Call::AddLarge("a", 1, bytes)).await.unwrap();
        }
        let io = fixture.io();
        for bytes_max in [1, 150_000, 500_000, u32::MAX] {
            let loading = load(&io, fixture.partition(), SumMachine::default(), bytes_max);
            let loaded = loading.await.unwrap();
            assert_eq!((loaded.records_count, loaded.end.0), (7, 7), "{bytes_max}");
            assert_eq!(loaded.size_bytes / 10_000, 100, "{bytes_max}");
        }
    });
}

#[test]
fn concurrent_calls_share_one_batch() {
    sim::run(2, |simulation| async move {
        let fixture = Fixture::with_leader(&simulation).await;
        let mut submitted = Vec::new();
        for _ in 0..100 {
            submitted.push(fixture.shards.submit(PartitionId(0), Call::Add("a", 1)));
        }
        for (sum, submitted) in (1..).zip(submitted) {
            assert_eq!(submitted.response().await.unwrap(), Response::Sum(sum));
        }
        assert_eq!(fixture.batches(), [100]);
    });
}

#[test]
fn the_thread_that_holds_the_lock_handles_published_calls() {
    sim::run(13, |simulation| async move {
        let fixture = Fixture::with_segment(&simulation).await;
        let first = fixture.shards.submit(PartitionId(0), Call::Add("a", 1));
        let mut published = fixture.shards.while_locked(PartitionId(0), || {
            let published = [Call::Add("a", 1), Call::Get("a"), Call::Add("a", 1)];
            published.map(|call| fixture.shards.submit(PartitionId(0), call))
        });
        // The published calls' records were appended in the same batch as the earlier call's record.
        assert_eq!(fixture.batches(), [1, 3]);
        let sums = published
            .each_mut()
            .map(|published| published.try_response().unwrap().unwrap());
        assert_eq!(sums, [2, 2, 3].map(Response::Sum));
        assert_eq!(first.response().await.unwrap(), Response::Sum(1));
    });
}

#[test]
fn an_expensive_call_runs_on_the_worker() {
    sim::run(18, |simulation| async move {
        let fixture = Fixture::with_leader(&simulation).await;
        let submit = |call| fixture.shards.submit(PartitionId(0), call);
        let before = submit(Call::Add("a", 1));
        let mut slow = submit(Call::AddExpensively("a", 1));
        let mut following = submit(Call::Get("a"));
        // The submitting thread handles neither the expensive call nor the call that follows it.
        assert!(slow.try_response().is_none() && following.try_response().is_none());
        // A thread that finds an expensive call among the published calls also leaves that call to the worker.
        let mut published = fixture
            .shards
            .while_locked(PartitionId(0), || submit(Call::AddExpensively("a", 1)));
        assert!(published.try_response().is_none());
        let sums = [before, slow, following, published].map(|submitted| submitted.response());
        let mut responses = Vec::new();
        for sum in sums {
            responses.push(sum.await.unwrap());
        }
        assert_eq!(responses, [1, 2, 2, 3].map(Response::Sum));
        assert_eq!(
            submit(Call::Get("a")).try_response().unwrap().unwrap(),
            Response::Sum(3)
        );
    });
}

#[test]
fn a_shard_is_reloaded_after_a_panic() {
    sim::run(19, |simulation| async move {
        let fixture = Fixture::with_leader(&simulation).await;
        fixture.call(Call::Add("a", 1)).await.unwrap();
        let before = fixture.shards.submit(PartitionId(0), Call::Add("a", 1));
        let panicking = || drop(fixture.shards.submit(PartitionId(0), Call::AddAndPanic("a", 100)));
        assert!(std::panic::catch_unwind(std::panic::AssertUnwindSafe(panicking)).is_err());
        // The call was handled, but its record is not in the log.
        assert!(is_not_coordinator(before.response().await));
        fixture.wait_until_idle().await;
        assert_eq!(fixture.sum("a").await, 1);
        assert_eq!(fixture.call(Call::Add("a", 1)).await.unwrap(), Response::Sum(2));
    });
}

#[test]
fn flush_appends_a_call_before_its_response_is_awaited() {
    sim::run(29, |simulation| async move {
        let fixture = Fixture::with_segment(&simulation).await;
        let mut added = fixture.shards.submit(PartitionId(0), Call::Add("a", 1));
        assert_eq!(fixture.batches(), [1], "the append waits for other calls");
        added.flush().await;
        assert_eq!(fixture.batches(), [1, 1]);
        assert_eq!(added.response().await.unwrap(), Response::Sum(1));
    });
}

#[test]
fn the_thread_that_holds_the_lock_performs_the_append() {
    sim::run(14, |simulation| async move {
        let fixture = Fixture::with_segment(&simulation).await;
        let mut added = Box::pin(fixture.shards.submit(PartitionId(0), Call::Add("a", 1)).response());
        let mut context = Context::from_waker(Waker::noop());
        fixture.shards.while_locked(PartitionId(0), || {
            // The call first yields, and then finds that another thread holds the shards.
            assert!(added.as_mut().poll(&mut context).is_pending());
            assert!(added.as_mut().poll(&mut context).is_pending());
            assert_eq!(fixture.batches(), [1]);
        });
        assert_eq!(fixture.batches(), [1, 1]);
        assert_eq!(added.await.unwrap(), Response::Sum(1));
    });
}

#[test]
fn concurrent_threads_lose_no_call() {
    const THREADS: i64 = 4;
    const CALLS: i64 = 2_000;
    sim::run(15, |simulation| async move {
        let fixture = Fixture::with_segment(&simulation).await;
        let threads = (0..THREADS).map(|_| {
            let shards = fixture.shards.clone();
            std::thread::spawn(move || {
                let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
                for _ in 0..CALLS {
                    let added = runtime.block_on(shards.call(PartitionId(0), Call::Add("a", 1)));
                    assert!(matches!(added, Ok(Response::Sum(_))), "{added:?}");
                }
            })
        });
        let threads: Vec<_> = threads.collect();
        while threads.iter().any(|thread| !thread.is_finished()) {
            fixture.wait_until_idle().await;
        }
        threads.into_iter().for_each(|thread| thread.join().unwrap());
        assert_eq!(fixture.sum("a").await, THREADS * CALLS);
        assert_eq!(fixture.batches().iter().sum::<i32>(), 8_001);
    });
}

#[test]
fn an_abandoned_call_is_still_appended() {
    sim::run(12, |simulation| async move {
        let fixture = Fixture::with_leader(&simulation).await;
        let abandoned = fixture.shards.submit(PartitionId(0), Call::Add("a", 2));
        assert!(fixture.batches().is_empty(), "the append waits for other calls");
        drop(abandoned);
        fixture.wait_until_idle().await;
        assert_eq!(fixture.batches(), [1]);
        assert_eq!(fixture.sum("a").await, 2);
    });
}

#[test]
fn batches_respect_max_message_bytes() {
    sim::run(3, |simulation| async move {
        let mut fixture = Fixture::with_leader(&simulation).await;
        fixture.configure("max.message.bytes", "10000").await;
        fixture.shards.broadcast(&String::new()).await;
        let mut submitted = Vec::new();
        for _ in 0..10 {
            submitted.push(fixture.shards.submit(PartitionId(0), Call::AddLarge("a", 1, 4_000)));
        }
        let too_large = fixture.shards.submit(PartitionId(0), Call::AddLarge("a", 1, 20_000));
        let after = fixture.shards.submit(PartitionId(0), Call::Add("a", 1));
        for submitted in submitted {
            submitted.response().await.unwrap();
        }
        let error = too_large.response().await.unwrap_err();
        assert!(
            matches!(&error, ShardError::Append(error) if matches!(**error, PartitionError::Log(_))),
            "{error:?}"
        );
        // The sum does not include the value from the record that could not be appended.
        assert_eq!(after.response().await.unwrap(), Response::Sum(11));
        assert_eq!(fixture.batches(), [2, 2, 2, 2, 2, 1]);
        assert_eq!(fixture.sum("a").await, 11);
    });
}

#[test]
fn an_oversized_record_fails_only_its_own_call() {
    sim::run(30, |simulation| async move {
        let mut fixture = Fixture::with_leader(&simulation).await;
        fixture.configure("max.message.bytes", "10000").await;
        fixture.shards.broadcast(&String::new()).await;
        let submit = |call| fixture.shards.submit(PartitionId(0), call);
        let before = submit(Call::Add("a", 1));
        let too_large = submit(Call::AddLarge("a", 1, 20_000));
        let others = [before, submit(Call::Get("a")), submit(Call::Add("a", 1))];
        assert!(too_large.response().await.is_err());
        let mut responses = Vec::new();
        for submitted in others {
            responses.push(submitted.response().await.unwrap());
        }
        assert_eq!(responses, [1, 1, 2].map(Response::Sum));
    });
}

#[test]
fn timers_use_the_new_time_after_a_clock_step() {
    sim::run(31, |simulation| async move {
        let fixture = Fixture::with_leader(&simulation).await;
        fixture.call(Call::Add("a", 1)).await.unwrap();
        fixture.step_clock(8 * 3_600_000);
        time::sleep(Duration::from_secs(61)).await;
        let at = fixture.now().plus_ms(1_000);
        fixture.call(Call::SetAt("a", 5, at)).await.unwrap();
        time::sleep(Duration::from_secs(2)).await;
        assert_eq!(fixture.sum("a").await, 5);
    });
}

#[test]
fn a_shard_is_reloaded_after_a_partially_appended_decision() {
    sim::run(32, |simulation| async move {
        let mut fixture = Fixture::new(&simulation);
        fixture.shards.broadcast(&"first".to_owned()).await;
        fixture.apply(&topic(&[NODE])).await;
        // With this size limit, two records fill a batch.
        fixture.configure("max.message.bytes", "100").await;
        fixture.wait_until_idle().await;
        fixture.shards.broadcast(&"second".to_owned()).await;
        let at = fixture.now().plus_ms(1_000);
        for name in ["a", "b", "c"] {
            fixture.call(Call::SetAt(name, 1, at)).await.unwrap();
        }
        fixture.disk().inject(Fault {
            path_contains: ".log".to_owned(),
            after: 1,
            ..Fault::once(DiskOp::Write, FaultKind::NoSpace)
        });
        time::sleep(Duration::from_secs(2)).await;
        assert_eq!(fixture.batches(), [2]);
        let update = fixture.call(Call::LastUpdate).await.unwrap();
        assert_eq!(update, Response::Text("second at the start".to_owned()));
    });
}

#[test]
fn a_parked_call_is_completed_by_another_call() {
    sim::run(4, |simulation| async move {
        let fixture = Fixture::with_leader(&simulation).await;
        let waiting = fixture.shards.submit(PartitionId(0), Call::Await("a"));
        assert_eq!(fixture.call(Call::Add("b", 1)).await.unwrap(), Response::Sum(1));
        assert_eq!(fixture.call(Call::Add("a", 5)).await.unwrap(), Response::Sum(5));
        assert_eq!(waiting.response().await.unwrap(), Response::Sum(5));
    });
}

#[test]
fn responses_wait_for_the_high_watermark() {
    sim::run(5, |simulation| async move {
        let mut fixture = Fixture::new(&simulation);
        fixture.apply(&topic(&[NODE, OTHER])).await;
        fixture.wait_until_idle().await;
        let added = fixture.shards.submit(PartitionId(0), Call::Add("a", 1));
        // The read call observes state whose records are not committed yet.
        let read = fixture.shards.submit(PartitionId(0), Call::Get("a"));
        let timed = time::timeout(Duration::from_secs(1), added.response()).await;
        assert!(timed.is_err());
        fixture.elect(NODE, &[NODE]).await;
        assert_eq!(read.response().await.unwrap(), Response::Sum(1));
    });
}

#[test]
fn a_call_that_is_not_committed_in_time_times_out() {
    sim::run(6, |simulation| async move {
        let mut fixture = Fixture::new(&simulation);
        fixture.apply(&topic(&[NODE, OTHER])).await;
        fixture.wait_until_idle().await;
        let started = fixture.now();
        assert!(matches!(
            fixture.call(Call::Add("a", 1)).await,
            Err(ShardError::TimedOut)
        ));
        assert!(fixture.now().ms_since(started) >= 5_000);
        fixture.elect(NODE, &[NODE]).await;
        assert_eq!(fixture.sum("a").await, 1);
    });
}

#[test]
fn a_failed_append_is_rolled_back() {
    sim::run(7, |simulation| async move {
        let mut fixture = Fixture::new(&simulation);
        fixture.apply(&topic(&[NODE, OTHER])).await;
        fixture.elect(NODE, &[NODE]).await;
        fixture.wait_until_idle().await;
        assert_eq!(fixture.call(Call::Add("a", 1)).await.unwrap(), Response::Sum(1));
        let waiting = fixture.shards.submit(PartitionId(0), Call::Await("a"));
        fixture.configure("min.insync.replicas", "2").await;
        let error = fixture.call(Call::Add("a", 1)).await.unwrap_err();
        assert!(
            matches!(&error, ShardError::Append(error) if matches!(**error, PartitionError::NotEnoughReplicas { .. })),
            "{error:?}"
        );
        assert!(waiting.response().await.is_err());
        assert_eq!(fixture.sum("a").await, 1);
        fixture.configure("min.insync.replicas", "1").await;
        assert_eq!(fixture.call(Call::Add("a", 1)).await.unwrap(), Response::Sum(2));
        fixture.restart_shards().await;
        assert_eq!(fixture.sum("a").await, 2);
    });
}

#[test]
fn unwritten_records_are_replayed_and_rolled_back() {
    sim::run(16, |simulation| async move {
        let mut fixture = Fixture::with_leader(&simulation).await;
        let name =
            "a name that cannot be encoded, because it is longer than the limit of one hundred bytes for a record key";
        let error = fixture.call(Call::Add(name, 1)).await.unwrap_err();
        assert!(matches!(error, ShardError::Encode(_)), "{error:?}");
        assert_eq!(fixture.call(Call::Unreplayed).await.unwrap(), Response::Sum(0));
        assert_eq!(fixture.sum(name).await, 0);
        // Also check a decision that depends on earlier records whose append failed. Afterwards, the machine's state must
        // still match its log.
        fixture.configure("max.message.bytes", "10000").await;
        fixture.shards.broadcast(&String::new()).await;
        let before = fixture.shards.submit(PartitionId(0), Call::AddLarge("a", 1, 8_000));
        fixture.disk().inject(Fault {
            path_contains: ".log".to_owned(),
            ..Fault::once(DiskOp::Write, FaultKind::NoSpace)
        });
        let after = fixture.shards.submit(PartitionId(0), Call::AddLarge("b", 1, 4_000));
        assert!(before.response().await.is_err());
        assert!(after.response().await.is_err());
        assert_eq!(fixture.call(Call::Unreplayed).await.unwrap(), Response::Sum(0));
        assert_eq!(fixture.sum("b").await, 0);
    });
}

#[test]
fn waiting_calls_fail_when_the_leader_changes() {
    sim::run(8, |simulation| async move {
        let mut fixture = Fixture::new(&simulation);
        fixture.apply(&topic(&[NODE, OTHER])).await;
        fixture.wait_until_idle().await;
        let parked = fixture.shards.submit(PartitionId(0), Call::Await("a"));
        let uncommitted = fixture.shards.submit(PartitionId(0), Call::Add("b", 1));
        fixture.wait_until_idle().await;
        fixture.elect(OTHER, &[NODE, OTHER]).await;
        assert!(is_not_coordinator(parked.response().await));
        assert!(is_not_coordinator(uncommitted.response().await));
        assert!(is_not_coordinator(fixture.call(Call::Get("b")).await));
        assert!(is_not_coordinator(
            fixture.shards.call(PartitionId(7), Call::Get("b")).await
        ));
    });
}

#[test]
fn a_broker_with_an_expired_session_does_not_serve_stale_state() {
    sim::run(17, |simulation| async move {
        let mut fixture = Fixture::new(&simulation);
        fixture.apply(&topic(&[NODE, OTHER])).await;
        fixture.elect(NODE, &[NODE]).await;
        fixture.wait_until_idle().await;
        assert_eq!(fixture.call(Call::Add("a", 1)).await.unwrap(), Response::Sum(1));
        fixture.session.renew(fixture.monotonic());
        time::sleep(fixture.session.timeout() * 2).await;
        // The coordinator still responds, because the partition has no other in-sync replica that could have become the
        // leader.
        assert_eq!(fixture.sum("a").await, 1);
        fixture.elect(NODE, &[NODE, OTHER]).await;
        fixture.wait_until_idle().await;
        assert!(is_not_coordinator(fixture.call(Call::Get("a")).await));
        // A coordinator that may have been replaced still accepts a notification, because the sender does not retry
        // notifications.
        let notification = fixture.shards.submit(PartitionId(0), Call::Notify("a", 1));
        fixture.wait_until_idle().await;
        assert!(is_not_coordinator(fixture.call(Call::Get("a")).await));
        fixture.session.renew(fixture.monotonic());
        fixture.elect(NODE, &[NODE]).await;
        assert_eq!(notification.response().await.unwrap(), Response::Sum(2));
        assert_eq!(fixture.sum("a").await, 2);
        // A broker that has requested to be fenced behaves like one whose session expired, even if its last heartbeat is
        // recent.
        fixture.session.relinquish();
        assert_eq!(fixture.sum("a").await, 2);
        fixture.elect(NODE, &[NODE, OTHER]).await;
        assert!(is_not_coordinator(fixture.call(Call::Get("a")).await));
        fixture.session.renew(fixture.monotonic());
        assert_eq!(fixture.sum("a").await, 2);
    });
}

#[test]
fn a_shard_is_reloaded_after_a_skipped_leader_epoch() {
    sim::run(28, |simulation| async move {
        let mut fixture = Fixture::new(&simulation);
        fixture.shards.broadcast(&"first".to_owned()).await;
        fixture.apply(&topic(&[NODE, OTHER])).await;
        fixture.wait_until_idle().await;
        fixture.shards.broadcast(&"second".to_owned()).await;
        let text = |text: &str| Response::Text(text.to_owned());
        fixture.elect(NODE, &[NODE]).await;
        assert_eq!(fixture.call(Call::LastUpdate).await.unwrap(), text("second"));
        // Move the leadership away and back within a single metadata change.
        fixture
            .apply(&[OTHER, NODE].map(|leader| election(leader, &[NODE])))
            .await;
        fixture.wait_until_idle().await;
        assert_eq!(
            fixture.call(Call::LastUpdate).await.unwrap(),
            text("second at the start")
        );
    });
}

#[test]
fn a_deleted_topic_has_no_coordinator() {
    sim::run(9, |simulation| async move {
        let mut fixture = Fixture::with_leader(&simulation).await;
        let parked = fixture.shards.submit(PartitionId(0), Call::Await("a"));
        fixture.wait_until_idle().await;
        fixture.delete().await;
        assert!(is_not_coordinator(parked.response().await));
        assert!(is_not_coordinator(fixture.call(Call::Get("a")).await));
    });
}

#[test]
fn calls_fail_with_loading_during_the_load() {
    sim::run(10, |simulation| async move {
        let mut fixture = Fixture::new(&simulation);
        fixture.apply(&topic(&[NODE])).await;
        // The worker has seen the election when it takes this call, but the load has not finished.
        let result = fixture.call(Call::Get("a")).await;
        assert!(matches!(result, Err(ShardError::Loading)), "{result:?}");
        fixture.wait_until_idle().await;
        assert_eq!(fixture.sum("a").await, 0);
    });
}

#[test]
fn timers_fire_at_their_deadlines() {
    sim::run(11, |simulation| async move {
        let mut fixture = Fixture::with_leader(&simulation).await;
        let at = fixture.now().plus_ms(60_000);
        let later = fixture.now().plus_ms(90_000);
        fixture.call(Call::SetAt("a", 6, at)).await.unwrap();
        fixture.call(Call::SetAt("a", 9, later)).await.unwrap();
        time::sleep(Duration::from_millis(59_000)).await;
        assert_eq!(fixture.sum("a").await, 0);
        time::sleep(Duration::from_millis(1_100)).await;
        assert_eq!(fixture.sum("a").await, 6);
        time::sleep(Duration::from_millis(30_000)).await;
        assert_eq!(fixture.sum("a").await, 9);
        fixture.restart_shards().await;
        assert_eq!(fixture.sum("a").await, 9);
    });
}

#[test]
fn loading_applies_only_committed_transactions() {
    sim::run(12, |simulation| async move {
        let mut fixture = Fixture::with_leader(&simulation).await;
        let records = |producer_id: i64, name: &str| {
            let mut builder = BatchBuilder::new(batches::transactional(producer_id, 0, 0));
            builder.push(Timestamp(1), Some(name.as_bytes()), Some(b"5"));
            builder.push(Timestamp(1), Some(b"?unknown"), Some(b"x"));
            builder.build()
        };
        let end = |producer_id: i64, is_commit: bool| {
            let marker = EndTransactionMarker {
                is_commit,
                coordinator_epoch: 0,
            };
            marker
                .batch(ProducerId(producer_id), ProducerEpoch(0), Timestamp(1))
                .unwrap()
        };
        for batch in [
            records(1, "committed"),
            records(2, "aborted"),
            records(3, "open"),
            end(1, true),
            end(2, false),
        ] {
            fixture.append(batch);
        }
        fixture.restart_shards().await;
        let sums = [
            fixture.sum("committed").await,
            fixture.sum("aborted").await,
            fixture.sum("open").await,
        ];
        assert_eq!(sums, [5, 0, 0]);
    });
}

#[test]
fn a_shard_is_reloaded_after_an_unexpected_append_offset() {
    sim::run(13, |simulation| async move {
        let fixture = Fixture::with_leader(&simulation).await;
        fixture.call(Call::Add("a", 1)).await.unwrap();
        let mut builder = BatchBuilder::new(BatchSpec::default());
        builder.push(Timestamp(1), Some(b"a"), Some(b"10"));
        fixture.append(builder.build());
        // The call was decided without the other writer's record, so it must not be written.
        assert!(matches!(
            fixture.call(Call::Add("b", 1)).await,
            Err(ShardError::Append(_))
        ));
        fixture.wait_until_idle().await;
        assert_eq!((fixture.sum("a").await, fixture.sum("b").await), (10, 0));
    });
}

#[test]
fn a_log_that_cannot_be_read_has_no_coordinator() {
    sim::run(14, |simulation| async move {
        let mut fixture = Fixture::with_leader(&simulation).await;
        let mut builder = BatchBuilder::new(BatchSpec::default());
        builder.push(Timestamp(1), Some(b"a"), Some(b"no number"));
        fixture.append(builder.build());
        fixture.restart_shards().await;
        assert!(is_not_coordinator(fixture.call(Call::Get("a")).await));
    });
}

#[test]
fn a_failed_load_is_retried() {
    sim::run(27, |simulation| async move {
        let mut fixture = Fixture::with_leader(&simulation).await;
        fixture.call(Call::Add("a", 1)).await.unwrap();
        fixture.disk().inject(Fault {
            path_contains: ".log".to_owned(),
            ..Fault::once(DiskOp::Read, FaultKind::Io)
        });
        fixture.restart_shards().await;
        assert!(is_not_coordinator(fixture.call(Call::Get("a")).await));
        time::sleep(Duration::from_secs(2)).await;
        assert_eq!(fixture.sum("a").await, 1);
        // Corrupt the log so that the load fails, and repair the log a little later.
        let path = Path::new("/logs/__sums-0/00000000000000000000.log");
        fixture.disk().flip_bits(path, 65, 1).unwrap();
        fixture.restart_shards().await;
        time::sleep(Duration::from_secs(2)).await;
        assert!(is_not_coordinator(fixture.call(Call::Get("a")).await));
        fixture.disk().flip_bits(path, 65, 1).unwrap();
        time::sleep(Duration::from_secs(5)).await;
        assert_eq!(fixture.sum("a").await, 1);
    });
}

#[test]
fn updates_reach_active_shards_and_shards_loaded_later() {
    sim::run(15, |simulation| async move {
        let mut fixture = Fixture::new(&simulation);
        fixture.shards.broadcast(&"first".to_owned()).await;
        fixture.apply(&topic(&[NODE])).await;
        fixture.wait_until_idle().await;
        let text = |text: &str| Response::Text(text.to_owned());
        assert_eq!(
            fixture.call(Call::LastUpdate).await.unwrap(),
            text("first at the start")
        );
        fixture.shards.broadcast(&"second".to_owned()).await;
        assert_eq!(fixture.call(Call::LastUpdate).await.unwrap(), text("second"));
    });
}

/// Each call in this test triggers the next call, to simulate clients that never pause.
#[test]
fn a_worker_yields_during_an_endless_stream_of_calls() {
    sim::run(33, |simulation| async move {
        let fixture = Fixture::with_leader(&simulation).await;
        fixture.echo(true);
        drop(fixture.shards.submit(PartitionId(0), Call::AddAndSend("a", 1)));
        // Yielding does not advance the virtual clock.
        for _ in 0..100 {
            time::yield_now().await;
        }
        assert!(fixture.sent().len() > 10);
        fixture.echo(false);
        fixture.wait_until_idle().await;
        let sent = i64::try_from(fixture.sent().len()).unwrap();
        assert_eq!(fixture.sum("a").await, sent);
    });
}

#[test]
fn lowering_max_message_bytes_fails_only_one_batch() {
    sim::run(34, |simulation| async move {
        let mut fixture = Fixture::with_leader(&simulation).await;
        fixture.configure("max.message.bytes", "10000").await;
        for is_rejected in [true, false] {
            let together = [(); 4].map(|()| fixture.shards.submit(PartitionId(0), Call::AddLarge("a", 1, 4_000)));
            for submitted in together {
                assert_eq!(submitted.response().await.is_err(), is_rejected);
            }
        }
    });
}
