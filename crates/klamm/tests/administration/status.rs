//! Tests `klamm status`: its report, and its decisions during a rolling restart.

use std::path::Path;
use std::time::Duration;

use klamm_io::object_store::StoreErrorKind;
use klamm_io::sim::BucketBehavior;
use klamm_io::{ConnectOptions, Disk, Part, time};
use serde_json::{Value, json};

use super::cluster::{SimulatedCluster, with_cluster, with_one_controller, with_properties};

const REPLICATED: &str =
    "topics --create --topic t --partitions 6 --replication-factor 3 --config min.insync.replicas=2";

/// Runs `klamm status` with `options`, and checks its exit code and some lines of its output.
async fn check(cluster: &SimulatedCluster, options: &str, code: u8, expected: &[&str]) {
    let output = cluster.run(&format!("status {options}")).await;
    let text = format!("{}{}", output.out, output.err);
    assert_eq!(output.code, code, "{options}: {text}");
    for expected in expected {
        assert!(text.contains(expected), "{options}: no `{expected}` in:\n{text}");
    }
}

/// Returns whether the cluster is healthy and whether `node` is safe to stop, with node 1 as the only bootstrap server.
async fn verdicts(cluster: &SimulatedCluster, node: i32) -> [Value; 2] {
    let line = format!("status --json --safe-to-stop {node}");
    let status: Value = serde_json::from_str(&cluster.run_at("n1:9092", &line).await.out).unwrap();
    [status["verdict"].clone(), status["safeToStop"]["verdict"].clone()]
}

pub(super) async fn check_readiness(cluster: &SimulatedCluster, id: usize, expected: &str) {
    let net = cluster.io().net;
    let address = (cluster.host(id).ip, 9404).into();
    let mut stream = net.connect(address, &ConnectOptions::default()).await.unwrap();
    let request = b"GET /health/ready HTTP/1.0\r\n\r\n";
    stream.send(&[Part::Bytes(request)]).await.unwrap();
    let mut response = Vec::with_capacity(4096);
    while let Ok(1..) = stream.read_buf(&mut response).await {}
    let response = String::from_utf8_lossy(&response);
    assert!(response.contains(&format!("\r\n\r\n{expected}")), "{response}");
}

#[test]
fn a_healthy_cluster_is_reported_as_text_and_as_json() {
    with_cluster(|cluster| async move {
        cluster.output(REPLICATED).await;
        let version = concat!("Klamm ", env!("CARGO_PKG_VERSION"));
        let lines = [
            "voters 1, 2, 3\n",
            "Partitions: 6 in 1 topics; 0 offline, 0 below min ISR, 0 under-replicated",
            &format!("2       up     {version}  n2:9092  -     2        6         0 "),
            "% used, ",
            "The cluster is healthy.\n",
        ];
        check(&cluster, "--wait-healthy", 0, &lines).await;
        let status: Value = serde_json::from_str(&cluster.output("status --json --safe-to-stop 1").await).unwrap();
        assert_eq!((&status["healthy"], &status["problems"]), (&json!(true), &json!([])));
        assert_eq!(
            status["safeToStop"],
            json!({"node": 1, "safe": true, "verdict": "yes", "reasons": [], "unavoidable": []})
        );
        assert_eq!(
            status["partitions"]["underReplicated"],
            json!({"count": 0, "examples": []})
        );
        assert_eq!(status["quorum"]["voters"][2]["inSync"], true);
        let broker = &status["brokers"][0];
        assert_eq!(broker["impairments"], json!([]));
        assert_eq!((&broker["version"], &broker["replicas"]), (&json!(version), &json!(6)));
        assert_eq!(
            (&broker["disks"][0]["path"], &broker["disks"][0]["online"]),
            (&json!("/log"), &json!(true))
        );

        check(
            &cluster,
            "--safe-to-stop 7",
            1,
            &["Node 7 is neither a registered broker"],
        )
        .await;
        let closed = cluster.run_at("n1:1", "status").await;
        assert!(
            closed.code == 1 && closed.err.contains("connection to n1:1 failed"),
            "{closed:?}"
        );
        check(&cluster, "--timeout 5", 1, &["were not provided:\n  --wait-healthy"]).await;
        check(&cluster, "--safe-to-stop one", 1, &["invalid value 'one'"]).await;
    });
}

#[test]
fn no_second_node_is_safe_to_stop_right_after_a_crash() {
    with_cluster(|mut cluster| async move {
        cluster.output(REPLICATED).await;
        cluster.kill(3);
        let unsafe_lines = [
            "Node 1 is not safe to stop:\n- 6 partitions would be below min.insync.replicas: t-0, t-1, t-2 and 3 more\n",
            "- The quorum would lose its majority: 1 of 3 voters would remain\n",
            "- 6 partitions under-replicated: ",
            "- Voter 3 is not in sync",
        ];
        check(&cluster, "--safe-to-stop 1 --accept-downtime", 2, &unsafe_lines).await;
        time::sleep(Duration::from_secs(30)).await;
        check(&cluster, "--safe-to-stop 1", 2, &unsafe_lines).await;
        check(
            &cluster,
            "",
            2,
            &[
                "The cluster is not healthy:",
                "- Broker 3 is fenced. It does not respond",
            ],
        )
        .await;
        check(&cluster, "--safe-to-stop 3", 0, &["Node 3 is safe to stop."]).await;
        check(
            &cluster,
            "--wait-healthy --timeout 20 --safe-to-stop 3",
            2,
            &["healthy within 20 seconds"],
        )
        .await;

        cluster.kill(2);
        let lines = [
            "Cannot describe the quorum",
            "Broker 2 is unreachable",
            "The health of the cluster is unknown:\n- The metadata of broker 1 may be stale",
            "The verdict is unknown, so treat node 1 as not safe to stop",
        ];
        check(&cluster, "--safe-to-stop 1", 2, &lines).await;
        cluster.kill(1);
        check(
            &cluster,
            "--wait-healthy --timeout 5",
            1,
            &["Cannot read the cluster status from n1:9092"],
        )
        .await;
    });
}

#[test]
fn a_stop_does_not_rely_on_a_dead_broker_that_is_only_demoted() {
    with_one_controller("broker.session.timeout.ms=60000", |mut cluster| async move {
        cluster
            .output("topics --create --topic t --replica-assignment 3:2 --config min.insync.replicas=2")
            .await;
        time::sleep(Duration::from_secs(3)).await;
        cluster.kill(3);
        time::sleep(Duration::from_secs(1)).await;
        let lines = ["Broker 3 is unreachable", "1 partition would go offline: t-0"];
        check(&cluster, "--safe-to-stop 2 --accept-downtime", 2, &lines).await;
    });
}

#[test]
fn a_broker_that_only_clients_cannot_reach_is_reported() {
    with_one_controller("", |cluster| async move {
        cluster.net.refuse(cluster.tools.ip, cluster.host(3).ip);
        let lines = ["Broker 3 is unreachable", "its advertised address n3:9092"];
        check(&cluster, "", 2, &lines).await;
    });
}

#[test]
fn a_stop_does_not_rely_on_a_voter_that_accepts_no_connections() {
    with_cluster(|cluster| async move {
        let status: Value = serde_json::from_str(&cluster.run("status --wait-healthy --json").await.out).unwrap();
        let leader: usize = status["quorum"]["leader"].to_string().parse().unwrap();
        let standby = leader % 3 + 1;
        let other = (leader + 1) % 3 + 1;
        assert_eq!(status["quorum"]["voters"][standby - 1]["reachable"], true);
        for peer in [leader, other] {
            cluster.net.refuse(cluster.host(peer).ip, cluster.host(standby).ip);
        }
        let problem = format!("Voter {standby} is unreachable");
        let lines = [problem.as_str(), "The quorum would lose its majority"];
        let stop_leader = format!("--accept-downtime --safe-to-stop {leader}");
        check(&cluster, &stop_leader, 2, &lines).await;
        check(&cluster, &format!("--safe-to-stop {standby}"), 0, &[]).await;
        cluster.net.heal();
        check(&cluster, &stop_leader, 0, &[]).await;
    });
}

#[test]
fn a_stop_does_not_rely_on_a_follower_that_other_brokers_cannot_reach() {
    with_one_controller("", |cluster| async move {
        cluster.create_topic("t", "2:3").await;
        time::sleep(Duration::from_secs(15)).await;
        cluster.net.refuse(cluster.host(1).ip, cluster.host(3).ip);
        check(&cluster, "--safe-to-stop 2", 0, &[]).await;
        cluster.net.refuse(cluster.host(2).ip, cluster.host(3).ip);
        let lines = ["Broker 3 is impaired: other brokers", "1 partition would go offline"];
        check(&cluster, "--safe-to-stop 2", 2, &lines).await;
        cluster.net.heal();
        check(&cluster, "--safe-to-stop 2", 0, &[]).await;
    });
}

#[test]
fn a_node_is_in_sync_regardless_of_the_other_nodes() {
    with_cluster(|mut cluster| async move {
        cluster.output(REPLICATED).await;
        check(&cluster, "--in-sync 3", 0, &[]).await;
        check(&cluster, "--in-sync 7", 2, &["neither a registered broker nor a voter"]).await;
        check(&cluster, "--in-sync 3 --wait-healthy", 1, &["cannot be used with"]).await;
        cluster.kill(3);
        time::sleep(Duration::from_secs(30)).await;
        check(&cluster, "--in-sync 1", 0, &["The cluster is not healthy"]).await;
        check(
            &cluster,
            "--in-sync 3",
            2,
            &["Node 3 is not in sync: it has not caught up"],
        )
        .await;
    });
}

#[test]
fn waiting_ends_when_the_cluster_has_recovered() {
    with_cluster(|cluster| async move {
        cluster.output(REPLICATED).await;
        cluster.block_inbound(3, true);
        time::sleep(Duration::from_secs(40)).await;
        let repair = async {
            time::sleep(Duration::from_secs(30)).await;
            cluster.block_inbound(3, false);
        };
        let lines = [
            "Waiting: ",
            "0 under-replicated",
            "The cluster is healthy.\nNode 1 is safe to stop.\n",
        ];
        tokio::join!(repair, check(&cluster, "--wait-healthy --safe-to-stop 1", 0, &lines));
    });
}

#[test]
fn a_partition_without_replicas_to_spare_needs_accepted_downtime() {
    with_cluster(|cluster| async move {
        cluster.create_topic("single", "2").await;
        let lines = ["- 1 partition would go offline: single-0\n", "pass --accept-downtime"];
        check(&cluster, "--wait-healthy --safe-to-stop 2", 2, &lines).await;
        check(&cluster, "--safe-to-stop 2 --accept-downtime", 0, &lines[..1]).await;
        check(&cluster, "--safe-to-stop 1", 0, &["Node 1 is safe to stop."]).await;
    });
}

#[test]
fn a_broker_with_stale_metadata_is_neither_trusted_nor_ready() {
    with_properties("klamm.metrics.listeners=0.0.0.0:9404", |cluster| async move {
        cluster.output(REPLICATED).await;
        check_readiness(&cluster, 1, "ready").await;
        let disk = &cluster.host(1).disk;
        disk.set_capacity(Some(0));
        time::sleep(Duration::from_secs(60)).await;
        cluster
            .output_from(2, "topics --create --topic newer --replica-assignment 2:3")
            .await;
        let stale = cluster.output_from(1, "topics --list").await;
        assert_eq!(stale, "t\n");

        let lines = [
            "7 in 2 topics",
            "Broker 1 is fenced, but running",
            "6 partitions would be below min.insync.replicas",
        ];
        check(&cluster, "--safe-to-stop 2", 2, &lines).await;
        assert_eq!(verdicts(&cluster, 1).await, ["no", "yes"]);
        check(&cluster, "--in-sync 1", 2, &["Node 1 is not in sync"]).await;
        check_readiness(&cluster, 1, "not ready: the metadata is stale").await;
        check_readiness(&cluster, 2, "ready").await;

        for id in [2, 3] {
            cluster.net.block(cluster.tools.ip, cluster.host(id).ip);
        }
        assert_eq!(verdicts(&cluster, 1).await, ["unknown"; 2]);
        cluster.net.heal();
        disk.set_capacity(None);
        check(&cluster, "--wait-healthy --timeout 120 --safe-to-stop 2", 0, &[]).await;
        check_readiness(&cluster, 1, "ready").await;
    });
}

#[test]
fn a_broker_without_a_controller_is_ready_unless_it_is_fenced_or_alone() {
    with_properties("klamm.metrics.listeners=0.0.0.0:9404", |mut cluster| async move {
        let quorum = cluster.output("metadata-quorum describe --status").await;
        let leader = quorum.lines().find_map(|line| line.strip_prefix("LeaderId:"));
        let leader: usize = leader.unwrap().trim().parse().unwrap();
        let isolated = leader % 3 + 1;
        let other = (leader + 1) % 3 + 1;
        cluster
            .net
            .partition(&[cluster.host(isolated).ip], &[cluster.host(leader).ip]);
        time::sleep(Duration::from_secs(30)).await;
        check_readiness(&cluster, isolated, "not ready: another broker reports").await;
        check_readiness(&cluster, other, "ready").await;
        cluster.net.heal();
        time::sleep(Duration::from_secs(60)).await;
        check_readiness(&cluster, isolated, "ready").await;

        cluster.kill(leader);
        cluster.kill(other);
        time::sleep(Duration::from_secs(30)).await;
        check_readiness(&cluster, isolated, "not ready: this broker reaches neither").await;
    });
}

#[test]
fn a_missing_permission_is_named_and_prevents_a_verdict() {
    let authorizer = "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\n\
                      allow.everyone.if.no.acl.found=true\nsuper.users=User:node\n\
                      listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:SASL_PLAINTEXT\n\
                      sasl.enabled.mechanisms=PLAIN\nsasl.mechanism.controller.protocol=PLAIN\n\
                      listener.name.controller.plain.sasl.jaas.config=\
                      org.apache.kafka.common.security.plain.PlainLoginModule required \
                      username=node password=secret user_node=secret;";
    with_properties(authorizer, |cluster| async move {
        cluster.output(REPLICATED).await;
        cluster
            .output("acls --add --allow-principal User:* --operation All --cluster --topic t")
            .await;
        assert_eq!(verdicts(&cluster, 2).await, ["yes"; 2]);
        for (denied, permission) in [
            ("DescribeConfigs --topic t", "DescribeConfigs on all topics"),
            ("Describe --topic t", "Describe on all topics"),
            ("DescribeConfigs --cluster", "DescribeConfigs on the cluster"),
            ("Describe --cluster", "Describe on the cluster"),
        ] {
            let host = cluster.tools.ip;
            cluster
                .run(&format!(
                    "acls --add --deny-principal User:* --deny-host {host} --operation {denied}"
                ))
                .await;
            let started_at = cluster.now();
            let lines = ["The verdict is unknown", permission];
            check(&cluster, "--wait-healthy --safe-to-stop 2", 2, &lines).await;
            assert!(cluster.now() - started_at < Duration::from_secs(30));
        }
        check(&cluster, "--in-sync 2", 2, &["so treat node 2 as not in sync"]).await;
    });
}

#[test]
fn maintenance_decommissioning_and_cordons_are_shown() {
    with_cluster(|cluster| async move {
        for line in [
            "brokers decommission 3",
            "brokers maintenance 2",
            "configs --alter --entity-type brokers --entity-name 1 --add-config cordoned.log.dirs=/log",
        ] {
            let output = cluster.run(line).await;
            assert_eq!(output.code, 0, "{line}: {output:?}");
        }
        let lines = [
            "1       up,cordoned ",
            "2       up,maintenance ",
            "3       up,decommissioning",
            "- Broker 1 is cordoned and accepts no new replicas in /log.",
            "`klamm brokers maintenance 2 --end`",
            "- Broker 3 is being decommissioned.",
        ];
        check(&cluster, "", 0, &lines).await;
    });
}

#[test]
fn a_fenced_broker_whose_packets_are_dropped_is_not_taken_for_stopped() {
    with_cluster(|mut cluster| async move {
        cluster.power_off(3);
        time::sleep(Duration::from_secs(30)).await;
        let expected = "- Broker 3 is fenced. It does not respond at n3:9092: if it is running, check the firewall";
        check(&cluster, "", 2, &[expected]).await;
    });
}

#[test]
fn stray_data_is_shown_with_its_size_and_remedy() {
    with_cluster(|mut cluster| async move {
        cluster.kill(3);
        time::sleep(Duration::from_secs(15)).await;
        let stray = Path::new("/log/gone-0.0123456789abcdef0123456789abcdef-stray");
        let disk = &cluster.host(3).disk;
        disk.create_dir_all(stray).unwrap();
        disk.replace(&stray.join("00000000000000000000.log"), &[1; 5000])
            .unwrap();
        // The preallocated size of an index does not count.
        disk.replace(&stray.join("00000000000000000000.timeindex"), &[0; 9000])
            .unwrap();
        cluster.restart(3).await;
        time::sleep(Duration::from_secs(70)).await;
        let expected = "5.0 kB of stray data in 1 directory (/log/*-stray)";
        check(
            &cluster,
            "",
            0,
            &[&format!("- Broker 3 has {expected}"), "recover or delete it"],
        )
        .await;
        let explained = cluster.output("log-dirs --explain").await;
        assert_eq!(explained.matches(expected).count(), 1, "{explained}");
    });
}

#[test]
fn an_outage_of_remote_storage_is_a_problem_until_it_ends() {
    let tiered = "klamm.remote.storage.url=s3://bucket/prefix\nremote.log.manager.task.interval.ms=500\n\
                  rlmm.config.remote.log.metadata.topic.num.partitions=1";
    with_properties(tiered, |cluster| async move {
        let create = "topics --create --topic t --replica-assignment 2:3 --config remote.storage.enable=true \
                      --config segment.bytes=1048576";
        cluster.output(create).await;
        let bucket = cluster.net.bucket("bucket");
        bucket.set_behavior(BucketBehavior {
            outage: Some(StoreErrorKind::Unavailable),
            ..BucketBehavior::default()
        });
        cluster
            .output("producer-perf-test --topic t --num-records 15 --record-size 100000 --throughput -1")
            .await;
        time::sleep(Duration::from_secs(60)).await;
        check(
            &cluster,
            "",
            2,
            &["- Tiered storage on broker 2: requests to the remote storage"],
        )
        .await;
        check(&cluster, "--safe-to-stop 2", 0, &[]).await;
        bucket.set_behavior(BucketBehavior::default());
        check(&cluster, "--wait-healthy --timeout 120", 0, &[]).await;
    });
}
