//! Tests the paced writeback of appended data.

use std::time::Duration;

use klamm_io::sim::{self, DiskOp, Fault, FaultKind};
use klamm_io::time;

use crate::fixture::TestBroker;

const WRITTEN: &str = "klamm_log_writeback_bytes_total";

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
