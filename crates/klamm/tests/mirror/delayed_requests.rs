//! Tests that the delayed request of a killed command does not undo a later command.

use std::process::Stdio;
use std::sync::{Arc, Mutex, mpsc};

use klamm_builders::requests;
use klamm_protocol::ApiKey;
use klamm_testkit::{Process, WAIT_TIMEOUT, failure_output, wait_until};
use serde_json::{Value, json};

use super::proxy::Proxy;
use super::site::{DESTINATION_ID, Site};
use crate::assertions::AssertText;

#[test]
fn a_cancelled_promotion_stays_cancelled() {
    let fixture = Fixture::start("", "");
    let destination = &fixture.destination;
    for (end, state, cancelled) in [(10, ".promoted.", json!(["orders"])), (11, ".promoting.", json!([]))] {
        let request = fixture.kill_during("promote main", ApiKey::IncrementalAlterConfigs, state);
        assert_eq!(destination.mirror("promote main --cancel", 0)["topics"], cancelled);
        request.deliver();
        assert_eq!(fixture.status()["topics"][0]["state"], "mirroring", "{state}");
        destination.assert_read_only("orders");
        fixture.source.append("orders", end..end + 1);
        destination.await_end_offset("orders", end + 1);
    }
    destination.mirror("promote main", 0);
    destination.append("orders", 12..13);
}

/// A request can also be delayed between the broker and the controller.
#[test]
fn the_controller_rejects_an_overtaken_promotion() {
    let (_source, destination) = Site::start_mirrored(&["orders"]);
    let defaults = destination.call(4, &requests::describe_configs(4, ""));
    let mut names = defaults.results[0].configs.iter().map(|config| &config.name);
    let entry = names.find(|name| name.contains(".mirroring.0.")).unwrap();
    let late = entry.replace(".mirroring.0.", ".promoted.1.");
    destination.mirror("promote main --cancel", 0);
    let line = format!("configs --alter --broker-defaults --add-config {late}=true");
    let output = destination.node.controller_tool(&line).output().unwrap();
    failure_output(&output).assert_contains("Another command has changed the mirror");
    destination.assert_read_only("orders");
}

#[test]
fn a_later_command_overtakes_a_pause_a_failover_and_an_update() {
    let fixture = Fixture::start("", "");
    for (killed, text, later) in [
        ("pause main --topics orders", ".paused.", "resume main --topics orders"),
        ("pause main", ".definition.", "resume main"),
        ("failover main", ".failing-over.", "resume main"),
        (
            "update main --throttle 9000000",
            ".definition.",
            "update main --throttle 1000000",
        ),
    ] {
        let request = fixture.kill_during(killed, ApiKey::IncrementalAlterConfigs, text);
        fixture.destination.mirror(later, 0);
        // The names of a mirror's state are the only ones that a command changes here.
        let describe = || {
            fixture
                .destination
                .node
                .run_tool("configs --describe --broker-defaults")
        };
        fixture.status();
        let expected = describe();
        request.deliver();
        fixture.status();
        assert_eq!(describe(), expected, "{killed}");
    }
}

#[test]
fn the_offsets_of_a_cancelled_promotion_do_not_replace_those_of_the_next_one() {
    let fixture = Fixture::start("", "");
    let destination = &fixture.destination;
    let request = fixture.kill_during("promote main", ApiKey::Produce, r#"{"cutover":"#);
    destination.mirror("promote main --cancel", 0);
    fixture.source.append("orders", 10..20);
    destination.mirror("promote main", 0);
    request.deliver();
    // The repetition compares the source with the promoted offsets.
    destination.mirror("promote main", 0);
}

#[test]
fn a_grant_that_a_cancelled_promotion_restores_late_is_revoked_again() {
    let properties =
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\nsuper.users=User:ANONYMOUS\n";
    let fixture = Fixture::start(properties, "--acls");
    let Fixture {
        source, destination, ..
    } = &fixture;
    let acl = |user| format!("--allow-principal User:{user} --operation Write --topic orders");
    let is_granted = |user| destination.node.run_tool("acls --list").contains(user);
    source.node.run_tool(&format!("acls --add {}", acl("alice")));
    wait_until(|| is_granted("alice"));
    source.node.run_tool(&format!("acls --force --remove {}", acl("alice")));
    wait_until(|| !is_granted("alice"));
    let line = "promote main --undo-revocations User:alice";
    let request = fixture.kill_during(line, ApiKey::CreateAcls, "User:alice");
    destination.mirror("promote main --cancel", 0);
    // Each copied grant shows that the sync has run another round.
    let sync = |user| {
        source.node.run_tool(&format!("acls --add {}", acl(user)));
        wait_until(|| is_granted(user));
    };
    sync("bob");
    request.deliver();
    sync("carol");
    sync("dave");
    assert!(!is_granted("alice"));
}

/// A source with the topic `orders`, and a destination that is reached through a proxy and has copied it.
struct Fixture {
    source: Site,
    destination: Site,
    trap: Arc<Mutex<Option<Trap>>>,
    _proxy: Proxy,
}

/// Selects the next request to delay, and reports when it has arrived and when it has been handled.
struct Trap {
    api: ApiKey,
    text: &'static str,
    progress: mpsc::Sender<()>,
    release: mpsc::Receiver<()>,
}

struct DelayedRequest {
    progress: mpsc::Receiver<()>,
    release: mpsc::Sender<()>,
}

impl Fixture {
    fn start(properties: &str, options: &str) -> Self {
        let source = Site::start_source(properties);
        let destination = Site::unformatted();
        let trap = Arc::new(Mutex::new(None::<Trap>));
        let armed = trap.clone();
        let proxy = Proxy::intercept(destination.node.port, move |request, forward| {
            let Some(trap) = armed.lock().unwrap().take_if(|trap| trap.matches(request)) else {
                return forward();
            };
            let _ = trap.progress.send(());
            let _ = trap.release.recv();
            let response = forward();
            let _ = trap.progress.send(());
            response
        });
        let listeners = format!("advertised.listeners=PLAINTEXT://127.0.0.1:{}\n", proxy.port);
        let destination = destination.start(DESTINATION_ID, &(listeners + properties));
        source.create_topics(&["orders"]);
        source.append("orders", 0..10);
        destination.create_mirror(&source, &format!("main {options}"));
        destination.mirror("status main --wait --timeout 120", 0);
        Self {
            source,
            destination,
            trap,
            _proxy: proxy,
        }
    }

    /// Runs a mirror command, and kills it when it has sent a request that contains `text`.
    fn kill_during(&self, line: &str, api: ApiKey, text: &'static str) -> DelayedRequest {
        let (progress_sender, progress) = mpsc::channel();
        let (release, release_receiver) = mpsc::channel();
        *self.trap.lock().unwrap() = Some(Trap {
            api,
            text,
            progress: progress_sender,
            release: release_receiver,
        });
        let mut command = self.destination.node.tool(&format!("mirror {line} --timeout 120"));
        let mut process = Process::spawn(command.stdout(Stdio::null())).unwrap();
        progress.recv_timeout(WAIT_TIMEOUT).expect(line);
        process.kill_and_wait().unwrap();
        DelayedRequest { progress, release }
    }

    /// Returns the mirror's status, which is read from metadata that is proven current.
    fn status(&self) -> Value {
        self.destination.try_mirror("status main").1["mirrors"][0].take()
    }
}

impl Trap {
    fn matches(&self, request: &[u8]) -> bool {
        request.starts_with(&(self.api as i16).to_be_bytes())
            && request
                .windows(self.text.len())
                .any(|part| part == self.text.as_bytes())
    }
}

impl DelayedRequest {
    /// Forwards the request, and waits for the broker's response.
    fn deliver(self) {
        self.release.send(()).unwrap();
        self.progress.recv_timeout(WAIT_TIMEOUT).unwrap();
    }
}
