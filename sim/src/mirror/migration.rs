//! The random course of one topic's migration: mirroring, the cutover, and sometimes the reversal.

use anyhow::{Result, ensure};
use klamm_io::Random;
use klamm_io::sim::SimRandom;
use klamm_io::watch;

use super::application::Application;
use super::eventually;
use super::mirrored_topic::MirroredTopic;
use super::plan::{Plan, Topic};
use super::site::Site;
use crate::coverage::Coverage;
use crate::operator::{choose, sleep_between};

pub(super) struct Migration<'a> {
    pub(super) topic: Topic,
    pub(super) mirrored: MirroredTopic<'a>,
    pub(super) at_source: Application<'a>,
    pub(super) at_destination: Application<'a>,
    random: SimRandom,
    /// The source's end offsets before a successful promotion.
    promoted_ends: Option<Vec<i64>>,
}

impl<'a> Migration<'a> {
    pub(super) fn new([source, destination]: &'a [Site; 2], topic: Topic, follows_log_start: bool) -> Self {
        Self {
            topic,
            mirrored: MirroredTopic::new(source, destination, topic, follows_log_start),
            at_source: Application::new(source, topic),
            at_destination: Application::new(destination, topic),
            random: source.simulation.random.fork(topic.name()),
            promoted_ends: None,
        }
    }

    /// Creates the source topic with some records.
    pub(super) async fn prepare(&mut self) -> Result<()> {
        self.mirrored.create_source().await?;
        self.at_source.write_each_kind().await
    }

    /// Mirrors the topic and cuts it over, either during the faults or once `is_healed`.
    pub(super) async fn run(&mut self, plan: &Plan, mut is_healed: watch::Receiver<bool>) -> Result<()> {
        let world = &self.mirrored.source.site.world;
        // An unclean election during a promotion would invalidate the snapshot from before the promotion.
        let is_early = self.topic != Topic::Unclean && self.random.one_in(2);
        let duration_ms = plan.duration.as_millis() as u64;
        let until_ms = world.verdict.now_ms()
            + if is_early {
                self.random.below(duration_ms)
            } else {
                duration_ms
            };
        if self.topic == Topic::Late {
            self.mirrored.create_source().await?;
        }
        let operate = Box::pin(async {
            eventually("discover the topic", async || {
                self.mirrored.copy.id()?;
                self.mirrored.run("resume").await.check()
            })
            .await?;
            while world.verdict.now_ms() < until_ms {
                Box::pin(act(&mut self.mirrored, &self.random)).await?;
            }
            anyhow::Ok(())
        });
        self.at_source.run_during(operate).await?;
        if !is_early {
            is_healed.wait_for(|is_healed| *is_healed).await?;
            if self.topic.may_lose_tombstones() {
                // An open transaction would hide the last values from the checker, but not from `verify`.
                self.at_source.close().await?;
            }
            self.mirrored.converge().await?;
        }
        world
            .counters
            .add(Coverage::CutoverDuringFaults, (!*is_healed.borrow()).into());
        Box::pin(self.cut_over()).await?;
        self.at_destination.write_each_kind().await?;
        // These commands must not affect the topic, whatever they return.
        let repeat_command = Box::pin(async {
            self.mirrored
                .run(choose(&self.random, &["pause", "resume", "promote"]))
                .await;
            sleep_between(&self.random, 200, 1500).await;
        });
        self.at_destination.run_during(repeat_command).await;
        eventually("keep the clusters separate", async || {
            self.mirrored.check_separated().await
        })
        .await
    }

    /// Returns whether the topic was promoted, and the source has not received a record since before the promotion.
    pub(super) async fn is_reversible(&mut self) -> Result<bool> {
        Ok(Some(self.read_source_ends().await?) == self.promoted_ends)
    }

    /// Mirrors the topic back to its source, promotes it there, and restarts the original application.
    pub(super) async fn reverse(&mut self) -> Result<()> {
        let source = self.mirrored.source.site;
        let destination = self.mirrored.copy.site;
        let mut reversed = MirroredTopic::new(destination, source, self.topic, false);
        let options = format!("--reverse --topics {}", self.topic.name());
        self.at_destination
            .run_during(reversed.commands.create(destination, &options))
            .await?;
        self.at_destination.write_each_kind().await?;
        self.at_destination.close().await?;
        reversed.converge().await?;
        reversed.check_read_only().await?;
        ensure!(reversed.promote().await?, "the destination changed without a writer");
        source.world.counters.hit(Coverage::Reversed);
        self.at_source.write_each_kind().await?;
        eventually("keep the source's writes", async || {
            self.at_source.check_acknowledged().await
        })
        .await
    }

    /// Checks that the destination accepts writes and has lost nothing.
    pub(super) async fn check_destination(&mut self) -> Result<()> {
        self.at_destination.close().await?;
        eventually("keep the copy", async || self.mirrored.check_kept().await).await?;
        eventually("keep the new writes", async || {
            self.at_destination.check_acknowledged().await
        })
        .await?;
        self.at_destination.write_each_kind().await
    }

    async fn cut_over(&mut self) -> Result<()> {
        let is_promoted = match self.random.below(8) {
            0..3 => false,
            // The operator has not stopped the application.
            3 => self.at_source.run_during(self.mirrored.promote()).await?,
            _ => {
                self.at_source.close().await?;
                let ends = self.read_source_ends().await?;
                let is_promoted = self.mirrored.promote().await?;
                self.promoted_ends = is_promoted.then_some(ends);
                is_promoted
            }
        };
        if !is_promoted {
            self.at_source.run_during(self.mirrored.fail_over()).await?;
        }
        Ok(())
    }

    async fn read_source_ends(&mut self) -> Result<Vec<i64>> {
        let partitions = eventually("read the source", async || self.mirrored.source.read().await).await?;
        Ok(partitions.iter().map(|partition| partition.end).collect())
    }
}

/// Performs one action of the operator on a topic that is being mirrored.
async fn act(mirrored: &mut MirroredTopic<'_>, random: &SimRandom) -> Result<()> {
    sleep_between(random, 100, 1200).await;
    // A fault can make any of these attempts fail, so their results are ignored.
    let _ = match random.below(10) {
        0 => return mirrored.check_read_only().await,
        1 => return disturb_source(mirrored, random).await,
        2 | 3 => {
            let is_paused = mirrored.run("pause").await.output.is_success();
            mirrored
                .copy
                .site
                .world
                .counters
                .add(Coverage::MirrorPaused, is_paused.into());
            sleep_between(random, 100, 3000).await;
            disturb_source(mirrored, random).await?;
            mirrored.run("resume").await.check()
        }
        4 => mirrored.run("status").await.check(),
        5 => mirrored.run("verify").await.check(),
        6 => mirrored.source.move_leader().await,
        7 => mirrored.copy.move_leader().await,
        _ => mirrored.source.add_partition().await,
    };
    Ok(())
}

async fn disturb_source(mirrored: &mut MirroredTopic<'_>, random: &SimRandom) -> Result<()> {
    // The checks hold whether or not the observation and the deletion of records succeed.
    let _ = mirrored.observe().await;
    match mirrored.source.topic {
        Topic::Recreated => mirrored.recreate_source().await,
        Topic::Purged => mirrored.purge_source().await,
        Topic::Trimmed => mirrored.trim_source(random.below(5) as i64).await.or(Ok(())),
        _ => Ok(()),
    }
}
