//! Runs Helm with the chart, and waits for the rollouts that it starts.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use serde_json::Value;

use super::control_plane::items;
use super::namespace::Namespace;
use super::{Process, command, scratch};

/// Returns a Helm command. `arguments` are separated by spaces.
pub(super) fn helm(arguments: &str) -> Command {
    let mut helm = Command::new("helm");
    helm.args(arguments.split_whitespace());
    helm
}

/// Installs or upgrades the release `klamm`, and waits until its hooks have run and all its pods are current and ready.
pub(super) fn deploy(namespace: &mut Namespace<'_>, options: &str) -> Result<()> {
    apply(namespace, options)?;
    wait_for_rollout(namespace)
}

/// Installs or upgrades the release `klamm`, and waits only for its hooks.
pub(super) fn apply(namespace: &mut Namespace<'_>, options: &str) -> Result<()> {
    apply_chart(namespace, &namespace.plane.programs.chart, options)
}

pub(super) fn apply_chart(namespace: &mut Namespace<'_>, chart: &Path, options: &str) -> Result<()> {
    let chart = chart.display();
    let arguments = format!("upgrade --install klamm {chart} --reset-values --timeout=10m {SMALL_REQUESTS} {options}");
    run(namespace, &arguments)
}

/// Applies the output of `helm template` by Argo CD's rules: upgrade hooks also run for the first installation, and the
/// later hooks wait until all objects are healthy.
pub(super) fn sync(namespace: &mut Namespace<'_>, options: &str) -> Result<()> {
    let source = namespace.plane.programs.chart.display();
    let name = namespace.name;
    let template = format!("template klamm {source} --namespace {name} {SMALL_REQUESTS} {options}");
    let manifests = command::capture(&mut helm(&template))?
        .replace("hook: pre-upgrade", "hook: pre-install,pre-upgrade")
        .replace("hook: post-upgrade", "hook: post-install,post-upgrade");
    let chart = scratch(&format!("{name}-rendered"));
    fs::create_dir_all(chart.join("templates"))?;
    fs::write(
        chart.join("Chart.yaml"),
        "apiVersion: v2\nname: klamm\nversion: 1.0.0\n",
    )?;
    fs::write(chart.join("manifests"), manifests)?;
    fs::write(chart.join("templates/all.yaml"), r#"{{ .Files.Get "manifests" }}"#)?;
    run(
        namespace,
        &format!("upgrade --install klamm {} --wait", chart.display()),
    )?;
    wait_for_rollout(namespace)
}

/// Runs Helm in the namespace. The pods' events start again with each command.
pub(super) fn run(namespace: &mut Namespace<'_>, arguments: &str) -> Result<()> {
    namespace.report(&format!("helm {}", arguments.replace(SMALL_REQUESTS, "...")));
    namespace.pods.update()?;
    namespace.pods.events.clear();
    let name = namespace.name;
    let mut command = helm(&format!("{arguments} --namespace {name}"));
    let mut process = Process::start(&format!("{name}-helm"), &mut command)?;
    namespace.wait_for("helm", |_| Ok(process.outcome()?.is_some()))?;
    ensure!(
        process.outcome()? == Some(true),
        "helm failed:\n{}",
        process.last_lines()
    );
    Ok(())
}

pub(super) fn wait_for_rollout(namespace: &mut Namespace<'_>) -> Result<()> {
    let path = format!("/apis/apps/v1/namespaces/{}/statefulsets", namespace.name);
    namespace.wait_for("the rollout", |namespace| {
        let mut nodes = namespace.pods.current().filter(|pod| pod.is_node());
        Ok(nodes.all(|pod| pod.is_ready()) && items(&namespace.plane.get(&path)?["items"]).all(is_rolled_out))
    })?;
    namespace.expect_no_failed_hook()
}

fn is_rolled_out(set: &Value) -> bool {
    let status = &set["status"];
    let counts = ["replicas", "readyReplicas", "updatedReplicas"];
    status["observedGeneration"] == set["metadata"]["generation"]
        && counts.iter().all(|count| status[count] == set["spec"]["replicas"])
}

/// Lets the pods of several clusters fit on a small machine.
const SMALL_REQUESTS: &str = "--set brokers.resources.requests.cpu=10m,brokers.resources.requests.memory=64Mi \
    --set controllers.resources.requests.cpu=10m,controllers.resources.requests.memory=64Mi";
