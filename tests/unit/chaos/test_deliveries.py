"""The checker of delivery reports accepts a correct history, and names each anomaly that is planted in it."""

import pytest

from tests.chaos.deliveries import Deliveries, Hold, Read, Report, Sent, Transaction, check

A = ("orders", 0)
B = ("orders", 1)


def add(history, partition, offset, value, transaction=None, visible=True):
    producer = "plain" if transaction is None else transaction.name
    history.sent[value] = Sent(producer, partition, value, transaction, Report.DELIVERED, offset)
    history.stored[partition][offset] = value
    if visible:
        history.visible[partition][offset] = value
        history.reads[partition].append(Read(offset, value, 20))


def correct():
    """Two plain records, and three transactions over both partitions: committed, aborted, and left open by a dead producer."""
    history = Deliveries(margin_s=5)
    committed = Transaction("committed", 10, commit_s=19, committed=True)
    aborted = Transaction("aborted", 10, aborted=True)
    dead = Transaction("dead", 10)
    add(history, A, 0, b"first")
    add(history, A, 1, b"second")
    add(history, A, 2, b"aborted a", aborted, visible=False)
    add(history, B, 0, b"aborted b", aborted, visible=False)
    add(history, A, 4, b"committed a", committed)
    add(history, B, 2, b"committed b", committed)
    add(history, A, 6, b"dead a", dead, visible=False)
    add(history, B, 4, b"dead b", dead, visible=False)
    history.holds += [Hold(A, 6, 29, 30), Hold(B, 4, 45, 46)]
    return history


def hide(history, partition, offset):
    del history.visible[partition][offset]
    history.reads[partition] = [read for read in history.reads[partition] if read.offset != offset]


def remove(history, partition, offset):
    del history.stored[partition][offset]
    hide(history, partition, offset)


def lose_a_record(history):
    remove(history, A, 0)


def lose_a_record_whose_delivery_was_concluded(history):
    history.sent[b"first"].offset = -1
    remove(history, A, 0)


def lose_a_delivered_record_of_an_aborted_transaction(history):
    del history.stored[B][0]


def store_a_record_without_the_one_before(history):
    history.sent[b"first"].report = Report.NONE
    remove(history, A, 0)


def report_another_offset(history):
    history.sent[b"first"].offset = 1


def store_twice(history):
    history.stored[A][8] = history.visible[A][8] = b"second"


def store_in_another_partition(history):
    history.stored[B][8] = history.visible[B][8] = b"stranger"
    history.sent[b"stranger"] = Sent("other", A, b"stranger")


def invent_a_record(history):
    history.stored[B][8] = b"invented"


def reorder(history):
    history.sent[b"first"] = history.sent.pop(b"first")


def show_an_aborted_transaction(history):
    history.visible[B][0] = b"aborted b"
    history.reads.clear()


def show_the_transaction_of_a_dead_producer(history):
    history.visible[A][6] = b"dead a"
    history.visible[B][4] = b"dead b"


def read_an_aborted_record(history):
    history.reads[B].insert(0, Read(0, b"aborted b", 20))


def read_a_record_whose_commit_was_asked_for_in_vain(history):
    history.sent[b"dead b"].transaction.commit_s = 10
    history.reads[B].append(Read(4, b"dead b", 20))


def read_before_the_commit(history):
    history.reads[B][0] = Read(2, b"committed b", 18)


def tear_a_transaction(history):
    hide(history, B, 2)


def tear_a_transaction_with_an_unknown_end(history):
    history.sent[b"committed a"].transaction.committed = False
    hide(history, B, 2)


def lose_a_transaction(history):
    hide(history, A, 4)
    hide(history, B, 2)


def hide_a_plain_record(history):
    hide(history, A, 1)


def read_another_value(history):
    history.reads[A][0] = Read(0, b"second", 20)


def show_a_record_only_to_committed_readers(history):
    history.visible[B][8] = b"first"


def read_twice(history):
    history.reads[A].append(history.reads[A][-1])


def skip_a_record(history):
    del history.reads[A][1]


def outlive_the_timeout_and_the_margin(history):
    history.holds += [Hold(B, 4, 45.5, 46), Hold(B, 4, 47, 48)]


def hang_after_an_outage(history):
    history.outages.append((0, 60))
    history.holds.append(Hold(A, 6, 66, 67))


def hold_readers_up_without_a_transaction(history):
    history.holds.append(Hold(A, 1, 50, 51))


def fail_a_client(history):
    history.errors.append("OUT_OF_ORDER_SEQUENCE_NUMBER")


def names(history):
    return [text.partition(":")[0] for text in check(history)]


def test_a_correct_history_has_no_anomaly():
    assert check(correct()) == []


@pytest.mark.parametrize(
    ("plant", "name"),
    [
        (lose_a_record, "lost"),
        (lose_a_record_whose_delivery_was_concluded, "lost"),
        (lose_a_delivered_record_of_an_aborted_transaction, "lost"),
        (store_a_record_without_the_one_before, "hole"),
        (report_another_offset, "wrong-offset"),
        (store_twice, "duplicate"),
        (store_in_another_partition, "never-sent"),
        (invent_a_record, "never-sent"),
        (reorder, "reordered"),
        (show_an_aborted_transaction, "aborted-read"),
        (show_the_transaction_of_a_dead_producer, "aborted-read"),
        (read_an_aborted_record, "aborted-read"),
        (read_a_record_whose_commit_was_asked_for_in_vain, "aborted-read"),
        (read_before_the_commit, "uncommitted-read"),
        (tear_a_transaction, "torn"),
        (tear_a_transaction_with_an_unknown_end, "torn"),
        (lose_a_transaction, "lost-transaction"),
        (hide_a_plain_record, "hidden"),
        (read_another_value, "inconsistent-read"),
        (show_a_record_only_to_committed_readers, "inconsistent-read"),
        (read_twice, "reordered-read"),
        (skip_a_record, "skipped-read"),
        (outlive_the_timeout_and_the_margin, "hanging"),
        (hang_after_an_outage, "hanging"),
        (hold_readers_up_without_a_transaction, "false-hold"),
        (fail_a_client, "client-error"),
    ],
)
def test_a_planted_anomaly_is_named(plant, name):
    history = correct()
    plant(history)
    assert names(history) == [name]


@pytest.mark.parametrize("is_stored", [True, False])
def test_a_record_that_was_reported_as_failed_may_be_stored_or_not(is_stored):
    history = correct()
    history.sent[b"first"].report = Report.FAILED
    if not is_stored:
        remove(history, A, 0)
    assert check(history) == []


@pytest.mark.parametrize("is_visible", [True, False])
def test_a_commit_without_a_response_may_have_either_result(is_visible):
    history = correct()
    history.sent[b"committed a"].transaction.committed = False
    if not is_visible:
        lose_a_transaction(history)
    assert check(history) == []


def test_the_margin_of_a_transaction_begins_again_after_an_outage():
    history = correct()
    history.outages.append((40, 60))
    history.holds += [Hold(A, 6, 50, 51), Hold(A, 6, 64, 70)]
    assert check(history) == []
