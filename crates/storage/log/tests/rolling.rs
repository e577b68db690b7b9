//! Tests that an append which fits into the active segment neither rolls the log nor syncs, and that a roll has little to sync.

use std::path::Path;

use klamm_builders::batches;
use klamm_io::sim::{DiskOp, Fault, FaultKind};
use klamm_log::{AppendOrigin, LogConfig};
use klamm_types::Timestamp;

use crate::simulated::{AppendFrom, new_log};

const NOW: Timestamp = Timestamp(1_700_000_000_000);

#[test]
fn an_append_that_fits_does_not_sync() {
    for (flush_messages, flush_interval) in [(1, 1), (1, 3), (3, 7), (i64::MAX, 1), (i64::MAX, 100)] {
        let config = LogConfig {
            segment_bytes: 1000,
            has_group_commit: true,
            flush_messages,
            ..LogConfig::default()
        };
        let dir = Path::new("/logs/orders-0");
        let (mut log, disk, _) = new_log(dir, NOW, config);
        for number in 1..=40 {
            let mut batch = batches::keyless(NOW, &[7; 150]);
            let checked = log.batch_validator().check(&mut batch, AppendOrigin::Client).unwrap();
            let fits = log.fits_active_segment(&[*checked.header()].into_iter().collect());
            let base = log.segments().active_base_offset();
            if fits {
                disk.inject(Fault::once(DiskOp::Sync, FaultKind::Io));
                disk.inject(Fault::once(DiskOp::SyncDir, FaultKind::Io));
            }
            log.append_from_client(&mut batch).unwrap();
            assert_eq!(disk.faults(), if fits { 2 } else { 0 }, "the append synced");
            disk.clear_faults();
            let has_rolled = log.segments().active_base_offset() > base;
            assert_eq!(fits, !has_rolled && number > 1);
            if has_rolled && log.recovery_point() >= log.segments().active_base_offset() {
                for extension in ["log", "index", "timeindex"] {
                    assert!(
                        disk.is_synced(&dir.join(format!("{:020}.{extension}", base.0)))
                            .unwrap()
                    );
                }
            }
            if number % flush_interval == 0 {
                log.flush().unwrap();
            }
        }
        assert_eq!(log.segments().count(), 10);
    }
}

#[test]
fn a_segment_is_synced_a_few_times_as_its_roll_approaches() {
    const MIB: u32 = 1 << 20;
    // Each append has a quarter of a MiB and is 1 s newer than the previous one, so both limits end the segment at 16 MiB.
    for (segment_bytes, segment_ms) in [(16 * MIB, i64::MAX), (1024 * MIB, 63_000)] {
        let config = LogConfig {
            segment_bytes,
            segment_ms,
            ..LogConfig::default()
        };
        let dir = Path::new("/logs/orders-0");
        let (mut log, disk, _) = new_log(dir, NOW, config);
        let mut synced_after = Vec::new();
        for number in 1..=64 {
            let mut batch = batches::keyless(NOW.plus_ms((number - 64) * 1000), &vec![7; MIB as usize / 4 - 100]);
            log.append_from_client(&mut batch).unwrap();
            while let Some(plan) = log.start_flush_sealed().unwrap() {
                log.finish_flush(&plan, plan.run()).unwrap();
            }
            if disk.is_synced(&dir.join("00000000000000000000.log")).unwrap() {
                synced_after.push(number);
            }
        }
        assert_eq!((log.segments().count(), log.recovery_point().0), (1, 0));
        assert_eq!(synced_after, [33, 49, 57, 62], "{segment_bytes} bytes");
    }
}
