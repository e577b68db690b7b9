//! Tests `kafka-leader-election`. The expected messages are those of Kafka 4.3.1.

use super::cluster::with_cluster;

#[test]
fn election_results_are_reported_per_partition() {
    with_cluster(|cluster| async move {
        cluster.create_topic("t", "1,2").await;
        let elect = |which: &str| format!("leader-election --election-type preferred {which}");
        assert_eq!(cluster.output(&elect("--all-topic-partitions")).await, "");
        assert_eq!(
            cluster.output(&elect("--topic t --partition 1")).await,
            "Valid replica already elected for partitions t-1\n"
        );
        cluster.write(
            "/partitions",
            r#"{"partitions":[{"topic":"t","partition":0},{"topic":"t","partition":7}]}"#,
        );
        let output = cluster.run(&elect("--path-to-json-file /partitions")).await;
        assert_eq!(
            output.out,
            "Valid replica already elected for partitions t-0\nError completing leader election (PREFERRED) for \
             partition: t-7: org.apache.kafka.common.errors.UnknownTopicOrPartitionException: No such partition as t-7\n"
        );
        assert_eq!(
            (output.err.as_str(), output.code),
            ("1 replica(s) could not be elected\n", 1)
        );
    });
}
