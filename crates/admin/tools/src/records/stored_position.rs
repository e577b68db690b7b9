//! Binds a group's offsets to the filter and the destination of the run that has committed them. A run also commits past the
//! records that its filter excludes, so another run would skip records that it has never received.

use std::collections::BTreeMap;

use klamm_client::Admin;
use klamm_types::TopicPartition;

use super::selection::SelectionArgs;
use super::tail::Ranges;
use crate::failure::{Failure, Outcome, bail};
use crate::terminal::printable;

pub(super) struct StoredPosition {
    pub(super) offsets: BTreeMap<TopicPartition, i64>,
    /// The metadata for this run's commits.
    pub(super) metadata: String,
}

impl StoredPosition {
    /// Reads the offsets of `--group`. Offsets that an application or `klamm group seek` has committed suit every run, and
    /// those of a run without a filter suit every run with its destination.
    pub(super) async fn read(
        admin: &Admin,
        selection: &SelectionArgs,
        destination: Option<String>,
    ) -> Result<Self, Failure> {
        let checksum = |text: String| format!(" {:08x}", crc_fast::crc32_iscsi(text.as_bytes()));
        let unfiltered = PREFIX.to_owned() + &checksum(destination.unwrap_or_default());
        let mut stored = Self {
            offsets: BTreeMap::new(),
            metadata: unfiltered.clone() + &selection.describe_filter().map(checksum).unwrap_or_default(),
        };
        let Some(group) = &selection.group else {
            return Ok(stored);
        };
        let committed = admin.committed_with_metadata(group).await?.into_iter();
        for (partition, (committed, metadata)) in committed.filter(|(tp, _)| *tp.topic == *selection.topic) {
            if metadata.starts_with(PREFIX) && metadata != stored.metadata && metadata != unfiltered {
                bail!(
                    "Group {} holds the position of a run with another filter or destination, so this run would skip records. \
                     Use a new group, or set the position with klamm group seek.",
                    printable(group)
                );
            }
            stored.offsets.insert(partition, committed.offset);
        }
        Ok(stored)
    }

    /// Fails if records were deleted before the group read them.
    pub(super) fn check_within(&self, ranges: &Ranges) -> Outcome {
        for (partition, offset) in &self.offsets {
            if let Some(range) = ranges.get(partition)
                && !(range.start..=range.end).contains(offset)
            {
                bail!(
                    "The group is at offset {offset} of {partition}, which has the offsets {} to {}. Records were \
                     deleted before they were read, or the topic was recreated. To continue, run klamm group seek.",
                    range.start,
                    range.end
                );
            }
        }
        Ok(())
    }
}

const PREFIX: &str = "klamm selection";
