//! The Kubernetes namespace of one scenario: its pods, its volumes, and the faults that a scenario can inject.
//!
//! Each claim binds to a local volume in memory, because the balancer would not move replicas on a host whose disk is nearly full.
//! A label on the node makes one volume unavailable, which keeps its pod pending.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::control_plane::{ControlPlane, items, text};
use super::host::NODE_NAME;
use super::node::run_ctr;
use super::pod_history::{Pod, PodHistory};
use super::{command, scratch};

pub(super) struct Namespace<'a> {
    pub(super) plane: &'a ControlPlane,
    pub(super) name: &'static str,
    pub(super) pods: PodHistory,
}

impl<'a> Namespace<'a> {
    /// Creates a namespace that enforces the restricted Pod Security Standard, with volumes for the chart's pods.
    pub(super) fn create(plane: &'a ControlPlane, name: &'static str) -> Result<Self> {
        let labels = json!({"pod-security.kubernetes.io/enforce": "restricted"});
        let object = json!({"metadata": {"name": name, "labels": labels}});
        plane.create("/api/v1/namespaces", &object)?;
        let namespace = Self {
            plane,
            name,
            pods: PodHistory::start(plane, name)?,
        };
        for (pool, count) in [("broker", 5), ("controller", 3)] {
            (0..count).try_for_each(|index| namespace.create_volume(&format!("klamm-{pool}-{index}")))?;
        }
        Ok(namespace)
    }

    /// Prints a line of progress. The scenarios run in parallel, so the line starts with the namespace.
    pub(super) fn report(&self, message: &str) {
        eprintln!("{}: {message}", self.name);
    }

    pub(super) fn pod(&self, name: &str) -> Result<&Pod> {
        let pod = self.pods.current().find(|pod| pod.name() == name);
        pod.with_context(|| format!("{name} does not exist"))
    }

    /// Returns the API path of a core resource in this namespace, such as `pods/NAME`.
    pub(super) fn path(&self, resource: &str) -> String {
        format!("/api/v1/namespaces/{}/{resource}", self.name)
    }

    /// Runs kubectl and returns its output. `arguments` are separated by spaces.
    pub(super) fn kubectl(&self, arguments: &str) -> Result<String> {
        command::capture(&mut self.kubectl_command(arguments))
    }

    /// Runs a command in a pod and returns its output.
    pub(super) fn exec(&self, pod: &str, words: &[&str]) -> Result<String> {
        let output = self.kubectl_command(&format!("exec {pod} --")).args(words).output()?;
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        ensure!(output.status.success(), "{words:?} failed ({}):\n{text}", output.status);
        Ok(text)
    }

    /// Waits until `is_done` returns `true`. A node that exits by itself ends the wait with an error.
    pub(super) fn wait_for(&mut self, goal: &str, mut is_done: impl FnMut(&Self) -> Result<bool>) -> Result<()> {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            let updated = self.pods.update();
            updated.with_context(|| format!("while waiting for {goal}"))?;
            if is_done(self)? {
                return self.pods.update();
            }
            ensure!(
                Instant::now() < deadline,
                "timed out waiting for {goal}, after {:?}; warnings: {:#?}",
                self.pods.events,
                self.warnings("type=Warning")?
            );
            sleep(POLL_INTERVAL);
        }
    }

    /// Waits until exactly `count` nodes are ready and not being deleted.
    pub(super) fn wait_for_ready(&mut self, count: usize) -> Result<()> {
        self.wait_for(&format!("{count} ready pods"), |namespace| {
            let ready = namespace.pods.current().filter(|pod| pod.is_node() && pod.is_ready());
            Ok(ready.count() == count)
        })
    }

    /// Checks that every `preStop` hook so far has succeeded.
    pub(super) fn expect_no_failed_hook(&self) -> Result<()> {
        let failures = self.warnings("reason=FailedPreStopHook")?;
        ensure!(failures.is_empty(), "{failures:#?}");
        Ok(())
    }

    /// Checks that the output of no pod contains one of `secrets`.
    pub(super) fn expect_not_logged(&self, secrets: &[&str]) -> Result<()> {
        for pod in self.pods.all() {
            let output = pod.output();
            let is_logged = secrets.iter().any(|secret| output.contains(secret));
            ensure!(!is_logged, "{} contains a secret", pod.log().display());
        }
        Ok(())
    }

    /// Deletes a pod and waits until it is gone.
    pub(super) fn delete(&mut self, name: &str) -> Result<()> {
        let pod = self.plane.delete(&self.path(&format!("pods/{name}")))?;
        self.wait_until_gone(&pod)
    }

    /// Kills a pod without its `preStop` hook, as the loss of its machine would, and keeps its replacement pending.
    pub(super) fn crash(&mut self, name: &str) -> Result<()> {
        self.block(name)?;
        self.pods.expect_kill(name);
        self.signal(name, "KILL")?;
        let pod = (self.plane).delete(&self.path(&format!("pods/{name}?gracePeriodSeconds=0")))?;
        self.wait_until_gone(&pod)
    }

    /// Sends a signal to the node of a pod.
    pub(super) fn signal(&self, name: &str, signal: &str) -> Result<()> {
        let container = text(&self.pod(name)?.container()["containerID"]).trim_start_matches("containerd://");
        run_ctr(&["tasks", "kill", &format!("--signal={signal}"), container]).map(drop)
    }

    /// Keeps the next pod of this name pending.
    pub(super) fn block(&self, pod: &str) -> Result<()> {
        self.label_node(pod, &json!("unavailable"))
    }

    pub(super) fn unblock(&self, pod: &str) -> Result<()> {
        self.label_node(pod, &Value::Null)
    }

    /// Creates an empty volume for the claim `data-POD`.
    pub(super) fn create_volume(&self, pod: &str) -> Result<()> {
        let directory = self.volume_directory(pod);
        fs::create_dir_all(&directory)?;
        let is_available = json!({"key": self.volume_name(pod), "operator": "DoesNotExist"});
        let volume = json!({"metadata": {"name": self.volume_name(pod)}, "spec": {
            "accessModes": ["ReadWriteOnce"],
            "capacity": {"storage": "40Gi"},
            "claimRef": {"namespace": self.name, "name": format!("data-{pod}")},
            "local": {"path": directory},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [is_available]}]}},
        }});
        self.plane.create("/api/v1/persistentvolumes", &volume).map(drop)
    }

    /// Follows the manual for a lost volume: deletes the pod and its claim, and provides an empty volume for the new claim.
    pub(super) fn replace_volume(&mut self, pod: &str) -> Result<()> {
        self.kubectl(&format!("delete persistentvolumeclaim data-{pod} --wait=false"))?;
        self.delete(pod)?;
        self.kubectl(&format!(
            "delete persistentvolume {} --timeout=2m",
            self.volume_name(pod)
        ))?;
        fs::remove_dir_all(self.volume_directory(pod))?;
        self.create_volume(pod)
    }

    pub(super) fn volume_directory(&self, pod: &str) -> PathBuf {
        scratch("volumes").join(self.volume_name(pod))
    }

    fn volume_name(&self, pod: &str) -> String {
        format!("{}.{pod}", self.name)
    }

    fn label_node(&self, pod: &str, value: &Value) -> Result<()> {
        let changes = json!({"metadata": {"labels": {self.volume_name(pod): value}}});
        let path = format!("/api/v1/nodes/{NODE_NAME}");
        self.plane.patch(&path, &changes).map(drop)
    }

    pub(super) fn wait_until_gone(&mut self, deleted: &Value) -> Result<()> {
        let metadata = &deleted["metadata"];
        self.wait_for(&format!("{} to stop", metadata["name"]), |namespace| {
            Ok(namespace.pods.current().all(|pod| pod.uid() != metadata["uid"]))
        })
    }

    /// Returns the selected events, except those of pods that the scenario has killed.
    fn warnings(&self, selector: &str) -> Result<Vec<String>> {
        let events = (self.plane).get(&self.path(&format!("events?fieldSelector={selector}")))?;
        let describe = |event: &Value| {
            format!(
                "{}: {}",
                text(&event["involvedObject"]["name"]),
                text(&event["message"])
            )
        };
        let killed = Vec::from_iter(self.pods.all().filter(|pod| pod.is_killed).map(Pod::uid));
        let is_relevant = |event: &&Value| !killed.contains(&text(&event["involvedObject"]["uid"]));
        Ok(items(&events["items"]).filter(is_relevant).map(describe).collect())
    }

    fn kubectl_command(&self, arguments: &str) -> Command {
        let mut kubectl = Command::new("kubectl");
        kubectl.args(["--namespace", self.name]);
        kubectl.args(arguments.split_whitespace());
        kubectl
    }
}

impl Drop for Namespace<'_> {
    fn drop(&mut self) {
        // Pods that remain after an error only slow down the other scenarios.
        let _ = self.kubectl("delete statefulsets,jobs,pods --all --force --grace-period=0 --wait=false");
    }
}

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const WAIT_TIMEOUT: Duration = Duration::from_secs(600);
