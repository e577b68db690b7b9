//! Black-box tests of the binary: its messages and exit codes when it cannot start, and its clean shutdown.

use std::net::TcpListener;
#[cfg(target_os = "linux")]
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use klamm_testkit::{PipedNode, Signal};

use crate::assertions::AssertText;
use crate::process::{
    format_storage, format_storage_for_cluster, klamm, remove_kafka_variables, reserve_port_pair, start_broker,
    start_dev, tool_command, write_properties,
};

fn server(file: &Path) -> Output {
    klamm().arg("server").arg(file).output().unwrap()
}

/// Asserts exit code 1 and a single line on standard error.
fn check_rejected(output: &Output, expected: &str) {
    let text = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{text}");
    assert!(text.contains(expected), "actual: {text}\nexpected: {expected}");
    assert_eq!(text.trim().lines().count(), 1, "{text}");
}

#[test]
fn a_node_starts_stops_cleanly_and_starts_again() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    for _ in 0..2 {
        let text = start_dev(&data, reserve_port_pair()).stop_cleanly();
        assert!(data.join(".kafka_cleanshutdown").exists(), "{text}");
    }
}

#[test]
fn a_node_that_waits_for_a_disk_at_startup_names_the_directory() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    std::fs::create_dir(&data).unwrap();
    // Opening a pipe without a writer blocks, as a call to a hung disk does.
    let created = Command::new("mkfifo").arg(data.join("meta.properties")).status();
    assert!(created.unwrap().success());
    let file = write_properties(dir.path(), &data, reserve_port_pair(), "");
    let expected = format!("the startup is waiting for the disk of {}", data.display());
    PipedNode::start_until(klamm().arg("server").arg(file), &expected).kill();
}

#[test]
fn a_node_notifies_its_service_manager() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("notify").display().to_string();
    let sockets = [
        (path.clone(), SocketAddr::from_pathname(&path)),
        #[cfg(target_os = "linux")]
        (format!("@{path}"), SocketAddr::from_abstract_name(&path)),
    ];
    for (variable, address) in sockets {
        if klamm_io::platform::IS_PORTABLE && variable.starts_with('@') {
            continue;
        }
        let manager = UnixDatagram::bind_addr(&address.unwrap()).unwrap();
        let data = tempfile::tempdir().unwrap();
        PipedNode::start(from_environment(data.path()).env("NOTIFY_SOCKET", variable)).stop_cleanly();
        manager.set_nonblocking(true).unwrap();
        for expected in ["READY=1\n", "STOPPING=1\n"] {
            let mut message = [0; 64];
            let length = manager.recv(&mut message).unwrap();
            assert_eq!(String::from_utf8_lossy(&message[..length]), expected);
        }
    }
    let node = PipedNode::start(from_environment(&dir.path().join("data")).env("NOTIFY_SOCKET", path));
    assert!(node.stop_cleanly().contains("cannot notify the service manager"));
}

/// Tests that a node shuts down cleanly on SIGHUP, as a JVM does.
#[test]
fn a_node_stops_cleanly_on_sighup() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    // Restore the default handling of SIGHUP for the node, because the test process may be running with SIGHUP ignored.
    let mut command = Command::new("env");
    remove_kafka_variables(&mut command);
    command
        .args(["--default-signal=HUP", env!("CARGO_BIN_EXE_klamm")])
        .args(["dev", "--log-to-stdout", "--data-dir"])
        .arg(&data)
        .args(["--listen", &format!("127.0.0.1:{}", reserve_port_pair())]);
    let mut node = PipedNode::start(&mut command);
    node.signal(Signal::HUP);
    let text = node.read_to_end();
    assert_eq!(node.process.wait().unwrap().code(), Some(0), "{text}");
    assert!(data.join(".kafka_cleanshutdown").exists(), "{text}");
}

#[test]
fn startup_reports_how_many_logs_it_loads() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let data_path = data.display();
    let port = reserve_port_pair();
    let mut node = start_dev(&data, port);
    assert!(node.startup_log.contains(&format!(
        "Formatting dynamic metadata voter directory {data_path} (1/1)"
    )));
    node.startup_log
        .assert_contains(&format!("No logs found to be loaded in {data_path}"));
    let address = format!("127.0.0.1:{port}");
    let run_tool = |line: &str| tool_command(&address, line).output().unwrap();
    let created = run_tool("topics --create --topic orders --partitions 7");
    assert!(created.status.success(), "{created:?}");
    // A topic exists as soon as the controller has committed it, so query the topic's offsets to confirm that its logs
    // exist too.
    let offsets = run_tool("get-offsets --topic orders");
    assert_eq!(
        String::from_utf8_lossy(&offsets.stdout).lines().count(),
        7,
        "{offsets:?}"
    );
    node.kill();

    let node = start_dev(&data, reserve_port_pair());
    for expected in [
        format!("Loading logs from log dirs {data_path}"),
        format!("Recovering 7 logs from {data_path} since no clean shutdown file was found"),
        format!("(7/7 completed in {data_path})"),
        "INFO Loaded 7 logs in".to_owned(),
        format!("(unclean log dirs = {data_path})"),
    ] {
        node.startup_log.assert_contains(&expected);
    }
    node.stop();
    let node = start_dev(&data, reserve_port_pair());
    let expected = format!("Skipping recovery of 7 logs from {data_path} since clean shutdown file was found");
    node.startup_log.assert_contains(&expected);
    node.stop();
}

#[test]
fn a_directory_in_use_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let node = start_dev(&data, reserve_port_pair());
    let output = server(&write_properties(dir.path(), &data, reserve_port_pair(), ""));
    check_rejected(&output, "Failed to acquire lock on file .lock in");
    node.stop();
}

#[test]
fn a_port_in_use_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    start_dev(&data, reserve_port_pair()).stop();
    let port = reserve_port_pair();
    let _taken = TcpListener::bind(("127.0.0.1", port)).unwrap();
    let output = server(&write_properties(dir.path(), &data, port, ""));
    let expected = format!("Socket server failed to bind to port {port}: Address already in use by another program.\n");
    check_rejected(&output, &expected);
}

#[test]
fn an_unformatted_directory_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let output = server(&write_properties(dir.path(), &data, reserve_port_pair(), ""));
    check_rejected(&output, "No `meta.properties` found in");
    assert!(!data.exists(), "a failed start must not create the directory");
}

#[test]
fn the_directory_of_another_node_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    start_dev(&data, reserve_port_pair()).stop();
    let output = server(&write_properties(dir.path(), &data, reserve_port_pair(), "node.id=7\n"));
    check_rejected(&output, "Invalid node.id in:");
}

#[test]
fn a_copy_of_a_directory_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let copy = dir.path().join("copy");
    start_dev(&data, reserve_port_pair()).stop();
    std::fs::create_dir(&copy).unwrap();
    std::fs::copy(data.join("meta.properties"), copy.join("meta.properties")).unwrap();
    let both = format!("log.dirs={},{}\n", data.display(), copy.display());
    let output = server(&write_properties(dir.path(), &data, reserve_port_pair(), &both));
    check_rejected(&output, "Duplicate directory ID ");
}

/// Returns the command for a node configured as in a container.
fn from_environment(data: &Path) -> Command {
    let port = reserve_port_pair();
    let mut command = klamm();
    command
        .arg("server")
        .env("KAFKA_NODE_ID", "1")
        .env("KAFKA_PROCESS_ROLES", "broker,controller")
        .env(
            "KAFKA_LISTENERS",
            format!("PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{}", port + 1),
        )
        .env("KAFKA_CONTROLLER_LISTENER_NAMES", "CONTROLLER")
        .env("KAFKA_CONTROLLER_QUORUM_VOTERS", format!("1@127.0.0.1:{}", port + 1))
        .env("KAFKA_LOG_DIRS", data);
    command
}

#[test]
fn a_node_configured_by_variables_generates_its_cluster_id_and_keeps_it() {
    let dir = tempfile::tempdir().unwrap();
    let [first, second, restarted] = ["a", "b", "a"].map(|name| {
        let data = dir.path().join(name);
        PipedNode::start(&mut from_environment(&data)).stop();
        crate::cluster_ids::stored_id(&data)
    });
    assert_ne!(first, second);
    assert_eq!(first, restarted);
}

#[test]
fn a_wrong_cluster_id_from_the_environment_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    start_dev(&data, reserve_port_pair()).stop();
    let output = from_environment(&data)
        .env("CLUSTER_ID", "5L6g3nShT-eMCtK--X86sw")
        .output()
        .unwrap();
    check_rejected(&output, "Invalid cluster.id in:");
}

#[test]
fn invalid_configurations_are_rejected_with_kafkas_messages() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    for (extra, expected) in [
        ("num.network.threads=0\n", "num.network.threads"),
        (
            "listener.security.protocol.map=PLAINTEXT:SSL,CONTROLLER:PLAINTEXT\n",
            "A listener with TLS needs a key and its certificate",
        ),
        (
            "listener.security.protocol.map=PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT\n",
            "SASL mechanism GSSAPI needs that entry",
        ),
        ("authorizer.class.name=com.example.Nothing\n", "authorizer.class.name"),
        (
            "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\nsuper.users=root\n",
            "super.users: expected a string in format principalType:principalName but got root",
        ),
        (
            "remote.log.storage.system.enable=true\n",
            "no remote storage is configured",
        ),
    ] {
        let output = server(&write_properties(dir.path(), &data, reserve_port_pair(), extra));
        check_rejected(&output, expected);
    }
}

#[test]
fn variables_in_the_properties_are_resolved() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    start_dev(&data, reserve_port_pair()).stop();
    std::fs::write(dir.path().join("more.properties"), "threads=0\n").unwrap();
    let class = "org.apache.kafka.common.config.provider.";
    let providers = format!(
        "config.providers=file,env\nconfig.providers.file.class={class}FileConfigProvider\n\
         config.providers.env.class={class}EnvVarConfigProvider\n"
    );
    let provider_file = dir.path().join("more.properties").display().to_string();
    let check = |line: &str, expected: &str| {
        let extra = format!("{providers}{line}\n");
        let output = klamm()
            .arg("server")
            .arg(write_properties(dir.path(), &data, reserve_port_pair(), &extra))
            .env("SEGMENT", "7")
            .output()
            .unwrap();
        check_rejected(&output, expected);
    };
    check(
        &format!("num.network.threads=${{file:{provider_file}:threads}}"),
        ":threads} for configuration num.network.threads: Value must be at least 1",
    );
    check(
        "log.segment.bytes=${env:SEGMENT}",
        "Invalid value ${env:SEGMENT} for configuration log.segment.bytes: Value must be at least",
    );
    check(
        "config.providers.env.class=com.example.Vault",
        "Invalid value com.example.Vault for configuration config.providers.env.class",
    );
}

#[test]
fn a_node_that_cannot_start_can_be_stopped() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let port = reserve_port_pair();
    // The other voter is absent, so there is no leader and no broker can register.
    let file = write_properties(dir.path(), &data, port, "");
    let text = std::fs::read_to_string(&file).unwrap();
    let voters = format!("controller.quorum.voters=1@127.0.0.1:{},2@127.0.0.1:9\n", port + 1);
    std::fs::write(
        &file,
        text.replace("controller.quorum.bootstrap.servers", "#") + &voters,
    )
    .unwrap();
    format_storage(&file, &[]);
    let node = PipedNode::start_until(klamm().arg("server").arg(&file), "This broker is not registered yet");
    let text = node.stop_cleanly();
    text.assert_contains("stopped during startup");
}

/// Asserts that a broker which cannot register logs the reason within seconds and exits with the same reason.
fn check_not_registered(file: &Path, expected: &str) {
    let output = klamm()
        .arg("server")
        .arg(file)
        .args(["--override", "initial.broker.registration.timeout.ms=4500"])
        .output()
        .unwrap();
    check_rejected(&output, expected);
    let log = String::from_utf8_lossy(&output.stdout);
    let warned = |line: &str| line.contains("WARN") && line.contains(expected);
    assert!(log.lines().any(warned), "{log}\nexpected: {expected}");
}

/// Writes the properties file `name` for a dedicated broker whose controller listens on the port `controller`.
fn dedicated_broker(dir: &Path, name: &str, cluster_id: &str, controller: u16) -> PathBuf {
    let file = dir.join(name);
    let text = format!(
        "process.roles=broker\nnode.id=2\nlisteners=PLAINTEXT://127.0.0.1:{}\ncontroller.listener.names=CONTROLLER\n\
         controller.quorum.bootstrap.servers=127.0.0.1:{controller}\nlog.dirs={}\n",
        reserve_port_pair(),
        dir.join(format!("data of {name}")).display()
    );
    std::fs::write(&file, text).unwrap();
    format_storage_for_cluster(cluster_id, &file, &[]);
    file
}

#[test]
fn a_broker_reports_an_unreachable_controller() {
    let dir = tempfile::tempdir().unwrap();
    let port = reserve_port_pair();
    let file = dedicated_broker(dir.path(), "lone", OTHER_CLUSTER, port);
    check_not_registered(&file, &format!("127.0.0.1:{port}: Connection refused"));
}

#[test]
fn a_broker_reports_a_controller_of_another_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let port = reserve_port_pair();
    let node = start_dev(&dir.path().join("data"), port);
    let file = dedicated_broker(dir.path(), "lone", OTHER_CLUSTER, port + 1);
    let expected = format!("127.0.0.1:{} belongs to another cluster than this node", port + 1);
    check_not_registered(&file, &expected);
    node.stop();
}

#[test]
fn a_broker_reports_a_duplicate_node_id() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let port = reserve_port_pair();
    let node = start_dev(&data, port);
    let identity = std::fs::read_to_string(data.join("meta.properties")).unwrap();
    let cluster_id = identity.lines().find_map(|line| line.strip_prefix("cluster.id="));
    let broker = |name| dedicated_broker(dir.path(), name, cluster_id.unwrap(), port + 1);
    let first = start_broker(&broker("first"));
    check_not_registered(
        &broker("second"),
        "broker 2 is already registered by another running process",
    );
    first.stop();
    node.stop();
}

#[test]
fn a_controller_reports_why_it_has_not_joined_the_quorum() {
    let dir = tempfile::tempdir().unwrap();
    let port = reserve_port_pair();
    let file = dir.path().join("controller.properties");
    let text = format!(
        "process.roles=controller\nnode.id=1\nlisteners=CONTROLLER://127.0.0.1:{port}\n\
         controller.listener.names=CONTROLLER\ncontroller.quorum.bootstrap.servers=127.0.0.1:{}\nlog.dirs={}\n",
        port + 1,
        dir.path().join("data").display()
    );
    std::fs::write(&file, text).unwrap();
    format_storage_for_cluster(OTHER_CLUSTER, &file, &["--no-initial-controllers"]);
    let expected = format!(
        "not joined the quorum yet: no active controller was found; 127.0.0.1:{}: Conn",
        port + 1
    );
    PipedNode::start_until(klamm().arg("server").arg(&file), &expected).stop();
}

#[test]
fn a_node_reports_an_empty_metadata_log() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let port = reserve_port_pair();
    start_dev(&data, port).stop();
    std::fs::remove_dir_all(data.join("__cluster_metadata-0")).unwrap();
    check_not_registered(
        &write_properties(dir.path(), &data, port, ""),
        "its metadata log is empty",
    );
}

const OTHER_CLUSTER: &str = "5L6g3nShT-eMCtK--X86sw";
