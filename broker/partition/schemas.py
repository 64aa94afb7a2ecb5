"""Schema validation on the leader (docs/adr/0094). The gateway process judges records; the node only remembers the schema ids that it accepted."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

import msgspec

from broker.partition.api import AppendResult, RecordProblem
from broker.partition.config import MAX_ENTRY_BYTES
from broker.settings.schemas import SchemaRules
from chronik._kafka.errors import ErrorCode
from chronik._kafka.records.batch import ATTRIBUTES_POSITION, CODEC_MASK, HEADER, HEADER_BYTES
from chronik._kafka.records.schema_scan import KEY, VALUE, Accepted, SchemaScan
from wal.troubles import Trouble, Troubles

REMEMBER_MS = 30_000
PAUSE_MS = 1_000
"""After a failure the gateway is not asked for this long. Otherwise each waiting request would run into a timeout of its own."""
ID_BYTES_MAX = 64
"""A guid, and the position of a Protobuf message."""
LOOP_RECORDS_MAX, LOOP_BYTES_MAX = 2_000, 1_100_000
WARNING_BYTES_MAX, WARNING_BYTES_MIN = 32 << 20, 128 << 10
"""For open questions about records that are stored already: their total, and what each counts at least."""

INVALID = Trouble("schema_violations", "correct the producer or register its schema; the topic only warns, so the records were stored")
UNCHECKED = Trouble("schemas_unavailable", "see that _schemas has a leader, and read the log of this node")
_NOTHING = Accepted()


class Question(msgspec.Struct):
    """`fields`: see `SchemaScan.unknown`."""

    topic: str
    rules: SchemaRules
    fields: list[tuple[int, int, bytes | None, bytes]]


class Verdict(msgspec.Struct):
    """`accepted`: (KEY or VALUE, whether it is a header, a valid id). `problems`: the first of `invalid` records.

    `summary`: the first problem, without contents of the record. `failure`: why nothing could be checked.
    """

    accepted: set[tuple[int, bool, bytes]] = set()
    problems: list[RecordProblem] = []
    invalid: int = 0
    summary: str = ""
    failure: str = ""


Ask = Callable[[Question, Callable[[Verdict], None]], None]
Done = Callable[[AppendResult | None], None]


def _no_gateway(question: Question, then: Callable[[Verdict], None]) -> None:
    then(Verdict(failure="the node is starting"))


class SchemaChecks:
    """One per node, loop thread only. The admin interface sets `ask`."""

    def __init__(self, now_ms: Callable[[], int], troubles: Troubles) -> None:
        self.ask: Ask = _no_gateway
        self._now_ms = now_ms
        self._troubles = troubles
        self._known: dict[tuple[str, int, str], Accepted] = {}
        self._forget_at_ms = 0
        self._failed = Verdict()
        self._paused_until_ms = 0
        self._warning_bytes = 0

    def scan(self, topic: str, rules: SchemaRules) -> SchemaScan:
        """A scan for one request, which any thread may run."""
        if self._now_ms() >= self._forget_at_ms:
            self._known, self._forget_at_ms = {}, self._now_ms() + REMEMBER_MS
        return SchemaScan(self._accepted(topic, rules, KEY), self._accepted(topic, rules, VALUE), MAX_ENTRY_BYTES if rules.content else ID_BYTES_MAX)

    def _accepted(self, topic: str, rules: SchemaRules, part: int) -> Accepted | None:
        if not rules.strategies[part]:
            return None
        return _NOTHING if rules.content else self._known.get((topic, part, rules.strategies[part]), _NOTHING)

    def passes_at_once(self, topic: str, rules: SchemaRules, records: memoryview) -> bool:
        """Whether this is one uncompressed batch of ordinary size whose schema ids are all known."""
        if rules.content or not HEADER_BYTES <= len(records) <= LOOP_BYTES_MAX or records[ATTRIBUTES_POSITION + 1] & CODEC_MASK:
            return False
        count, scan = HEADER.unpack_from(records)[-1], self.scan(topic, rules)
        try:
            return count <= LOOP_RECORDS_MAX and scan.read(bytes(records), HEADER_BYTES, 0, count) == len(records) and not scan.unknown
        except IndexError, ValueError:
            return False

    def check(self, question: Question, done: Done) -> None:
        """Call `done` with the refusal, or with None. A topic that only warns does not wait for the verdict."""
        if not question.rules.warn_only:
            self._ask(question, lambda verdict: done(_refusal(verdict)))
            return
        if self._warning_bytes < WARNING_BYTES_MAX:
            size = max(WARNING_BYTES_MIN, sum(len(header or b"") + len(data) + ID_BYTES_MAX for _, _, header, data in question.fields))
            self._warning_bytes += size
            self._ask(question, partial(self._warn, question.topic, size))
        else:
            self._report_unchecked(question, "they arrive faster than the gateway checks them")
        done(None)

    def _ask(self, question: Question, then: Callable[[Verdict], None]) -> None:
        if self._now_ms() < self._paused_until_ms:
            self._report_unchecked(question, self._failed.failure)
            then(self._failed)
        else:
            self.ask(question, partial(self._learn, question, then))

    def _learn(self, question: Question, then: Callable[[Verdict], None], verdict: Verdict) -> None:
        if verdict.failure:
            self._failed, self._paused_until_ms = verdict, self._now_ms() + PAUSE_MS
            self._report_unchecked(question, verdict.failure)
        for part, in_header, schema_id in verdict.accepted:
            key = question.topic, part, question.rules.strategies[part]
            known = self._known.get(key, _NOTHING)
            if in_header and schema_id not in known.headers:
                self._known[key] = Accepted(known.beginnings, (*known.headers, schema_id))
            elif not in_header and schema_id not in known.beginnings:
                self._known[key] = Accepted((*known.beginnings, schema_id), known.headers)
        then(verdict)

    def _warn(self, topic: str, size: int, verdict: Verdict) -> None:
        self._warning_bytes -= size
        if verdict.invalid:
            text = f"topic {topic} receives records that fail its schema validation ({verdict.summary})"
            self._troubles.report(INVALID, text, topic, verdict.invalid)

    def _report_unchecked(self, question: Question, why: str) -> None:
        self._troubles.report(UNCHECKED, f"records for topic {question.topic} cannot be checked: {why}", question.topic)


def _refusal(verdict: Verdict) -> AppendResult | None:
    if verdict.failure:  # all clients retry this code, and know that nothing was written
        return AppendResult(ErrorCode.NOT_ENOUGH_REPLICAS, message=f"The schemas cannot be read: {verdict.failure}. Nothing was appended; retry.")
    if not verdict.invalid:
        return None
    place, reason = verdict.problems[0]
    text = f"Schema validation failed for {verdict.invalid} of the records; nothing was appended. Record {place}: {reason}"
    return AppendResult(ErrorCode.INVALID_RECORD, message=text, problems=verdict.problems)
