//! Tests the page of mirrors, the mark on mirrored topics, and the metrics that the alerts for mirrors use.

use klamm_testkit::ClusterNode;

use super::console_node::{ConsoleNode, eventually};
use super::roles::User;
use crate::process::{format_storage_for_cluster, klamm};

#[test]
fn the_mirrors_page_shows_the_lag_of_the_topics_that_the_visitor_may_describe() {
    let dir = tempfile::tempdir().unwrap();
    let mut source = ClusterNode::new(dir.path(), klamm, 1, "broker,controller");
    source.configure(&format!("controller.quorum.voters=1@{}", source.controller()));
    format_storage_for_cluster("AQEBAQEBAQEBAQEBAQEBAQ", &source.config, &[]);
    source.start();
    for line in [
        "topics --create --topic hidden-topic",
        "topics --create --topic orders",
        "verifiable-producer --topic orders --max-messages 1",
    ] {
        assert!(source.tool(line).output().unwrap().status.success(), "{line}");
    }
    let console = ConsoleNode::start(
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\nsuper.users=User:ANONYMOUS\n\
         klamm.console.users=admin\nklamm.console.acl.users=bob\nklamm.mirror.sync.interval.ms=200",
    );
    console.run("acls --add --allow-principal User:bob --operation Describe --topic orders");
    console.run(&format!("mirror create copy --source {}", source.broker()));
    let bob = User::log_in(&console, "bob");
    bob.get("/mirrors").check(403, &["permission on the cluster"]);
    bob.get("/topics").check(200, &["mirrored"]);
    bob.get("/topics/orders").check(200, &["is read-only until"]);

    console.run("acls --add --allow-principal User:bob --operation Describe --operation DescribeConfigs --cluster");
    let page = eventually("the mirror has caught up", || {
        Some(bob.get("/mirrors")).filter(|page| ["healthy", "100%"].iter().all(|word| page.plain_text().contains(word)))
    });
    assert_eq!(page.rows()[0][..4], ["orders", "mirroring", "1", "0"]);
    assert!(!page.text().contains("hidden-topic"));

    let served = console.metrics();
    let alerts = include_str!("../../../../config/monitoring/service-alerts.yml");
    for metric in alerts
        .split([' ', '(', ')', '['])
        .filter(|word| word.starts_with("klamm_mirror_"))
    {
        assert!(served.contains(&format!("\n{metric}{{")), "{metric} is not served");
    }
}
