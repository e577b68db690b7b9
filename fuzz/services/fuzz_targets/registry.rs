//! Applies arbitrary `_schemas` records and REST requests to one schema registry.
//!
//! Each line is a request, `METHOD PATH BODY ACCEPT CONTENT-TYPE`, or a record, `RECORD KEY VALUE`. Tabs separate the parts, and
//! trailing parts are optional.

#![no_main]

use klamm_registry::{HttpRequest, Record, RegistryState, Request, Unrestricted, decide};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    let mut state = RegistryState::default();
    let mut offset = 0;
    let mut has_foreign_records = false;
    for line in data.split(|byte| *byte == b'\n') {
        let parts: Vec<&[u8]> = line.split(|byte| *byte == b'\t').collect();
        let records = if let [b"RECORD", key, rest @ ..] = parts.as_slice() {
            has_foreign_records = true;
            std::hint::black_box(state.restore(key));
            vec![Record {
                key: key.to_vec(),
                value: rest.first().map(|value| value.to_vec()),
            }]
        } else {
            send_request(&state, &parts)
        };
        for record in records {
            let result = state.apply(offset, 0, Some(record.key.as_slice()), record.value.as_deref());
            // Requests alone never cause an unreadable record, or an ID with two schemas.
            assert!(has_foreign_records || result.is_ok(), "{result:?}");
            offset += 1;
        }
    }
});

/// Returns the records that a request appends.
fn send_request(state: &RegistryState, parts: &[&[u8]]) -> Vec<Record> {
    let text = |index: usize| std::str::from_utf8(parts.get(index)?).ok();
    let http = HttpRequest {
        method: text(0).unwrap_or_default(),
        path_and_query: text(1).unwrap_or_default(),
        body: parts.get(2).copied().unwrap_or_default(),
        accept: text(3),
        content_type: text(4).or(Some("application/json")),
    };
    let Ok(request) = Request::parse(&http) else {
        return Vec::new();
    };
    let decision = decide(state, &request, &Unrestricted);
    assert!(decision.records.is_empty() || request.may_write());
    decision.records
}
