"""The subcommands `chronik outbox prune` and `forget`, which delete the ids of handled values. Each returns its exit code."""

from __future__ import annotations

import argparse
from datetime import datetime

from chronik._clock import wall_time
from chronik._topics.errors import TopicError
from chronik._topics.outbox import pruning
from chronik._topics.outbox.commands import link_of_command, url_of
from chronik._topics.outbox.database import open_database
from chronik._topics.outbox.handled import Condition, Handled
from chronik._values.moment import read_moment_ms


def prune(arguments: argparse.Namespace) -> int:
    result = pruning.prune(url_of(arguments.url), link_of_command())
    print(f"Expired ids that are deleted: {result.rows}")
    if result.problems:
        raise TopicError("\n".join(result.problems.values()))
    return 0


def forget(arguments: argparse.Namespace) -> int:
    """It fails if nothing matches, because a replay that follows would then have no effect."""
    condition = _condition(arguments)
    with open_database(url_of(arguments.url)) as database:
        handled = Handled(database)
        sources = [one for one in handled.sources() if one.group == arguments.group and arguments.topic in (None, one.topic)]
        count = sum(handled.delete(source, condition, arguments.dry_run) for source in sources)
    if not count:
        raise TopicError(f"no handled id of group {arguments.group!r} matches, so nothing is forgotten; check the names and the database")
    print(f"Ids that {'would be' if arguments.dry_run else 'are'} forgotten: {count}")
    return 0


def _condition(arguments: argparse.Namespace) -> Condition:
    if arguments.ids:
        return Condition(f"id in ({', '.join('?' * len(arguments.ids))})", arguments.ids)
    if arguments.since_ms is not None:
        return Condition("sent >= ?", [arguments.since_ms / 1000])
    return Condition("true")


def moment_ms(text: str) -> int:
    """The type of `--since`. It reads a time as `chronik group reset --to-time` does."""
    try:
        return read_moment_ms(text, datetime.fromtimestamp(wall_time()))
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None
