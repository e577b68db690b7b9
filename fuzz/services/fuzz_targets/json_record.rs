//! Parses arbitrary text as the JSON form of a record, and writes arbitrary bytes in that form.
//!
//! Checks that the written form is one line from which the key, the value and the header are restored exactly.

#![no_main]

use klamm_record_text::{Field, Format, JsonField, JsonRecord, RecordView, write_json_record};
use klamm_records::RecordHeader;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    if let Ok(record) = JsonRecord::parse(&String::from_utf8_lossy(data)) {
        let _ = [record.key, record.value].map(|field| field.encode(Format::Text));
    }
    let record = RecordView {
        key: Field::new(Some(data)),
        value: Field::new(Some(data)),
        headers: vec![RecordHeader {
            key: data,
            value: Some(data),
        }],
        ..RecordView::default()
    };
    let mut line = Vec::new();
    write_json_record(&record, &mut line);
    let line = str::from_utf8(&line).unwrap().strip_suffix('\n').unwrap();
    assert!(!line.contains(['\n', '\r']));
    let parsed = JsonRecord::parse(line).unwrap();
    assert_eq!(restore(&parsed.key, &record.key).unwrap(), data);
    assert_eq!(restore(&parsed.value, &record.value).unwrap(), data);
    assert_eq!(parsed.headers, [(data.to_vec(), Some(data.to_vec()))]);
});

/// Prefers the original bytes unless the JSON has been edited, as `klamm produce` does.
fn restore(field: &JsonField<'_>, original: &Field<'_>) -> Option<Vec<u8>> {
    let bytes = field.bytes.clone().filter(|_| field.describes(original));
    bytes.or_else(|| field.encode(Format::Text).unwrap())
}
