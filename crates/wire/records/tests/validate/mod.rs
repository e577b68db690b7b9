//! Tests which batches a leader accepts, and the cost of validating them.

mod budget;
mod hostile;
mod rules;

use klamm_records::validate::AppendRules;
use klamm_records::{BatchSpec, Compression, DecompressionLimits, TimestampType};

const CODECS: [Compression; 5] = [
    Compression::None,
    Compression::Gzip { level: 1 },
    Compression::Snappy,
    Compression::Lz4 { level: 9 },
    Compression::Zstd { level: 3 },
];

/// Returns rules that accept any timestamp and all but the largest batches.
pub(crate) fn lenient_rules(compression: Option<Compression>) -> AppendRules {
    AppendRules {
        compression,
        timestamp_type: TimestampType::CreateTime,
        timestamp_before_max_ms: i64::MAX,
        timestamp_after_max_ms: i64::MAX,
        batch_bytes_max: 8 << 20,
        is_compacted: false,
        limits: DecompressionLimits::default(),
    }
}

/// Recomputes the checksum of a modified batch.
fn update_crc(bytes: &mut [u8]) {
    let crc = crc_fast::crc32_iscsi(&bytes[21..]);
    bytes[17..21].copy_from_slice(&crc.to_be_bytes());
}

/// Recomputes the length and checksum of a modified batch.
fn update_length_and_crc(bytes: &mut [u8]) {
    let length = (bytes.len() - 12) as i32;
    bytes[8..12].copy_from_slice(&length.to_be_bytes());
    update_crc(bytes);
}

fn with_codec(compression: Compression) -> BatchSpec {
    BatchSpec {
        compression,
        ..BatchSpec::default()
    }
}
