"""Tests the installed package `klamm`. Run them with `pytest -p pytester`."""

import contextlib
import json
import os
import socket
import subprocess
import sys
import time
from pathlib import Path
from urllib.request import ProxyHandler, Request, build_opener

import pytest
from klamm import Broker, KlammError


def is_listening(port: int) -> bool:
    with socket.socket() as client:
        return client.connect_ex(("127.0.0.1", port)) == 0


def read(broker: Broker) -> str:
    return broker.run_tool("console-consumer", "--topic=events", "--from-beginning", "--max-messages=1")


def call_registry(broker: Broker, path: str, body: object = None) -> object:
    data = None if body is None else json.dumps(body).encode()
    request = Request(broker.schema_registry_url + path, data, {"Content-Type": "application/json"})
    with build_opener(ProxyHandler({})).open(request, timeout=60) as response:
        return json.load(response)


def test_a_broker_keeps_its_port_and_records_across_restarts(klamm_broker: Broker) -> None:
    klamm_broker.run_tool("console-producer", "--topic=events", input="größe\n")
    for end in [klamm_broker.stop, klamm_broker.kill]:
        end()
        assert not klamm_broker.is_running and not is_listening(klamm_broker.port)
        klamm_broker.start()
        assert read(klamm_broker) == "größe\n"
    with pytest.raises(KlammError, match="already running"):
        klamm_broker.start()


@pytest.mark.klamm(nodes=3, topics=["events"])
def test_three_nodes_survive_the_loss_of_one(klamm_broker: Broker) -> None:
    klamm_broker.kill(1)
    assert klamm_broker.is_running and not is_listening(klamm_broker.port)
    klamm_broker.run_tool("console-producer", "--topic=events", input="kept\n")
    klamm_broker.start(1)
    klamm_broker.stop(2)
    assert read(klamm_broker) == "kept\n"


def test_a_changed_configuration_applies_at_the_next_start() -> None:
    with contextlib.closing(Broker({"num.partitions": "many"})) as broker:
        assert not is_listening(broker.port)
        with pytest.raises(KlammError, match="Invalid value many"):
            broker.start()
        broker.config["num.partitions"] = 4
        broker.config["advertised.listeners"] = f"PLAINTEXT://localhost:{broker.port}"
        broker.start()
        broker.run_tool("topics", "--create", "--topic=events")
        assert "PartitionCount: 4" in broker.run_tool("topics", "--describe")
        assert f"localhost:{broker.port}" in broker.run_tool("broker-api-versions")


def test_brokers_are_independent(klamm_broker: Broker, klamm_session_broker: Broker) -> None:
    klamm_broker.create_topic("events", 3, {"cleanup.policy": ["compact", "delete"], "preallocate": False})
    description = klamm_broker.run_tool("topics", "--describe")
    assert all(text in description for text in ["PartitionCount: 3", "compact,delete", "preallocate=false"])
    assert klamm_session_broker.run_tool("topics", "--list").strip() == ""
    with pytest.raises(KlammError, match="already exists"):
        klamm_broker.create_topic("events")


def test_each_broker_has_its_own_schema_registry(klamm_broker: Broker, klamm_session_broker: Broker) -> None:
    call_registry(klamm_broker, "/subjects/events-value/versions", {"schema": '"int"'})
    klamm_broker.stop()
    klamm_broker.start()
    assert call_registry(klamm_broker, "/subjects") == ["events-value"]
    assert call_registry(klamm_session_broker, "/subjects") == []


@pytest.mark.klamm({"klamm.schema.registry.listeners": ""})
def test_the_schema_registry_can_be_turned_off(klamm_broker: Broker) -> None:
    with pytest.raises(KlammError, match="the schema registry is off"):
        call_registry(klamm_broker, "/subjects")


def test_tools_with_subcommands_get_the_address(klamm_broker: Broker) -> None:
    assert "Cluster ID" in klamm_broker.run_tool("cluster", "cluster-id")
    assert "LeaderId" in klamm_broker.run_tool("metadata-quorum", "describe", "--status")


def test_only_a_temporary_data_directory_is_removed(tmp_path: Path) -> None:
    kept = tmp_path / "größe \\ 😀"
    with Broker(data_dir=kept) as broker:
        broker.run_tool("console-producer", "--topic=events", input="kept\n")
    with Broker(data_dir=kept) as broker, Broker() as temporary:
        assert read(broker) == "kept\n"
        assert temporary.data_dir.is_dir()
    assert not temporary.data_dir.parent.exists()
    with pytest.raises(KlammError, match="closed"):
        temporary.start()


def test_a_data_directory_with_a_comma_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(KlammError, match="one,two contains a comma"):
        Broker(data_dir=tmp_path / "one,two")


def test_a_failed_start_reports_the_brokers_message() -> None:
    with pytest.raises(KlammError, match="Invalid value many for configuration num.partitions"):
        Broker({"num.partitions": "many"}).__enter__()
    with pytest.raises(KlammError, match="(?s)exited during startup.*key store"):
        protocols = {"listener.security.protocol.map": "PLAINTEXT:SSL,CONTROLLER:PLAINTEXT"}
        Broker({**protocols, "ssl.keystore.location": "missing.jks"}).__enter__()


def test_variables_of_the_application_do_not_affect_the_broker(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("KAFKA_OPTS", "-Djava.security.properties=/missing")
    monkeypatch.setenv("KLAMM_LOG", "off")
    with Broker(timeout=20) as broker:
        assert broker.is_running
    monkeypatch.setenv("KLAMM_BIN", "/missing")
    with pytest.raises(FileNotFoundError, match="correct or unset KLAMM_BIN"):
        Broker()


def test_a_killed_python_process_leaves_no_broker_or_file(tmp_path: Path) -> None:
    script = "import klamm, os; b = klamm.Broker(); b.start(); print(b.port, flush=True); os.kill(os.getpid(), 9)"
    environment = {**os.environ, "TMPDIR": str(tmp_path)}
    result = subprocess.run([sys.executable, "-c", script], stdout=subprocess.PIPE, env=environment, check=False)
    deadline = time.monotonic() + 30
    while is_listening(int(result.stdout)) or any(tmp_path.iterdir()):
        assert time.monotonic() < deadline
        time.sleep(0.01)


def test_the_closest_configuration_applies_and_a_failure_shows_the_log(pytester: pytest.Pytester) -> None:
    pytester.makepyfile(
        """
        import pytest

        pytestmark = pytest.mark.klamm({"num.partitions": 2, "broker.rack": "module"})

        @pytest.fixture(scope="session")
        def klamm_config():
            return {"num.partitions": 1, "auto.create.topics.enable": False}

        @pytest.fixture(scope="session")
        def klamm_topics():
            return ["shared"]

        @pytest.mark.klamm(nodes=3)
        def test_shared(klamm_session_broker):
            assert "shared" in klamm_session_broker.run_tool("topics", "--list")

        @pytest.mark.klamm(config={"num.partitions": 3})
        def test_configuration(klamm_broker):
            text = klamm_broker.run_tool("configs", "--describe", "--all", "--broker=1")
            for setting in ["num.partitions=3 ", "broker.rack=module ", "auto.create.topics.enable=false "]:
                assert f"  {setting}" in text

        def test_failure(klamm_broker):
            assert False
        """
    )
    result = pytester.runpytest_subprocess("--strict-markers")
    result.assert_outcomes(passed=2, failed=1, warnings=1)
    result.stdout.fnmatch_lines(["*Captured log of klamm_broker*", "*Kafka Server started*"])


def test_the_tools_accept_the_sample_client_properties(klamm_broker: Broker) -> None:
    root = next(path for path in Path(__file__).parents if (path / "config").is_dir())
    option = f"--command-config={root}/config"
    klamm_broker.run_tool("console-producer", "--topic=events", f"{option}/producer.properties", input="one\n")
    arguments = ["--topic=events", "--from-beginning", "--max-messages=1", f"{option}/consumer.properties"]
    assert klamm_broker.run_tool("console-consumer", *arguments) == "one\n"
    assert "test-consumer-group" in klamm_broker.run_tool("consumer-groups", "--list")
