"""Runs docs/guides/moving-from-kafka.md. An application moves in two stages, back, and in again, and must read every record once."""

import re
from itertools import count

from confluent_kafka import Consumer, Producer, TopicPartition

from chronik._kafka.client.administration import groups, share_groups, topics
from chronik._kafka.client.connection.client import Client, parse_servers
from tests.integration.support.pages import Runner
from tests.support.processes import ROOT, wait_until

PATIENCE_S = 120
REPEATS = re.compile(r"^warning: up to .* will run again: .*\n", re.MULTILINE)
GROUPS = {"orders": "billing", "payments": "accounting"}


class Application:
    """Each run aborts one transaction, commits one of three records, and reads two records. So it always leaves a backlog."""

    def __init__(self):
        self.values = (b"%d" % number for number in count())
        self.written, self.read = ({topic: [] for topic in GROUPS} for _ in range(2))

    def run(self, bootstrap, *names):
        producer = Producer({"bootstrap.servers": bootstrap, "transactional.id": "shop", "log_level": 0})
        producer.init_transactions(PATIENCE_S)
        for topic in names:
            for end in (producer.abort_transaction, producer.commit_transaction):
                producer.begin_transaction()
                values = [next(self.values) for _ in range(3)]
                for value in values:
                    producer.produce(topic, value, partition=0)
                assert producer.flush(PATIENCE_S) == 0
                end(PATIENCE_S)
            self.written[topic] += values
            self.consume(bootstrap, topic, 2)

    def consume(self, bootstrap, topic, wanted):
        consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": GROUPS[topic], "auto.offset.reset": "earliest", "enable.auto.commit": False})
        consumer.assign([TopicPartition(topic, 0)])
        messages = [consumer.poll(PATIENCE_S) for _ in range(wanted)]
        errors = [one.error() for one in messages if one is not None and one.error()]
        assert not errors, errors
        self.read[topic] += [one.value() for one in messages]
        consumer.commit(messages[-1], asynchronous=False)
        consumer.close()


def run_page(source, target, directory, rewrite=False, is_kafka=True):
    """`source` is the address of an empty cluster. A share group, with a setting, goes along. Only with Kafka can its jobs run again."""

    class Moving(Runner):
        def _addresses(self):
            return [*super()._addresses(), ("kafka1:9092", source)]

        def _step(self, step):
            if is_kafka or not REPEATS.search(step):
                return super()._step(step)
            super()._step(REPEATS.sub("", step))
            return step

    def run_here(_):
        application.run(target.bootstrap, *GROUPS)
        assert share_groups.positions(new, "packers")["orders", 0].offset == 5
        assert "earliest" in str(topics.settings(new, "group", "packers"))
        share_groups.reset(new, "packers", {("orders", 0): 13})  # one committed record after the promotion at offset 8
        wait_until("the leader to pass three markers", lambda: share_groups.positions(new, "packers")["orders", 0].lag == 8)

    def run_there(_):
        assert share_groups.positions(old, "packers")["orders", 0].offset == 9
        application.run(source, *GROUPS)

    application = Application()
    scenes = {
        "the copy catches up": lambda _: wait_until("the copy", lambda: '"missing":[]' in status().replace(" ", "")),
        "orders run here": lambda _: (application.run(target.bootstrap, "orders"), application.run(source, "payments")),
        "all runs here": run_here,
        "all runs in Kafka": run_there,
    }

    def status():
        return target.nodes[1].get("/admin/mirrors/status?name=old&check=true")[1]

    with Client(parse_servers(source), PATIENCE_S) as old, Client(parse_servers(target.bootstrap), PATIENCE_S) as new:
        topics.create(old, "orders", 3, 1, {"unclean.leader.election.enable": "true"})
        topics.create(old, "payments", 1, 1, {})
        topics.create(old, "_schemas", 1, 1, {"cleanup.policy": "compact"})
        # A new Kafka names a coordinator before that is ready. librdkafka then gives up a partition that was assigned to it by hand.
        for group in GROUPS.values():
            assert groups.committed(old, group) == {}
        application.run(source, *GROUPS)
        topics.change_settings(old, "group", "packers", {"share.auto.offset.reset": "earliest"})
        share_groups.reset(old, "packers", {("orders", 0): 5})
        Moving(target, directory, scenes, rewrite).run(ROOT / "docs" / "guides" / "moving-from-kafka.md")
    application.run(target.bootstrap, *GROUPS)
    for topic, written in application.written.items():
        application.consume(target.bootstrap, topic, len(written) - len(application.read[topic]))
    assert application.read == application.written
