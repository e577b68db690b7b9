//! Tests that the only controller and its broker both stop promptly when they are stopped together, in either order.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use klamm_testkit::{PipedNode, Signal};

use super::output;
use crate::assertions::AssertText;
use crate::process::{format_storage, reserve_port_pair, start_broker, start_node};

struct ControllerAndBroker {
    controller: PathBuf,
    broker: PathBuf,
}

impl ControllerAndBroker {
    fn format(dir: &Path) -> Self {
        let [quorum, clients] = [reserve_port_pair(), reserve_port_pair()];
        let node = |id: u16, role: &str, listener: &str| {
            let text = format!(
                "process.roles={role}\nnode.id={id}\nlisteners={listener}\ncontroller.listener.names=CONTROLLER\n\
                 controller.quorum.voters=1@127.0.0.1:{quorum}\nlog.dirs={}\n",
                dir.join(role).display()
            );
            let config = dir.join(format!("{role}.properties"));
            std::fs::write(&config, text).unwrap();
            format_storage(&config, &[]);
            config
        };
        Self {
            controller: node(1, "controller", &format!("CONTROLLER://127.0.0.1:{quorum}")),
            broker: node(2, "broker", &format!("PLAINTEXT://127.0.0.1:{clients}")),
        }
    }

    fn start(&self) -> (PipedNode, PipedNode) {
        let controller = start_node(&self.controller);
        (controller, start_broker(&self.broker))
    }
}

#[test]
fn a_stopping_controller_completes_the_controlled_shutdown_of_its_brokers() {
    let dir = tempfile::tempdir().unwrap();
    let (controller, broker) = ControllerAndBroker::format(dir.path()).start();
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
fn a_broker_stops_quickly_when_its_only_controller_is_down() {
    let dir = tempfile::tempdir().unwrap();
    let (mut controller, broker) = ControllerAndBroker::format(dir.path()).start();
    controller.kill();
    let start_time = Instant::now();
    let log = broker.stop_cleanly();
    log.assert_contains("Skipping controlled shutdown because no controller is available");
    assert!(start_time.elapsed() < Duration::from_secs(60), "{log}");
}

#[test]
fn a_second_signal_aborts_the_wait_for_a_controller() {
    let dir = tempfile::tempdir().unwrap();
    let (mut controller, mut broker) = ControllerAndBroker::format(dir.path()).start();
    controller.kill();
    broker.signal(Signal::TERM);
    broker.read_until("send Ctrl-C or SIGTERM again to stop immediately");
    let log = broker.stop_cleanly();
    log.assert_contains("stopping without a controlled shutdown");
    assert!(dir.path().join("broker/.kafka_cleanshutdown").exists(), "{log}");
}

#[test]
fn the_script_stops_brokers_before_controllers() {
    let dir = tempfile::tempdir().unwrap();
    let (mut controller, mut broker) = ControllerAndBroker::format(dir.path()).start();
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
