//! Tests that a snapshot serves the log as of its last update, while the log grows and rolls.

use std::path::Path;
use std::sync::Arc;

use klamm_builders::batches;
use klamm_log::{FetchIsolation, LogConfig, LogSnapshot, ReadInfo, ReadStart};
use klamm_types::{Offset, Timestamp};

use crate::simulated::{AppendFrom, new_log};

const NOW: Timestamp = Timestamp(1_700_000_000_000);
const DIR: &str = "/logs/orders-0";

fn bytes_of(info: ReadInfo) -> Vec<u8> {
    info.region
        .map_or_else(Vec::new, |region| region.read(Path::new(DIR)).unwrap())
}

fn read(snapshot: &LogSnapshot, from: Offset) -> Vec<u8> {
    let start = snapshot
        .reader()
        .start_read(from, 1 << 20, FetchIsolation::LogEnd, true);
    bytes_of(match start.unwrap() {
        ReadStart::Found(info) => info,
        ReadStart::Search(search) => search.run().unwrap().unwrap(),
    })
}

#[test]
fn a_snapshot_changes_only_when_it_is_updated() {
    let config = LogConfig {
        segment_bytes: 12_000,
        index_interval_bytes: 100,
        ..LogConfig::default()
    };
    let (mut log, _, _) = new_log(Path::new(DIR), NOW, config);
    let mut snapshot = Arc::new(LogSnapshot::of(&log));
    let mut expected: Vec<Vec<u8>> = Vec::new();
    for number in 0..130_u8 {
        // A reader holds every other snapshot during its update.
        let held = (number % 2 == 0).then(|| snapshot.clone());
        log.append_from_client(&mut batches::keyless(NOW, &[number; 150]))
            .unwrap();
        let read_all = |snapshot: &LogSnapshot| -> Vec<Vec<u8>> {
            (0..snapshot.log_end_offset().0)
                .map(|offset| read(snapshot, Offset(offset)))
                .collect()
        };
        assert_eq!(read_all(&snapshot), expected);
        drop(LogSnapshot::update(&mut snapshot, &log));
        if let Some(held) = held {
            assert_eq!(read_all(&held), expected);
        }
        let read_log = |offset| bytes_of(log.read(Offset(offset), 1 << 20, FetchIsolation::LogEnd, true).unwrap());
        expected = (0..log.log_end_offset().0).map(read_log).collect();
    }
    assert!(log.segments().count() > 2);
}
