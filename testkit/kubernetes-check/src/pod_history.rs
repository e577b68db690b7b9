//! Records every state and the log of each pod of a namespace, because Kubernetes discards both with the pod.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use serde_json::Value;

use super::control_plane::{ControlPlane, items, text};
use super::host::LOGS;
use super::{Process, disk};

pub(super) struct PodHistory {
    /// The current and the deleted pods, by their UID.
    pods: BTreeMap<String, Pod>,
    /// The changes in the order of their occurrence, as `ready POD`, `deleted POD` and `succeeded POD`.
    pub(super) events: Vec<String>,
    watch: Process,
    reader: BufReader<File>,
    /// The start of an event that has not been written completely.
    line: Vec<u8>,
}

/// The latest state of a pod.
#[derive(Default)]
pub(super) struct Pod {
    pub(super) object: Value,
    pub(super) is_gone: bool,
    /// Whether a scenario has killed the container.
    pub(super) is_killed: bool,
}

impl PodHistory {
    pub(super) fn start(plane: &ControlPlane, namespace: &str) -> Result<Self> {
        let mut request = plane.watch(&format!("/api/v1/namespaces/{namespace}/pods"));
        let watch = Process::start(&format!("{namespace}-pods"), &mut request)?;
        Ok(Self {
            pods: BTreeMap::new(),
            events: Vec::new(),
            reader: BufReader::new(File::open(&watch.log)?),
            watch,
            line: Vec::new(),
        })
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Pod> {
        self.pods.values()
    }

    pub(super) fn current(&self) -> impl Iterator<Item = &Pod> {
        self.all().filter(|pod| !pod.is_gone)
    }

    /// Exempts the current pod of this name from the rule that a node exits only on request, and successfully.
    pub(super) fn expect_kill(&mut self, name: &str) {
        for pod in self.pods.values_mut().filter(|pod| !pod.is_gone) {
            pod.is_killed |= pod.name() == name;
        }
    }

    /// Applies the new events. Fails if a node has been restarted or has not shut down successfully.
    pub(super) fn update(&mut self) -> Result<()> {
        ensure!(self.watch.outcome()?.is_none(), "the watch of the pods has ended");
        while self.reader.read_until(b'\n', &mut self.line)? > 0 && self.line.ends_with(b"\n") {
            let mut event: Value = serde_json::from_slice(&std::mem::take(&mut self.line))?;
            let uid = text(&event["object"]["metadata"]["uid"]).to_owned();
            let pod = self.pods.entry(uid).or_default();
            let before = pod.states();
            pod.object = event["object"].take();
            pod.is_gone = event["type"] == "DELETED";
            let new = pod.states().into_iter().filter(|state| !before.contains(state));
            self.events.extend(new.map(|state| format!("{state} {}", pod.name())));
            pod.check_exit()?;
        }
        Ok(())
    }
}

impl Pod {
    pub(super) fn name(&self) -> &str {
        text(&self.object["metadata"]["name"])
    }

    pub(super) fn uid(&self) -> &str {
        text(&self.object["metadata"]["uid"])
    }

    pub(super) fn address(&self) -> &str {
        text(&self.object["status"]["podIP"])
    }

    /// Returns the status of the only container.
    pub(super) fn container(&self) -> &Value {
        &self.object["status"]["containerStatuses"][0]
    }

    /// Returns whether the pod runs a node, and not a Job.
    pub(super) fn is_node(&self) -> bool {
        self.object["spec"]["restartPolicy"] == "Always"
    }

    pub(super) fn is_deleted(&self) -> bool {
        self.is_gone || !self.object["metadata"]["deletionTimestamp"].is_null()
    }

    pub(super) fn is_ready(&self) -> bool {
        let mut conditions = items(&self.object["status"]["conditions"]);
        !self.is_deleted() && conditions.any(|state| state["type"] == "Ready" && state["status"] == "True")
    }

    pub(super) fn log(&self) -> PathBuf {
        kept_log(&format!(
            "{}_{}_{}",
            text(&self.object["metadata"]["namespace"]),
            self.name(),
            self.uid()
        ))
    }

    /// Returns the container's output, in which containerd starts each line with a timestamp and the stream.
    pub(super) fn output(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.log()).unwrap_or_default()).into_owned()
    }

    fn states(&self) -> Vec<&'static str> {
        let has_succeeded = !self.is_node() && self.object["status"]["phase"] == "Succeeded";
        let states = [
            ("ready", self.is_ready()),
            ("succeeded", has_succeeded),
            ("deleted", self.is_deleted()),
        ];
        Vec::from_iter(states.into_iter().filter_map(|(state, holds)| holds.then_some(state)))
    }

    fn check_exit(&self) -> Result<()> {
        let exit = &self.container()["state"]["terminated"];
        let has_started = !exit["startedAt"].is_null();
        let is_planned = !has_started || (self.is_deleted() && exit["exitCode"] == 0);
        let is_restarted = self.container()["restartCount"].as_u64() > Some(0);
        ensure!(
            !self.is_node() || self.is_killed || (is_planned && !is_restarted),
            "{} has exited unexpectedly; see {}: {}",
            self.name(),
            self.log().display(),
            self.container()
        );
        Ok(())
    }
}

/// Links the log of each pod's first container into the log directory, before the kubelet deletes it.
pub(super) fn keep_logs() {
    let list = |directory: &Path| fs::read_dir(directory).into_iter().flatten().flatten();
    for pod in list(&disk("pod-logs")) {
        for container in list(&pod.path()) {
            // This fails if the link exists, or if the container has not started yet.
            let _ = fs::hard_link(
                container.path().join("0.log"),
                kept_log(&pod.file_name().to_string_lossy()),
            );
        }
    }
}

/// `pod` is the kubelet's name for the pod's directory, `NAMESPACE_NAME_UID`.
fn kept_log(pod: &str) -> PathBuf {
    Path::new(LOGS).join(format!("{pod}.log"))
}
