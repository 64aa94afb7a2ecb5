"""The rounds of an export. Each copies the records from the table's position to the topic's ends, and keeps no state that the table lacks."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import cache, partial

from chronik._sql import reading
from chronik._sql.errors import GapError, SqlError
from chronik._sql.export.delta import Lake, OvertakenError, StorageError
from chronik._sql.export.files import MERGED_FILES_MIN
from chronik._sql.export.writing import ReadSince, Tally, Writing, check_as_asked
from chronik._sql.hints import Hints
from chronik._sql.link import Link
from chronik._sql.position import Position
from chronik._sql.records import BatchError, Records
from chronik._sql.sampling import sample
from chronik._sql.source import Topic
from chronik._sql.topic_reader import last_offsets
from chronik._sql.window import SAMPLE_RECORDS, Window

COMMIT_BYTES = 64 << 20
"""Rows of this size in memory are committed, however much is left to read."""


class Export:
    """Writes the new records of one topic to a Delta table.

    `since_ms`: where a table without a position begins. `skips_gap`: the first round may pass a gap, of which `warn` gets the text.

    `on_commit` is called after each commit of rows. `on_holes` is called before that of an upsert which has passed offsets without a record,
    with the time of the round before. Compaction may have removed tombstones there.
    """

    def __init__(
        self,
        link: Link,
        topic: str,
        lake: Lake,
        warn: Callable[[str], None],
        on_commit: Callable[[], None] = lambda: None,
        since_ms: int | None = None,
        skips_gap: bool = False,
        hints: Hints | None = None,
        on_holes: Callable[[int], None] = lambda _: None,
    ) -> None:
        self.tally = Tally()
        self._link = link
        self._topic = topic
        self._lake = lake
        self._warn = warn
        self._on_commit = on_commit
        self._on_holes = on_holes
        self._window = Window(since_ms)
        self._skips_gap = skips_gap
        link.on_damage = cache(warn) if skips_gap else None  # the sample and the copy meet the same batch
        self._hints = hints or {}
        self._has_just_committed = False
        self._commits_until_merge = 1

    def catch_up(self) -> None:
        """One round: returns when the table has the records that the topic has now. Raises SqlError, after which it may be called again."""
        has_just_committed = self._has_just_committed
        self._has_just_committed = False
        if not (has_just_committed and self._try_quick_round()):
            self._round_from_table()
        self._skips_gap = False
        self._link.on_damage = None

    def rebuild(self) -> None:
        """Write the table again, with the columns that hold all its rows. Raises SqlError."""
        self._lake.load()
        if self._lake.version is None:
            raise SqlError("query", f"there is no table at {self._lake.uri}; to create it, leave out --rebuild")
        topic = self._describe()
        try:
            with Writing(self._link, self._topic, self._lake, self._hints, self._warn) as writing:
                writing.rebuild(list(sample(self._link, topic, reading.spans_of(self._link, topic, self._window), SAMPLE_RECORDS)))
        except OvertakenError:
            raise SqlError("failed", f"{self._lake.uri} was changed during the rebuild. Stop its other exports, and rebuild it again") from None
        except BatchError as error:
            raise SqlError("failed", f"{self._topic}: {error}") from None

    def _try_quick_round(self) -> bool:
        """It trusts the position of the last commit, since the next one fails if that is outdated."""
        topic = self._describe()
        try:
            spans = self._spans(topic)
        except GapError:
            return False  # another export may have read those records
        return self._try_copy(topic, spans)

    def _round_from_table(self) -> None:
        goal = None
        while True:
            self._lake.load()
            check_as_asked(self._lake, self._hints)
            topic = self._describe()  # after the table, whose position is then not beyond the ends
            spans = self._spans(topic)
            goal = goal or Position.before(topic, {})
            if self._has_reached(goal) or self._try_copy(topic, spans):
                return

    def _describe(self) -> Topic:
        return self._link.with_retries(self._link.source.describe, self._topic)

    def _has_reached(self, goal: Position) -> bool:
        position = self._lake.position
        if position is None:
            return not any(goal.offsets)  # nothing is known about the columns yet, and nothing can be missed
        is_same_log = position.topic_id == goal.topic_id and position.cluster == goal.cluster
        return is_same_log and not self._skips_gap and all(position.offset(number) >= end for number, end in enumerate(goal.offsets))

    def _try_copy(self, topic: Topic, spans: reading.Spans) -> bool:
        """False if the table has changed meanwhile."""
        self._link.reset()
        try:
            self._copy(topic, spans)
        except OvertakenError:
            return False
        except BatchError as error:
            raise SqlError("failed", f"{self._topic}: {error}") from None
        except SqlError as error:
            if error.kind != "failed" or isinstance(error, StorageError) or not self._has_shrunk(topic):
                raise
            return False  # the next attempt names the gap, if there is one
        return True

    def _has_shrunk(self, topic: Topic) -> bool:
        now = self._describe()
        starts = zip(topic.ranges, now.ranges, strict=False)
        return now.id != topic.id or any(then.retained != later.retained for then, later in starts)

    def _spans(self, topic: Topic) -> reading.Spans:
        position = self._lake.position
        if position is None:
            return reading.spans_of(self._link, topic, self._window)
        try:
            return position.spans(topic)
        except GapError as error:
            if not self._skips_gap:
                raise
            self._warn(f"{error}. The export goes on after this gap")
        try:
            position.check_same_log(topic)
        except GapError:
            return reading.spans_of(self._link, topic, self._window)
        return {one.partition: range(max(position.offset(one.partition), one.log_start_offset), one.last_stable_offset) for one in topic.ranges}

    def _copy(self, topic: Topic, spans: reading.Spans) -> None:
        end = Position.before(topic, {})
        if end == self._lake.position:
            return
        with Writing(self._link, self._topic, self._lake, self._hints, self._warn) as writing:
            if writing.lacks_columns:
                writing.prepare(list(sample(self._link, topic, spans, SAMPLE_RECORDS)))
            position = Position.before(topic, spans)
            for records in reading.read(self._link, topic, spans, counted=True):
                if writing.size_bytes >= COMMIT_BYTES and not self._lake.is_upsert:
                    self._commit(writing, position)
                writing.add(records)
                position = position.past(last_offsets(records.partitions, records.offsets))
            has_holes = writing.rows < sum(map(len, spans.values()))
            if has_holes and self._lake.is_upsert and self._lake.position is not None:
                self._on_holes(self._lake.exported_ms())
            self._commit(writing, end, partial(self._read_before, topic, spans) if len(topic.ranges) > 1 else None)
        self._has_just_committed = True

    def _read_before(self, topic: Topic, spans: reading.Spans, time_ms: int) -> Iterator[Records]:
        starts = Position.before(topic, spans)
        earlier = {one.partition: range(one.log_start_offset, starts.offset(one.partition)) for one in topic.ranges}
        return reading.read(self._link, topic, reading.from_time(self._link, topic, earlier, time_ms))

    def _commit(self, writing: Writing, position: Position, read_since: ReadSince | None = None) -> None:
        self.tally.add(writing.commit(position, read_since))
        self._on_commit()
        self._commits_until_merge -= 1
        if not self._commits_until_merge:
            self._commits_until_merge = MERGED_FILES_MIN
            self._lake.maybe_merge_files()
        if self._lake.position != position:
            raise OvertakenError
        writing.begin()
