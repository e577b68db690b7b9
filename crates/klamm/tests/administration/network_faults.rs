//! Tests how long network faults between the nodes interrupt writes and transactions.

use std::cell::Cell;
use std::time::Duration;

use klamm_client::{Admin, Client, CoordinatorKey, Producer, ProducerConfig};
use klamm_io::time;

use super::cluster::{SimulatedCluster, with_properties};
use crate::clients::{broker_client, keyless_record, transactional_config};

#[test]
fn a_marker_for_a_fenced_broker_is_resent_to_the_new_leader() {
    with_properties("transaction.state.log.num.partitions=1", |cluster| async move {
        let coordinator = client(&cluster, 1)
            .coordinator(CoordinatorKey::TransactionalId("id"))
            .await
            .unwrap()
            .id as usize;
        let leader = next(coordinator);
        create_topic(&cluster, leader).await;
        let config = transactional_config("id");
        let producer = Producer::new(client(&cluster, coordinator), config);
        producer.init_transactions().await.unwrap();
        write(&cluster, &producer).await;
        // The coordinator's log must commit without the leader, or the marker would not be sent before the fencing.
        let plan = format!(
            r#"{{"version":1,"partitions":[{{"topic":"__transaction_state","partition":0,"replicas":[{coordinator},{}]}}]}}"#,
            next(leader)
        );
        cluster.write("/plan.json", &plan);
        cluster
            .output("reassign-partitions --execute --reassignment-json-file /plan.json")
            .await;
        time::sleep(Duration::from_secs(2)).await;

        // A frozen process keeps its connections open, so only the metadata shows that it is gone.
        cluster.pause(leader);
        // Prevent the producer from sending FindCoordinator to the frozen node.
        cluster.net.reset(cluster.tools.ip, cluster.host(leader).ip);
        time::sleep(Duration::from_millis(10)).await;
        let start = cluster.now();
        producer.commit().await.unwrap();
        assert!(cluster.now() - start < Duration::from_secs(2));
        time::sleep(Duration::from_secs(18)).await;
        let described = cluster
            .output_from(coordinator, "transactions describe --transactional-id id")
            .await;
        assert!(described.contains("CompleteCommit"), "{described}");
        assert!(
            cluster.now() - start < Duration::from_secs(29),
            "the request timeout has not expired"
        );
    });
}

#[test]
fn a_marker_reaches_its_broker_after_a_stale_dns_record() {
    with_properties("transaction.state.log.num.partitions=1", |cluster| async move {
        let key = CoordinatorKey::TransactionalId("id");
        let coordinator = client(&cluster, 1).coordinator(key).await.unwrap().id as usize;
        let leader = next(coordinator);
        create_topic(&cluster, leader).await;
        let producer = Producer::new(client(&cluster, coordinator), transactional_config("id"));
        producer.init_transactions().await.unwrap();
        write(&cluster, &producer).await;
        let name = format!("n{leader}");
        cluster.net.register_name(&name, cluster.host(next(leader)).ip);
        producer.commit().await.unwrap();
        time::sleep(Duration::from_secs(2)).await;
        cluster.net.register_name(&name, cluster.host(leader).ip);
        time::sleep(Duration::from_secs(3)).await;
        let described = cluster.output("transactions describe --transactional-id id").await;
        assert!(described.contains("CompleteCommit"), "{described}");
    });
}

#[test]
fn a_broker_reaches_the_quorum_leader_after_a_stale_dns_record() {
    with_properties("", |mut cluster| async move {
        cluster.start(&[4]).await;
        let quorum = Admin::new(client(&cluster, 1)).describe_quorum().await.unwrap();
        let leader = quorum.unwrap().partition.leader_id as usize;
        let name = format!("n{leader}");
        cluster.net.register_name(&name, cluster.host(next(leader)).ip);
        cluster.net.reset(cluster.host(4).ip, cluster.host(leader).ip);
        time::sleep(Duration::from_secs(1)).await;
        cluster.net.register_name(&name, cluster.host(leader).ip);
        cluster.create_topic("t", &leader.to_string()).await;
        time::sleep(Duration::from_secs(15)).await;
        let published = cluster.node(4).metadata().load();
        assert!(published.image.topics.get_by_name("t").is_some());
    });
}

#[test]
fn slow_name_lookups_do_not_delay_a_controller_failover() {
    let [fast, slow] = [0, 5].map(|delay| {
        let outage = &Cell::new(Duration::ZERO);
        with_properties("connections.max.idle.ms=5000", |mut cluster| async move {
            let quorum = Admin::new(client(&cluster, 1))
                .describe_quorum()
                .await
                .unwrap()
                .unwrap();
            let controller = quorum.partition.leader_id as usize;
            create_topic(&cluster, controller).await;
            // Let the idle connections between the followers close.
            time::sleep(Duration::from_secs(12)).await;
            for id in 1..=3 {
                cluster
                    .net
                    .set_lookup_delay(cluster.host(id).ip, Duration::from_secs(delay));
            }
            cluster.kill(controller);
            let producer = Producer::new(client(&cluster, next(controller)), ProducerConfig::default());
            outage.set(write(&cluster, &producer).await);
        });
        outage.get()
    });
    assert!(
        slow < fast + Duration::from_secs(3),
        "{slow:?}, against {fast:?} with fast lookups"
    );
}

#[test]
fn connections_that_a_firewall_drops_are_replaced() {
    for (properties, expected_seconds) in [
        ("replica.lag.time.max.ms=60000", 3..6),
        ("replica.lag.time.max.ms=60000\nreplica.socket.timeout.ms=15000", 14..18),
        ("replica.lag.time.max.ms=60000\nklamm.self.healing.enable=false", 29..35),
    ] {
        with_properties(properties, |cluster| async move {
            let quorum = Admin::new(client(&cluster, 1))
                .describe_quorum()
                .await
                .unwrap()
                .unwrap();
            let leader = next(quorum.partition.leader_id as usize);
            create_topic(&cluster, leader).await;
            let producer = Producer::new(client(&cluster, leader), ProducerConfig::default());
            write(&cluster, &producer).await;
            cluster
                .net
                .forget_connections(cluster.host(leader).ip, cluster.host(next(leader)).ip);
            let latency = write(&cluster, &producer).await;
            assert!(
                expected_seconds.contains(&latency.as_secs()),
                "{properties}: {latency:?}"
            );
        });
    }
}

fn next(id: usize) -> usize {
    id % 3 + 1
}

async fn create_topic(cluster: &SimulatedCluster, leader: usize) {
    let replicas = format!("{leader}:{}:{}", next(leader), next(next(leader)));
    let command = format!("topics --create --topic t --replica-assignment {replicas} --config min.insync.replicas=2");
    cluster.output(&command).await;
}

fn client(cluster: &SimulatedCluster, bootstrap: usize) -> Client {
    broker_client(cluster.io(), &format!("n{bootstrap}"), 9092)
}

/// Writes a record with `acks=all`, and returns the latency.
async fn write(cluster: &SimulatedCluster, producer: &Producer) -> Duration {
    let start = cluster.now();
    let record = keyless_record("t", None, Some("v".into()));
    let delivery = producer.send(record, cluster.io().clock.wall().0).await.unwrap();
    delivery.await.unwrap();
    cluster.now() - start
}
