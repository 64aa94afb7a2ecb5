"""One broker's part of a restore: its data directory, from the plan to its identity.

The directory is the only state, so a broker that loses it begins again under a new directory id. It becomes a member only by a `Founding` that names
that id, and has never voted before.
"""

from __future__ import annotations

import secrets
import time
from collections.abc import Mapping

import msgspec
from crc32c import crc32c

from broker.backup.archive import BackupError
from broker.backup.restore.cluster.filling import End, Filling, Source
from broker.backup.restore.cluster.metadata import write_metadata
from broker.backup.restore.nodes.folder import PLAN, Folder, cluster_of
from broker.backup.restore.nodes.messages import Filled, Founding, Plan
from broker.config import NodeConfig
from broker.metadata.joining.identity import IdentityStore, as_member, new_identity
from broker.remote.threads import start_thread
from chronik._kafka.records.reader import newest_timestamp
from wal.filesystem import RealFileSystem
from wal.logs.directory import mark_for_ranges
from wal.logs.store import WalStore
from wal.settings import WalSettings

RECORDS = "records"
GROUPS = "groups"
FOUNDING = "founding"


class _Accepted(msgspec.Struct, frozen=True):
    plan: Plan
    broker: int
    directory_id: str


def crc_of(ends: Mapping[bytes, End]) -> int:
    return crc32c(msgspec.msgpack.encode(sorted(ends.items())))


class Share:
    """Methods block, and are called by one thread at a time. Others may read the attributes."""

    def __init__(self, config: NodeConfig) -> None:
        self.config = config
        self.folder = Folder(config.data_dir)
        self._accepted = self.folder.load(PLAN, _Accepted)
        self.records = self.folder.load(RECORDS, Filled)
        self.groups = self.folder.load(GROUPS, Filled)
        self._store: WalStore | None = None
        self._filling: Filling | None = None

    @property
    def plan(self) -> Plan | None:
        return self._accepted.plan if self._accepted else None

    @property
    def broker(self) -> int:
        """The broker for which the directory is filled."""
        return self._accepted.broker if self._accepted else self.config.node_id

    @property
    def directory_id(self) -> str:
        return self._accepted.directory_id if self._accepted else ""

    @property
    def done_bytes(self) -> int:
        """Of `fill_records`."""
        return self._filling.done_bytes if self._filling else 0

    def accept(self, plan: Plan) -> None:
        if self._accepted is None:
            accepted = _Accepted(plan, self.config.node_id, secrets.token_hex(16))
            self.folder.save(PLAN, accepted)
            self._accepted = accepted

    def fill_records(self, source: Source) -> None:
        if self.records is None:
            self._filling = self._new_filling(source)
            filled = Filled(tuple(self._filling.records()))
            self.folder.save(RECORDS, filled)
            self.records = filled

    def fill_groups(self, source: Source, ends: Mapping[bytes, End]) -> None:
        self.groups = None
        self.folder.forget(GROUPS)
        filled = Filled(tuple(self._new_filling(source).groups(ends)), crc_of(ends))
        self.folder.save(GROUPS, filled)
        self.groups = filled

    def is_named_in(self, founding: Founding) -> bool:
        return self.directory_id in founding.directories

    def note_founding(self, founding: Founding) -> bool:
        """False if it has begun another one, whose entry its log of `__meta` may have. A creator that has lost its disk decides anew."""
        crc = crc32c(founding.metadata)
        if not self.folder.has(FOUNDING):
            self.folder.save(FOUNDING, crc)
        return self.folder.load(FOUNDING, int) == crc

    def found(self, founding: Founding) -> None:
        """Make the directory a member. The identity is saved last: without it, no node starts with these logs."""
        if self.plan is None or cluster_of(self.config.data_dir):
            return
        write_metadata(self._open(), founding.metadata, founding.voters, founding.learners)
        self.close()
        identity = as_member(new_identity(self.config.node_id, self.directory_id))
        identity = msgspec.structs.replace(identity, cluster_id=self.plan.cluster_id, generation=0)
        IdentityStore(RealFileSystem(), str(self.config.data_dir)).save(identity)

    def close(self) -> None:
        if self._store is not None:
            self._store.close()
            self._store = None

    def _new_filling(self, source: Source) -> Filling:
        return Filling(source, self._open(), self.config, self.folder.losses(), self.folder.note_loss, start_thread)

    def _open(self) -> WalStore:
        if self._store is None:
            files = RealFileSystem()
            directory = str(self.config.data_dir)
            settings = WalSettings(segment_bytes=self.config.storage.segment_size_bytes, cache_bytes=0)
            self._store = WalStore.open(files, directory, settings, newest_timestamp, lambda: time.time_ns() // 1_000_000)
            mark_for_ranges(files, directory)
            self._store.access.ranges = True
            self._check_undamaged(self._store)
        return self._store

    def _check_undamaged(self, store: WalStore) -> None:
        """A finished share is not read again, so it must not have changed while the node was down."""
        if store.lost or (self.records is not None and store.quarantined):
            reason = store.lost or next(iter(store.quarantined.values())).quarantined
            raise BackupError(f"what was downloaded is damaged ({reason}); empty {self.config.data_dir}, and this node downloads its share anew")
