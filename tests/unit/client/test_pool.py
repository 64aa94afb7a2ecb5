"""The clients of a pool take turns, and a slow job holds up no other for long."""

import threading
from concurrent.futures import Future
from math import inf

from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.connection.pool import ClientPool
from tests.support.conditions import WAIT_S


def test_a_slow_job_leaves_its_place_and_quick_ones_share_a_client_and_a_thread():
    pool = ClientPool(Client([]), 1, lambda: None)
    has_begun, may_end = threading.Event(), threading.Event()
    slow, withdrawn, *quick = (Future() for _ in range(50))
    pool.submit(lambda client: has_begun.set() or (may_end.wait(WAIT_S) and client), slow)
    for future in (withdrawn, *quick):
        pool.submit(lambda client: (client, threading.current_thread()), future)
    assert pool.step(-inf) < inf
    assert has_begun.wait(WAIT_S)
    assert withdrawn.cancel() and not slow.cancel()
    slow_at_s = pool.step(-inf)
    assert not any(future.running() or future.done() for future in quick)
    pool.step(slow_at_s)
    ((client, _),) = {future.result(WAIT_S) for future in quick}
    may_end.set()
    assert slow.result(WAIT_S) is not client
