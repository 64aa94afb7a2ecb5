"""Resets, restores and mirrors on real nodes take the whole position of a queue, and count the jobs that they repeat or drop."""

import json
from contextlib import closing

import pytest
from confluent_kafka import AcknowledgeType, Producer, ShareConsumer

from broker.backup.restore.nodes import jobs
from broker.mirror.reverting import BARE_LETTERS
from chronik._jobs.client.requests import ask
from chronik._jobs.queries import JobQuery, LetterState
from chronik._kafka.client.administration import share_groups
from chronik._kafka.client.connection.client import Client, parse_servers
from tests.integration.backup.test_topic_restore import archive_in, create, producer_of, read, restore, save, with_bucket, write
from tests.integration.support.buckets import GROUPS
from tests.integration.support.commands import ctl, kraft_ctl
from tests.support.processes import ProcessCluster, wait_until

pytestmark = [pytest.mark.area("backup"), pytest.mark.slow]
LATER = [("chronik.deliver.at", b"2100-01-01T00:00:00Z")]
KEEP = "--replace --keep-later"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with with_bucket(tmp_path_factory.mktemp("positions"), 1) as made:
        yield made
        assert not made.surprises()


def data(cluster, line):
    done = kraft_ctl(cluster, *line.split(), "--format", "json", "--timeout", "60")
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


class Queue:
    """A topic and a group of the same name. A job whose value begins with "bad" becomes a dead letter."""

    def __init__(self, cluster, name):
        self.cluster = cluster
        self.name = name

    def create(self):
        """It begins with two delayed jobs."""
        create(self.cluster, self.name, {})
        create(self.cluster, f"dlq.{self.name}", {"errors.deadletterqueue.group.enable": "true"})
        ctl(self.cluster, f"config set group {self.name} share.auto.offset.reset=earliest errors.deadletterqueue.topic.name=dlq.{self.name}")
        write(producer_of(self.cluster), self.name, [b"reminder"] * 2, headers=LATER)
        return self

    def send(self, *values):
        for value in values:
            write(producer_of(self.cluster), self.name, [value.encode()], key=value.encode())

    def work(self, *values):
        """Send the values, and return all jobs that run until none is due."""
        self.send(*values)
        seen = []
        settings = {"bootstrap.servers": self.cluster.bootstrap, "group.id": self.name, "share.acknowledgement.mode": "explicit", "log_level": 0}

        def is_idle():
            for job in consumer.poll(0.1):
                seen.append(job.value().decode())
                consumer.acknowledge(job, AcknowledgeType.REJECT if seen[-1].startswith("bad") else AcknowledgeType.ACCEPT)
            assert not any(consumer.commit_sync(60).values())
            return set(values) <= set(seen) and seen and self.states().keys() <= {"delayed"}

        with closing(ShareConsumer(settings)) as consumer:
            consumer.subscribe([self.name])
            wait_until("all due jobs", is_idle)
        wait_until("an empty group", lambda: "Empty" in ctl(self.cluster, f"group describe {self.name}"))
        return sorted(seen)

    def states(self):
        """The numbers of unfinished jobs."""
        states = json.loads(ctl(self.cluster, f"jobs {self.name} --format json"))["states"]
        return {state: count for state, count in states.items() if count and state != "dead"}

    def letters(self, topic=""):
        where = f"--topic {topic}" if topic else ""
        return sorted(job["value"] for job in json.loads(ctl(self.cluster, f"jobs {self.name} --dead {where} --format json"))["jobs"])

    def discard(self, key):
        assert "1" in ctl(self.cluster, f"jobs {self.name} discard --key {key} --yes")

    def wait_for_cancelled(self, count):
        def cancelled():
            jobs = json.loads(ctl(self.cluster, f"group describe {self.name} --format json"))["partitions"][0]["jobs"]
            return jobs and jobs["cancelled"] == count

        wait_until(f"{count} cancelled jobs", cancelled)


def counts(answer, *more):
    return tuple(answer[name] for name in ("repeated_jobs", "dropped_jobs", *more))


def test_a_replay_keeps_the_delayed_jobs_also_when_it_is_run_twice(cluster):
    queue = Queue(cluster, "replayed").create()
    queue.work("a", "b", "c")
    assert "this repeats 2 finished jobs\nthis keeps 2 unfinished jobs" in ctl(cluster, "group reset replayed --to-offset 3 --dry-run")
    assert [counts(data(cluster, "group reset replayed --to-offset 3"), "kept_jobs") for _ in range(2)] == [(2, 0, 2), (0, 0, 2)]
    assert queue.work() == ["b", "c"]
    assert counts(data(cluster, "group reset replayed --to-time 2099-01-01T00:00Z"), "kept_jobs") == (0, 0, 2)
    assert queue.states() == {"delayed": 2}


def test_a_skip_warns_of_the_jobs_that_it_cancels(cluster):
    queue = Queue(cluster, "skipped").create()
    queue.work("a")
    queue.send("b", "c", "d")
    assert counts(data(cluster, "group reset skipped --to-offset 5 --keep-unfinished"), "kept_jobs") == (0, 0, 4)
    assert "this drops 5 unfinished jobs" in ctl(cluster, "group reset skipped --to-latest --dry-run")
    done = kraft_ctl(cluster, *["group", "reset", "skipped", "--to-offset", "5"])
    assert (done.returncode, done.stderr) == (0, "warning: this drops 4 unfinished jobs of group skipped in skipped (2 delayed, 2 waiting)\n")
    assert queue.work() == ["d"]
    queue.wait_for_cancelled(4)
    ctl(cluster, "group reset readers --topic skipped --to-earliest")
    assert "no share group" in ctl(cluster, "group reset readers --to-latest --keep-unfinished", code=2)


def test_a_skip_warns_of_the_jobs_that_it_repeats(cluster):
    Queue(cluster, "shifted").create().work("a", "b", "c")
    done = kraft_ctl(cluster, *["group", "reset", "shifted", "--by", "1"])
    assert done.returncode == 0 and "this drops 1 unfinished job" in done.stderr and "warning: this repeats 3 finished jobs" in done.stderr


def test_the_restore_of_a_group_or_topic_counts_the_jobs_that_it_repeats_and_drops(cluster):
    queue = Queue(cluster, "restored").create()
    queue.work("a")
    queue.send("b")
    at_ms = save(cluster)
    queue.work("c")
    queue.send("d", "e", "f")
    assert counts(data(cluster, f"backup restore restored --at {at_ms} --replace --dry-run")) == (1, 3)
    assert counts(data(cluster, f"backup restore restored --at {at_ms} {KEEP} --dry-run")) == (0, 0)
    ctl(cluster, "group reset restored --to-offset 2 --keep-unfinished")
    assert "warning: this drops up to 1 unfinished job of group restored" in restore(cluster, f"--group restored --at {at_ms} --yes")
    queue.wait_for_cancelled(1)
    assert queue.work() == ["b", "c", "d", "e", "f"]
    assert counts(data(cluster, f"backup restore --group restored --at {at_ms} --dry-run")) == (5, 0)
    ctl(cluster, "topic delete restored --yes")
    assert "warning: this repeats up to 3 jobs of group restored" in restore(cluster, f"restored --at {at_ms}")


def test_closed_letters_stay_closed_through_each_restore(cluster):
    queue = Queue(cluster, "letters").create()
    queue.work("bad1", "bad2", "bad3")
    queue.discard("bad1")
    at_ms = save(cluster)
    queue.work("bad4", "bad5")
    queue.discard("bad2")
    queue.discard("bad4")
    restore(cluster, f"dlq.letters --at {at_ms} {KEEP} --yes")
    assert queue.letters() == ["bad3", "bad5"]
    with Client(parse_servers(cluster.bootstrap), 60) as client:
        assert ask(client, "letters", JobQuery("dlq.letters", 0, 3, 4, letters=True)).letter_state == LetterState.DISCARDED
    restore(cluster, f"dlq.letters --at {at_ms} --as dlq.copy")
    assert queue.letters("dlq.copy") == ["bad2", "bad3"]
    preview = data(cluster, f"backup restore dlq.letters --at {at_ms} --replace --dry-run")
    assert counts(preview, "reopened_letters", "dropped_letters") == (0, 0, 1, 1)
    restore(cluster, f"dlq.letters --at {at_ms} --replace --yes")
    assert queue.letters() == ["bad2", "bad3"]


def test_delayed_jobs_come_back_into_a_topic_with_fewer_partitions_and_no_later_job_runs_again(cluster):
    queue = Queue(cluster, "shrunk").create()
    ctl(cluster, "topic alter shrunk --partitions 2")
    write(producer_of(cluster), "shrunk", [b"other"], 1)
    write(producer_of(cluster), "shrunk", [b"reminder"], 1, headers=LATER)
    assert queue.work("a") == ["a", "other"]
    at_ms = save(cluster)
    ctl(cluster, "topic delete shrunk --yes")
    create(cluster, "shrunk", {})
    queue.work("b")
    queue.send("c")
    ctl(cluster, "group reset newcomer --topic shrunk --to-latest")
    assert "it gets its 2 partitions back" in restore(cluster, f"shrunk --at {at_ms} {KEEP} --yes")
    assert [[record[3] for record in read(cluster, "shrunk", number)] for number in (0, 1)] == [
        [b"reminder", b"reminder", b"a", b"b", b"c"],
        [b"other", b"reminder"],
    ]
    assert [one["offset"] for one in data(cluster, "group describe newcomer")["partitions"]] == [5, 2]
    ctl(cluster, "topic delete shrunk-replaced --yes")  # its jobs would count as waiting
    assert (queue.work("d"), queue.states()) == (["c", "d"], {"delayed": 3})


@pytest.mark.parametrize("how", ["--quiet-for 1ms", "--force"])
def test_a_promoted_mirror_has_the_jobs_and_letters_of_its_source(cluster, tmp_path, how):
    name = "forced" if how == "--force" else "moved"
    old = Queue(cluster, name).create()
    old.work("a", "bad1", "bad2")
    with with_bucket(tmp_path, 1) as target:
        ctl(target, f"mirror create old --from {cluster.bootstrap} --topics {name},dlq.{name}")
        old.work("b")
        old.discard("bad1")
        old.send("cancelled", "c")
        ctl(cluster, f"jobs {name} cancel --key cancelled --yes")
        new = Queue(target, name)
        if how == "--force":
            wait_until("the last change", lambda: lags_of(target, name) == [3])
            assert new.letters() == []
        assert data(target, f"mirror promote old {how} --dry-run")["repeated_jobs"] == (3 if how == "--force" else 0)
        ctl(target, f"mirror promote old {how} --yes --timeout 60")
        assert (new.work("d"), new.states(), new.letters()) == (["c", "d"], {"delayed": 2}, ["bad2"])
        if how != "--force":
            go_back(old, new)
        assert not target.surprises()


def test_a_mirror_is_complete_only_with_the_finished_jobs_and_closed_letters(cluster, tmp_path):
    old = Queue(cluster, "compared").create()
    old.work("bad1", "bad2")
    old.send("a")
    with with_bucket(tmp_path, 1) as target:
        ctl(target, f"mirror create old --from {cluster.bootstrap} --topics compared,dlq.compared")
        wait_until("a complete mirror", lambda: kraft_ctl(target, "mirror", "status", "old").returncode == 0)
        ctl(target, "mirror pause old")
        old.work()
        old.discard("bad2")
        assert json.loads(kraft_ctl(target, "mirror", "status", "old", "--format", "json").stdout)["missing"] == [
            "dead letters of dlq.compared are closed in the source, but not here",
            "group compared has finished jobs in the source that are unfinished here",
        ]
        ctl(target, "mirror resume old")
        wait_until("a complete mirror", lambda: kraft_ctl(target, "mirror", "status", "old").returncode == 0)
        assert lags_of(target, "compared") == [2]


def test_a_promotion_counts_the_jobs_that_workers_may_have_run_in_the_copy(cluster, tmp_path):
    old = Queue(cluster, "early").create()
    old.work("a")
    old.send("b", "c")
    with with_bucket(tmp_path, 1) as target:
        ctl(target, f"mirror create old --from {cluster.bootstrap} --topics early,dlq.early")
        wait_until("the position", lambda: lags_of(target, "early") == [4])
        new = Queue(target, "early")
        assert new.work() == ["b", "c"]
        ctl(cluster, "jobs early cancel --key c --yes")
        plan = data(target, "mirror promote old --dry-run")
        assert plan["repeated_jobs"] == 3 and "group early has had members here before the promotion" in str(plan["warnings"])
        ctl(target, "mirror promote old --quiet-for 1ms --yes --timeout 60")
        assert new.work("d") == ["b", "d"]


def go_back(old, new):
    """The aborted record and the markers do not go back, so the later jobs get other offsets."""
    new.work("bad3")
    writer = Producer({"bootstrap.servers": new.cluster.bootstrap, "transactional.id": "sender", "log_level": 0})
    writer.init_transactions(60)
    for value, end in ((b"aborted", writer.abort_transaction), (b"later", writer.commit_transaction)):
        writer.begin_transaction()
        writer.produce(new.name, value, key=value, headers=LATER)
        writer.flush(60)
        end(60)
    new.work("e", "bad4")
    new.discard("bad2")
    new.discard("bad4")
    new.send("f")
    done = kraft_ctl(new.cluster, *["mirror", "revert", "old", "--yes", "--quiet-for", "1ms", "--timeout", "60", "--format", "json"])
    assert (done.returncode, done.stderr) == (0, f"warning: the new dead letters of dlq.{new.name} {BARE_LETTERS}\n")
    assert [json.loads(done.stdout)[name] for name in ("repeated_jobs", "reopened_letters")] == [0, 0]
    assert (old.work("g"), old.states(), old.letters()) == (["f", "g"], {"delayed": 3}, ["bad3"])
    with Client(parse_servers(old.cluster.bootstrap), 60) as client:
        assert ask(client, old.name, JobQuery(f"dlq.{old.name}", 0, 3, 4, letters=True)).letter_state == LetterState.DISCARDED


def test_the_restore_of_a_cluster_first_says_what_becomes_of_its_jobs(tmp_path, monkeypatch):
    with with_bucket(tmp_path, 1) as old:
        queue = Queue(old, "mails").create()
        queue.work("a", "bad1", "bad2")
        queue.discard("bad1")
        queue.send("b")
        at_ms = save(old)
        queue.work("c", "d")
        save(old)
    archive = archive_in(tmp_path)
    new = ProcessCluster(tmp_path / "new", 1, GROUPS)
    new.nodes[1].flags = ["--restore-from", f"file://{tmp_path}/bucket", "--restore-at", str(at_ms)]
    with new:
        before, _, result = new.nodes[1].log.read_text().partition("Restored from")
        for text in (before, result):
            assert "run again, and jobs that were sent after it are gone." in text
            assert "Jobs of group mails in mails that will run, even if they were finished since: up to 3." in text
            assert "Dead letters in dlq.mails that are open, even if they were closed since: up to 1." in text
            assert "has, and that are gone: up to 2." in text
        queue = Queue(new, "mails")
        assert (queue.work("e"), queue.states(), queue.letters()) == (["b", "e"], {"delayed": 2}, ["bad2"])
    monkeypatch.setattr(jobs, "COUNTING_S", 0)
    newest = archive.newest()
    assert jobs.lines_on_jobs(newest, newest, archive.bucket)[1:] == ["Not all jobs are counted: that would delay the restore"]


def lags_of(cluster, group):
    with Client(parse_servers(cluster.bootstrap), 60) as client:
        return [one.lag for one in share_groups.positions(client, group).values()]


def test_the_deletion_of_a_mirror_counts_the_jobs_of_its_copies(cluster, tmp_path):
    Queue(cluster, "abandoned").create().work("a", "bad")
    with with_bucket(tmp_path, 1) as target:
        ctl(target, f"mirror create old --from {cluster.bootstrap} --topics abandoned,dlq.abandoned")
        wait_until("the delayed jobs", lambda: lags_of(target, "abandoned") == [2])
        output = ctl(target, "mirror delete old --delete-topics", code=2)
        assert "this drops 2 unfinished jobs of group abandoned in abandoned" in output
        assert data(target, "mirror delete old --delete-topics --yes")["losses"]["unfinished_jobs"] == 2
        ctl(target, "mirror delete old --delete-topics --yes", code=4)


def test_an_undelete_counts_the_letters_of_the_topic_that_it_replaces(cluster):
    ctl(cluster, "config set broker all chronik.topic.undelete.ms=600000")
    create(cluster, "dlq.undeleted", {})
    ctl(cluster, "topic delete dlq.undeleted --yes")
    Queue(cluster, "undeleted").create().work("bad1", "bad2", "bad3")
    losses = data(cluster, "topic undelete dlq.undeleted --replace")["losses"]
    assert (losses["unfinished_jobs"], losses["open_letters"], losses["uncounted"]) == (0, 3, [])
    ctl(cluster, "config unset broker all chronik.topic.undelete.ms")
