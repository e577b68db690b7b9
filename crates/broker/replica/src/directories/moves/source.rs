//! Encodes the source log directory of a move in the name of the move's future log.
//!
//! Near the end of a move, the metadata names only the destination (KIP-858). After a restart, a stale copy in a third log
//! directory could therefore be mistaken for the source. Kafka accepts any 32 hex digits between the partition number and
//! `-future`. Klamm fills them with a fixed prefix, the source's `directory.id` folded to 64 bits, and 32 random bits.

use std::path::Path;

use klamm_log::{DirKind, marked_dir_name};
use klamm_types::{TopicPartition, Uuid};

/// A log directory ID, folded to fit into the name of a future log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct MoveSource(u64);

impl MoveSource {
    pub(super) fn of_directory(id: Uuid) -> Self {
        let id = u128::from_be_bytes(id.0);
        Self((id >> 64) as u64 ^ id as u64)
    }

    /// Parses the source from a future log's path. Returns `None` if Kafka named the log.
    pub(super) fn of_future(path: &Path) -> Option<Self> {
        let stem = path.file_name()?.to_str()?.strip_suffix(DirKind::Future.suffix())?;
        let id = u128::from_str_radix(stem.rsplit_once('.')?.1, 16).ok()?;
        (id >> 96 == MARK).then_some(Self((id >> 32) as u64))
    }

    /// Returns the name for a future log that is copied from this source directory. `random` distinguishes the name from
    /// the future logs of earlier moves.
    pub(super) fn future_name(self, name: &TopicPartition, random: u64) -> String {
        let id = MARK << 96 | u128::from(self.0) << 32 | u128::from(random as u32);
        marked_dir_name(name, DirKind::Future, Uuid(id.to_be_bytes()))
    }
}

/// The prefix that identifies a future log as named by Klamm: `klam` in ASCII.
const MARK: u128 = 0x6b6c_616d;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_generated_by_klamm_encode_a_source() {
        let source = MoveSource::of_directory(Uuid::from_u64_pair(0xab00, 0x00cd));
        let name = source.future_name(&TopicPartition::new("a.b", 3), u64::MAX);
        assert_eq!(name, "a.b-3.6b6c616d000000000000abcdffffffff-future");
        assert_eq!(MoveSource::of_future(&Path::new("/d").join(name)), Some(source));
        let foreign = Path::new("/d/a.b-3.0f2b6d5e55a54c0f8a0c6b0f6f0b9a3e-future");
        assert_eq!(MoveSource::of_future(foreign), None);
    }
}
