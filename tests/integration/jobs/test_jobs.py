"""`chronik jobs`, `group pause` and the routes for jobs, on three nodes: with handlers, Celery and confluent-kafka."""

import json
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from itertools import product
from random import Random

import pytest
from confluent_kafka import AcknowledgeType, ShareConsumer

from chronik._kafka.client.administration import groups, share_groups, topics
from tests.integration.jobs.topics.support import CHRONIK, started
from tests.integration.support.clients import wait_applied
from tests.integration.support.commands import kraft_ctl
from tests.integration.support.jobs import ENVIRONMENT, HOSTILE, STATES, client_of, data, run, send, shop
from tests.support.processes import ProcessCluster, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]
TASKS = """
import os, pathlib, celery, chronik.celery
app = celery.Celery("tasks", broker=os.environ["CHRONIK_URL"])

@app.task(name="mail", bind=True, acks_late=True, autoretry_for=[OSError], default_retry_delay=3000)
def mail(self, to):
    if not self.request.retries:
        raise OSError("no relay")
    pathlib.Path(to).touch()

mail.apply_async(("zoe",), task_id="task-1")
"""
REJECTING = """
import chronik

@chronik.Topic("names", str).handler(group="greeters")
async def greet(name):
    raise chronik.Reject(f"{name} is unknown")
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with ProcessCluster(tmp_path_factory.mktemp("jobs"), 3, ENVIRONMENT | {"CHRONIK_ADMIN_CONSOLE": "off"}) as made:
        yield made
    assert made.surprises() == []


def create_queue(cluster, group, *names):
    with client_of(cluster) as client:
        for name in names:
            topics.create(client, name, 1, 3, {})
        wait_applied(cluster)
        share_groups.reset(client, group, {(name, 0): 0 for name in names})


def get(cluster, path, status=200):
    found, text = cluster.nodes[1].get(path)
    assert found == status, text
    return json.loads(text)


def test_the_jobs_of_a_handler_are_found_and_repaired(cluster, tmp_path):
    with shop(cluster, tmp_path) as notes:
        assert "ConnectionError: gateway refused" in run(cluster, "jobs billing")
        first, *behind = data(cluster, "jobs billing --key ada")["jobs"]
        assert (first["state"], first["attempt"], first["value"]) == ("retrying", 2, "flaky") and first["due_ms"] > first["timestamp"]
        assert [one["blocked_by"] for one in behind] == [0, 0]
        assert "in bill" in run(cluster, "jobs billing orders:0:0")
        everything = run(cluster, "jobs billing --limit 99")
        assert len(everything.splitlines()) == 9 and all(line.isprintable() for line in everything.splitlines())
        assert "\\x1b[2J" in run(cluster, "jobs billing orders:0:5")
        assert first["attempts_max"] == 10 and "2 of 10" in run(cluster, "jobs billing --retrying")
        assert [data(cluster, f"jobs billing {flag} AD")["jobs"] for flag in ("--key", "--search")] == [[], [first, *behind]]
        check_pages(cluster)

        assert "would cancel 3 jobs" in run(cluster, "jobs billing cancel --key ada", code=2)
        assert data(cluster, "jobs billing discard --dry-run")["counted"] == 3
        assert "it is dead" in run(cluster, "jobs billing run-now orders:0:3 --yes", code=4)
        assert get(cluster, "/admin/jobs/summary?group=billing")["states"] == STATES
        losses = [get(cluster, f"/admin/jobs/losses?topic={topic}") for topic in ("dlq.billing", "nothing")]
        assert [(one["open_letters"], one["uncounted"]) for one in losses] == [(3, []), (0, [])]

        (tmp_path / "mended").touch()
        assert "a worker already had 1" in run(cluster, "jobs billing cancel --running --yes")
        for line in ("cancel orders:0:1", "discard orders:0:5", "run-now --exception ConnectionError", "resend --key bob", "resend", "run-now"):
            assert data(cluster, f"jobs billing {line} --yes")["changed"] == 1, line
        wait_until("all jobs", lambda: not any(data(cluster, "jobs billing")["states"].values()))
        billed = sorted(note.removeprefix("billed ") for note in notes() if note.startswith("billed"))
        assert billed == ["cake", "flaky", "later", "typo 1", "typo 2"]


def check_pages(cluster):
    expected = data(cluster, "jobs billing --limit 99")["jobs"]
    documented = get(cluster, "/openapi.json")["components"]["schemas"]["Job"]["properties"]
    for limit in (1, 3, 5, 8):
        found, start = [], ""
        while start is not None:
            page = get(cluster, f"/admin/jobs?group=billing&limit={limit}&start={start}")
            found, start = found + page["jobs"], page["next"]
        assert [(one["offset"], one["key"]) for one in found] == [(one["offset"], one["key"]) for one in expected]
        assert all(one.keys() <= documented.keys() for one in found)


def test_a_retrying_task_of_celery_runs_now(cluster, tmp_path):
    (tmp_path / "tasks.py").write_text(TASKS)
    worker = [sys.executable, "-m", "celery", "-A", "tasks", "worker", "--pool", "solo", "--without-mingle", "--without-gossip"]
    with started(tmp_path, f"chronik://{cluster.bootstrap.split(',')[0]}", *worker):
        wait_until("the retry", lambda: "zoe" in run(cluster, "jobs celery.workers --retrying"))
        (job,) = get(cluster, "/admin/jobs?group=celery.workers&key=task-1&state=retrying")["jobs"]
        assert (job["task"]["name"], job["attempt"], job["exception"]) == ("mail", 2, "OSError in mail: no relay")
        assert job["attempts_max"] is None
        for text, count in {"ZO": 1, "mai": 1, "sk-1": 1, "callbacks": 0}.items():
            assert len(get(cluster, f"/admin/jobs?group=celery.workers&search={text}")["jobs"]) == count
        run(cluster, "jobs celery.workers run-now --key task-1 --yes")
        wait_until("the task", (tmp_path / "zoe").exists)


def test_a_summary_leaves_out_the_rarest_of_many_reasons(cluster, tmp_path):
    names = ["".join(letters) for letters in product("abcde", repeat=3)] + ["zoe"] * 3
    create_queue(cluster, "greeters", "names")
    send(cluster, "names", *[(name, name) for name in names])
    (tmp_path / "greeting.py").write_text(REJECTING)
    with started(tmp_path, f"chronik://{cluster.bootstrap}", *CHRONIK, "run", "greeting"):
        wait_until("the letters", lambda: data(cluster, "jobs greeters")["states"] == dict.fromkeys(STATES, 0) | {"dead": 128})
    summary = data(cluster, "jobs greeters")
    assert (len(summary["failures"]), summary["rarer_failures"]) == (100, 26)
    assert (summary["failures"][0]["example"], summary["failures"][0]["states"]) == ("chronik.Reject: zoe is unknown", {"dead": 3})
    assert "Left out: 26 rarer kinds" in run(cluster, "jobs greeters")
    assert data(cluster, "jobs greeters discard --exception chronik.Reject --yes")["changed"] == 128


def test_a_plan_changes_only_what_it_has_counted(cluster):
    create_queue(cluster, "planned", "plans")
    send(cluster, "plans", *[("ada", "old"), ("bob", "other")] * 3)
    plan = get(cluster, "/admin/jobs/plan?group=planned&action=cancel&key=ada")
    send(cluster, "plans", ("ada", "new"))
    node = cluster.nodes[1]
    for wrong in ({"action": "run-now"}, {"group": "billing"}, {"plan": plan["plan"][:20]}):
        assert node.post("/admin/jobs/apply", **plan | wrong)[0] == 400
    assert [node.post("/admin/jobs/apply", **plan)[1]["changed"] for _ in range(2)] == [plan["jobs"], 0] == [3, 0]
    assert [one["value"] for one in data(cluster, "jobs planned --waiting")["jobs"]] == ["other"] * 3 + ["new"]


def test_an_action_takes_several_jobs(cluster):
    create_queue(cluster, "picked", "picks")
    send(cluster, "picks", *[(name, "job") for name in "abcde"])
    assert "cannot cancel picks:0:9" in run(cluster, "jobs picked cancel picks:0:0 picks:0:9 --yes", code=4)
    assert data(cluster, "jobs picked cancel picks:0:0 picks:0:2 picks:0:2 --yes")["counted"] == 2
    plan = get(cluster, "/admin/jobs/plan?group=picked&action=cancel&job=picks:0:0&job=picks:0:4")
    assert cluster.nodes[1].post("/admin/jobs/apply", **plan)[1]["changed"] == plan["jobs"] == 1
    assert [one["key"] for one in data(cluster, "jobs picked --waiting")["jobs"]] == ["b", "d"]
    for rest in ("picks:0:1 picks:0:3", "cancel --search '' --yes", "cancel --start picks:0:3 --yes", "--delayed --start due/x"):
        run(cluster, f"jobs picked {rest}", code=2)


def test_a_mistake_is_an_error(cluster):
    create_queue(cluster, "spelt", "words")
    with client_of(cluster) as client:
        groups.commit(client, "readers", {("words", 0): 0})
    for line in ("jobs spelled", "jobs spelled cancel --yes", "group pause spelled", "group resume spelled"):
        assert "no such group" in run(cluster, line, code=4)
    for line in ("jobs spelt --dead --topic word", "jobs spelt word:0:0", "group pause spelt --topic word", "group resume spelt --topic ''"):
        assert "its topics are: words" in run(cluster, line, code=4)
    assert "only share groups" in run(cluster, "jobs readers", code=4)
    assert "no partition 7" in run(cluster, "jobs spelt words:7:0", code=4)
    for rest in ("cancle", "cancel --dead", "cancel --limit 1", "cancel words:0", "cancel ''", "cancel --exception ''"):
        run(cluster, f"jobs spelt {rest} --yes", code=2)
    for line in ("group pause spelt", "group resume spelt", "jobs spelt"):
        assert "once for each" in run(cluster, f"{line} --topic other --topic words", code=2)
    for flag in ("--key", "--exception"):
        assert "once for each" in run(cluster, f"jobs spelt cancel {flag} one {flag} other --yes", code=2)
    assert "resend is for jobs that are dead" in run(cluster, "jobs spelt resend --key ada --yes")
    for query, status in {"spelled": 404, "spelt&topic=word": 404, "spelt&kee=ada": 422, "spelt&offset=1": 400, "spelt&start=x": 400}.items():
        get(cluster, f"/admin/jobs?group={query}", status)


def test_the_commands_follow_chronik_url(cluster):
    create_queue(cluster, "remote", "far")
    send(cluster, "far", ("ada", "job"))
    for line in ("group pause remote", "jobs remote cancel --yes"):
        done = kraft_ctl(None, *line.split(), "--timeout", "60", CHRONIK_URL=f"chronik://{cluster.bootstrap}")
        assert (done.returncode, done.stderr) == (0, "")
    found = data(cluster, "jobs remote")
    assert (found["paused_topics"], found["states"]["waiting"]) == (["*"], 0)


def test_pauses_add_up(cluster):
    names = ["red", "green", "blue"]
    create_queue(cluster, "painters", *names)
    with ThreadPoolExecutor() as operators:
        list(operators.map(lambda name: cluster.nodes[1].post("/admin/jobs/pause", group="painters", topic=name), names))
    assert data(cluster, "group resume painters --dry-run")["paused_topics"] == sorted(names)
    draw, model = Random(1), set(names)
    for _ in range(40):
        verb, topic = draw.choice(["pause", "resume"]), draw.choice([None, *names])
        chosen = {topic} if topic else set(names)
        model = model | chosen if verb == "pause" else model - chosen
        paused = data(cluster, f"group {verb} painters" + (f" --topic {topic}" if topic else ""))["paused_topics"]
        assert set(names if paused == ["*"] else paused) == model


def test_actions_survive_a_killed_leader(cluster):
    create_queue(cluster, "survivors", "lives")
    run(cluster, "topic create dlq.lives --partitions 1 --config errors.deadletterqueue.group.enable=true")
    run(cluster, "config set group survivors errors.deadletterqueue.topic.name=dlq.lives")
    wait_applied(cluster)
    settings = {"bootstrap.servers": cluster.bootstrap, "group.id": "survivors", "client.id": HOSTILE}
    send(cluster, "lives", ("resend", "a"), ("discard", "b"))
    with closing(ShareConsumer(settings | {"share.acknowledgement.mode": "explicit"})) as consumer:
        consumer.subscribe(["lives"])
        held = []
        wait_until("both jobs", lambda: held.extend(consumer.poll(0.5)) or len(held) == 2)
        assert "alert(1)>\\x1b[2J\\u202e" in run(cluster, "jobs survivors --running")
        assert "1 of 5" in run(cluster, "jobs survivors --running")
        for job in held:
            consumer.acknowledge(job, AcknowledgeType.REJECT)
        consumer.commit_sync()
    wait_until("the letters", lambda: data(cluster, "jobs survivors")["states"]["dead"] == 2)
    send(cluster, "lives", ("cancel", "c"), ("run-now", "d"), delay_ms=3_600_000)
    run(cluster, "group pause survivors")
    for action in ("resend", "discard", "cancel", "run-now"):
        assert data(cluster, f"jobs survivors {action} --key {action} --yes")["changed"] == 1
    for topic in ("lives", "dlq.lives"):
        killed = cluster.wait_leader(topic)
        cluster.nodes[killed].kill()
        cluster.wait_taken_over(killed)
        left = [(one["key"], one["state"]) for one in data(cluster, "jobs survivors --limit 9")["jobs"]]
        assert left == [("run-now", "waiting"), ("resend", "waiting")]
        assert data(cluster, "jobs survivors")["paused_topics"] == ["*"]
        cluster.nodes[killed].start()
        cluster.wait_ready()
    run(cluster, "group resume survivors")
    with closing(ShareConsumer(settings)) as consumer:
        consumer.subscribe(["lives"])
        values = set()
        wait_until("the two jobs", lambda: values.update(job.value() for job in consumer.poll(0.5)) or len(values) >= 2)
    assert values == {b"a", b"d"}
