"""Ports for restarted servers: free, and outside the range of outgoing connections."""

from __future__ import annotations

import socket
from collections.abc import Iterator

import pytest

from cli.ports import outgoing_ports
from tools.harness import ports


def test_ports_are_distinct_and_outside_the_outgoing_range() -> None:
    found = ports.free_ports(30)
    assert len(set(found)) == 30
    assert set(found) <= set(ports.candidates(outgoing_ports()))


def run_as(monkeypatch: pytest.MonkeyPatch, worker: int, workers: int) -> None:
    monkeypatch.setenv("PYTEST_XDIST_WORKER", f"gw{worker}")
    monkeypatch.setenv("PYTEST_XDIST_WORKER_COUNT", str(workers))


def test_test_processes_share_no_port(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ports, "candidates", lambda outgoing: range(20_000, 22_000))
    found = []
    for worker in range(2):
        run_as(monkeypatch, worker, 2)
        found.append({port % 2 for port in ports.free_ports(10)})
    assert found == [{0}, {1}]


def are_free(numbers: list[int]) -> bool:
    try:
        for port in numbers:
            with socket.socket() as probe:
                probe.bind(("127.0.0.1", port))
    except OSError:
        return False
    return True


def test_found_ports_are_kept_for_a_server() -> None:
    for port in (*ports.free_ports(1), ports.free_base([0, 5]) + 5):
        assert not are_free([port])
        socket.create_server(("127.0.0.1", port)).close()


@pytest.fixture
def taken(monkeypatch: pytest.MonkeyPatch) -> Iterator[int]:
    """Three ports exist, and the first one is in use."""
    run_as(monkeypatch, 0, 1)
    with monkeypatch.context() as patch:
        patch.setattr(ports, "_claim", are_free)
        base = ports.free_base([0, 1, 2])
    monkeypatch.setattr(ports, "candidates", lambda outgoing: range(base, base + 3))
    with socket.socket() as holder:
        holder.bind(("127.0.0.1", base))
        yield base


def test_ports_in_use_are_skipped(taken: int) -> None:
    assert sorted(ports.free_ports(2)) == [taken + 1, taken + 2]


def test_a_base_in_use_is_skipped(taken: int) -> None:
    assert ports.free_base([0, 1]) == taken + 1


def test_no_free_port_raises_an_error(taken: int) -> None:
    with pytest.raises(OSError, match=f"no 3 free ports found in 1000 tries between {taken} and {taken + 2}"):
        ports.free_ports(3)
    with pytest.raises(OSError, match="no free ports found"):
        ports.free_base([0, 1, 2])
