//! Binds a group's offsets to the filter and the destination of the run that has committed them. A run also commits past the
//! records that its filter excludes, so another run would skip records that it has never received.

use std::collections::BTreeMap;

use klamm_client::Admin;
use klamm_types::TopicPartition;

use super::selection::SelectionArgs;
use crate::failure::{Failure, bail};
use crate::terminal::printable;

pub(super) struct StoredPosition {
    pub(super) offsets: BTreeMap<TopicPartition, i64>,
    /// The metadata for this run's commits.
    pub(super) metadata: String,
}

impl StoredPosition {
    /// Reads the offsets of `--group`. Offsets that an application or `klamm group seek` has committed suit every run.
    pub(super) async fn read(
        admin: &Admin,
        selection: &SelectionArgs,
        destination: Option<String>,
    ) -> Result<Self, Failure> {
        let purpose = Vec::from_iter(selection.describe_filter().into_iter().chain(destination));
        let checksum = crc_fast::crc32_iscsi(purpose.join("\n").as_bytes());
        let mut stored = Self {
            offsets: BTreeMap::new(),
            metadata: if purpose.is_empty() {
                String::new()
            } else {
                format!("{PREFIX}{checksum:08x}")
            },
        };
        let Some(group) = &selection.group else {
            return Ok(stored);
        };
        let committed = admin.committed_with_metadata(group).await?.into_iter();
        for (partition, (committed, metadata)) in committed.filter(|(tp, _)| *tp.topic == *selection.topic) {
            if metadata.starts_with(PREFIX) && metadata != stored.metadata {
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
}

const PREFIX: &str = "klamm selection ";
