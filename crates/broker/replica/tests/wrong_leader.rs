//! Tests a follower whose leader's host name temporarily resolves to another broker.

use std::time::Duration;

use klamm_io::{sim, time};

use crate::cluster::Cluster;

#[test]
fn a_follower_that_reached_the_wrong_broker_reconnects() {
    // The leader's name resolves to another follower (broker 3) or to the follower itself (broker 2).
    for wrong in [3, 2] {
        sim::run(1, |simulation| async move {
            let cluster = Cluster::new(&simulation, 3, "").await;
            cluster.append_and_commit(1, &["a"]).await;
            let [leader, follower, wrong] = [1, 2, wrong].map(|node| cluster.brokers[&node].host.ip);
            simulation.net.register_name("broker-1", wrong);
            simulation.net.reset(leader, follower);
            cluster.append(1, &["b"]).unwrap();
            time::sleep(Duration::from_secs(8)).await;
            assert_eq!(cluster.log_values(2), ["a"]);
            simulation.net.register_name("broker-1", leader);
            time::sleep(Duration::from_secs(6)).await;
            assert_eq!(cluster.log_values(2), ["a", "b"]);
        });
    }
}
