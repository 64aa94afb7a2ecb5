"""pytest fixtures of `chronik.testing`. pytest always loads this module, so it imports the rest only when a test needs a broker."""

from __future__ import annotations

from collections.abc import Generator, Iterator
from functools import cache
from typing import TYPE_CHECKING, Any

import pytest

import chronik._clock  # noqa: F401 - before a test can freeze time

if TYPE_CHECKING:
    from chronik.testing import Cluster

SHARED = frozenset({"shared_kafka", "shared_kafka_cluster"})
FIXTURES = SHARED | {"kafka", "kafka_cluster"}
MARK = "chronik"
LOG_LINES = 15


@pytest.fixture
def kafka(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """A new broker for each test: `KafkaProducer(bootstrap_servers=kafka.bootstrap_servers)`."""
    yield from _cluster(**{"nodes": 1, **_marked_options(request.node)})


@pytest.fixture
def kafka_cluster(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """A new cluster of three brokers for each test."""
    yield from _cluster(**{"nodes": 3, **_marked_options(request.node)})


@pytest.fixture(scope="session")
def shared_kafka() -> Iterator[Cluster]:
    """One broker for the whole test run. Topics remain, so use different names in each test."""
    yield from _cluster(1)


@pytest.fixture(scope="session")
def shared_kafka_cluster() -> Iterator[Cluster]:
    """One cluster of three brokers for the whole test run. Topics remain, so use different names in each test."""
    yield from _cluster(3)


def _cluster(nodes: int, **options: Any) -> Iterator[Cluster]:
    from chronik.testing import Cluster

    missing = _missing_server()
    if missing:
        pytest.fail(missing, pytrace=False)
    with Cluster(nodes, **options) as cluster:
        yield cluster


@cache
def _missing_server() -> str | None:
    from chronik import _extras

    return _extras.missing("server", "a broker in a test")


def _marked_options(item: pytest.Item) -> dict[str, Any]:
    """The arguments of the test's marks. Those of the test replace those of its class and module."""
    options: dict[str, Any] = {}
    for mark in item.iter_markers(MARK):
        if mark.args:
            pytest.fail(f"the mark {MARK} takes the arguments of Cluster by name, as in @pytest.mark.{MARK}(tls=True)", pytrace=False)
        options = {**mark.kwargs, **options}
    return options


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", f"{MARK}(**options): arguments of chronik.testing.Cluster for the fixtures kafka and kafka_cluster")


def pytest_runtest_setup(item: pytest.Item) -> None:
    """Refuse a mark that would not act."""
    used = _fixtures_of(item)
    if used and used <= SHARED and _marked_options(item):
        advice = "use kafka or kafka_cluster, or write a fixture with chronik.testing.Cluster"
        pytest.fail(f"the mark {MARK} cannot change {min(used)}, which other tests share; {advice}", pytrace=False)


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, Any]:
    """Add the last log lines of the brokers to the report of a failed test."""
    report: pytest.TestReport = (yield).get_result()
    if report.when == "call" and report.failed:
        for name in sorted(FIXTURES.intersection(getattr(item, "funcargs", ()))):
            report.sections += _log_ends(name, item.funcargs[name])  # type: ignore[attr-defined]


def _log_ends(name: str, found: object) -> Iterator[tuple[str, str]]:
    from chronik.testing import Cluster, ClusterError

    if isinstance(found, Cluster):  # the user may have a fixture of the same name
        for node in range(1, found.nodes + 1):
            try:
                text = "\n".join(found.log(node).splitlines()[-LOG_LINES:])
            except ClusterError as error:
                text = str(error)
            yield f"{name}: end of the log of broker {node}", text


def pytest_collection_finish(session: pytest.Session) -> None:
    """Start the helper process if a test needs a broker, so that it imports the broker's code while the first tests are set up."""
    if session.config.option.collectonly:
        return
    if any(_fixtures_of(item) for item in session.items) and not _missing_server():
        from chronik.testing.helper import helper

        helper()


def _fixtures_of(item: pytest.Item) -> set[str]:
    """The fixtures of this module that a test uses, without a user's fixtures of the same names."""
    definitions = getattr(getattr(item, "_fixtureinfo", None), "name2fixturedefs", {})
    return {name for name in FIXTURES.intersection(definitions) if definitions[name][-1].func.__module__ == __name__}
