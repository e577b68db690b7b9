"""Runs the image with Podman and runc, configured as users configure apache/kafka and confluentinc/cp-kafka."""

import json
import re
import time
from datetime import datetime
from http.client import HTTPConnection
from pathlib import Path

import pytest
from harness import (
    IMAGE_FILE,
    INSTALLATION_SECONDS_MAX,
    PACKAGES,
    ROOT,
    STARTED,
    Container,
    check_round_trip,
    consume,
    documented_commands,
    produce,
    run,
    variables,
    wait_until,
)

SERVERS = "localhost:9092"
PUBLISH = "--publish=127.0.0.1:9092:9092"
# Without --read-only-tmpfs, not even /tmp is writable.
LOCKED_DOWN = ["--read-only", "--read-only-tmpfs=false", "--cap-drop=ALL", "--security-opt=no-new-privileges"]
DEFAULT_COMMAND, CONFLUENT_COMMAND = "/etc/kafka/docker/run", "/etc/confluent/docker/run"
#: A typical single-node environment of confluentinc/cp-kafka.
CP_KAFKA = {
    "CLUSTER_ID": "MkU3OEVBNTcwNTJENDM2Qk",
    "KAFKA_NODE_ID": 1,
    "KAFKA_PROCESS_ROLES": "broker,controller",
    "KAFKA_CONTROLLER_QUORUM_VOTERS": "1@broker:29093",
    "KAFKA_LISTENERS": "PLAINTEXT://broker:29092,CONTROLLER://broker:29093,PLAINTEXT_HOST://0.0.0.0:9092",
    "KAFKA_ADVERTISED_LISTENERS": "PLAINTEXT://broker:29092,PLAINTEXT_HOST://localhost:9092",
    "KAFKA_LISTENER_SECURITY_PROTOCOL_MAP": "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,PLAINTEXT_HOST:PLAINTEXT",
    "KAFKA_INTER_BROKER_LISTENER_NAME": "PLAINTEXT",
    "KAFKA_CONTROLLER_LISTENER_NAMES": "CONTROLLER",
    "KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR": 1,
    "KAFKA_TRANSACTION_STATE_LOG_MIN_ISR": 1,
    "KAFKA_TRANSACTION_STATE_LOG_REPLICATION_FACTOR": 1,
    "KAFKA_GROUP_INITIAL_REBALANCE_DELAY_MS": 0,
    "KAFKA_JMX_PORT": 9101,
    "KAFKA_JMX_HOSTNAME": "localhost",
    "KAFKA_HEAP_OPTS": "-Xmx512M",
}


def start(image: str, *options: str, command: str = DEFAULT_COMMAND, **changes: object) -> Container:
    """Starts a container with the variables of CP_KAFKA. A change to `None` removes a variable."""
    environment = {name: value for name, value in {**CP_KAFKA, **changes}.items() if value is not None}
    return Container("--hostname=broker", PUBLISH, *variables(environment), *options, image, command)


def check_one_error(container: Container, expected: str) -> None:
    assert container.wait_for_exit() == 1
    log = container.log()
    [message] = [line for line in log.splitlines() if not re.match(r"\[.*?\] (INFO|WARN) ", line)]
    assert expected in message, log


def test_the_image_is_at_most_60_mb() -> None:
    assert IMAGE_FILE.stat().st_size <= 60_000_000


def test_paths_relative_to_the_root_work_as_in_apache_kafka(image: str) -> None:
    container = start(image)
    container.wait_for_log()
    command = ["./opt/kafka/bin/kafka-topics.sh", "--bootstrap-server", SERVERS, "--create", "--topic", "t"]
    assert "Created topic t" in run("podman", "exec", container.id, *command).stdout


def test_the_image_has_the_kerberos_library(image: str) -> None:
    login = 'com.sun.security.auth.module.Krb5LoginModule required useKeyTab=true keyTab="/missing" principal="kafka/b@R";'
    container = start(
        image,
        KAFKA_LISTENER_SECURITY_PROTOCOL_MAP="CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SECURE:SASL_PLAINTEXT",
        KAFKA_LISTENERS="PLAINTEXT://broker:29092,CONTROLLER://broker:29093,SECURE://broker:9092",
        KAFKA_ADVERTISED_LISTENERS="PLAINTEXT://broker:29092,SECURE://broker:9092",
        KAFKA_SASL_KERBEROS_SERVICE_NAME="kafka",
        KAFKA_LISTENER_NAME_SECURE_GSSAPI_SASL_JAAS_CONFIG=login,
    )
    assert container.wait_for_exit() == 1
    # Only the library reads the keytab.
    assert "GSSAPI cannot accept clients as kafka/b@R" in container.log()


def test_the_image_is_ready_within_half_a_second(image: str) -> None:
    def parse(timestamp: str) -> datetime:
        return datetime.fromisoformat(re.sub(r"(\.\d{6})\d*", r"\1", timestamp))

    durations = []
    for _ in range(5):
        container = Container(*LOCKED_DOWN, image)
        # Poll late, so that Podman's commands do not compete with the node for the CPU.
        time.sleep(0.5)
        container.wait_for_log()
        [line] = [line for line in run("podman", "logs", "-t", container.id).stdout.splitlines() if STARTED in line]
        durations.append((parse(line.split()[0]) - parse(container.inspect()["State"]["StartedAt"])).total_seconds())
    print(f"seconds until ready: {sorted(durations)}")
    assert sorted(durations)[2] < 0.5


@pytest.mark.usefixtures("docker", "containers")
def test_the_documented_commands_serve_a_client() -> None:
    begin = time.monotonic()
    commands = documented_commands("docs/operating/containers.md", "Running the image")
    run("bash", "-ec", "\n".join(commands), cwd=PACKAGES)
    check_round_trip(SERVERS)
    assert time.monotonic() - begin < INSTALLATION_SECONDS_MAX


@pytest.mark.parametrize("command", [DEFAULT_COMMAND, CONFLUENT_COMMAND])
@pytest.mark.parametrize("options", [LOCKED_DOWN, ["--user=12345:0"]], ids=["read-only", "arbitrary-user"])
def test_a_cp_kafka_environment_keeps_its_data(image: str, command: str, options: list[str]) -> None:
    volume = "--volume=data:/var/lib/kafka/data"
    first = start(image, volume, *options, command=command)
    first.wait_for_log()
    assert first.shell("id -u").stdout.strip() in ("1000", "12345")
    assert (first.shell("touch /etc/kafka/probe", check=False).returncode != 0) == ("--read-only" in options)
    produce(SERVERS, "orders", ["kept"])
    assert first.stop() == 0
    start(image, volume, *options, command=command).wait_for_log()
    assert consume(SERVERS, "orders", 1) == ["kept"]


@pytest.mark.parametrize("command", [DEFAULT_COMMAND, CONFLUENT_COMMAND])
def test_variables_that_the_other_images_ignore_do_not_hide_the_data(image: str, command: str) -> None:
    volume = "--volume=data:/var/lib/kafka/data"
    first = start(image, volume, command=command, CLUSTER_ID=None)
    first.wait_for_log()
    produce(SERVERS, "orders", ["kept"])
    assert first.stop() == 0
    ignored = {"KAFKA_CLUSTER_ID": CP_KAFKA["CLUSTER_ID"], "KAFKA_LOG_DIR": "/tmp/logs"}
    start(image, volume, command=command, CLUSTER_ID=None, **ignored).wait_for_log()
    assert consume(SERVERS, "orders", 1) == ["kept"]


def test_one_variable_turns_the_schema_registry_on(image: str) -> None:
    environment = variables({"KAFKA_KLAMM_SCHEMA_REGISTRY_LISTENERS": "0.0.0.0:8081"})
    Container("--publish=127.0.0.1:8081:8081", *environment, *LOCKED_DOWN, image).wait_for_log()
    connection = HTTPConnection("127.0.0.1", 8081, timeout=60)
    body = json.dumps({"schema": '"int"'})
    connection.request("POST", "/subjects/orders-value/versions", body, {"Content-Type": "application/json"})
    assert json.load(connection.getresponse())["id"] == 1
    connection.close()


def test_the_usual_health_checks_and_tools_work(image: str) -> None:
    container = start(image)
    container.wait_for_log()
    container.shell(
        """nc -z localhost 9092
        kafka-topics --bootstrap-server broker:29092 --create --topic orders
        /opt/kafka/bin/kafka-broker-api-versions.sh --bootstrap-server broker:29092
        kafka-cluster.sh cluster-id --bootstrap-server broker:29092
        cub kafka-ready -b broker:29092 1 10
        ub kafka-ready 1 10 --bootstrap-servers=PLAINTEXT://broker:29092
        ub wait broker 29092 10
        dub ensure KAFKA_NODE_ID
        getent hosts broker
        openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=broker -keyout key.pem -out certificate.pem
        klamm check /opt/kafka/config/server.properties
        grep -q 'BEGIN CERTIFICATE' /etc/ssl/certs/ca-certificates.crt"""
    )
    assert "found 1" in container.shell("cub kafka-ready -b broker:29092 2 1", check=False).stdout
    assert container.shell("cub zk-ready zookeeper:2181 1", check=False).returncode == 2
    for failing in ["ub wait localhost 1 0", "ub ensure MISSING"]:
        assert container.shell(failing, check=False).returncode == 1
    # Every program must find its libraries, and every link must name an applet that BusyBox has.
    broken = container.shell(
        """for program in /usr/bin/*; do
            case $(readlink "$program" || true) in
                busybox) busybox --list | grep -xF "${program##*/}" >/dev/null || echo "$program" ;;
                *) [ -e "$program" ] || echo "$program" ;;
            esac
            /usr/lib/*/ld-linux* --list "$program" 2>&1 | grep 'cannot open shared object' || true
        done"""
    )
    assert broken.stdout == ""
    # A custom entry point may reap no orphans, so a health check must not leave any.
    assert container.shell("timeout 5 true; ps --ppid 1 -o comm=").stdout == "klamm\n"


@pytest.mark.parametrize("command", [DEFAULT_COMMAND, CONFLUENT_COMMAND])
def test_orphaned_processes_are_reaped(image: str, command: str) -> None:
    container = start(image, command=command)
    container.wait_for_log()
    assert container.shell("(sleep 0.1 &); sleep 1; ps --ppid 1 -o comm=").stdout == "klamm\n"


@pytest.mark.parametrize("user", ["1000", "12345:0"])
@pytest.mark.parametrize("directory", ["/opt/kafka", "/var/log/kafka"])
def test_the_directories_of_the_other_images_are_writable(image: str, user: str, directory: str) -> None:
    container = start(image, f"--user={user}", KAFKA_LOG_DIRS=f"{directory}/data")
    container.wait_for_log()
    container.shell(f"touch {directory}/testcontainers_start.sh")


@pytest.mark.parametrize("file", ["/opt/kafka/config/kraft/server.properties", "/etc/kafka/kraft/server.properties"])
def test_an_entry_point_for_kafka_3_formats_and_starts(image: str, file: str) -> None:
    script = f"kafka-storage.sh format -t $(kafka-storage.sh random-uuid) -c {file}; exec kafka-server-start.sh {file}"
    Container(image, "bash", "-ec", script).wait_for_log()


def test_an_entry_point_starts_the_node_as_a_daemon(image: str) -> None:
    script = """file=/etc/kafka/kraft/server.properties
        kafka-storage.sh format -t $(kafka-storage.sh random-uuid) -c $file
        kafka-server-start.sh -daemon $file
        cub kafka-ready -b localhost:9092 1 30"""
    assert Container(image, "bash", "-ec", script).wait_for_exit() == 0


def test_a_mounted_file_is_overridden_by_variables(image: str, tmp_path: Path) -> None:
    defaults = (ROOT / "packaging/image/root/etc/kafka/docker/server.properties").read_text()
    (tmp_path / "server.properties").write_text(f"{defaults}num.partitions=2\r\nbroker.rack=file")
    (tmp_path / "log4j2.yaml").write_text("Configuration: {Loggers: {Root: {level: INFO}}}")
    tmp_path.chmod(0o755)
    container = Container(f"--volume={tmp_path}:/mnt/shared/config:ro", image, DEFAULT_COMMAND, "KAFKA_NUM_PARTITIONS=5")
    container.wait_for_log()
    config = container.shell("kafka-configs --bootstrap-server localhost:9092 --describe --all --broker 1").stdout
    assert "  num.partitions=5 " in config and "  broker.rack=file " in config
    assert "using the log levels in /mnt/shared/config/log4j2.yaml" in container.log()


def test_a_volume_on_the_default_directory_of_apache_kafka_is_used(image: str, tmp_path: Path) -> None:
    (tmp_path / "lost+found").mkdir(mode=0o700)
    tmp_path.chmod(0o777)
    Container(f"--volume={tmp_path}:/tmp/kraft-combined-logs", image).wait_for_log()
    assert (tmp_path / "meta.properties").exists()


@pytest.mark.parametrize("command", [DEFAULT_COMMAND, CONFLUENT_COMMAND])
def test_secrets_and_a_jaas_file_secure_a_listener(image: str, command: str, key_store: Path) -> None:
    (key_store / "password").write_text("changeit\n")
    module = "org.apache.kafka.common.security.plain.PlainLoginModule"
    (key_store / "jaas.conf").write_text(f'KafkaServer {{ {module} required user_alice="secret"; }};')
    start(
        image,
        f"--volume={key_store}:/etc/kafka/secrets:ro",
        command=command,
        KAFKA_LISTENERS="PLAINTEXT://broker:29092,CONTROLLER://broker:29093,SASL_SSL://:9092",
        KAFKA_ADVERTISED_LISTENERS="PLAINTEXT://broker:29092,SASL_SSL://localhost:9092",
        KAFKA_LISTENER_SECURITY_PROTOCOL_MAP="CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SASL_SSL:SASL_SSL",
        KAFKA_SASL_ENABLED_MECHANISMS="PLAIN",
        KAFKA_SSL_KEYSTORE_FILENAME="server.p12",
        KAFKA_SSL_KEYSTORE_CREDENTIALS="password",
        KAFKA_SSL_KEY_CREDENTIALS="password",
        KAFKA_OPTS="-Djava.security.auth.login.config=/etc/kafka/secrets/jaas.conf",
    ).wait_for_log()
    tls = {"security.protocol": "SASL_SSL", "ssl.ca.location": str(key_store / "certificate.pem")}
    check_round_trip(SERVERS, config={**tls, "sasl.mechanism": "PLAIN", "sasl.username": "alice", "sasl.password": "secret"})


@pytest.mark.parametrize("command", [DEFAULT_COMMAND, CONFLUENT_COMMAND])
@pytest.mark.parametrize(
    ("name", "value", "expected"),
    [
        ("KAFKA_NODE_ID", "one", "Check KAFKA_NODE_ID."),
        ("KAFKA_PROCESS_ROLES", None, "Check KAFKA_PROCESS_ROLES."),
        ("KAFKA_INTER_BROKER_LISTENER_NAME", "INTERNAL", "KAFKA_INTER_BROKER_LISTENER_NAME"),
        ("KAFKA_LOG_DIRS", "/data", "Cannot write to the data directory /data"),
    ],
)
def test_a_wrong_variable_gives_one_message(image: str, command: str, name: str, value: str | None, expected: str) -> None:
    check_one_error(start(image, command=command, **{name: value}), expected)


@pytest.mark.parametrize("command", [DEFAULT_COMMAND, CONFLUENT_COMMAND])
@pytest.mark.parametrize(("mode", "expected"), [("rw", "run chown -R 1000 on it"), ("ro", "read-only file system")])
def test_an_unwritable_volume_gives_one_message(image: str, tmp_path: Path, command: str, mode: str, expected: str) -> None:
    tmp_path.chmod(0o755 if mode == "rw" else 0o777)
    check_one_error(start(image, f"--volume={tmp_path}:/var/lib/kafka/data:{mode}", command=command), expected)


def test_threads_and_buffers_follow_the_cgroup_limits(image: str) -> None:
    container = start(image, "--cpus=1", "--memory=128m", KAFKA_KLAMM_METRICS_LISTENERS="127.0.0.1:9404")
    container.wait_for_log()
    assert container.shell("cat /proc/$(pgrep --parent 1)/task/*/comm").stdout.count("klamm-compute") == 1
    metrics = container.shell("wget -qO- http://127.0.0.1:9404/metrics").stdout
    assert f'kafka_network_socketserver_memorypoolavailable{{node="broker"}} {32 << 20}\n' in metrics
    # Twice the memory limit passes through the broker.
    produce(SERVERS, "large", ["x" * 500_000] * 512)
    assert container.stop() == 0


def test_the_dockerfile_builds_an_equivalent_image(image: str) -> None:
    def describe(name: str) -> tuple[object, str]:
        config = json.loads(run("podman", "image", "inspect", name).stdout)[0]["Config"]
        config["Labels"] = {key: value for key, value in config["Labels"].items() if key.endswith(("title", "licenses"))}
        listing = "find /etc/kafka /etc/confluent /opt /tmp /usr/bin /var/lib/kafka | sort | xargs stat -c '%n %u:%g %a'"
        return config, run("podman", "run", "--rm", name, "sh", "-c", listing).stdout

    assert describe("localhost/klamm-from-dockerfile") == describe(image)
    Container(PUBLISH, *LOCKED_DOWN, "localhost/klamm-from-dockerfile").wait_for_log()
    check_round_trip(SERVERS)


def test_the_strimzi_layer_builds_and_formats_a_volume(image: str) -> None:
    # Debian stands in for Strimzi's image, which would have to be pulled from a registry.
    name, base = "localhost/strimzi-klamm", "STRIMZI_IMAGE=localhost/clean-debian"
    run("podman", "build", "--pull=never", "--build-arg", base, "--tag", name, PACKAGES / "strimzi")
    defaults = (ROOT / "packaging/image/root/etc/kafka/docker/server.properties").read_text()
    script = """echo "$CONFIG" >/tmp/strimzi.properties
        /opt/kafka/bin/kafka-storage.sh format -t=NRKYJUxCS0SPNH2sUVRQLg -r=4.3-IV0 -c=/tmp/strimzi.properties -g
        exec /opt/kafka/bin/kafka-server-start.sh /tmp/strimzi.properties"""
    environment = variables({"CONFIG": defaults, "KAFKA_OPTS": "-javaagent:/opt/jmx_prometheus_javaagent-1.6.0.jar=9404:rules"})
    container = Container(PUBLISH, "--user=1001:0", *environment, name, "bash", "-ec", script)
    container.wait_for_log()
    check_round_trip(SERVERS)
    assert "javaagent" not in container.log()


@pytest.mark.usefixtures("health_checks")
def test_the_single_node_example_works_as_documented() -> None:
    commands = documented_commands("examples/README.md", "Examples")
    output = run("bash", "-ec", "\n".join(commands), cwd=ROOT / "examples").stdout
    assert sum(map(int, re.findall(r"^processed (\d+) records$", output, re.MULTILINE))) == 1000
    assert "billed 1000 orders, 599500 cents in total" in output


@pytest.mark.usefixtures("health_checks")
def test_the_three_node_example_survives_the_loss_of_a_node() -> None:
    compose = ["docker", "compose", "--file", str(ROOT / "examples/compose/three-nodes/compose.yaml")]
    servers = "localhost:9092,localhost:9093,localhost:9094"
    run(*compose, "up", "--detach", "--wait")
    produce(servers, "orders", ["before"])
    run(*compose, "kill", "kafka-1")
    produce(servers, "orders", ["during"])
    run(*compose, "down", "--timeout=1")
    run(*compose, "up", "--detach", "--wait")
    status = [*compose, "exec", "-T", "kafka-1", "klamm", "status", "--bootstrap-server", "kafka-1:19092"]
    wait_until(lambda: run(*status, check=False).returncode == 0, "the cluster is healthy")
    assert consume(servers, "orders", 2) == ["before", "during"]
    run(*compose, "down", "--timeout=0", "--volumes")
