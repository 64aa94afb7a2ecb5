"""`chronik backup restore --replace --keep-later` on a real node. `test_operator.py` does it under load, with kills and full disks."""

import json
import logging
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

import chronik
from chronik._kafka.client.administration import partitions
from chronik._kafka.client.connection.client import Client, parse_servers
from chronik._kafka.client.errors import UnansweredError
from chronik._kafka.client.producing.partition_queue import PartitionQueue
from chronik._kafka.client.sharing.consumer import ShareConsumer
from chronik._kafka.sharing import Verdict
from tests.integration.backup.test_topic_restore import commit, committed, create, producer_of, read, restore, save, with_bucket, work_off, write
from tests.integration.support.buckets import GROUPS, TIERED, VALUES, restoring, wait_tier
from tests.integration.support.commands import ctl
from tests.support.conditions import WAIT_S
from tests.support.processes import wait_until

pytestmark = [pytest.mark.area("jobs"), pytest.mark.slow]
KEEP = "--replace --keep-later"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with with_bucket(tmp_path_factory.mktemp("later"), 1) as made:
        yield made
        assert not made.surprises()


def values(cluster, topic, partition=0, isolation="read_committed"):
    return [record[3] for record in read(cluster, topic, partition, isolation)]


def ids_in(cluster, topic):
    return [record.id for record in chronik.Topic(topic, bytes, url=f"chronik://{cluster.bootstrap}").read()]


def a_new_millisecond():
    """A time after all that has happened, and before all that will."""
    moment_ms = int(time.time() * 1000) + 2
    wait_until("a later time", lambda: time.time() * 1000 > moment_ms + 1)
    return moment_ms


def in_transaction(cluster, name):
    producer = producer_of(cluster, **{"transactional.id": name})
    producer.init_transactions(60)
    producer.begin_transaction()
    return producer


def delete_records(cluster, topic, offsets):
    with Client(parse_servers(cluster.bootstrap), 60) as client:
        partitions.delete_records(client, topic, offsets)


def preview(cluster, line):
    return json.loads(restore(cluster, f"{line} --dry-run --format json"))


def test_transactions_stay_whole_across_the_backup_and_the_replacement(cluster):
    create(cluster, "ledger", {}, 2)
    across_backup, aborted, across_both, given_up = (in_transaction(cluster, f"bank-{number}") for number in range(4))
    write(across_backup, "ledger", [b"debit"], 0)
    write(aborted, "ledger", [b"aborted"], 0)
    write(across_both, "ledger", [b"first"], 0)
    at_ms = save(cluster)
    write(across_backup, "ledger", [b"credit"], 1)
    across_backup.commit_transaction(60)
    aborted.abort_transaction(60)
    write(across_both, "ledger", [b"second"], 1)
    write(given_up, "ledger", [b"given up"], 1)

    for _ in range(2):
        restore(cluster, f"ledger --at {at_ms} {KEEP} --yes")

    write(across_both, "ledger", [b"third"], 0)
    across_both.commit_transaction(60)
    given_up.abort_transaction(60)
    expected = [[b"debit", b"first", b"third"], [b"credit", b"second"]]
    wait_until("the markers", lambda: [values(cluster, "ledger", number) for number in (0, 1)] == expected)


def test_a_span_is_left_out_by_the_times_of_records_and_of_commits(cluster):
    create(cluster, "sales", {}, 2)
    plain = producer_of(cluster, **{"compression.type": "zstd", "linger.ms": 1000})
    ends_inside, ends_after = in_transaction(cluster, "till-1"), in_transaction(cluster, "till-2")
    write(plain, "sales", [b"saved"])
    write(ends_inside, "sales", [b"bad, in the backup"])
    save(cluster)
    write(ends_inside, "sales", [b"bad, before the span"], 1)
    from_ms = a_new_millisecond()
    ends_inside.commit_transaction(60)
    write(ends_after, "sales", [b"good, in the span"], 1)
    until_ms = a_new_millisecond()
    write(ends_after, "sales", [b"good, after the span"])
    ends_after.commit_transaction(60)
    for value, time_ms in [(b"before", from_ms - 1), (b"bad", from_ms), (b"after", until_ms), (b"bad", until_ms - 1)]:
        plain.produce("sales", value, partition=0, timestamp=time_ms)
    assert plain.flush(60) == 0
    write(plain, "sales", [b"bad, the producer's last batch"], timestamp=from_ms)
    before = [read(cluster, "sales", number) for number in (0, 1)]

    restore(cluster, f"sales {KEEP} --skip-from {from_ms} --skip-until {until_ms} --yes")

    good = [[record for record in records if not record[3].startswith(b"bad")] for records in before]
    assert [read(cluster, "sales", number) for number in (0, 1)] == good
    assert [len(records) for records in good] == [4, 1]
    assert values(cluster, "sales", 1, "read_uncommitted") == [b"good, in the span"]
    write(plain, "sales", [b"goes on"])
    assert values(cluster, "sales")[-2:] == [b"after", b"goes on"]


@pytest.mark.parametrize("way", ["skipped", "dropped"])
def test_a_second_replacement_undoes_the_first(cluster, way):
    create(cluster, way, {})
    producer = producer_of(cluster)
    write(producer, way, [b"saved"])
    first_ms = save(cluster)
    write(producer, way, [b"good after all"])
    second_ms = save(cluster)
    restore(cluster, f"{way} {KEEP} --skip-from {first_ms} --yes" if way == "skipped" else f"{way} --replace --at {first_ms} --yes")
    write(producer, way, [b"since"])
    assert values(cluster, way) == [b"saved", b"since"]
    restore(cluster, f"{way} {KEEP} --at {second_ms} --yes")
    assert values(cluster, way) == [b"saved", b"good after all", b"since"]


def test_each_key_ends_with_its_newest_value_or_tombstone(cluster):
    create(cluster, "accounts", {"cleanup.policy": "compact", "segment.ms": "100", "min.cleanable.dirty.ratio": "0.01"})
    producer = producer_of(cluster)
    write(producer, "accounts", [b"new"], key=b"ada")
    write(producer, "accounts", [b"new"], key=b"bob")
    at_ms = save(cluster)
    for value in (b"checked", b"active"):
        write(producer, "accounts", [value], key=b"ada")
    write(producer, "accounts", [None], key=b"bob")
    wait_until("compaction", lambda: values(cluster, "accounts") == [b"active", None])
    task_id = json.loads(restore(cluster, f"accounts --at {at_ms} {KEEP} --yes --no-wait --format json"))["task"]
    write(producer, "accounts", [b"closed"], key=b"ada")
    ctl(cluster, f"task wait {task_id} --timeout 60")
    assert {key: value for _, _, key, value, _ in read(cluster, "accounts")} == {b"ada": b"closed", b"bob": None}


def test_a_transaction_whose_marker_compaction_has_removed_stays_aborted(cluster):
    """The copy has the records of the backup, and no marker for them. The producer's next commit must not show them."""
    settings = {"cleanup.policy": "compact", "segment.ms": "100", "min.cleanable.dirty.ratio": "0.01", "delete.retention.ms": "0"}
    create(cluster, "totals", settings)
    aborting, committing = in_transaction(cluster, "totals-1"), in_transaction(cluster, "totals-2")
    write(aborting, "totals", [b"aborted"], key=b"ada")
    write(committing, "totals", [b"committed"], key=b"bob")
    at_ms = save(cluster)
    aborting.abort_transaction(60)
    committing.commit_transaction(60)
    for number in range(10):  # five batches push the aborted one out of the producer's state, and further passes remove it and its marker
        aborting.begin_transaction()
        write(aborting, "totals", [b"%d" % number], key=b"eve")
        aborting.commit_transaction(60)
        wait_until("compaction", lambda number=number: values(cluster, "totals") == [b"committed", b"%d" % number])
    before = read(cluster, "totals")
    restore(cluster, f"totals --at {at_ms} {KEEP} --yes")
    assert [record[2:] for record in read(cluster, "totals")] == [record[2:] for record in before]


def test_groups_go_back_only_for_records_that_return(cluster):
    create(cluster, "jobs", {}, 2)
    ctl(cluster, "config set group workers share.auto.offset.reset=earliest")
    producer = producer_of(cluster)
    write(producer, "jobs", [b"a", b"b"], 0)
    write(producer, "jobs", [b"u", b"v"], 1)
    work_off(cluster, "jobs", 4)
    write(producer, "jobs", [b"c"], 0)
    commit(cluster, "billing", "jobs", [2, 1])
    at_ms = save(cluster)
    ctl(cluster, "topic alter jobs --partitions 3")
    producer = producer_of(cluster)
    delete_records(cluster, "jobs", {0: 3})
    for number, later in enumerate([[b"d"], [b"w", b"x"], [b"y", b"z"]]):
        write(producer, "jobs", later, number)
    work_off(cluster, "jobs", 5, released=[b"w"])
    commit(cluster, "billing", "jobs", [4, 3, 1])
    commit(cluster, "new", "jobs", [3, 4, 2])

    shown = preview(cluster, f"jobs --at {at_ms} {KEEP}")["changes"]
    restore(cluster, f"jobs --at {at_ms} {KEEP} --yes")

    assert [one["kept"] for one in shown["partitions"]] == [[3, 4], [2, 4], [0, 2]]
    positions = {group: [one["restored"] for one in shown["positions"] if one["group"] == group] for group in ("billing", "new", "workers")}
    assert positions == {"billing": [2, 3, 1], "new": [3, 4, 2], "workers": [2, 2, 2]}
    assert [(one["group"], one["partition"]) for one in shown["positions"] if "again" in one["note"]] == [("billing", 0), ("workers", 0)]
    assert [committed(cluster, group, "jobs", 3) for group in ("billing", "new")] == [positions["billing"], positions["new"]]
    assert work_off(cluster, "jobs", 3) == [b"c", b"d", b"w"]
    assert [b"".join(values(cluster, "jobs", number)) for number in range(3)] == [b"abcd", b"uvwx", b"yz"]


def test_records_of_a_topic_that_was_created_again_follow_those_of_the_backup(cluster):
    create(cluster, "orders", {}, 2)
    producer = in_transaction(cluster, "shop")
    write(producer_of(cluster), "orders", [b"old 0", b"old 1"])
    write(producer, "orders", [b"aborted"])
    commit(cluster, "shipping", "orders", [2])
    at_ms = save(cluster)
    producer.abort_transaction(60)
    ctl(cluster, "topic delete orders --yes")
    create(cluster, "orders", {})
    producer = in_transaction(cluster, "shop")
    write(producer, "orders", [b"new 0", b"new 1"])
    producer.commit_transaction(60)
    commit(cluster, "fresh", "orders", [1])
    ctl(cluster, "topic alter orders --partitions 2")
    ids = ids_in(cluster, "orders")
    assert len(ids) == 2
    assert "are not restored" in restore(cluster, f"orders --at {at_ms} {KEEP} --dry-run")

    for moves in (True, False):
        assert ("its records get other offsets" in restore(cluster, f"orders --at {at_ms} {KEEP} --yes")) == moves
        records = read(cluster, "orders")
        assert [record[3] for record in records] == [b"old 0", b"old 1", b"new 0", b"new 1"]
        assert ids_in(cluster, "orders")[2:] == ids
        assert [committed(cluster, group, "orders") for group in ("shipping", "fresh")] == [[2], [records[-1][0]]]


@pytest.mark.parametrize(("partitioner", "setting"), [("crc32", "consistent_random"), ("murmur2", "murmur2_random")])
def test_keys_stay_in_order_when_producers_have_created_the_topic_with_one_partition(cluster, partitioner, setting):
    """The steps of "If the number of partitions differs" in docs/operations/undo-a-mistake.md."""
    topic, keys = f"carts-{partitioner}", [b"customer %d" % number for number in range(40)]

    def send(value):
        producer = producer_of(cluster, partitioner=setting)
        for key in keys:
            producer.produce(topic, value, key)
        assert producer.flush(60) == 0

    create(cluster, topic, {}, 5)
    send(b"saved")
    at_ms = save(cluster)
    ctl(cluster, f"topic delete {topic} --yes")
    send(b"\xff later")
    stopped = in_transaction(cluster, topic)
    write(stopped, topic, [b"never committed"])
    send(None)
    shown = restore(cluster, f"{topic} --at {at_ms} {KEEP} --dry-run")
    assert "it gets its 5 partitions back" in shown and "copy them by key" in shown

    restore(cluster, f"{topic} --at {at_ms} --replace --yes")
    reading = f"consume {topic}-replaced --format json"
    assert f"an open transaction hides the records of {topic}-replaced-0 from offset 40" in ctl(cluster, reading)
    stopped.abort_transaction(60)
    wait_until("the marker", lambda: "warning" not in ctl(cluster, reading))
    ctl(cluster, f"produce {topic} --json --partitioner {partitioner}", stdin=ctl(cluster, reading))
    send(b"since")

    found = {}
    for number in range(5):
        for _, _, key, value, _ in read(cluster, topic, number):
            found.setdefault((key, number), []).append(value)
    assert list(found.values()) == [[b"saved", b"\xff later", None, b"since"]] * len(keys)


def test_records_that_are_copied_from_the_replaced_topic_keep_their_ids(cluster):
    create(cluster, "bills", {})
    write(producer_of(cluster), "bills", [b"saved"])
    at_ms = save(cluster)
    write(producer_of(cluster), "bills", [b"later"])
    saved, later = ids_in(cluster, "bills")
    restore(cluster, f"bills --at {at_ms} --replace --yes")
    ctl(cluster, "produce bills --json", stdin=ctl(cluster, "consume bills-replaced --ids-of bills --format json"))
    assert ids_in(cluster, "bills") == [saved, saved, later]


def test_a_batch_whose_answer_is_lost_during_the_replacement_is_stored_once(cluster, monkeypatch):
    create(cluster, "payments", {})
    payments = chronik.Topic("payments", bytes, url=f"chronik://{cluster.bootstrap}", timeout=WAIT_S)
    payments.send(b"saved")
    at_ms = save(cluster)
    acknowledge = PartitionQueue.acknowledge
    former_ids = set()

    def lose_answers_of_the_former_topic(queue, batch, *result):
        if former_ids <= {queue.topic_id}:
            former_ids.add(queue.topic_id)
            queue.refuse(batch, batch.node, UnansweredError("the connection is lost"))
        else:
            acknowledge(queue, batch, *result)

    monkeypatch.setattr(PartitionQueue, "acknowledge", lose_answers_of_the_former_topic)
    with ThreadPoolExecutor(1) as thread:
        sent = thread.submit(payments.send, b"once")
        wait_until("the first attempt", lambda: former_ids)
        restore(cluster, f"payments --at {at_ms} {KEEP} --yes")
        sent.result()
    assert values(cluster, "payments") == [b"saved", b"once"]


def test_a_job_that_runs_through_the_replacement_ends_before_its_key_goes_on_at_another_member(cluster):
    create(cluster, "states", {})
    ctl(cluster, "config set group writer share.auto.offset.reset=earliest share.key.order.enable=true")
    chronik.Topic("states", bytes, url=f"chronik://{cluster.bootstrap}").send_many([b"old", b"new"], key=lambda _: "ada")

    def join(stack):
        client = stack.enter_context(Client(parse_servers(cluster.bootstrap), WAIT_S))
        member = ShareConsumer(client, "writer", lambda *_: None, lambda: None, logging.getLogger("test"))
        stack.callback(member.close)
        member.subscribe(["states"])
        return member

    def next_job(member):
        taken = []
        wait_until("a job", lambda: taken.append(member.take()) or taken[-1])
        return taken[-1]

    with ExitStack() as stack:
        first = join(stack)
        running = next_job(first)
        restore(cluster, f"states --at {save(cluster)} {KEEP} --yes")
        second = join(stack)
        wait_until("the obstacle", lambda: "replaced_topic" in ctl(cluster, "group describe writer --format json"))
        assert second.take() is None
        first.subscribe([])
        first.settle(running, Verdict.ACCEPT)
        for value in (b"old", b"new"):
            job = next_job(second)
            assert job.record.value == value
            second.settle(job, Verdict.ACCEPT)


def test_delayed_jobs_of_a_span_that_is_left_out_end_as_cancelled(cluster):
    def jobs():
        return json.loads(ctl(cluster, "group describe reminding --format json"))["partitions"][0]["jobs"] or {}

    create(cluster, "reminders", {})
    ctl(cluster, "config set group reminding share.auto.offset.reset=earliest")
    producer = producer_of(cluster, **{"compression.type": "zstd", "linger.ms": 1000})
    delay = [("chronik.deliver.at", b"2100-01-01T00:00:00Z")]
    write(producer, "reminders", [b"saved"], headers=delay)
    at_ms = save(cluster)
    from_ms = a_new_millisecond()
    till = in_transaction(cluster, "reminding")
    write(till, "reminders", [b"bad, by its commit"], timestamp=from_ms - 1, headers=delay)
    till.commit_transaction(60)
    wait_until("the marker", lambda: len(values(cluster, "reminders")) == 2)
    until_ms = a_new_millisecond()
    for value, time_ms in [(b"bad", from_ms), (b"good", until_ms), (b"bad", from_ms), (b"good", until_ms)]:
        producer.produce("reminders", value, partition=0, timestamp=time_ms, headers=delay)
    assert producer.flush(60) == 0
    write(producer, "reminders", [b"finished"], timestamp=until_ms)
    write(producer, "reminders", [b"bad", b"bad"], timestamp=from_ms, headers=delay)
    work_off(cluster, "reminders", 1, group="reminding")
    wait_until("the delayed jobs", lambda: jobs().get("delayed") == 8)

    restore(cluster, f"reminders --at {at_ms} {KEEP} --skip-from {from_ms} --skip-until {until_ms} --yes")

    assert values(cluster, "reminders") == [b"saved", b"good", b"good", b"finished"]
    wait_until("the cancelled jobs", lambda: jobs().get("cancelled"))
    assert (jobs()["delayed"], jobs()["cancelled"]) == (3, 5)


def test_a_group_gets_what_a_wrong_cleanup_policy_has_removed_although_that_is_corrected(cluster):
    create(cluster, "events", {"segment.ms": "100", "min.cleanable.dirty.ratio": "0.01"})
    producer = producer_of(cluster)
    write(producer, "events", [b"read", b"unread"], key=b"ada")
    commit(cluster, "audit", "events", [1])
    at_ms = save(cluster)
    write(producer, "events", [b"lost", b"kept"], key=b"ada")
    ctl(cluster, "config set topic events cleanup.policy=compact")
    wait_until("compaction", lambda: values(cluster, "events") == [b"kept"])
    commit(cluster, "audit", "events", [4])
    ctl(cluster, "config unset topic events cleanup.policy")
    shown = restore(cluster, f"events --at {at_ms} {KEEP} --yes")
    assert "events-0 (2 to 3)" in shown and "reads again from there" in shown
    assert values(cluster, "events") == [b"read", b"unread", b"kept"]
    assert committed(cluster, "audit", "events") == [1]


def test_a_group_gets_what_retention_has_removed_behind_an_unfinished_job(cluster):
    create(cluster, "mails", {"segment.ms": "100", "share.group.id": "workers"})
    ctl(cluster, "config set group workers share.retention.hold.enable=true")
    producer = producer_of(cluster)
    write(producer, "mails", [b"delayed"], headers=[("chronik.deliver.at", b"2100-01-01T00:00:00Z")])
    write(producer, "mails", [b"unread"])
    commit(cluster, "archive", "mails", [1])
    at_ms = save(cluster)
    write(producer, "mails", [b"lost"])
    work_off(cluster, "mails", 2)
    ctl(cluster, "config set topic mails retention.ms=1")
    wait_until("retention", lambda: values(cluster, "mails") == [b"delayed"])
    commit(cluster, "archive", "mails", [3])
    ctl(cluster, "config unset topic mails retention.ms")
    shown = preview(cluster, f"mails --at {at_ms} {KEEP}")
    restore(cluster, f"mails --at {at_ms} {KEEP} --yes")
    assert "mails-0 (2 to 2)" in " ".join(shown["remarks"])
    assert {one["group"]: one["note"] for one in shown["changes"]["positions"]} == {
        "archive": "reads again from there",
        "workers": "goes on where it is",
    }
    assert values(cluster, "mails") == [b"delayed", b"unread"]
    assert committed(cluster, "archive", "mails") == [1]


def test_later_records_that_were_deleted_are_named_and_no_aborted_one_appears(cluster):
    create(cluster, "logs", {})
    producer = in_transaction(cluster, "logger")
    write(producer_of(cluster), "logs", [b"saved"])
    write(producer, "logs", [b"aborted"])
    at_ms = save(cluster)
    producer.abort_transaction(60)
    producer.begin_transaction()
    write(producer, "logs", [b"deleted", b"kept"])
    producer.commit_transaction(60)
    delete_records(cluster, "logs", {0: 4})
    assert "may be torn: logs-0 (2 to 3)" in restore(cluster, f"logs --at {at_ms} {KEEP} --yes")
    assert [(record[0], record[3]) for record in read(cluster, "logs")] == [(0, b"saved"), (4, b"kept")]


def test_tiered_later_records_are_kept_and_cannot_be_deleted_meanwhile(cluster):
    create(cluster, "clicks", {**TIERED, "local.retention.bytes": "1"})
    producer = producer_of(cluster)
    write(producer, "clicks", VALUES[:10])
    at_ms = save(cluster)
    write(producer, "clicks", VALUES[10:500])
    wait_tier(cluster, "local_start_offset", 200)
    before = read(cluster, "clicks")
    task_id = json.loads(restore(cluster, f"clicks --at {at_ms} {KEEP} --yes --throttle 1 --no-wait --format json"))["task"]
    assert "A restore is copying" in ctl(cluster, "topic delete clicks-replaced --yes", code=1)
    ctl(cluster, "topic alter clicks-replaced --config retention.ms=1")
    assert cluster.nodes[1].post(f"/admin/tasks/{task_id}/limit", bytes_per_second=2_000_000)[0] == 200
    assert "done, 500 of 500 offsets" in ctl(cluster, f"task wait {task_id} --timeout 60")
    ctl(cluster, "topic delete clicks-replaced --yes")
    assert read(cluster, "clicks") == before


def test_records_that_are_deleted_during_the_copy_fail_the_restore(cluster):
    create(cluster, "stock", {})
    producer = producer_of(cluster)
    write(producer, "stock", VALUES[:300])
    at_ms = save(cluster)
    write(producer, "stock", [b"deleted", b"stays"])
    task_id = json.loads(restore(cluster, f"stock --at {at_ms} {KEEP} --yes --throttle 1 --no-wait --format json"))["task"]
    delete_records(cluster, "stock-replaced", {0: 301})
    cluster.nodes[1].post(f"/admin/tasks/{task_id}/limit", bytes_per_second=0)
    assert "from offset 300 on were deleted before they were copied" in ctl(cluster, f"task wait {task_id} --timeout 60", code=1)
    assert values(cluster, "stock") == [b"stays"]


def test_what_cannot_be_kept_is_refused(cluster):
    create(cluster, "notes", {})
    first_ms = save(cluster)
    ctl(cluster, "topic delete notes --yes")
    create(cluster, "notes", {})
    second_ms = save(cluster)
    restore(cluster, f"notes --at {second_ms} --replace --yes")
    refusals = {
        "--keep-later": "add --replace",
        "--replace --skip-from 1m": "add --keep-later",
        f"{KEEP} --skip-until 1m": "add --skip-from",
        f"{KEEP} --skip-from 1m --skip-until 2m": "the skipped span is empty",
        f"{KEEP} --at {second_ms} --skip-from {first_ms}": "is from after --skip-from",
        f"{KEEP} --at {first_ms}": "it is unknown which of its records came later",
    }
    for flags, reason in refusals.items():
        assert reason in restore(cluster, f"notes {flags} --yes", code=2)


def test_a_backup_from_before_a_restore_of_the_cluster_is_refused(tmp_path):
    url = f"file://{tmp_path}/bucket"
    with with_bucket(tmp_path, 1) as lost:
        create(lost, "notes", {})
        write(producer_of(lost), "notes", [b"saved"])
        earlier_ms = save(lost)
    restored = restoring(tmp_path / "restored", 1, url, {**GROUPS, "CHRONIK_REMOTE_URL": url, "CHRONIK_REMOTE_BACKUP_INTERVAL": "1h"})
    restored.nodes[1].flags.append("--take-over")
    with restored:
        later_ms = save(restored)
        write(producer_of(restored), "notes", [b"since"])
        assert "from before the whole cluster was restored" in restore(restored, f"notes --at {earlier_ms} {KEEP} --yes", code=2)
        restore(restored, f"notes --at {later_ms} {KEEP} --yes")
        assert values(restored, "notes") == [b"saved", b"since"]
