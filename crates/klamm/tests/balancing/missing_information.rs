//! Commands that meet a broker with stale metadata, or topics that ACLs hide.

use klamm_types::NodeId;

use super::cluster::{sleep, with_dedicated_controller};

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
