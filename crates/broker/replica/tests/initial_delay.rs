//! Tests that `log.initial.task.delay.ms` determines when the periodic log tasks first run after startup.

use std::time::Duration;

use klamm_io::{Disk, sim, time};
use klamm_types::Offset;

use crate::fixture::{TestBroker, directory, topic_config_record, topic_id};

#[test]
fn retention_first_runs_after_the_initial_delay() {
    for (properties, delay_seconds) in [
        ("log.retention.check.interval.ms=3600000\n", 30),
        (
            "log.retention.check.interval.ms=3600000\nlog.initial.task.delay.ms=0\n",
            0,
        ),
        (
            "log.retention.check.interval.ms=1000\nlog.initial.task.delay.ms=90000\n",
            90,
        ),
    ] {
        sim::run(1, |simulation| async move {
            let mut broker = TestBroker::with_properties(&simulation, 1, properties);
            broker.create_topic("orders", topic_id(1), 1).await;
            broker.append("orders", 0, &["a", "b"]).unwrap();
            time::sleep(Duration::from_secs(5)).await;
            broker.replay(&[topic_config_record("orders", "retention.ms", "1")]);
            broker.host.clock.step_wall(365 * 24 * 3_600_000);
            broker.restart().await;
            let start = || broker.partition("orders", 0).log_start_offset();
            if delay_seconds > 0 {
                time::sleep(Duration::from_secs(delay_seconds - 1)).await;
                assert_eq!(start(), Some(Offset(0)), "{properties}");
            }
            time::sleep(Duration::from_secs(2)).await;
            assert_eq!(start(), Some(Offset(2)), "{properties}");
        });
    }
}

#[test]
fn recovery_points_are_first_checkpointed_after_the_initial_delay() {
    sim::run(1, |simulation| async move {
        let properties = "log.flush.offset.checkpoint.interval.ms=3600000\nlog.initial.task.delay.ms=5000\n";
        let mut broker = TestBroker::with_properties(&simulation, 1, properties);
        broker.create_topic("orders", topic_id(1), 1).await;
        let is_checkpointed = || {
            let bytes = broker
                .disk()
                .read(&directory(0).join("recovery-point-offset-checkpoint"));
            bytes.is_ok_and(|bytes| String::from_utf8_lossy(&bytes).contains("orders 0"))
        };
        time::sleep(Duration::from_secs(4)).await;
        assert!(!is_checkpointed());
        time::sleep(Duration::from_secs(2)).await;
        assert!(is_checkpointed());
    });
}
