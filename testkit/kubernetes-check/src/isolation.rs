//! The chart's scenarios for sharing a Kubernetes cluster: resource quotas, the metrics port and distinct cluster IDs.

use anyhow::{Result, ensure};

use super::chart::{SECURED, bootstrap};
use super::control_plane::{ControlPlane, text};
use super::helm::{self, apply, deploy, helm, wait_for_rollout};
use super::namespace::Namespace;
use super::traffic::Client;
use super::{command, expect_failure};

/// Every Job has limits and the configured metadata, and only named peers reach the metrics port.
pub(super) fn lint(plane: &ControlPlane) -> Result<()> {
    let render = |values: &str| {
        let manifests = command::capture(&mut helm(&format!(
            "template {} {values}",
            plane.programs.chart.display()
        )))?;
        anyhow::Ok(Vec::from_iter(manifests.split_whitespace()).join(" "))
    };
    for (values, expected) in [
        ("jobs.protectClaims=true", "limits: cpu: 500m memory: 512Mi"),
        ("jobs.resources=null", "limits: cpu: 500m memory: 512Mi"),
        ("jobs.resources.limits.memory=3Gi", "limits: cpu: 500m memory: 3Gi"),
        ("jobs.nodeSelector.pool=tools", "nodeSelector: pool: tools"),
        ("jobs.labels.team=a", "team: a"),
        ("jobs.annotations.team=a", "team: a"),
        ("jobs.podLabels.team=a", "team: a"),
        ("jobs.podAnnotations.team=a", "team: a"),
    ] {
        let manifests = render(&format!("{SECURED} --set scaling.previousBrokers=4,{values}"))?;
        let job_count = manifests.matches("kind: Job ").count();
        let found = manifests.matches(expected).count();
        ensure!(
            job_count > 0 && found == job_count,
            "with {values}, {found} of {job_count} Jobs have `{expected}`"
        );
    }
    let policy = render("-s templates/networkpolicy.yaml")?;
    ensure!(
        !policy.contains("9404") && policy.matches("ports:").count() == 1,
        "{policy}"
    );
    let policy = render(&format!("{SECURED} -s templates/networkpolicy.yaml"))?;
    ensure!(policy.contains("- port: 9404 from: - namespaceSelector:"), "{policy}");
    Ok(())
}

/// Upgrades work under a quota on limits. A cluster keeps its ID with its volumes, and a new one of the same name has another.
pub(super) fn run(plane: &ControlPlane) -> Result<()> {
    const LIMITS: &str = "--set brokers.resources.limits.cpu=1,brokers.resources.limits.memory=1Gi";
    let namespace = &mut Namespace::create(plane, "quota")?;
    namespace
        .kubectl("create quota limits --hard=limits.cpu=8,limits.memory=8Gi,requests.cpu=8,requests.memory=8Gi")?;
    let client = Client::new(namespace, "client", &bootstrap(namespace), "")?;
    let cluster_id = || anyhow::Ok(text(&client.status()?["clusterId"]).to_owned());
    deploy(namespace, LIMITS)?;
    let first_id = cluster_id()?;
    deploy(namespace, LIMITS)?;

    namespace.kubectl("scale statefulset klamm-broker --replicas=2")?;
    let shrink = format!("{LIMITS} --set brokers.replicas=2,controllers.allowRemoval=true");
    expect_failure(apply(namespace, &shrink), "would remove stopped brokers")?;
    namespace.kubectl("scale statefulset klamm-broker --replicas=3")?;
    wait_for_rollout(namespace)?;

    for (options, keeps_id) in [("", true), ("--set brokers.persistence.enabled=false", false)] {
        helm::run(namespace, "uninstall klamm")?;
        namespace.wait_for("the pods to stop", |namespace| {
            Ok(!namespace.pods.current().any(|pod| pod.is_node()))
        })?;
        deploy(namespace, &format!("{LIMITS} {options}"))?;
        let id = cluster_id()?;
        ensure!(
            (id == first_id) == keeps_id,
            "the ID was {first_id}, and is {id} after an installation with `{options}`"
        );
    }
    Ok(())
}
