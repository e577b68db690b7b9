//! Tests `kafka-log-dirs --explain`.

use klamm_io::sim::{Fault, FaultKind};

use super::cluster::{with_cluster, with_log_dirs};
use crate::assertions::AssertText;

#[test]
fn disk_usage_is_explained_with_a_working_command() {
    with_cluster(|cluster| async move {
        for topic in ["compacted", "orders", "small"] {
            let create = format!(
                "topics --create --partitions 2 --replication-factor 3 --topic {topic} --config segment.bytes=1048576"
            );
            cluster.output(&create).await;
        }
        for (topic, records) in [("compacted", 8000), ("orders", 5000), ("small", 10)] {
            let load = format!(
                "producer-perf-test --topic {topic} --num-records {records} --record-size 1000 --throughput -1 \
                 --command-property acks=all"
            );
            cluster.output(&load).await;
        }
        let policy = "configs --alter --entity-type topics --entity-name compacted --add-config cleanup.policy=compact";
        cluster.output(policy).await;
        let output = cluster.output("log-dirs --explain --topic-list small").await;
        output.assert_lacks("orders");
        output.assert_lacks("To free the most space");
        let output = cluster.output("log-dirs --explain --broker-list 1,2,3").await;
        assert_eq!(
            output.lines().filter(|line| line.starts_with("Broker ")).count(),
            3,
            "{output}"
        );
        let advice = output
            .lines()
            .find_map(|line| line.split_once("kafka-configs.sh "))
            .expect(&output)
            .1;
        assert!(advice.contains("--entity-name orders "), "{output}");
        let (_, change) = advice.split_once(" --alter").unwrap();
        cluster.output(&format!("configs --alter{change}")).await;
    });
}

#[test]
fn an_offline_directory_is_not_shown_as_full() {
    with_log_dirs(&["/log", "/second"], |cluster| async move {
        cluster
            .host(2)
            .disk
            .inject(Fault::on_every_change(FaultKind::Io).on_path("/second"));
        klamm_io::time::sleep(std::time::Duration::from_secs(70)).await;
        let output = cluster.output("log-dirs --explain --broker-list 2").await;
        output.assert_contains("Broker 2, /second: offline or hung");
    });
}
