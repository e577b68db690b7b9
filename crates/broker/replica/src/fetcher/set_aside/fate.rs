//! Decides whether records that are not part of a log are kept, set aside or discarded (decision 41).

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SetAsideKind {
    /// The records start below the replica's high watermark.
    Committed,
    /// The records may have been committed, because a checkpointed high watermark is seconds old.
    Unconfirmed,
    /// Every later election was clean, so only `acks=1` can have acknowledged the records.
    Uncommitted,
    /// A reconciliation or a repair has removed the records.
    Reconciled,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Records {
    /// The records that a follower truncates.
    Tail {
        is_below_high_watermark: bool,
        is_in_sync: bool,
        were_elections_clean: bool,
        /// Whether the leader has deleted the records that replaced them, which were newer.
        is_deleted: bool,
    },
    /// A file of set-aside records.
    File {
        kind: SetAsideKind,
        /// Whether release 0.4.0 wrote the file and promised to keep it.
        is_permanent: bool,
        is_expired: bool,
        /// Whether the topic, or a record that replaced these, was deleted.
        is_deleted: bool,
        /// Whether the replica has moved to another broker, so that this broker learns of no further deletions.
        is_reassigned: bool,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    Keep,
    /// The records are copied to files as far as they fit, and the rest is discarded.
    SetAside(SetAsideKind),
    Discard,
}

impl SetAsideKind {
    pub(crate) const ALL: [Self; 4] = [Self::Committed, Self::Unconfirmed, Self::Uncommitted, Self::Reconciled];

    /// Returns whether an acknowledgement with `acks=all` may depend on such a file. No newer file takes its space.
    pub(super) fn may_be_committed(self) -> bool {
        matches!(self, Self::Committed | Self::Unconfirmed)
    }

    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Committed => "committed",
            Self::Unconfirmed => "unconfirmed",
            Self::Uncommitted => "uncommitted",
            Self::Reconciled => "reconciled",
        }
    }
}

pub(super) fn decide(records: Records) -> Fate {
    use Records::{File, Tail};
    match records {
        File { is_permanent: true, .. } => Fate::Keep,
        Tail { is_deleted: true, .. } | File { is_deleted: true, .. } | File { is_expired: true, .. } => Fate::Discard,
        File {
            is_reassigned: true,
            kind,
            ..
        } if kind != SetAsideKind::Committed => Fate::Discard,
        File { .. } => Fate::Keep,
        Tail {
            is_below_high_watermark: true,
            ..
        } => Fate::SetAside(SetAsideKind::Committed),
        // Every election that can lose committed records removes all followers from the ISR.
        Tail { is_in_sync: true, .. } => Fate::Discard,
        Tail {
            were_elections_clean: true,
            ..
        } => Fate::SetAside(SetAsideKind::Uncommitted),
        Tail { .. } => Fate::SetAside(SetAsideKind::Unconfirmed),
    }
}

#[cfg(test)]
mod tests {
    use super::SetAsideKind::{Committed, Uncommitted, Unconfirmed};
    use super::*;

    fn combinations() -> impl Iterator<Item = [bool; 4]> {
        (0..16).map(|bits| [8, 4, 2, 1].map(|bit| bits & bit != 0))
    }

    #[test]
    fn the_fate_of_every_tail() {
        let kept = [
            ([false, false, false, false], Unconfirmed),
            ([false, false, true, false], Uncommitted),
            ([true, false, false, false], Committed),
            ([true, false, true, false], Committed),
            ([true, true, false, false], Committed),
            ([true, true, true, false], Committed),
        ];
        for inputs @ [is_below_high_watermark, is_in_sync, were_elections_clean, is_deleted] in combinations() {
            let tail = Records::Tail {
                is_below_high_watermark,
                is_in_sync,
                were_elections_clean,
                is_deleted,
            };
            let kind = kept.iter().find(|(kept, _)| *kept == inputs).map(|(_, kind)| *kind);
            assert_eq!(decide(tail), kind.map_or(Fate::Discard, Fate::SetAside), "{tail:?}");
        }
    }

    #[test]
    fn the_fate_of_every_file() {
        for kind in SetAsideKind::ALL {
            for inputs @ [is_permanent, is_expired, is_deleted, is_reassigned] in combinations() {
                let file = Records::File {
                    kind,
                    is_permanent,
                    is_expired,
                    is_deleted,
                    is_reassigned,
                };
                let is_kept =
                    is_permanent || inputs == [false; 4] || (inputs, kind) == ([false, false, false, true], Committed);
                assert_eq!(
                    decide(file),
                    if is_kept { Fate::Keep } else { Fate::Discard },
                    "{file:?}"
                );
            }
        }
    }
}
