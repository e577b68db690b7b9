"""A single-node cluster as a child process."""

import contextlib
import os
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Self

from .binary import find_binary

_HOST = "127.0.0.1"
_STARTED = "Kafka Server started"
_REGISTRY_LISTENERS = "klamm.schema.registry.listeners"
_POLL_SECONDS = 0.005
_LOG_TAIL_CHARACTERS = 4000

# One replica for the internal topics, and no delay before a new group's first rebalance.
_DEFAULTS = {
    "group.initial.rebalance.delay.ms": 0,
    "offsets.topic.num.partitions": 1,
    "offsets.topic.replication.factor": 1,
    "share.coordinator.state.topic.min.isr": 1,
    "share.coordinator.state.topic.num.partitions": 1,
    "share.coordinator.state.topic.replication.factor": 1,
    "transaction.state.log.min.isr": 1,
    "transaction.state.log.num.partitions": 1,
    "transaction.state.log.replication.factor": 1,
}


class KlammError(RuntimeError):
    """The broker or one of its tools failed. The message includes the program's output."""


class Broker:
    """A broker, controller and schema registry that listens on free loopback ports.

    Use it as a context manager, or call `start()` and `close()`. The ports and the data stay the same when the broker is
    stopped and started again. The broker is killed if the Python process exits without closing it.

    `config` has Kafka's broker keys. The data is stored in `data_dir`, or else in a temporary directory that `close()`
    removes. `timeout` limits starting, stopping and each tool, in seconds.
    """

    def __init__(
        self,
        config: Mapping[str, object] | None = None,
        *,
        data_dir: str | os.PathLike[str] | None = None,
        timeout: float = 60,
    ) -> None:
        self._binary = find_binary()
        self._timeout = timeout
        self._process: subprocess.Popen[bytes] | None = None
        self._watchdog: subprocess.Popen[bytes] | None = None
        self._is_closed = False
        self._resources = contextlib.ExitStack()
        self._directory = Path(self._resources.enter_context(tempfile.TemporaryDirectory(prefix="klamm-")))
        self.data_dir = Path(data_dir).absolute() if data_dir is not None else self._directory / "data"
        if "," in str(self.data_dir):
            self._resources.close()
            raise ValueError(f"{self.data_dir} contains a comma, which separates log.dirs. Choose another data_dir.")
        self.port = self._reserve_port()
        self.bootstrap_servers = f"{_HOST}:{self.port}"
        controller = f"{_HOST}:{self._reserve_port()}"
        #: The broker's properties. A change applies at the next `start()`.
        self.config: dict[str, object] = {
            "process.roles": "broker,controller",
            "node.id": 1,
            "listeners": f"PLAINTEXT://{self.bootstrap_servers},CONTROLLER://{controller}",
            "controller.listener.names": "CONTROLLER",
            "controller.quorum.voters": f"1@{controller}",
            "log.dirs": self.data_dir,
            _REGISTRY_LISTENERS: f"{_HOST}:{self._reserve_port()}",
            **_DEFAULTS,
            **(config or {}),
        }

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    @property
    def is_running(self) -> bool:
        return self._process is not None and self._process.poll() is None

    @property
    def schema_registry_url(self) -> str:
        """The URL for serializers. An empty `klamm.schema.registry.listeners` in `config` turns the registry off."""
        listener = _format(self.config.get(_REGISTRY_LISTENERS, "")).split(",")[0].strip()
        scheme, _, address = listener.rpartition("://")
        host, _, port = address.rpartition(":")
        if port in ("", "0"):
            raise KlammError(f"the schema registry is off or has no fixed port; do not override {_REGISTRY_LISTENERS}")
        return f"{scheme or 'http'}://{_HOST if host in ('', '0.0.0.0') else host}:{port}"

    @property
    def log(self) -> str:
        """The broker's output since its first start. It is empty after `close()`."""
        return self._read_log(0)

    def start(self) -> None:
        """Formats the data directory if it is empty, starts the broker, and waits until it serves requests."""
        if self._is_closed or self.is_running:
            raise KlammError("the broker is closed" if self._is_closed else "the broker is already running")
        self.kill()
        properties = self._directory / "server.properties"
        properties.write_text("".join(f"{_escape(key)}={_escape(value)}\n" for key, value in self.config.items()))
        if not (self.data_dir / "meta.properties").exists():
            cluster_id = self._run("storage", "random-uuid").strip()
            self._run("storage", "format", "--ignore-formatted", "-t", cluster_id, "-c", str(properties))
        with (self._directory / "server.log").open("ab") as log:
            position = log.tell()
            self._process = subprocess.Popen(
                [self._binary, "server", properties],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env=_environment(),
                # Ctrl-C in the terminal must not stop the broker before the clients are closed.
                start_new_session=True,
            )
        # `read` fails when the pipe is closed without a line, which happens if this process dies.
        watch = ["/bin/sh", "-c", 'read -r _ || kill -KILL "$0"', str(self._process.pid)]
        self._watchdog = subprocess.Popen(watch, stdin=subprocess.PIPE, start_new_session=True)
        self._wait_until_started(position)

    def stop(self) -> None:
        """Shuts the broker down cleanly. Does nothing if it is not running."""
        code = self._end_process(signal.SIGTERM)
        if code:
            raise KlammError(f"the broker exited with status {code}:\n{self.log[-_LOG_TAIL_CHARACTERS:]}")

    def kill(self) -> None:
        """Ends the broker as a crash would. Does nothing if it is not running."""
        self._end_process(signal.SIGKILL)

    def close(self) -> None:
        """Ends the broker, releases its ports and removes its temporary files."""
        self._is_closed = True
        is_data_kept = self._directory not in self.data_dir.parents
        with self._resources:
            self._end_process(signal.SIGTERM if is_data_kept else signal.SIGKILL)

    def create_topic(self, name: str, partitions: int = 1, config: Mapping[str, object] | None = None) -> None:
        """Creates a topic. `config` has Kafka's topic keys."""
        settings = [f"--config={key}={_format(value)}" for key, value in (config or {}).items()]
        self.run_tool("topics", "--create", f"--topic={name}", f"--partitions={partitions}", *settings)

    def run_tool(self, tool: str, *arguments: str, input: str = "") -> str:
        """Runs one of Kafka's tools, such as `consumer-groups`, against this broker and returns its standard output."""
        server = ("--bootstrap-server", self.bootstrap_servers)
        # These tools take the address after their subcommand, and the other tools take it first.
        if tool in ("cluster", "producer-perf-test"):
            return self._run(tool, *arguments, *server, input=input)
        return self._run(tool, *server, *arguments, input=input)

    def _run(self, *arguments: str, input: str = "") -> str:
        try:
            result = subprocess.run(
                [self._binary, *arguments],
                input=input,
                capture_output=True,
                encoding="utf-8",
                errors="replace",
                env=_environment(),
                timeout=self._timeout,
                check=False,
            )
        except subprocess.TimeoutExpired:
            raise KlammError(f"klamm {arguments[0]} did not finish within {self._timeout} s") from None
        if result.returncode != 0:
            raise KlammError(f"klamm {arguments[0]} failed:\n{result.stdout}{result.stderr}")
        return result.stdout

    def _reserve_port(self) -> int:
        """Binds a free port until `close()`, so that no other process is assigned the same one.

        The broker can still listen on the port, because both sockets have SO_REUSEADDR and this one never listens.
        """
        reservation = self._resources.enter_context(socket.socket())
        reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reservation.bind((_HOST, 0))
        return int(reservation.getsockname()[1])

    def _wait_until_started(self, log_position: int) -> None:
        deadline = time.monotonic() + self._timeout
        while _STARTED not in self._read_log(log_position):
            if not self.is_running or time.monotonic() > deadline:
                problem = f"did not start within {self._timeout} s" if self.is_running else "exited during startup"
                self.kill()
                raise KlammError(f"the broker {problem}:\n{self._read_log(log_position)[-_LOG_TAIL_CHARACTERS:]}")
            time.sleep(_POLL_SECONDS)

    def _end_process(self, stop_signal: signal.Signals) -> int | None:
        """Returns the broker's exit status, or `None` if there is no process."""
        process, watchdog = self._process, self._watchdog
        self._process = self._watchdog = None
        if process is None:
            return None
        try:
            process.send_signal(stop_signal)
            process.wait(self._timeout)
        except subprocess.TimeoutExpired:
            pass
        finally:
            process.kill()
            if watchdog is not None:
                watchdog.communicate(b"\n")
        return process.wait()

    def _read_log(self, position: int) -> str:
        try:
            with (self._directory / "server.log").open("rb") as log:
                log.seek(position)
                return log.read().decode(errors="replace")
        except FileNotFoundError:
            return ""


def _environment() -> dict[str, str]:
    """Returns the environment without the variables that are meant for the application's JVM, clients or service unit."""
    ignored = ("KAFKA_", "KLAMM_LOG", "JAVA_", "JDK_JAVA_", "_JAVA_", "EXTRA_ARGS", "LOG_DIR", "LOG4J_", "NOTIFY_SOCKET")
    return {name: value for name, value in os.environ.items() if not name.startswith(ignored)}


def _format(value: object) -> str:
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, (list, tuple)):
        return ",".join(map(_format, value))
    return str(value)


def _escape(value: object) -> str:
    """Formats a key or value for a properties file, which is read as ISO 8859-1 with UTF-16 escapes."""
    units = _format(value).encode("utf-16-be")
    codes = (int.from_bytes(units[index : index + 2], "big") for index in range(0, len(units), 2))
    return "".join(chr(code) if 0x20 < code < 0x7F and chr(code) != "\\" else f"\\u{code:04x}" for code in codes)
