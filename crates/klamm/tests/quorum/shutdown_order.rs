//! Tests that the only controller and its broker both stop promptly when they are stopped together, in either order.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use klamm_testkit::{PipedNode, Signal, output};
use tempfile::TempDir;

use super::new_cluster;
use crate::assertions::AssertText;
use crate::process::{start_broker, start_node};

/// Starts a controller and then its broker.
fn start() -> (TempDir, PipedNode, PipedNode) {
    let (dir, cluster) = new_cluster(&["controller", "broker"]);
    cluster.format_static("");
    let controller = start_node(&cluster.nodes[0].config);
    (dir, controller, start_broker(&cluster.nodes[1].config))
}

#[test]
fn a_stopping_controller_completes_the_controlled_shutdown_of_its_brokers() {
    let (_dir, controller, broker) = start();
    let (controller_exit, broker_exit) = thread::scope(|scope| {
        let controller = scope.spawn(|| controller.stop());
        let broker = broker.stop();
        (controller.join().unwrap(), broker)
    });
    let log = controller_exit.log + &broker_exit.log;
    assert_eq!((controller_exit.code, broker_exit.code), (Some(0), Some(0)), "{log}");
    assert!(log.contains(CONTROLLED_SHUTDOWN_DONE), "{log}");
}

/// Tests that a broker stops quickly when its only controller is down. Apache Kafka's broker waits five minutes in this
/// case.
#[test]
#[expect(clippy::disallowed_methods, reason = "the broker runs in real time")]
fn a_broker_stops_quickly_when_its_only_controller_is_down() {
    let (_dir, mut controller, broker) = start();
    controller.kill();
    let start_time = Instant::now();
    let log = broker.stop_cleanly();
    log.assert_contains("Skipping controlled shutdown because no controller is available");
    assert!(start_time.elapsed() < Duration::from_secs(60), "{log}");
}

#[test]
fn a_broker_stops_cleanly_when_its_only_controller_is_silent() {
    let (dir, mut controller, broker) = start();
    controller.signal(Signal::STOP);
    let log = broker.stop_cleanly();
    controller.kill();
    log.assert_contains("Skipping controlled shutdown because no controller is available");
    assert!(dir.path().join("data-2/.kafka_cleanshutdown").exists(), "{log}");
}

#[test]
fn a_second_signal_aborts_the_wait_for_a_controller() {
    let (dir, mut controller, mut broker) = start();
    controller.kill();
    broker.signal(Signal::TERM);
    broker.read_until("send Ctrl-C or SIGTERM again to stop immediately");
    let log = broker.stop_cleanly();
    log.assert_contains("stopping without a controlled shutdown");
    assert!(dir.path().join("data-2/.kafka_cleanshutdown").exists(), "{log}");
}

#[test]
fn the_script_stops_brokers_before_controllers() {
    let (dir, mut controller, mut broker) = start();
    // The stop script would stop every server on this machine, so a stub of `ps` lists only this test's controller and
    // broker.
    let ids = format!("{},{}", controller.process.id(), broker.process.id());
    let ps = dir.path().join("ps");
    let path = std::env::var("PATH").unwrap();
    let text =
        format!("#!/bin/sh\nPATH='{path}'\n[ \"$1\" != ax ] || {{ shift; set -- -p {ids} \"$@\"; }}\nexec ps \"$@\"\n");
    std::fs::write(&ps, text).unwrap();
    std::fs::set_permissions(&ps, std::fs::Permissions::from_mode(0o755)).unwrap();

    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../bin/kafka-server-stop.sh");
    output(Command::new(script).env("PATH", format!("{}:{path}", dir.path().display())));
    // Check the process state in `/proc`, as the stop script sees it. The exit code becomes available only after all
    // threads have exited, which can be later.
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", broker.process.id())).unwrap();
    assert!(stat.contains(") Z "), "the script has waited: {stat}");
    broker.read_until(CONTROLLED_SHUTDOWN_DONE);
    assert_eq!(broker.process.wait().unwrap().code(), Some(0));
    assert_eq!(controller.process.wait().unwrap().code(), Some(0));
}

const CONTROLLED_SHUTDOWN_DONE: &str = "The controller has asked us to exit controlled shutdown";
