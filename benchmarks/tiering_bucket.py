"""Enough of S3 for `benchmarks/tiering.py`, on loopback, with a delay before each response.

`python -m benchmarks.tiering_bucket DIRECTORY PORT MS [hollow]`. A hollow bucket stores only the ends of objects, where their indexes are.

It takes little CPU time, which MinIO would take from the nodes. It checks no keys. `GET /requests` returns the number of other requests.
"""

from __future__ import annotations

import sys
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, urlsplit

PIECE_BYTES = 100_000


class Server(ThreadingHTTPServer):
    request_queue_size = 256

    def __init__(self, directory: Path, port: int, delay_s: float, hollow: bool) -> None:
        super().__init__(("127.0.0.1", port), Handler)
        self.directory, self.delay_s, self.hollow, self.requests = directory, delay_s, hollow, 0

    def handle_error(self, request: Any, client_address: Any) -> None:
        """Nodes are killed with open connections."""
        if not isinstance(sys.exception(), ConnectionError):
            super().handle_error(request, client_address)


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: Server

    def log_message(self, *_: object) -> None:
        """Requests are only counted."""

    def _file(self) -> Path:
        self.server.requests += 1
        time.sleep(self.server.delay_s)
        return self.server.directory / urlsplit(self.path).path.lstrip("/")

    def _reply(self, status: int, body: str = "", length: int = 0, **headers: str) -> None:
        self.send_response(status)
        usual = {"Content_Length": str(length or len(body)), "ETag": '"0"', "Last_Modified": self.date_time_string()}
        for name, value in (usual | headers).items():
            self.send_header(name.replace("_", "-"), value)
        self.end_headers()
        self.wfile.write(body.encode())

    def do_PUT(self) -> None:
        size, skipped = int(self.headers["Content-Length"]), 0
        while self.server.hollow and size - skipped > 2 * PIECE_BYTES and (piece := self.rfile.read(PIECE_BYTES)):
            skipped += len(piece)
        data, file = self.rfile.read(size - skipped), self._file()
        if self.headers["If-None-Match"] and file.exists():
            return self._reply(412)
        file.parent.mkdir(parents=True, exist_ok=True)
        with file.open("wb") as target:
            target.seek(skipped)
            target.write(data)
        return self._reply(200)

    def do_DELETE(self) -> None:
        self._file().unlink(missing_ok=True)
        self._reply(204)

    def do_POST(self) -> None:
        """Deletes several objects."""
        body, bucket = self.rfile.read(int(self.headers["Content-Length"])).decode(), self._file()
        keys = [part.partition("</Key>")[0] for part in body.split("<Key>")[1:]]
        for key in keys:
            (bucket / key).unlink(missing_ok=True)
        self._reply(200, f"<DeleteResult>{''.join(f'<Deleted><Key>{key}</Key></Deleted>' for key in keys)}</DeleteResult>")

    def do_GET(self) -> None:
        if self.path == "/requests":
            return self._reply(200, str(self.server.requests))
        file, query = self._file(), dict(parse_qsl(urlsplit(self.path).query))
        if "list-type" in query:
            return self._reply(200, f"<ListBucketResult>{_listing(file, query.get('prefix', ''), 'delimiter' in query)}</ListBucketResult>")
        if not file.is_file():
            return self._reply(404)
        size = file.stat().st_size
        first, _, last = self.headers.get("Range", "bytes=0-").removeprefix("bytes=").partition("-")
        start, end = int(first), min(int(last or size) + 1, size)
        self._reply(206 if self.headers["Range"] else 200, length=end - start, Content_Range=f"bytes {start}-{end - 1}/{size}")
        with file.open("rb") as source:
            self.connection.sendfile(source, start, end - start)
        return None


def _listing(bucket: Path, prefix: str, folders: bool) -> str:
    if folders:
        return "".join(f"<CommonPrefixes><Prefix>{one.relative_to(bucket)}/</Prefix></CommonPrefixes>" for one in (bucket / prefix).glob("*/"))
    row = "<Contents><Key>{}</Key><Size>{}</Size><LastModified>2020-01-01T00:00:00Z</LastModified></Contents>"
    return "".join(row.format(one.relative_to(bucket), one.stat().st_size) for one in sorted((bucket / prefix).rglob("*")) if one.is_file())


if __name__ == "__main__":
    Server(Path(sys.argv[1]), int(sys.argv[2]), float(sys.argv[3]) / 1000, "hollow" in sys.argv[4:]).serve_forever()
