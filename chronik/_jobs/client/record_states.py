"""The state of one record in a group. It is "unknown", with the reason, wherever "finished" could be wrong."""

from __future__ import annotations

from typing import Any

from chronik._jobs.client.listing import JobListing
from chronik._jobs.client.paging import Budget
from chronik._jobs.client.unfinished import Place, Selection
from chronik._kafka.client.administration import groups, share_groups
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.errors import ClientError

SEARCH_S = 1.0
"""Among the open letters of one group."""


def state_in(client: Client, group: str, is_queue: bool, place: Place) -> dict[str, Any]:
    try:
        return _in_queue(client, group, place) if is_queue else _in_consumer_group(client, group, place)
    except ClientError as error:
        return _unknown(str(error))


def _in_consumer_group(client: Client, group: str, place: Place) -> dict[str, Any]:
    committed = groups.committed(client, group, [place[:2]]).get(place[:2], 0)
    return {"state": "read" if place.offset < committed else "unread"}


def _in_queue(client: Client, group: str, place: Place) -> dict[str, Any]:
    if place[:2] not in share_groups.positions(client, group):
        return {"state": "unread"}
    board = JobListing(client, group, Selection(**place._asdict()))
    rows, following, _ = board.page(1, budget=Budget(SEARCH_S))
    if rows:
        return {"state": rows[0].facts.state, "job": rows[0].facts}
    if board.hidden:
        return _unknown("finished or dead; you may not read the dead letters")
    if following is not None:
        return _unknown("finished or dead; search the group's page for its key")
    return {"state": "finished"}


def _unknown(problem: str) -> dict[str, Any]:
    return {"state": "unknown", "problem": problem}
