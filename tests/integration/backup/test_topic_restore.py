"""`chronik backup restore` on real nodes, with confluent-kafka as the client."""

import json
import time
from contextlib import ExitStack, closing

import pytest
from confluent_kafka import AcknowledgeType, Consumer, KafkaError, KafkaException, Producer, ShareConsumer, TopicPartition

from broker.backup.archive import Archive
from broker.backup.restore.cluster.metadata import saved_image
from broker.config import RemoteConfig
from broker.remote.bucket import open_bucket
from chronik._kafka.client.administration import partitions, topics
from chronik._kafka.client.connection.client import Client, parse_servers
from tests.integration.support.buckets import GROUPS, OFTEN, TIERED, VALUES, wait_tier
from tests.integration.support.commands import ctl, kraft_ctl
from tests.support.processes import ProcessCluster, wait_until

pytestmark = [pytest.mark.area("jobs"), pytest.mark.slow]
HOUR_MS = 3_600_000


def with_bucket(directory, nodes):
    bucket = {"CHRONIK_REMOTE_URL": f"file://{directory}/bucket", "CHRONIK_REMOTE_BACKUP_INTERVAL": "1h"}
    return ProcessCluster(directory, nodes, {**GROUPS, **OFTEN, **bucket})


@pytest.fixture(scope="module")
def directory(tmp_path_factory):
    return tmp_path_factory.mktemp("restore")


@pytest.fixture(scope="module")
def cluster(directory):
    made = with_bucket(directory, 1)
    made.nodes[1].environment["CHRONIK_AUDIT_FILE"] = str(directory / "audit.log")
    with made:
        yield made


def archive_in(directory):
    return Archive(open_bucket(RemoteConfig(url=f"file://{directory}/bucket")))


def create(cluster, topic, settings, count=1):
    with Client(parse_servers(cluster.bootstrap), 60) as client:
        topics.create(client, topic, count, len(cluster.nodes), settings)


def producer_of(cluster, **settings):
    return Producer({"bootstrap.servers": cluster.bootstrap, "enable.idempotence": True, "log_level": 0, **settings})


def write(producer, topic, values, partition=0, **fields):
    errors = []
    for number, value in enumerate(values):
        own = {"key": b"%d" % (number % 7), "headers": [("number", b"%d" % number), ("empty", None)], **fields}
        producer.produce(topic, value, partition=partition, on_delivery=lambda error, _: errors.append(error), **own)
    assert producer.flush(60) == 0
    assert errors == [None] * len(values)


def consumer_of(cluster, isolation="read_committed"):
    settings = {"group.id": "reader", "enable.partition.eof": True, "enable.auto.commit": False, "isolation.level": isolation, "check.crcs": True}
    return closing(Consumer({"bootstrap.servers": cluster.bootstrap, "log_level": 0, **settings}))


def read(cluster, topic, partition=0, isolation="read_committed"):
    """Everything that a consumer learns of each record."""
    found = []
    with consumer_of(cluster, isolation) as consumer:
        consumer.assign([TopicPartition(topic, partition, -2)])
        while (message := consumer.poll(60)).error() is None:
            found.append((message.offset(), message.timestamp(), message.key(), message.value(), message.headers()))
        assert message.error().code() == KafkaError._PARTITION_EOF
    return found


def save(cluster):
    """The time of a backup that has everything up to now."""
    return json.loads(ctl(cluster, "backup now --format json --timeout 60"))["time_ms"]


def restore(cluster, line, code=0):
    return ctl(cluster, f"backup restore {line} --timeout 60", code=code)


def settings_of(cluster, topic):
    rows = json.loads(ctl(cluster, f"config show topic {topic} --format json"))
    return {row["name"]: row["value"] for row in rows}


def task_of(node, task_id):
    return json.loads(node.get(f"/admin/tasks/{task_id}")[1])


def test_a_topic_comes_back_as_it_was_at_a_time(cluster, directory):
    create(cluster, "orders", {"segment.ms": "7200000"}, 2)
    plain = producer_of(cluster, **{"compression.type": "zstd"})
    write(plain, "orders", [b"order %d" % number for number in range(50)] + [None])
    write(plain, "orders", [b"other"], 1)
    transactional = producer_of(cluster, **{"transactional.id": "shop"})
    transactional.init_transactions(60)
    for value, end in ((b"committed", transactional.commit_transaction), (b"aborted", transactional.abort_transaction)):
        transactional.begin_transaction()
        write(transactional, "orders", [value])
        end(60)
    with Client(parse_servers(cluster.bootstrap), 60) as client:
        partitions.delete_records(client, "orders", {0: 13})
    before = [read(cluster, "orders", partition) for partition in (0, 1)]
    transactional.begin_transaction()
    write(transactional, "orders", [b"open"])
    at_ms = save(cluster)
    transactional.commit_transaction(60)
    write(plain, "orders", [b"the mistake"])
    save(cluster)

    answer = json.loads(kraft_ctl(cluster, *f"backup restore orders --at {at_ms} --as orders-before --format json --timeout 60".split()).stdout)

    assert (answer["state"], answer["backup_time_ms"], answer["done"]) == ("done", at_ms, answer["offsets"])
    assert [read(cluster, "orders-before", partition) for partition in (0, 1)] == before
    assert before[0][0][0] == 13
    assert [record[3] for record in read(cluster, "orders-before", isolation="read_uncommitted")[-3:]] == [b"committed", b"aborted", b"open"]
    assert settings_of(cluster, "orders-before")["segment.ms"] == "7200000"
    assert read(cluster, "orders")[-1][3] == b"the mistake"
    entries = [json.loads(line) for line in (directory / "audit.log").read_text().splitlines()]
    assert [one["request"]["name"] for one in entries if one["action"] == "POST /admin/backups/restore"] == ["orders-before"]

    write(plain, "orders-before", [b"same producer, first sequence"])
    transactional.begin_transaction()
    write(transactional, "orders-before", [b"next transaction"])
    transactional.commit_transaction(60)
    assert [record[3] for record in read(cluster, "orders-before")[-3:]] == [b"committed", b"same producer, first sequence", b"next transaction"]


def test_a_deleted_topic_returns_with_its_tiered_records_and_needs_none_of_the_old_objects(cluster, directory):
    create(cluster, "clicks", {**TIERED, "local.retention.bytes": "1"})
    write(producer_of(cluster), "clicks", VALUES[:500])
    wait_tier(cluster, "local_start_offset", 200)
    before = read(cluster, "clicks")
    save(cluster)
    ctl(cluster, "topic delete clicks --yes")
    save(cluster)
    old_objects = [path for path in (directory / "bucket/topics").rglob("*") if path.is_file()]

    assert "done, 500 of 500 offsets" in restore(cluster, "clicks")

    for path in old_objects:
        path.unlink()
    wait_tier(cluster, "local_start_offset", 200)
    assert read(cluster, "clicks") == before
    save(cluster)
    restore(cluster, "clicks --as clicks-again")
    assert read(cluster, "clicks-again") == before


def test_retention_counts_from_the_restore_and_a_changed_default_does_not_act(cluster):
    create(cluster, "expiring", {"retention.ms": str(HOUR_MS), "segment.ms": "100"})
    create(cluster, "unlimited", {"segment.ms": "100"})
    producer, old_ms = producer_of(cluster), int(time.time() * 1000) - 2 * HOUR_MS
    ctl(cluster, f"config set broker all chronik.retention.pause=0-{old_ms + 2 * HOUR_MS}")  # stands for a backup of an hour ago
    for topic in ("expiring", "unlimited"):
        write(producer, topic, [b"old"] * 3, timestamp=old_ms)
    at_ms = save(cluster)
    ctl(cluster, "config unset broker all chronik.retention.pause")
    ctl(cluster, "config set broker all log.retention.bytes=0")
    try:
        assert "retention.ms=3600000 counts from the end of the restore" in restore(cluster, f"expiring --as expiring-2 --at {at_ms}")
        assert "retention.bytes=-1" in restore(cluster, f"unlimited --as unlimited-2 --at {at_ms}")
        create(cluster, "witness", {})
        write(producer, "witness", [b"deleted by the next check"])
        wait_until("retention", lambda: not any(read(cluster, topic) for topic in ("expiring", "unlimited", "witness")))
        assert [len(read(cluster, topic)) for topic in ("expiring-2", "unlimited-2")] == [3, 3]
        ctl(cluster, "config unset topic expiring-2 chronik.retention.pause")
        wait_until("the end of the pause", lambda: not read(cluster, "expiring-2"))
    finally:
        ctl(cluster, "config unset broker all log.retention.bytes")


def test_clients_cannot_use_a_half_restored_topic_and_a_cancel_removes_it(cluster, directory):
    create(cluster, "large", {})
    write(producer_of(cluster), "large", VALUES[:300])
    save(cluster)
    task_id = json.loads(ctl(cluster, "backup restore large --as half --throttle 1 --no-wait --format json"))["task"]
    wait_until("progress", lambda: 0 < task_of(cluster.nodes[1], task_id)["done"] < 300)

    producer, errors = producer_of(cluster, **{"message.timeout.ms": 1500}), []
    producer.produce("half", b"too early", on_delivery=lambda error, _: errors.append(error.code()))
    producer.flush(60)
    assert errors == [KafkaError._MSG_TIMED_OUT]
    assert "half" not in producer.list_topics(timeout=60).topics
    assert producer.list_topics("half", 60).topics["half"].error.code() == KafkaError.LEADER_NOT_AVAILABLE
    producer.close()  # it keeps asking for the topic, so it would create an empty one after the cancel
    with consumer_of(cluster) as consumer, pytest.raises(KafkaException):
        consumer.get_watermark_offsets(TopicPartition("half", 0), 1)
    assert f"task {task_id} is restoring half already" in restore(cluster, "large --as half", code=1)
    save(cluster)
    assert "no kept backup has a topic half" in restore(cluster, "half --as other", code=4)

    assert "half was removed again" in ctl(cluster, f"task cancel {task_id}")
    wait_until("its files to go", lambda: not list(directory.glob("**/half*/*")))
    task_id = json.loads(ctl(cluster, "backup restore large --as half --throttle 1 --no-wait --format json"))["task"]
    patient = producer_of(cluster)
    patient.produce("half", b"has waited")
    ctl(cluster, f"task limit {task_id} --throttle 0")
    ctl(cluster, f"task wait {task_id}")
    assert patient.flush(60) == 0
    assert [record[3] for record in read(cluster, "half")] == [*VALUES[:300], b"has waited"]


@pytest.mark.parametrize(
    ("line", "code", "text"),
    [
        ("ticks", 1, "topic ticks exists, and a restore overwrites nothing; choose another name (--as)"),
        ("tikcs", 4, "no kept backup has a topic tikcs"),
        ("tikcs --at 0s", 4, "has no topic tikcs; choose another time"),
        ("ticks --as new --at 2001-01-01T00:00Z", 4, "there is no backup at or before 2001-01-01"),
        ("ticks --as new --at yesterday", 2, "is not a time"),
        ("ticks --as a/b", 2, "Topic name is invalid"),
        ("ticks --as ''", 2, "name"),
        ("__consumer_offsets --as new", 2, "is an internal topic"),
        ("ticks --as __transaction_state", 2, "is an internal topic"),
        ("ticks --replace", 2, "repeat it with --yes"),
        ("ticks --replace --as new", 2, "only replace one of its own name"),
        ("ticks --replace --keep-as ticks", 1, "choose another name for the replaced topic"),
        ("ticks --replace --keep-as a/b", 2, "Topic name is invalid"),
        ("ticks --keep-as old", 2, "add --replace"),
        ("", 2, "name one thing to restore"),
        ("ticks --acls", 2, "name one thing to restore"),
        ("--acls", 2, "add --at with a time before it"),
        ("--acls --at 0s --replace", 2, "are for topics"),
        ("--group nobody --at 0s", 4, "has no positions of a group nobody"),
    ],
)
def test_a_refusal_says_what_to_do(cluster, line, code, text):
    write(producer_of(cluster), "ticks", [b"tick"])
    save(cluster)
    assert text in restore(cluster, line, code)


def test_a_lost_object_is_named_and_no_topic_is_left(cluster, directory):
    create(cluster, "fragile", {})
    write(producer_of(cluster), "fragile", VALUES[:300])
    at_ms = save(cluster)
    manifest = archive_in(directory).at(at_ms)
    (partition,) = saved_image(manifest).topics["fragile"].partitions
    path = directory / "bucket" / manifest.chains[partition.group_id].pieces[-1].name
    data = path.read_bytes()
    path.unlink()

    output = restore(cluster, f"fragile --as repaired --at {at_ms}", code=1)

    assert path.name in output
    assert "repaired was removed again" in output
    path.write_bytes(data)
    restore(cluster, f"fragile --as repaired --at {at_ms}")
    assert [record[3] for record in read(cluster, "repaired")] == VALUES[:300]


def test_a_compacted_topic_keeps_its_gaps(cluster):
    create(cluster, "prices", {"cleanup.policy": "compact", "segment.ms": "100", "min.cleanable.dirty.ratio": "0.01"})
    producer = producer_of(cluster)
    for _ in range(3):
        write(producer, "prices", VALUES[:100])
    wait_until("compaction", lambda: len(read(cluster, "prices")) == 7)
    before = read(cluster, "prices")
    save(cluster)
    restore(cluster, "prices --as prices-before")
    wait_until("the same records", lambda: read(cluster, "prices-before") == before)  # a backup may have more than compaction has left
    write(producer, "prices-before", [b"next"], key=b"new")
    assert read(cluster, "prices-before")[-1][0] == 300


def commit(cluster, group, topic, offsets):
    with closing(Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": group, "log_level": 0})) as consumer:
        consumer.commit(offsets=[TopicPartition(topic, *one) for one in enumerate(offsets)], asynchronous=False)


def committed(cluster, group, topic, count=1):
    with closing(Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": group, "log_level": 0})) as consumer:
        return [one.offset for one in consumer.committed([TopicPartition(topic, number) for number in range(count)], 60)]


def work_off(cluster, topic, count, released=(), group="workers"):
    """Take `count` jobs of the queue, and finish all but the `released` ones. Returns their values."""
    settings = {"bootstrap.servers": cluster.bootstrap, "group.id": group, "share.acknowledgement.mode": "explicit", "log_level": 0}
    values = set()

    def take():
        for job in consumer.poll(0.2):
            values.add(job.value())
            consumer.acknowledge(job, AcknowledgeType.RELEASE if job.value() in released else AcknowledgeType.ACCEPT)
        return len(values) >= count

    with closing(ShareConsumer(settings)) as consumer:
        consumer.subscribe([topic])
        wait_until("the jobs", take)
        consumer.commit_sync(60)
    return sorted(values)


def test_groups_and_queues_go_on_where_they_were_after_a_deletion_or_a_wrong_reset(cluster, directory):
    create(cluster, "jobs", {}, 2)
    ctl(cluster, "config set group workers share.auto.offset.reset=earliest")
    producer = producer_of(cluster)
    write(producer, "jobs", [b"a", b"b", b"c", b"d"])
    write(producer, "jobs", [b"x", b"y"], 1)
    commit(cluster, "billing", "jobs", [3, 1])
    work_off(cluster, "jobs", 6, released=[b"b"])
    write(producer, "jobs", [b"e"])
    at_ms = save(cluster)
    ctl(cluster, "topic delete jobs --yes")
    ctl(cluster, "group delete workers --yes")
    ctl(cluster, "config set group workers share.auto.offset.reset=latest")

    assert "these groups get their positions of that time: billing, workers" in restore(cluster, "jobs")

    assert committed(cluster, "billing", "jobs", 2) == [3, 1]
    assert work_off(cluster, "jobs", 2) == [b"b", b"e"]
    restore(cluster, f"--group workers --at {at_ms} --yes")
    assert work_off(cluster, "jobs", 2) == [b"b", b"e"]

    ctl(cluster, "group reset billing --topic jobs --to-latest")
    with Client(parse_servers(cluster.bootstrap), 60) as client:
        partitions.delete_records(client, "jobs", {0: 4})
    assert "the records from 3 to there are deleted" in restore(cluster, f"--group billing --at {at_ms} --dry-run")
    assert committed(cluster, "billing", "jobs", 2) == [5, 2]
    restore(cluster, f"--group billing --at {at_ms} --yes")
    assert committed(cluster, "billing", "jobs", 2) == [4, 1]
    assert '"group":"billing"' in (directory / "audit.log").read_text()

    ctl(cluster, "topic delete jobs --yes")
    create(cluster, "jobs", {})
    output = restore(cluster, f"--group billing --at {at_ms} --yes", code=1)
    assert "jobs-0: the topic was restored or created again since; the partition ends at 0 now" in output
    assert "jobs-1: the partition does not exist now" in output
    save(cluster)
    assert ctl(cluster, "backup list jobs").splitlines()[-1].endswith("the topic was created again or restored")
    assert "no kept backup has a topic jbos" in ctl(cluster, "backup list jbos", code=4)


def test_a_replacement_keeps_the_present_topic_and_takes_running_clients_along(cluster):
    create(cluster, "sales", {})
    producer = producer_of(cluster)
    good = [b"good %d" % number for number in range(10)]
    write(producer, "sales", good)
    seen = {"classic": [], "consumer": []}
    for group in seen:
        commit(cluster, group, "sales", [7])
    at_ms = save(cluster)
    write(producer, "sales", [b"garbage"] * 20)
    transactional = producer_of(cluster, **{"transactional.id": "till"})
    transactional.init_transactions(60)

    def have_seen(value):
        for group, consumer in consumers.items():
            seen[group] += [one.value() for one in consumer.consume(100, 0.05) if not one.error()]
        return all(value in values for values in seen.values())

    with ExitStack() as stack:
        settings = {"bootstrap.servers": cluster.bootstrap, "auto.offset.reset": "latest", "auto.commit.interval.ms": 100, "log_level": 0}
        consumers = {name: stack.enter_context(closing(Consumer({**settings, "group.id": name, "group.protocol": name}))) for name in seen}
        for consumer in consumers.values():
            consumer.subscribe(["sales"])
        wait_until("the garbage", lambda: have_seen(b"garbage") and all(committed(cluster, group, "sales") == [30] for group in seen))
        assert "has members" in restore(cluster, f"--group classic --at {at_ms} --yes", code=1)
        transactional.begin_transaction()
        write(transactional, "sales", [b"open during the replacement"])
        for values in seen.values():
            values.clear()

        task_id = json.loads(restore(cluster, f"sales --at {at_ms} --replace --yes --no-wait --format json"))["task"]
        producer.produce("sales", b"meanwhile")
        wait_until("the restore", lambda: have_seen(good[9]))
        wait_until("the last record", lambda: have_seen(b"meanwhile") and all(values[-1] == b"meanwhile" for values in seen.values()))
        assert task_of(cluster.nodes[1], task_id)["state"] == "done"

    assert f"task {task_id} has done this restore already" in restore(cluster, f"sales --at {at_ms} --replace --dry-run")
    transactional.commit_transaction(60)
    assert [values[-4:] for values in seen.values()] == [[*good[7:], b"meanwhile"]] * 2
    assert [record[3] for record in read(cluster, "sales")] == [*good, b"meanwhile"]
    cluster.nodes[1].terminate()
    cluster.start()
    assert [record[3] for record in read(cluster, "sales-replaced")] == [*good, *[b"garbage"] * 20, b"open during the replacement"]
    ctl(cluster, "topic delete sales-replaced --yes")
    assert [record[3] for record in read(cluster, "sales")] == [*good, b"meanwhile"]


def test_a_cancelled_replacement_leaves_records_and_positions_as_they_were(cluster):
    create(cluster, "stock", {})
    producer = producer_of(cluster)
    write(producer, "stock", VALUES[:300])
    commit(cluster, "counting", "stock", [100])
    at_ms = save(cluster)
    write(producer, "stock", [b"since"])
    commit(cluster, "counting", "stock", [301])
    task_id = json.loads(restore(cluster, f"stock --at {at_ms} --replace --yes --throttle 1 --no-wait --format json"))["task"]
    assert f"task {task_id} is restoring stock already" in restore(cluster, f"stock --at {at_ms} --replace --yes", code=1)
    with pytest.raises(KafkaException, match="UNKNOWN_MEMBER_ID"):  # not retriable, or aiokafka would repeat it until the topic opens
        commit(cluster, "counting", "stock", [5])

    assert "stock is as before the restore" in ctl(cluster, f"task cancel {task_id}")

    write(producer, "stock", [b"afterwards"])
    assert [record[3] for record in read(cluster, "stock")] == [*VALUES[:300], b"since", b"afterwards"]
    assert committed(cluster, "counting", "stock") == [301]
    assert "stock-replaced" not in ctl(cluster, "topic list")


def test_a_restore_outlasts_the_controller(tmp_path):
    with with_bucket(tmp_path, 3) as cluster:
        create(cluster, "orders", {}, 3)
        producer = producer_of(cluster)
        for partition in range(3):
            write(producer, "orders", VALUES[:300], partition)
        before = [read(cluster, "orders", partition) for partition in range(3)]
        save(cluster)
        task_id = json.loads(restore(cluster, "orders --as again --throttle 1 --no-wait --format json"))["task"]
        wait_until("progress on every node", lambda: all(task_of(node, task_id)["done"] for node in cluster.nodes.values()))
        controller = json.loads(cluster.nodes[1].get("/admin/cluster/leader")[1])["node_id"]
        cluster.nodes[controller].kill()
        cluster.wait_taken_over(controller)
        survivor = next(node for number, node in cluster.nodes.items() if number != controller)
        wait_until("a new controller", lambda: survivor.post(f"/admin/tasks/{task_id}/limit", bytes_per_second=0)[0] == 200)
        assert "done, 900 of 900 offsets" in ctl(cluster, f"task wait {task_id} --timeout 60")
        assert [read(cluster, "again", partition) for partition in range(3)] == before
