"""Gives plans to the programs that run real producers, and enters their events into the history.

A plan is a line: the producer's name, its transactional id or "-", the timeout of its transactions in ms, its partitions as "topic/index,…",
the number of records for each partition, and the endings. The producer writes these records before each ending: "flush", "commit", "abort", or
"die", which leaves the transaction open.

An event is a line, too: its kind, the producer's name, and the arguments of the method `_on_<kind>`.
"""

from __future__ import annotations

import contextlib
import os
import re
import signal
import subprocess
import sys
import threading
from collections import Counter
from pathlib import Path
from random import Random

from broker.partition.producers import REMEMBERED_BATCHES
from tests.chaos.deliveries import Deliveries, Partition, Report, Sent, Transaction
from tests.conformance import java
from tests.support.processes import ROOT, EndedError

CLIENT_ID = "short-lived"
SHORT_TIMEOUT_S = 5
LONG_TIMEOUT_S = 20
SEQUENCE_ERROR = re.compile("OUT_OF_ORDER|OutOfOrder")


def command_of(client: str) -> list[str]:
    if client == "librdkafka":
        return [sys.executable, "-m", "tests.chaos.short_lived.librdkafka"]
    java.fetch()
    return [*java.JAVA, str(Path(__file__).with_name("ShortLived.java"))]


class Program:
    """A program that runs many producers of one client library. `living`: the transaction timeouts of those that have not ended, 0 = none."""

    def __init__(self, client: str, bootstrap: str, history: Deliveries, random: Random, log: Path) -> None:
        self.client = client
        self.counts: Counter[str] = Counter()
        self.living: dict[str, int] = {}
        self._history = history
        self._random = random
        self._transactions: dict[str, Transaction] = {}
        self._timed_out: list[Sent] = []
        self._log = log
        with log.open("w") as errors:
            self._process = subprocess.Popen(
                [*command_of(client), bootstrap], cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=errors, text=True, process_group=0
            )
        self._listener = threading.Thread(target=self._listen, daemon=True)
        self._listener.start()

    def start_producer(self, partitions: list[Partition], last_ending: str) -> None:
        """Start a producer for some of the partitions.

        librdkafka gets one transaction. It keeps its epoch, so no broker could tell a late request from one of its next transaction (KIP-890).
        """
        random = self._random
        self.counts["producers"] += 1
        name = f"{self.client}-{self.counts['producers']}"
        endings = [last_ending]
        transactional_id = "-"
        timeout_s = 0
        if last_ending != "flush":
            transactional_id = random.choice((name, name, name, "shared"))
            timeout_s = SHORT_TIMEOUT_S if last_ending == "die" else random.choice((SHORT_TIMEOUT_S, LONG_TIMEOUT_S, LONG_TIMEOUT_S))
            if self.client == "java":
                endings = [*random.choices(("commit", "abort"), k=random.randint(0, 2)), last_ending]
        chosen = random.sample(partitions, random.randint(1, len(partitions)))
        places = ",".join(f"{topic}/{index}" for topic, index in chosen)
        self.living[name] = timeout_s
        plan = (name, transactional_id, 1000 * timeout_s, places, random.randint(5, 15), ",".join(endings))
        print(*plan, file=self._process.stdin, flush=True)

    def has_finished(self) -> bool:
        if self._process.poll() is not None:
            raise EndedError(f"the program of {self.client} has ended: {self._log.read_text()[-2000:]}")
        return not self.living

    def check_timeouts(self) -> None:
        """Enter an error for each record of Java that has timed out, unless its batch has left the partition's memory. Needs the logs.

        Java limits its requests for each connection, not for each partition. While the response to a batch is held up, it may send any number
        of later ones to a new leader. That one no longer recognizes the retry, and refuses it until delivery.timeout.ms.
        """
        for sent in self._timed_out:
            prefix = f"{sent.producer}:".encode()
            stored = [value for value in self._history.stored[sent.partition].values() if value.startswith(prefix)]
            if sent.value in stored[:-REMEMBERED_BATCHES]:
                print(f"{sent.value.decode()} is stored, but has timed out: its retry came after {REMEMBERED_BATCHES} later batches", flush=True)
            else:
                self._history.errors.append(f"{sent.value.decode()} has timed out")

    def close(self) -> None:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self._process.pid, signal.SIGKILL)
        self._listener.join()
        self._process.communicate()

    def _listen(self) -> None:
        for line in self._process.stdout:
            try:
                kind, name, *arguments = line.split()
                getattr(self, f"_on_{kind}")(name, *arguments)
                self.counts[kind] += 1
            except (AttributeError, KeyError, TypeError, ValueError) as error:
                self._history.errors.append(f"the program of {self.client} has printed {line!r}: {error!r}")

    def _on_begin(self, name: str) -> None:
        self._transactions[name] = Transaction(f"transaction {self.counts['begin']} of {name}", self.living[name])

    def _on_sent(self, name: str, topic: str, index: str, value: str) -> None:
        self._history.sent[value.encode()] = Sent(name, (topic, int(index)), value.encode(), self._transactions.get(name))

    def _on_delivered(self, name: str, value: str, offset: str) -> None:
        sent = self._history.sent[value.encode()]
        sent.report = Report.DELIVERED
        sent.offset = int(offset)

    def _on_failed(self, name: str, value: str, error: str) -> None:
        sent = self._history.sent[value.encode()]
        sent.report = Report.FAILED
        if error == "TimeoutException" and sent.transaction is None:
            self._timed_out.append(sent)
        else:
            self._on_error(name, error)

    def _on_commit(self, name: str, time_s: str) -> None:
        self._transactions[name].commit_s = float(time_s)

    def _on_committed(self, name: str) -> None:
        self._transactions[name].committed = True

    def _on_aborted(self, name: str) -> None:
        self._transactions[name].aborted = True

    def _on_error(self, name: str, *words: str) -> None:
        """A transaction may fail by its timeout or by a successor. No other producer may fail, and none by its sequence numbers."""
        text = " ".join(words)
        is_transactional = name in self._transactions or self.living.get(name)
        if not is_transactional or SEQUENCE_ERROR.search(text):
            self._history.errors.append(f"{name}: {text}")

    def _on_stuck(self, name: str) -> None:
        print(f"{name} is given up: a bug of librdkafka keeps it with a former leader", flush=True)

    def _on_crashed(self, name: str, exit_code: str) -> None:
        """A crash inside the library is only another death of a producer. An exception of the program is a mistake in the test."""
        if int(exit_code) > 0:
            self._history.errors.append(f"{name} has failed: {self._log.read_text()[-2000:]}")
        else:
            print(f"{name} has crashed inside its library, with signal {-int(exit_code)}", flush=True)

    def _on_done(self, name: str) -> None:
        del self.living[name]
