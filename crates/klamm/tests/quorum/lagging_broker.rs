//! Tests starting a broker whose metadata log lags behind the controller's log.

use super::output;
use crate::process::{format_storage, klamm, reserve_port_pair, start_broker, start_node, words};

#[test]
fn security_settings_that_changed_while_a_broker_was_stopped_apply_before_it_serves() {
    let dir = tempfile::tempdir().unwrap();
    let [controller, broker] = [(); 2].map(|()| format!("127.0.0.1:{}", reserve_port_pair()));
    let write = |id: u16, settings: String| {
        let (file, data) = (
            dir.path().join(format!("{id}.properties")),
            dir.path().join(id.to_string()),
        );
        let text = format!(
            "node.id={id}\nlog.dirs={}\ncontroller.listener.names=CONTROLLER\ncontroller.quorum.voters=1@{controller}\n{settings}",
            data.display()
        );
        std::fs::write(&file, text).unwrap();
        format_storage(&file, &[]);
        file
    };
    let controller_file = write(
        1,
        format!("process.roles=controller\nlisteners=CONTROLLER://{controller}"),
    );
    // Limit each metadata fetch to one batch, so that a short backlog is enough to make the broker lag.
    let settings = format!("process.roles=broker\nlisteners=PLAINTEXT://{broker}\ncontroller.quorum.fetch.max.bytes=1");
    let broker_file = write(2, settings);
    let _controller = start_node(&controller_file);
    start_broker(&broker_file).stop();
    let key = "listener.name.plaintext.ssl.client.auth";
    let backlog = (1..=20).map(|count| format!("max.connections={count}000"));
    for setting in backlog.chain([format!("{key}=required")]) {
        let alter = format!("configs --bootstrap-controller {controller} --alter --broker 2 --add-config {setting}");
        output(klamm().args(words(&alter)));
    }
    let log = start_broker(&broker_file).startup_log;
    assert!(log.contains(&format!("override the properties file: {key}")), "{log}");
}
