"""Random sends and actions on a real node. Each list must have the jobs of a plain model, in the order of its tab."""

import time
from math import inf
from random import Random
from typing import NamedTuple
from uuid import uuid4

import msgspec
import pytest

from chronik._formats.json_jobs import containing
from chronik._jobs.client import requests
from chronik._jobs.client.listing import STATES, JobListing
from chronik._jobs.client.paging import Budget
from chronik._jobs.client.provisioning import DEAD_LETTER_TOPIC
from chronik._jobs.client.unfinished import Place, Selection
from chronik._jobs.dead_letters import HEADER_PREFIX
from chronik._jobs.delays import DELIVER_AT
from chronik._jobs.queries import FAILURE_HEADER
from chronik._kafka.client.administration import share_groups, topics
from chronik._kafka.client.connection.client import Client, parse_servers
from chronik._kafka.client.producing.producer import Producer
from chronik._kafka.records.reader import Record
from tests.support.conditions import WAIT_S
from tests.support.examples import examples

PARTITIONS = 3
NAMES = ("ada", "adam", "bob", "Madame", "cy")
LATER = ("retrying", "delayed")


class Job(NamedTuple):
    """`time_ms`: when it is due, or has died."""

    state: str
    time_ms: int
    key: str
    value: str


class Shop:
    """A topic and a group with the same name, and their model. It has a dead job at the place of its letter."""

    def __init__(self, kafka, client, random):
        self.name = f"shop-{uuid4()}"
        self.letters = f"dlq.{self.name}"
        self.client = client
        self.random = random
        self.jobs = {}
        self.ends = dict.fromkeys([(topic, number) for topic in (self.name, self.letters) for number in range(PARTITIONS)], 0)
        self.now_ms = round(1000 * time.time())
        kafka.create_topic(self.name, partitions=PARTITIONS)
        topics.create(client, self.letters, PARTITIONS, -1, {"errors.deadletterqueue.group.enable": "true"})
        topics.change_settings(client, "group", self.name, {DEAD_LETTER_TOPIC: self.letters})
        share_groups.reset(client, self.name, {(self.name, number): 0 for number in range(PARTITIONS)})

    def send(self, state, count, partition):
        topic = self.letters if state == "dead" else self.name
        records = []
        for _ in range(count):
            self.now_ms += 1
            times = {"dead": self.now_ms, "waiting": 0}
            due_ms = (self.now_ms // 3_600_000 + self.random.randrange(3, 9)) * 3_600_000
            job = Job(state, times.get(state, due_ms), self.random.choice(NAMES), f"to {self.random.choice(NAMES)}@example.com")
            self.jobs[Place(topic, partition, self.ends[topic, partition])] = job
            self.ends[topic, partition] += 1
            records.append(Record(0, self.now_ms, job.key.encode(), job.value.encode(), self._headers(job)))
        with Producer(self.client) as producer:
            producer.send(topic, records, [partition] * count).result()

    def _headers(self, job):
        if job.state == "dead":
            facts = {"topic": self.name, "partition": 0, "offset": job.time_ms, "group": self.name, "message": f"Error{job.time_ms % 2}"}
            return [(HEADER_PREFIX + name, str(value).encode()) for name, value in facts.items()]
        due = [(DELIVER_AT, b"%d" % job.time_ms)] if job.time_ms else []
        return [*due, (FAILURE_HEADER, b"OSError")] if job.state == "retrying" else due

    def expected(self, states, text, key):
        def matches(job):
            return job.state in states and key in (None, job.key) and (text or "").lower() in f"{job.key}\n{job.value}".lower()

        def rank(place):
            job = self.jobs[place]
            return (1, -job.time_ms) if job.state == "dead" else (0, job.time_ms if states == LATER else 0, place)

        return sorted((place for place, job in self.jobs.items() if matches(job)), key=rank)

    def listing(self, states, text=None, key=None):
        return JobListing(self.client, self.name, Selection(key=key and key.encode(), search=text and containing(text)), states)

    def pages(self, listing, size, jobs_max=inf, start=""):
        """Return the places on all pages, and whether one has stopped early."""
        places, has_stopped = [], False
        while start is not None:
            rows, start, stopped_early = listing.page(size, start, Budget(jobs_max=jobs_max))
            assert len(rows) == size or stopped_early or start is None
            has_stopped |= stopped_early
            places += [Place(one.topic, one.partition, one.offset) for one in (row.facts.letter or row.facts for row in rows)]
        return places, has_stopped

    def check(self, states, text=None, key=None):
        expected = self.expected(states, text, key)
        listing = self.listing(states, text, key)
        size = self.random.randint(1, 4) + len(expected) // 4
        assert self.pages(listing, size) == (expected, False)
        places, has_stopped = self.pages(listing, size, jobs_max=1 + len(self.jobs) // 4)
        assert sorted(places) == sorted(expected) if has_stopped and states == LATER else places == expected

    def act(self, text, key):
        action, states = self.random.choice([("cancel", (*LATER, "waiting")), ("cancel", LATER), ("discard", ("dead",))])
        matches = self.expected(states, text, key)
        listing = self.listing(states, text, key)
        if (text or key) and self.random.random() < 0.5:
            plan = listing.plan(action)
        else:
            ticked = self.random.sample(self.expected(states, None, None), min(3, len(matches)))
            matches = [place for place in ticked if place in matches]
            plan, others = listing.plan_among(action, ticked * 2)
            assert others == [place for place in ticked if place not in matches]
        assert plan.apply(self.client).changed == plan.size == len(matches)
        for place in matches:
            del self.jobs[place]


@pytest.fixture
def client(kafka):
    with Client(parse_servers(kafka.bootstrap_servers), WAIT_S) as made:
        yield made


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(max(examples(6), 3)))
def test_the_order_and_the_search_agree_with_a_model(kafka, client, seed, monkeypatch):
    random = Random(seed)
    shop = Shop(kafka, client, random)
    ask = requests.ask

    def ask_0_6(client, group, query):
        return ask(client, group, msgspec.structs.replace(query, soonest=None, spans_max=min(query.spans_max, 9)))

    if seed % 3 == 1:  # such a leader does not know `soonest`; its answers are also made short
        monkeypatch.setattr(requests, "ask", ask_0_6)
        monkeypatch.setattr("chronik._jobs.client.letters.ask", ask_0_6)
    if seed % 3 == 2:  # the leader does not read the jobs behind these
        shop.send("waiting", 1_200, 0)
    else:
        monkeypatch.setattr("chronik._jobs.client.records.STEP_OFFSETS", 5)
        monkeypatch.setattr("chronik._jobs.client.letters.STEP_OFFSETS", 5)
    for _ in range(20):
        for _ in range(2):
            shop.send(random.choice([*LATER, "waiting", "dead"]), random.randint(1, 12), random.randrange(PARTITIONS))
        wanted = random.choice([None, None, "ada", "DAM", "y@ex", "nobody"]), random.choice([None, None, None, "ada"])
        shop.check(LATER, *wanted)
        shop.check(random.choice([("dead",), ("dead",), ("waiting",), STATES]), *wanted)
        if random.random() < 0.4:
            shop.act(*wanted)


def test_a_list_that_a_node_of_0_6_has_begun_keeps_its_order(kafka, client):
    shop = Shop(kafka, client, Random(1))
    for state in ("dead", "delayed"):
        shop.send(state, 9, 0)
    for states, start, topic in [(("dead",), f"dead/{shop.letters}:0:4", shop.letters), (LATER, f"{shop.name}:0:4", shop.name)]:
        assert shop.pages(shop.listing(states), 2, start=start)[0] == [Place(topic, 0, offset) for offset in range(4, 9)]


def test_a_backlog_does_not_hide_the_delayed_jobs_of_other_partitions(kafka, client):
    shop = Shop(kafka, client, Random(1))
    shop.send("waiting", 5_000, 0)
    shop.send("delayed", 4, 1)
    last = max(shop.jobs)
    assert shop.listing(LATER).plan_among("cancel", [last])[0].apply(client).changed == 1  # its leader has now read the others
    page = shop.listing(LATER).page(9, budget=Budget(jobs_max=1))
    assert (len(page.rows), page.stopped_early) == (3, True)
