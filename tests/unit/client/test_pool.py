"""The clients of a pool take turns, and a slow job holds up no other for long."""

import threading
from concurrent.futures import Future
from math import inf

from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.connection.pool import SLOW_S, ClientPool
from tests.conditions import WAIT_S


def test_a_slow_job_leaves_its_place_and_quick_ones_share_a_client():
    pool = ClientPool(Client([]), 1)
    may_end = threading.Event()
    slow, withdrawn, second, third = (Future() for _ in range(4))
    pool.submit(lambda client: may_end.wait(WAIT_S) and client, slow)
    for future in (withdrawn, second, third):
        pool.submit(lambda client: client, future)
    assert pool.step(0) == SLOW_S
    assert withdrawn.cancel() and not slow.cancel()
    assert pool.step(SLOW_S) == 2 * SLOW_S
    client = second.result(WAIT_S)
    assert not third.running() and not third.done()
    assert pool.step(SLOW_S) == inf
    assert third.result(WAIT_S) is client
    may_end.set()
    assert slow.result(WAIT_S) is not client
