//! Tests `klamm check`. The compatibility cases `directory-swap` and `rolling-swap` run it against Apache Kafka.

mod single_sign_on;
mod unused_settings;

use std::collections::BTreeMap;
use std::fs;
use std::os::fd::AsRawFd;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::SystemTime;

use klamm_builders::metadata_records;
use klamm_protocol::MetadataRecord;
use klamm_protocol::messages::feature_level_record::FeatureLevelRecord;
use klamm_protocol::messages::zk_migration_state_record::ZkMigrationStateRecord;
use klamm_records::{BatchBuilder, BatchSpec};
use klamm_types::Timestamp;
use serde_json::Value;

use crate::assertions::AssertText;
use crate::process::{
    format_storage, format_storage_for_cluster, klamm, remove_kafka_variables, reserve_port_pairs, start_broker,
};

/// A combined node with two log directories.
struct TestNode {
    dir: tempfile::TempDir,
    port: u16,
}

impl TestNode {
    fn new() -> Self {
        let node = Self {
            dir: tempfile::tempdir().unwrap(),
            port: reserve_port_pairs(2),
        };
        node.configure("");
        node
    }

    fn formatted() -> Self {
        let node = Self::new();
        format_storage(&node.file(), &[]);
        node
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn file(&self) -> PathBuf {
        self.path("server.properties")
    }

    /// Writes the properties file. `extra` overrides its settings.
    fn configure(&self, extra: &str) {
        let dir = self.dir.path().display();
        let controller = self.port + 1;
        let text = format!(
            "process.roles=broker,controller\nnode.id=1\ncontroller.quorum.voters=1@127.0.0.1:{controller}\n\
             listeners={}\ncontroller.listener.names=CONTROLLER\nlog.dirs={dir}/a,{dir}/b\nklamm.disk.reserve=0\n{extra}",
            self.listeners()
        );
        fs::write(self.file(), text).unwrap();
    }

    fn listeners(&self) -> String {
        format!(
            "PLAINTEXT://127.0.0.1:{},CONTROLLER://127.0.0.1:{}",
            self.port,
            self.port + 1
        )
    }

    /// Returns the settings of an additional SASL_SSL listener with a wrong key store password and a custom login module.
    fn broken_listener(&self) -> String {
        format!(
            "listeners={},SECURE://127.0.0.1:{}\n\
             listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SECURE:SASL_SSL\n\
             ssl.keystore.location={}/../wire/tls/tests/golden/stores/java.jks\nssl.keystore.password=canary\n\
             sasl.enabled.mechanisms=PLAIN\n\
             listener.name.secure.plain.sasl.jaas.config=com.example.LdapLoginModule required password=\"canary\";\n",
            self.listeners(),
            self.port + 2,
            env!("CARGO_MANIFEST_DIR")
        )
    }

    /// Writes a metadata log such as Apache Kafka could have left.
    fn write_metadata(&self, share_version: i16, (key, value): (&str, &str)) {
        self.write_configs(share_version, &[(4, "1", key, value)]);
    }

    /// Like [`Self::write_metadata`], for configs that are given as resource type, resource name, key and value.
    fn write_configs(&self, share_version: i16, configs: &[(i8, &str, &str, &str)]) {
        let configs = configs.iter().map(|&(resource_type, resource, key, value)| {
            metadata_records::config(resource_type, resource, key, Some(value))
        });
        let features = [feature("metadata.version", 30), feature("share.version", share_version)];
        self.write_records(features.into_iter().chain(configs));
    }

    fn write_records(&self, records: impl IntoIterator<Item = MetadataRecord>) {
        let mut batch = BatchBuilder::new(BatchSpec::default());
        for record in records {
            batch.push(Timestamp(0), None, Some(&record.encode(0).unwrap()));
        }
        fs::create_dir_all(self.path("a/__cluster_metadata-0")).unwrap();
        fs::write(
            self.path("a/__cluster_metadata-0/00000000000000000000.log"),
            batch.build(),
        )
        .unwrap();
    }

    fn check(&self) -> Command {
        let mut command = klamm();
        command.arg("check").arg(self.file());
        command
    }
}

fn feature(name: &str, feature_level: i16) -> MetadataRecord {
    MetadataRecord::FeatureLevel(FeatureLevelRecord {
        name: name.to_owned(),
        feature_level,
        ..Default::default()
    })
}

/// Runs a check, and returns its output. The exit code must match the obstacles, and no secret may appear.
#[track_caller]
fn report(command: &mut Command, obstacles: &[&str]) -> String {
    let output = command.output().unwrap();
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    let lines: Vec<&str> = text.lines().collect();
    let found: Vec<&[&str]> = lines
        .windows(2)
        .filter(|pair| pair[0].starts_with("OBSTACLE"))
        .collect();
    assert_eq!(found.len(), obstacles.len(), "{text}");
    for (found, expected) in found.iter().zip(obstacles) {
        assert!(found[0].contains(expected), "no `{expected}` in:\n{text}");
        assert!(found[1].trim_start().starts_with("Fix: "), "{text}");
    }
    assert_eq!(output.status.code(), Some(i32::from(!obstacles.is_empty())), "{text}");
    text.assert_lacks("canary");
    text
}

/// Returns the modification time of every file and directory under `path`.
fn modification_times(path: &Path) -> BTreeMap<PathBuf, SystemTime> {
    let mut times = BTreeMap::from([(path.to_owned(), path.metadata().unwrap().modified().unwrap())]);
    for entry in fs::read_dir(path).into_iter().flatten() {
        times.extend(modification_times(&entry.unwrap().path()));
    }
    times
}

#[test]
fn ten_obstacles_are_reported_at_once_and_nothing_is_written() {
    let node = TestNode::formatted();
    node.configure(&format!(
        "{}authorizer.class.name=com.example.Authorizer\nsuper.users=User:admin\nmetric.reporters=com.example.Reporter\n\
         remote.log.storage.system.enable=true\n",
        node.broken_listener()
    ));
    let meta = fs::read_to_string(node.path("b/meta.properties")).unwrap();
    fs::write(node.path("b/meta.properties"), meta.replace("node.id=1", "node.id=2")).unwrap();
    node.write_metadata(9, ("principal.builder.class", "com.example.Principals"));
    let before = modification_times(node.dir.path());

    let mut command = Command::new("sh");
    remove_kafka_variables(&mut command);
    command
        .args([
            "-c",
            "ulimit -n 512 && exec \"$@\"",
            "sh",
            env!("CARGO_BIN_EXE_klamm"),
            "check",
        ])
        .arg(node.file());
    command.env(
        "KAFKA_OPTS",
        "-Dcom.sun.net.ssl.checkRevocation=true -Djavax.net.ssl.trustStorePassword=canary",
    );
    let obstacles = [
        "JVM options: The JVM option -Dcom.sun.net.ssl.checkRevocation in KAFKA_OPTS",
        "com.example.Authorizer for configuration authorizer.class.name",
        "com.example.Reporter for configuration metric.reporters",
        "remote.log.storage.system.enable is true",
        "com.example.LdapLoginModule",
        "java.jks",
        "Invalid node.id in",
        "share.version is at level 9",
        "dynamic configs: principal.builder.class",
        "The hard limit of open files is 512",
    ];
    let text = report(&mut command, &obstacles);
    text.assert_contains("Fix: Klamm does not check certificates for revocation.");
    text.assert_contains("\n10 obstacles, ");
    text.assert_lacks("super.users");

    let json: Value = serde_json::from_slice(&command.arg("--json").output().unwrap().stdout).unwrap();
    let listed = json["obstacles"].as_array().unwrap();
    assert_eq!(listed.len(), 10);
    assert!(
        listed
            .iter()
            .all(|found| found["area"].is_string() && found["remedy"].is_string()),
        "{json}"
    );
    assert_eq!(modification_times(node.dir.path()), before);
}

#[test]
fn the_check_reports_the_error_with_which_the_node_would_exit() {
    let node = TestNode::formatted();
    let dir = node.dir.path().display();
    for extra in [
        "num.network.threads=many".to_owned(),
        "zookeeper.metadata.migration.enable=true".to_owned(),
        "replica.fetch.wait.max.ms=99999\nreplica.lag.time.max.ms=99999".to_owned(),
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\nsuper.users=admin".to_owned(),
        "config.providers=v\nconfig.providers.v.class=com.example.Vault".to_owned(),
        "controller.quorum.voters=2@127.0.0.1:1".to_owned(),
        format!("log.dirs={dir}/a,{dir}/unmounted"),
        format!("log.dirs={dir}/a,{dir}/a/"),
        format!("klamm.audit.file={dir}/missing/audit.log"),
        node.broken_listener().replace("SECURE:SASL_SSL", "SECURE:SSL"),
        node.broken_listener()
            .replace("SECURE:SASL_SSL", "SECURE:SASL_PLAINTEXT"),
    ] {
        node.configure(&extra);
        let started = klamm().arg("server").arg(node.file()).output().unwrap();
        let error = String::from_utf8(started.stderr).unwrap();
        assert!(!started.status.success() && !error.trim().is_empty(), "{extra}");
        report(&mut node.check(), &[error.trim()]);
    }
}

#[test]
fn a_running_node_has_no_obstacles() {
    let node = TestNode::formatted();
    let running = start_broker(&node.file());
    let servers = ["--bootstrap-server", &format!("127.0.0.1:{}", node.port)];
    let text = report(node.check().args(servers), &[]);
    text.assert_contains("ok        dynamic configs\n");
    text.assert_lacks("skipped");
    text.assert_contains("If node 1 stops now: The quorum would lose its majority");

    let other = TestNode::new();
    format_storage_for_cluster("5L6g3nShT-eMCtK--X86sw", &other.file(), &[]);
    report(
        other.check().args(servers),
        &["The node belongs to cluster 5L6g3nShT-eMCtK--X86sw"],
    );
    running.stop_cleanly();
    report(&mut node.check(), &[]);
}

#[test]
fn listeners_are_also_loaded_with_their_dynamic_configs() {
    let node = TestNode::formatted();
    let key = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    fs::write(node.path("node.pem"), key.signing_key.serialize_pem() + &key.cert.pem()).unwrap();
    let listener = node
        .broken_listener()
        .replace("SECURE:SASL_SSL", "SECURE:SSL")
        .replace("ssl.keystore.password=canary\n", "");
    node.configure(&format!(
        "{listener}ssl.keystore.type=PEM\nssl.keystore.location={}",
        node.path("node.pem").display()
    ));
    report(&mut node.check(), &[]);
    node.write_metadata(1, ("listener.name.secure.ssl.keystore.password", "canary"));
    let text = report(&mut node.check(), &["dynamic configs: Listener SECURE: "]);
    text.assert_contains("kafka-configs.sh: listener.name.secure.ssl.keystore.password.");
    report(
        node.check().args([
            "--override",
            "klamm.ignored.dynamic.configs=listener.name.secure.ssl.keystore.password",
        ]),
        &[],
    );
}

#[test]
fn stored_configs_that_do_not_apply_as_written_are_named() {
    let node = TestNode::formatted();
    node.configure(
        "min.insync.replicas=3\nssl.keystore.key=-----BEGIN PRIVATE KEY-----\nMIIcanary\n-----END PRIVATE KEY-----",
    );
    node.write_configs(
        1,
        &[
            (0, "g", "consumer.session.timeout.ms", "50000"),
            (2, "t", "message.format.version", "2.8"),
            (2, "t", "segment.bytes", "16384"),
            (2, "__remote_log_metadata", "retention.ms", "1000"),
            (4, "", "min.insync.replicas", "1"),
        ],
    );
    let text = report(&mut node.check(), &[]);
    for expected in [
        "consumer.session.timeout.ms of 'g' will be ignored",
        "the topic t: message.format.version does not exist",
        "Klamm uses the minimum instead",
        "--topic __remote_log_metadata --add-config retention.ms=-1",
        "min.insync.replicas=1 overrides min.insync.replicas=3",
        "lines 10 to 11 of the properties file",
    ] {
        assert!(
            text.contains(expected) && !text.contains("canary"),
            "{expected}: {text}"
        );
    }
}

#[test]
fn unusable_files_and_provided_secrets_are_handled() {
    let node = TestNode::formatted();
    node.configure(
        "config.providers=env\nconfig.providers.env.class=org.apache.kafka.common.config.provider.EnvVarConfigProvider\n\
         num.partitions=${env:SECRET}\nssl.keystore.pasword=canary",
    );
    let text = report(
        node.check().env("SECRET", "canary"),
        &["Invalid value ${env:SECRET} for configuration num.partitions"],
    );
    text.assert_contains("warning   configuration: The configuration 'ssl.keystore.pasword'");
    // The variable is resolved only after the unsupported provider has been removed.
    let mut with_vault = node.check();
    with_vault.args(["--override", "config.providers=env,v"]);
    with_vault.args(["--override", "config.providers.v.class=com.example.Vault"]);
    report(with_vault.env("SECRET", "3"), &["com.example.Vault"]);
    report(
        with_vault.env("SECRET", "canary"),
        &["com.example.Vault", "Invalid value ${env:SECRET}"],
    );
    let text = report(klamm().arg("check").arg(node.path("missing")), &["cannot read"]);
    text.assert_contains("skipped   log directories");
    report(klamm().arg("check").arg(node.dir.path()), &["not a regular file"]);
    report(klamm().arg("check"), &["There is no properties file"]);
}

#[test]
fn a_node_that_variables_configure_is_checked_without_being_formatted() {
    let node = TestNode::new();
    let mut command = klamm();
    command.arg("check").env("KAFKA_LOG_DIRS", node.path("a")).envs([
        ("KAFKA_PROCESS_ROLES", "broker,controller"),
        ("KAFKA_NODE_ID", "1"),
        (
            "KAFKA_CONTROLLER_QUORUM_VOTERS",
            &format!("1@127.0.0.1:{}", node.port + 1),
        ),
        ("KAFKA_LISTENERS", &node.listeners()),
        ("KAFKA_CONTROLLER_LISTENER_NAMES", "CONTROLLER"),
        ("KAFKA_KLAMM_DISK_RESERVE", "0"),
    ]);
    let text = report(&mut command, &[]);
    assert!(
        text.contains("the node will format it") && !node.path("a").exists(),
        "{text}"
    );
    format_storage(&node.file(), &[]);
    report(&mut command, &[]);
    command.env("CLUSTER_ID", "5L6g3nShT-eMCtK--X86sw");
    report(&mut command, &["The directories belong to cluster"]);
}

#[test]
fn a_directory_that_the_user_cannot_write_is_an_obstacle() {
    let node = TestNode::formatted();
    for (name, mode) in [("", 0o755), ("a", 0o777), ("b", 0o555)] {
        fs::set_permissions(node.path(name), fs::Permissions::from_mode(mode)).unwrap();
    }
    // Start the binary through an open file, because another user may not be able to enter the build directory.
    let binary = fs::File::open(env!("CARGO_BIN_EXE_klamm")).unwrap();
    let mut command = Command::new(format!("/proc/self/fd/{}", binary.as_raw_fd()));
    remove_kafka_variables(&mut command);
    if rustix::process::geteuid().is_root() {
        // Root may write any directory, so the check runs as an unprivileged user.
        command.uid(65534).gid(65534);
    }
    let text = report(
        command
            .arg("check")
            .arg(node.file())
            .env("LOG_DIR", node.path("b/logs")),
        &[&format!("This user cannot write {}", node.path("b").display())],
    );
    text.assert_contains("warning   log directories: This user cannot write LOG_DIR");
    fs::set_permissions(node.path("b"), fs::Permissions::from_mode(0o755)).unwrap();
}

#[test]
fn a_mistyped_directory_is_not_answered_with_a_new_cluster() {
    let node = TestNode::formatted();
    node.configure(&format!("log.dirs={}", node.path("typo").display()));
    let text = report(&mut node.check(), &["Check the path in log.dirs"]);
    text.assert_contains("--cluster-id CLUSTER_ID");
    text.assert_lacks("$(");
}

#[test]
fn logging_problems_are_warnings_and_a_jvm_option_is_listed_once() {
    let node = TestNode::formatted();
    fs::write(node.path("log4j2.xml"), "<Configuration/>").unwrap();
    let mut command = node.check();
    command
        .env("KAFKA_OPTS", "-Docsp.enable=true -Xmx1G")
        .env("KLAMM_LOG_FORMAT", "xml");
    command.env("LOG4J_CONFIGURATION_FILE", node.path("log4j2.xml"));
    let text = report(&mut command, &["-Docsp.enable"]);
    for expected in [
        "no effect on Klamm: -Xmx1G\n",
        "ignoring KLAMM_LOG_FORMAT=xml",
        "log4j2.xml: only YAML",
    ] {
        text.assert_contains(expected);
    }
    assert_eq!(text.matches("-Docsp.enable").count(), 1, "{text}");
}

#[test]
#[cfg(target_os = "linux")]
fn an_unusable_kerberos_library_is_reported_together_with_a_jaas_error() {
    let node = TestNode::formatted();
    let listener = node
        .broken_listener()
        .replace("SECURE:SASL_SSL", "SECURE:SASL_PLAINTEXT");
    node.configure(&format!("{listener}sasl.enabled.mechanisms=GSSAPI"));
    fs::write(node.path("libgssapi_krb5.so.2"), "").unwrap();
    report(
        node.check().env("LD_LIBRARY_PATH", node.path("")),
        &["SECURE", "Install the package libgssapi-krb5-2"],
    );
}

#[test]
fn redirected_output_is_complete_or_reported_as_failed() {
    let node = TestNode::formatted();
    let running = start_broker(&node.file());
    let tool = |line: &str| {
        let mut command = klamm();
        command
            .args(line.split(' '))
            .args(["--bootstrap-server", &format!("127.0.0.1:{}", node.port)]);
        command
    };
    let append = |path: &Path| fs::File::options().append(true).open(path).unwrap();
    let check = format!("check {} --json", node.file().display());
    for line in ["topics --list --json", "status", "status --json", "lag", check.as_str()] {
        let full = tool(line).stdout(append(Path::new("/dev/full"))).output().unwrap();
        assert_eq!(full.status.code(), Some(1), "{line}");
        assert!(
            String::from_utf8_lossy(&full.stderr).contains("No space left"),
            "{full:?}"
        );
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let closed = tool(line).stdout(writer).output().unwrap();
        assert!(closed.stderr.is_empty(), "{closed:?}");
        if line.ends_with("--json") {
            let piped = String::from_utf8(tool(line).output().unwrap().stdout).unwrap();
            assert_eq!(piped.lines().count(), 1, "{piped}");
        }
    }
    let log = node.path("app.log");
    fs::write(&log, "earlier\n").unwrap();
    assert!(
        tool("export /dev/stdout")
            .stdout(append(&log))
            .output()
            .unwrap()
            .status
            .success()
    );
    assert!(fs::read_to_string(&log).unwrap().starts_with("earlier\n{"));
    running.stop_cleanly();
}

#[test]
fn an_unfinished_migration_or_an_old_level_in_the_log_is_an_obstacle() {
    let node = TestNode::new();
    format_storage(&node.file(), &["--release-version", "3.9"]);
    let level = |level: i16| feature("metadata.version", level);
    let state = |zk_migration_state: i8| {
        MetadataRecord::ZkMigrationState(ZkMigrationStateRecord {
            zk_migration_state,
            ..Default::default()
        })
    };
    for unfinished in [1, 2] {
        node.write_records([level(21), state(unfinished)]);
        report(&mut node.check(), &["ZooKeeper is not finalized"]);
        let runner = klamm_testkit::Runner::new(std::time::Duration::from_secs(60));
        let output = runner.run(klamm().arg("server").arg(node.file())).unwrap();
        assert_eq!(output.code, Some(1));
        (output.stdout + &output.stderr).assert_contains("ZooKeeper is not finalized");
    }
    node.write_records([level(21), state(2), state(1), state(3)]);
    report(&mut node.check(), &[]);
    node.write_records([level(21), state(1), level(25)]);
    report(&mut node.check(), &[]);
    node.write_records([level(4), level(21)]);
    report(&mut node.check(), &["still contains metadata.version level 4"]);
}

#[test]
fn a_rollback_is_checked_against_the_given_release() {
    let node = TestNode::formatted();
    let check = |release: &str, obstacles: &[&str]| report(node.check().args(["--rollback-to", release]), obstacles);
    let level = |level: i16| feature("metadata.version", level);
    node.write_records([level(21)]);
    assert!(check("3.9.1", &[]).contains("warning   upgrade notes: "));
    assert!(check("3.8", &["at most 3.8-IV0"]).contains("metadata.version=20"));
    assert!(check("3.6", &["at most 3.6-IV2"]).contains("cannot be lowered"));
    node.write_records([level(21), level(20), feature("group.version", 1)]);
    check("3.8", &["still contains", "group.version is 1"]);
    node.write_records([level(7)]);
    fs::create_dir(node.path("b/t-0.0-stray")).unwrap();
    check("3.3", &["directory.id", "-stray", "directory.id"]);
    fs::create_dir(node.path("b/t-1.0-future")).unwrap();
    check("3.7", &["is in progress"]);
}

#[test]
fn an_advertised_controller_listener_prevents_a_rollback_below_kafka_3_9() {
    let node = TestNode::formatted();
    node.configure(&format!("advertised.listeners={}", node.listeners()));
    node.write_records([feature("metadata.version", 20)]);
    report(node.check().args(["--rollback-to", "3.9"]), &[]);
    report(
        node.check().args(["--rollback-to", "3.8"]),
        &["controller listener CONTROLLER"],
    );
}

#[test]
fn a_new_controller_rejects_the_directory_of_a_zookeeper_mode_broker() {
    const IDENTITY: &str = "version=0\nbroker.id=1\ncluster.id=MkU3OEVBNTcwNTJENDM2Qg\n";
    let node = TestNode::new();
    for name in ["a", "b"] {
        fs::create_dir(node.path(name)).unwrap();
        fs::write(node.path(name).join("meta.properties"), IDENTITY).unwrap();
    }
    report(&mut node.check(), &["ZooKeeper-mode broker"; 2]);
    let before = modification_times(node.dir.path());
    let runner = klamm_testkit::Runner::new(std::time::Duration::from_secs(60));
    let output = runner.run(klamm().arg("server").arg(node.file())).unwrap();
    assert_eq!(output.code, Some(1));
    (output.stdout + &output.stderr).assert_contains("ZooKeeper-mode broker");
    assert_eq!(modification_times(node.dir.path()), before);
    node.write_records([feature("metadata.version", 21)]);
    report(&mut node.check(), &[]);
}

#[test]
fn a_missing_metadata_snapshot_is_an_obstacle_only_for_a_controller() {
    let node = TestNode::formatted();
    fs::create_dir_all(node.path("a/__cluster_metadata-0")).unwrap();
    fs::write(node.path("a/__cluster_metadata-0/00000000000000000007.log"), "").unwrap();
    report(&mut node.check(), &["the latest snapshot is missing"]);
    let port = node.port;
    node.configure(&format!(
        "process.roles=broker\ncontroller.quorum.voters=2@127.0.0.1:{}\nlisteners=PLAINTEXT://127.0.0.1:{port}",
        port + 1
    ));
    report(&mut node.check(), &[]);
}

#[test]
fn a_newly_formatted_metadata_directory_does_not_count_as_a_migration() {
    let node = TestNode::new();
    node.configure(&format!(
        "controller.quorum.voters=\ncontroller.quorum.bootstrap.servers=127.0.0.1:{}",
        node.port + 1
    ));
    format_storage(&node.file(), &["--standalone"]);
    let file = node.path("b/meta.properties");
    let identity = fs::read_to_string(&file).unwrap().replace("version=1", "version=0");
    fs::write(file, identity.replace("node.id", "broker.id")).unwrap();
    report(&mut node.check(), &["ZooKeeper-mode broker"]);
}
