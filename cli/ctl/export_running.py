"""Runs `chronik export`: its rounds, its reports, and the group that shows its lag."""

from __future__ import annotations

import signal
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from typing import Any, NamedTuple

from chronik._base.terminal import shown
from chronik._kafka.client.administration import groups, topics
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.errors import ClientError
from chronik._kafka.client.retries import Backoff
from chronik._sql.connecting import PATIENCE_TIMEOUTS
from chronik._sql.errors import DamageError, GapError, SqlError
from chronik._sql.export import layout
from chronik._sql.export.delta import Lake, StorageError
from chronik._sql.export.rounds import Export
from chronik._sql.export.writing import Tally
from chronik._sql.hints import parse_hints, paths_of, unused_hint
from chronik._sql.kafka_source import KafkaSource, Registry
from chronik._sql.link import Link
from cli.ctl.advice import ADVICE
from cli.ctl.command import Answer, Session
from cli.ctl.exits import CommandError, Exit
from cli.ctl.output import counted
from cli.ctl.sql_running import command_error
from cli.progress import progress_bar

_REBUILD_ADVICE = "For columns that hold such records, run the export once with --rebuild"
_TRUNCATE_ADVICE = "Export to a new table, with --since at the time of the truncate"
_ASSUMED_SETTINGS = {"cleanup.policy": "compact", "delete.retention.ms": "86400000"}
"""Of a topic whose settings the user may not read."""
_GAP_ADVICE = "Export to a new table, or go on in this one with --skip-gap"


class Plan(NamedTuple):
    """`interval_s`: None for one round."""

    topic: str
    uri: str
    storage: dict[str, str]
    interval_s: float | None
    since_ms: int | None
    skips_gap: bool
    group: str | None
    uses_registry: bool
    is_upsert: bool
    by_day: bool
    types: dict[str, str]
    rebuilds: bool


def run(session: Session, plan: Plan) -> Answer:
    cluster = session.cluster()
    with cluster.client() as client:
        registry = session.registry_for_queries()
        source = KafkaSource(client, _NeededRegistry(registry) if plan.uses_registry else None, ADVICE)
        try:
            runner = _Runner(client, Link(source, PATIENCE_TIMEOUTS * session.timeout_s), plan)
            runner.run()
        except GapError as error:
            raise CommandError(Exit.FAILED, f"{error}. {_GAP_ADVICE}") from None
        except DamageError as error:
            raise CommandError(Exit.FAILED, f"{error}. To go on without its records, run the export once with --skip-gap") from None
        except SqlError as error:
            raise command_error(error) from None
    return runner.answer()


class _NeededRegistry:
    """A row stays in the table for good. So a missing registry stops the export, where a query would report the record."""

    def __init__(self, registry: Registry | None) -> None:
        self._registry = registry

    def get(self, *segments: object, **query: str) -> Any:
        try:
            if self._registry is None:
                raise SqlError("no_registry", "no schema registry is known")
            return self._registry.get(*segments, **query)
        except SqlError as error:
            if error.kind != "no_registry" or segments[0] != "schemas":
                raise
            advice = "Name it with --registry; if the topic has no schemas, add --no-registry"
            raise SqlError("unreachable" if self._registry else "query", f"a record names schema {segments[-1]}, but {error}. {advice}") from None


class _Runner:
    def __init__(self, client: Client, link: Link, plan: Plan) -> None:
        self._client = client
        self._link = link
        self._plan = plan
        self._lake = Lake(plan.uri, plan.storage, plan.topic, plan.is_upsert, plan.by_day)
        hints = parse_hints(plan.types)
        self._export = Export(link, plan.topic, self._lake, _warn, self._on_commit, plan.since_ms, plan.skips_gap, hints, self._on_holes)
        self._total = Tally()
        self._show_progress: Callable[[int, int], None] | None = None
        self._is_lag_failing = False

    def run(self) -> None:
        interval_s = self._plan.interval_s
        if interval_s is None:
            self._first_round()
            return
        signal.signal(signal.SIGTERM, signal.default_int_handler)
        try:
            self._first_round()
            self._follow(interval_s)
        except KeyboardInterrupt:
            self._take_tally()  # the way to end it

    def _first_round(self) -> None:
        if self._plan.rebuilds:
            self._export.rebuild()
        with ExitStack() as stack:
            self._show_progress = stack.enter_context(progress_bar("exporting", "offsets"))
            stack.callback(setattr, self, "_show_progress", None)
            self._round()
        for path in sorted(self._plan.types.keys() - set(paths_of(layout.value_form(self._lake.schema).type))):
            _warn(unused_hint(path))

    def _follow(self, interval_s: float) -> None:
        """The first round has shown that the settings are right. So it now waits for brokers and storage as long as it takes."""
        wait_s = interval_s
        backoff = Backoff()
        while True:
            time.sleep(wait_s)
            started_s = time.monotonic()
            try:
                self._round()
                backoff.reset()
                wait_s = max(0.0, started_s + interval_s - time.monotonic())
            except SqlError as error:
                if error.kind != "unreachable" and not isinstance(error, StorageError):
                    raise
                wait_s = max(interval_s, backoff.fail(error, time.monotonic()))
                if backoff.take_warning():
                    _warn(f"{error}. Trying again")

    def _round(self) -> None:
        try:
            self._export.catch_up()
        finally:
            self._take_tally()
        self._publish_lag()

    def _take_tally(self) -> None:
        tally = self._export.tally
        self._export.tally = Tally()
        self._total.add(tally)
        if tally.misfits:
            first = f"The first is at {tally.first_misfit}"
            _warn(f"{counted(tally.misfits, 'record')} did not fit, and the table has _error and _raw. {first}. {_REBUILD_ADVICE}")
        if tally.unsplit:
            _warn(f"the table began with text, so the fields of {counted(tally.unsplit, 'record')} are all in _value. {_REBUILD_ADVICE}")
        if tally.truncates:
            _warn(f"Debezium reports that its table was truncated, but {self._plan.uri} keeps the earlier rows. {_TRUNCATE_ADVICE}")
        if tally.keyless:
            _warn(f"{counted(tally.keyless, 'record')} had no key. They count as one key, so the table keeps only the newest")
        if tally.rows and self._plan.interval_s is not None:
            print(f"{time.strftime('%H:%M:%S')} {counted(tally.rows, 'row')}, version {self._lake.version}", file=sys.stderr, flush=True)

    def _on_commit(self) -> None:
        done, total = self._link.progress()
        if self._show_progress is not None:
            self._show_progress(done, total)
        if done < total:
            self._publish_lag()

    def _on_holes(self, exported_ms: int) -> None:
        try:
            settings = {one["name"]: one["value"] for one in topics.settings(self._client, "topic", self._plan.topic)}
        except ClientError:
            settings = _ASSUMED_SETTINGS
        has_paused_too_long = 1000 * time.time() - exported_ms > int(settings["delete.retention.ms"])
        if has_paused_too_long and "compact" in settings["cleanup.policy"]:
            _warn(
                f"the export has paused for longer than delete.retention.ms of {self._plan.topic}, so compaction may have removed tombstones, "
                "and the table may keep deleted keys. Export to a new table"
            )

    def _group(self) -> str | None:
        """Two tables of one topic have different groups."""
        table_id = self._lake.table_id
        return self._plan.group or (table_id and f"export.{self._plan.topic}.{table_id[:8]}")

    def _publish_lag(self) -> None:
        """The group is only for show: the export never reads it, and does not fail for it."""
        position = self._lake.position
        group = self._group()
        if position is None or group is None:
            return
        try:
            groups.commit(self._client, group, {(self._plan.topic, number): offset for number, offset in enumerate(position.offsets)})
            self._is_lag_failing = False
        except ClientError as error:
            if not self._is_lag_failing:
                _warn(f"the export works, but `chronik lag` does not show it: {error}. It needs the right to read group {group}")
            self._is_lag_failing = True

    def answer(self) -> Answer:
        position = self._lake.position
        data = {"topic": self._plan.topic, "table": self._plan.uri, "rows": self._total.rows, "misfits": self._total.misfits}
        data |= {"version": self._lake.version, "position": position and str(position), "group": self._group()}
        if position is None:
            return Answer(data, [f"no record of {self._plan.topic} is exported yet; the table is created with the first"])
        return Answer(
            data, [f"exported {counted(self._total.rows, 'record')} of {self._plan.topic} to {self._plan.uri}, version {self._lake.version}"]
        )


def _warn(text: str) -> None:
    print(shown(f"warning: {text}", sys.stderr), file=sys.stderr, flush=True)
