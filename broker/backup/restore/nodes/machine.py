"""One node's part of a restore: carries out the creator's orders for the shares of its workers, and reports on them.

`step` runs on the event loop and returns at once. The work runs on a thread, one job at a time. Every order may be repeated, also after a restart.
"""

from __future__ import annotations

import shutil
from collections.abc import Callable, Sequence
from concurrent.futures import FIRST_EXCEPTION, Future, wait
from dataclasses import replace
from functools import partial

from broker.backup.archive import Archive, BackupError, Damaged, Manifest
from broker.backup.restore.cluster.filling import Source, share_bytes
from broker.backup.restore.cluster.metadata import image_of
from broker.backup.restore.nodes.failures import Cause
from broker.backup.restore.nodes.folder import cluster_of
from broker.backup.restore.nodes.leftovers import leftovers
from broker.backup.restore.nodes.messages import Failure, Filled, Founding, Order, Plan, Status, Wanted
from broker.backup.restore.nodes.report import REPORT_FILE
from broker.backup.restore.nodes.share import Share, crc_of
from broker.backup.restore.nodes.store import PatientStore
from broker.config import NodeConfig
from broker.io.links import own_raft_address
from broker.metadata.advertised import own_address, own_listeners
from broker.metadata.image import BrokerImage
from broker.metadata.joining.bootstrap import ClusterInfo
from broker.metadata.levels import FEATURE_LEVEL
from broker.remote.bucket import BucketError, MissingObject
from broker.remote.threads import start_thread
from broker.settings.live import static_settings
from chronik._base.errors import WalError
from wal.filesystem import RealFileSystem, write_durably

MANIFEST = "manifest"
BEGIN_AGAIN = "to begin again, empty the data directories of all nodes"
EXPECTED = (BackupError, BucketError, WalError, OSError)
"""The errors that are not ours."""


def failure_of(error: Exception, allows_partial: bool) -> Failure:
    text = f"the restore has failed: {error}"
    if isinstance(error, Damaged) and not allows_partial:
        text += ". If the object cannot be repaired, --allow-partial restores the rest, with another remote.url and without --take-over"
    return Failure(Cause.UNEXPECTED, text)


class Machine:
    """`failure`: why this node cannot go on. `has_ended`: it has carried out the founding, and has a `report`."""

    def __init__(self, config: NodeConfig, brokers: Sequence[NodeConfig], wanted: Wanted, before_writing: Callable[[], None] = lambda: None) -> None:
        """`brokers`: the configurations of its workers, or `config` alone. `before_writing` is called when it accepts a plan, and may block."""
        self._before_writing = before_writing
        self.config = config
        self.wanted = wanted
        self.store = PatientStore(config.remote, wanted.url)
        self.shares = [Share(one) for one in brokers]
        self.folder = self.shares[0].folder
        self.has_ended = False
        self.report = ""
        self._member_of = cluster_of(config.data_dir)
        self._descriptions = [_description(one) for one in brokers]
        self._sizes: dict[Share, int] = {}
        self._manifest: Manifest | None = None
        self._job: Future[None] | None = None
        self.failure = None if self._member_of else self._refusal()

    @property
    def plan(self) -> Plan | None:
        return next((share.plan for share in self.shares if share.plan), None)

    @property
    def total_bytes(self) -> int:
        """0 until it has read the manifest."""
        return sum(self._sizes.values())

    @property
    def done_bytes(self) -> int:
        return sum(size_bytes if share.records else share.done_bytes for share, size_bytes in self._sizes.items())

    def _refusal(self) -> Failure | None:
        found = [str(path) for share in self.shares if share.plan is None for path in leftovers(share.config)]
        if found:
            text = f"--restore-from needs an empty data directory, but there is data in {', '.join(found)}; choose another or empty it"
            return Failure(Cause.DATA_DIRECTORY, text)
        for share in self.shares:
            unfinished = f"{share.config.data_dir} has an unfinished restore"
            if share.plan is not None and share.plan.wanted != self.wanted:
                return Failure(Cause.DATA_DIRECTORY, f"{unfinished}; to continue it, use {share.plan.wanted.flags}; {BEGIN_AGAIN}")
            if share.plan not in (None, self.plan) or share.broker != share.config.node_id:
                return Failure(Cause.DATA_DIRECTORY, f"{unfinished} of another broker or cluster; empty it")
        return None

    def info(self) -> ClusterInfo:
        seeds = tuple(seed.node_id for seed in self.config.seeds)
        return ClusterInfo(self._member_of, self.config.node_id, seeds=seeds, restoring=not self._member_of)

    def step(self, order: Order) -> Status:
        """Start the work that `order` asks for, unless other work runs."""
        self.collect()
        plan = self.plan or order.plan
        if self._job is None and self.failure is None and not self.has_ended:
            work = self._work_for(order, plan)
            self._job = start_thread(partial(self._guarded, work, order.allows_partial)) if work else None
        return self._status(with_plan=not order.cluster_id)

    def collect(self) -> None:
        """Forget a job that has ended. Raises its unexpected error."""
        if self._job is not None and self._job.done():
            self._job.result()
            self._job = None

    def _work_for(self, order: Order, plan: Plan | None) -> Callable[[], None] | None:
        if plan is not None and plan.cluster_id != order.cluster_id:
            return None
        if order.founding is not None:
            return partial(self._found, order.founding)
        if plan is None:
            return None
        if not self._sizes or any(share.records is None for share in self.shares):
            return partial(self._fill_records, plan, order.allows_partial)
        if order.ends is not None and any(share.groups is None or share.groups.ends_crc != crc_of(order.ends) for share in self.shares):
            ends = order.ends
            return lambda: self._side_by_side(partial(Share.fill_groups, source=self._source(plan, order.allows_partial), ends=ends))
        return None

    def _status(self, with_plan: bool) -> Status:
        plan = self.plan
        brokers = (replace(one, directory_id=share.directory_id) for one, share in zip(self._descriptions, self.shares, strict=True))
        segments = self.config.storage.wal_dir
        return Status(
            self.wanted,
            tuple(brokers),
            shutil.disk_usage(segments if segments.is_dir() else self.config.data_dir).free,
            cluster_id=plan.cluster_id if plan else "",
            lacks_plan=plan is None,
            plan=plan if with_plan else None,
            done_bytes=self.done_bytes,
            trouble=self.store.trouble,
            failure=self.failure,
            records=_joined([share.records for share in self.shares]),
            groups=None if self._job else _joined([share.groups for share in self.shares]),  # a job may be about to replace them
            has_ended=self.has_ended,
        )

    # Jobs

    def _guarded(self, work: Callable[[], None], allows_partial: bool) -> None:
        try:
            work()
        except EXPECTED as error:
            self.failure = failure_of(error, allows_partial)

    def manifest(self, plan: Plan) -> Manifest:
        """Blocks. It is kept on the disk, because the old cluster may thin it out."""
        manifest = self._manifest or self.folder.load(MANIFEST, Manifest)
        if manifest is None:
            gone = f"backup {plan.number}, with which this restore began, is no longer in {plan.wanted.url}; {BEGIN_AGAIN}"
            try:
                manifest = Archive(self.store.open()).manifest(plan.number)
            except MissingObject as error:
                raise BackupError(gone) from error
            if manifest.time_ms != plan.time_ms:
                raise BackupError(gone)
        return manifest

    def accept(self, plan: Plan, manifest: Manifest) -> None:
        """Blocks. From now on, the node resumes this plan and no other."""
        self._manifest = manifest
        (self.config.data_dir / REPORT_FILE).unlink(missing_ok=True)
        self._before_writing()
        for share in self.shares:
            share.accept(plan)
        if not self.folder.has(MANIFEST):
            self.folder.save(MANIFEST, manifest)

    def _source(self, plan: Plan, allows_partial: bool) -> Source:
        return Source(Archive(self.store.open()), self.store.access, self.manifest(plan), image_of(plan.metadata), plan.term, allows_partial)

    def _fill_records(self, plan: Plan, allows_partial: bool) -> None:
        source = self._source(plan, allows_partial)
        self.accept(plan, source.manifest)
        self._sizes = {share: share_bytes(source.image, source.manifest, share.broker) for share in self.shares}
        self._side_by_side(partial(Share.fill_records, source=source))

    def _side_by_side(self, work: Callable[[Share], None]) -> None:
        ended, _ = wait([start_thread(work, share) for share in self.shares], return_when=FIRST_EXCEPTION)
        for one in ended:
            one.result()

    def _found(self, founding: Founding) -> None:
        """Worker 0 comes last, so its identity stands for all. A directory that was lost since the decision stays empty, like any lost disk."""
        named = [share for share in self.shares if share.is_named_in(founding)]
        if not all(share.note_founding(founding) for share in named):
            raise BackupError(f"this node has begun to found the cluster with other directories, of which one is lost; {BEGIN_AGAIN}")
        if self.shares[0] in named:
            write_durably(RealFileSystem(), str(self.config.data_dir / REPORT_FILE), founding.report.encode())
        for share in reversed(named):
            share.found(founding)
        for share in named:
            share.folder.remove()
        self.report = founding.report if len(named) == len(self.shares) else "This node has lost its share of the restore, and joins without it.\n"
        self.has_ended = True


def _description(config: NodeConfig) -> BrokerImage:
    """The broker as it will register, but for its directory."""
    host, port = own_address(config)
    rack = static_settings(config).get("broker.rack")
    return BrokerImage(
        config.node_id,
        host,
        port,
        own_raft_address(config),
        config.admin_port,
        rack=str(rack) if rack else None,
        feature_level=FEATURE_LEVEL,
        listeners=own_listeners(config),
    )


def _joined(parts: Sequence[Filled | None]) -> Filled | None:
    """None unless all workers have finished, for the same ends."""
    finished = [one for one in parts if one is not None]
    if len(finished) < len(parts) or len({one.ends_crc for one in finished}) > 1:
        return None
    return Filled(tuple(outcome for one in finished for outcome in one.outcomes), finished[0].ends_crc)
