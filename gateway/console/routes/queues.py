"""The failures of several queues at once, for the overview and the page Jobs. Brokers check the rights."""

from __future__ import annotations

from typing import Annotated, Any

from fastapi import APIRouter, Query, Response

from chronik._jobs.client.listing import JobListing
from chronik._jobs.client.unfinished import Selection
from chronik._kafka.client.errors import ClientError, RefusedError
from gateway.console.visit import Name, Reading, answer

routes = APIRouter()

QUEUES_MAX = 20
"""Each queue costs a few requests for each of its partitions. web/src/jobs/failures.tsx has the same number."""


@routes.get("/queues/failures")
def failures(visit: Reading, group: Annotated[list[Name], Query(max_length=QUEUES_MAX)]) -> Response:
    """Return the summary of each group, or the problem that prevents it.

    A partition without a leader costs a whole timeout, so the groups after it are not asked.
    """
    rows: list[dict[str, Any]] = []
    outage = ""
    for name in group:
        if outage:
            rows.append({"group": name, "problem": outage})
            continue
        try:
            rows.append({"group": name, "summary": JobListing(visit.client, name, Selection()).summary()})
        except RefusedError as error:
            rows.append({"group": name, "problem": str(error)})
        except ClientError as error:
            rows.append({"group": name, "problem": str(error)})
            outage = "it was not asked, because the cluster did not answer for another queue"
    return answer(rows)
