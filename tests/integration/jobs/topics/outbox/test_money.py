"""Money moves through a chain of two handlers, under seeded faults of workers, relays, three nodes and a real PostgreSQL. Each balance stays exact.

The model is a table of the transfers, which is filled in the transactions that send them.
"""

import json
import random
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import asdict

import psycopg
import pytest

from chronik._jobs.client import letters
from chronik._jobs.client.unfinished import JobList, Selection
from chronik._kafka.client.administration import topics
from chronik._topics.outbox.lease import LEASE_S
from tests.integration.jobs.topics.outbox import bank
from tests.integration.jobs.topics.outbox.support import outbox
from tests.integration.jobs.topics.support import CHRONIK, started
from tests.integration.support.buckets import GROUPS
from tests.integration.support.commands import ctl
from tests.integration.support.jobs import client_of
from tests.support.conditions import WAIT_S
from tests.support.examples import some
from tests.support.processes import ProcessCluster, wait_until

pytestmark = [pytest.mark.area("backup"), pytest.mark.slow, pytest.mark.timeout(1200)]
ACCOUNTS = 20
CHAIN = {"transfers": "debit", "credits": "credit"}
TABLES = f"""
create table accounts as select generate_series(0, {ACCOUNTS - 1}) as id, 0::bigint as cents;
create table committed (number serial, source int, target int, cents int);
create table relayed (like chronik_outbox);
create function note_relayed() returns trigger language plpgsql as 'begin insert into relayed select old.*; return null; end';
create trigger note_relayed after delete on chronik_outbox for each row execute function note_relayed();
"""
EXPECTED = """select id, (select coalesce(sum(cents), 0) from committed where target = id)
    - (select coalesce(sum(cents), 0) from committed where source = id) from accounts order by id"""


def order_transfers(url, seed, stopping):
    chance = random.Random(seed)
    while not stopping.wait(0.1):
        with suppress(psycopg.OperationalError), psycopg.connect(url) as connection:
            while not stopping.wait(0.1):
                order_transfer(connection, chance)


def order_transfer(connection, chance):
    """Every other one is sent as a program in another language would."""
    parts = chance.randrange(ACCOUNTS), chance.randrange(ACCOUNTS), chance.randrange(1, 10**6)
    (number,) = connection.execute("insert into committed values (default, %s, %s, %s) returning number", parts).fetchone()
    transfer = bank.Transfer(number, *parts)
    if number % 2:
        bank.transfers.send(transfer, key=transfer.source, using=connection)
    else:
        connection.execute("insert into chronik_outbox (topic, value) values ('transfers', %s)", [json.dumps(asdict(transfer)).encode()])
    if chance.random() < 0.1:
        connection.rollback()
    else:
        connection.commit()


class Scene:
    """Two workers and two relays. Each fault is a method."""

    def __init__(self, cluster, postgres, shop, folder, stack, seed):
        self.cluster = cluster
        self.postgres = postgres
        self.shop = shop
        self.folder = folder
        self.chance = random.Random(seed)
        self.resent = 0
        self.url = "chronik://" + cluster.bootstrap.replace(",", ";")
        self.start_worker = lambda: stack.enter_context(started(folder, self.url, *CHRONIK, "run", "workers", log="workers.log"))
        self.start_relay = lambda: stack.enter_context(started(folder, self.url, *CHRONIK, "outbox", shop.url, log="relays.log"))
        (folder / "workers.py").write_text(f"from {bank.__name__} import declare\ndeclare()\n")
        self.workers = [self.start_worker() for _ in range(2)]
        self.relays = [self.start_relay() for _ in range(2)]

    def wait_for_credits(self, count=5):
        """So that each fault meets a chain that works."""
        query = "select count(*) from chronik_outbox_handled where group_name = 'credit'"
        wanted = self.shop.execute(query)[0][0] + count
        wait_until("further credits", lambda: self.shop.execute(query)[0][0] >= wanted, 3 * WAIT_S)

    def kill_worker(self):
        place = self.chance.randrange(2)
        self.workers[place].kill()
        self.workers[place].wait()
        self.workers[place] = self.start_worker()

    def kill_worker_after_commit(self):
        (self.folder / "die").touch()
        wait_until("the death of a worker", lambda: any(one.poll() == -signal.SIGKILL for one in self.workers))
        self.workers = [one if one.poll() is None else self.start_worker() for one in self.workers]

    def kill_relays(self):
        """The lease is made older, so that the test need not wait for its end."""
        for relay in self.relays:
            relay.kill()
            relay.wait()
        self.shop.execute(f"update chronik_outbox_relay set renewed = renewed - {LEASE_S}")
        self.relays = [self.start_relay() for _ in range(2)]

    def kill_database(self):
        self.postgres.kill()
        self.postgres.start()

    def pause_database(self):
        self.postgres.send_signal(signal.SIGSTOP)
        time.sleep(self.chance.choice([1, LEASE_S + 1]))
        self.postgres.send_signal(signal.SIGCONT)

    def repeat_rows(self):
        """Rows that were sent wait again, as after a failover to a standby that was behind."""
        self.shop.execute(
            """with again as (delete from relayed where id > (select max(id) - 40 from relayed) returning *)
            insert into chronik_outbox overriding system value select * from again"""
        )

    def kill_node(self):
        node = self.cluster.nodes[self.chance.randrange(1, 4)]
        node.kill()
        self.wait_for_credits()
        node.start()
        self.cluster.wait_ready()

    def kill_all_nodes(self):
        self.cluster.stop()
        self.cluster.start()

    def resend_letters(self):
        for group in CHAIN.values():
            self._resend(group)

    def _resend(self, group):
        with client_of(self.cluster) as client:
            count = letters.resend(client, group, letters.LetterList(client, group, Selection()).targets()).count
        self.resent += count
        return count

    def replace_topic(self):
        """The group goes back to the backup, and new credits get the offsets of handled ones. Then all of the replaced topic is appended."""
        at_ms = json.loads(ctl(self.cluster, f"backup now --format json --timeout {WAIT_S}"))["time_ms"]
        self.wait_for_credits()
        kept = f"replaced-{at_ms}"
        ctl(self.cluster, f"backup restore credits --at {at_ms} --replace --keep-as {kept} --yes --timeout {WAIT_S}")
        self.wait_for_credits()
        records = [line for line in ctl(self.cluster, f"consume {kept} --format json").splitlines() if line.startswith("{")]
        ctl(self.cluster, "produce credits --json", stdin="\n".join(records))
        ctl(self.cluster, f"topic delete {kept} --yes")

    def is_at_rest(self):
        """It follows the way of a transfer, so none slips past."""
        for group in CHAIN.values():
            if self.shop.count():
                return False
            with client_of(self.cluster) as client:
                has_jobs = JobList(client, group, Selection()).counts().total() > 0
            if has_jobs or self._resend(group):
                return False
        return True


@pytest.fixture
def cluster(tmp_path):
    bucket = {"CHRONIK_REMOTE_URL": f"file://{tmp_path}/bucket", "CHRONIK_REMOTE_BACKUP_INTERVAL": "1h"}
    with ProcessCluster(tmp_path / "nodes", 3, GROUPS | bucket) as made:
        with client_of(made) as client:
            for name in CHAIN:
                topics.create(client, name, 2, 3, {})
        yield made


@pytest.mark.parametrize(("seed", "repeats"), [(1, 1), *(pytest.param(seed, 3, marks=pytest.mark.long) for seed in some((2, 3)))])
def test_each_balance_is_exact(cluster, postgres, shop, tmp_path, monkeypatch, pytestconfig, seed, repeats):
    monkeypatch.setenv("BANK", shop.url)
    monkeypatch.setenv("SEED", str(seed))
    monkeypatch.setenv("PYTHONPATH", str(pytestconfig.rootpath))
    shop.execute(TABLES)
    stopping = threading.Event()
    with ExitStack() as stack:
        scene = Scene(cluster, postgres, shop, tmp_path, stack, seed)
        steps = [scene.kill_worker, scene.kill_worker_after_commit, scene.kill_relays, scene.kill_database, scene.pause_database]
        steps = [*steps, scene.repeat_rows, scene.kill_node, scene.kill_all_nodes, scene.resend_letters, scene.replace_topic] * repeats
        scene.chance.shuffle(steps)
        with ThreadPoolExecutor(1) as thread:
            ordering = thread.submit(order_transfers, shop.url, seed, stopping)
            try:
                for step in steps:
                    scene.wait_for_credits()
                    step()
            finally:
                stopping.set()
        ordering.result()
        wait_until("the last credit", scene.is_at_rest, 3 * WAIT_S)
        assert [one.poll() for one in (*scene.workers, *scene.relays)] == [None] * 4
    assert shop.execute("select id, cents from accounts order by id") == shop.execute(EXPECTED)
    (total,) = shop.execute("select count(*) from committed")[0]
    by_group = shop.execute("select count(*), sum(repeats) > 0 from chronik_outbox_handled group by group_name")
    assert by_group == [(total, True)] * 2 and scene.resent
    assert "has returned without committing" in (tmp_path / "workers.log").read_text()
    assert "Traceback" not in (tmp_path / "relays.log").read_text()
    shop.execute("update chronik_outbox_handled set seen = seen - keep")
    assert f"deleted: {2 * total}" in outbox("prune", shop.url, cluster=scene.url)
