//! Parses arbitrary bytes as each kind of state that only Klamm stores, and checks that a rewritten form is valid and stable.

#![no_main]

use klamm_mirror::{Entry, RecordKey, StoredState};
use klamm_remote_metadata::Snapshot;
use libfuzzer_sys::fuzz_target;

type Rewrite = fn(&[u8]) -> Option<Vec<u8>>;

const REWRITES: [Rewrite; 7] = [
    klamm_log::rewrite_transaction_checksums,
    klamm_remote::tools::rewrite_restore_record,
    rewrite_commit_point,
    rewrite_remote_snapshot,
    |bytes| Some(klamm_replica::rewrite_set_aside_name(str::from_utf8(bytes).ok()?)?.into_bytes()),
    |bytes| Some(Entry::parse(str::from_utf8(bytes).ok()?)?.key().into_bytes()),
    |bytes| Some(RecordKey::decode(bytes)?.encode().to_vec()),
];

fuzz_target!(|data: &[u8]| {
    for rewrite in REWRITES {
        if let Some(written) = rewrite(data) {
            assert_eq!(rewrite(&written).unwrap(), written);
        }
    }
    let _ = StoredState::from_keys(String::from_utf8_lossy(data).lines());
});

/// Adds and removes the inverted copy, which a fuzzer would rarely guess.
fn rewrite_commit_point(value: &[u8]) -> Option<Vec<u8>> {
    let slot = Vec::from_iter(value.iter().copied().chain(value.iter().map(|byte| !byte)));
    let written = klamm_quorum::rewrite_commit_point(&slot)?;
    Some(written[..written.len() / 2].to_vec())
}

/// Adds and removes the checksum.
fn rewrite_remote_snapshot(content: &[u8]) -> Option<Vec<u8>> {
    let file = [&crc_fast::crc32_iscsi(content).to_be_bytes(), content].concat();
    Some(Snapshot::decode(&file).ok()?.encode().split_off(4))
}
