//! Snapshot file names: `<end offset, 20 digits>-<epoch, 10 digits>.checkpoint`, with the suffix `.part` while it is
//! being written and `.deleted` once it is marked for deletion.

use klamm_raft::OffsetAndEpoch;
use klamm_types::{LeaderEpoch, Offset};

/// A parsed snapshot file name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SnapshotName {
    pub(crate) id: OffsetAndEpoch,
    pub(crate) stage: SnapshotStage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SnapshotStage {
    Partial,
    Complete,
    Deleted,
}

impl SnapshotName {
    /// Parses a file name. Returns `None` if it is not a snapshot's.
    pub(crate) fn parse(name: &str) -> Option<Self> {
        let (stem, stage) = if let Some(stem) = name.strip_suffix(".checkpoint") {
            (stem, SnapshotStage::Complete)
        } else if let Some(stem) = name.strip_suffix(".checkpoint.deleted") {
            (stem, SnapshotStage::Deleted)
        } else {
            // Kafka appends `-` and random digits to the id, so that concurrent writers do not collide.
            let stem = name.strip_suffix(".checkpoint.part")?;
            (stem.get(..ID_LEN)?, SnapshotStage::Partial)
        };
        let (offset, epoch) = stem.split_once('-')?;
        let is_digits = |text: &str, len: usize| text.len() == len && text.bytes().all(|b| b.is_ascii_digit());
        if !is_digits(offset, OFFSET_DIGITS) || !is_digits(epoch, EPOCH_DIGITS) {
            return None;
        }
        let id = OffsetAndEpoch::new(Offset(offset.parse().ok()?), LeaderEpoch(epoch.parse().ok()?));
        Some(Self { id, stage })
    }
}

pub(crate) fn snapshot_file_name(id: OffsetAndEpoch, stage: SnapshotStage) -> String {
    let suffix = match stage {
        SnapshotStage::Partial => ".part",
        SnapshotStage::Complete => "",
        SnapshotStage::Deleted => ".deleted",
    };
    format!(
        "{:0OFFSET_DIGITS$}-{:0EPOCH_DIGITS$}.checkpoint{suffix}",
        id.offset.0, id.epoch.0
    )
}

const OFFSET_DIGITS: usize = 20;
const EPOCH_DIGITS: usize = 10;
const ID_LEN: usize = OFFSET_DIGITS + 1 + EPOCH_DIGITS;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_names_are_parsed() {
        let check = |name: &str, expected: Option<(i64, i32, SnapshotStage)>| {
            let parsed = SnapshotName::parse(name).map(|n| (n.id.offset.0, n.id.epoch.0, n.stage));
            assert_eq!(parsed, expected, "{name}");
        };
        check(
            "00000000000000000092-0000000001.checkpoint",
            Some((92, 1, SnapshotStage::Complete)),
        );
        check(
            "00000000000000000092-0000000001.checkpoint.deleted",
            Some((92, 1, SnapshotStage::Deleted)),
        );
        check(
            "00000000000000000092-0000000001.checkpoint.part",
            Some((92, 1, SnapshotStage::Partial)),
        );
        check(
            "00000000000000000092-0000000001-8127634.checkpoint.part",
            Some((92, 1, SnapshotStage::Partial)),
        );
        for other in [
            "00000000000000000092.log",
            "leader-epoch-checkpoint",
            "92-1.checkpoint",
            "0000000000000000009x-0000000001.checkpoint",
            "99999999999999999999-0000000001.checkpoint",
        ] {
            check(other, None);
        }
    }

    #[test]
    fn file_names_match_kafka() {
        let id = OffsetAndEpoch::new(Offset(369), LeaderEpoch(1));
        assert_eq!(
            snapshot_file_name(id, SnapshotStage::Complete),
            "00000000000000000369-0000000001.checkpoint"
        );
    }
}
