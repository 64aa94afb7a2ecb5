"""Staggered attempts: which one wins, who is doubted, and that nothing slow is lost or leaked."""

import threading
from itertools import count

import pytest

from chronik._kafka.client.connection import doubts as doubts_module
from chronik._kafka.client.connection.doubts import FORGET_S, doubts
from chronik._kafka.client.connection.race import AllFailedError, race
from tests.support.conditions import WAIT_S

_ports = count(1)


class Node:
    """An address that answers, or raises `error`, once `may_answer` is set."""

    def __init__(self, is_silent=False, error=None):
        self.address = "race.invalid", next(_ports)
        self.asked = threading.Event()
        self.may_answer = threading.Event()
        self.discarded = threading.Event()
        self.error = error
        if not is_silent:
            self.may_answer.set()

    def ask(self):
        self.asked.set()
        assert self.may_answer.wait(WAIT_S)
        if self.error is not None:
            raise self.error
        return self


def winner(*nodes, **options):
    return race([(node.address, node.ask) for node in nodes], (OSError,), lambda node: node.discarded.set(), **options)[1]


def test_a_quick_node_is_the_only_one_asked():
    first, second = Node(), Node()
    assert winner(first, second, head_start_s=WAIT_S) is first
    assert not second.asked.is_set()


def test_a_silent_node_is_asked_last_until_it_answers():
    silent, good = Node(is_silent=True), Node()
    assert winner(silent, good) is good
    silent.asked.clear()
    assert winner(silent, good, head_start_s=WAIT_S) is good
    assert silent.address in doubts and not silent.asked.is_set()
    silent.may_answer.set()
    assert silent.discarded.wait(WAIT_S)
    assert silent.address not in doubts and not good.discarded.is_set()


def test_a_doubt_ends_by_itself(monkeypatch):
    address = Node().address
    doubts.add(address)
    later_s = doubts_module.monotonic() + FORGET_S
    monkeypatch.setattr(doubts_module, "monotonic", lambda: later_s)
    assert address not in doubts


def test_a_failure_starts_the_next_attempt_at_once():
    down, good = Node(error=ConnectionRefusedError()), Node()
    assert winner(down, good, head_start_s=10 * WAIT_S) is good


@pytest.mark.parametrize("error", [ConnectionRefusedError("down"), PermissionError("down"), ValueError("wrong password")], ids=repr)
def test_a_slow_node_outlasts_the_failure_of_another(error):
    slow, failing = Node(is_silent=True), Node(error=error)

    def answer_after_the_failure():
        if failing.asked.is_set():
            slow.may_answer.set()

    assert winner(slow, failing, watch=answer_after_the_failure) is slow
    assert slow.address not in doubts


def test_a_final_error_starts_no_other_attempt():
    refusing, other = Node(error=ValueError("wrong password")), Node()
    with pytest.raises(ValueError, match="wrong password"):
        winner(refusing, other, head_start_s=WAIT_S)
    assert not other.asked.is_set()


def test_all_failures_are_reported_in_order():
    nodes = [Node(error=OSError(f"reason {number}")) for number in range(3)]
    with pytest.raises(AllFailedError) as caught:
        winner(*nodes)
    assert caught.value.failures == [(node.address, node.error) for node in nodes]


def test_an_answer_after_an_interruption_is_discarded():
    def interrupt():
        raise KeyboardInterrupt

    slow = Node(is_silent=True)
    with pytest.raises(KeyboardInterrupt):
        winner(slow, watch=interrupt)
    slow.may_answer.set()
    assert slow.discarded.wait(WAIT_S)


def test_attempts_run_in_turn_if_no_thread_can_start(monkeypatch):
    def refuse(_thread):
        raise RuntimeError("can't create new thread at interpreter shutdown")

    monkeypatch.setattr(threading.Thread, "start", refuse)
    good = Node()
    assert winner(Node(error=TimeoutError()), good) is good
