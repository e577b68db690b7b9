//! Tests starting a broker whose metadata log lags behind the controller's log.

use klamm_testkit::{ClusterNode, output};

use super::new_cluster;
use crate::process::start_broker;

#[test]
fn security_settings_that_changed_while_a_broker_was_stopped_apply_before_it_serves() {
    let (_dir, mut cluster) = new_cluster(&["controller", "broker"]);
    cluster.format_static("");
    // Limit each metadata fetch to one batch, so that a short backlog is enough to make the broker lag.
    cluster.nodes[1].configure(&(cluster.static_quorum() + "controller.quorum.fetch.max.bytes=1"));
    cluster.nodes.iter_mut().for_each(ClusterNode::start);
    cluster.nodes[1].stop();
    let key = "listener.name.plaintext.ssl.client.auth";
    let backlog = (1..=20).map(|count| format!("max.connections={count}000"));
    for setting in backlog.chain([format!("{key}=required")]) {
        let alter = format!("configs --alter --broker 2 --add-config {setting}");
        output(&mut cluster.nodes[0].controller_tool(&alter));
    }
    let log = start_broker(&cluster.nodes[1].config).startup_log;
    assert!(log.contains(&format!("override the properties file: {key}")), "{log}");
}
