//! Writes the records of synced offsets and ACLs back after `__klamm_mirror` was deleted.
//!
//! The sync changes only the offsets and ACLs that it has recorded. Without those records, the groups would stop following the
//! source, and revoked ACLs would stay. The backup shares its values with the history, whose limit and metric cover it.

use klamm_mirror::{Record, SyncedKind};
use klamm_types::Uuid;

use super::round::{Round, SyncResult};
use crate::store::HistoryReader;

/// The lease holder's copy of one mirror's records, as of the end of its last round.
#[derive(Default)]
pub(super) struct LedgerBackup {
    topic_id: Uuid,
    records: Vec<Record>,
}

impl LedgerBackup {
    /// Restores the missing records if the topic was deleted or replaced, and then copies the current ones.
    pub(super) async fn refresh(&mut self, round: &Round<'_>, reader: &mut HistoryReader) -> SyncResult {
        round.read_history(reader).await?;
        if reader.topic_id() != self.topic_id && !self.records.is_empty() {
            let mut missing = self.records.clone();
            missing.retain(|record| !reader.history().contains(&record.key));
            round.append_history(&missing).await?;
            round.read_history(reader).await?;
        }
        self.topic_id = reader.topic_id();
        self.records.clear();
        for kind in KINDS {
            self.records
                .extend(reader.history().synced_records(round.mirror.id, kind));
        }
        Ok(())
    }
}

const KINDS: [SyncedKind; 4] = [
    SyncedKind::Group,
    SyncedKind::ShareGroup,
    SyncedKind::Acl,
    SyncedKind::Revocation,
];
