//! Tests `kafka-transactions` on committed, open and hanging transactions.

use std::time::Duration;

use klamm_client::Producer;
use klamm_io::time;

use super::cluster::{SimulatedCluster, with_cluster};
use crate::clients::{broker_client, keyless_record, transactional_config};

#[test]
fn transactions_are_listed_described_and_terminated() {
    with_cluster(|cluster| async move {
        cluster.create_topic("t", "1").await;
        let committer = producer(&cluster, "teller").await;
        write(&cluster, &committer).await;
        committer.commit().await.unwrap();
        let open = producer(&cluster, "late").await;
        write(&cluster, &open).await;
        time::sleep(Duration::from_secs(2)).await;

        let list = async |filter: &str| {
            let listed = table(&cluster.output(&format!("transactions list {filter}")).await);
            assert_eq!(
                listed[0],
                ["TransactionalId", "Coordinator", "ProducerId", "TransactionState"]
            );
            let mut listed: Vec<_> = listed[1..].iter().map(|row| format!("{} {}", row[0], row[3])).collect();
            listed.sort();
            listed
        };
        assert_eq!(list("").await, ["late Ongoing", "teller CompleteCommit"]);
        assert_eq!(list("--transactional-id-pattern t.*").await, ["teller CompleteCommit"]);
        assert_eq!(
            list("--duration-filter 1000 --transactional-id-pattern l.*").await,
            ["late Ongoing"]
        );
        assert!(list("--duration-filter 10000").await.is_empty());

        let described = table(&cluster.output("transactions describe --transactional-id late").await);
        assert_eq!(described[0].len(), 9);
        let row = &described[1];
        assert_eq!(
            [&row[1], &row[4], &row[5], &row[8]],
            ["late", "Ongoing", "60000", "t-0"]
        );
        assert!((2000..3000).contains(&row[7].parse().unwrap()), "{row:?}");
        let producers = "transactions describe-producers --topic t --partition 0";
        let mut starts: Vec<_> = table(&cluster.output(producers).await)[1..]
            .iter()
            .map(|row| row[5].clone())
            .collect();
        starts.sort();
        assert_eq!(starts, ["2", "None"]);

        let terminate = "transactions forceTerminateTransaction --transactionalId late";
        assert_eq!(cluster.output(terminate).await, "");
        time::sleep(Duration::from_secs(1)).await;
        assert_eq!(list("").await, ["late Empty", "teller CompleteCommit"]);
        write(&cluster, &open).await;
        open.commit().await.unwrap_err();

        let unknown = cluster.run("transactions describe --transactional-id nobody").await;
        let expected = "Failed to describe transaction state of transactional-id `nobody`: DescribeTransactions request for \
                        transactionalId `nobody` failed because the ID could not be found. Enable debug logging for \
                        additional detail.\n";
        assert_eq!((unknown.err.as_str(), unknown.code), (expected, 1));
    });
}

#[test]
fn producers_commit_under_both_transaction_versions() {
    // From transaction version 2 on, every commit or abort bumps the producer epoch.
    for (level, epoch) in [(1, "0"), (2, "3")] {
        with_cluster(|cluster| async move {
            if level == 1 {
                cluster
                    .output("features downgrade --feature transaction.version=1")
                    .await;
                time::sleep(Duration::from_secs(1)).await;
            }
            cluster.create_topic("t", "1").await;
            let committer = producer(&cluster, "teller").await;
            for _ in 0..3 {
                write(&cluster, &committer).await;
                committer.commit().await.unwrap();
            }
            time::sleep(Duration::from_secs(1)).await;
            // Each transaction has one record and one marker.
            assert_eq!(cluster.output("get-offsets --topic t").await, "t:0:6\n");
            let producers = "transactions describe-producers --topic t --partition 0";
            assert_eq!(table(&cluster.output(producers).await)[1][1], epoch);
        });
    }
}

#[test]
fn hanging_transactions_are_found_and_aborted() {
    with_cluster(|cluster| async move {
        cluster.create_topic("t", "1:2").await;
        let open = producer(&cluster, "late").await;
        write(&cluster, &open).await;
        time::sleep(Duration::from_secs(5)).await;
        let find = "transactions find-hanging --broker-id 2 --max-transaction-timeout 0";
        // The coordinator still knows the transaction, so it is not hanging.
        assert_eq!(table(&cluster.output(find).await).len(), 1);
        cluster.output("topics --delete --topic __transaction_state").await;
        time::sleep(Duration::from_secs(20)).await;
        let found = table(&cluster.output(find).await);
        assert_eq!(found.len(), 2);
        assert_eq!(
            [&found[1][0], &found[1][1], &found[1][5], &found[1][7]],
            ["t", "0", "0", "0"]
        );
        assert_eq!(
            table(&cluster.output("transactions find-hanging --topic t").await).len(),
            1
        );

        let abort = "transactions abort --topic t --partition 0";
        let none = cluster.run(&format!("{abort} --start-offset 1")).await;
        let expected = "Could not find any open transactions starting at offset 1 on partition t-0\n";
        assert_eq!((none.err.as_str(), none.code), (expected, 1));
        let stale = format!(
            "{abort} --producer-id {} --producer-epoch -1 --coordinator-epoch 0",
            found[1][2]
        );
        let stale = cluster.run(&stale).await;
        assert!(stale.err.contains("failed due an invalid producer epoch"), "{stale:?}");
        assert_eq!(cluster.output(&format!("{abort} --start-offset 0")).await, "");
        assert_eq!(table(&cluster.output(find).await).len(), 1);
    });
}

async fn producer(cluster: &SimulatedCluster, id: &str) -> Producer {
    let config = transactional_config(id);
    let producer = Producer::new(broker_client(cluster.io(), "n1", 9092), config);
    producer.init_transactions().await.unwrap();
    producer
}

async fn write(cluster: &SimulatedCluster, producer: &Producer) {
    let record = keyless_record("t", None, Some("v".into()));
    producer.send(record, cluster.io().clock.wall().0).await.unwrap();
    producer.flush().await.unwrap();
}

/// Parses a table into rows of cells, without padding.
fn table(text: &str) -> Vec<Vec<String>> {
    let cells = |line: &str| {
        line.trim_end_matches('\t')
            .split('\t')
            .map(|cell| cell.trim().to_owned())
            .collect()
    };
    text.lines().map(cells).collect()
}
