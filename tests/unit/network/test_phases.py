"""Times of the phases of sampled requests."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

from broker.network.phases import SAMPLE_EVERY, Sampler
from broker.network.request import Request, Route
from chronik._kafka.errors import ErrorCode

MS = 1_000_000
ROUTE = Route(0, "Produce", (3, 9), 9, lambda request: None)


class World:
    """A clock that the test moves, and a disk whose flush ends when the test says so."""

    def __init__(self) -> None:
        self.now_ns = 0
        self.sampler = Sampler(lambda: self.now_ns)
        self.flushes: list[Any] = []
        self.disk = self.sampler.timed(SimpleNamespace(submit_flush=lambda job, done: self.flushes.append(done)))  # type: ignore[arg-type]
        self.ended: list[Any] = []

    def request(self, received_ms: float = 0) -> Request:
        connection: Any = SimpleNamespace(received_ns=int(received_ms * MS), completed=self.ended.append)
        request = Request(connection, ROUTE, 9, 1, b"")
        request.started_ns = self.now_ns
        return request

    def wait(self, milliseconds: float) -> None:
        self.now_ns += int(milliseconds * MS)

    def phases(self, api: str) -> dict[str, float]:
        return {phase: histogram.total / 1000 for (name, phase), histogram in self.sampler.histograms.items() if name == api and histogram.count}


def test_the_phases_of_a_produce_request_add_up_to_its_time() -> None:
    world = World()
    world.wait(10)
    request = world.request(received_ms=7)
    world.wait(1)
    sample = world.sampler.take("Produce", request)
    results: list[Any] = []
    done = sample.stored(results.append)
    world.wait(2)
    world.disk.submit_flush(None, lambda error: None)  # type: ignore[arg-type]
    world.wait(4)
    world.flushes.pop()(None)
    world.wait(5)
    done(SimpleNamespace(error=ErrorCode.NONE))
    world.wait(6)
    request.ended(request)
    assert len(results) == len(world.ended) == 1
    assert world.phases("Produce") == {"queue": 3, "decode": 1, "append": 2, "fsync": 4, "replicate": 5, "respond": 6}


def test_a_majority_that_is_faster_than_the_own_disk() -> None:
    world = World()
    request = world.request()
    sample = world.sampler.take("Produce", request)
    world.disk.submit_flush(None, lambda error: None)  # type: ignore[arg-type]
    world.wait(3)
    sample.stored(lambda result: None)(SimpleNamespace(error=ErrorCode.NONE))
    request.ended(request)
    world.wait(9)
    world.flushes.pop()(None)
    assert world.phases("Produce") == {"queue": 0, "decode": 0, "append": 0, "fsync": 0, "replicate": 3, "respond": 0}


def test_refused_requests_are_not_counted() -> None:
    world = World()
    request = world.request()
    sample = world.sampler.take("Produce", request)
    sample.stored(lambda result: None)(SimpleNamespace(error=ErrorCode.NOT_LEADER_OR_FOLLOWER))
    request.ended(request)
    assert world.phases("Produce") == {}


def test_waiting_for_records_is_a_phase_of_its_own() -> None:
    world = World()
    request = world.request()
    sample = world.sampler.take("Fetch", request)
    sample.reached("wait")
    world.wait(400)
    sample.reached("wait")
    world.wait(2)
    sample.reached("read")
    world.wait(1)
    request.ended(request)
    assert world.phases("Fetch") == {"queue": 0, "decode": 0, "wait": 400, "read": 2, "respond": 1}


def test_a_quiet_node_samples_all_requests_and_a_busy_one_few() -> None:
    world = World()
    for pause_ms, countdown in ((20, 0), (20, 0), (1, SAMPLE_EVERY - 1), (20, 0)):
        world.wait(pause_ms)
        world.sampler.take("Fetch", world.request())
        assert world.sampler.countdown == countdown
