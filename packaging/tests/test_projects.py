"""Installs the packages for Java, Node.js and Go in new projects, as the manual says, and runs their tests there."""

import os
import re
import resource
import shutil
import signal
import statistics
import subprocess
import time
from dataclasses import dataclass
from pathlib import Path

import pytest
from harness import (
    HOME,
    MACHINE,
    PACKAGES,
    ROOT,
    VERSION,
    documented_commands,
    run,
    wait_until,
)

PAGE = "docs/operating/testing.md"
#: A project's first run downloads its dependencies.
TIMEOUT_SECONDS = 900
EMBEDDED_KAFKA = """<dependency>
<groupId>org.springframework.kafka</groupId><artifactId>spring-kafka-test</artifactId><scope>test</scope>
</dependency></dependencies>"""


@dataclass
class Project:
    directory: Path
    environment: dict[str, str]
    temporary: Path

    def shell(self, script: str) -> str:
        command = ["bash", "-euo", "pipefail", "-c", script]
        return run(*command, cwd=self.directory, env=self.environment, timeout=TIMEOUT_SECONDS).stdout

    def fixture_directories(self) -> list[Path]:
        return list(self.temporary.glob("klamm-*"))

    def processes(self) -> list[str]:
        """Returns the IDs of the processes that this project has started, directly or not."""
        pattern = f"TMPDIR={self.temporary}"
        search = run("sh", "-c", 'grep -lszxF "$0" /proc/[0-9]*/environ', pattern, check=False)
        return re.findall(r"\d+", search.stdout)


def create_project(factory: pytest.TempPathFactory, heading: str) -> Project:
    """Writes the files that a section of the manual shows, and runs its commands."""
    root = factory.mktemp("project")
    directory = root / "shop"
    temporary = root / "tmp"
    directory.mkdir()
    temporary.mkdir()
    environment = {name: value for name, value in os.environ.items() if not name.startswith("KLAMM_")}
    environment |= {
        "TMPDIR": str(temporary),
        "MAVEN_ARGS": f"--batch-mode -Dmaven.repo.local={HOME}/maven",
        "npm_config_audit": "false",
        "npm_config_update_notifier": "false",
    }
    if heading == "Java":
        environment["XDG_CACHE_HOME"] = str(root / "cache")
        shutil.rmtree(HOME / "maven/klamm", ignore_errors=True)
    for package in PACKAGES.glob("klamm-*"):
        shutil.copy(package, directory)
    section = (ROOT / PAGE).read_text().split(f"\n## {heading}\n")[1].split("\n## ")[0]
    for name, text in re.findall(r"This is `(.+?)`[^\n]*\n```\w+\n(.*?)```", section, re.DOTALL):
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text.replace("x86_64", MACHINE))
    project = Project(directory, environment, temporary)
    (root / "output").write_text(project.shell("\n".join(documented_commands(PAGE, heading))))
    return project


@pytest.fixture(scope="module")
def java(tmp_path_factory: pytest.TempPathFactory) -> Project:
    project = create_project(tmp_path_factory, "Java")
    shutil.copytree(ROOT / "packaging/java/src/test", project.directory / "src/test", dirs_exist_ok=True)
    return project


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Project:
    project = create_project(tmp_path_factory, "Node.js")
    shutil.copy(ROOT / "packaging/npm/tests/cluster.test.js", project.directory)
    return project


@pytest.fixture(scope="module")
def go(tmp_path_factory: pytest.TempPathFactory) -> Project:
    project = create_project(tmp_path_factory, "Go")
    project.environment["PATH"] = f"{project.directory}/klamm-{VERSION}/bin:{os.environ['PATH']}"
    shutil.copy(ROOT / "packaging/go/tests/cluster_test.go", project.directory)
    return project


@pytest.mark.parametrize(("language", "passed"), [("java", "Tests run: 1, Failures: 0"), ("node", "pass 1\n"), ("go", "PASS")])
def test_the_first_test_of_the_manual_passes(language: str, passed: str, request: pytest.FixtureRequest) -> None:
    project: Project = request.getfixturevalue(language)
    assert passed in (project.directory.parent / "output").read_text()


@pytest.mark.parametrize(
    ("language", "command", "summary"),
    [
        ("java", "mvn test", r"Tests run: \d\d+, Failures: 0, Errors: 0, Skipped: 0\n"),
        ("node", "node --test cluster.test.js", r"pass [1-9]\d*"),
        ("go", "go test -v -bench . -benchtime 21x", r"first record: .*"),
    ],
)
def test_the_tests_of_the_package_pass(language: str, command: str, summary: str, request: pytest.FixtureRequest) -> None:
    project: Project = request.getfixturevalue(language)
    found = re.search(summary, project.shell(command))
    assert found
    print(found[0])
    wait_until(lambda: not project.fixture_directories(), "the directories are removed")


@pytest.mark.parametrize(
    ("language", "command"),
    [
        ("java", "mvn test -Dtest=ClusterTest#recordsSurvive*"),
        ("node", "node --test --test-name-pattern=survive cluster.test.js"),
        ("go", "go test -run Survive"),
    ],
)
def test_a_killed_run_leaves_no_process_or_file(language: str, command: str, request: pytest.FixtureRequest) -> None:
    project: Project = request.getfixturevalue(language)
    with subprocess.Popen(
        command.split(), cwd=project.directory, env=project.environment, stdout=subprocess.DEVNULL, process_group=0
    ) as tests:
        try:
            wait_until(lambda: any(project.temporary.glob("klamm-*/data/3/orders-0")), "three nodes have the topic")
            assert len(project.processes()) >= 4
        finally:
            os.killpg(tests.pid, signal.SIGKILL)
    assert tests.returncode == -signal.SIGKILL
    wait_until(lambda: not project.fixture_directories() and not project.processes(), "the cluster is removed")


def test_the_extension_needs_no_spring(java: Project) -> None:
    spring = ",".join(f"org.springframework:spring-{name}" for name in ["beans", "context", "core", "test"])
    output = java.shell(f"mvn test -Dtest=ClusterTest#settings* -Dmaven.test.dependency.excludes={spring}")
    assert "Tests run: 1, Failures: 0, Errors: 0" in output


def test_the_same_spring_tests_pass_with_embedded_kafka(java: Project, tmp_path: Path) -> None:
    """Also prints the times of both."""
    shutil.copytree(java.directory, tmp_path / "shop", ignore=shutil.ignore_patterns("klamm-*", "target"))
    embedded = Project(tmp_path / "shop", java.environment, java.temporary)
    pom = embedded.directory / "pom.xml"
    pom.write_text(pom.read_text().replace("</dependencies>", EMBEDDED_KAFKA))
    source = embedded.directory / "src/test/java/shop/ListenerTest.java"
    text = source.read_text().replace("klamm.junit.KlammTest", "org.springframework.kafka.test.context.EmbeddedKafka")
    source.write_text(text.replace("@KlammTest(", "@EmbeddedKafka(partitions = 1, "))

    projects = {"Klamm": java, "EmbeddedKafka": embedded}
    samples: dict[str, list[tuple[float, float]]] = {name: [] for name in projects}
    for project in projects.values():
        launcher = "-Dartifact=org.junit.platform:junit-platform-console-standalone:6.1.3 -Dmdep.stripVersion"
        project.shell(f"mvn test-compile dependency:build-classpath -Dmdep.outputFile=jars dependency:copy {launcher}")
    for _ in range(5):
        for name, project in projects.items():
            samples[name].append(measure_listener_test(project))
    medians = {name: [statistics.median(column) for column in zip(*rows)] for name, rows in samples.items()}
    for name, (elapsed, cpu) in medians.items():
        print(f"four Spring tests with {name}: {elapsed:.1f} s, and {cpu:.1f} s of CPU time")


def measure_listener_test(project: Project) -> tuple[float, float]:
    """Returns the elapsed time and the CPU time of the test's JVM and the nodes, without those of Maven."""

    def read_clocks() -> tuple[float, float]:
        usage = resource.getrusage(resource.RUSAGE_CHILDREN)
        return time.monotonic(), usage.ru_utime + usage.ru_stime

    class_path = "target/test-classes:$(cat jars):target/dependency/junit-platform-console-standalone.jar"
    before = read_clocks()
    output = project.shell(f"java -cp {class_path} org.junit.platform.console.ConsoleLauncher execute -c shop.ListenerTest")
    after = read_clocks()
    assert " 4 tests successful " in output
    return after[0] - before[0], after[1] - before[1]


def test_the_module_works_with_vitest_jest_and_typescript(node: Project) -> None:
    node.shell("npm install --save-dev --ignore-scripts vitest@5.1.2 jest@30.5.2 typescript@7.1.2 @types/node@26.6.13")
    # A clean installation must also work, although the binary package for the other architecture is missing.
    node.shell("npm ci --ignore-scripts")
    source = (node.directory / "orders.test.js").read_text()
    for runner, module, command in [
        ("vitest", "vitest", "npx vitest run"),
        ("jest", "@jest/globals", "NODE_OPTIONS=--experimental-vm-modules npx jest"),
    ]:
        (node.directory / f"{runner}.test.js").write_text(source.replace("node:test", module))
        assert re.search(r"Tests:? +1 passed", node.shell(f"NO_COLOR=1 {command} {runner}.test.js"))
    (node.directory / "types.ts").write_text(
        """import { startKlamm, type Cluster } from "@klamm/test";
        await using kafka = await startKlamm({ nodes: 3, settings: { "num.partitions": 2 } });
        const cluster: Cluster = kafka;
        // @ts-expect-error
        await cluster.kill(cluster.brokers[0]);
        """
    )
    node.shell("npx tsc --noEmit --strict --module nodenext --target esnext types.ts")
