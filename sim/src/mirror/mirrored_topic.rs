//! The operator's actions on one mirrored topic, each with the check of its result.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use klamm_io::time;
use klamm_records::BatchSpec;

use super::commands::{CommandResult, Commands};
use super::plan::{SOURCE, Topic};
use super::site::Site;
use super::snapshot::{Entry, Removal, Snapshot};
use super::topic_client::TopicClient;
use super::{CHECKER, eventually};
use crate::coverage::Coverage;
use crate::world::World;

pub(super) struct MirroredTopic<'a> {
    pub(super) source: TopicClient<'a>,
    pub(super) copy: TopicClient<'a>,
    pub(super) commands: Commands<'a>,
    world: &'a World,
    topic: Topic,
    /// Whether the copy may delete the records that the source has deleted, which [`Self::promote`] requests.
    follows_log_start: bool,
    /// Whether the source may have removed or replaced records, which alone excuses a gap or a failure.
    may_fail: bool,
    /// The highest offset below which the operator has tried to delete the records of partition 0.
    deleted_below: i64,
    /// Earlier states of the copy, whose records it must keep.
    observed: Vec<Vec<Snapshot>>,
}

impl<'a> MirroredTopic<'a> {
    pub(super) fn new(source: &'a Site, destination: &'a Site, topic: Topic, follows_log_start: bool) -> Self {
        Self {
            source: TopicClient::new(source, topic, "original"),
            copy: TopicClient::new(destination, topic, "copy"),
            commands: Commands::new(destination, topic.name()),
            world: &destination.world,
            topic,
            follows_log_start,
            may_fail: matches!(topic, Topic::Expiring | Topic::Unclean | Topic::Retained),
            deleted_below: 0,
            observed: Vec::new(),
        }
    }

    /// Runs a command for this topic. A report of a loss without a cause is a violation.
    pub(super) async fn run(&mut self, action: &str) -> CommandResult {
        let result = self
            .commands
            .run(action, &format!("--topics {}", self.topic.name()))
            .await;
        let is_different = action == "verify" && result.reports(self.topic.name(), &["difference"]);
        if !self.may_fail && (is_different || result.reports(self.topic.name(), LOSSES)) {
            self.world
                .verdict
                .report(CHECKER, format!("the source lost nothing, but {}", result.output));
        }
        result
    }

    pub(super) async fn require(&mut self, action: &str) -> Result<()> {
        eventually(action, async || self.run(action).await.check()).await
    }

    pub(super) async fn create_source(&mut self) -> Result<()> {
        eventually("create the topic", async || self.source.create().await).await
    }

    pub(super) async fn recreate_source(&mut self) -> Result<()> {
        self.may_fail = true;
        let id = self.source.id()?;
        eventually("delete the topic", async || self.source.delete(id).await).await?;
        self.world.counters.hit(Coverage::TopicRecreated);
        self.create_source().await
    }

    /// Deletes all but the last `kept` offsets of partition 0 at the source.
    pub(super) async fn trim_source(&mut self, kept: i64) -> Result<()> {
        let end = self.source.read().await?[0].end;
        self.may_fail = true;
        self.deleted_below = self.deleted_below.max(end - kept);
        self.source.delete_records(self.deleted_below).await
    }

    /// Lets the source's cleaner remove tombstones and markers, and restores `delete.retention.ms`.
    pub(super) async fn purge_source(&mut self) -> Result<()> {
        self.may_fail = true;
        let key = "delete.retention.ms";
        eventually("lower the retention", async || self.source.set_config(key, "1").await).await?;
        for _ in 0..5 {
            time::sleep(Duration::from_millis(800)).await;
            // Each record rolls a segment. If a fault prevents that, the cleaner only removes less.
            let _ = self.source.write_key("filler", false).await;
        }
        eventually("restore the retention", async || {
            self.source.set_config(key, "86400000").await
        })
        .await
    }

    /// Records the content of the copy for [`Self::check_kept`].
    pub(super) async fn observe(&mut self) -> Result<()> {
        self.observed.push(self.copy.read().await?);
        Ok(())
    }

    pub(super) async fn check_read_only(&mut self) -> Result<()> {
        let records = [("key".to_owned(), Some("forbidden".to_owned()))];
        let produced = self.copy.produce(0, BatchSpec::default(), &records).await;
        let error = produced.err().context("the copy accepted a record")?;
        ensure!(
            self.copy.delete_records(1).await.is_err(),
            "the copy accepted DeleteRecords"
        );
        let is_rejected = error.to_string().contains("POLICY_VIOLATION");
        self.world
            .counters
            .add(Coverage::MirrorWriteRejected, is_rejected.into());
        Ok(())
    }

    /// Waits until the copy equals its idle source, or a command reports a loss. Returns whether they are equal.
    pub(super) async fn converge(&mut self) -> Result<bool> {
        eventually("catch up or report a loss", async || {
            let status = self.run("status").await;
            if status.reports(self.topic.name(), LOSSES) {
                ensure!(status.is_rejected(), "wrong exit code: {}", status.output);
                return self.check_reported_loss().await.map(|()| false);
            }
            if status.json["topics"][0]["state"] == "paused" {
                self.run("resume").await.check()?;
            }
            if self.topic.may_lose_tombstones() && self.run("verify").await.reports(self.topic.name(), MISSED_REMOVALS)
            {
                return self.check_missed_removal(&status).await.map(|()| false);
            }
            self.check_caught_up()
                .await
                .with_context(|| status.output.to_string())?;
            status.check()?;
            let verified = self.run("verify").await;
            if !(self.topic.is_compacted() && verified.has_only_unproven_transactions()) {
                verified.check()?;
            }
            self.world.counters.hit(Coverage::MirrorCaughtUp);
            Ok(true)
        })
        .await
    }

    /// Promotes the topic. Returns `false` if the command fails with a cause: the source received records, or the logs
    /// differ. A lasting rejection of a safe promotion is a violation.
    pub(super) async fn promote(&mut self) -> Result<bool> {
        let before = eventually("read the source", async || self.source.read().await).await?;
        self.follows_log_start = true;
        if self.world.random.one_in(4) {
            let cancelled = self.commands.cancel_promotion(self.topic.name()).await;
            self.world.counters.add(
                Coverage::PromotionCancelled,
                cancelled.json["topics"][0].is_string().into(),
            );
        }
        let is_promoted = eventually("promote", async || {
            let mut result = self.run("promote --follow-log-start").await;
            // The source can compact a transaction while a fault or a pause keeps it open in the copy.
            if self.topic.is_compacted() && result.has_only_unproven_transactions() {
                let options = format!("--topics {} --follow-log-start --accept-gaps", self.topic.name());
                result = self.commands.run("promote", &options).await;
            }
            if result.is_promoted() {
                self.check_proof(&result);
                return Ok(true);
            }

            let now = self.source.read().await?;
            let is_idle = now
                .iter()
                .map(|partition| partition.end)
                .eq(before.iter().map(|partition| partition.end));
            if !is_idle || self.may_fail && result.is_rejected() && self.is_promotion_unsafe(&result, &now).await? {
                return Ok(false);
            }
            // The request of a killed `pause` can take effect late, unless a later command has overtaken it.
            self.run("resume").await;
            result.check().context("the promotion would be safe").map(|()| true)
        })
        .await?;
        if is_promoted {
            eventually("confirm the promotion", async || {
                self.check_cutover(Some(&before)).await
            })
            .await?;
        }
        self.world.counters.hit(if is_promoted {
            Coverage::Promoted
        } else {
            Coverage::PromotionRejected
        });
        Ok(is_promoted)
    }

    /// Reports a wrong exit code, and a check that is unproven although the source has lost no record.
    fn check_proof(&self, result: &CommandResult) {
        // A delayed commit can reach the former source of a reversed topic.
        let is_provable = !self.may_fail && self.source.site.name == SOURCE;
        let is_proven = ["log-starts", "group-offsets", "access"]
            .iter()
            .all(|check| result.has_proven(check))
            && (self.topic.is_compacted() || result.has_proven("records"));
        if (is_provable && !is_proven) || result.json["proven"] != result.output.is_success() {
            self.world
                .verdict
                .report(CHECKER, format!("the promotion has a wrong verdict: {}", result.output));
        }
    }

    /// Returns whether a client of the idle source would see a difference that no further copying removes.
    async fn is_promotion_unsafe(&mut self, result: &CommandResult, sources: &[Snapshot]) -> Result<bool> {
        // Even an equal log is another one after a truncation or a re-creation.
        if self.topic.may_diverge() {
            return Ok(true);
        }
        let has_failed = self.topic.is_compacted() && result.reports(self.topic.name(), &["failure"]);
        Ok(self.copy.read().await?.iter().zip(sources).any(|(copy, source)| {
            let removal = if self.topic.is_compacted() {
                Removal::Compaction
            } else {
                Removal::Below(source.start)
            };
            (has_failed || copy.end == source.end)
                && (copy.last_stable_offset < copy.end || copy.check_identical(source, removal).is_err())
        }))
    }

    pub(super) async fn fail_over(&mut self) -> Result<()> {
        self.require("failover").await?;
        self.world.counters.hit(Coverage::FailedOver);
        eventually("confirm the failover", async || self.check_cutover(None).await).await
    }

    /// Checks that the copy has all records that were ever observed in it.
    pub(super) async fn check_kept(&mut self) -> Result<()> {
        let copies = self.copy.read().await?;
        for (partition, earlier) in self.observed.iter().flat_map(|observed| observed.iter().enumerate()) {
            let removal = match self.removal(partition) {
                Removal::Below(_) if !self.follows_log_start => Removal::Below(0),
                removal => removal,
            };
            let copy = copies.get(partition).context("the copy lost a partition")?;
            copy.check_kept(earlier, removal)
                .with_context(|| format!("partition {partition}"))?;
        }
        Ok(())
    }

    /// Checks that no record was copied after the cutover, and none to the source.
    pub(super) async fn check_separated(&mut self) -> Result<()> {
        let at_cutover = self.observed.last().context("the topic had no cutover")?;
        for (copy, earlier) in self.copy.read().await?.iter().zip(at_cutover) {
            copy.check_origin(self.copy.site.name, earlier.end)?;
        }
        let sources = self.source.read().await?;
        sources
            .iter()
            .try_for_each(|source| source.check_origin(self.source.site.name, 0))
    }

    async fn check_caught_up(&mut self) -> Result<()> {
        let sources = self.source.read().await?;
        let copies = self.copy.read().await?;
        ensure!(
            copies.len() == sources.len(),
            "the copy has {} partitions",
            copies.len()
        );
        for (partition, (copy, source)) in copies.iter().zip(&sources).enumerate() {
            self.check_complete(partition, copy, source, source)
                .with_context(|| format!("partition {partition}"))?;
        }
        if !self.topic.is_compacted() && copies.iter().any(Snapshot::has_gap) {
            // A gap of the first copy is no problem in the status, but a failover must name it.
            let preview = self
                .commands
                .run("failover", &format!("--topics {} --dry-run", self.topic.name()))
                .await;
            ensure!(
                preview.lists("notes", self.topic.name(), &["gap"]),
                "no gap in {}",
                preview.output
            );
        }
        self.observed.push(copies);
        Ok(())
    }

    /// Checks that consumers see the difference that `verify` has reported, and that `status` warns of it.
    async fn check_missed_removal(&mut self, status: &CommandResult) -> Result<()> {
        ensure!(
            status.lists("notes", self.topic.name(), &["not-compared"]),
            "no warning in {}",
            status.output
        );
        let sources = self.source.read().await?;
        let copies = self.copy.read().await?;
        let is_different = copies.iter().zip(&sources).any(|(copy, source)| {
            copy.end == source.end
                && (copy.last_stable_offset != source.last_stable_offset
                    || copy.check_identical(source, Removal::Compaction).is_err())
        });
        ensure!(is_different, "verify reports a difference between equal logs");
        self.check_reported_loss().await
    }

    async fn check_reported_loss(&mut self) -> Result<()> {
        if self.topic.may_diverge() {
            let sources = self.source.read().await?;
            let copies = self.copy.read().await?;
            if copies[0].check_prefix(&sources[0], Removal::Below(0)).is_err() {
                let verified = self.run("verify").await;
                ensure!(verified.is_rejected(), "the logs differ, but {}", verified.output);
            }
        }
        self.check_kept().await?;
        self.world.counters.hit(match self.topic {
            Topic::Expiring | Topic::Purged => Coverage::CompactionReported,
            Topic::Recreated => Coverage::RecreationReported,
            Topic::Unclean => Coverage::TruncationReported,
            _ => Coverage::GapReported,
        });
        Ok(())
    }

    /// Checks the copy after a cutover. `promoted` is the source before the promotion, or `None` after a failover.
    async fn check_cutover(&mut self, promoted: Option<&[Snapshot]>) -> Result<()> {
        let copies = self.copy.read().await?;
        let sources = self.source.read().await?;
        let promoted = promoted.unwrap_or_default();
        ensure!(
            copies.len() >= promoted.len(),
            "the copy has {} partitions",
            copies.len()
        );
        copies.iter().try_for_each(Snapshot::check_transactions_ended)?;
        for (partition, (copy, source)) in copies.iter().zip(&sources).enumerate() {
            let result = match promoted.get(partition) {
                Some(before) => {
                    ensure!(
                        copy.start >= before.start.min(source.start),
                        "the copy starts at {}, before its source",
                        copy.start
                    );
                    self.world
                        .counters
                        .add(Coverage::PromotedAfterDeletion, (before.start > 0).into());
                    self.check_complete(partition, copy, before, source)
                }
                None => self.check_partial(partition, copy, source),
            };
            result.with_context(|| format!("partition {partition}"))?;
        }
        self.observed.push(copies);
        Ok(())
    }

    /// Checks that the copy is between two states of its source. It is therefore identical if the source was idle.
    fn check_complete(&self, partition: usize, copy: &Snapshot, before: &Snapshot, after: &Snapshot) -> Result<()> {
        if before.end == after.end {
            copy.check_identical(after, self.removal(partition))?;
        } else {
            ensure!(
                copy.end >= before.end,
                "the copy ends at {}, not {}",
                copy.end,
                before.end
            );
            ensure!(self.topic.is_compacted() || !copy.has_gap(), "the copy has a gap");
            copy.check_prefix(after, self.removal(partition))?;
        }
        // The group of a truncated or recreated source can be beyond the end.
        if !self.topic.may_diverge() {
            let expected = before.group_offset..=after.group_offset;
            ensure!(
                expected.contains(&copy.group_offset),
                "the group is at {:?}, not {expected:?}",
                copy.group_offset
            );
            self.world
                .counters
                .add(Coverage::OffsetFetched, copy.group_offset.is_some().into());
        }
        self.world
            .counters
            .add(Coverage::CompactedCopyCompared, after.has_gap().into());
        Ok(())
    }

    fn check_partial(&self, partition: usize, copy: &Snapshot, source: &Snapshot) -> Result<()> {
        let offset = copy.group_offset;
        ensure!(
            offset <= Some(copy.end),
            "the group is at {offset:?}, beyond the end {}",
            copy.end
        );
        if self.may_fail && self.topic.may_diverge() {
            return copy.check_unmixed(source);
        }
        ensure!(
            offset <= source.group_offset,
            "the group is at {offset:?}, ahead of the source's"
        );
        copy.check_prefix(source, self.removal(partition))?;
        let has_abort = |snapshot: &Snapshot| snapshot.entries.get(&(copy.end - 1)) == Some(&Entry::Abort);
        self.world.counters.add(
            Coverage::FailoverAborted,
            (has_abort(copy) && !has_abort(source)).into(),
        );
        self.world
            .counters
            .add(Coverage::FailoverLagged, (copy.end < source.end).into());
        Ok(())
    }

    fn removal(&self, partition: usize) -> Removal {
        if self.topic.is_compacted() {
            return Removal::Compaction;
        }
        if self.topic == Topic::Retained {
            return Removal::Retention;
        }
        Removal::Below(if partition == 0 { self.deleted_below } else { 0 })
    }
}

const LOSSES: &[&str] = &["gap", "failure"];
const MISSED_REMOVALS: &[&str] = &["difference", "open-transaction"];
