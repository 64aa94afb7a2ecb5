"""Finds what a copy of a machine's data lacks: the directory of a worker, or a file without which it cannot start. Read-only.

The metadata in the copy names the workers, so this also works for copies that earlier versions have written.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from broker.config import WORKER_STRIDE
from broker.metadata.builder import ImageBuilder
from broker.metadata.image import BrokerImage, MetadataImage
from broker.metadata.joining.identity import IDENTITY_FILE, IdentityStore
from broker.metadata.operations.machine import MetadataMachine
from broker.metadata.records import decode_records
from chronik._base.errors import DamageError, InvariantError, WalError
from cli.worker_directories import directory
from wal.api import AppliedState
from wal.checkpoints.checkpoint import load_checkpoint
from wal.disks import FOLDERS
from wal.entry import META_TOPIC
from wal.filesystem import RealFileSystem
from wal.snapshot import load_snapshot, snapshot_index
from wal.tools.contents import Place, Span, read_contents

_WORKER = re.compile(r"-worker-\d+$")
_NEEDED = {"format": "format*", "journal": "journal/journal_*", "checkpoint": "checkpoint_*"}


class Completeness(NamedTuple):
    """Sentences for the user."""

    missing: list[str]
    not_checked: list[str]


def check(path: Path) -> Completeness:
    """`path`: a data directory, or the folder with those of one machine. Finds nothing for other paths."""
    path = path.resolve() if path.name in ("", "..") else path
    found = Completeness([], [])
    alone = _has_identity(path)
    places = [path] if alone else sorted(one for one in path.glob("*") if _has_identity(one) and ".removed-" not in one.name)
    done: set[Path] = set()
    for place in places:
        first = place.with_name(_WORKER.sub("", place.name) or place.name)
        if first in done:
            continue
        try:
            workers = _workers(place, first)
        except (WalError, InvariantError, OSError) as error:
            found.missing.extend(_lacking_files(place))
            found.not_checked.append(f"whether {place} has further workers: {error}")
            continue
        done.add(first)
        for folder, broker in workers.items():
            found.not_checked.extend(_outside(folder, path))
            lacking = list(_lacking(folder, broker))
            found.missing.extend(text for text in lacking if text not in found.missing)
            if alone and folder != path and not lacking:
                found.not_checked.append(f"the files in {folder}, another worker of this node; give {path.parent} to check all")
    return found


def _outside(place: Path, path: Path) -> Iterator[str]:
    """An archive keeps a link, but not its files. On the same machine it then leads to those of the running node."""
    for name in FOLDERS:
        target = (place / name).resolve()
        if (place / name).is_symlink() and not target.is_relative_to(path.resolve()):
            yield f"whether a backup has {target}: {place / name} is only a link to it"


def _has_identity(place: Path) -> bool:
    return any(place.glob(f"{IDENTITY_FILE}*"))


def _workers(place: Path, first: Path) -> dict[Path, BrokerImage]:
    """The brokers of the machine of `place`, by directory. `first`: that of worker 0."""
    identity = IdentityStore(RealFileSystem(), str(place)).load()
    if identity is None or identity.state != "member":
        return {}
    number, node = divmod(identity.node_id, WORKER_STRIDE)
    brokers = [one for id_, one in sorted(_read_image(place).brokers.items()) if id_ % WORKER_STRIDE == node]
    if directory(first, number) != place:  # a copy under another name
        return next(({place: one} for one in brokers if one.node_id == identity.node_id), {})
    return {directory(first, one.node_id // WORKER_STRIDE): one for one in brokers}


def _lacking(place: Path, broker: BrokerImage) -> Iterator[str]:
    what = f"{place}, the directory of worker {broker.node_id // WORKER_STRIDE} (broker {broker.node_id})"
    try:
        identity = IdentityStore(RealFileSystem(), str(place)).load()
    except WalError as error:
        yield f"{what}: {error}"
        return
    if identity is None:
        yield f"{what}: it has no {IDENTITY_FILE}" if place.exists() else what
    elif broker.directory_id and identity.directory_id != broker.directory_id:
        yield f"{what}: another directory has taken its name"
    else:
        yield from _lacking_files(place)


def _lacking_files(place: Path) -> Iterator[str]:
    return (f"{place} has no {name} file" for name, pattern in _NEEDED.items() if not any(place.glob(pattern)))


def _read_image(place: Path) -> MetadataImage:
    """The metadata after the last entry on disk. Raises WalError."""
    files, machine = RealFileSystem(), MetadataMachine()
    checkpoint = load_checkpoint(files, str(place)).checkpoint
    groups = checkpoint.groups if checkpoint is not None else []
    state = next((AppliedState(*group.applied) for group in groups if group.topic == META_TOPIC and group.applied is not None), None)
    index, snapshot = max(((snapshot_index(one.name) or 0, one) for one in place.glob("snapshots/*")), default=(0, place))
    if index > (state.index if state is not None else 0):
        state = AppliedState(index, load_snapshot(files, str(snapshot), True)[1])
    index = machine.restore(state)
    builder = ImageBuilder(machine.image)
    for contents in read_contents(files, Place(str(place), META_TOPIC)):
        for row in contents.rows(files, Span(index + 1)):
            if row.kind == "start state":
                continue
            if not row.is_entry or row.index != index + 1:
                raise DamageError(f"entry {index + 1} of the metadata cannot be read")
            index = row.index
            for record in decode_records(row.payload) if row.kind == "data" else ():
                builder.apply(record)
    if not index:
        raise DamageError("it has no metadata")
    return builder.image(index)
