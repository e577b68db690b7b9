//! Commits the acknowledged prefix of each source partition to the group of `klamm copy`.

use std::collections::BTreeMap;
use std::time::Duration;

use klamm_client::Admin;
use klamm_io::time;
use klamm_types::{ErrorCode, TopicPartition};

use super::copy_sender::CopySender;
use crate::failure::{Failure, Outcome, failure};
use crate::java;
use crate::terminal::{ShutdownSignals, printable};

pub(super) struct Committer<'a> {
    admin: &'a Admin,
    /// `None` if the run commits nothing.
    group: Option<&'a str>,
    topic: &'a str,
    metadata: &'a str,
    sender: &'a CopySender,
    committed: BTreeMap<i32, i64>,
}

impl<'a> Committer<'a> {
    pub(super) fn new(
        admin: &'a Admin,
        group: Option<&'a str>,
        topic: &'a str,
        metadata: &'a str,
        sender: &'a CopySender,
    ) -> Self {
        Self {
            admin,
            group,
            topic,
            metadata,
            sender,
            committed: BTreeMap::new(),
        }
    }

    /// Sends the last commit. A signal only limits its time.
    pub(super) async fn commit_at_exit(&mut self, signals: &mut ShutdownSignals) -> Outcome {
        let committed = signals.run_until_signal(self.commit()).await;
        if !matches!(committed, Err(Failure::Exit(_))) {
            return committed;
        }
        let retried = time::timeout(LAST_COMMIT_TIMEOUT, self.commit()).await;
        retried.unwrap_or(Ok(())).and(committed)
    }

    /// Runs `work`, and commits periodically even while it is blocked. A failed commit cancels `work`.
    pub(super) async fn commit_during(&mut self, work: impl Future<Output = Outcome>) -> Outcome {
        tokio::select! {
            biased;
            outcome = self.commit_periodically() => outcome,
            outcome = work => outcome,
        }
    }

    async fn commit_periodically(&mut self) -> Outcome {
        loop {
            time::sleep(COMMIT_INTERVAL).await;
            self.commit().await?;
        }
    }

    /// Canceling this is safe, because the next call commits the same or later positions.
    pub(super) async fn commit(&mut self) -> Outcome {
        let positions = self.sender.acknowledged_positions();
        let Some(group) = self.group.filter(|_| positions != self.committed) else {
            return Ok(());
        };
        let partitions = Vec::from_iter(positions.keys().map(|index| TopicPartition::new(self.topic, *index)));
        let offsets = partitions.iter().zip(positions.values());
        let offsets = offsets.map(|(partition, offset)| (partition, *offset, self.metadata.to_owned()));
        let committed = self.admin.commit_offsets(group, offsets.collect(), None).await;
        committed.map_err(|error| match error.code() {
            Some(ErrorCode::UNKNOWN_MEMBER_ID) => {
                failure!(
                    "Group {} has members. Stop them, or use another group.",
                    printable(group)
                )
            }
            Some(ErrorCode::GROUP_AUTHORIZATION_FAILED) => error.into(),
            _ => failure!("Cannot commit the offsets: {}", java::error_message(&error)),
        })?;
        self.committed = positions;
        Ok(())
    }
}

/// A kill repeats the records of about this time.
pub(super) const COMMIT_INTERVAL: Duration = Duration::from_secs(1);
const LAST_COMMIT_TIMEOUT: Duration = Duration::from_secs(3);
