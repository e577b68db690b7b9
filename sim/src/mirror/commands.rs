//! Runs `klamm mirror` against a destination, and reads its JSON output.

use std::time::Duration;

use anyhow::{Result, anyhow};
use klamm_io::time;
use klamm_metadata::ConfigResource;
use serde_json::Value;

use super::eventually;
use super::site::Site;
use crate::shell::{Output, Shell};

pub(super) struct Commands<'a> {
    shell: Shell<'a, Site>,
}

pub(super) struct CommandResult {
    pub(super) output: Output,
    /// The mirror's part of the output, or null if the command was killed.
    pub(super) json: Value,
}

impl<'a> Commands<'a> {
    pub(super) fn new(destination: &'a Site, user: &str) -> Self {
        let host = format!("{}-{user}-shell", destination.name);
        Self {
            shell: Shell::new(destination, &destination.simulation, &host),
        }
    }

    /// Runs an action, which the shell may kill and repeat.
    pub(super) async fn run(&mut self, action: &str, options: &str) -> CommandResult {
        let line = format!("mirror {action} {MIRROR} {options} --json --timeout 5");
        let output = Box::pin(self.shell.run(&line)).await;
        let json: Value = serde_json::from_str(&output.out).unwrap_or_default();
        let json = json.pointer("/mirrors/0").unwrap_or(&json).clone();
        CommandResult { output, json }
    }

    /// Starts a promotion, kills it once it has stopped the copying, and tries to cancel it.
    pub(super) async fn cancel_promotion(&mut self, topic: &str) -> CommandResult {
        let site = self.shell.context;
        let is_promoting = || {
            let resource = ConfigResource::default_broker();
            site.metadata()
                .image
                .configs
                .for_resource(&resource)
                .any(|(key, _)| key.contains(".promoting.") && key.ends_with(topic))
        };
        let stopped = async {
            while !is_promoting() {
                time::sleep(Duration::from_millis(10)).await;
            }
        };
        let options = format!("--topics {topic}");
        tokio::select! {
            biased;
            () = stopped => {}
            _ = self.run("promote --follow-log-start", &options) => {}
        }
        self.shell.host.kill();
        self.run("promote", &format!("{options} --cancel")).await
    }

    /// Repeats an action until it succeeds.
    pub(super) async fn require(&mut self, action: &str, options: &str) -> Result<()> {
        eventually(action, async || self.run(action, options).await.check()).await
    }

    /// Sets the quota of mirrors that read this cluster.
    pub(super) async fn set_quota(&mut self, bytes_per_second: u64) -> Result<()> {
        let line = format!("configs --alter --client klamm-mirror --add-config consumer_byte_rate={bytes_per_second}");
        eventually("set the quota", async || {
            self.shell
                .run(&line)
                .await
                .to_result()
                .map_err(|output| anyhow!(output))
        })
        .await
    }

    pub(super) async fn create(&mut self, source: &Site, options: &str) -> Result<()> {
        self.require("create", &format!("--source {} {options}", source.bootstrap_servers()))
            .await
    }
}

impl CommandResult {
    pub(super) fn check(&self) -> Result<()> {
        self.output.to_result().map_err(|output| anyhow!(output))
    }

    /// Returns whether a promotion has completed, with or without a proof.
    pub(super) fn is_promoted(&self) -> bool {
        self.json["problems"].as_array().is_some_and(Vec::is_empty)
    }

    pub(super) fn has_proven(&self, check: &str) -> bool {
        let mut items = self.json["checklist"].as_array().into_iter().flatten();
        items.any(|item| item["check"] == check && item["result"] == "proven")
    }

    /// Returns whether the command failed with a definite result, rather than for lack of information.
    pub(super) fn is_rejected(&self) -> bool {
        self.output.code == Some(1)
    }

    /// Returns whether the command failed only because it cannot prove the outcome of a compacted transaction.
    pub(super) fn has_only_unproven_transactions(&self) -> bool {
        let mut problems = self.json["problems"].as_array().into_iter().flatten().peekable();
        problems.peek().is_some() && problems.all(|problem| problem.to_string().contains("may have another outcome"))
    }

    /// Returns whether the command reports a problem of one of the `kinds` in `topic`.
    pub(super) fn reports(&self, topic: &str, kinds: &[&str]) -> bool {
        self.lists("problems", topic, kinds)
    }

    /// Returns whether the command's `problems` or `notes` have a finding of one of the `kinds` in `topic`.
    pub(super) fn lists(&self, list: &str, topic: &str, kinds: &[&str]) -> bool {
        let mut findings = self.json[list].as_array().into_iter().flatten();
        findings.any(|finding| finding["topic"] == topic && kinds.iter().any(|kind| finding["kind"] == *kind))
    }
}

const MIRROR: &str = "migration";
