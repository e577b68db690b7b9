//! Tests that a roll does not sync, and that the flush of the sealed segment follows it.

use std::path::Path;

use klamm_builders::batches;
use klamm_io::Disk;
use klamm_io::sim::{DiskOp, Fault, FaultKind};
use klamm_log::{AppendOrigin, LogConfig};
use klamm_types::Timestamp;

use crate::simulated::{AppendFrom, new_log};

const NOW: Timestamp = Timestamp(1_700_000_000_000);

#[test]
fn no_append_syncs_with_group_commit() {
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
            disk.inject(Fault::once(DiskOp::Sync, FaultKind::Io));
            disk.inject(Fault::once(DiskOp::SyncDir, FaultKind::Io));
            log.append_from_client(&mut batch).unwrap();
            assert_eq!(disk.faults(), 2, "the append synced");
            disk.clear_faults();
            let has_rolled = log.segments().active_base_offset() > base;
            assert_eq!(fits, !has_rolled && number > 1);
            assert!(log.needs_flush() || !has_rolled);
            if number % flush_interval == 0 {
                log.flush().unwrap();
            }
        }
        assert_eq!(log.segments().count(), 10);
        while let Some(plan) = log.start_flush_sealed().unwrap() {
            log.finish_flush(&plan, plan.run()).unwrap();
        }
        let active = format!("{:020}", log.segments().active_base_offset().0);
        for file in disk.list(dir).unwrap() {
            assert!(!file.name.ends_with(".cleaned"), "{}", file.name);
            if file.name < active {
                assert!(disk.is_synced(&dir.join(&file.name)).unwrap(), "{}", file.name);
            }
        }
    }
}
