//! The names of the files of set-aside records:
//!
//! ```text
//! FIRST_OFFSET.TOPIC-PARTITION.TOPIC_ID.VERSION.KIND.log
//! ```
//! The offset comes first, because `kafka-dump-log.sh` parses it. `VERSION` distinguishes different records at that offset. It
//! ends with `-expiring` in a committed or unconfirmed file, unless release 0.4.0 wrote the file.

use klamm_types::{Offset, PartitionId, TopicPartition, Uuid};

use super::SetAsideKind;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SetAsideName {
    pub(super) first: Offset,
    pub(super) topic_id: Uuid,
    pub(super) partition: PartitionId,
    pub(super) kind: SetAsideKind,
    pub(super) is_permanent: bool,
}

impl SetAsideName {
    /// Returns `None` for any other file. A topic's name can contain dots, so most parts are found from the end.
    pub(super) fn parse(name: &str) -> Option<Self> {
        let (first, rest) = name.strip_suffix(".log")?.split_once('.')?;
        let mut parts = rest.rsplit('.');
        let label = parts.next()?;
        let kind = SetAsideKind::ALL.into_iter().find(|kind| kind.label() == label)?;
        Some(Self {
            first: Offset(first.parse().ok()?),
            kind,
            is_permanent: !parts.next()?.ends_with(EXPIRING) && kind.may_be_committed(),
            topic_id: parts.next()?.parse().ok()?,
            partition: PartitionId(parts.next()?.rsplit_once('-')?.1.parse().ok()?),
        })
    }

    pub(super) fn format(self, name: &TopicPartition, version: &str) -> String {
        let mark = if self.kind.may_be_committed() && !self.is_permanent {
            EXPIRING
        } else {
            ""
        };
        format!(
            "{:020}.{:.TOPIC_CHARS_MAX$}-{}.{}.{version}{mark}.{}.log",
            self.first.0,
            name.topic.as_str(),
            self.partition,
            self.topic_id,
            self.kind.label()
        )
    }
}

/// An entry point for fuzzing: parses a name and formats it again. Returns `None` for the name of any other file.
pub fn rewrite_set_aside_name(name: &str) -> Option<String> {
    let name = SetAsideName::parse(name)?;
    Some(name.format(&TopicPartition::new("a.b-1", name.partition.0), "1"))
}

const EXPIRING: &str = "-expiring";
/// Keeps a file name within 255 bytes.
const TOPIC_CHARS_MAX: usize = 140;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_committed_and_unconfirmed_files_of_release_0_4_are_permanent() {
        for kind in SetAsideKind::ALL {
            let old = format!(
                "00012.a.1-expiring.b-7.N77OxB3ZQri-bktmULozSg.17-0.{}.log",
                kind.label()
            );
            let old = SetAsideName::parse(&old).unwrap();
            assert_eq!((old.first, old.partition, old.kind), (Offset(12), PartitionId(7), kind));
            assert_eq!(old.is_permanent, kind.may_be_committed());
            let new = SetAsideName {
                is_permanent: false,
                ..old
            };
            let text = new.format(
                &TopicPartition::new(&"t".repeat(249), 7),
                &format!("{}-{}", i64::MAX, i32::MAX),
            );
            assert_eq!(SetAsideName::parse(&text), Some(new));
            assert!(text.len() + "2147483647".len() <= 255);
        }
    }
}
