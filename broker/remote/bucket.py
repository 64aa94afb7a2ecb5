"""A prefix in an object store, or a directory. Every call blocks, so none belongs on the event loop.

obstore does not survive a fork, so it is imported when a bucket is opened.
"""

from __future__ import annotations

import os
import secrets
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from datetime import timedelta
from pathlib import Path
from typing import Any, NamedTuple, Protocol
from urllib.parse import urlsplit

from broker.config import RemoteConfig

_RETRIES = {"max_retries": 3, "retry_timeout": timedelta(seconds=30)}


class BucketError(Exception):
    """A request has failed. A failed write may have been stored all the same."""


class MissingObject(BucketError):
    """The store says that the object does not exist."""


class Stored(NamedTuple):
    name: str
    size: int
    modified_ms: int


class Readable(Protocol):
    """The part of `Bucket` that needs no owner check."""

    def get(self, name: str, start: int = 0, end: int | None = None) -> bytes: ...

    def list(self, folder: str = "") -> Sequence[Stored]: ...

    def folders(self, folder: str) -> Sequence[str]: ...


class Bucket:
    """Names are relative to `url`. All methods raise BucketError, with the object's name and without the keys."""

    def __init__(self, config: RemoteConfig) -> None:
        from obstore.exceptions import AlreadyExistsError, BaseError
        from obstore.store import LocalStore, from_url

        self.url = config.url.rstrip("/")
        self._secrets = [text for text in (config.secret_key, config.access_key) if text]
        self._failure, self._exists = BaseError, AlreadyExistsError
        self._directory = Path(config.url.removeprefix("file://")) if config.url.startswith("file://") else None
        with self._request("open", ""):
            self._store: Any = LocalStore(self._directory, mkdir=True) if self._directory else from_url(self.url, **_options(config))

    def put(self, name: str, data: bytes) -> None:
        """Store or replace an object in one request, because the parts of an interrupted multipart upload would stay in the bucket."""
        with self._request("write", name):
            self._store.put(name, data, use_multipart=False)
            self._flush(name)

    def create(self, name: str, data: bytes) -> bool:
        """Store an object unless it exists, and return whether it holds `data` now. Rivals must therefore write different bytes."""
        with self._request("write", name):
            try:
                if self._directory is None:
                    self._store.put(name, data, mode="create")
                else:
                    _create_file(self._directory / name, data)
            except (self._exists, FileExistsError):
                if self.get(name) != data:  # our own request may have been repeated after a lost reply
                    return False
            self._flush(name)
        return True

    def get(self, name: str, start: int = 0, end: int | None = None) -> bytes:
        """Return the bytes from `start` to before `end`. An object that ends earlier is an error."""
        with self._request("read", name):
            if end is None:
                return bytes(self._store.get(name, options={"range": {"offset": start}} if start else None).bytes())
            data = bytes(self._store.get_range(name, start=start, end=end)) if end != start else b""
        if len(data) != end - start:
            raise BucketError(f"cannot read {self.url}/{name}: it has {start + len(data)} bytes, expected at least {end}")
        return data

    def list(self, folder: str = "") -> Sequence[Stored]:
        """Return all objects below `folder`, sorted by name."""
        with self._request("list", folder):
            pages = self._store.list(folder.rstrip("/") or None)
            return sorted(Stored(one["path"], one["size"], int(one["last_modified"].timestamp() * 1000)) for page in pages for one in page)

    def folders(self, folder: str) -> Sequence[str]:
        """Return the last parts of the names of the folders in `folder`."""
        with self._request("list", folder):
            return sorted(name.rpartition("/")[2] for name in self._store.list_with_delimiter(folder)["common_prefixes"])

    def delete(self, names: Iterable[str]) -> None:
        """Objects that do not exist are skipped."""
        for name in names:
            with self._request("delete", name), suppress(FileNotFoundError):
                self._store.delete(name)

    def _flush(self, name: str) -> None:
        """Make a file in a directory durable, with the folders that lead to it."""
        if self._directory is None:
            return
        for path in (Path(name), *Path(name).parents):
            descriptor = os.open(self._directory / path, os.O_RDONLY)
            try:
                os.fsync(descriptor)  # noqa: TID251 - a failure here is one of the bucket, not of the log
            finally:
                os.close(descriptor)

    @contextmanager
    def _request(self, verb: str, name: str) -> Iterator[None]:
        try:
            yield
        except (self._failure, OSError, ValueError) as error:
            reason = " ".join(str(error).partition("Debug source")[0].split())
            for secret in self._secrets:
                reason = reason.replace(secret, "[hidden]")
            kind = MissingObject if verb == "read" and isinstance(error, FileNotFoundError) else BucketError
            raise kind(f"cannot {verb} {self.url}/{name}: {reason}") from None


def _create_file(path: Path, data: bytes) -> None:
    """obstore links a file before it is durable, so a power cut could leave an empty owner record or manifest. It lists no name with #NUMBER."""
    aside = path.with_name(f"{path.name}#{secrets.randbits(48)}")
    path.parent.mkdir(parents=True, exist_ok=True)
    try:
        with aside.open("xb") as file:
            file.write(data)
            file.flush()
            os.fsync(file.fileno())  # noqa: TID251 - a failure here is one of the bucket, not of the log
        os.link(aside, path)
    finally:
        aside.unlink(missing_ok=True)


def _s3_options(config: RemoteConfig) -> dict[str, str]:
    """Over TLS the bodies are not signed, because their SHA-256 can take more CPU time than all the rest of an upload."""
    given = {"endpoint": config.endpoint, "region": config.region, "access_key_id": config.access_key, "secret_access_key": config.secret_key}
    endpoint = config.endpoint or os.environ.get("AWS_ENDPOINT_URL") or os.environ.get("AWS_ENDPOINT", "")
    if not endpoint.startswith("http://") and "AWS_UNSIGNED_PAYLOAD" not in os.environ:
        given["unsigned_payload"] = "true"
    return {name: value for name, value in given.items() if value}


def _options(config: RemoteConfig) -> dict[str, Any]:
    plain = {"client_options": {"allow_http": True}} if config.endpoint.startswith("http://") else {}
    return {"retry_config": _RETRIES, **plain, **(_s3_options(config) if config.url.startswith("s3:") else {})}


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


def open_bucket(config: RemoteConfig) -> Bucket:
    """Creates a directory that is missing. Raises BucketError."""
    if problems := "; ".join(problems_of(config)):
        raise BucketError(problems)
    return Bucket(config)
