//! Applies an arbitrary filter to an arbitrary record. The lines are the conditions, the key and the text to find, and the
//! record's key and value.
//!
//! Checks that nothing panics, and that a condition never selects a record that the filter has rejected without it.

#![no_main]

use klamm_record_text::{Field, RecordFilter, RecordView, SearchScope, parse_partitions, units};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    let mut lines = data.splitn(5, |byte| *byte == b'\n');
    let [conditions, key, text] = [(); 3].map(|()| String::from_utf8_lossy(lines.next().unwrap_or_default()));
    let record = RecordView {
        key: Field::new(lines.next()),
        value: Field::new(lines.next()),
        ..RecordView::default()
    };
    let _ = parse_partitions(&text, 100);
    let _ = ["retention.ms", "retention.bytes"].map(|config| units::to_plain_value(config, &text));
    let mut filter = RecordFilter::new(&key, &text, SearchScope::Everything);
    let has_matched = filter.matches(&record);
    if filter.add_conditions(&conditions).is_ok() {
        let _ = filter.check_types(&record);
        assert!(!filter.matches(&record) || has_matched);
    }
});
