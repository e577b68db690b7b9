//! The chart's scenarios in which a mistake would cost data, durability or the quorum.

use std::time::Duration;
use std::{fs, thread};

use anyhow::{Result, ensure};

use super::chart::{bootstrap, expect_members};
use super::control_plane::ControlPlane;
use super::helm::{self, apply, deploy, wait_for_rollout};
use super::namespace::Namespace;
use super::traffic::Client;
use super::{expect_failure, expect_text};

/// Two pods that return with empty volumes must not found a quorum, and the runbook must bring the records back.
pub(super) fn lost_quorum(plane: &ControlPlane) -> Result<()> {
    let namespace = &mut Namespace::create(plane, "lost-quorum")?;
    deploy(namespace, "")?;
    let client = Client::new(namespace, "client", &bootstrap(namespace), "")?;
    write_records(namespace, &client)?;
    PODS.iter().try_for_each(|name| namespace.crash(name))?;
    for name in &PODS[..2] {
        fs::remove_dir_all(namespace.volume_directory(name).join("log"))?;
        namespace.unblock(name)?;
    }
    wait_for_output(namespace, PODS[0], "the state of node 2 is unknown")?;
    namespace.unblock(PODS[2])?;
    wait_for_output(namespace, PODS[0], "node 2 has metadata")?;

    apply(namespace, "--set controllers.recovery=true")?;
    namespace.pods.expect_kill(PODS[2]);
    namespace.kubectl("delete pod -l app.kubernetes.io/instance=klamm --grace-period=10 --timeout=2m")?;
    for name in PODS {
        wait_for_output(namespace, name, "the node does not start")?;
    }
    for step in [
        "inspect --save /tmp/reports",
        "recover --reports /tmp/reports --lost 0,1 --execute",
    ] {
        let line = format!("klamm quorum {step} --config /tmp/klamm/server.properties");
        namespace.exec(PODS[2], &Vec::from_iter(line.split(' ')))?;
    }
    deploy(namespace, "")?;
    expect_members(&client.status()?, &[0, 1, 2], &[0, 1, 2])?;
    read_records(&client)
}

/// The only ready broker must wait for one that is still starting, because without volumes it has the only copy.
pub(super) fn last_ready_broker(plane: &ControlPlane) -> Result<()> {
    const VALUES: &str = "--set brokers.replicas=2,brokers.persistence.enabled=false \
        --set controllers.dedicated=true,controllers.replicas=1 --set config.default\\.replication\\.factor=2";
    let namespace = &mut Namespace::create(plane, "last-ready")?;
    deploy(namespace, VALUES)?;
    let client = Client::new(namespace, "client", &bootstrap(namespace), "")?;
    write_records(namespace, &client)?;
    namespace.delete(PODS[0])?;
    let last = plane.delete(&namespace.path(&format!("pods/{}", PODS[1])))?;
    // The hook must also wait while its queries time out.
    thread::sleep(Duration::from_secs(3));
    namespace.signal(PODS[1], "STOP")?;
    thread::sleep(Duration::from_secs(26));
    namespace.signal(PODS[1], "CONT")?;
    namespace.wait_until_gone(&last)?;
    namespace.wait_for_ready(3)?;
    client.status()?;
    read_records(&client)?;
    namespace.expect_no_failed_hook()
}

/// An invalid value must abort the upgrade. Without the hooks, it must reach only the first pod that is replaced.
pub(super) fn invalid_property(plane: &ControlPlane) -> Result<()> {
    const INVALID: &str = r"--set config.log\.retention\.hours=7d";
    let namespace = &mut Namespace::create(plane, "invalid-property")?;
    deploy(namespace, "")?;
    expect_failure(apply(namespace, INVALID), "pre-upgrade hooks failed")?;
    ensure!(
        namespace.pods.all().any(|pod| pod.output().contains("7d")),
        "no Job has logged the value"
    );
    namespace.block(PODS[2])?;
    apply(namespace, &format!("{INVALID} --no-hooks"))?;
    namespace.wait_for("the update to stall", |namespace| {
        Ok(namespace
            .pod(PODS[2])
            .is_ok_and(|pod| pod.object["status"]["phase"] == "Pending"))
    })?;
    namespace.crash(PODS[0])?;
    namespace.unblock(PODS[0])?;
    wait_for_output(namespace, PODS[0], "Kafka Server started")?;
    helm::run(namespace, "rollback klamm 1")?;
    namespace.unblock(PODS[2])?;
    wait_for_rollout(namespace)
}

/// A cluster that grows to three brokers must become as durable as one that was installed with three.
pub(super) fn growth(plane: &ControlPlane) -> Result<()> {
    const VALUES: &str = r"--set config.offsets\.topic\.num\.partitions=4";
    let namespace = &mut Namespace::create(plane, "growth")?;
    deploy(namespace, &format!("{VALUES} --set brokers.replicas=1"))?;
    let client = Client::new(namespace, "client", &bootstrap(namespace), "")?;
    write_records(namespace, &client)?;
    read_records(&client)?;
    deploy(namespace, VALUES)?;
    expect_text(
        &client.run("topics --describe --topic __consumer_offsets")?,
        "ReplicationFactor: 3",
    )?;
    client.run("topics --create --topic new")?;
    expect_text(&client.run("topics --describe --topic new")?, "min.insync.replicas=2")?;
    client.run("configs --alter --entity-type brokers --entity-default --add-config min.insync.replicas=1")?;
    deploy(namespace, VALUES)?;
    expect_text(&client.run("topics --describe --topic new")?, "min.insync.replicas=1")?;
    apply(namespace, &format!(r"{VALUES} --set config.min\.insync\.replicas=3"))?;
    wait_for_rollout(namespace)?;
    expect_text(&client.run("topics --describe --topic new")?, "min.insync.replicas=3")
}

fn write_records(namespace: &Namespace<'_>, client: &Client) -> Result<()> {
    client.run("topics --create --topic orders --partitions 3")?;
    let produce = "seq 1000 | /mnt/klamm/chart/admin.sh console-producer --topic orders";
    namespace.exec(PODS[0], &["bash", "-c", produce]).map(drop)
}

fn read_records(client: &Client) -> Result<()> {
    let text = client
        .run("console-consumer --topic orders --group shop --from-beginning --max-messages 1000 --timeout-ms 60000")?;
    let mut values: Vec<u32> = text.lines().filter_map(|line| line.parse().ok()).collect();
    values.sort_unstable();
    ensure!(
        values.iter().copied().eq(1..=1000),
        "read {} of 1000 records",
        values.len()
    );
    Ok(())
}

fn wait_for_output(namespace: &mut Namespace<'_>, name: &str, expected: &str) -> Result<()> {
    namespace.wait_for(&format!("`{expected}` from {name}"), |namespace| {
        Ok(namespace.pod(name).is_ok_and(|pod| pod.output().contains(expected)))
    })
}

const PODS: [&str; 3] = ["klamm-broker-0", "klamm-broker-1", "klamm-broker-2"];
