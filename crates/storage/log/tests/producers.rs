//! Tests producer state: sequence numbers, duplicates, epochs, restarts and expiration.

use std::time::Duration;

use crate::log_fixture::{Fixture, NOW, batch, config};
use crate::simulated::{AppendFrom, after_shutdown, leader};
use klamm_builders::batches;
use klamm_io::sim::{DiskOp, Fault, FaultKind};
use klamm_log::TruncationReason::LeaderEnd;
use klamm_log::{AppendOrigin, LeaderAppend, LogConfig, LogError, OpenState};
use klamm_records::{BatchBuilder, BatchHeader, Compression, CompressionType, TimestampType};
use klamm_types::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence};

#[test]
fn sequences_are_checked() {
    let mut fixture = Fixture::new(config());
    let mut send = |epoch, sequence| {
        let mut batch = batch(1, epoch, sequence, NOW, false);
        match fixture.append(&mut batch) {
            Ok(info) if info.is_duplicate => format!("duplicate of {}", info.first_offset),
            Ok(info) => format!("at {}", info.first_offset),
            Err(LogError::OutOfOrderSequence(_)) => "out of order".to_owned(),
            Err(LogError::InvalidProducerEpoch(_)) => "fenced".to_owned(),
            Err(error) => error.to_string(),
        }
    };
    // Each batch has two records. An unknown producer may start at any sequence number.
    for (epoch, sequence, expected) in [
        (3, 10, "at 0"),
        (3, 12, "at 2"),
        (3, 12, "duplicate of 2"),
        (3, 10, "duplicate of 0"),
        (3, 16, "out of order"),
        (3, 14, "at 4"),
        (3, 16, "at 6"),
        (3, 18, "at 8"),
        (3, 20, "at 10"),
        (3, 10, "duplicate of 0"),
        (3, 8, "out of order"),
        (3, 12, "duplicate of 2"),
        (2, 22, "fenced"),
        (4, 22, "out of order"),
        (4, 0, "at 12"),
        (3, 22, "fenced"),
        (4, 2, "at 14"),
    ] {
        assert_eq!(send(epoch, sequence), expected, "epoch {epoch}, sequence {sequence}");
    }
}

#[test]
fn duplicates_are_detected_after_a_restart() {
    let mut fixture = Fixture::new(config());
    fixture.append(&mut batch(1, 0, 0, NOW, false)).unwrap();
    fixture.append(&mut batch(1, 0, 2, NOW, false)).unwrap();
    fixture.log.close().unwrap();
    for is_clean in [true, false] {
        fixture.reopen(OpenState {
            is_clean,
            ..OpenState::default()
        });
        let retry = fixture.append(&mut batch(1, 0, 2, NOW, false)).unwrap();
        assert!(
            retry.is_duplicate && retry.first_offset == Offset(2),
            "clean: {is_clean}"
        );
        let gap = fixture.append(&mut batch(1, 0, 6, NOW, false));
        assert!(matches!(gap, Err(LogError::OutOfOrderSequence(_))), "clean: {is_clean}");
    }
}

#[test]
fn a_late_request_of_a_fenced_producer_does_not_disturb_its_successor() {
    let mut fixture = Fixture::new(LogConfig {
        is_transaction_verification_enabled: true,
        ..config()
    });
    let log = &mut fixture.log;
    let verified = |verification| LeaderAppend {
        verification,
        ..leader(AppendOrigin::Client)
    };
    let guard = log.start_verification(ProducerId(1), Sequence(0), ProducerEpoch(2), true);
    log.append_as_leader(&mut batch(1, 2, 0, NOW, true), verified(guard))
        .unwrap();
    let late = log.start_verification(ProducerId(1), Sequence(1), ProducerEpoch(0), true);
    assert!(late.is_some(), "the transaction must be verified");
    // Even if the coordinator confirms the transaction, the log rejects the stale epoch.
    let rejected = log.append_as_leader(&mut batch(1, 0, 1, NOW, true), verified(late));
    assert!(
        matches!(rejected, Err(LogError::InvalidProducerEpoch(_))),
        "{rejected:?}"
    );
    log.append_as_leader(&mut batch(1, 2, 2, NOW, true), verified(None))
        .unwrap();
}

/// Tests that retries of the last five batches are detected as duplicates after a restart. A producer can lose the responses
/// to all five.
#[test]
fn retries_of_the_last_five_batches_are_detected_after_a_restart() {
    // Recovery starts at the last segment, which has only the last of the five batches.
    for (is_clean, recovery_point) in [(true, Offset(10)), (false, Offset(8))] {
        let mut fixture = Fixture::small();
        for sequence in [0, 2, 4, 6, 8] {
            fixture.append(&mut batch(1, 0, sequence, NOW, false)).unwrap();
        }
        if is_clean {
            fixture.log.close().unwrap();
        }
        fixture.reopen(OpenState {
            is_clean,
            recovery_point,
            ..OpenState::default()
        });
        for sequence in [0, 2, 4, 6, 8] {
            let retry = fixture.append(&mut batch(1, 0, sequence, NOW, false)).unwrap();
            assert!(retry.is_duplicate, "clean: {is_clean}, sequence {sequence}");
            assert_eq!(retry.first_offset, Offset(i64::from(sequence)));
        }
    }
}

/// Tests that an active producer does not expire because its records have old timestamps, as happens when stream
/// reprocessing keeps the original timestamps.
#[test]
fn an_active_producer_with_old_timestamps_does_not_expire() {
    let mut fixture = Fixture::new(config());
    let old = || batch(1, 0, 0, NOW.plus_ms(-2 * 24 * 3600 * 1000), false);
    fixture.append(&mut old()).unwrap();
    fixture.log.shrink_producers(Duration::ZERO);
    assert!(fixture.append(&mut old()).unwrap().is_duplicate);
    fixture.clock.advance(Duration::from_secs(24 * 3600));
    fixture.log.shrink_producers(Duration::ZERO);
    assert_eq!(fixture.log.producers().count(), 0);
}

#[test]
fn a_truncation_does_not_reopen_the_transaction_of_an_expired_producer() {
    let mut fixture = Fixture::new(config());
    fixture.append(&mut batch(1, 0, 0, NOW, true)).unwrap();
    fixture.log.roll().unwrap();
    fixture
        .log
        .append_from_coordinator(&mut batches::marker(1, 0, true, NOW))
        .unwrap();
    fixture.log.set_high_watermark(Offset(3));
    fixture.clock.advance(Duration::from_secs(24 * 3600));
    fixture.log.shrink_producers(Duration::ZERO);
    assert_eq!(fixture.log.producers().count(), 0);
    fixture.append(&mut batch(-1, -1, -1, NOW, false)).unwrap();
    fixture.log.truncate_to(Offset(3), LeaderEnd(Offset(3))).unwrap();
    assert_eq!(fixture.log.last_stable_offset(), Offset(3));
}

#[test]
fn a_truncation_does_not_expire_a_producer_with_old_timestamps() {
    let mut fixture = Fixture::new(config());
    let old = || batch(1, 0, 0, NOW.plus_ms(-2 * 24 * 3600 * 1000), false);
    fixture.append(&mut old()).unwrap();
    fixture.append(&mut batch(2, 0, 0, NOW, false)).unwrap();
    fixture.log.truncate_to(Offset(2), LeaderEnd(Offset(2))).unwrap();
    fixture.log.shrink_producers(Duration::ZERO);
    assert!(fixture.append(&mut old()).unwrap().is_duplicate);
}

#[test]
fn the_search_for_a_retry_is_repeated_after_running_out_of_descriptors() {
    let mut fixture = Fixture::new(config());
    for sequence in [0, 2, 4] {
        fixture.append(&mut batch(1, 0, sequence, NOW, false)).unwrap();
    }
    fixture.log.close().unwrap();
    fixture.reopen(after_shutdown(Offset::ZERO));
    fixture
        .disk
        .inject(Fault::always(DiskOp::Read, FaultKind::OutOfDescriptors));
    let rejected = fixture.append(&mut batch(1, 0, 2, NOW, false));
    assert!(
        matches!(rejected, Err(LogError::OutOfDescriptors { .. })),
        "{rejected:?}"
    );
    fixture.disk.clear_faults();
    assert!(fixture.append(&mut batch(1, 0, 2, NOW, false)).unwrap().is_duplicate);
}

/// The Java producer sends further batches to a new leader before it retries the earlier ones (KAFKA-9199).
#[test]
fn a_retry_is_recognized_after_any_number_of_later_batches() {
    let mut fixture = Fixture::small();
    for number in 0..40 {
        fixture.append(&mut batch(1, 0, 2 * number, NOW, false)).unwrap();
        fixture.append(&mut batch(2, 0, 2 * number, NOW, false)).unwrap();
    }
    for number in 0..40 {
        let retry = fixture.append(&mut batch(2, 0, 2 * number, NOW, false)).unwrap();
        assert!(retry.is_duplicate);
        assert_eq!(retry.first_offset, Offset(i64::from(4 * number + 2)));
    }
    // A client that reuses a sequence number for other records must not get an acknowledgement that Kafka would not give.
    let other = fixture.append(&mut batch(2, 0, 0, NOW.plus_ms(1), false));
    assert!(matches!(other, Err(LogError::OutOfOrderSequence(_))), "{other:?}");
}

#[test]
fn a_retry_is_recognized_after_any_amount_of_other_records() {
    for (filler_count, timestamp_type) in [0, 1, 4, 5, 12]
        .into_iter()
        .flat_map(|count| [TimestampType::CreateTime, TimestampType::LogAppendTime].map(|kind| (count, kind)))
    {
        let mut config = LogConfig {
            segment_bytes: 4 << 20,
            ..LogConfig::default()
        };
        config.rules.timestamp_type = timestamp_type;
        let mut fixture = Fixture::new(config);
        for number in 0..8 {
            fixture.append(&mut batch(1, 0, 2 * number, NOW, false)).unwrap();
            for _ in 0..filler_count * usize::from(number < 2) {
                let mut filler = batches::keyed(NOW.plus_ms(-5), b"key", &vec![0; 1_000_000]);
                fixture.append(&mut filler).unwrap();
            }
        }
        fixture.clock.advance(Duration::from_secs(30));
        for (sequence, offset) in [(0, 0), (2, 2 + filler_count)] {
            let retry = fixture.append(&mut batch(1, 0, sequence, NOW, false)).unwrap();
            assert_eq!(
                (retry.is_duplicate, retry.first_offset),
                (true, Offset(offset as i64)),
                "{filler_count} {timestamp_type:?}"
            );
        }
    }
}

/// A new producer's first batch can be rejected while its next ones are stored. It then retries the first one until that expires.
#[test]
fn a_batch_before_a_producers_first_stored_one_is_rejected_without_a_read() {
    let mut fixture = Fixture::small();
    for sequence in [2, 4, 6, 8] {
        fixture.append(&mut batch(1, 0, sequence, NOW, false)).unwrap();
    }
    fixture.disk.inject(Fault::always(DiskOp::Read, FaultKind::Io));
    let rejected = fixture.append(&mut batch(1, 0, 0, NOW, false));
    assert!(matches!(rejected, Err(LogError::OutOfOrderSequence(_))), "{rejected:?}");
}

#[test]
fn a_retry_is_recognized_after_a_follower_has_appended_many_batches_together() {
    let batches = (0..8).flat_map(|number| {
        let mut batch = batch(1, 0, 2 * number, NOW, false);
        batch[..8].copy_from_slice(&i64::from(2 * number).to_be_bytes());
        batch[12..16].fill(0);
        batch
    });
    let mut fixture = Fixture::new(LogConfig::default());
    let fetched = Vec::from_iter(batches);
    fixture.log.append_as_follower(&fetched, LeaderEpoch(0)).unwrap();
    assert!(fixture.append(&mut batch(1, 0, 0, NOW, false)).unwrap().is_duplicate);
}

/// The leader rewrites the batches if the topic has another codec.
#[test]
fn only_equal_records_are_a_retry_with_log_append_time() {
    for compression in [None, Some(Compression::with_default_level(CompressionType::Gzip))] {
        let mut config = config();
        config.rules.timestamp_type = TimestampType::LogAppendTime;
        config.rules.compression = compression;
        let mut fixture = Fixture::new(config);
        let batch = |sequence, value: &[u8]| {
            let mut builder = BatchBuilder::new(batches::idempotent(1, 0, sequence));
            builder.push(NOW.plus_ms(-7), None, Some(value));
            builder.build()
        };
        for sequence in 0..6 {
            fixture.append(&mut batch(sequence, b"a")).unwrap();
        }
        fixture.clock.advance(Duration::from_millis(1));
        let retry = fixture.append(&mut batch(0, b"a")).unwrap();
        assert_eq!((retry.is_duplicate, retry.log_append_time), (true, Some(NOW)));
        let other = fixture.append(&mut batch(0, b"b"));
        assert!(matches!(other, Err(LogError::OutOfOrderSequence(_))), "{other:?}");
    }
}

#[test]
fn a_full_disk_changes_no_producer_and_needs_no_read() {
    let mut fixture = Fixture::new(config());
    fixture.append(&mut batch(1, 0, 0, NOW, false)).unwrap();
    fixture.disk.inject(Fault::always(DiskOp::Read, FaultKind::Io));
    fixture.disk.inject(Fault::once(DiskOp::Write, FaultKind::NoSpace));
    let rejected = fixture.append(&mut batch(1, 0, 2, NOW, false));
    assert!(matches!(rejected, Err(LogError::OutOfSpace { .. })), "{rejected:?}");
    let retry = fixture.append(&mut batch(1, 0, 2, NOW, false)).unwrap();
    assert!(!retry.is_duplicate && retry.first_offset == Offset(2));
}

/// Comparing each batch with every earlier producer of the append would take minutes.
#[test]
fn a_follower_appends_the_batches_of_many_producers_together() {
    const PRODUCERS: i64 = 200_000;
    let mut fetched = Vec::new();
    for id in 0..PRODUCERS {
        let mut batch = batch(id, 0, 0, NOW, false);
        batch[..8].copy_from_slice(&(2 * id).to_be_bytes());
        batch[12..16].fill(0);
        fetched.extend(batch);
    }
    let mut fixture = Fixture::new(LogConfig::default());
    fixture.log.append_as_follower(&fetched, LeaderEpoch(0)).unwrap();
    assert_eq!(fixture.log.producers().count(), PRODUCERS as usize);
}

#[test]
fn an_idle_producer_shrinks_to_its_last_batch_and_its_retries_are_still_recognized() {
    let mut fixture = Fixture::new(config());
    let idle = Duration::from_secs(600);
    for producer in [1, 2] {
        fixture.clock.advance(idle);
        for sequence in [0, 2, 4] {
            fixture.append(&mut batch(producer, 0, sequence, NOW, false)).unwrap();
        }
    }
    fixture.log.shrink_producers(idle);
    for (producer, is_searched) in [(1, true), (2, false)] {
        let mut retry = batch(producer, 0, 0, NOW, false);
        let header = BatchHeader::parse(&retry).unwrap().unwrap();
        assert_eq!(fixture.log.producers().retry_search_end(&header).is_some(), is_searched);
        assert!(fixture.append(&mut retry).unwrap().is_duplicate);
        assert!(
            !fixture
                .append(&mut batch(producer, 0, 6, NOW, false))
                .unwrap()
                .is_duplicate
        );
    }
}
