"""A cluster that `klamm dev --fixture` runs as a child process."""

import contextlib
import json
import os
import subprocess
import threading
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Self

from .binary import find_binary


class KlammError(RuntimeError):
    """The broker or one of its tools failed. The message includes the program's output."""


class Broker:
    """A broker, controller and schema registry that listens on free loopback ports.

    Use it as a context manager, or call `start()` and `close()`. The ports and the data stay the same when the broker is
    stopped and started again. The broker is killed if the Python process exits without closing it.

    `config` has Kafka's broker keys. The data is stored in `data_dir`, or else in a temporary directory that `close()`
    removes. `timeout` limits starting, stopping and each tool, in seconds. The `nodes` have the broker IDs 1, 2, and so on.

    Each of the `topics` is a name, or a name and a partition count such as `orders:3`. Without them, the broker starts with no
    topic, not even the internal ones, so the first group or transaction needs a retry.
    """

    def __init__(
        self,
        config: Mapping[str, object] | None = None,
        *,
        data_dir: str | os.PathLike[str] | None = None,
        timeout: float = 60,
        nodes: int = 1,
        topics: Sequence[str] = (),
    ) -> None:
        if isinstance(topics, str):
            raise TypeError(f"topics must be a list, such as [{topics!r}]")
        self._binary = find_binary()
        self._timeout = timeout
        options = [f"--nodes={nodes}", f"--timeout-ms={round(timeout * 1000)}"]
        options += [f"--topic={topic}" for topic in topics] or ["--no-internal-topics"]
        options += [] if data_dir is None else [f"--data-dir={os.fspath(data_dir)}"]
        self._process = subprocess.Popen(
            [self._binary, "dev", "--fixture", "--stopped", *options],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            encoding="utf-8",
        )
        self._lock = threading.Lock()
        #: The number of lines to read. It counts the response to a request that a signal handler has interrupted.
        self._unread_count = 1
        self._is_closed = False
        self._status = self._request("status")
        self.bootstrap_servers: str = self._status["bootstrapServers"]
        self.port = int(self.bootstrap_servers.split(",")[0].rpartition(":")[2])
        self.data_dir = Path(self._status["dataDir"])
        #: The broker's properties. A change applies at the next `start()`.
        self.config: dict[str, object] = dict(config or {})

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
        """Whether any node is running."""
        return not self._is_closed and any(self._request("status")["pids"])

    @property
    def schema_registry_url(self) -> str:
        """The URL for serializers. An empty `klamm.schema.registry.listeners` in `config` turns the registry off."""
        url: str | None = self._status["schemaRegistryUrl"]
        if url is None:
            raise KlammError("the schema registry is off; do not override klamm.schema.registry.listeners")
        return url

    @property
    def log(self) -> str:
        """The broker's output since its first start. It is empty after `close()`."""
        return "" if self._is_closed else str(self._request("log")["log"])

    def read_log_end(self, lines: int) -> str:
        """Returns the last lines of each node's output."""
        return "" if self._is_closed else str(self._request("log", lines=lines)["log"])

    def start(self, node: int | None = None) -> None:
        """Starts one node or all stopped nodes, and waits until they serve requests and are in sync."""
        settings = {key: _format(value) for key, value in self.config.items()}
        self._status = self._request("start", node=node, settings=settings)

    def stop(self, node: int | None = None) -> None:
        """Shuts one node or all nodes down cleanly. Does nothing if they are not running."""
        if not self._is_closed:
            self._request("stop", node=node)

    def kill(self, node: int | None = None) -> None:
        """Ends one node or all nodes as a crash would. Does nothing if they are not running."""
        if not self._is_closed:
            self._request("kill", node=node)

    def close(self) -> None:
        """Ends the broker, releases its ports and removes its temporary files."""
        self._is_closed = True
        # Leaving the block closes the pipes, and waits for the process.
        with contextlib.suppress(BrokenPipeError), self._process:
            self._process.terminate()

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

    def _request(self, command: str, **fields: object) -> dict[str, Any]:
        process = self._process
        assert process.stdin and process.stdout and process.stderr
        with self._lock:
            if self._is_closed:
                raise KlammError("the broker is closed")
            # A write fails only if the process has exited, which the read reports with the cause.
            with contextlib.suppress(BrokenPipeError):
                print(json.dumps({"command": command, **fields}), file=process.stdin, flush=True)
            self._unread_count += 1
            while self._unread_count:
                line = process.stdout.readline()
                self._unread_count -= 1
            if not line:
                cause = process.stderr.read()
                self.close()
                raise KlammError(f"klamm has exited with status {process.returncode}. {cause}".strip())
        response: dict[str, Any] = json.loads(line)
        if "error" in response:
            raise KlammError(response["error"])
        return response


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
