//! The scenario that follows one cluster from the installation of the previous release to its removal, under `acks=all` load.
//!
//! Every replaced pod gets a new address, while DNS caches the old one. The scenario measures time, so it runs alone.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::certificates::Certificate;
use super::chart::{bootstrap, expect_members, set_tls_secret};
use super::control_plane::{ControlPlane, text};
use super::helm::{self, apply_chart, deploy, wait_for_rollout};
use super::images::PREVIOUS_TAG;
use super::namespace::Namespace;
use super::traffic::{Client, Producer};

struct Lifecycle<'a> {
    namespace: Namespace<'a>,
    client: Client,
    producer: Producer,
    /// The limits that were exceeded. They fail the scenario only at its end, so that one run shows all of them.
    violations: Vec<String>,
}

pub(super) fn run(plane: &ControlPlane) -> Result<()> {
    let mut life = Lifecycle::install(plane)?;
    life.update("upgrade from the previous release", |namespace| deploy(namespace, ""))?;
    life.update("downgrade to the previous release", deploy_previous)?;
    life.update("second upgrade", |namespace| deploy(namespace, ""))?;
    let plaintext_producer = life.enable_security()?;
    let changed = format!(r"{SECURED} --set config.log\.retention\.hours=24");
    life.update("rolling update", |namespace| deploy(namespace, &changed))?;
    for (step, count) in [("growth", 5), ("shrink", 4)] {
        let options = format!("{changed} --set brokers.replicas={count}");
        life.step(step, count, |namespace| deploy(namespace, &options))?;
    }
    life.step("deleted pod", 4, |namespace| namespace.delete("klamm-broker-1"))?;
    life.step("lost volume", 4, |namespace| {
        namespace.crash("klamm-broker-0")?;
        namespace.replace_volume("klamm-broker-0")?;
        namespace.unblock("klamm-broker-0")
    })?;
    life.uninstall("stop")?;
    let options = format!("{changed} --set brokers.replicas=4");
    life.step("start", 4, |namespace| deploy(namespace, &options))?;
    life.producer.stop(&mut life.namespace)?;
    for producer in [&plaintext_producer, &life.producer] {
        life.client.verify(&life.namespace, producer)?;
    }
    life.producer = life.client.produce(&mut life.namespace, "last")?;
    life.uninstall("uninstall")?;
    life.check_logs();
    ensure!(life.violations.is_empty(), "{}", life.violations.join("\n"));
    Ok(())
}

impl<'a> Lifecycle<'a> {
    fn install(plane: &'a ControlPlane) -> Result<Self> {
        let mut namespace = Namespace::create(plane, "lifecycle")?;
        deploy_previous(&mut namespace)?;
        let client = Client::new(&namespace, "plaintext", &bootstrap(&namespace), "")?;
        client.status()?;
        Ok(Self {
            producer: client.produce(&mut namespace, "plaintext")?,
            namespace,
            client,
            violations: Vec::new(),
        })
    }

    /// Follows the manual: uninstalls the release and installs it again. Returns the producer that used the old listener.
    fn enable_security(&mut self) -> Result<Producer> {
        let plane = self.namespace.plane;
        let authority = Certificate::authority("lifecycle-ca")?;
        set_tls_secret(&self.namespace, &authority, "tls", "tls")?;
        plane.set_secret("lifecycle", "users", &json!({"shop": "secret"}))?;
        plane.set_secret("lifecycle", "node-users", &json!({"node": "other"}))?;
        self.uninstall("uninstall before TLS and SCRAM")?;
        self.producer.kill()?;
        deploy(&mut self.namespace, SECURED)?;
        self.client = Client::with_sasl(&self.namespace, &authority, "SCRAM-SHA-512", "shop", "secret")?;
        let producer = self.client.produce(&mut self.namespace, "secured")?;
        Ok(std::mem::replace(&mut self.producer, producer))
    }

    /// Runs an upgrade that replaces all three pods.
    fn update(&mut self, name: &str, action: impl FnOnce(&mut Namespace<'_>) -> Result<()>) -> Result<()> {
        let pause = self.step(name, 3, action)?;
        let events = &self.namespace.pods.events;
        let replaced = events.iter().filter(|event| event.starts_with("deleted klamm-broker"));
        ensure!(replaced.count() == 3, "{name} did not replace all pods: {events:?}");
        if pause >= PAUSE_MAX {
            self.violations.push(format!("{name} paused writes for {pause:?}"));
        }
        self.namespace.expect_no_failed_hook()
    }

    /// Runs `action` and waits for `brokers` ready pods. Returns the longest pause of the writes.
    fn step(
        &mut self,
        name: &str,
        brokers: u8,
        action: impl FnOnce(&mut Namespace<'_>) -> Result<()>,
    ) -> Result<Duration> {
        let start = Instant::now();
        let first = self.producer.acknowledged().len();
        action(&mut self.namespace).with_context(|| format!("{name} failed"))?;
        self.namespace.wait_for_ready(brokers.into())?;
        let seconds = start.elapsed().as_secs();
        // The status reports a node that this client cannot resolve yet, and advises checking its address.
        let report = self.client.run("status").unwrap_or_else(|error| error.to_string());
        if has_false_alarm(&report) {
            self.violations.push(format!("after {name}: {report}"));
        }
        let ids = Vec::from_iter(0..brokers.into());
        expect_members(&self.client.status()?, &ids, &[0, 1, 2])?;
        self.producer.wait_for_progress(&mut self.namespace)?;
        let pause = self.producer.longest_pause(first);
        let message = format!("{name} took {seconds} s, and paused writes for at most {pause:?}");
        self.namespace.report(&message);
        Ok(pause)
    }

    /// Uninstalls the release, and checks that each pod has shut down cleanly.
    fn uninstall(&mut self, name: &str) -> Result<()> {
        let namespace = &mut self.namespace;
        let nodes = namespace.pods.current().filter(|pod| pod.is_node());
        let volumes = Vec::from_iter(nodes.map(|pod| namespace.volume_directory(pod.name())));
        let start = Instant::now();
        helm::run(namespace, "uninstall klamm")?;
        namespace.wait_for(name, |namespace| Ok(!namespace.pods.current().any(|pod| pod.is_node())))?;
        let duration = start.elapsed();
        namespace.report(&format!("{name} took {} s", duration.as_secs()));
        if duration >= STOP_DURATION_MAX {
            self.violations.push(format!("{name} took {duration:?}"));
        }
        for volume in volumes {
            let is_clean = volume.join("log/.kafka_cleanshutdown").exists();
            ensure!(
                is_clean,
                "{name} has left {} without a clean shutdown",
                volume.display()
            );
        }
        namespace.expect_no_failed_hook()
    }

    /// Checks that no node of this release has recovered its logs or suspected the network.
    fn check_logs(&mut self) {
        for pod in self.namespace.pods.all() {
            if text(&pod.object["spec"]["containers"][0]["image"]).ends_with(PREVIOUS_TAG) {
                continue;
            }
            let is_violation = |line: &&str| has_false_alarm(line) || line.contains("no clean shutdown file");
            if let Some(line) = pod.output().lines().find(is_violation) {
                self.violations.push(format!("{}: {line}", pod.log().display()));
            }
        }
    }
}

/// Deploys the chart and the image of the previous release.
fn deploy_previous(namespace: &mut Namespace<'_>) -> Result<()> {
    let previous = namespace.plane.programs.previous.as_ref();
    let chart = previous.context("--previous is missing")?.join("chart");
    apply_chart(namespace, &chart, &format!("--set image.tag={PREVIOUS_TAG}"))?;
    wait_for_rollout(namespace)
}

/// Returns whether a text reports a demotion or advises repairing the network, which has no fault in this scenario.
fn has_false_alarm(text: &str) -> bool {
    let phrases = [
        "demoted",
        "firewall",
        "advertised address",
        "advertised listeners",
        "check its network",
    ];
    phrases.iter().any(|phrase| text.contains(phrase))
}

const SECURED: &str = "--set tls.enabled=true,tls.secretName=tls \
    --set sasl.enabled=true,sasl.usersSecretName=users,sasl.nodeUsersSecretName=node-users";
const PAUSE_MAX: Duration = Duration::from_secs(2);
const STOP_DURATION_MAX: Duration = Duration::from_secs(60);
