//! Identifies the files of set-aside records that another replica had in a gap of this broker's log.

use std::path::PathBuf;

use klamm_types::{Offset, PartitionId, Uuid};

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct GapFile {
    pub(crate) path: PathBuf,
    pub(crate) topic_id: Uuid,
    pub(crate) partition: PartitionId,
    pub(crate) first: Offset,
    pub(crate) last: Offset,
}

impl GapFile {
    /// Returns the `VERSION` part of the file's name.
    pub(super) fn version(last: Offset, bytes: u64) -> String {
        format!("{last}{MARK}{bytes}")
    }

    /// Returns `None` for another kind of file. A topic's name can contain dots, so most parts are found from the end.
    pub(super) fn parse(path: PathBuf) -> Option<Self> {
        let (first, rest) = path.file_stem()?.to_str()?.split_once('.')?;
        let mut parts = rest.rsplit('.').skip(1);
        let last = parts.next()?.split_once(MARK)?.0;
        let topic_id = parts.next()?;
        let partition = parts.next()?.rsplit_once('-')?.1;
        Some(Self {
            topic_id: topic_id.parse().ok()?,
            partition: PartitionId(partition.parse().ok()?),
            first: Offset(first.parse().ok()?),
            last: Offset(last.parse().ok()?),
            path,
        })
    }
}

const MARK: &str = "-gap";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_version_marks_a_gap() {
        let id = "N77OxB3ZQri-bktmULozSg";
        let path = |version: &str| PathBuf::from(format!("/data/00012.a.1-gap.b-7.{id}.{version}.unconfirmed.log"));
        let gap = path(&GapFile::version(Offset(17), 400));
        let expected = GapFile {
            path: gap.clone(),
            topic_id: id.parse().unwrap(),
            partition: PartitionId(7),
            first: Offset(12),
            last: Offset(17),
        };
        assert_eq!(GapFile::parse(gap), Some(expected));
        assert_eq!(GapFile::parse(path("17-0")), None);
    }
}
