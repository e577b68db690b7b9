"""The pytest fixtures `klamm_broker` and `klamm_session_broker`. pytest loads this module through its entry point."""

from collections.abc import Generator, Iterator, Mapping, Sequence
from typing import Any

import pytest

from .broker import Broker, KlammError

_FIXTURES = ("klamm_broker", "klamm_session_broker")
_LOG_LINES_MAX = 100


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "klamm(config, nodes, topics): options of the fixture klamm_broker")


def pytest_runtest_setup(item: pytest.Item) -> None:
    used = set(_FIXTURES).intersection(getattr(item, "fixturenames", ()))
    marks = [marker for marker in item.own_markers if marker.name == "klamm"]
    if marks and used == {"klamm_session_broker"}:
        advice = "the marker klamm does not apply to klamm_session_broker; override klamm_config or klamm_topics"
        item.warn(pytest.PytestWarning(advice))


@pytest.fixture(scope="session")
def klamm_config() -> Mapping[str, object]:
    """Broker properties for both broker fixtures. Override this fixture in conftest.py."""
    return {}


@pytest.fixture(scope="session")
def klamm_topics() -> Sequence[str]:
    """The topics of both broker fixtures, such as `["orders:3"]`. Override this fixture in conftest.py."""
    return []


@pytest.fixture
def klamm_broker(
    request: pytest.FixtureRequest, klamm_config: Mapping[str, object], klamm_topics: Sequence[str]
) -> Iterator[Broker]:
    """A new, empty Kafka broker for one test. Connect to its `bootstrap_servers` and `schema_registry_url`."""
    config = dict(klamm_config)
    options: dict[str, Any] = {"topics": klamm_topics}
    # Apply the marker that is closest to the test last, so that it overrides those of the class and the module.
    for marker in reversed(list(request.node.iter_markers("klamm"))):
        marker_config, marker_options = _split_marker(*marker.args, **marker.kwargs)
        config.update(marker_config)
        options.update(marker_options)
    with Broker(config, **options) as broker:
        yield broker


@pytest.fixture(scope="session")
def klamm_session_broker(klamm_config: Mapping[str, object], klamm_topics: Sequence[str]) -> Iterator[Broker]:
    """A Kafka broker that all tests share. With pytest-xdist, each worker has its own."""
    with Broker(klamm_config, topics=klamm_topics) as broker:
        yield broker


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, Any]:
    """Adds the end of the broker's log to the report of a failed test."""
    report = (yield).get_result()
    fixtures = getattr(item, "funcargs", None) or {}
    for name in _FIXTURES:
        broker = fixtures.get(name)
        if report.failed and isinstance(broker, Broker):
            try:
                text = broker.read_log_end(_LOG_LINES_MAX)
            except KlammError as error:
                text = str(error)
            report.sections.append((f"Captured log of {name}", text))


def _split_marker(
    config: Mapping[str, object] | None = None, **options: object
) -> tuple[Mapping[str, object], Mapping[str, object]]:
    """Separates the properties from the other arguments of `Broker`, which rejects a misspelled one."""
    return config or {}, options
