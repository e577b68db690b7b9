"""Tests the Debian package under a real systemd."""

import re
import time

from harness import (
    INSTALLATION_SECONDS_MAX,
    PACKAGES,
    VERSION,
    Container,
    documented_commands,
    run,
    wait_until,
)

COMMANDS = documented_commands("docs/operating/installation.md", "Debian package")
CONSUME = "kcat -b localhost:9092 -t greetings -C -e -q 2>/dev/null"


def unit(system: Container, name: str) -> str:
    return system.shell(f"systemctl show --value --property={name} klamm").stdout.strip()


def test_lintian_reports_no_errors_or_warnings() -> None:
    packages = sorted(PACKAGES.glob(f"klamm_{VERSION}_*.deb"))
    assert packages
    run("lintian", "--allow-root", "--fail-on=error,warning", *packages)


def test_the_documented_installation_runs_a_hardened_service(clean_root: Container) -> None:
    start = time.monotonic()
    clean_root.shell(COMMANDS[0], user="tester")
    assert (unit(clean_root, "ActiveState"), unit(clean_root, "UnitFileState")) == ("inactive", "disabled")
    clean_root.shell("\n".join(COMMANDS[1:]), user="tester")
    # With Type=notify, systemd reports this state only after the node's notification.
    assert (unit(clean_root, "Type"), unit(clean_root, "ActiveState")) == ("notify", "active")
    clean_root.check_kcat()
    assert time.monotonic() - start < INSTALLATION_SECONDS_MAX

    process = f"/proc/{unit(clean_root, 'MainPID')}"
    assert clean_root.shell(f"stat --format=%U {process}/status").stdout == "klamm\n"
    status = clean_root.shell(f"cat {process}/status").stdout
    assert all(line in status for line in ["NoNewPrivs:\t1", "Seccomp:\t2", "CapBnd:\t0000000000000000"]), status
    assert re.search(r"^\S+ / \S+ ro,", clean_root.shell(f"cat {process}/mounts").stdout, re.MULTILINE)
    clean_root.shell("systemd-analyze security --threshold=20 klamm")
    assert clean_root.shell("cat /etc/klamm/server.properties", user="tester", check=False).returncode != 0
    topics = "/usr/share/klamm/bin/kafka-topics.sh --bootstrap-server localhost:9092 --list"
    assert clean_root.shell(topics, user="tester").stdout == "greetings\n"
    journal = clean_root.shell("journalctl --unit=klamm --output=cat").stdout
    assert "Kafka Server started" in journal and not re.search(" (WARN|ERROR) ", journal), journal

    clean_root.shell("systemctl kill --signal=KILL klamm")
    wait_until(lambda: unit(clean_root, "NRestarts") == "1" and unit(clean_root, "SubState") == "running", "it restarts")
    assert clean_root.shell(CONSUME).stdout.split() == ["1", "2", "3"]


def test_the_service_gets_a_freshly_mounted_disk_but_no_directory_that_is_in_use(clean_root: Container) -> None:
    clean_root.shell("mkdir --parents /var/lib/klamm/lost+found /var/log/klamm/other")
    assert "/var/log/klamm is in use and keeps its owner" in clean_root.shell(COMMANDS[0], user="tester").stdout
    owners = clean_root.shell("stat --format=%U /var/lib/klamm /var/lib/klamm/lost+found /var/log/klamm").stdout
    assert owners.split() == ["klamm", "root", "root"]


def test_an_upgrade_does_not_restart_and_removal_keeps_the_data(clean_root: Container) -> None:
    clean_root.shell("\n".join(COMMANDS), user="tester")
    clean_root.check_kcat()
    process = unit(clean_root, "MainPID")
    upgrade = f"""echo num.partitions=2 >>/etc/klamm/server.properties
        dpkg-deb --raw-extract /packages/klamm_{VERSION}_$(dpkg --print-architecture).deb /tmp/next
        sed -i 's/^Version: .*/&+next/' /tmp/next/DEBIAN/control
        dpkg-deb -Znone --build /tmp/next /tmp/next.deb
        apt-get install --yes /tmp/next.deb
        grep num.partitions=2 /etc/klamm/server.properties"""
    assert "still running the previous version" in clean_root.shell(upgrade).stdout
    assert unit(clean_root, "MainPID") == process

    clean_root.shell("apt-get remove --yes klamm; test -f /var/lib/klamm/data/.kafka_cleanshutdown")
    clean_root.shell("apt-get purge --yes klamm; test ! -e /etc/klamm; id klamm")
    clean_root.shell(f"{COMMANDS[0]}\n{COMMANDS[-1]}", user="tester")
    assert clean_root.shell(CONSUME).stdout.split() == ["1", "2", "3"]
