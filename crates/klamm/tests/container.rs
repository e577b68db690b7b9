//! Tests `klamm container`, which the start scripts of the container image run. `packaging/tests` tests the image itself.

use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use klamm_testkit::PipedNode;

use crate::assertions::AssertText;
use crate::process::{format_storage_for_cluster, klamm, remove_kafka_variables, reserve_port_pair, start_broker};

const CLUSTER_ID: &str = "MkU3OEVBNTcwNTJENDM2Qg";

/// The directory and the ports of one node.
struct Container {
    dir: tempfile::TempDir,
    port: u16,
}

impl Container {
    fn new() -> Self {
        Self {
            dir: tempfile::tempdir().unwrap(),
            port: reserve_port_pair(),
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn step(&self, name: &str) -> Command {
        self.with_variables(klamm(), &["container", name])
    }

    fn with_variables(&self, mut command: Command, arguments: &[&str]) -> Command {
        let client = self.port;
        let controller = self.port + 1;
        let listeners = format!("PLAINTEXT://127.0.0.1:{client},CONTROLLER://127.0.0.1:{controller}");
        command
            .args(arguments)
            .env("KAFKA_NODE_ID", "1")
            .env("KAFKA_PROCESS_ROLES", "broker,controller")
            .env("KAFKA_LISTENERS", listeners)
            .env("KAFKA_CONTROLLER_LISTENER_NAMES", "CONTROLLER")
            .env("KAFKA_CONTROLLER_QUORUM_VOTERS", format!("1@127.0.0.1:{controller}"))
            .env("KAFKA_LOG_DIRS", self.path("data"));
        command
    }

    fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.path(name)).unwrap()
    }
}

#[track_caller]
fn check_rejected(output: &Output, expected: &str) {
    let text = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{text}");
    assert!(text.contains(expected) && text.lines().count() == 1, "{text}");
}

#[test]
fn a_container_merges_its_configuration_and_keeps_its_cluster_id() {
    let container = Container::new();
    let mounted = "num.partitions=3\nnode.id=2\nconfig.providers=env\nbroker.rack=${env:RACK}\n\
                   config.providers.env.class=org.apache.kafka.common.config.provider.EnvVarConfigProvider";
    std::fs::write(container.path("mounted"), mounted).unwrap();
    let mut start = container.step("start");
    start.arg("--mounted").arg(container.path("mounted")).env("RACK", "r7");
    start.arg("--output").arg(container.path("server.properties"));

    PipedNode::start(start.env("CLUSTER_ID", CLUSTER_ID)).stop_cleanly();
    let saved = container.read("server.properties");
    assert!(saved.starts_with("num.partitions=3\nnode.id=1\n"), "{saved}");
    assert!(saved.contains("RACK}") && !saved.contains("=r7"), "{saved}");
    let mode = container.path("server.properties").metadata().unwrap().permissions();
    assert_eq!(mode.mode() & 0o007, 0);

    PipedNode::start(start.env_remove("CLUSTER_ID")).stop_cleanly();
    assert!(container.read("data/meta.properties").contains(CLUSTER_ID));
    let output = start.env("CLUSTER_ID", "5L6g3nShT-eMCtK--X86sw").output().unwrap();
    check_rejected(&output, &format!("already formatted for the cluster {CLUSTER_ID}"));
}

#[test]
fn a_container_starts_even_if_it_cannot_save_its_configuration() {
    let container = Container::new();
    let mut start = container.step("start");
    let node = PipedNode::start(start.arg("--output").arg(container.path("missing/server.properties")));
    node.startup_log.assert_contains("not saving a copy");
    node.stop_cleanly();
}

#[test]
fn the_separate_steps_accept_a_directory_that_is_formatted_between_them() {
    for is_formatted_by_script in [false, true] {
        let container = Container::new();
        let file = container.path("kafka.properties");
        let configured = container.step("configure").arg("--output").arg(&file).status();
        assert!(configured.unwrap().success());
        if is_formatted_by_script {
            format_storage_for_cluster(CLUSTER_ID, &file, &[]);
        }
        assert!(container.step("format").arg(&file).status().unwrap().success());
        let identity = container.read("data/meta.properties");
        assert_eq!(identity.contains(CLUSTER_ID), is_formatted_by_script, "{identity}");
        start_broker(&file).stop_cleanly();
    }
}

#[test]
fn a_wrong_variable_stops_a_container_before_it_formats() {
    let container = Container::new();
    let output = container.step("start").env("KAFKA_NODE_ID", "one").output().unwrap();
    check_rejected(&output, "Not a number of type INT. Check KAFKA_NODE_ID.");
    let mut without_voters = container.step("start");
    without_voters.env_remove("KAFKA_CONTROLLER_QUORUM_VOTERS");
    without_voters.env("KAFKA_CONTROLLER_QUORUM_BOOTSTRAP_SERVERS", "127.0.0.1:1");
    check_rejected(&without_voters.output().unwrap(), "Set KAFKA_CONTROLLER_QUORUM_VOTERS");
    assert!(!container.path("data").exists());
}

#[test]
fn an_unwritable_volume_is_reported_with_its_remedy() {
    let container = Container::new();
    std::fs::write(container.path("data"), "").unwrap();
    check_rejected(&container.step("start").output().unwrap(), "Not a directory");
    std::fs::remove_file(container.path("data")).unwrap();

    std::fs::create_dir(container.path("data")).unwrap();
    std::fs::set_permissions(container.dir.path(), PermissionsExt::from_mode(0o755)).unwrap();
    std::fs::set_permissions(container.path("data"), PermissionsExt::from_mode(0o555)).unwrap();
    // Root can write everywhere, so run as another user. That user may be unable to reach the build directory by its
    // path, so the binary is passed as standard input.
    let mut command = Command::new("/proc/self/fd/0");
    remove_kafka_variables(&mut command);
    command.stdin(std::fs::File::open(Path::new(env!("CARGO_BIN_EXE_klamm"))).unwrap());
    let mut user = rustix::process::geteuid().as_raw();
    if user == 0 {
        user = 1000;
        command.uid(user);
    }
    let output = container
        .with_variables(command, &["container", "start"])
        .output()
        .unwrap();
    check_rejected(&output, &format!("run chown -R {user} on it"));
}

#[test]
fn kafkas_docker_wrapper_writes_the_properties_and_formats() {
    let container = Container::new();
    std::fs::create_dir(container.path("mounted")).unwrap();
    std::fs::write(container.path("mounted/server.properties"), "num.partitions=3").unwrap();
    std::fs::write(container.path("mounted/log4j2.yaml"), "Configuration: {}").unwrap();
    let mut setup = container.with_variables(klamm(), &["run-class", "kafka.docker.KafkaDockerWrapper", "setup"]);
    setup.arg("--default-configs-dir").arg(container.path("defaults"));
    setup.arg("--mounted-configs-dir").arg(container.path("mounted"));
    setup.arg("--final-configs-dir").arg(container.dir.path());
    // A restarted container repeats the step.
    for _ in 0..2 {
        let output = setup.env("CLUSTER_ID", CLUSTER_ID).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
    let saved = container.read("server.properties");
    saved.assert_contains("num.partitions=3\n");
    saved.assert_contains("node.id=1\n");
    assert_eq!(container.read("log4j2.yaml"), "Configuration: {}");
    assert!(container.read("data/meta.properties").contains(CLUSTER_ID));
}

#[test]
fn the_defaults_do_not_turn_a_cluster_member_into_a_single_node() {
    let container = Container::new();
    let defaults = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../packaging/image/root/etc/kafka/docker/server.properties"
    );
    let log = container.path("data/__cluster_metadata-0");
    std::fs::create_dir_all(&log).unwrap();
    for (voters, is_accepted) in [(r#"{"voterId":1}"#, true), (r#"{"voterId":1},{"voterId":2}"#, false)] {
        let state =
            format!(r#"{{"leaderId":1,"leaderEpoch":2,"votedId":-1,"currentVoters":[{voters}],"data_version":0}}"#);
        std::fs::write(log.join("quorum-state"), state).unwrap();
        let mut configure = klamm();
        configure.args(["container", "configure", "--defaults", defaults, "--output"]);
        configure.arg(container.path("server.properties"));
        let output = configure
            .env("KAFKA_LOG_DIRS", container.path("data"))
            .output()
            .unwrap();
        assert_eq!(output.status.success(), is_accepted, "{output:?}");
        assert_eq!(
            String::from_utf8_lossy(&output.stderr).contains("names node 2 as a voter"),
            !is_accepted
        );
    }
}
