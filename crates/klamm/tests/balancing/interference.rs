//! Runs that meet writes, failures, full disks, other clients' reassignments and the operator's own throttles.

use std::collections::BTreeMap;
use std::time::Duration;

use klamm_balancer::{Cluster, Observer, Run, RunHolder, RunRequest, RunState, Settings};
use klamm_client::Admin;
use klamm_io::{Disk, time};
use klamm_types::{NodeId, TopicPartition};

use super::cluster::{Tools, sleep, with_cluster};
use crate::clients::reassignment_json;

const SLOW_DRAIN: &str = "brokers decommission 4 --throttle 4000";

async fn set_rate(tools: &Tools, broker: i32, side: &str, rate: u64) {
    tools
        .succeed(&format!(
            "configs --alter --broker {broker} --add-config {side}.replication.throttled.rate={rate}"
        ))
        .await;
}

#[test]
fn a_drain_finishes_although_its_throttle_is_below_the_write_rate() {
    with_cluster("", async |cluster, tools| {
        cluster.start(&[4]).await;
        tools.fill("t", "1:4", 100).await;
        let drain = async { drop(tools.check(SLOW_DRAIN, 0, &["Broker 4 is empty."]).await) };
        tools.with_writes("t", 1, 4000, drain).await;
    });
}

#[test]
fn a_drain_that_the_operators_throttle_stalls_says_so_and_continues_later() {
    with_cluster("", async |cluster, tools| {
        cluster.start(&[4]).await;
        tools.fill("t", "1:2:4", 100).await;
        set_rate(&tools, 3, "follower", 2000).await;
        let steps = async {
            let stall = "broker 3 has its own replication throttle";
            tools
                .check(
                    "brokers decommission 4 --timeout 90",
                    2,
                    &["Stalled: t-0", stall, "Timed out with 1 move"],
                )
                .await;
            tools
                .check(
                    "balance status",
                    0,
                    &["interrupted", "Decommissioning: broker 4", stall],
                )
                .await;
            tools
                .succeed("configs --alter --broker 3 --delete-config follower.replication.throttled.rate")
                .await;
            tools.check("brokers decommission 4", 0, &["Broker 4 is empty."]).await;
        };
        tools.with_writes("t", 1, 4000, steps).await;
        assert!(
            cluster
                .balancing_configs()
                .iter()
                .all(|config| !config.contains("throttle"))
        );
    });
}

#[test]
fn the_operators_throttles_are_restored_after_a_killed_command() {
    with_cluster("", async |cluster, tools| {
        tools.fill("t", "1,1,1", 200).await;
        set_rate(&tools, 1, "leader", 900_000).await;
        tools
            .succeed("configs --alter --topic t --add-config leader.replication.throttled.replicas=[0:1,1:1]")
            .await;
        sleep(1).await;
        let before = cluster.balancing_configs();
        tokio::select! {
            biased;
            _ = tools.run("balance apply --throttle 4000") => panic!("the throttle delays the moves"),
            () = cluster.wait_until(|cluster| cluster.is_moving("t")) => {}
        }
        assert!(
            !cluster.balancing_configs().contains(&before[0]),
            "the rate is lowered during the run"
        );
        tools.succeed("balance apply").await;
        assert_eq!(
            (cluster.replicas("t"), cluster.balancing_configs()),
            (vec![1; 3], before)
        );
    });
}

#[test]
fn an_export_during_a_run_has_only_the_operators_configs() {
    with_cluster("", async |cluster, tools| {
        cluster.start(&[4]).await;
        tools.fill("t", "4,4,4", 200).await;
        set_rate(&tools, 4, "leader", 900_000).await;
        sleep(1).await;
        let export = async || {
            tools.succeed("export /backup.json --only configs,broker-configs").await;
            let file = tools.0.disk.read("/backup.json".as_ref()).unwrap();
            let mut backup: serde_json::Value = serde_json::from_slice(&file).unwrap();
            backup["exported_at"].take();
            backup
        };
        let before = export().await;
        assert!(before.to_string().contains("900000"), "{before}");
        tokio::select! {
            biased;
            _ = tools.run("brokers decommission 4 --throttle 4000") => panic!("the throttle delays the moves"),
            () = cluster.wait_until(|cluster| cluster.is_moving("t")) => {}
        }
        assert_eq!(export().await, before);
    });
}

#[test]
fn the_controller_removes_the_throttles_of_a_command_that_timed_out() {
    with_cluster("", async |cluster, tools| {
        tools.fill("t", "1,1,1", 400).await;
        // These rates are below the balancer's, so the run sets no rate of its own.
        set_rate(&tools, 1, "leader", 10_000).await;
        set_rate(&tools, 2, "follower", 10_000).await;
        set_rate(&tools, 3, "follower", 10_000).await;
        sleep(1).await;
        let before = cluster.balancing_configs();
        tools
            .check(
                "balance apply --goals replicas --timeout 5",
                2,
                &["with 2 moves in progress"],
            )
            .await;
        cluster
            .wait_until(|cluster| cluster.balancing_configs() == before)
            .await;
        assert_eq!(cluster.replicas("t"), [1; 3]);
    });
}

#[test]
fn a_run_that_stops_before_it_has_adopted_any_move_keeps_the_throttles() {
    with_cluster("", async |cluster, tools| {
        tools.fill("t", "1,1,1", 400).await;
        tools
            .check("balance apply --goals replicas --throttle 4000 --timeout 5", 2, &[])
            .await;
        let throttles = || {
            let mut configs = cluster.balancing_configs();
            configs.retain(|config| config.contains("throttled"));
            configs
        };
        let before = throttles();
        let connections = Cluster::for_client(tools.client());
        assert!(before.iter().any(|config| config.contains("throttled.rate")));
        let request = RunRequest {
            holder: RunHolder::Tool,
            settings: Settings::of_cluster(&connections).await.unwrap(),
            target: None,
            ignores_offline: false,
        };
        let mut observer = Observer::new(connections);
        let mut run = Run::new(&mut observer, request);
        assert_eq!(run.step().await.unwrap(), RunState::Advancing);
        Box::pin(run.abandon()).await.unwrap();
        sleep(1).await;
        assert_eq!((run.status().active_moves, throttles()), (2, before));
    });
}

#[test]
fn a_reassignment_that_starts_while_the_throttles_are_being_set_is_not_replaced() {
    with_cluster("", async |cluster, tools| {
        cluster.start(&[4, 5]).await;
        tools.fill("t", "4", 10).await;
        // A move to a stopped broker stays in progress.
        cluster.kill(5);
        sleep(15).await;
        let admin = Admin::new(tools.client());
        admin.reassignments(None).await.unwrap();
        let operator = async {
            let is_record = |config: &String| config.contains("state.throttle");
            while !cluster.balancing_configs().iter().any(is_record) {
                time::sleep(Duration::from_millis(1)).await;
            }
            let targets = BTreeMap::from([(TopicPartition::new("t", 0), Some(vec![5]))]);
            assert!(admin.alter_reassignments(&targets, false).await.unwrap().is_empty());
        };
        let drain = tools.check("brokers decommission 4 --timeout 30", 2, &["still in progress"]);
        tokio::join!(drain, operator);
        assert_eq!(cluster.partitions("t")[0].replicas[..], [NodeId(5), NodeId(4)]);
    });
}

#[test]
fn a_full_disk_is_relieved_once_although_its_space_is_freed_later() {
    with_cluster("", async |cluster, tools| {
        tools.fill("t", &["1"; 10].join(","), 200).await;
        let disk = &cluster.host(1).disk;
        let space = disk.space("/log".as_ref()).unwrap();
        // At 51% of the disk, the run must free about an eighth of the used space to reach 45%.
        disk.set_capacity(Some((space.total - space.usable) * 100 / 51));
        let options = "--broker 1 --disk-limit 50";
        tools
            .check(
                &format!("balance apply {options}"),
                0,
                &["to delete the files", "Done: "],
            )
            .await;
        assert!(
            (6..10).contains(&cluster.replicas("t")[0]),
            "{:?}",
            cluster.replicas("t")
        );
        tools
            .check(&format!("balance plan {options}"), 0, &["No moves are needed."])
            .await;
        let line = "balance apply --broker 1 --disk-limit 10 --exclude-topics t";
        tools
            .check(line, 1, &["No move can start.", "cannot be relieved"])
            .await;
    });
}

#[test]
fn the_status_is_blocked_while_a_new_broker_has_no_space() {
    with_cluster("", async |cluster, tools| {
        tools.fill("t", &["1,2,3"; 4].join(","), 20).await;
        cluster.start(&[4]).await;
        let disk = &cluster.host(4).disk;
        disk.replace("/other".as_ref(), &vec![0; 1_000_000]).unwrap();
        let space = disk.space("/log".as_ref()).unwrap();
        disk.set_capacity(Some((space.total - space.usable) * 100 / 83));
        let expected = ["State:           blocked", "Broker 4 has too few replicas"];
        tools.check("balance status", 0, &expected).await;
        tools.check("balance apply", 1, &["cannot be balanced"]).await;
        disk.set_capacity(None);
        assert_eq!(tools.status().await["state"], "unbalanced");
    });
}

#[test]
fn a_stuck_run_is_cancelled_without_touching_another_reassignment() {
    with_cluster("", async |cluster, tools| {
        tools.fill("t", "1,1,1,1,2,2,3,3", 200).await;
        tools.fill("foreign", "2", 200).await;
        cluster.start(&[4]).await;
        tools.write(
            "/move.json",
            r#"{"version":1,"partitions":[{"topic":"foreign","partition":0,"replicas":[4]}]}"#,
        );
        tools
            .succeed("reassign-partitions --execute --reassignment-json-file /move.json --throttle 1000")
            .await;
        sleep(1).await;
        let mut before = cluster.balancing_configs();
        let operator = async {
            cluster.wait_until(|cluster| cluster.is_moving("t")).await;
            cluster.kill(4);
            sleep(15).await;
            tools
                .check(
                    "balance status",
                    0,
                    &["running in a klamm command", "broker 4 is down", "other"],
                )
                .await;
            tools.check("balance cancel", 0, &["Cancelled "]).await;
        };
        tokio::join!(
            tools.check(
                "balance apply --throttle 4000",
                1,
                &["Stopped by klamm balance cancel."]
            ),
            operator
        );
        assert_eq!(
            (cluster.replicas("t"), cluster.is_moving("foreign")),
            (vec![4, 2, 2, 0], true)
        );
        let mut after = cluster.balancing_configs();
        [&mut before, &mut after]
            .into_iter()
            .for_each(|configs| configs.retain(|config| !config.contains("cancelled")));
        assert_eq!(after, before);
    });
}

#[test]
fn a_move_to_a_broker_that_dies_is_redirected() {
    with_cluster("", async |cluster, tools| {
        cluster.start(&[4, 5]).await;
        tools.fill("t", "1:4", 200).await;
        tools.fill("ballast", "2:3,3:2", 10).await;
        let failure = async {
            cluster.wait_until(|cluster| cluster.replicas("t")[4] == 1).await;
            cluster.kill(5);
        };
        tokio::join!(
            tools.check(
                SLOW_DRAIN,
                0,
                &["Stalled: ", "-0: broker 5 is down", "Broker 4 is empty."]
            ),
            failure
        );
        assert_eq!(cluster.replicas("t")[3..], [0, 0]);
    });
}

#[test]
fn a_disk_that_fills_during_a_run_receives_no_further_replicas() {
    with_cluster("", async |cluster, tools| {
        cluster.start(&[4]).await;
        tools.fill("t", &["4:1"; 48].join(","), 10).await;
        let filling = async {
            cluster.wait_until(|cluster| cluster.is_moving("t")).await;
            let disk = &cluster.host(3).disk;
            disk.replace("/other-data".as_ref(), &vec![1; 8 << 20]).unwrap();
            let space = disk.space("/log".as_ref()).unwrap();
            disk.set_capacity(Some(5 * (space.total - space.usable)));
        };
        let line = "brokers decommission 4 --throttle 40000 --moves-per-broker 1 --disk-limit 10";
        tokio::join!(tools.succeed(line), filling);
        // The first 16 moves to each broker had already started.
        assert_eq!(cluster.replicas("t"), [48, 32, 16, 0]);
    });
}

#[test]
fn a_move_that_another_client_turned_into_an_additional_replica_is_not_cancelled() {
    with_cluster("", async |cluster, tools| {
        tools.fill("t", "1:2", 300).await;
        tools
            .check(
                "brokers decommission 2 --throttle 4000 --timeout 8",
                2,
                &["with 1 move"],
            )
            .await;
        tools.succeed("brokers decommission 2 --cancel").await;
        tools.write("/wider.json", &reassignment_json("t", &[1, 2, 3]));
        tools
            .succeed("reassign-partitions --execute --additional --reassignment-json-file /wider.json")
            .await;
        tools.succeed("balance cancel").await;
        cluster.wait_until(|cluster| !cluster.is_moving("t")).await;
        assert_eq!(cluster.replicas("t"), [1, 1, 1]);
    });
}
