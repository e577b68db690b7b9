//! Tests starting from directories formatted by Apache Kafka 4.4, which keeps the bootstrap records in the snapshot `0-0`
//! (KIP-1170).

use std::path::Path;

use klamm_testkit::{PipedNode, retry};

use super::cluster::WAIT_TIMEOUT;
use super::output;
use crate::process::{klamm, reserve_port_pair, start_node};
use crate::stored_formats::extract;

const ARCHIVE: &str = "formatted-by-kafka-4.4";

fn start(dir: &Path, name: &str, settings: &str) -> PipedNode {
    let file = dir.join(format!("{name}.properties"));
    let data = dir.join(name);
    let text = format!(
        "controller.listener.names=CONTROLLER\nlog.dirs={}\n{settings}",
        data.display()
    );
    std::fs::write(&file, text).unwrap();
    start_node(&file)
}

fn tool(port: u16, name: &str, arguments: &[&str]) -> String {
    let server = format!("127.0.0.1:{port}");
    output(klamm().args([name, "--bootstrap-server", &server]).args(arguments))
}

/// Checks for a feature level and a SCRAM user that only the bootstrap records define.
fn check_bootstrap_records(port: u16) {
    let features = tool(port, "features", &["describe"]);
    let group = features.lines().find(|line| line.contains("group.version")).unwrap();
    assert!(group.contains("FinalizedVersionLevel: 1"), "{features}");
    let users = tool(port, "configs", &["--describe", "--entity-type", "users"]);
    assert!(users.contains("'alice'"), "{users}");
}

#[test]
fn a_separate_broker_and_a_joining_controller_receive_the_bootstrap_records() {
    let dir = tempfile::tempdir().unwrap();
    extract(ARCHIVE, dir.path());
    let [first, second, broker] = [(); 3].map(|()| reserve_port_pair());
    let settings = |id: u16, role: &str, listener: &str, port: u16| {
        format!(
            "node.id={id}\nprocess.roles={role}\nlisteners={listener}://127.0.0.1:{port}\n\
             controller.quorum.bootstrap.servers=127.0.0.1:{first}\n"
        )
    };
    let joining = settings(2, "controller", "CONTROLLER", second) + "controller.quorum.auto.join.enable=true\n";
    let _first = start(
        dir.path(),
        "standalone",
        &settings(1, "controller", "CONTROLLER", first),
    );
    let _second = start(dir.path(), "joining", &joining);
    let _broker = start(dir.path(), "broker", &settings(3, "broker", "PLAINTEXT", broker));
    check_bootstrap_records(broker);
    let probe = || {
        let status = tool(broker, "metadata-quorum", &["describe", "--status"]);
        let voters = status.lines().find(|line| line.starts_with("CurrentVoters")).unwrap();
        voters.contains("\"id\": 2").then_some(()).ok_or_else(|| status.clone())
    };
    retry(WAIT_TIMEOUT, probe).expect("a second voter");
}

/// The release that wrote the archive did not copy the bootstrap records to the log. The bootstrap records define the user
/// `bob`, who was deleted afterwards.
#[test]
fn a_log_from_an_earlier_release_is_replayed_on_the_bootstrap_snapshot() {
    let dir = tempfile::tempdir().unwrap();
    extract(ARCHIVE, dir.path());
    let port = reserve_port_pair();
    let settings = format!(
        "node.id=1\nprocess.roles=broker,controller\ncontroller.quorum.voters=1@127.0.0.1:{0}\n\
         listeners=PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{0}\n",
        port + 1
    );
    let _node = start(dir.path(), "used-by-format-2", &settings);
    check_bootstrap_records(port);
    assert!(!tool(port, "configs", &["--describe", "--entity-type", "users"]).contains("bob"));
    assert_eq!(tool(port, "topics", &["--list"]).trim(), "orders");
}
