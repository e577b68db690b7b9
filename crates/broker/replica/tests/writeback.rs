//! Tests the paced writeback of appended data.

use std::time::Duration;

use klamm_io::sim::{self, DiskOp, Fault, FaultKind};
use klamm_io::time;

use crate::fixture::TestBroker;

const WRITTEN: &str = "klamm_log_writeback_bytes_total";
const WAITING: &str = "klamm_log_writeback_waiting_producers";

fn append_mebibytes(broker: &TestBroker, count: usize) {
    let value = "x".repeat(512 << 10);
    for _ in 0..2 * count {
        broker.append("orders", 0, &[&value]).unwrap();
    }
}

#[test]
fn large_appends_are_written_back_and_small_ones_are_left_to_the_kernel() {
    sim::run(1, |simulation| async move {
        let broker = TestBroker::with_topic(&simulation, 1, 1).await;
        broker.append("orders", 0, &["a"]).unwrap();
        time::sleep(Duration::from_secs(1)).await;
        assert_eq!(broker.counter(WRITTEN), 0);
        append_mebibytes(&broker, 10);
        time::sleep(Duration::from_secs(1)).await;
        assert!(
            (8 << 20..11 << 20).contains(&broker.counter(WRITTEN)),
            "{}",
            broker.counter(WRITTEN)
        );
        assert_eq!(broker.gauge("klamm_log_writeback_backlog_bytes"), Some(0));
    });
}

#[test]
fn a_producer_waits_for_the_backlog_until_the_disk_writes_or_five_seconds_pass() {
    for stays_hung in [false, true] {
        sim::run(1, |simulation| async move {
            let broker = TestBroker::with_topic(&simulation, 1, 1).await;
            let partition = broker.manager.partitions().remove(0);
            time::sleep(Duration::from_secs(1)).await;
            broker.inject(Fault::on_every_change(FaultKind::Hang));
            partition.wait_for_backlog(50 << 20).await;
            assert!(partition.has_backlog() && broker.manager.has_blocked_disk());
            let mut waiting = std::pin::pin!(partition.wait_for_backlog(1));
            assert!(
                time::timeout(Duration::from_millis(4500), waiting.as_mut())
                    .await
                    .is_err()
            );
            assert_eq!(broker.gauge(WAITING), Some(1));
            if !stays_hung {
                broker.disk().clear_faults();
            }
            time::timeout(Duration::from_secs(1), waiting).await.unwrap();
            assert_eq!((broker.gauge(WAITING), partition.has_backlog()), (Some(0), stays_hung));
        });
    }
}

/// The kernel reports a write error only once, so a later sync would succeed although the data is lost.
#[test]
fn a_failed_writeback_takes_the_log_directory_offline() {
    sim::run(1, |simulation| async move {
        let broker = TestBroker::with_topic(&simulation, 1, 1).await;
        broker.inject(Fault::once(DiskOp::Sync, FaultKind::Io).on_path("00000000000000000000.log"));
        append_mebibytes(&broker, 10);
        time::sleep(Duration::from_secs(1)).await;
        assert!(broker.append("orders", 0, &["a"]).is_err());
    });
}
