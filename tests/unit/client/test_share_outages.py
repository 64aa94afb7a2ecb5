"""A share consumer has a lasting error, which fails the probes of its process, just while it cannot get jobs."""

import pytest

from chronik._kafka.client.errors import UnreachableError
from chronik._kafka.client.retries import ELECTION_S, FINAL_S
from chronik._kafka.client.sharing.consumer import ERROR_GAP_S
from chronik._kafka.errors import ErrorCode
from tests.unit.client.test_share_head_start import Scene


@pytest.fixture
def scene(monkeypatch):
    return Scene(monkeypatch)


def answer(scene, after_s, code=ErrorCode.NONE):
    """Let the leader answer the fetch, and return the lasting error. The next fetch is then on its way."""
    scene.respond(after_s, jobs=0, error_code=code)
    scene.step()
    error = scene.errors.lasting(scene.now_s)
    while not scene.is_fetching:
        scene.now_s = scene.due_s
        scene.step()
    return error


def begin_outage(scene):
    errors = [answer(scene, 1, ErrorCode.NOT_LEADER_OR_FOLLOWER) for _ in range(6)]
    assert errors[0] is None and errors[-1] is not None


def test_changes_of_the_leader_with_fetches_between_them_are_no_outage(scene):
    for _ in range(5):
        assert answer(scene, 2, ErrorCode.NOT_LEADER_OR_FOLLOWER) is None
        assert answer(scene, 0.5) is None


def test_an_outage_ends_with_the_first_fetch_that_succeeds(scene):
    begin_outage(scene)
    assert answer(scene, 0.5) is None


def test_it_lasts_while_heartbeats_fail(scene):
    begin_outage(scene)
    scene.membership.is_failing = True
    assert answer(scene, 0.5) is not None
    scene.membership.is_failing = False
    assert answer(scene, 0.5) is None


def test_a_fetch_does_not_end_the_errors_of_the_owner(scene):
    answer(scene, 0.5, ErrorCode.NOT_LEADER_OR_FOLLOWER)
    registry_error = UnreachableError("the registry is away")
    for _ in range(7):
        scene.errors.fail(registry_error, scene.now_s)
        error = answer(scene, 1)
    assert error is registry_error


def test_a_fetch_does_not_end_a_refusal(scene):
    for _ in range(int(FINAL_S) + 1):
        answer(scene, 0.5, ErrorCode.TOPIC_AUTHORIZATION_FAILED)
        error = answer(scene, 0.5)
    assert error is not None
    assert scene.errors.final(scene.now_s) is error


def test_a_silent_leader_is_an_outage_until_it_responds(scene):
    answer(scene, 0.5)
    began_s = scene.now_s
    scene.connection.is_silent = True
    while scene.now_s < began_s + 4 * ERROR_GAP_S:
        scene.step()
        error = scene.errors.lasting(scene.now_s)
        if scene.now_s < began_s + ELECTION_S:
            assert error is None
        elif scene.now_s > began_s + ELECTION_S + 2:
            assert "node 1, a leader of group g, does not respond" in str(error)
        scene.now_s = scene.due_s
    scene.connection.is_silent = False
    scene.step()
    assert scene.errors.lasting(scene.now_s) is None
