"""Dead letters are listed, resent and discarded on a real node, for confluent-kafka's share consumers."""

from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from random import Random
from unittest.mock import patch

import pytest
from confluent_kafka import AcknowledgeType, ShareConsumer

from chronik._jobs.client import letters, resending
from chronik._jobs.client.group_setup import COPIES_RECORD, GroupSetup
from chronik._jobs.client.provisioning import DEAD_LETTER_TOPIC
from chronik._jobs.client.unfinished import BEGINNING, Place, Selection
from chronik._jobs.dead_letters import LETTER_HOLD
from chronik._jobs.queries import LetterState
from chronik._kafka.client.administration import share_groups, topics
from chronik._kafka.client.connection.client import Client, parse_servers
from chronik._kafka.client.producing.producer import Producer
from chronik._kafka.records.reader import Record
from cli.ctl.failures import commonest
from tests.support.processes import WAIT_S, wait_until

GROUPS = ("copying", "pointing")
REJECTED = "Offset rejected by client."


class Shop:
    """Two groups read `jobs` and share `dlq.all`. Only the letters of the first have a copy. Each job has its own key."""

    def __init__(self, bootstrap, stack):
        self.bootstrap = bootstrap
        self.client = client = stack.enter_context(Client(parse_servers(bootstrap), WAIT_S))
        self.consumers = {}
        topics.create(client, "jobs", 2, -1, {})
        topics.create(client, "dlq.all", 2, -1, {"errors.deadletterqueue.group.enable": "true"})
        for group in GROUPS:
            topics.change_settings(client, "group", group, {DEAD_LETTER_TOPIC: "dlq.all", COPIES_RECORD: str(group == "copying")})
            share_groups.reset(client, group, {("jobs", 0): 0, ("jobs", 1): 0})
            settings = {"group.id": group, "share.acknowledgement.mode": "explicit", "fetch.wait.max.ms": 20, "log_level": 0}
            self.consumers[group] = stack.enter_context(closing(ShareConsumer({"bootstrap.servers": bootstrap, **settings})))
            self.consumers[group].subscribe(["jobs"])

    def fail(self, *keys):
        with Producer(self.client) as producer:
            producer.write("jobs", [Record(0, -1, key, b"job") for key in keys], [key[-1] % 2 for key in keys])
        for group in GROUPS:
            assert self.work(group, AcknowledgeType.REJECT) == sorted((key, b"job") for key in keys)

    def work(self, group, verdict=AcknowledgeType.ACCEPT):
        seen = []
        consumer = self.consumers[group]

        def emptied():
            for job in consumer.poll(0.03):
                seen.append((job.key(), job.value()))
                consumer.acknowledge(job, verdict)
            assert not any(consumer.commit_sync().values())
            return not any(one.lag for one in share_groups.positions(self.client, group).values())

        wait_until(f"all jobs of {group}", emptied)
        return sorted(seen)

    def list(self, group, **selection):
        return letters.LetterList(self.client, group, Selection(**selection))

    def open(self, group):
        """The place of each letter by its key, from pages of two."""
        found = []
        start = BEGINNING
        while start is not None:
            page, start = self.list(group).page(2, start)
            found += page
        assert self.list(group).counts() == Counter(one.reason for one in found)
        return {one.record.key: one.place for one in found}

    def resend_at_once(self, group, targets, edited):
        def resend(_):
            with Client(parse_servers(self.bootstrap), WAIT_S) as client:
                return letters.resend(client, group, targets, edited).count

        with ThreadPoolExecutor(2) as pool:
            return sum(pool.map(resend, range(2)))


@pytest.fixture
def shop(kafka):
    with ExitStack() as stack:
        yield Shop(kafka.bootstrap_servers, stack)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
def test_random_steps_of_operators_against_a_model(shop, seed):
    """Operators also act on lists that are out of date. `copied`: letters of which a copy is written."""
    random = Random(seed)
    states, places, copied, lists = {}, {}, set(), []
    for step in range(24):
        if step % 4 == 0:
            shop.fail(*(b"%d" % number for number in range(step, step + 3)))
            places |= {(group, key): place for group in GROUPS for key, place in shop.open(group).items()}
            states |= {(group, b"%d" % number): LetterState.OPEN for group in GROUPS for number in range(step, step + 3)}
        group, key = random.choice(sorted(one for one in states if states[one] == LetterState.OPEN) or sorted(states))
        key = key if random.random() < 0.8 else None
        lists.append((group, key, [one for one in states if one[0] == group and key in (None, one[1])], shop.list(group, key=key).targets()))
        group, key, named, targets = random.choice(lists[-2:])
        chosen = [one for one in named if states[one] == LetterState.OPEN]
        edited = Record(0, 0, key, b"edited") if key and random.random() < 0.4 else None
        action = random.choice(["resend", "resend", "discard", "interrupt" if key else "resend"])
        if action == "discard":
            assert letters.discard(shop.client, group, targets) == len(chosen)
            states |= dict.fromkeys(chosen, LetterState.DISCARDED)
            chosen = []
        elif action == "resend":
            assert shop.resend_at_once(group, targets, edited) == len(chosen)
            states |= dict.fromkeys(chosen, LetterState.RESENT)
        else:
            with patch.object(letters, "send_action", side_effect=InterruptedError), suppress(InterruptedError):
                letters.resend(shop.client, group, targets, edited)
        for name in GROUPS:
            assert shop.work(name) == sorted((one[1], b"edited" if edited else b"job") for one in chosen if one[0] == name and one not in copied)
            assert set(shop.open(name)) == {one[1] for one, state in states.items() if one[0] == name and state == LetterState.OPEN}
        copied.update(chosen)
    assert {one: letters.state_of(shop.client, place) for one, place in places.items()} == states


def test_letters_are_found_by_their_place_origin_and_exception(shop):
    shop.fail(b"0", b"1", b"3")
    (letter,) = shop.list("pointing", topic="jobs", partition=1, offset=1).page(9).letters
    assert (letter.origin, letter.record.key, letter.attempts, letter.reason) == (("jobs", 1, 1, "pointing"), b"3", 1, REJECTED)
    assert shop.list("pointing", **letter.place._asdict()).page(9).letters == [letter]
    assert not shop.list("copying", **letter.place._asdict()).targets() and not shop.list("nobody").counts()
    selections = {"exception": REJECTED}, {"exception": "KeyError"}, {"topic": "jobs", "partition": 1}, {"topic": "other"}
    assert [shop.list("copying", **one).counts().total() for one in selections] == [3, 0, 2, 0]
    assert letters.state_of(shop.client, Place("jobs", 0, 0)) is None
    with pytest.raises(ValueError, match="one letter"):
        letters.resend(shop.client, "copying", shop.list("copying").targets(), letter.record)
    assert commonest(shop.client, "copying") == [{"state": "dead", "exception": REJECTED, "jobs": 3, "example": REJECTED}]


def test_a_letter_without_a_copy_takes_no_other_record_for_its_job(shop):
    shop.fail(b"0", b"1")
    for consumer in shop.consumers.values():
        consumer.close()
    topics.delete(shop.client, ["jobs"])
    topics.create(shop.client, "jobs", 2, -1, {})
    with Producer(shop.client) as producer:
        producer.write("jobs", [Record(0, -1, b"0", b"job"), Record(0, -1, b"1", b"another job")], [0, 1])
    share_groups.reset(shop.client, "pointing", {("jobs", 0): 1, ("jobs", 1): 1})
    assert set(shop.open("pointing")) == {b"0", None}
    resent = letters.resend(shop.client, "pointing", shop.list("pointing").targets())
    assert (resent.count, resent.missing, set(shop.open("pointing"))) == (1, [("jobs", 1, 0, "pointing")], {None})


def test_letters_that_an_earlier_command_has_sent_are_not_open(shop):
    shop.fail(b"0", b"1")
    places = shop.open("copying")
    assert resending.resend(shop.client, "copying", "dlq.all", dry_run=False).count == 2
    assert [len(shop.open(group)) for group in GROUPS] == [0, 2]
    assert letters.state_of(shop.client, places[b"0"]) == LetterState.RESENT


def test_the_topic_of_a_handler_gets_a_retention_once(kafka):
    with Client(parse_servers(kafka.bootstrap_servers), WAIT_S) as client:

        def after_a_start():
            GroupSetup(client, "g").ensure_dead_letters()
            own = {row["name"]: row["value"] for row in topics.settings(client, "topic", "dlq.g") if row["changed"]}
            return own.get(LETTER_HOLD), own.get("retention.ms")

        assert after_a_start() == ("true", None)
        topics.change_settings(client, "topic", "dlq.g", {"retention.ms": "-1"})
        assert after_a_start() == ("true", "-1")
