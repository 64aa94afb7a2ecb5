"""The threads of plain functions, and the light tasks that wait for them."""

import asyncio
import random
import subprocess
import sys
import threading
from contextlib import closing
from contextvars import ContextVar, copy_context

import pytest

from chronik._topics import threads
from chronik._topics.light_tasks import LightTask
from tests.support.conditions import WAIT_S, until

tenant = ContextVar("tenant", default=None)


@pytest.fixture
async def pool():
    with closing(threads.Threads()) as made:
        yield made


async def start_light(coroutine):
    """Returns a function that gives its present task."""
    tasks = {}
    asyncio.get_running_loop().call_soon(LightTask(coroutine, copy_context(), tasks, "call").step)
    await asyncio.sleep(0)
    return lambda: tasks["call"]


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("idle_s", [0.001, WAIT_S])
async def test_no_work_and_no_result_waits_for_work_that_blocks(seed, idle_s, monkeypatch):
    monkeypatch.setattr(threads, "IDLE_S", idle_s)
    chance = random.Random(seed)
    gates = {}
    begun = []
    ended = []
    used = set()
    count = 0
    peak = 0

    def work(number, gate):
        used.add(threading.current_thread())
        begun.append(number)
        gate.wait(WAIT_S)

    with closing(threads.Threads()) as pool:
        for _ in range(60):
            for number in range(count, count + chance.randrange(8)):
                gates[number] = threading.Event()
                if chance.random() < 0.7:
                    gates[number].set()
                pool.submit(work, number, gates[number]).wake = lambda number=number: ended.append(number)
                count += 1
            peak = max(peak, count - len(ended))
            for gate in gates.values():
                if chance.random() < 0.3:
                    gate.set()
            await until(lambda: len(begun) == len(gates) and sorted(ended) == [number for number, gate in gates.items() if gate.is_set()])
        for gate in gates.values():
            gate.set()
    assert sorted(begun) == list(range(count))
    assert len(used) <= peak or idle_s < WAIT_S
    await until(lambda: not any(thread.is_alive() for thread in used))


async def test_work_waits_for_the_threads_that_exist_if_no_more_can_start(pool, monkeypatch):
    def refuse(thread):
        raise RuntimeError("can't start new thread")

    done = []
    gate = threading.Event()
    with monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", refuse)
        with pytest.raises(RuntimeError):
            pool.submit(done.append, "refused")
    pool.submit(lambda: done.append("first") or gate.wait(WAIT_S))
    await until(lambda: done)
    with monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", refuse)
        second = pool.submit(done.append, "second")
    gate.set()
    await second
    assert done == ["first", "second"]


ON_A_DAEMON = """
import asyncio, atexit, threading
from chronik._topics.threads import Threads

began, is_exiting = threading.Event(), threading.Event()

def first():
    began.set()
    is_exiting.wait()
    threading.Event().wait(0.1)
    print("ended")

async def serve():
    pool = Threads()
    pool.submit(first)
    while True:
        await pool.submit(is_exiting.wait)

atexit.register(is_exiting.set)
threading.Thread(target=asyncio.run, args=[serve()], daemon=True).start()
began.wait()
"""


def test_a_program_whose_loop_never_ends_exits_after_the_work_that_has_begun():
    done = subprocess.run([sys.executable, "-c", ON_A_DAEMON], stdout=subprocess.PIPE, text=True, timeout=WAIT_S, check=True)
    assert done.stdout == "ended\n"


async def test_a_result_whose_receiver_fails_holds_no_other_back(pool):
    errors = []
    woken = []
    asyncio.get_running_loop().set_exception_handler(lambda _, facts: errors.append(facts["exception"]))
    for number in range(5):
        pool.submit(int).wake = lambda number=number: woken.append(1 / number)
    await until(lambda: len(woken) == 4 and errors)
    assert [type(error) for error in errors] == [ZeroDivisionError]


async def test_a_light_task_keeps_its_context_through_threads_futures_and_a_real_task(pool):
    seen = []

    async def steps():
        tenant.set("ada")
        work = pool.submit(tenant.get)
        await work
        await asyncio.sleep(0.001)
        seen.append((work.outcome(), tenant.get(), asyncio.current_task() is None))
        await asyncio.sleep(0)
        work = pool.submit(tenant.get)
        await work
        seen.append((work.outcome(), tenant.get(), asyncio.current_task() is task()))

    task = await start_light(steps())
    await until(lambda: task().done())
    assert seen == [("ada", "ada", True)] * 2
    assert tenant.get() is None


@pytest.mark.parametrize("awaits_thread", [False, True])
async def test_a_cancelled_light_task_is_not_resumed_by_what_it_has_awaited(pool, awaits_thread):
    events = []
    gate = threading.Event()
    awaited = pool.submit(gate.wait, WAIT_S) if awaits_thread else asyncio.Future()
    cleaned = asyncio.Event()

    async def steps():
        try:
            await awaited
        except asyncio.CancelledError:
            events.append("cancelled")
            await cleaned.wait()
            events.append("cleaned")

    task = await start_light(steps())
    task().cancel()
    gate.set() if awaits_thread else awaited.set_result(None)
    await until(lambda: events and (not awaits_thread or awaited.wake is None))
    assert (events, task().cancelling(), task().done()) == (["cancelled"], 1, False)
    cleaned.set()
    await until(task().done)
    assert events == ["cancelled", "cleaned"]
