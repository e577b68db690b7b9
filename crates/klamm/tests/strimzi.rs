//! Runs a node through the scripts in `packaging/strimzi`, with the arguments and variables that Strimzi's image passes.
//! `cargo xtask kubernetes-check` covers the parts that need a Kubernetes API server.

use std::collections::BTreeSet;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use klamm_builders::requests;
use klamm_testkit::{ConnectionOptions, ISSUER, IdentityProvider, PipedNode, ProcessCluster};

use crate::process::{klamm, remove_kafka_variables, reserve_port_pairs};

/// A single node and its consecutive ports: clients, controller, probes, operator, JMX exporter and metrics reporter.
struct Pod {
    dir: tempfile::TempDir,
    port: u16,
}

impl Pod {
    fn new(extra: &str) -> Self {
        let pod = Self {
            dir: tempfile::tempdir().unwrap(),
            port: reserve_port_pairs(3),
        };
        let [client, controller, probe, operator, _, reporter] = [0, 1, 2, 3, 4, 5].map(|index| pod.port + index);
        let text = format!(
            "process.roles=broker,controller\nnode.id=0\ncontroller.quorum.voters=0@127.0.0.1:{controller}\n\
             listeners=PLAINTEXT://127.0.0.1:{client},CONTROLLER://127.0.0.1:{controller}\n\
             controller.listener.names=CONTROLLER\nlog.dirs={}\n\
             klamm.strimzi.agent.probe.listener=:{probe}\nklamm.strimzi.agent.operator.listener=:{operator}\n\
             metric.reporters=io.strimzi.kafka.metrics.prometheus.ServerKafkaMetricsReporter\n\
             prometheus.metrics.reporter.listener=http://127.0.0.1:{reporter}\n\
             prometheus.metrics.reporter.allowlist=kafka_server_raft.*\n{extra}",
            pod.path("data").display()
        );
        fs::write(pod.file(), text).unwrap();
        fs::write(pod.path("kafka-agent.properties"), "# No TLS\n").unwrap();
        pod
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn file(&self) -> PathBuf {
        self.path("strimzi.properties")
    }

    fn script(&self, name: &str) -> Command {
        let scripts = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../packaging/strimzi/bin");
        let mut command = Command::new(scripts.join(name));
        remove_kafka_variables(&mut command);
        let options = format!(
            " -javaagent:/opt/jmx/jmx_prometheus_javaagent-1.6.0.jar=127.0.0.1:{}:/opt/metrics-config.json \
             -javaagent:/opt/kafka/libs/kafka-agent-1.3.0.jar={}",
            self.port + 4,
            self.path("kafka-agent.properties").display()
        );
        command.env("KLAMM_BIN", env!("CARGO_BIN_EXE_klamm"));
        command.env("KAFKA_OPTS", options).env("LOG_DIR", self.dir.path());
        command.env("KAFKA_HEAP_OPTS", "-Xms128M");
        // The tests must not reach the API server if they run in a real pod.
        command.env_remove("KUBERNETES_SERVICE_HOST");
        command
    }

    fn format(&self) -> Output {
        let config = format!("-c={}", self.file().display());
        let arguments = ["format", "-t=-RKYJUxCS0SPNH2sUVRQLg", "-r=4.3-IV0", &config, "-g"];
        self.script("kafka-storage.sh").args(arguments).output().unwrap()
    }

    fn start(&self) -> PipedNode {
        let format = self.format();
        assert!(format.status.success() && format.stderr.is_empty(), "{}", text(&format));
        PipedNode::start(self.script("kafka-server-start.sh").arg(self.file()))
    }

    /// Runs `klamm-node.sh` with stubs for `sleep` and `klamm`. Returns the calls of `sleep`, followed by Klamm's command.
    fn trace(&self, command: &str, variables: &[(&str, &str)]) -> String {
        let mut script = self.script("klamm-node.sh");
        script.env("BASH_FUNC_sleep%%", "() { printf 'sleep %s, ' \"$1\"; }");
        script.env("KLAMM_BIN", "echo").envs(variables.iter().copied());
        let output = script.arg(command).arg(self.file()).output().unwrap();
        let calls = String::from_utf8(output.stdout).unwrap();
        calls.split(" /").next().unwrap().to_owned()
    }

    /// Performs the `rm /tmp/*` with which Strimzi starts a container.
    fn remove_visible_files(&self) {
        let mut remove = Command::new("sh");
        remove.args(["-c", "rm ./*"]).current_dir(self.dir.path());
        assert!(remove.status().unwrap().success());
    }

    /// Returns the whole response from the port with this index.
    fn get(&self, index: u16, path: &str) -> String {
        let mut stream = TcpStream::connect(("127.0.0.1", self.port + index)).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        write!(stream, "GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        response
    }
}

fn text(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

#[test]
fn the_layer_serves_the_agent_and_metrics_and_restores_quorum_state() {
    let pod = Pod::new("");
    let node = pod.start();
    assert!(!node.startup_log.contains("no effect"), "{}", node.startup_log);
    assert!(pod.get(2, "/v1/ready/").starts_with("HTTP/1.1 204"));
    assert!(pod.get(3, "/v1/broker-state/").ends_with(r#"{"brokerState":3}"#));
    assert!(
        pod.get(4, "/metrics")
            .contains("\nkafka_server_raftmetrics_current_leader 0\n")
    );
    let reported = pod.get(5, "/metrics");
    assert!(reported.contains("\nkafka_server_raft_metrics_current_leader 0\n"));
    assert!(!reported.contains("brokerstate"));

    let server = format!("127.0.0.1:{}", pod.port);
    let alter = "--alter --broker-defaults --add-config prometheus.metrics.reporter.allowlist=.*brokerstate";
    let mut configs = klamm();
    configs
        .args(["configs", "--bootstrap-server", &server])
        .args(alter.split(' '));
    assert!(configs.output().unwrap().status.success());
    node.stop_cleanly();

    fs::remove_file(pod.path("data/__cluster_metadata-0/quorum-state")).unwrap();
    let node = pod.start();
    assert!(node.startup_log.contains("restored the deleted quorum-state file"));
    let reported = pod.get(5, "/metrics");
    assert!(reported.contains("\nkafka_server_kafkaserver_brokerstate 3\n") && !reported.contains("raft_metrics"));
    node.stop_cleanly();
    assert!(!pod.path("server.log").exists());
}

/// The operator compares the response with the file. It sets every key that differs and deletes every additional key that
/// Kafka knows, except `broker.id`. If such a key is read-only, it restarts the pod in every reconciliation.
#[test]
fn the_operator_finds_no_difference_between_the_file_and_describe_configs() {
    const BROKER_RESOURCE: i8 = 4;
    const DEFAULT_SOURCE: i8 = 5;
    const IGNORED_PREFIXES: [&str; 3] = ["broker.id", "klamm.", "prometheus."];
    let pod = Pod::new(
        "inter.broker.listener.name=PLAINTEXT\nlistener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT\n\
         sasl.enabled.mechanisms=\nssl.endpoint.identification.algorithm=HTTPS\nmin.insync.replicas=2\n\
         default.replication.factor=3\noffsets.topic.replication.factor=3\nlog.retention.hours=48\n\
         kafka.metrics.reporters=io.strimzi.kafka.metrics.prometheus.ServerYammerMetricsReporter\n",
    );
    let node = pod.start();
    let mut connection = ConnectionOptions::new("operator").connect(pod.port).unwrap();
    let request = requests::describe_configs(BROKER_RESOURCE, "0");
    let response = connection.call(4, &request).unwrap();
    let is_compared = |key: &str| !IGNORED_PREFIXES.iter().any(|prefix| key.starts_with(prefix));
    let described: BTreeSet<String> = response.results[0]
        .configs
        .iter()
        .filter(|config| config.config_source != DEFAULT_SOURCE && is_compared(&config.name))
        .map(|config| format!("{}={}", config.name, config.value.as_deref().unwrap_or("null")))
        .collect();
    let file = fs::read_to_string(pod.file()).unwrap();
    let desired: BTreeSet<String> = file
        .lines()
        .filter(|line| is_compared(line))
        .map(str::to_owned)
        .collect();
    assert_eq!(described, desired);
    node.stop_cleanly();
}

#[test]
fn only_the_first_start_in_a_pod_waits_for_dns_caches() {
    const IN_POD: (&str, &str) = ("KUBERNETES_SERVICE_HOST", "127.0.0.1");
    const SECONDS: &str = "KLAMM_DNS_CACHE_SECONDS";
    for (command, variables, expected) in [
        ("server", &[IN_POD][..], ["sleep 30, server", "server"]),
        ("server", &[IN_POD, (SECONDS, "5")], ["sleep 5, server", "server"]),
        ("server", &[IN_POD, (SECONDS, "0")], ["server"; 2]),
        ("server", &[IN_POD, (SECONDS, "30s")], [""; 2]),
        ("server", &[], ["server"; 2]),
        ("check", &[IN_POD], ["check"; 2]),
    ] {
        let pod = Pod::new("");
        let first = pod.trace(command, variables);
        pod.remove_visible_files();
        assert_eq!([first, pod.trace(command, variables)], expected, "{variables:?}");
    }
}

/// Strimzi 1.2 generates the agent's file at startup, and a shell from `kubectl exec` has no agent in `KAFKA_OPTS`.
#[test]
fn a_check_from_a_shell_reads_the_agents_file() {
    let pod = Pod::new("");
    assert!(pod.format().status.success());
    let agent = "namespace=kafka\nsslKeyStoreSecretName=node\n";
    fs::write(pod.path("kafka-agent.properties"), agent).unwrap();
    let mut check = pod.script("klamm-node.sh");
    check.env_remove("KAFKA_OPTS").arg("check").arg(pod.file());
    let text = text(&check.output().unwrap());
    assert!(text.contains("cannot read Secret kafka/node"), "{text}");
}

#[test]
fn the_node_and_the_check_report_the_same_obstacles() {
    const SECRET: &str = "config.providers=s\nconfig.providers.s.class=io.strimzi.kafka.KubernetesSecretConfigProvider\n\
        ssl.keystore.key=${s:kafka/node:node.key}";
    const KEYCLOAK: &str = "authorizer.class.name=io.strimzi.kafka.oauth.server.authorizer.KeycloakAuthorizer";
    for (extra, agent, expected) in [
        (KEYCLOAK, "", "in Keycloak Authorization Services are not supported"),
        ("", "sslKeyStorePath=node.p12", "Upgrade to Strimzi 0.49 or later"),
        (SECRET, "", "Cannot read Secret kafka/node: KUBERNETES_SERVICE_HOST"),
        (
            "",
            "\u{feff}namespace=kafka\r\nsslKeyStoreSecretName=node\r\n",
            "klamm.strimzi.agent.config: cannot read Secret kafka/node: ",
        ),
    ] {
        let pod = Pod::new(extra);
        fs::write(pod.path("kafka-agent.properties"), agent).unwrap();
        assert_eq!(pod.format().status.success(), extra.is_empty());
        for command in ["server", "check"] {
            let output = pod
                .script("klamm-node.sh")
                .arg(command)
                .arg(pod.file())
                .output()
                .unwrap();
            let text = text(&output);
            assert!(!output.status.success() && text.contains(expected), "{command}: {text}");
        }
    }
}

#[test]
fn strimzis_oauth_validator_authenticates_clients_by_jwks_and_by_introspection() {
    const MODULE: &str = "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required";
    let provider = IdentityProvider::start(600);
    let stranger = IdentityProvider::start(600);
    let jwks = format!(
        r#"oauth.jwks.endpoint.uri="{}" oauth.check.access.token.type="false""#,
        provider.keys_url()
    );
    let introspection = format!(
        r#"oauth.introspection.endpoint.uri="{}" oauth.client.id="kafka" oauth.client.secret="{}""#,
        provider.introspection_url(),
        IdentityProvider::secret("kafka")
    );
    let valid = provider.token("alice");
    for options in [jwks, introspection] {
        let dir = tempfile::tempdir().unwrap();
        let token_url = |name: &str, token: &str| {
            fs::write(dir.path().join(name), token).unwrap();
            format!(
                "sasl.oauthbearer.token.endpoint.url=file:{}\n",
                dir.path().join(name).display()
            )
        };
        let cluster = ProcessCluster::start(dir.path(), 1, klamm, |_| {
            format!(
                "listener.security.protocol.map=CLIENTS:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT\n\
                 sasl.enabled.mechanisms=OAUTHBEARER\nsasl.mechanism.inter.broker.protocol=OAUTHBEARER\n\
                 principal.builder.class=io.strimzi.kafka.oauth.server.OAuthKafkaPrincipalBuilder\n\
                 listener.name.clients.oauthbearer.sasl.server.callback.handler.class={}\n\
                 listener.name.clients.oauthbearer.sasl.jaas.config={MODULE} oauth.valid.issuer.uri=\"{ISSUER}\" {options};\n{}",
                klamm_config::strimzi::OAUTH_VALIDATOR_HANDLER,
                token_url("node", &valid)
            )
        });
        for (token, is_accepted) in [(&valid, true), (&stranger.token("alice"), false)] {
            let client = format!(
                "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=OAUTHBEARER\nsasl.jaas.config={MODULE};\n{}",
                token_url("client", token)
            );
            let output = cluster.tool("topics", &client, &["--list"], "");
            assert_eq!(output.status.success(), is_accepted, "{}", text(&output));
            assert_eq!(text(&output).contains("invalid_token"), !is_accepted);
        }
    }
}
