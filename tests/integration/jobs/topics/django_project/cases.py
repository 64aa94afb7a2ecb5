"""Tests that need Django's settings. `test_django_tasks.py` runs them."""

import dataclasses
import random
import sys
from contextlib import contextmanager, suppress
from datetime import UTC, datetime, timedelta

import pytest
from asgiref.sync import async_to_sync
from django.core.exceptions import ImproperlyConfigured
from django.db import transaction
from django.utils.safestring import mark_safe
from shop import tasks

import chronik
import chronik.django
from chronik._django import api, queues
from chronik._topics.handlers import handlers_of

pytestmark = pytest.mark.django_db(transaction=True, databases="__all__")
RAW = chronik.Topic("django.default", dict)


class RollbackError(Exception):
    pass


@pytest.fixture(autouse=True)
def _no_calls():
    tasks.calls.clear()


@pytest.fixture
def events():
    """Each signal, with the status of its result."""
    found = []
    names = {getattr(api.signals, f"task_{name}"): name for name in ("enqueued", "started", "finished")}

    def receive(sender, signal, task_result, **_):
        assert sender is chronik.django.Backend
        found.append(f"{names[signal]} {task_result.status}")

    for signal in names:
        signal.connect(receive)
    yield found
    for signal in names:
        signal.disconnect(receive)


def configure(settings, **options):
    settings.TASKS = {"default": settings.TASKS["default"] | {"OPTIONS": options}}


def test_a_task_gets_its_arguments_as_they_were_at_enqueue(kafka, events):
    items = [1]
    with transaction.atomic():
        tasks.note.enqueue(items, mark_safe("<p>"), size=(2**70, None))
        items.append(2)
        assert (kafka.sent(RAW), events) == ([], [])
    kafka.run()
    assert tasks.calls == [(([1], "<p>"), {"size": [2**70, None]})]
    assert events == ["enqueued READY", "started RUNNING", "finished SUCCESSFUL"]


def random_block(chance, aliases, numbers, depth=0):
    """Enqueue tasks in nested blocks. Returns the numbers of those that no rollback has undone."""
    alive = []
    for _ in range(chance.randint(1, 3)):
        if depth == 3 or chance.random() < 0.4:
            number = next(numbers)
            tasks.note.enqueue(number)
            alive.append(number)
            continue
        alias = chance.choice(aliases)
        rolls_back = chance.random() < 0.3
        with suppress(RollbackError), transaction.atomic(using=alias):
            inner = random_block(chance, aliases, numbers, depth + 1)
            if rolls_back:
                raise RollbackError
            alive += inner
    return alive


@pytest.mark.parametrize("outbox", [None, "default"])
def test_exactly_the_tasks_of_committed_blocks_run(kafka, settings, events, outbox):
    configure(settings, outbox=outbox)
    chronik.create_outbox("default")
    numbers = iter(range(100_000))
    aliases = [outbox] if outbox else ["default", "other"]
    expected = [number for seed in range(15) for number in random_block(random.Random(seed), aliases, numbers)]
    assert 30 < len(expected) < next(numbers)
    assert len(events) == len(expected)
    if outbox:
        assert kafka.sent(RAW) == []
        kafka.relay("default")
    kafka.run()
    assert sorted(args[0] for args, _ in tasks.calls) == expected


def test_a_task_waits_for_the_outer_database(kafka):
    with transaction.atomic(using="other"):
        with transaction.atomic():
            tasks.note.enqueue()
        assert kafka.sent(RAW) == []
    assert len(kafka.sent(RAW)) == 1


def test_a_manual_transaction_needs_the_outbox(kafka):
    transaction.set_autocommit(False)
    try:
        with pytest.raises(transaction.TransactionManagementError):
            tasks.note.enqueue()
    finally:
        transaction.set_autocommit(True)


@pytest.mark.parametrize("use_tz", [True, False])
def test_run_after(kafka, settings, use_tz):
    settings.USE_TZ = use_tz
    due = datetime.now(UTC if use_tz else None) + timedelta(hours=1)
    result = tasks.mail.using(run_after=due, queue_name="default").enqueue(0)
    kafka.run()
    assert tasks.calls == []
    kafka.run(due_within=3700)
    ((_, seen),) = tasks.calls
    assert (seen.id, seen.task.queue_name, seen.args) == (result.id, "default", [0])
    assert abs(seen.task.run_after.timestamp() - due.timestamp()) < 0.01
    assert seen.started_at - seen.enqueued_at < timedelta(minutes=30)


def test_a_queue_has_its_own_attempts_and_handler(kafka, events):
    tasks.mail.enqueue(2)
    tasks.note.enqueue()
    assert len(kafka.run(*chronik.django.handlers("mail"))) == 2
    assert [attempt for attempt, _ in tasks.calls] == [1, 2, 3]
    assert [one for one in events if "finished" in one] == ["finished READY", "finished READY", "finished SUCCESSFUL"]
    (handler,) = handlers_of(chronik.django.handlers("mail"))
    assert (handler.name, handler.group.name, handler.group.limits.rate, handler.timeout_s) == ("chronik.django:mail", "django.mail", "100/s", 600)


@pytest.mark.parametrize(
    ("queue", "how", "ends"),
    [
        ("default", "raise", ["FAILED"]),
        ("mail", "raise", ["READY", "READY", "FAILED"]),
        ("mail", "reject", ["FAILED"]),
        ("default", "retry", ["READY"]),
    ],
)
def test_only_a_task_that_is_given_up_has_failed(kafka, events, queue, how, ends):
    tasks.mail.using(queue_name=queue).enqueue(9, how)
    kafka.run(check=False)
    assert [one.split()[1] for one in events if "finished" in one] == ends
    if "FAILED" in ends:
        assert len(kafka.records(f"dlq.django.{queue}", 1)) == 1


def public_fields(result):
    """Ids and times differ between any two runs, so this says only what they are like. The order of the times has a test of its own."""
    names = [field.name for field in dataclasses.fields(api.base.TaskResult) if not field.name.startswith("_")]
    fields = {name: getattr(result, name) for name in (*names, "attempts", "is_finished")}
    for name, value in fields.items():
        if isinstance(value, datetime):
            fields[name] = f"a time in {value.tzinfo}"
    try:
        fields["return_value"] = result.return_value
    except ValueError as error:
        fields["return_value"] = repr(error)
    return fields | {
        "id": (type(result.id), len(result.id)),
        "task": {field.name: getattr(result.task, field.name) for field in dataclasses.fields(result.task)},
        "args": repr(result.args),
        "worker_ids": [type(one) for one in result.worker_ids],
        "errors": [(one.exception_class, one.traceback.splitlines()[-3:]) for one in result.errors],  # without the frames of the backend
        "is_result": isinstance(result, api.base.TaskResult),
    }


@contextmanager
def recorded_signals(describe):
    """Django's backend changes its result later, so each is described when its signal comes."""
    found = []
    names = {getattr(api.signals, name): name for name in ("task_enqueued", "task_started", "task_finished")}

    def receive(sender, signal, task_result, **others):
        is_from_backend = sender is type(task_result.task.get_backend())
        found.append((names[signal], is_from_backend, others, sys.exc_info()[0], describe(task_result)))

    for signal in names:
        signal.connect(receive)
    try:
        yield found
    finally:
        for signal in names:
            signal.disconnect(receive)


@pytest.mark.parametrize("use_tz", [True, False])
@pytest.mark.parametrize("how", ["return", "nothing", "raise", "change", "change and raise", "coroutine"])
def test_the_signals_agree_with_those_of_djangos_own_backend(kafka, settings, use_tz, how):
    settings.USE_TZ = use_tz

    def enqueue():
        return tasks.attempt.enqueue() if how == "coroutine" else tasks.echo.using(queue_name="mail").enqueue((1, {"a": None}), how=how)

    configure(settings)
    with recorded_signals(public_fields) as ours:
        enqueue()
        failures = kafka.run(check=False)
    settings.TASKS = {"default": {"BACKEND": f"{api.tasks.__name__}.backends.immediate.ImmediateBackend", "QUEUES": ["default", "mail"]}}
    with recorded_signals(public_fields) as djangos:
        enqueue()
    assert len(ours) == 3 and ours == djangos
    assert len(failures) == ("raise" in how)


@pytest.mark.parametrize("use_tz", [True, False])
@pytest.mark.parametrize("outbox", [None, "default"])
def test_each_signal_has_the_id_the_task_and_the_time_of_enqueue(kafka, settings, use_tz, outbox):
    settings.USE_TZ = use_tz
    configure(settings, outbox=outbox)
    chronik.create_outbox("default")
    with recorded_signals(lambda result: result) as signals:
        with transaction.atomic():
            result = tasks.note.using(run_after=datetime.now(UTC if use_tz else None)).enqueue()
        kafka.relay("default")
        kafka.run(due_within=60)
    _, running, finished = seen = [signal[-1] for signal in signals]
    assert [(one.id, one.task, one.enqueued_at) for one in seen] == [(result.id, result.task, result.enqueued_at)] * 3
    assert result.enqueued_at <= running.started_at == finished.started_at == finished.last_attempted_at <= finished.finished_at


@pytest.mark.parametrize("headers", [{}, {"enqueued_at": "yesterday"}])
def test_a_record_without_the_time_of_enqueue_has_that_of_its_send(kafka, headers):
    RAW.send({"task": "shop.tasks.mail", "args": [0], "kwargs": {}}, headers=headers)
    kafka.run()
    ((_, seen),) = tasks.calls
    assert [seen.enqueued_at] == [record.timestamp for record in RAW.read()]


def test_a_return_value_that_is_no_json_does_not_fail_the_task(kafka):
    with recorded_signals(public_fields) as signals:
        tasks.echo.enqueue([], "object")
        assert kafka.run() == []
    finished = signals[-1][-1]
    assert (finished["status"], finished["return_value"]) == (api.Status.SUCCESSFUL, None)


def test_a_receiver_that_raises_does_not_fail_the_task(kafka):
    def receive(**_):
        raise ValueError

    api.signals.task_finished.connect(receive)
    try:
        tasks.note.enqueue()
        assert kafka.run() == []
    finally:
        api.signals.task_finished.disconnect(receive)


def test_a_coroutine_is_enqueued_runs_queries_and_is_cancelled_at_its_timeout(kafka, settings):
    configure(settings, queues={"mail": {"timeout": 0.2}})
    async_to_sync(tasks.query.aenqueue)(7)
    tasks.hang.enqueue()
    (error,) = kafka.run(check=False)
    assert isinstance(error, TimeoutError)
    assert tasks.calls == [(1, 7)]


@pytest.mark.parametrize(
    ("enqueue", "error", "text"),
    [
        (lambda: tasks.note.enqueue(object()), TypeError, "Unsupported type"),
        (lambda: tasks.note.enqueue(float("nan")), ValueError, "Out of range"),
        (lambda: tasks.note.enqueue("\ud800"), ValueError, "surrogate"),
        (lambda: tasks.note.enqueue("é" * 500_000), api.InvalidTask, "take 1,000,009 bytes, but may take 1,000,000"),
        (lambda: tasks.mail.enqueue(), api.InvalidTask, "missing a required argument: 'failures'"),
        (lambda: tasks.under_another_name.enqueue(), api.InvalidTask, "shop.tasks.plain is not a task"),
        (lambda: tasks.note.using(priority=1), api.InvalidTask, "priority"),
        (lambda: tasks.note.get_result("1"), NotImplementedError, "results"),
    ],
)
def test_a_mistake_is_raised_before_the_commit(enqueue, error, text):
    with transaction.atomic(), pytest.raises(error, match=text):
        enqueue()


def test_the_largest_task_is_stored_and_can_become_a_dead_letter(kafka):
    with transaction.atomic():
        tasks.mail.using(queue_name="default").enqueue(9, "x" * 999_989)
    assert len(kafka.run(check=False)) == 1
    assert len(kafka.records("dlq.django.default", 1)) == 1


def test_a_record_runs_nothing_but_a_task(kafka, monkeypatch, tmp_path):
    monkeypatch.setattr(queues, "ROLLOUT_S", 0)
    monkeypatch.syspath_prepend(tmp_path)
    (tmp_path / "stranger.py").touch()
    names = ["shop.tasks.plain", "shop.tasks.note.func", "shop.absent.note", "stranger.run", "shop.__main__.run", "..note", "note", ""]
    RAW.send_many({"task": name, "args": [], "kwargs": {}} for name in names)
    errors = kafka.run(check=False)
    assert [type(error).__name__ for error in errors] == ["UnknownTaskError"] * len(names)
    assert tasks.calls == []
    assert "stranger" not in sys.modules


def test_a_task_of_a_newer_version_waits_for_it(kafka, monkeypatch, caplog):
    RAW.send({"task": "shop.tasks.newer", "args": [1], "kwargs": {}})
    RAW.send({"task": "shop.tasks.query", "args": [2], "kwargs": {"added": 3}})
    assert [type(error) for error in kafka.run()] == [chronik.Retry] * 2
    assert "left to a newer version: shop.tasks.newer is not a task" in caplog.text
    monkeypatch.setattr(tasks, "newer", tasks.note, raising=False)
    monkeypatch.setattr(tasks, "query", tasks.note)
    assert kafka.run() == []
    assert sorted(tasks.calls) == [((1,), {}), ((2,), {"added": 3})]


def test_a_task_whose_module_is_broken_waits_for_the_repair(kafka, monkeypatch, tmp_path, caplog):
    monkeypatch.setattr(sys.modules["shop"], "__path__", [*sys.modules["shop"].__path__, str(tmp_path)])
    (tmp_path / "broken.py").write_text("import a_missing_library")
    RAW.send({"task": "shop.broken.note", "args": [1], "kwargs": {}})
    assert [type(error) for error in kafka.run()] == [chronik.Retry]
    assert "the import of shop.broken has failed with ModuleNotFoundError: No module named 'a_missing_library'" in caplog.text
    (tmp_path / "broken.py").write_text("from shop.tasks import note")
    assert kafka.run() == []
    assert tasks.calls == [((1,), {})]


def test_an_outage_at_the_commit_is_reported_for_each_task_and_waited_for_once(kafka, settings, events, caplog, monkeypatch):
    tasks.note.enqueue()
    configure(settings, send_timeout=3)
    events.clear()
    sends = []
    send = chronik.Topic.send
    monkeypatch.setattr(chronik.Topic, "send", lambda *args, **kwargs: (sends.append(1), send(*args, **kwargs)))
    kafka.fail("Produce", "NOT_ENOUGH_REPLICAS")
    with transaction.atomic():
        results = [tasks.note.enqueue(number) for number in range(3)]
        transaction.on_commit(lambda: events.append("other callback"))
    assert len(sends) == 1
    assert events == ["finished FAILED"] * 3 + ["other callback"]
    assert all(f"shop.tasks.note with the id {result.id}" in caplog.text for result in results)
    with pytest.raises(chronik.SendError):
        tasks.note.enqueue()
    kafka.end_faults()
    configure(settings)
    kafka.fail("Produce", "MESSAGE_TOO_LARGE", times=1)
    with transaction.atomic():
        tasks.note.enqueue()
        tasks.note.enqueue()
    assert events[-2:] == ["finished FAILED", "enqueued READY"]


def test_a_commit_waits_for_a_cluster_that_its_process_has_never_reached(kafka, settings, events, monkeypatch):
    configure(settings, send_timeout=123)  # each timeout has its own connections
    kafka.kill(1)
    failures = []
    send = chronik.Topic.send

    def send_and_restart(*args, **kwargs):
        try:
            send(*args, **kwargs)
        except chronik.SendError as error:
            failures.append(error)
            kafka.restart(1)
            raise

    monkeypatch.setattr(chronik.Topic, "send", send_and_restart)
    with transaction.atomic():
        tasks.note.enqueue()
    assert len(failures) == 1
    assert events == ["enqueued READY"]
    assert len(kafka.records("django.default", 1)) == 1


def test_two_backends_have_their_own_topics(kafka, settings):
    settings.TASKS = settings.TASKS | {"second": {"BACKEND": "chronik.django.Backend"}}
    tasks.mail.using(queue_name="default", backend="second").enqueue(0)
    kafka.run()
    assert [result.backend for _, result in tasks.calls] == ["second"]
    assert len(kafka.records("django-second.default", 1)) == 1


@pytest.mark.parametrize(
    ("entry", "text"),
    [
        ({"QUEUES": []}, "QUEUES is empty"),
        ({"QUEUES": "mail"}, "QUEUES must be a list"),
        ({"QUEUES": None}, "QUEUES must be a list"),
        ({"OPTIONS": None}, "OPTIONS must be a dict"),
        ({"OPTIONS": ["attempts"]}, "OPTIONS must be a dict"),
        ({"outbox": "default"}, "the key 'outbox' has no effect"),
        ({"QUEUES": ["a b"]}, "is not the name of a topic"),
        ({"OPTIONS": {"ATTEMPTS": 2}}, "unknown key 'ATTEMPTS'; use attempts"),
        ({"OPTIONS": {"attempts": 0}}, "attempts is 0"),
        ({"OPTIONS": {"rate": "fast"}}, "rate"),
        ({"OPTIONS": {"rate": "10/s", "burst": 6}}, "burst is 6"),
        ({"OPTIONS": {"outbox": True}}, "alias of a database"),
        ({"OPTIONS": {"queues": ["default"]}}, "must be a dict"),
        ({"OPTIONS": {"queues": {"mial": {}}}}, "unknown key 'mial'"),
        ({"OPTIONS": {"queues": {"default": {"outbox": "default"}}}}, "queue default has the unknown key 'outbox'"),
    ],
)
def test_a_wrong_setting_is_named(entry, text):
    with pytest.raises(ImproperlyConfigured, match=rf"TASKS\['default'\]: .*{text}"):
        chronik.django.Backend("default", entry)
