//! One running pod: its volumes, variables, probes and termination, all taken from its specification in the API server.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};

use super::control_plane::{ControlPlane, curl};
use super::sandbox::Sandbox;
use super::{Process, scratch};
use crate::command;

pub(super) struct Pod {
    pub(super) object: Value,
    pub(super) process: Process,
    pub(super) sandbox: Sandbox,
    pub(super) is_ready: bool,
    /// The output of the last readiness probe, if it failed.
    pub(super) probe_failure: Option<String>,
    pub(super) stage: Stage,
    next_probe_at: Instant,
    /// The number of consecutive failures of the liveness probe.
    liveness_failures: u64,
    /// The number of consecutive failures of the readiness probe.
    readiness_failures: u64,
}

pub(super) enum Stage {
    /// The startup probe has not succeeded yet.
    Starting,
    Running,
    PreStop(Process),
    Terminating,
    /// The container of a Job has exited.
    Completed,
}

impl Pod {
    pub(super) fn start(plane: &ControlPlane, object: Value) -> Result<Self> {
        let container = &object["spec"]["containers"][0];
        let programs = &plane.programs;
        let is_strimzi = container["image"] == STRIMZI_IMAGE;
        // The host stands in for Strimzi's image, whose probes need curl.
        let system = if is_strimzi { Path::new("/") } else { &programs.system };
        let mut sandbox = Sandbox::create(system, &programs.klamm)?;
        if is_strimzi {
            sandbox.mount(&programs.strimzi.join("bin"), "/opt/kafka/bin", "ro")?;
        }
        for variable in items(&container["env"]) {
            let value = match variable["valueFrom"]["fieldRef"]["fieldPath"].as_str() {
                Some("status.hostIP") => HOST_IP,
                Some(path) => text(
                    object
                        .pointer(&format!("/{}", path.replace('.', "/")))
                        .context("no such field")?,
                ),
                None => text(&variable["value"]),
            };
            sandbox
                .variables
                .push((text(&variable["name"]).to_owned(), unescape(value)));
        }
        let namespace = text(&object["metadata"]["namespace"]);
        let name = text(&object["metadata"]["name"]);
        for (path, volume) in mounts(&object) {
            if let Some(claim) = volume["persistentVolumeClaim"]["claimName"].as_str() {
                sandbox.mount_volume(&claim_directory(namespace, claim), path)?;
            } else if volume["emptyDir"].is_object() {
                sandbox.mount_volume(&scratch(&format!("{}-{}", sandbox.name, text(&volume["name"]))), path)?;
            }
        }
        project_volumes(plane, &object, &sandbox)?;
        let words: Vec<String> = items(&container["command"])
            .chain(items(&container["args"]))
            .map(|word| unescape(text(word)))
            .collect();
        Ok(Self {
            process: Process::start(
                &format!("{namespace}-{name}-{}", sandbox.name),
                &mut sandbox.command(&words),
            )?,
            object,
            sandbox,
            is_ready: false,
            probe_failure: None,
            stage: Stage::Starting,
            next_probe_at: Instant::now(),
            liveness_failures: 0,
            readiness_failures: 0,
        })
    }

    /// Copies the current content of the pod's ConfigMaps and Secrets into its volumes.
    pub(super) fn update_volumes(&self, plane: &ControlPlane) -> Result<()> {
        project_volumes(plane, &self.object, &self.sandbox)
    }

    /// Runs the probes that are due. Reaching the liveness probe's threshold is an error, because no scenario expects a restart.
    pub(super) fn probe(&mut self) -> Result<()> {
        if Instant::now() < self.next_probe_at {
            return Ok(());
        }
        if matches!(self.stage, Stage::Starting) && self.run_probe("startupProbe").is_ok() {
            self.stage = Stage::Running;
        }
        if matches!(self.stage, Stage::Running) {
            let threshold = self.failure_threshold("livenessProbe");
            match self.run_probe("livenessProbe") {
                Ok(()) => self.liveness_failures = 0,
                Err(_) if self.liveness_failures + 1 < threshold => self.liveness_failures += 1,
                Err(error) => return Err(error),
            }
            self.probe_failure = self.run_probe("readinessProbe").err().map(|error| error.to_string());
            if self.probe_failure.is_some() {
                self.readiness_failures += 1;
                self.is_ready &= self.readiness_failures < self.failure_threshold("readinessProbe");
            } else {
                (self.is_ready, self.readiness_failures) = (true, 0);
            }
        }
        self.next_probe_at = Instant::now() + Duration::from_secs(if self.is_ready { 5 } else { 1 });
        Ok(())
    }

    fn failure_threshold(&self, probe: &str) -> u64 {
        self.container()[probe]["failureThreshold"].as_u64().unwrap_or(1)
    }

    fn run_probe(&self, name: &str) -> Result<()> {
        let probe = &self.container()[name];
        if probe["exec"].is_object() {
            self.exec(&items(&probe["exec"]["command"]).map(text).collect::<Vec<_>>())?;
        } else if let Some(request) = probe.get("httpGet") {
            let port = items(&self.container()["ports"]).find(|port| port["name"] == request["port"]);
            let port = &port.context("a probe names an unknown port")?["containerPort"];
            command::capture(&mut curl(&format!(
                "http://{}:{port}{}",
                self.sandbox.address,
                text(&request["path"])
            )))?;
        }
        Ok(())
    }

    /// Runs a command in the pod, like `kubectl exec`, and returns its output.
    pub(super) fn exec(&self, words: &[&str]) -> Result<String> {
        let output = self.sandbox.command(words).output()?;
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        ensure!(output.status.success(), "{words:?} failed ({}):\n{text}", output.status);
        Ok(text)
    }

    /// Advances the termination: first the `preStop` hook, then SIGTERM. Returns whether the container has exited.
    pub(super) fn terminate(&mut self) -> Result<bool> {
        let hook = &self.container()["lifecycle"]["preStop"]["exec"]["command"];
        let hook: Vec<String> = items(hook).map(|word| text(word).to_owned()).collect();
        match &mut self.stage {
            Stage::Completed => return Ok(true),
            Stage::Terminating => {
                let outcome = self.process.outcome()?;
                ensure!(
                    outcome != Some(false),
                    "the shutdown failed:\n{}",
                    self.process.last_lines()
                );
                return Ok(outcome.is_some());
            }
            Stage::PreStop(hook) => match hook.outcome()? {
                None => return Ok(false),
                Some(false) => bail!("the preStop hook failed:\n{}", hook.last_lines()),
                Some(true) => {}
            },
            Stage::Starting | Stage::Running if !hook.is_empty() => {
                let name = format!("{}-pre-stop", self.sandbox.name);
                self.stage = Stage::PreStop(Process::start(&name, &mut self.sandbox.command(&hook))?);
                return Ok(false);
            }
            Stage::Starting | Stage::Running => {}
        }
        self.process.terminate()?;
        self.stage = Stage::Terminating;
        Ok(false)
    }

    fn container(&self) -> &Value {
        &self.object["spec"]["containers"][0]
    }
}

/// Writes the files of the ConfigMaps, the Secrets and the service account that the pod mounts.
fn project_volumes(plane: &ControlPlane, pod: &Value, sandbox: &Sandbox) -> Result<()> {
    let namespace = format!("/api/v1/namespaces/{}", text(&pod["metadata"]["namespace"]));
    for (path, volume) in mounts(pod) {
        let mut files = Vec::new();
        let mut mode = &Value::Null;
        if let Some(name) = volume["configMap"]["name"].as_str() {
            let map = match plane.get(&format!("{namespace}/configmaps/{name}")) {
                Err(error) if volume["configMap"]["optional"] == true && error.to_string().contains("NotFound") => {
                    continue;
                }
                result => result?,
            };
            let data = map["data"].as_object().into_iter().flatten();
            files.extend(data.map(|(key, value)| (key.clone(), text(value).to_owned())));
            sandbox.retain_files(path, |key| map["data"].get(key).is_some())?;
            mode = &volume["configMap"]["defaultMode"];
        } else if let Some(name) = volume["secret"]["secretName"].as_str() {
            let secret = plane.get(&format!("{namespace}/secrets/{name}"))?;
            for (key, value) in secret["data"].as_object().into_iter().flatten() {
                let decoded = command::output("sh", &["-c", "echo \"$0\" | base64 -d", text(value)])?;
                files.push((key.clone(), decoded));
            }
            mode = &volume["secret"]["defaultMode"];
        } else if volume["projected"].is_object() {
            let account = text(&pod["spec"]["serviceAccountName"]);
            let token = plane.create(
                &format!("{namespace}/serviceaccounts/{account}/token"),
                &json!({"spec": {}}),
            )?;
            files.push(("token".to_owned(), text(&token["status"]["token"]).to_owned()));
            files.push(("ca.crt".to_owned(), plane.authority.certificate_text()?));
            files.push(("namespace".to_owned(), text(&pod["metadata"]["namespace"]).to_owned()));
        }
        for (name, content) in files {
            let mode = u32::try_from(mode.as_u64().unwrap_or(0o644))?;
            sandbox.write(&format!("{path}/{name}"), content.as_bytes(), mode)?;
        }
    }
    Ok(())
}

/// Reduces `$$` to `$`, as the kubelet does in commands and variables.
fn unescape(value: &str) -> String {
    value.replace("$$", "$")
}

/// Returns the mount path and the definition of each volume of the pod's container.
fn mounts(pod: &Value) -> impl Iterator<Item = (&str, &Value)> {
    items(&pod["spec"]["containers"][0]["volumeMounts"]).filter_map(|mount| {
        let volume = items(&pod["spec"]["volumes"]).find(|volume| volume["name"] == mount["name"])?;
        Some((text(&mount["mountPath"]), volume))
    })
}

/// Returns the directory that stands in for a persistent volume.
pub(super) fn claim_directory(namespace: &str, claim: &str) -> PathBuf {
    scratch(&format!("volumes/{namespace}/{claim}"))
}

pub(super) fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

pub(super) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// The image name for which the scripts of the Strimzi layer are mounted.
pub(super) const STRIMZI_IMAGE: &str = "localhost/strimzi-klamm";
/// The value of `status.hostIP`, from the range that is reserved for documentation. The check never connects to it.
pub(super) const HOST_IP: &str = "192.0.2.1";
