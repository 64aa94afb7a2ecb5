"""A prefix in an object store, or a directory. Every call blocks, so none belongs on the event loop.

A request is retried for about two seconds. A caller that nobody waits for passes `Patience`, and then outlasts longer faults.
"""

from __future__ import annotations

import os
import secrets
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple, Protocol, TypeVar
from urllib.parse import urlsplit

from broker.config import RemoteConfig
from broker.remote.causes import cause_of
from broker.remote.clients import make_client
from wal import system

DELETES_PER_REQUEST = 1_000
FIRST_PAUSE_S = 0.5
PAUSE_S_MAX = 10
CONFLICT_ATTEMPTS = 5
CONFLICT_PAUSE_S = 0.3
_T = TypeVar("_T")


class BucketError(Exception):
    """A request has failed, and the text says why. A failed write may have been stored all the same."""


class TransientError(BucketError):
    """Waiting can help: the store is out of reach, overloaded or throttles. After any other error, somebody must act."""


class MissingObject(BucketError):
    """The store says that the object does not exist."""


class MissingBucket(BucketError):
    """The store says that the whole bucket does not exist."""


class DamagedObject(BucketError):
    """The store has answered, but the object is too short or has other bytes."""


class RefusedDeletion(BucketError):
    """The store keeps an object: a retention policy holds it, or the right to delete is missing. Other requests may work."""


class _WantsChecksum(BucketError):
    """A bucket with Object Lock has refused a write."""


class Patience(NamedTuple):
    """Each request is repeated after a TransientError until its pauses add up to `seconds`. `report` gets the error before each, on any thread."""

    seconds: float = 0
    report: Callable[[TransientError], object] = lambda _: None


NO_PATIENCE = Patience()


class Stored(NamedTuple):
    name: str
    size: int
    modified_ms: int


class Readable(Protocol):
    """The part of `Bucket` that needs no owner check."""

    url: str

    def get(self, name: str, start: int = 0, end: int | None = None) -> bytes: ...

    def list(self, folder: str = "", after: str = "") -> Sequence[Stored]: ...

    def folders(self, folder: str) -> Sequence[str]: ...


class Bucket:
    """Names are relative to `url`. All methods raise BucketError, with the object's name and without the keys. Any thread may call them.

    A directory that does not exist is empty, and is made by the first write.
    """

    def __init__(self, config: RemoteConfig, patience: Patience = NO_PATIENCE) -> None:
        import obstore  # noqa: F401 - waits for another thread that imports it; the next line would not
        from obstore.exceptions import AlreadyExistsError, BaseError  # obstore does not survive a fork

        self.url = config.url.rstrip("/")
        self._config = config
        self._patience = patience
        self._failure = BaseError
        self._exists = AlreadyExistsError
        self._directory = system.path_of_url(config.url) if is_directory(config.url) else None
        self._client: Any = None if self._directory else self._request("open", "", partial(make_client, config))

    def put(self, name: str, data: bytes) -> None:
        """Store or replace an object in one request, because the parts of an interrupted multipart upload would stay in the bucket."""
        self._write(name, lambda: self._store().put(name, data, use_multipart=False))

    def create(self, name: str, data: bytes) -> bool:
        """Store an object unless it exists, and return whether it holds `data` now. Rivals must therefore write different bytes."""
        return self._write(name, partial(self._create, name, data))

    def get(self, name: str, start: int = 0, end: int | None = None) -> bytes:
        """Return the bytes from `start` to before `end`. Raises MissingObject, or DamagedObject if the object ends earlier."""

        def read() -> bytes:
            if end is None:
                return bytes(self._store().get(name, options={"range": {"offset": start}} if start else None).bytes())
            return bytes(self._store().get_range(name, start=start, end=end)) if end != start else b""

        data = self._request("read", name, read)
        if end is not None and len(data) != end - start:
            raise DamagedObject(f"cannot read {self.url}/{name}: it has {start + len(data)} bytes, expected at least {end}")
        return data

    def list(self, folder: str = "", after: str = "") -> Sequence[Stored]:
        """Return the objects below `folder` whose names follow `after`, sorted by name."""

        def read() -> Sequence[Stored]:
            pages = self._store().list(folder.rstrip("/") or None, offset=after or None)
            return sorted(Stored(one["path"], one["size"], int(one["last_modified"].timestamp() * 1000)) for page in pages for one in page)

        return self._listing(folder, read)

    def folders(self, folder: str) -> Sequence[str]:
        """Return the last parts of the names of the folders in `folder`."""
        found = self._listing(folder, lambda: self._store().list_with_delimiter(folder)["common_prefixes"])
        return sorted(name.rpartition("/")[2] for name in found)

    def delete(self, names: Iterable[str]) -> None:
        """Delete in batches, and in no order. Objects that do not exist are skipped. After an error, any of the objects may be left."""
        every = [*names]
        for at in range(0, len(every), DELETES_PER_REQUEST):
            some = every[at : at + DELETES_PER_REQUEST]
            try:
                self._delete(some)
            except MissingObject:  # only S3 goes on after a missing object
                for name in some:
                    with suppress(MissingObject):
                        self._delete([name])

    def _delete(self, names: Sequence[str]) -> None:
        subject = names[0] if len(names) == 1 else f"{names[0]} and {len(names) - 1} more"
        self._request("delete", subject, lambda: self._store().delete(names))

    def _store(self) -> Any:
        if self._client is None and self._directory is not None:
            from obstore.store import LocalStore

            self._directory.stat()  # raises FileNotFoundError, as a missing object does
            self._client = LocalStore(self._directory)
        return self._client

    def _listing(self, folder: str, read: Callable[[], Sequence[_T]]) -> Sequence[_T]:
        if self._directory is not None and self._request("list", folder, partial(_is_missing, self._directory)):
            return []
        return self._request("list", folder, read)

    def _write(self, name: str, write: Callable[[], _T]) -> _T:
        """Checksums are sent only once the store asks for them, because they cost CPU time, and some stores refuse them."""

        def durably() -> _T:
            if self._directory is None:
                return write()
            self._directory.mkdir(parents=True, exist_ok=True)
            result = write()
            _flush(self._directory, name)
            return result

        try:
            return self._request("write", name, durably)
        except _WantsChecksum:
            self._client = self._request("open", "", partial(make_client, self._config, checksums=True))
            return self._request("write", name, durably)

    def _create(self, name: str, data: bytes) -> bool:
        """S3 refuses a write while a rival's is under way, and that one may still fail. The name is then free again."""
        for _ in range(CONFLICT_ATTEMPTS):
            with suppress(self._exists, FileExistsError):
                if self._directory is None:
                    self._store().put(name, data, mode="create")
                else:
                    _create_file(self._directory / name, data)
                return True
            with suppress(MissingObject):
                return self.get(name) == data  # our own request may have been repeated after a lost reply
            time.sleep(CONFLICT_PAUSE_S)
        raise TransientError(f"cannot write {self.url}/{name}: the store reports a rival write, but has no such object")

    def _request(self, verb: str, name: str, send: Callable[[], _T]) -> _T:
        left_s = self._patience.seconds
        pause_s = FIRST_PAUSE_S
        while True:
            try:
                return self._send(verb, name, send)
            except TransientError as error:
                if left_s <= 0:
                    raise
                self._patience.report(error)
            time.sleep(pause_s)
            left_s -= pause_s
            pause_s = min(2 * pause_s, PAUSE_S_MAX)

    def _send(self, verb: str, name: str, send: Callable[[], _T]) -> _T:
        """The library's exception is not chained, because its text may have a key."""
        try:
            return send()
        except (self._failure, OSError, ValueError, NotImplementedError) as error:
            cause = cause_of(str(error))
            reason = cause.reason
            for secret in filter(None, (self._config.secret_key, self._config.access_key)):
                reason = reason.replace(secret, "[hidden]")
            kind = BucketError
            if cause.transient:
                kind = TransientError
            elif cause.no_bucket:
                kind = MissingBucket
            elif cause.too_short:
                kind = DamagedObject
            elif cause.wants_checksum:
                kind = _WantsChecksum
            elif isinstance(error, FileNotFoundError) and verb in ("read", "delete"):
                kind = MissingObject
            elif verb == "delete":
                kind = RefusedDeletion
            raise kind(f"cannot {verb} {self.url}/{name}: {reason}") from None


def _is_missing(directory: Path) -> bool:
    """Other errors, such as a missing right or a stale mount, must not pass for an empty directory."""
    try:
        directory.stat()
    except FileNotFoundError:
        return True
    return False


def _flush(directory: Path, name: str) -> None:
    """Make a file durable, with the folders that lead to it."""
    for path in (Path(name), *Path(name).parents):
        system.flush_path(str(directory / path))


def _create_file(path: Path, data: bytes) -> None:
    """obstore links a file before it is durable, so a power cut could leave an empty owner record or manifest. It lists no name with #NUMBER."""
    aside = path.with_name(f"{path.name}#{secrets.randbits(48)}")
    path.parent.mkdir(parents=True, exist_ok=True)
    try:
        with aside.open("xb") as file:
            file.write(data)
            file.flush()
            system.flush(file.fileno())
        os.link(aside, path)
    finally:
        aside.unlink(missing_ok=True)


def is_directory(url: str) -> bool:
    """Unlike a cloud's bucket, a directory can be another one on each node, and an empty one once its mount is lost."""
    return url.startswith("file://")


def problems_of(config: RemoteConfig) -> Iterator[str]:
    """Check the keys without a request. The messages repeat no value, because a URL may contain a password."""
    if config.url and not config.url.startswith("file:///") and not _is_url(config.url, ("s3", "gs", "az")):
        yield "remote.url must be s3://BUCKET/PREFIX, the same with gs:// or az://, or file:///DIRECTORY, without a login or a query"
    if config.endpoint and not _is_url(config.endpoint, ("http", "https")):
        yield "remote.endpoint must be http://HOST:PORT or https://HOST:PORT, without a login or a query"
    if config.backup_interval_ms and not config.url:
        yield "remote.backup_interval is set, but remote.url is not; name a bucket for the backup"
    if bool(config.access_key) != bool(config.secret_key):
        yield "only one of remote.access_key and remote.secret_key is set; set both or neither"


def _is_url(text: str, schemes: Sequence[str]) -> bool:
    try:
        parts = urlsplit(text)
    except ValueError:
        return False
    return parts.scheme in schemes and bool(parts.hostname) and "@" not in text and not parts.query and not parts.fragment


def open_bucket(config: RemoteConfig, patience: Patience = NO_PATIENCE) -> Bucket:
    """Makes no request. Raises BucketError."""
    if problems := "; ".join(problems_of(config)):
        raise BucketError(problems)
    return Bucket(config, patience)
