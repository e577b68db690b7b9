"""Tests the archives: in a clean root, with the oldest supported glibc, and under QEMU for the other architecture."""

import os
import subprocess
import time
from pathlib import Path

import pytest
from harness import (
    INSTALLATION_SECONDS_MAX,
    MACHINE,
    PACKAGES,
    VERSION,
    Container,
    check_round_trip,
    documented_commands,
    run,
    wait_until,
)

LOADERS = {"x86_64": "ld-linux-x86-64.so.2", "aarch64": "ld-linux-aarch64.so.1"}
# This limit only goes down.
CODE_BYTES_MAX = 52_500_000


def test_the_code_stays_within_its_size(tmp_path: Path) -> None:
    archive = PACKAGES / f"klamm-{VERSION}-linux-{MACHINE}.tar.gz"
    run("tar", "--extract", "--strip-components=1", "--file", archive, "--directory", tmp_path)
    sections = run("size", "--format=sysv", tmp_path / "bin/klamm").stdout.splitlines()
    code_bytes = sum(int(line.split()[1]) for line in sections if line.startswith(".text"))
    assert 0 < code_bytes <= CODE_BYTES_MAX, "find the largest instantiations with `nm --size-sort --demangle`"


def test_the_documented_installation_serves_a_client(clean_root: Container) -> None:
    start = time.monotonic()
    clean_root.shell("\n".join(documented_commands("docs/operating/installation.md", "Archive")), user="tester")
    clean_root.check_kcat()
    assert time.monotonic() - start < INSTALLATION_SECONDS_MAX
    script = f"""cd klamm-{VERSION}
        bin/kafka-topics.sh --bootstrap-server localhost:9092 --list
        bin/klamm --version
        . completions/klamm.bash && complete -p kafka-topics.sh >/dev/null
        ls LICENSE THIRD-PARTY-LICENSES.txt docs/README.md examples/README.md >/dev/null"""
    assert clean_root.shell(script, user="tester").stdout.startswith(f"greetings\nklamm {VERSION} (commit ")


@pytest.mark.parametrize("machine", LOADERS)
def test_the_binary_serves_a_client_with_glibc_2_28(machine: str, tmp_path: Path) -> None:
    archive = PACKAGES / f"klamm-{VERSION}-linux-{machine}.tar.gz"
    if machine != MACHINE and not archive.exists():
        pytest.skip(f"{archive.name} was not built")
    run("tar", "--extract", "--strip-components=1", "--file", archive, "--directory", tmp_path)
    libraries = os.environ[f"KLAMM_LIBRARY_PATH_{machine}"]
    glibc = Path(libraries.split(os.pathsep)[0])
    assert (glibc / "libc-2.28.so").exists()
    emulator = [] if machine == MACHINE else [f"qemu-{machine}"]
    klamm = [*emulator, f"{glibc}/{LOADERS[machine]}", "--library-path", libraries, f"{tmp_path}/bin/klamm"]
    assert run(*klamm, "--version").stdout.startswith(f"klamm {VERSION}")
    output = tmp_path / "output"
    with output.open("w") as file:
        node = subprocess.Popen([*klamm, "dev"], cwd=tmp_path, stdout=file, stderr=file)
    try:
        wait_until(lambda: "is serving" in output.read_text() or node.poll() is not None, "the node is serving")
        assert node.poll() is None, output.read_text()
        for codec in ["zstd", "lz4"]:
            # Without a container, the namespace has only the loopback interface, and a lookup for IPv4 alone then fails.
            check_round_trip("localhost:9092", codec, {"compression.type": codec, "broker.address.family": "any"})
        node.terminate()
        assert node.wait(60) == 0, output.read_text()
    finally:
        node.kill()
