//! Commands that meet a broker with stale metadata, a stopped broker, another tool's moves, or topics that ACLs hide.

use klamm_types::NodeId;

use super::cluster::{sleep, with_dedicated_controller};
use crate::clients::reassignment_json;

#[test]
fn a_broker_that_the_first_bootstrap_server_does_not_know_is_drained() {
    with_dedicated_controller("", async |cluster, tools| {
        cluster.host(1).disk.set_capacity(Some(0));
        sleep(30).await;
        cluster.start(&[4]).await;
        tools.succeed("topics --create --topic t --replica-assignment 4").await;
        cluster
            .wait_until(|cluster| !cluster.image().cluster.is_active(NodeId(1)))
            .await;
        assert_eq!(tools.succeed("topics --list").await.trim(), "", "broker 1 is stale");
        for _ in 0..8 {
            tools
                .check("brokers decommission 4 --dry-run", 0, &["Plan: copy 1 replica"])
                .await;
        }
        tools
            .check("brokers decommission 4", 0, &["Done: 1 move", "Broker 4 is empty."])
            .await;
        assert_eq!(cluster.replicas("t")[4], 0);
    });
}

#[test]
fn a_dead_broker_whose_only_topic_is_hidden_stays_registered() {
    let authorizer = "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\n\
                      allow.everyone.if.no.acl.found=true\n";
    with_dedicated_controller(authorizer, async |cluster, tools| {
        tools.fill("secret", "3", 10).await;
        tools
            .succeed("acls --add --allow-principal User:owner --operation All --topic secret")
            .await;
        cluster.kill(3);
        sleep(15).await;
        for line in ["brokers decommission 3", "balance status", "balance apply"] {
            tools.check(line, 1, &["Describe"]).await;
        }
        assert!(cluster.image().cluster.broker(NodeId(3)).is_some());
    });
}

#[test]
fn the_status_names_a_stopped_broker_without_replicas() {
    with_dedicated_controller("", async |cluster, tools| {
        tools.fill("t", "1,2", 10).await;
        cluster.kill(3);
        sleep(15).await;
        let expected = ["State:           blocked", "Broker 3 (fenced) has no replicas"];
        tools.check("balance status", 0, &expected).await;
        tools.succeed("brokers decommission 3").await;
        assert_eq!(tools.status().await["state"], "balanced");
    });
}

#[test]
fn the_reassignment_of_another_tool_is_counted_and_comes_with_the_command_that_cancels_it() {
    with_dedicated_controller("", async |cluster, tools| {
        tools.fill("t", "1", 200).await;
        tools.write("/move.json", &reassignment_json("t", &[3]));
        tools
            .succeed("reassign-partitions --execute --reassignment-json-file /move.json --throttle 1000")
            .await;
        cluster.kill(3);
        sleep(15).await;
        assert!(tools.status().await["remainingBytes"].as_u64() > Some(100_000));
        let advice = ["klamm reassign-partitions --cancel"];
        let output = tools.check("brokers decommission 1 --timeout 20", 2, &advice).await;
        assert!(!output.contains("balance cancel"), "{output}");
        tools.check("balance cancel", 0, &advice).await;
    });
}
