"""`chronik run` with a parent, and what guards a process without one: calls that hang, freeze, crash, leak or start children."""

import os
import re
import shutil
import signal
import socket
import subprocess
import sys
from contextlib import contextmanager, suppress

import httpx
import psutil
import pytest
from prometheus_client.parser import text_string_to_metric_families

import chronik
from chronik._topics.processes.guard import GRACE_S
from tests.integration.jobs.topics.support import CHRONIK, environment, processes_in, reasons, started, wait_for_text
from tests.support.conditions import WAIT_S
from tools.harness.keepers import keeper_of
from tools.harness.ports import free_ports

SHOP = """
import asyncio, atexit, contextlib, ctypes, multiprocessing, os, subprocess, sys, threading, time
import chronik
from chronik._topics import timeouts
from chronik._topics.processes import guard, rules, stopping, supervised

timeouts.CLEAN_UP_S = 0.2
leaked = []
if os.path.exists("broken"):
    sys.exit(7)

def say(text):
    os.write(1, f"{{text}}\\n".encode())

def act(job):
    if job == "hang":
        threading.Event().wait()
    if job == "freeze":
        ctypes.PyDLL(None).sleep(3600)  # PyDLL keeps the GIL
    if job == "freeze until go":
        ctypes.PyDLL(None).system(b"while [ ! -e go ]; do sleep 0.1; done")
    if job == "segfault":
        ctypes.string_at(0)
    while job == "victim" and open("log").read().count("began victim") < 3:
        time.sleep(0.02)
    if job == "victim":
        raise {error}
    if job == "leak":
        leaked.append(b"x" * 200_000_000)
    if job.startswith("peak"):
        rows = b"x" * 200_000_000
        say(f"{{job}} has risen")
        while not os.path.exists(job):
            time.sleep(0.02)
        del rows
        say(f"{{job}} has passed")
        job = "long"
    if job == "thread":
        threading.Thread(target=lambda: (threading.main_thread().join(), time.sleep(0.2), say("the thread has finished"))).start()
    if job == "breakpoint":
        breakpoint()
    if job == "reap":
        subprocess.Popen(["true"])
        with contextlib.suppress(ChildProcessError):
            while True:
                os.wait()
    if job == "children":
        fork = multiprocessing.get_context("fork").Process(target=time.sleep, args=(3600,))
        fork.start()
        deaf = subprocess.Popen(["sh", "-c", "trap '' TERM; sleep 3600"])
        say(f"children {{fork.pid}} {{deaf.pid}}")
    while job in ("long", "children") and not os.path.exists("go"):
        time.sleep(0.02)

@chronik.Topic("timed", str).handler(group="timed", timeout={timeout}, attempts={attempts}, backoff=0)
{kind} timed(job, record):
    say(f"began {{job}} in attempt {{record.attempt}} of process {{os.getpid()}}")
    {deaf}
    act(job)
    say(f"did {{job}}")

@chronik.Topic("untimed", str).handler(group="untimed", attempts={attempts})
def untimed(job, record):
    say(f"began {{job}} in attempt {{record.attempt}} of process {{os.getpid()}}")
    act(job)
    say(f"did {{job}}")
"""
IGNORE = """
async def ignore():
    try:
        await asyncio.sleep(3600)
    except asyncio.CancelledError:
        pass
"""
PATIENT = "stopping.LAST_STEPS_S = 100"
"""With this line, the last verdicts of a process also arrive on a slow machine."""
FIRST_PROCESS = ["unshare", "--pid", "--kill-child", "--mount-proc"]
timed = chronik.Topic("timed", str)
untimed = chronik.Topic("untimed", str)


class Shop:
    """An application in a folder, and what its processes have written."""

    def __init__(self, kafka, folder):
        self.kafka = kafka
        self.folder = folder
        (self.port,) = free_ports(1)
        self.write()
        for group in ("timed", "untimed"):
            kafka.configure_group(group, {"share.redelivery.backoff.ms": 0})

    def write(self, timeout=1, attempts=1, kind="def", deaf="", error="KeyError", more=""):
        (self.folder / "shop.py").write_text(SHOP.format(timeout=timeout, attempts=attempts, kind=kind, deaf=deaf, error=error) + more)

    @contextmanager
    def run(self, *flags, before=(), program=CHRONIK):
        """At the end, no process of the command may be left."""
        with started(self.folder, self.kafka.celery_url(), *before, *program, "run", "shop", "--port", str(self.port), *flags) as process:
            yield process
        self.wait(lambda: not processes_in(self.folder))

    @property
    def log(self):
        return (self.folder / "log").read_text()

    def wait(self, condition):
        try:
            self.kafka.wait_for(condition, WAIT_S)
        except AssertionError:
            raise AssertionError(self.log[-6000:]) from None

    def wait_for(self, text, count=1):
        wait_for_text(self.kafka, self.folder / "log", text, count)

    def calls(self, job):
        """The attempt and the process of each call."""
        return [tuple(map(int, found)) for found in re.findall(rf"began {job} in attempt (\d+) of process (\d+)", self.log)]

    def go(self):
        (self.folder / "go").touch()

    def get(self, path):
        with suppress(httpx.ConnectError):
            return httpx.get(f"http://127.0.0.1:{self.port}{path}", timeout=WAIT_S).text
        return ""

    def wait_until_healthy(self):
        self.wait(lambda: self.get("/health") == "ok\n")

    def metric(self, name, **labels):
        samples = [one for family in text_string_to_metric_families(self.get("/metrics")) for one in family.samples]
        return sum(one.value for one in samples if one.name == name and labels.items() <= one.labels.items())


@pytest.fixture
def shop(kafka, tmp_path):
    return Shop(kafka, tmp_path)


def test_one_port_serves_all_processes_and_a_killed_one_is_replaced(shop):
    with shop.run("--processes", "2") as parent:
        shop.wait_until_healthy()
        untimed.send_many(["quick"] * 5)
        shop.wait(lambda: shop.metric("chronik_handler_calls_total", outcome="done") == 5 and shop.kafka.lag("untimed") == 0)
        assert shop.metric("chronik_handler_concurrency", group="untimed") == 20
        shop.wait(lambda: shop.metric("chronik_handler_up", group="untimed") == 1)
        os.kill(shop.calls("quick")[0][1], signal.SIGKILL)
        shop.wait_for("has died of signal 9")
        shop.wait_until_healthy()
        assert shop.metric("chronik_handler_calls_total", outcome="done") == 5
        assert shop.metric("chronik_run_replacements_total", cause="died") == 1
        shop.wait(lambda: shop.metric("chronik_run_healthy_processes") == 2)
        assert len(psutil.Process(parent.pid).children()) == 2
        parent.terminate()
        assert parent.wait(WAIT_S) == 0


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT, signal.SIGHUP])
@pytest.mark.parametrize("reaches_all", [False, True])
def test_a_signal_lets_the_running_value_finish(shop, number, reaches_all):
    """A terminal and systemd signal all processes."""
    untimed.send("long")
    with shop.run("--processes", "1", before=["env", "--default-signal"]) as parent:
        shop.wait_for("began long")
        for process in [psutil.Process(parent.pid), *(psutil.Process(parent.pid).children() if reaches_all else [])]:
            process.send_signal(number)
        shop.wait_for("Waiting for the values that have begun: 1")
        shop.wait(lambda: "stopping" in shop.get("/health"))
        shop.go()
        assert parent.wait(WAIT_S) == 0
    assert "did long" in shop.log and shop.kafka.lag("untimed") == 0


@pytest.mark.slow
@pytest.mark.parametrize("flags", [("--drain", "0s"), ("--drain", "0s", "--processes", "1")])
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
def test_no_child_outlives_the_command_or_keeps_its_port(shop, flags, number):
    untimed.send("children")
    with shop.run(*flags) as process:
        shop.wait(lambda: re.search(r"children \d+", shop.log))
        if number == signal.SIGKILL and "--processes" not in flags:
            wait_for_looks_of_keeper(shop, process.pid)
        process.send_signal(number)
        process.wait(WAIT_S)
        socket.create_server(("127.0.0.1", shop.port)).close()


NOTICING = """
import faulthandler, psutil, signal
own = psutil.Process()
say(f"threads {own.num_threads()}, children {own.children()}, dumps {faulthandler.is_enabled()}, SIGTERM {signal.getsignal(signal.SIGTERM)!r}")
"""


@pytest.mark.parametrize("flags", [(), ("--processes", "1")])
def test_an_import_finds_nothing_of_the_guards_and_a_handler_can_wait_for_all_its_children(shop, flags):
    shop.write(more=NOTICING)
    untimed.send("reap")
    with shop.run(*flags):
        shop.wait_for("did reap")
    assert "threads 1, children [], dumps False, SIGTERM <Handlers.SIG_DFL: 0>" in shop.log


def wait_for_looks_of_keeper(shop, pid):
    """It waits once for each tick."""
    keeper = keeper_of(pid)
    before = keeper.num_ctx_switches().voluntary
    shop.wait(lambda: keeper.num_ctx_switches().voluntary >= before + 3)


def test_a_plain_function_past_its_timeout_fails_where_it_stood_and_other_calls_finish(shop):
    shop.write(more=PATIENT)
    untimed.send("long")
    with shop.run("--processes", "1"):
        shop.wait_for("began long")
        timed.send("hang")
        shop.wait_for("takes no more values")
        shop.wait_for("Waiting for the values that have begun")
        shop.wait_for("Started process", 2)
        untimed.send("quick")
        shop.wait_for("did quick")
        assert shop.kafka.lag("timed") == 1, "the job keeps its lock while its thread runs"
        shop.go()
        (reason,) = reasons(shop.kafka, "timed", 1)
        ((_, old),) = shop.calls("hang")
        shop.wait(lambda: not psutil.pid_exists(old))
        shop.wait(lambda: shop.metric("chronik_handler_calls_total", outcome="dead") == 1)
    assert reason.startswith("TimeoutError: the call has passed its timeout of 1 s") and "threading.Event().wait()" in reason
    assert shop.calls("long") == [(1, old)] and "did long" in shop.log
    assert shop.calls("quick") != [(1, old)]


@pytest.mark.slow
def test_a_process_whose_places_are_all_stuck_retires_and_does_not_die(shop):
    shop.write(more=PATIENT)
    timed.send("hang")
    with shop.run("--processes", "1", "--concurrency", "1"):
        (reason,) = reasons(shop.kafka, "timed", 1)
        shop.wait_for("Started process", 2)
        assert shop.metric("chronik_run_replacements_total", cause="died") == 0
        assert shop.metric("chronik_run_replacements_total", cause="retired") == 1
    assert reason.startswith("TimeoutError")


@pytest.mark.slow
def test_a_coroutine_that_ignores_its_cancellation_fails_where_it_stood(shop):
    shop.write(kind="async def", deaf="while True: await ignore()", more=IGNORE)
    timed.send("hang")
    with shop.run("--processes", "1"):
        (reason,) = reasons(shop.kafka, "timed", 1)
    assert reason.startswith("TimeoutError") and "await asyncio.sleep(3600)" in reason


HOOK = """
atexit.register(say, "the hook has run")
"""


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "deaf"), [("def", ""), ("async def", "while True: await ignore()")])
def test_a_process_that_is_replaced_for_a_stuck_call_runs_its_hooks_and_waits_for_the_threads_of_handlers(shop, kind, deaf):
    shop.write(kind=kind, deaf=deaf, more=IGNORE + HOOK + PATIENT)
    untimed.send("thread")
    with shop.run("--processes", "1"):
        shop.wait_for("did thread")
        timed.send("hang")
        (reason,) = reasons(shop.kafka, "timed", 1)
        shop.wait(lambda: not psutil.pid_exists(shop.calls("hang")[0][1]))
        assert re.search("the thread has finished.*the hook has run", shop.log, re.DOTALL), shop.log
    assert reason.startswith("TimeoutError") and "some work has not ended" not in shop.log


HOOKS = """
stopping.HOOKS_S = 100
atexit.register(say, "the second hook has run")
atexit.register(lambda: (time.sleep(1), say("the first hook has run")))
"""
STUCK_THREAD = "await asyncio.to_thread(act, job)"


@pytest.mark.slow
@pytest.mark.parametrize(
    "deaf",
    ["", "while True: pass", "with contextlib.suppress(BaseException): act(job)", "asyncio.get_running_loop().run_in_executor(None, act, job)"],
    ids=["waiting", "computing", "swallowing", "beside a stuck thread"],
)
def test_a_process_that_is_replaced_for_a_blocked_loop_runs_its_hooks(shop, deaf):
    shop.write(kind="async def", deaf=deaf, more=HOOKS + PATIENT + "\nguard.GRACE_S = 1")
    timed.send("hang")
    with shop.run("--processes", "1"):
        (reason,) = reasons(shop.kafka, "timed", 1)
        shop.wait_for("has exited with 1")
    assert re.search("the first hook has run.*the second hook has run", shop.log, re.DOTALL), shop.log
    assert reason.startswith("TimeoutError") and len(shop.calls("hang")) == 1 and "Interruption" not in shop.log


@pytest.mark.slow
@pytest.mark.parametrize("flags", [(), ("--processes", "1")])
def test_a_process_with_a_stuck_thread_of_asyncio_runs_its_hooks(shop, flags):
    shop.write(kind="async def", deaf=STUCK_THREAD, more=HOOKS)
    timed.send("hang")
    with shop.run(*flags) as process:
        reasons(shop.kafka, "timed", 1)
        process.terminate()
        assert process.wait(WAIT_S) == 0
    assert "Interruption" not in shop.log
    assert re.search("some work has not ended.*the first hook has run.*the second hook has run", shop.log, re.DOTALL), shop.log


@pytest.mark.slow
def test_a_hook_that_hangs_does_not_keep_a_process_with_a_blocked_loop(shop):
    shop.write(kind="async def", more='guard.GRACE_S = 1\natexit.register(act, "hang")')
    timed.send("hang")
    with shop.run("--processes", "1"):
        shop.wait_for("has exited with 1")


@pytest.mark.slow
def test_a_coroutine_that_blocks_the_loop_ends_its_process_and_only_it_fails(shop):
    shop.write(kind="async def", more="guard.GRACE_S = 1")
    untimed.send("long")
    with shop.run("--processes", "1"):
        shop.wait_for("began long")
        timed.send("hang")
        (reason,) = reasons(shop.kafka, "timed", 1)
        shop.wait_for("began long in attempt 1", 2)
    assert reason.startswith("TimeoutError") and "threading.Event().wait()" in reason
    assert "has blocked the event loop" in shop.log


HASTY = """
guard.GRACE_S = 0
guard.STALL_S = 3
"""
"""With these lines, a guard that wants to end the process does so before it warns."""
BLOCKING_TASK = """
async def block():
    while "began long" not in open("log").read():
        await asyncio.sleep(0.02)
    act("long")

@chronik.lifespan
async def background():
    task = asyncio.create_task(block())
    yield
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("flags", "kind", "more"),
    [((), "async def", ""), (("--reload",), "async def", ""), ((), "def", BLOCKING_TASK), (("--processes", "1"), "def", BLOCKING_TASK)],
    ids=["call", "call with reload", "lifespan", "lifespan under a parent"],
)
def test_a_blocked_loop_that_binds_no_timeout_is_logged_and_counted_but_ends_no_process(shop, flags, kind, more):
    shop.write(kind=kind, more=HASTY + more)
    timed.send("long")
    with shop.run(*flags) as process:
        shop.wait(lambda: re.search(r'event loop has been blocked.*shop.py", line \d+, in act', shop.log, re.DOTALL))
        shop.wait(lambda: shop.metric("chronik_run_stalls_total") >= 1 and shop.get("/health") != "ok\n")
        shop.go()
        shop.wait(lambda: shop.kafka.lag("timed") == 0)
        shop.wait_until_healthy()
        assert process.poll() is None
    assert len(shop.calls("long")) == 1 and "is replaced" not in shop.log


@pytest.mark.slow
def test_a_task_of_a_call_that_blocks_the_loop_for_good_is_found(shop):
    shop.write(kind="async def", deaf="await asyncio.create_task(block())", more="rules.FROZEN_S = 7\nasync def block(): act('hang')")
    timed.send("quick")
    with shop.run("--processes", "1"):
        shop.wait_for("has blocked the event loop for 7 s")
        shop.wait_for("began quick", 2)


@pytest.mark.slow
def test_without_a_parent_slow_calls_in_all_places_end_no_process(shop):
    timed.send("long")
    with shop.run("--concurrency", "1") as process:
        shop.wait_for("cannot be stopped")
        with pytest.raises(subprocess.TimeoutExpired):
            process.wait(2)
        shop.go()
        shop.wait(lambda: shop.kafka.lag("timed") == 0)
    assert len(shop.calls("long")) == 1


@pytest.mark.slow
def test_calls_that_hold_the_gil_one_after_the_other_are_signs_of_life(shop):
    """The guard's own thread gets no turn in this test."""
    silent_guard = "guard.GRACE_S = 0\nguard.Guard._keep_watching = lambda self: None"
    shop.write(timeout=3, deaf="ctypes.PyDLL(None).usleep(250_000)", more=silent_guard)
    with shop.run("--processes", "1", "--concurrency", "1"):
        timed.send_many(["quick"] * 24)
        shop.wait_for("did quick", 24)
    assert len(shop.calls("quick")) == 24 and "frozen" not in shop.log


@pytest.mark.slow
@pytest.mark.parametrize("attempts", [1, 10])
def test_after_one_kill_all_jobs_begin_again_together(shop, attempts):
    shop.write(attempts=attempts)
    untimed.send_many(["long"] * 10)
    with shop.run("--processes", "1"):
        shop.wait_for("began long", 10)
        os.kill(shop.calls("long")[0][1], signal.SIGKILL)
        shop.wait_for("began long in attempt 1", 20)
        assert shop.metric("chronik_handler_calls_total", outcome="postponed") == 0


@pytest.mark.slow
@pytest.mark.parametrize("processes", ["1", "2"])
def test_a_call_that_holds_the_gil_beyond_its_lock_is_done_when_it_returns(shop, processes):
    shop.write(timeout=600, attempts=1)
    shop.kafka.configure_group("timed", {"share.record.lock.duration.ms": 15_000})
    with shop.run("--processes", processes):
        shop.wait_until_healthy()
        timed.send("freeze until go")
        shop.wait_for("has shown no sign of life for 30 s")
        shop.go()
        shop.wait(lambda: shop.kafka.lag("timed") == 0)
        assert shop.metric("chronik_run_replacements_total") == 0
    assert [attempt for attempt, _ in shop.calls("freeze until go")] == [1] * int(processes) and "dead letter" not in shop.log


SENTRY = """
import sentry_sdk

class Saying(sentry_sdk.transport.Transport):
    def capture_envelope(self, envelope):
        if envelope.get_event() is not None:
            say(f"Sentry has got {envelope.get_event()['exception']['values'][-1]['value']!r}")

sentry_sdk.init("http://key@127.0.0.1/1", transport=Saying)
"""


@pytest.mark.slow
def test_a_crash_reaches_sentry_with_its_stack_through_another_process(shop):
    shop.write(more=SENTRY)
    untimed.send("segfault")
    with shop.run("--processes", "1"):
        shop.wait(lambda: re.search(r"Sentry has got .*died of signal 11.*in act", shop.log))


@pytest.mark.slow
def test_without_a_parent_a_crash_that_costs_an_attempt_reaches_sentry(shop):
    shop.write(attempts=5, more=SENTRY)
    untimed.send("segfault")
    for _ in range(3):
        with shop.run() as process:
            assert process.wait(WAIT_S) == -signal.SIGSEGV
    assert len(re.findall("Sentry has got .*its process ended or fell silent", shop.log)) == 1


@pytest.mark.slow
@pytest.mark.parametrize(("job", "event"), [("segfault", "has crashed"), ("freeze", "by a call that holds the GIL")])
def test_only_the_job_that_ends_its_process_loses_attempts_and_its_letter_has_the_stack(shop, job, event):
    shop.write(attempts=2, timeout=2, kind="def", deaf="time.sleep(0.2)")
    timed.send_many(["quick", job, "quick", "quick"])
    with shop.run("--processes", "2"):
        (reason,) = reasons(shop.kafka, "timed", 1)
        shop.wait(lambda: shop.kafka.lag("timed") == 0)
    assert event in reason and re.search(r'shop.py", line \d+ in act', reason)
    assert [attempt for attempt, _ in shop.calls(job)] == [1, 1, 1, 2]
    assert {attempt for attempt, _ in shop.calls("quick")} == {1}
    assert shop.log.count(event) >= 4


@pytest.mark.slow
@pytest.mark.parametrize(
    ("attempts", "error", "expected"),
    [
        (1, "KeyError", [1, 1, 1]),
        (2, "KeyError", [1, 1, 1, 2]),
        (1, "chronik.Retry(after=0) if open('log').read().count('began victim') == 3 else KeyError", [1, 1, 1, 2]),
    ],
    ids=["one attempt", "two attempts", "postponed"],
)
def test_a_job_keeps_its_attempts_if_another_crashes_the_process_during_its_turn(shop, attempts, error, expected):
    """The victim waits in its first two calls, and raises the error in all others."""
    shop.write(attempts=attempts, error=error)
    untimed.send("victim")
    with shop.run("--processes", "1"):
        shop.wait_for("began victim")
        os.kill(shop.calls("victim")[0][1], signal.SIGKILL)
        shop.wait_for("began victim", 2)
        untimed.send("segfault")
        shop.wait(lambda: shop.kafka.lag("untimed") == 0)
        of_victim, of_segfault = sorted(reasons(shop.kafka, "untimed", 2))
    assert of_victim.startswith("KeyError") and "has crashed" in of_segfault
    seen = [attempt for attempt, _ in shop.calls("victim")]
    assert seen[: len(expected)] == expected and max(seen) == max(expected), "a further crash may repeat only its last call"
    assert [attempt for attempt, _ in shop.calls("segfault")] == [1, 1, *range(1, attempts + 1)]


@pytest.mark.slow
def test_a_process_past_its_memory_is_replaced_and_no_job_loses_its_only_attempt(shop):
    untimed.send("long")
    with shop.run("--max-memory", "200MB"):
        shop.wait_for("began long")
        untimed.send("leak")
        shop.wait_for("and --max-memory is 200.0 MiB")
        shop.wait_for("Waiting for the values that have begun")
        shop.wait_for("Started process", 2)
        untimed.send("quick")
        shop.wait_for("did quick")
        shop.go()
        ((_, old),) = shop.calls("long")
        shop.wait(lambda: shop.kafka.lag("untimed") == 0 and not psutil.pid_exists(old))
        assert shop.metric("chronik_run_replacements_total", cause="retired") == 1
    assert shop.log.count("did ") == 3 and shop.calls("quick") != [(1, old)]


@pytest.mark.slow
def test_a_short_peak_of_memory_replaces_no_process(shop):
    shop.write(more="supervised.PEAK_S = 3600")
    with shop.run("--max-memory", "200MB"):
        untimed.send("peak1")
        shop.wait_for("peak1 has risen")
        shop.wait(lambda: shop.metric("chronik_handler_oldest_call_seconds") > 4)
        (shop.folder / "peak1").touch()
        shop.wait_for("peak1 has passed")
        untimed.send("quick")
        shop.wait_for("did quick")
    assert shop.calls("quick") == shop.calls("peak1")


@pytest.mark.slow
def test_a_long_peak_of_memory_replaces_a_process_only_if_a_successor_has_room(shop):
    shop.write(more="supervised.PEAK_S = 0")
    with shop.run("--max-memory", "200MB"):
        untimed.send("peak1")
        shop.wait_for("handles topic untimed", 2)
        untimed.send("peak2")
        shop.wait_for("if there is room for a successor", 2)
        untimed.send("quick")
        shop.wait_for("did quick")
        assert shop.metric("chronik_run_replacements_total") == 1
    assert shop.calls("quick") == shop.calls("peak2") != shop.calls("peak1")


@pytest.mark.slow
def test_a_leak_replaces_its_process_without_waiting_for_a_peak_to_pass(shop):
    shop.write(more="supervised.PEAK_S = 3600")
    untimed.send("leak")
    with shop.run("--max-memory", "200MB"):
        shop.wait_for("Started process", 2)
    assert "takes no more values" in shop.log


@pytest.mark.slow
def test_a_process_that_keeps_dying_waits_longer_each_time_and_is_unhealthy(shop):
    with shop.run("--processes", "1") as parent:
        shop.wait_until_healthy()
        (shop.folder / "broken").touch()
        psutil.Process(parent.pid).children()[0].kill()
        shop.wait(lambda: "processes have died in a row" in shop.get("/health"))
        assert "has exited with 7" in shop.get("/health")
        shop.wait(lambda: "3 processes in a row could not start" in shop.get("/health/live"))
        (shop.folder / "broken").unlink()
        untimed.send("quick")
        shop.wait_for("did quick")
        shop.wait(lambda: shop.get("/health/live") == "ok\n")
    assert re.findall(r"the next starts in (\d+) s", shop.log)[:3] == ["0", "1", "2"]


AWAY = """
rules.SLOW_START_S = 0.5

def connect():
    say("connecting")
    while os.path.exists("away"):
        time.sleep(0.02)
"""
LIFESPAN = """
@chronik.lifespan
def pool():
    connect()
    yield
"""
IMPATIENT = "import chronik._topics.processes.rules as r; r.SLOW_START_S = r.FROZEN_S = 1; import chronik._command.__main__ as m; m.main()"


@pytest.mark.slow
@pytest.mark.parametrize("start", ["connect()", LIFESPAN], ids=["import", "lifespan"])
def test_a_successor_whose_start_hangs_is_reported_and_may_still_finish_it(shop, start):
    shop.write(more=AWAY + start)
    with shop.run("--processes", "1", program=[sys.executable, "-c", IMPATIENT]) as parent:
        shop.wait_until_healthy()
        (shop.folder / "away").touch()
        psutil.Process(parent.pid).children()[0].kill()
        shop.wait(lambda: "has not started in" in shop.get("/health/live"))
        if start is LIFESPAN:
            shop.wait(lambda: re.search(r'shop.py", line \d+, in connect', shop.log))
        (shop.folder / "away").unlink()
        shop.wait_until_healthy()
        assert shop.get("/health/live") == "ok\n"
    assert "has not finished its imports and lifespans" in shop.log and shop.log.count("Started process") == 2


@pytest.mark.slow
def test_a_signal_to_the_parent_ends_a_process_whose_import_hangs(shop):
    shop.write(more=AWAY + "connect()")
    (shop.folder / "away").touch()
    with shop.run("--processes", "1") as parent:
        shop.wait_for("connecting")
        parent.terminate()
        assert parent.wait(WAIT_S) == 0


@pytest.mark.parametrize(
    ("flags", "code", "message"),
    [
        ("shpo --processes 2", 2, "there is no module shpo"),
        ("shop --processes 0", 2, "write one from 1 to 256"),
        ("shop --max-memory 512", 2, "write the size with its unit"),
        ("shop --max-memory much", 2, "is not a size"),
        ("shop --max-memory 5MB", 1, "before its first call, the process takes"),
    ],
)
def test_a_mistake_ends_the_command(shared_kafka, tmp_path, flags, code, message):
    (tmp_path / "shop.py").write_text("import chronik\nchronik.Topic('unused', str).handler(group='unused')(print)")
    command = [*CHRONIK, "run", *flags.split()]
    done = subprocess.run(
        command, cwd=tmp_path, env=environment(shared_kafka.celery_url()), capture_output=True, text=True, timeout=WAIT_S, check=False
    )
    assert (done.returncode, message in done.stderr) == (code, True), done.stderr


@pytest.mark.slow
def test_a_reload_costs_no_attempt(shop):
    untimed.send("long")
    with shop.run("--reload", "--drain", "0s"):
        for saves in (1, 2):
            shop.wait_for("began long", saves)
            shop.write(more="#" * saves)
        shop.wait_for("began long", 3)
    assert [attempt for attempt, _ in shop.calls("long")] == [1, 1, 1]


@pytest.mark.slow
def test_the_parent_serves_the_gauges_of_the_relay(shop):
    subprocess.run([*CHRONIK, "outbox", "create", "sqlite:///shop.db"], cwd=shop.folder, env=environment(shop.kafka.celery_url()), check=True)
    with shop.run("--processes", "2", "--outbox", "sqlite:///shop.db"):
        shop.wait_until_healthy()
        shop.wait(lambda: shop.metric("chronik_outbox_relay_up") == 1)
    assert shop.log.count("Outbox: relaying") >= 1


def can_unshare():
    return shutil.which("unshare") is not None and subprocess.run([*FIRST_PROCESS, "true"], capture_output=True, check=False).returncode == 0


@pytest.mark.slow
@pytest.mark.parametrize("is_first_process", [False, True])
def test_without_a_parent_a_frozen_process_logs_its_stack_and_exits(shop, is_first_process):
    if is_first_process and not can_unshare():
        pytest.skip("needs the right to make a namespace of processes, as a container has")
    shop.write(more="rules.FROZEN_S = 8")
    timed.send("freeze")
    with shop.run(before=FIRST_PROCESS if is_first_process else ()) as process:
        assert process.wait(WAIT_S) == (signal.SIGVTALRM if is_first_process else -signal.SIGVTALRM)
    assert "frozen for 8 s by a call that holds the GIL" in shop.log and re.search(r'shop.py", line \d+ in act', shop.log)


@pytest.mark.slow
def test_the_first_process_of_a_container_obeys_sigterm_during_its_import(shop):
    if not can_unshare():
        pytest.skip("needs the right to make a namespace of processes, as a container has")
    shop.write(more=AWAY + "connect()")
    (shop.folder / "away").touch()
    with shop.run(before=FIRST_PROCESS) as process:
        shop.wait_for("connecting")
        psutil.Process(process.pid).children()[0].terminate()
        assert process.wait(WAIT_S) == 0


def test_without_a_parent_a_segfault_logs_its_traceback(shop):
    timed.send("segfault")
    with shop.run() as process:
        assert process.wait(WAIT_S) == -signal.SIGSEGV
    assert re.search(r'shop.py", line \d+ in act', shop.log)


@pytest.mark.slow
@pytest.mark.parametrize("flags", [(), ("--processes", "1")])
def test_a_handler_without_a_timeout_may_hold_the_gil(shop, flags):
    shop.write(more="rules.FROZEN_S = 4")
    untimed.send("freeze until go")
    with shop.run(*flags) as process:
        shop.wait_for("began freeze")
        with pytest.raises(subprocess.TimeoutExpired):
            process.wait(GRACE_S + 4)
        shop.go()
        shop.wait_for("did freeze")
    assert len(shop.calls("freeze until go")) == 1


@pytest.mark.slow
def test_a_parent_replaces_a_process_that_a_call_without_a_timeout_has_frozen_for_good(shop):
    shop.write(more="rules.UNTIMED_FROZEN_S = 4")
    untimed.send("freeze")
    with shop.run("--processes", "1"):
        shop.wait_for("frozen for 4 s")
        shop.wait_for("began freeze", 2)


@pytest.mark.slow
def test_a_suspension_does_not_end_a_process(shop):
    shop.write(more="rules.FROZEN_S = 4")
    timed.send("long")
    with shop.run() as process:
        shop.wait_for("began long")
        process.send_signal(signal.SIGSTOP)
        with pytest.raises(subprocess.TimeoutExpired):
            process.wait(GRACE_S + 4)
        process.send_signal(signal.SIGCONT)
        shop.go()
        timed.send("quick")
        shop.wait_for("did quick")
        assert process.poll() is None


@pytest.mark.slow
@pytest.mark.parametrize("flags", [(), ("--processes", "1")])
def test_a_suspension_does_not_count_against_the_timeout_of_a_plain_function(shop, flags):
    shop.write(timeout=8)
    timed.send("long")
    with shop.run("--concurrency", "1", *flags) as process:
        shop.wait_for("began long")
        ((_, pid),) = shop.calls("long")
        os.kill(pid, signal.SIGSTOP)
        with pytest.raises(subprocess.TimeoutExpired):
            process.wait(10)
        os.kill(pid, signal.SIGCONT)
        shop.wait(lambda: "cannot be stopped" in shop.log or shop.metric("chronik_handler_oldest_call_seconds") > 12)
        shop.go()
        shop.wait(lambda: shop.kafka.lag("timed") == 0)
        assert process.poll() is None
    assert "did long" in shop.log and "cannot be stopped" not in shop.log


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "flags"), [("async def", ["--processes", "1"]), ("def", ["--processes", "1"]), ("def", ["--concurrency", "1"])])
def test_a_breakpoint_does_not_end_a_process(shop, kind, flags):
    shop.write(kind=kind, more="guard.GRACE_S = 1\nrules.FROZEN_S = 2")
    timed.send("breakpoint")
    command = [*CHRONIK, "run", "shop", *flags]
    with (
        open(shop.folder / "log", "ab") as log,
        subprocess.Popen(
            command, cwd=shop.folder, env=environment(shop.kafka.celery_url()), stdin=subprocess.PIPE, stdout=log, stderr=log
        ) as process,
    ):
        try:
            shop.wait_for("(Pdb)")
            with pytest.raises(subprocess.TimeoutExpired):
                process.wait(5)
            assert "use up the whole concurrency" not in shop.log and "is replaced" not in shop.log
            process.stdin.write(b"continue\n")
            process.stdin.flush()
            shop.wait_for("did breakpoint")
        finally:
            process.terminate()
    assert len(shop.calls("breakpoint")) == 1


def test_the_parent_does_not_import_the_client():
    program = "import sys, chronik._topics.processes.parent, chronik._topics.arguments as a; a.parse(['run', 'shop']); print(*sys.modules)"
    modules = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stdout.split()
    assert not {"asyncio", "chronik._topics.worker", "chronik._kafka.client.connection", "psutil"} & set(modules)
