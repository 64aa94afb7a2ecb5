"""Selects the replicas that periodic work looks at, so that its cost depends on what happens and not on the number of partitions."""

from __future__ import annotations

from collections.abc import Callable, Sequence, Set

from broker.io.steps import LOOK, TURN, Steps
from broker.replicas.group_views import alive_nodes
from raft.driver import Driver
from raft.group import RaftGroup
from wal.entry import GroupId


class Attention:
    """One per node. A group is selected after any activity, and again until it is at rest. All groups are selected when nodes were lost or have
    returned, and when the metadata has changed.

    `is_at_rest(group, gone)`: whether periodic work has nothing to do for the group until one of these events. `gone`: peers that do not respond.
    """

    __slots__ = ("_driver", "_image", "_is_at_rest", "_restless", "_seen")

    def __init__(self, driver: Driver, image: Callable[[], object], is_at_rest: Callable[[RaftGroup, Set[int]], bool]) -> None:
        self._driver = driver
        self._image = image
        self._is_at_rest = is_at_rest
        self._seen: tuple[object, frozenset[int]] | None = None
        self._restless: dict[GroupId, None] = {}

    def visit(self, look_at: Callable[[Sequence[RaftGroup]], None]) -> Steps[None]:
        """Call `look_at` with the selected groups, some in each turn of the event loop. Part of a job of `Housekeeping`."""
        driver = self._driver
        active, image, alive = driver.context.take_active(), self._image(), alive_nodes(driver)
        changed = self._seen is None or self._seen[0] is not image or self._seen[1] != alive
        selected = list(driver.groups if changed else self._restless | active)
        self._seen, self._restless, gone = (image, alive), {}, driver.peers.keys() - alive
        for start in range(0, len(selected), TURN // LOOK):
            if start:
                yield TURN
            groups = [driver.groups[group_id] for group_id in selected[start : start + TURN // LOOK] if group_id in driver.groups]
            look_at(groups)
            self._restless.update((group.group_id, None) for group in groups if not self._is_at_rest(group, gone))
