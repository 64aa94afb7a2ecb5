"""Messages between the nodes of a restore. The creator sends an `Order` again and again, and each node answers with its `Status`."""

from __future__ import annotations

import msgspec

from broker.backup.restore.cluster.filling import End, Outcome
from broker.metadata.image import BrokerImage

METHOD_STEP = "restore.step"


class Wanted(msgspec.Struct, frozen=True):
    """The flags that choose the backup. `at` is as typed, because "2h" means another time at each start."""

    url: str
    at: str = ""

    @property
    def flags(self) -> str:
        return f"--restore-from {self.url}" + (f" --restore-at '{self.at}'" if self.at else "")


class Plan(msgspec.Struct, frozen=True):
    """All that the creator decides before the first download. It never changes, and each broker keeps it.

    `token`: for the owner record. `term`: see `Source`. `metadata`: the records of the new cluster, without its brokers.
    `brokers`: those that download. `skipped`: why newer manifests were passed over. `differences`: lines for the report.
    """

    cluster_id: str
    token: str
    wanted: Wanted
    number: int
    time_ms: int
    term: int
    metadata: bytes
    brokers: tuple[int, ...]
    skipped: tuple[str, ...] = ()
    differences: tuple[str, ...] = ()


class Founding(msgspec.Struct, frozen=True):
    """The creator's decision that all shares are whole. `metadata` registers the `directories`, by their ids."""

    metadata: bytes
    voters: tuple[int, ...]
    learners: tuple[int, ...]
    directories: tuple[str, ...]
    report: str


class Order(msgspec.Struct, frozen=True):
    """Without a `cluster_id` it is only a question. `plan` is sent to nodes that lack it, and `ends` when all records are restored."""

    cluster_id: str = ""
    allows_partial: bool = False
    plan: Plan | None = None
    ends: dict[bytes, End] | None = None
    founding: Founding | None = None


class Filled(msgspec.Struct, frozen=True):
    """The replicas of a finished stage. `ends_crc`: of the ends that the groups were restored for."""

    outcomes: tuple[Outcome, ...]
    ends_crc: int = 0


class Failure(msgspec.Struct, frozen=True):
    exit_code: int
    text: str


class Status(msgspec.Struct, frozen=True):
    """One node. `cluster_id`: of its plan. `plan`: only in the answer to a question. `trouble`: why it waits for the store.

    `records`, `groups`: set when all its workers have finished that stage.
    """

    wanted: Wanted
    brokers: tuple[BrokerImage, ...]
    free_bytes: int
    cluster_id: str = ""
    lacks_plan: bool = True
    plan: Plan | None = None
    done_bytes: int = 0
    trouble: str = ""
    failure: Failure | None = None
    records: Filled | None = None
    groups: Filled | None = None
    has_ended: bool = False
