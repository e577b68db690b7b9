//! Runs etcd, kube-apiserver, kube-controller-manager and kube-scheduler, and sends requests to the API.

use std::fs;
use std::process::Command;
use std::sync::Mutex;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::certificates::Certificate;
use super::host::{HOST_ADDRESS, SERVICE_RANGE};
use super::{Process, Programs, scratch};
use crate::command;

pub(super) struct ControlPlane {
    pub(super) programs: Programs,
    authority: Certificate,
    processes: Mutex<Vec<Process>>,
}

impl ControlPlane {
    pub(super) fn start(programs: Programs) -> Result<Self> {
        for (name, option) in [
            ("helm", "version"),
            ("kube-apiserver", "--version"),
            ("etcd", "--version"),
            ("containerd", "--version"),
            ("runc", "--version"),
            ("coredns", "-version"),
        ] {
            let version = command::capture(Command::new(name).arg(option))?;
            eprintln!("{name}: {}", version.lines().next().unwrap_or_default());
        }
        let mut plane = Self {
            programs,
            authority: Certificate::authority("kubernetes-ca")?,
            processes: Mutex::default(),
        };
        plane.write_credentials()?;
        plane.spawn("etcd", &format!("--data-dir={} {ETCD}", scratch("etcd").display()))?;
        plane.start_api_server()?;
        let client = format!("--kubeconfig={} {SINGLE_INSTANCE}", scratch("kubeconfig").display());
        plane.spawn("kube-scheduler", &client)?;
        let arguments = format!(
            "{client} --root-ca-file={} --flex-volume-plugin-dir={} {CONTROLLER_MANAGER}",
            plane.authority.certificate.display(),
            scratch("volume-plugins").display()
        );
        plane.spawn("kube-controller-manager", &arguments)?;
        // This definition lets the API server store a ServiceMonitor. It does not have the Prometheus Operator's schema.
        let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
        let definition = json!({"metadata": {"name": "servicemonitors.monitoring.coreos.com"}, "spec": {
            "group": "monitoring.coreos.com",
            "scope": "Namespaced",
            "names": {"plural": "servicemonitors", "kind": "ServiceMonitor"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}],
        }});
        plane.create("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", &definition)?;
        Ok(plane)
    }

    fn write_credentials(&self) -> Result<()> {
        fs::write(scratch("tokens.csv"), format!("{TOKEN},admin,admin,system:masters\n"))?;
        let cluster = json!({"server": format!("https://{HOST_ADDRESS}:6443"), "certificate-authority": self.authority.certificate});
        let kubeconfig = json!({
            "apiVersion": "v1",
            "kind": "Config",
            "current-context": "check",
            "clusters": [{"name": "check", "cluster": cluster}],
            "users": [{"name": "check", "user": {"token": TOKEN}}],
            "contexts": [{"name": "check", "context": {"cluster": "check", "user": "check"}}],
        });
        Ok(fs::write(scratch("kubeconfig"), kubeconfig.to_string())?)
    }

    fn start_api_server(&mut self) -> Result<()> {
        let names = format!("IP:{HOST_ADDRESS},IP:{SERVICE_ADDRESS}");
        let identity = self.authority.issue("kube-apiserver", "/CN=kube-apiserver", &names)?;
        let certificate = identity.certificate.display();
        let key = identity.key.display();
        let tokens = scratch("tokens.csv");
        let arguments = format!(
            "--bind-address={HOST_ADDRESS} --advertise-address={HOST_ADDRESS} --tls-cert-file={certificate} \
             --tls-private-key-file={key} --service-account-key-file={key} --service-account-signing-key-file={key} \
             --token-auth-file={} --service-cluster-ip-range={SERVICE_RANGE} {API_SERVER}",
            tokens.display()
        );
        self.spawn("kube-apiserver", &arguments)?;
        self.wait_for_startup("the API server", |plane| plane.request("GET", "/readyz", None).is_ok())
    }

    /// Waits until `is_started` returns `true`, and fails if any program exits.
    pub(super) fn wait_for_startup(&mut self, goal: &str, is_started: impl Fn(&Self) -> bool) -> Result<()> {
        let deadline = Instant::now() + START_TIMEOUT;
        while !is_started(self) {
            ensure!(Instant::now() < deadline, "{goal} did not start");
            self.check_running().with_context(|| format!("{goal} did not start"))?;
            sleep(Duration::from_millis(500));
        }
        Ok(())
    }

    /// Fails if a program of Kubernetes has exited.
    pub(super) fn check_running(&self) -> Result<()> {
        for process in self.processes.lock().expect("a check has panicked").iter_mut() {
            let is_running = process.outcome()?.is_none();
            ensure!(
                is_running,
                "{} ends with:\n{}",
                process.log.display(),
                process.last_lines()
            );
        }
        Ok(())
    }

    pub(super) fn spawn(&mut self, name: &str, arguments: &str) -> Result<()> {
        let process = Process::start(name, Command::new(name).args(arguments.split_whitespace()))?;
        self.processes.get_mut().expect("a check has panicked").push(process);
        Ok(())
    }

    /// Creates a Secret, or replaces the given keys of an existing one.
    pub(super) fn set_secret(&self, namespace: &str, name: &str, data: &Value) -> Result<()> {
        let secrets = format!("/api/v1/namespaces/{namespace}/secrets");
        let secret = json!({"metadata": {"name": name}, "stringData": data});
        let patched = self.patch(&format!("{secrets}/{name}"), &secret);
        patched.or_else(|_| self.create(&secrets, &secret)).map(drop)
    }

    pub(super) fn get(&self, path: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.request("GET", path, None)?)?)
    }

    pub(super) fn create(&self, path: &str, object: &Value) -> Result<Value> {
        Ok(serde_json::from_str(&self.request("POST", path, Some(object))?)?)
    }

    pub(super) fn patch(&self, path: &str, changes: &Value) -> Result<Value> {
        Ok(serde_json::from_str(&self.request("PATCH", path, Some(changes))?)?)
    }

    pub(super) fn delete(&self, path: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.request("DELETE", path, None)?)?)
    }

    /// Returns a command that prints a line of JSON for each change to the objects at `path`.
    pub(super) fn watch(&self, path: &str) -> Command {
        let mut curl = self.authenticate(&format!("{path}?watch=true&resourceVersion=0&timeoutSeconds=86400"));
        curl.args(["--no-buffer", "--max-time", "86400"]);
        curl
    }

    fn authenticate(&self, path: &str) -> Command {
        let mut curl = curl(&format!("https://{HOST_ADDRESS}:6443{path}"));
        curl.args(["--oauth2-bearer", TOKEN, "--cacert"]);
        curl.arg(&self.authority.certificate);
        curl
    }

    fn request(&self, method: &str, path: &str, body: Option<&Value>) -> Result<String> {
        let content_type = if method == "PATCH" { "merge-patch+json" } else { "json" };
        let mut curl = self.authenticate(path);
        curl.args(["--request", method]);
        if let Some(body) = body {
            let header = format!("Content-Type: application/{content_type}");
            curl.args(["--header", &header, "--data-raw", &body.to_string()]);
        }
        let output = curl.output()?;
        let [body, error] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes).into_owned());
        ensure!(output.status.success(), "{method} {path} failed: {error}{body}");
        Ok(body)
    }
}

/// Returns a command that prints the response body, and fails if the status is 400 or higher.
pub(super) fn curl(url: &str) -> Command {
    let mut curl = Command::new("curl");
    curl.args([
        "--disable",
        "--silent",
        "--show-error",
        "--fail-with-body",
        "--max-time",
        "30",
        url,
    ]);
    curl
}

pub(super) fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

pub(super) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// The address of the Service `kubernetes`, which is the first in its range.
const SERVICE_ADDRESS: &str = "10.97.0.1";
/// The administrator's token. It can be fixed, because no process outside the check's network namespace can connect.
const TOKEN: &str = "kubernetes-check";
const ETCD: &str = "--listen-client-urls=http://127.0.0.1:2379 --advertise-client-urls=http://127.0.0.1:2379 \
    --listen-peer-urls=http://127.0.0.1:2380";
const API_SERVER: &str = "--etcd-servers=http://127.0.0.1:2379 --authorization-mode=RBAC \
    --service-account-issuer=kubernetes-check --kubelet-preferred-address-types=InternalIP";
const SINGLE_INSTANCE: &str = "--leader-elect=false --secure-port=0";
/// A busy machine must not make the only node unavailable.
const CONTROLLER_MANAGER: &str = "--node-monitor-grace-period=5m";
const START_TIMEOUT: Duration = Duration::from_secs(300);
