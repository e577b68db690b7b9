//! Tests how a log accounts for dirty data, and which reads it verifies.

use std::path::Path;
use std::time::Duration;

use klamm_builders::batches;
use klamm_io::{Disk, OpenMode};
use klamm_log::{ColdPages, FetchIsolation, FileRegion, LogConfig, PartitionLog, ReadStart};
use klamm_types::{Offset, Timestamp};

use crate::simulated::{AppendFrom, new_log};

const NOW: Timestamp = Timestamp(1_700_000_000_000);
const BATCH_BYTES: u64 = 10_000;

fn append(log: &mut PartitionLog, batches: usize) {
    for _ in 0..batches {
        let mut batch = batches::keyless(NOW, &[7; BATCH_BYTES as usize]);
        log.append_from_client(&mut batch).unwrap();
    }
}

#[test]
fn flushed_segments_are_not_dirty_while_the_flusher_lags() {
    let (mut log, _, _) = new_log(Path::new("/logs/orders-0"), NOW, LogConfig::default());
    append(&mut log, 100);
    log.roll().unwrap();
    for _ in 0..5 {
        let plan = log.start_flush_sealed().unwrap().unwrap();
        append(&mut log, 100);
        log.roll().unwrap();
        log.finish_flush(&plan, plan.run()).unwrap();
        assert!(
            (100..=202).contains(&(log.dirty_bytes() / BATCH_BYTES)),
            "{}",
            log.dirty_bytes()
        );
    }
}

#[test]
fn the_records_after_a_cold_read_are_verified_even_if_they_are_cached() {
    for max_bytes in [32 << 10, 128 << 10] {
        let (mut log, _, clock) = new_log(Path::new("/logs/orders-0"), NOW, LogConfig::default());
        append(&mut log, 200);
        log.flush().unwrap();
        clock.advance(Duration::from_secs(1));
        let read = |from| {
            log.read(Offset(from), max_bytes, FetchIsolation::LogEnd, true)
                .unwrap()
                .region
                .unwrap()
        };
        let first = read(0);
        let later = read(150);
        assert!(first.is_ready() && later.is_ready());
        first.file.dont_need(0..200 * BATCH_BYTES);
        assert!(!first.is_ready());
        first.prefetch();
        assert_eq!(first.find_corruption().unwrap(), None);
        // Stand in for the kernel's read-ahead.
        later.read(Path::new("")).unwrap();
        assert!(!later.is_ready(), "{max_bytes}");
    }
}

#[test]
fn reads_from_disk_occupy_an_eighth_of_the_memory() {
    const MIB: u64 = 1 << 20;
    let (mut log, _, _) = new_log(Path::new("/logs/orders-0"), NOW, LogConfig::default());
    append(&mut log, 1200);
    log.flush().unwrap();
    let read = |from| log.read(Offset(from), 1 << 20, FetchIsolation::LogEnd, true);
    let regions = (0..12).map(|number| read(number * 100).unwrap().region.unwrap());
    let regions: Vec<_> = regions.collect();
    let file = regions[0].file.clone();
    let cached = || Vec::from_iter((0..11).filter(|mib| file.is_cached(mib * MIB..(mib + 1) * MIB)));
    let pages = ColdPages::for_memory(32 * MIB);

    let start_reads = |regions: &[FileRegion]| {
        let mut regions = regions.to_vec();
        regions.iter_mut().for_each(|region| pages.start_read(region));
        regions
    };

    // Consumers of the same records share the pages.
    for _ in 0..10 {
        start_reads(&regions[..3]);
    }
    assert_eq!((pages.size_bytes(), pages.evicted_bytes()), (2 * MIB, 0));

    // A response that exceeds the limit stays cached until it has been sent.
    let unsent = start_reads(&regions);
    start_reads(&regions[..1]);
    assert_eq!((cached().len(), pages.evicted_bytes()), (11, 0));
    drop(unsent);
    start_reads(&regions[..1]);
    assert_eq!((cached(), pages.evicted_bytes()), (vec![8, 9, 10], 8 * MIB));
    // The incomplete last chunk counts too, apart from its last page.
    let size_bytes = log.size_bytes();
    assert_eq!(pages.size_bytes(), size_bytes - size_bytes % (64 << 10) - 8 * MIB);
}

#[test]
fn an_evicted_active_segment_is_searched_without_the_log() {
    let dir = Path::new("/logs/orders-0");
    let (mut log, disk, _) = new_log(dir, NOW, LogConfig::default());
    append(&mut log, 600);
    log.set_high_watermark(Offset(600));
    let from = Offset(300);
    let batch_bytes = log.size_bytes() / 600;
    for extension in ["index", "log"] {
        assert!(!log.reader().is_cold(from));
        let file = disk.open(&dir.join(format!("{:020}.{extension}", 0)), OpenMode::Read);
        file.unwrap().dont_need(0..1 << 30);
        disk.count_reads();
        assert!(log.reader().is_cold(from), "{extension}");
        let start = log.reader().start_read(from, 1, FetchIsolation::LogEnd, true).unwrap();
        assert!(
            disk.take_reads()
                .keys()
                .all(|path| path.extension().unwrap() != extension)
        );
        let ReadStart::Search(search) = start else {
            panic!("the search ran while the log was borrowed");
        };
        append(&mut log, 1);
        let region = search.run().unwrap().unwrap().region.unwrap();
        assert_eq!(
            (region.position, u64::from(region.len)),
            (300 * batch_bytes, batch_bytes)
        );
    }
}
