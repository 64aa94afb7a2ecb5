"""A fetch with `idle_wait_ms` waits for long only while nothing but a new record can give it a job. Nodes run in virtual time."""

import pytest

from broker.shares.delivery.sessions import SILENT_MS
from chronik._jobs.settings import PAUSED_TOPICS
from chronik._kafka.client.sharing.channels import PROBE_S
from chronik._kafka.protocol._generated.api_versions import ApiVersionsRequest
from chronik._kafka.sharing import PREFETCH
from tests.simulation.jobs.wire import Wire, acknowledge_request, acquired
from tests.unit.shares.bench import Bench

WAIT_MS = 500
IDLE_WAIT_MS = 30_000


class Scene:
    """A member whose group has begun."""

    def __init__(self):
        self.bench = Bench()
        self.member = self.bench.join()
        self.member.fetch()
        self.probe()
        self.responses = []

    def probe(self):
        wire = self.member.wire
        fetch = wire.expected
        self.bench.call(ApiVersionsRequest(client_software_name="test", client_software_version="1", any_order=True), wire)
        wire.expected = fetch

    def fetch(self):
        self.responses.clear()
        request = self.member.request(max_wait_ms=WAIT_MS, idle_wait_ms=IDLE_WAIT_MS, share_acquire_mode=PREFETCH)
        self.member.wire.send(request, self.responses.append)

    def offsets_after(self, ms):
        """None if the fetch still waits."""
        self.bench.wait(ms)
        if not self.responses:
            return None
        return [offset for topic in self.responses[0].responses for part in topic.partitions for offset, _ in acquired(part)]


@pytest.fixture
def scene():
    scene = Scene()
    scene.fetch()
    return scene


def test_an_empty_queue_keeps_the_fetch_for_both_waits(scene):
    assert scene.offsets_after(IDLE_WAIT_MS) is None
    assert scene.offsets_after(2 * WAIT_MS) == []


def test_a_new_record_is_in_the_response_at_once(scene):
    assert scene.offsets_after(5_000) is None
    scene.probe()
    scene.bench.wait(round(1000 * PROBE_S))
    scene.bench.produce()
    assert scene.offsets_after(50) == [0]


def test_a_member_that_has_stopped_probing_leaves_the_record_to_another(scene):
    scene.bench.wait(5_000)
    scene.probe()
    scene.bench.wait(SILENT_MS + 50)
    scene.bench.produce()
    assert scene.offsets_after(50) == []
    assert scene.bench.join("b").fetch() == {0: 1}


@pytest.mark.parametrize("after_ms", [100, 5_000])
@pytest.mark.parametrize("closes", [False, True])
def test_the_next_request_of_the_session_ends_the_wait(scene, after_ms, closes):
    assert scene.offsets_after(after_ms) is None
    epoch = -1 if closes else scene.member.epoch + 1
    scene.bench.call(acknowledge_request("a", epoch, scene.bench.topic_id, 0, []), Wire(scene.bench.process))
    assert scene.offsets_after(WAIT_MS) == []


def test_a_paused_job_keeps_the_waits_short_so_that_it_begins_soon_after_the_pause(scene):
    assert scene.offsets_after(5_000) is None
    scene.bench.configure({PAUSED_TOPICS: "*"})
    scene.bench.produce()
    assert scene.offsets_after(WAIT_MS + 50) == []
    scene.fetch()
    assert scene.offsets_after(WAIT_MS + 50) == []


@pytest.mark.parametrize("after_ms", [100, 5_000])
def test_a_node_that_stops_ends_the_wait(scene, after_ms):
    assert scene.offsets_after(after_ms) is None
    process = scene.bench.process
    process.clock.run(process.member.shares.sessions.end_idle_waits)
    assert scene.offsets_after(WAIT_MS) == []
