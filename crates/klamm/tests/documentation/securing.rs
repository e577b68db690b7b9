//! Tests each recipe of `docs/operating/security.md` by running it exactly as written.

use std::fs;
use std::net::TcpStream;

use super::load::Load;
use super::recipe::RecipeRunner;
use super::root;
use crate::process::klamm;

#[test]
fn a_new_cluster_is_secured_from_its_first_start() {
    let mut runner = RecipeRunner::new(&root());
    runner.follow("a-new-cluster", |_, _| {});
}

#[test]
fn a_running_cluster_is_secured_without_an_outage() {
    secure_a_running_cluster(RecipeRunner::new(&root()));
}

#[test]
fn a_running_cluster_with_static_voters_is_secured_without_an_outage() {
    let changes = [
        (
            "controller.quorum.bootstrap.servers=127.0.0.1:9093,127.0.0.2:9093,127.0.0.3:9093",
            "controller.quorum.voters=1@127.0.0.1:9093,2@127.0.0.2:9093,3@127.0.0.3:9093",
        ),
        (
            " --initial-controllers 1@127.0.0.1:9093:$ID_1,2@127.0.0.2:9093:$ID_2,3@127.0.0.3:9093:$ID_3",
            "",
        ),
        // Static voters do not register their new listeners, so make the wait for that registration succeed immediately.
        ("SECURE_C.*SECURE_C.*SECURE_C", "CurrentVoters"),
    ];
    secure_a_running_cluster(RecipeRunner::with_changes(&root(), &changes));
}

fn secure_a_running_cluster(mut runner: RecipeRunner) {
    let mut load = None;
    runner.follow("a-running-cluster", |runner, part| match part {
        "creating-a-test-cluster" => load = Some(Load::start(&runner.sandbox, "9092", None)),
        "moving-the-clients" => load
            .as_mut()
            .unwrap()
            .restart(&runner.sandbox, "9094", "shop.properties"),
        _ => {}
    });
    load.unwrap().expect_no_disruption();
    for old in ["9092", "9093"] {
        let address = runner.sandbox.adapt(&format!("127.0.0.1:{old}"));
        assert!(TcpStream::connect(address).is_err(), "port {old} is still open");
    }
}

#[test]
fn passwords_are_changed_without_an_outage() {
    let mut runner = RecipeRunner::new(&root());
    runner.follow("a-new-cluster", |_, _| {});
    let client = |runner: &RecipeRunner| fs::read_to_string(runner.sandbox.path("shop.properties")).unwrap();
    let previous = client(&runner);
    let mut load = Load::start(&runner.sandbox, "9094", Some("shop.properties"));
    runner.follow("changing-passwords", |runner, part| {
        if part == "application-password" {
            load.restart(&runner.sandbox, "9094", "shop.properties");
        }
    });
    load.expect_no_disruption();
    assert_ne!(previous, client(&runner));
    expect_rejected(&runner, &previous, "Authentication failed");
}

#[test]
fn certificates_are_renewed_without_an_outage() {
    let mut runner = RecipeRunner::new(&root());
    runner.follow("a-new-cluster", |_, _| {});
    let mut load = Load::start(&runner.sandbox, "9094", Some("shop.properties"));
    runner.follow("renewing-certificates", |runner, part| {
        if part == "adding-a-new-ca" {
            load.restart(&runner.sandbox, "9094", "shop.properties");
        }
    });
    // The nodes reconnect using only the new certificates.
    runner.follow("restarting-the-nodes", |_, _| {});
    load.expect_no_disruption();
    let client = fs::read_to_string(runner.sandbox.path("shop.properties")).unwrap();
    let previous = client.replace("certificates/trusted.pem", "certificates/old/authority.pem");
    expect_rejected(&runner, &previous, "SSL handshake failed");
}

/// Asserts that a client with these properties is rejected with the `expected` message.
fn expect_rejected(runner: &RecipeRunner, client: &str, expected: &str) {
    fs::write(runner.sandbox.path("former.properties"), client).unwrap();
    let mut command = klamm();
    command.args(["topics", "--list", "--command-config", "former.properties"]);
    command.args(["--bootstrap-server", &runner.sandbox.adapt("127.0.0.1:9094")]);
    let output = command.current_dir(runner.sandbox.path(".")).output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(!output.status.success() && text.contains(expected), "{text}");
}
