//! Tests that a read locates its upper limit without borrowing the log.

use std::path::Path;

use klamm_builders::batches;
use klamm_io::{Disk, OpenMode};
use klamm_log::{FetchIsolation, LogConfig, ReadStart};
use klamm_types::Offset;

use crate::log_fixture::{DIR, NOW};
use crate::simulated::{AppendFrom, new_log};

#[test]
fn an_uncached_read_limit_is_located_by_the_search() {
    let dir = Path::new(DIR);
    let (mut log, disk, _) = new_log(dir, NOW, LogConfig::default());
    for _ in 0..200 {
        log.append_from_client(&mut batches::keyless(NOW, &[7; 10_000]))
            .unwrap();
    }
    log.set_high_watermark(Offset(100));
    let batch_bytes = log.size_bytes() / 200;
    let reader = log.reader();
    let upper = FetchIsolation::LastStable;
    assert!(!reader.is_read_cold(Offset(10), upper));

    let file = disk.open(&dir.join(format!("{:020}.log", 0)), OpenMode::Read);
    file.unwrap().dont_need(80 * batch_bytes..120 * batch_bytes);
    assert!(reader.is_read_cold(Offset(10), upper));
    assert!(!reader.is_read_cold(Offset(10), FetchIsolation::LogEnd));
    assert!(!reader.is_read_cold(Offset(100), upper));

    disk.count_reads();
    let start = reader.start_read(Offset(10), u32::MAX, upper, true).unwrap();
    assert!(
        disk.take_reads().is_empty(),
        "a file was read while the log was borrowed"
    );
    let ReadStart::Search(search) = start else {
        panic!("the search ran while the log was borrowed");
    };
    let region = search.run().unwrap().unwrap().region.unwrap();
    assert_eq!(region.position, 10 * batch_bytes);
    assert_eq!(u64::from(region.len), 90 * batch_bytes);
}
