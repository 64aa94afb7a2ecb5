"""TLS contexts that behave alike on all versions of Python, and files for their keys."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    import ssl


def tls_context(*, server: bool = False, ca_file: str | None = None) -> ssl.SSLContext:
    """Python's default context, which verifies signatures, dates and names.

    From 3.13 on it also demands extensions that a plain `openssl req -x509` does not write. Earlier Pythons and Kafka's clients do not.
    """
    import ssl

    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH if server else ssl.Purpose.SERVER_AUTH, cafile=ca_file)
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return context


def file_versions(paths: Iterable[str]) -> list[tuple[int, ...]]:
    """Return a value that changes when one of the files is replaced."""
    found: list[tuple[int, ...]] = []
    for path in paths:
        try:
            state = os.stat(path)
            found.append((state.st_mtime_ns, state.st_ctime_ns, state.st_ino, state.st_size))
        except OSError:
            found.append(())
    return found


@contextmanager
def secret_file(content: bytes) -> Iterator[str]:
    """The path of a file that only this user can read, valid inside the block. Where possible, the file is on no disk."""
    create = getattr(os, "memfd_create", None)
    if create is not None and os.path.isdir("/proc/self/fd"):
        with open(create("secret"), "wb") as file:
            file.write(content)
            file.flush()
            yield f"/proc/self/fd/{file.fileno()}"
        return
    import tempfile

    in_memory = "/dev/shm" if sys.platform == "linux" and os.access("/dev/shm", os.W_OK) else None
    with tempfile.TemporaryDirectory(prefix="chronik-", dir=in_memory) as private:
        path = Path(private, "secret")
        path.write_bytes(content)
        yield str(path)
