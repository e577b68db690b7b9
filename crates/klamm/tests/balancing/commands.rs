//! `klamm balance` and `klamm brokers maintenance` on a healthy cluster.

use std::path::Path;

use super::cluster::{sleep, with_cluster};

#[test]
fn a_cluster_grows_from_three_to_five_brokers_and_shrinks_under_load() {
    with_cluster("min.insync.replicas=2\n", async |cluster, tools| {
        tools.fill("t", &["1:2:3,2:3:1,3:1:2"; 5].join(","), 20).await;
        tools.check("balance apply", 0, &["No moves are needed."]).await;
        let steps = async {
            cluster.start(&[4, 5]).await;
            tools
                .check(
                    "balance plan",
                    0,
                    &["15 -> 9", "replicas per topic", "Plan: copy 18 replicas"],
                )
                .await;
            assert_eq!(cluster.replicas("t"), [15, 15, 15, 0, 0]);
            tools.check("balance apply", 0, &["Done: "]).await;
            assert_eq!((cluster.replicas("t"), cluster.leaders("t")), (vec![9; 5], vec![3; 5]));
            assert_eq!(cluster.balancing_configs(), [""; 0]);
            assert_eq!(tools.status().await["state"], "balanced");

            for _ in 0..2 {
                tools
                    .check(
                        "brokers decommission 4 5",
                        0,
                        &["Broker 4 is empty.", "Broker 5 is empty."],
                    )
                    .await;
            }
            assert_eq!(
                (cluster.replicas("t"), cluster.leaders("t")),
                (vec![15, 15, 15, 0, 0], vec![5, 5, 5, 0, 0])
            );
            [4, 5].into_iter().for_each(|id| cluster.kill(id));
            let unregistered = [
                "Broker 4 has no replicas and is no longer registered.",
                "Broker 5 has no",
            ];
            tools
                .check("brokers decommission 4 5 --wait-for-stop", 0, &unregistered)
                .await;
            let unknown = [
                "Broker 4 is not registered",
                "Broker 5 is not",
                "The brokers are 1, 2, 3.",
            ];
            tools.check("brokers decommission 4,5", 0, &unknown).await;
            assert_eq!(cluster.image().cluster.brokers.len(), 3);

            // A broker that returns with a decommissioned ID does not stay cordoned.
            cluster.start(&[4]).await;
            tools.succeed("balance apply").await;
            assert!(cluster.replicas("t")[3] >= 11, "{:?}", cluster.replicas("t"));
        };
        tools.with_writes("t", 15, 100, steps).await;
    });
}

#[test]
fn a_saved_plan_is_a_reassignment_file() {
    with_cluster("", async |cluster, tools| {
        tools.fill("t", "1,1,1", 10).await;
        let plan = tools.succeed("balance plan --json --output /plan.json").await;
        let plan: serde_json::Value = serde_json::from_str(&plan).unwrap();
        assert_eq!(plan["brokers"][0]["after"]["replicas"], 1, "{plan}");
        let saved = String::from_utf8(tools.0.disk.read(Path::new("/plan.json")).unwrap()).unwrap();
        tools.write("/edited.json", &format!("\u{feff}\r\n{}\r\n", saved.trim_end()));
        tools
            .check(
                "balance apply --reassignment-json-file /edited.json",
                0,
                &["Done: 2 moves"],
            )
            .await;
        tools
            .check(
                "balance apply --reassignment-json-file /plan.json",
                0,
                &["No moves are needed."],
            )
            .await;
        tools
            .check(
                "reassign-partitions --verify --reassignment-json-file /plan.json",
                0,
                &["is completed"],
            )
            .await;
        assert_eq!(cluster.replicas("t"), [1; 3]);

        tools.write(
            "/wider.json",
            r#"{"version":1,"partitions":[{"topic":"t","partition":0,"replicas":[1,2]}]}"#,
        );
        tools
            .check(
                "balance apply --reassignment-json-file /wider.json",
                1,
                &["nothing was changed", "t-0"],
            )
            .await;
    });
}

#[test]
fn mistakes_in_the_command_line_are_explained() {
    with_cluster("", async |cluster, tools| {
        tools.write("/broken.json", "{");
        tools.write("/misspelled.json", r#"{"version":1,"partitons":[]}"#);
        for (line, message) in [
            ("balance aply", "a similar subcommand exists: 'apply'"),
            ("balance plan extra", "unexpected argument 'extra'"),
            ("balance status --throttle 5000", "unexpected argument '--throttle'"),
            ("balance apply --throttle 0", "the minimum is 1000"),
            ("balance apply --disk-limit 101", "the maximum is 100"),
            ("balance plan --goals speed", "[possible values: capacity, "),
            ("balance plan --broker 9", "Broker 9 is not registered."),
            (
                "balance apply --reassignment-json-file /missing.json",
                "Cannot read /missing.json",
            ),
            ("balance apply --reassignment-json-file /broken.json", ""),
            (
                "balance apply --reassignment-json-file /misspelled.json",
                "has no \"partitions\" list",
            ),
            ("brokers decommission", "were not provided:\n  <ID>..."),
            ("brokers decommission one", "invalid value 'one' for '<ID>...'"),
            (
                "brokers decommission 1 --log-dir /other",
                "Broker 1 has no log directory /other. It has /log.",
            ),
            ("brokers maintenance 9", "Broker 9 is not registered."),
        ] {
            tools.check(line, 1, &[message]).await;
        }
        assert_eq!(cluster.balancing_configs(), [""; 0]);
    });
}

#[test]
fn a_broker_in_maintenance_leads_nothing_until_the_maintenance_ends() {
    with_cluster("leader.imbalance.check.interval.seconds=1\n", async |cluster, tools| {
        tools.fill("t", &["1:2:3,2:3:1,3:1:2"; 2].join(","), 10).await;
        tools
            .check(
                "brokers maintenance 3",
                0,
                &["Broker 3 is in maintenance and leads 0 partitions."],
            )
            .await;
        cluster.kill(3);
        cluster.start(&[3]).await;
        sleep(5).await;
        assert_eq!(
            (cluster.leaders("t"), cluster.replicas("t")),
            (vec![3, 3, 0], vec![6; 3])
        );
        assert_eq!(tools.status().await["maintenance"], serde_json::json!([3]));
        tools
            .check(
                "brokers maintenance 3 --end",
                0,
                &["Broker 3 is not in maintenance and leads 2 partitions."],
            )
            .await;
        assert_eq!(
            (cluster.leaders("t"), cluster.balancing_configs()),
            (vec![2; 3], vec![])
        );
    });
}

#[test]
fn the_timeout_includes_connecting() {
    with_cluster("", async |cluster, tools| {
        [1, 2, 3].into_iter().for_each(|id| cluster.kill(id));
        tools
            .check("balance apply --timeout 3", 2, &["Timed out while connecting"])
            .await;
    });
}

#[test]
fn ending_the_maintenance_of_an_unknown_broker_fails() {
    with_cluster("", async |_, tools| {
        tools
            .check("brokers maintenance 55 --end", 1, &["Broker 55 is not registered."])
            .await;
    });
}

#[test]
fn a_resumed_run_does_not_report_its_own_moves_as_blocked() {
    with_cluster("", async |_, tools| {
        tools.fill("t", "1:3", 300).await;
        let drain = "brokers decommission 3 --throttle 4000 --timeout 8";
        tools.check(drain, 2, &["with 1 move"]).await;
        for (line, code) in [(drain, 2), ("balance apply", 0)] {
            let output = tools.check(line, code, &["Continuing 1 move of an earlier run."]).await;
            assert!(!output.contains("cannot move"), "{output}");
        }
    });
}
