"""Runs the recipes of docs/operations/undo-a-mistake.md. Each mistake is really made, and after each recipe an application must work again."""

import json
import re
import shlex
import shutil
import time

import pytest
from confluent_kafka import Consumer, Producer

from tests.integration.support.buckets import GROUPS, OFTEN
from tests.integration.support.commands import PASSWORD, ctl
from tests.integration.support.pages import Runner
from tests.support.processes import ROOT, ProcessCluster, wait_until
from tools.harness.ports import free_base

URL = "s3://backups/production"
SCHEMA = {"type": "record", "name": "Order", "fields": [{"name": "number", "type": "int"}]}


class Shop:
    """The application and its operator's mistakes. `orders`: all that the topic must have. `billed`: what the consumer has got."""

    def __init__(self, cluster, folder, registry):
        self.cluster = cluster
        self.registry = registry
        self.orders = []
        self.billed = set()
        self.saved_ms = self.stopped_ms = 0
        self.consumer = None
        (folder / "order.avsc").write_text(json.dumps(SCHEMA))
        self.ctl("topic create orders --partitions 1 --config segment.ms=100")
        ctl(cluster, "user create admin", stdin=PASSWORD)
        self.ctl("config set broker all super.users=User:admin allow.everyone.if.no.acl.found=true authorizer.class.name=StandardAuthorizer")
        self.ctl("acl add ANONYMOUS --topic orders --operation all")
        self.ctl("acl add ANONYMOUS --topic orders-replaced --operation all")  # or the preview warns that everybody may read it
        self.ctl("acl add auditor --topic orders --operation read")
        self.ctl(f"schema register orders-value {folder / 'order.avsc'}")
        self.works()

    def ctl(self, line, code=0):
        login = {"user": "admin", "password": PASSWORD} if line.startswith("schema") else {}
        return ctl(self.cluster, f"{line} --timeout 60", code=code, registry=self.registry, **login)

    def write(self, values):
        errors = []
        producer = Producer({"bootstrap.servers": self.cluster.bootstrap, "log_level": 0, "linger.ms": 0})
        for value in values:
            producer.produce("orders", value, on_delivery=lambda error, _: errors.append(error))
        assert producer.flush(60) == 0
        producer.close()
        assert errors == [None] * len(values)

    def order(self):
        values = [f"order {len(self.orders) + number}" for number in range(5)]
        self.write(values)
        self.orders += values

    def stop(self):
        if self.consumer is not None:
            self.consumer.close()
            self.consumer = None

    def works(self):
        """A new order arrives, no order was skipped, and the topic has each one once. Without positions, the consumer would skip some."""
        reset = "latest" if self.orders else "earliest"
        settings = {"bootstrap.servers": self.cluster.bootstrap, "group.id": "billing", "auto.offset.reset": reset, "log_level": 0}
        self.order()
        self.consumer = Consumer(settings)
        self.consumer.subscribe(["orders"])

        def has_billed_all():
            self.billed.update(one.value().decode() for one in self.consumer.consume(100, 0.1) if not one.error())
            return self.billed.issuperset(self.orders)

        wait_until("all orders to be billed", has_billed_all)
        self.stop()
        assert self.ctl("consume orders").splitlines() == self.orders
        assert json.loads(self.ctl("schema get orders-value --format json"))["id"] == 1

    def save(self):
        """A backup with orders that are not billed yet."""
        self.order()
        self.saved_ms = json.loads(self.ctl("backup now --format json"))["time_ms"]
        wait_until("a later time", lambda: time.time() * 1000 > self.saved_ms + 1)

    def delete_topic(self):
        self.save()
        self.ctl("topic delete orders --yes")
        self.order()
        self.ctl("backup now")

    def delete_records(self):
        self.save()
        self.ctl("config set topic orders retention.ms=1")
        wait_until("retention", lambda: "order " not in self.ctl("consume orders"))
        self.ctl("config set topic orders retention.ms=3600000")  # so that the next orders outlast a slow machine
        self.order()

    def write_garbage(self):
        self.save()
        self.write(["garbage"] * 20)
        self.stopped_ms = int(time.time() * 1000) + 1
        wait_until("a later time", lambda: time.time() * 1000 > self.stopped_ms + 1)
        self.order()

    def works_without_replaced(self):
        self.works()
        self.ctl("topic delete orders-replaced --yes")

    def reset(self):
        self.save()
        self.ctl("group reset billing --topic orders --to-latest")

    def delete_acl(self):
        self.save()
        self.ctl("acl remove ANONYMOUS --topic orders --operation all")
        assert "orders" not in self.ctl("topic list").split()

    def delete_subject(self):
        self.save()
        self.ctl("schema delete orders-value --yes")
        self.ctl("schema delete orders-value --permanent --yes")
        self.ctl("schema get orders-value", code=4)

    def lose_disks(self):
        self.save()
        self.cluster.nodes[1].kill()
        shutil.rmtree(self.cluster.nodes[1].directory / "data")


class UndoRunner(Runner):
    """Puts the test's times and bucket in the place of the page's, and answers the question of a restore."""

    def __init__(self, shop, folder, url, rewrite):
        mistakes = {
            "a topic is deleted, and a producer creates it again": shop.delete_topic,
            "retention deletes unread records": shop.delete_records,
            "a producer writes garbage": shop.write_garbage,
            "a reset skips unread records": shop.reset,
            "an ACL is deleted": shop.delete_acl,
            "a subject is deleted for good": shop.delete_subject,
            "all disks are lost": shop.lose_disks,
            "the application works": shop.works,
            "the application works, and the replaced topic is deleted": shop.works_without_replaced,
        }
        super().__init__(shop.cluster, folder, {name: lambda _, act=act: act() for name, act in mistakes.items()}, rewrite)
        self._shop = shop
        self._url = url

    def _environment(self):
        return super()._environment() | {"CHRONIKCTL_REGISTRY": self._shop.registry, "TZ": "UTC"}

    def _as_run(self, command):
        command = super()._as_run(command).replace("2026-03-02T09:45", str(self._shop.stopped_ms))
        command = re.sub(r"2026-03-02T[\d:.]+", str(self._shop.saved_ms), command)
        login = f"CHRONIKCTL_USER=admin CHRONIKCTL_PASSWORD={shlex.quote(PASSWORD)} " if "--subject" in command else ""  # as from a context
        return f"{login}{command} --yes" if command.startswith("chronik backup restore") else command

    def _as_documented(self, text):
        return super()._as_documented(text).replace("User:ANONYMOUS", "User:billing  ")

    def _step(self, step):
        if not step.startswith("$ chronik start "):
            return super()._step(step)
        self._node.flags = shlex.split(step.replace(URL, self._url))[3:]
        self._node.start()
        return step


@pytest.mark.slow
def test_each_recipe_runs_as_printed_and_ends_with_the_application_at_work(tmp_path, request):
    url, port = f"file://{tmp_path}/bucket", free_base(range(1))
    own = {"CHRONIK_REMOTE_URL": url, "CHRONIK_REMOTE_BACKUP_INTERVAL": "1h", "CHRONIK_SCHEMA_REGISTRY_PORT": str(port)}
    with ProcessCluster(tmp_path / "nodes", 1, GROUPS | OFTEN | own) as cluster:
        shop = Shop(cluster, tmp_path, f"127.0.0.1:{port}")
        rewrite = request.config.getoption("--rewrite-golden", default=False)
        UndoRunner(shop, tmp_path, url, rewrite).run(ROOT / "docs" / "operations" / "undo-a-mistake.md")
