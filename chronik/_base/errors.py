"""Exceptions of the log and of the batches in it, and checks that stay on in production."""

import errno


class WalError(Exception):
    """Base class."""


class InvariantError(WalError):
    """A bug in this program. Continuing could lose data: the node stops."""


class ConflictError(InvariantError):
    """A leader lacks entries that are committed on this node, from `index` on. Another node has lost writes that it had acknowledged."""

    def __init__(self, text: str, index: int) -> None:
        super().__init__(text)
        self.index = index


class DamageError(WalError):
    """Data on disk is corrupt. The text names file, position and reason. No other error makes a replica discard its log."""


class FlushError(WalError):
    """A write or fsync of the journal or a segment failed. It is never retried: the node stops and acknowledges nothing more."""


class TemporaryError(WalError):
    """File descriptors, memory, time or space ran out. The data is intact: background work is retried later."""


class DiskFullError(TemporaryError):
    """No space left. Produce requests are refused until there is space again."""


class DataDirectoryError(WalError):
    """The data directory is unusable: locked, not ours, unwritable, or of an unknown format version. The text says what to do."""


UNREADABLE = frozenset((errno.EIO, getattr(errno, "EUCLEAN", errno.EIO), errno.EBADMSG))
"""The disk, or the checksum of the file system, reports that these bytes cannot be read."""
SPACE = frozenset((errno.ENOSPC, errno.EDQUOT))
TEMPORARY = frozenset((errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.ENOBUFS, errno.EAGAIN, errno.EINTR, errno.EBUSY, errno.ETIMEDOUT))


def is_disk_full(error: OSError) -> bool:
    """Whether `error` means that no space (or quota) is left."""
    return error.errno in SPACE


def is_temporary(error: OSError) -> bool:
    """Whether `error` means that another resource than space is short and a retry can succeed."""
    return error.errno in TEMPORARY


def check(condition: bool, message: str) -> None:
    """Raise InvariantError with `message` unless `condition` holds. Unlike `assert`, it stays on in production."""
    if not condition:
        raise InvariantError(message)
