"""An exactly-once job for whole nodes. Each transaction writes its number to all partitions of a topic, and commits it as a group's offset."""

from functools import partial

from broker.coordinator.runtime.internal_topics import GROUPS_TOPIC, TRANSACTIONS_TOPIC
from broker.metadata.operations.operations import NewTopic
from chronik._kafka.protocol._generated.end_txn import EndTxnRequest
from chronik._kafka.protocol._generated.find_coordinator import FindCoordinatorRequest
from chronik._kafka.protocol._generated.init_producer_id import InitProducerIdRequest
from chronik._kafka.protocol._generated.produce import PartitionProduceData, ProduceRequest, TopicProduceData
from chronik._kafka.protocol._generated.txn_offset_commit import TxnOffsetCommitRequest, TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic
from chronik._kafka.records.batch import CONTROL_BIT, TRANSACTIONAL_BIT, stored_batches
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.control import read_marker
from chronik._kafka.records.reader import Record, read_batch
from tests.simulation.invariants import Broken
from tests.simulation.jobs.wire import Wire
from tests.simulation.scheduler import SECOND_US
from tests.simulation.whole.process import WALL_MS

LEDGER, GROUP, PARTITIONS = "ledger", "job", 3


class LedgerJob:
    """`committed`: the wall time of each confirmed commit. `asked`: the transactions whose commit was requested. After any error it starts again.

    Most transactions rest for `rest_us` before their end. `aborted`: how many it has aborted on purpose.
    """

    def __init__(self, cluster, number, rest_us=2 * SECOND_US, commit_rate=0.8):
        self.cluster, self.number, self.name = cluster, number, f"job-{number}"
        self.committed, self.asked, self.count, self.stopped = {}, set(), 0, False
        self.rest_us = rest_us
        self.commit_rate = commit_rate
        self.aborted = 0
        self.finishing = self.finished = False
        self._wires, self._resting = {}, None
        self._prepare()

    def _prepare(self):
        cluster = self.cluster
        serving = [process for process in cluster.nodes.values() if process.serving]
        if serving and {LEDGER, GROUPS_TOPIC, TRANSACTIONS_TOPIC} <= serving[0].image.topics.keys():
            self._topics = serving[0].image.topics
            self._send(self._requests(), None)
            return
        cluster.administrator.ask(lambda one: one.node.base.controller.create_topics([NewTopic(LEDGER, PARTITIONS, 3)], 5_000, False), lambda _: None)
        for key_type in (0, 1) if serving else ():
            Wire(serving[0]).send(FindCoordinatorRequest(key_type=key_type, coordinator_keys=[GROUP]), lambda _: None)
        cluster.scheduler.at(SECOND_US // 2, self._prepare)

    def _requests(self):
        """Yields (topic, partition, request) for the leader of that partition, and receives the response."""
        scheduler = self.cluster.scheduler
        own = yield TRANSACTIONS_TOPIC, 0, InitProducerIdRequest(transactional_id=self.name, transaction_timeout_ms=60_000)
        while not own.error_code:
            if self.finishing:
                self.stopped = self.finished = True
                return
            self.count += 1
            producer = {"transactional_id": self.name, "producer_id": own.producer_id, "producer_epoch": own.producer_epoch}
            record = Record(0, WALL_MS + scheduler.now_us // 1000, None, b"%d:%d" % (self.number, self.count))
            for partition in range(PARTITIONS):
                batch = build_batch([record], producer=(own.producer_id, own.producer_epoch, 0), attributes=TRANSACTIONAL_BIT)
                data = TopicProduceData(topic_id=self._topics[LEDGER].topic_id, partition_data=[PartitionProduceData(index=partition, records=batch)])
                answer = yield LEDGER, partition, ProduceRequest(transactional_id=self.name, acks=-1, timeout_ms=2_000, topic_data=[data])
                if answer.responses[0].partition_responses[0].error_code:
                    return
            offset = TxnOffsetCommitRequestPartition(partition_index=self.number, committed_offset=self.count)
            offsets = [TxnOffsetCommitRequestTopic(topic_id=self._topics[LEDGER].topic_id, partitions=[offset])]
            answer = yield GROUPS_TOPIC, 0, TxnOffsetCommitRequest(**producer, group_id=GROUP, topics=offsets)
            if answer.topics[0].partitions[0].error_code:
                return
            if commit := self.cluster.random.random() < self.commit_rate:
                self.asked.add(self.count)
            own = yield TRANSACTIONS_TOPIC, 0, EndTxnRequest(**producer, committed=commit)
            if commit and not own.error_code:
                self.committed[self.count] = WALL_MS + scheduler.now_us // 1000
            self.aborted += not commit and not own.error_code

    def follow(self, topics):
        """Write to the topic that has the name now."""
        self._topics = topics

    def finish(self):
        """Stop when no transaction is open."""
        self.finishing = True

    def _send(self, requests, answer):
        cluster, scheduler, waiting = self.cluster, self.cluster.scheduler, True
        if self.stopped:
            return
        step = next(requests, None) if answer is None else _resume(requests, answer)
        process = cluster.leader_for_clients(self._topics[step[0]].partitions[step[1]].group_id) if step else None
        if process is None or not process.serving:
            scheduler.at(100_000, lambda: self._send(self._requests(), None))
            return

        def go_on(response):
            self._send(requests if response else self._requests(), response)

        def ended(response):
            nonlocal waiting
            if waiting:
                waiting = False
                if response is None:
                    self._wires.pop(process.id).close()
                if step[0] == GROUPS_TOPIC and cluster.random.random() < 0.7:
                    self._resting = partial(go_on, response)
                    scheduler.at(self.rest_us, self.wake)
                else:
                    scheduler.at(cluster.random.randrange(100, 2_000), partial(go_on, response))

        if process.id not in self._wires or self._wires[process.id].clock is not process.clock:
            self._wires[process.id] = Wire(process)
        self._wires[process.id].send(step[2], ended)
        scheduler.at(3 * SECOND_US, lambda: ended(None))

    def wake(self):
        """End the rest, so that the end of the transaction meets a backup."""
        go_on, self._resting = self._resting, None
        if go_on is not None:
            self.cluster.scheduler.at(self.cluster.random.randrange(1, 15_000), go_on)

    def check_records(self, partitions, until_ms, place):
        """`partitions`: the committed values of each one in `place`, which is complete until `until_ms`. Returns the last transaction there."""
        start = b"%d:" % self.number
        first, *others = ([int(value.removeprefix(start)) for value in values if value.startswith(start)] for values in partitions)
        if aborted := set(first).union(*others) - self.asked:
            raise Broken(f"AbortedRecord: transactions {aborted} of {self.name} are in {place}")
        if any(one != first for one in others):
            raise Broken(f"Torn: {self.name} has {[one[-3:] for one in (first, *others)]} in {place}")
        if lost := {count for count, time_ms in self.committed.items() if time_ms < until_ms} - set(first):
            raise Broken(f"LostRecord: transactions {lost} of {self.name} are not in {place}")
        return max(first, default=None)


def committed_values(answer):
    """The values that a consumer with read_committed takes from the answer to a fetch, and the offset of its next fetch."""
    data = b"".join(answer.chunks)
    aborts = list(answer.aborted_transactions)
    aborting, values, position = set(), [], 0
    for offset, _, attributes, _, _, producer_id, _, _ in stored_batches((data,)):
        end = position + 12 + int.from_bytes(data[position + 8 : position + 12])
        batch = data[position:end]
        position = end
        while aborts and aborts[0][1] <= offset:
            aborting.add(aborts.pop(0)[0])
        if attributes & CONTROL_BIT:
            if not read_marker(batch).commit:
                aborting.discard(producer_id)
        elif producer_id not in aborting:
            values += [record.value for record in read_batch(batch)]
    return values, offset + 1  # each batch has one record


def _resume(requests, answer):
    try:
        return requests.send(answer)
    except StopIteration:
        return None
