"""Tests the arm64 packages under QEMU. On an arm64 machine, the other test files run them directly."""

import filecmp
import json
import os
import re
import subprocess
import zipfile
from pathlib import Path

import pytest
from harness import (
    MACHINE,
    PACKAGES,
    STARTED,
    VERSION,
    check_round_trip,
    run,
    wait_until,
)

ARCHIVE = PACKAGES / f"klamm-{VERSION}-linux-aarch64.tar.gz"
pytestmark = pytest.mark.skipif(MACHINE == "aarch64" or not ARCHIVE.exists(), reason="no arm64 packages need emulation")


@pytest.fixture(scope="module")
def image_root(tmp_path_factory: pytest.TempPathFactory) -> Path:
    layout = tmp_path_factory.mktemp("layout")
    root = tmp_path_factory.mktemp("root")
    run("tar", "--extract", "--file", PACKAGES / f"klamm-{VERSION}-aarch64.oci.tar", "--directory", layout)
    [manifest] = json.loads((layout / "manifest.json").read_text())
    assert json.loads((layout / manifest["Config"]).read_text())["architecture"] == "arm64"
    run("tar", "--extract", "--file", layout / manifest["Layers"][0], "--directory", root)
    return root


def test_all_packages_contain_the_same_binary(image_root: Path, tmp_path: Path) -> None:
    run("tar", "--extract", "--strip-components=1", "--file", ARCHIVE, "--directory", tmp_path)
    run("dpkg-deb", "--extract", PACKAGES / f"klamm_{VERSION}_arm64.deb", tmp_path)
    [wheel] = PACKAGES.glob(f"klamm-{VERSION}-*_aarch64.whl")
    with zipfile.ZipFile(wheel) as content:
        content.extract("klamm/bin/klamm", tmp_path)
    for path in ["bin/klamm", "usr/bin/klamm", "klamm/bin/klamm"]:
        assert filecmp.cmp(tmp_path / path, image_root / "opt/kafka/bin/klamm", shallow=False), path


def test_the_programs_of_the_image_run(image_root: Path) -> None:
    for command in ["bash --version", "busybox true", "getent --version", "openssl version", "ps -V", "tini --version"]:
        program, argument = command.split()
        run("qemu-aarch64", "-L", image_root, image_root / "usr/bin" / program, argument)


def test_a_tls_round_trip_uses_the_crc_and_aes_instructions(image_root: Path, key_store: Path, tmp_path: Path) -> None:
    environment = {
        "PATH": os.environ["PATH"],
        "KAFKA_LISTENERS": "SSL://127.0.0.1:9092,PLAINTEXT://127.0.0.1:9094",
        "KAFKA_LISTENER_SECURITY_PROTOCOL_MAP": "SSL:SSL,PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT",
        "KAFKA_LOG_DIRS": str(tmp_path / "data"),
        "KAFKA_SSL_KEYSTORE_LOCATION": str(key_store / "server.p12"),
        "KAFKA_SSL_KEYSTORE_PASSWORD": "changeit",
    }
    trace = tmp_path / "trace"
    output = tmp_path / "output"
    # QEMU logs each block of instructions when it first executes. The Neoverse N1 is the core of AWS Graviton2.
    qemu = ["qemu-aarch64", "-cpu", "neoverse-n1", "-L", str(image_root), "-d", "in_asm", "-D", str(trace)]
    start = ["container", "start", "--defaults", f"{image_root}/etc/kafka/docker/server.properties"]
    with output.open("w") as file:
        node = subprocess.Popen([*qemu, f"{image_root}/opt/kafka/bin/klamm", *start], env=environment, stdout=file, stderr=file)
    try:
        wait_until(lambda: STARTED in output.read_text() or node.poll() is not None, "the node has started")
        assert node.poll() is None, output.read_text()
        tls = {"security.protocol": "SSL", "ssl.ca.location": str(key_store / "certificate.pem")}
        check_round_trip("127.0.0.1:9092", config={**tls, "broker.address.family": "any"})
        node.terminate()
        assert node.wait(60) == 0, output.read_text()
    finally:
        node.kill()
    assert set(re.findall(r" (aese|crc32cx|pmull) ", trace.read_text())) == {"aese", "crc32cx", "pmull"}
