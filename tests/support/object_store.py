"""An object store with S3's protocol, on loopback and in memory, that plays the rules and faults of real ones. Its attributes may change at any time.

    with ObjectStore() as store:
        bucket = open_bucket(store.config("prefix"))
        store.fail(503, seconds=2)

It checks the id of the key, the region and checksums, but no signature.
"""

from __future__ import annotations

import base64
import hashlib
import re
import ssl
import sys
import threading
import time
from dataclasses import dataclass
from datetime import UTC, datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import NamedTuple
from urllib.parse import parse_qsl, unquote, urlsplit
from xml.etree import ElementTree
from xml.sax.saxutils import escape

from broker.config import RemoteConfig

BUCKET = "test"
ACCESS_KEY = "testkey"
PAGE_NAMES = 1000
CODES = {403: "AccessDenied", 409: "ConditionalRequestConflict", 429: "TooManyRequests", 500: "InternalError", 503: "SlowDown"}
NEEDS_CHECKSUM = "Content-MD5 OR x-amz-checksum- HTTP header is required for Put Object requests with Object Lock parameters"


class Request(NamedTuple):
    """`verb`: read, write, list or delete. `name`: with the prefix; of a deletion, its first name."""

    verb: str
    name: str
    status: int


class Reply(NamedTuple):
    status: int
    body: bytes = b""
    headers: tuple[tuple[str, str], ...] = ()


@dataclass
class Fault:
    status: int
    verb: str
    name: str
    left: float
    until_s: float


def error(status, code, message="", more=""):
    return Reply(status, f"<Error><Code>{code}</Code><Message>{escape(message)}</Message>{more}</Error>".encode())


class ObjectStore(ThreadingHTTPServer):
    """`objects`: the current bytes by name. `requests`: all that were answered. `certificate`: the files of a certificate and its key, for TLS.

    `delay_s`: added to each request.
    `object_lock`: a write needs a checksum, as in a bucket with a default retention.
    `undeletable`: deletions of names that contain this text are refused, as under a retention policy.
    `one_write_a_second`: a second change of a name within a second gets 429, as from Google Cloud Storage and R2.
    `versioned`: what is replaced or deleted is added to `noncurrent`.
    `bulk_deletes`: false for a store that deletes only one name per request.
    `region`: other regions get 400 and the right one's name, or with `redirects` a bare 301, as from Amazon.
    """

    request_queue_size = 256

    def __init__(self, certificate=None):
        super().__init__(("127.0.0.1", 0), Handler)
        self.endpoint = f"{'https' if certificate else 'http'}://127.0.0.1:{self.server_address[1]}"
        self.objects = {}
        self.requests = []
        self.delay_s = 0.0
        self.object_lock = False
        self.undeletable = None
        self.one_write_a_second = False
        self.versioned = False
        self.noncurrent = []
        self.bulk_deletes = True
        self.region = "us-east-1"
        self.redirects = False
        self.session_token = None
        self._faults = []
        self._changed_s = {}
        self._lock = threading.Lock()
        if certificate:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(*certificate)
            self.socket = context.wrap_socket(self.socket, server_side=True)

    def __enter__(self):
        threading.Thread(target=self.serve_forever, args=(0.02,), daemon=True).start()
        return self

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()

    def handle_error(self, request, client_address):
        """Nodes are killed with open connections."""
        if not isinstance(sys.exception(), ConnectionError | ssl.SSLError):
            super().handle_error(request, client_address)

    def config(self, prefix="prefix"):
        url = f"s3://{BUCKET}/{prefix}"
        return RemoteConfig(url=url, endpoint=self.endpoint, region=self.region, access_key=ACCESS_KEY, secret_key="testsecret")

    def fail(self, status, *, seconds=float("inf"), count=float("inf"), verb="", name=""):
        """Answer requests with `status` and do nothing else; 0 closes the connection. `verb` and a part of the `name` narrow that down."""
        with self._lock:
            self._faults.append(Fault(status, verb, name, count, time.monotonic() + seconds))

    def recover(self):
        """End all faults of `fail`."""
        with self._lock:
            self._faults.clear()

    def count(self, verb="", status=None):
        return sum(verb in ("", one.verb) and status in (None, one.status) for one in self.requests)

    def copy(self, prefix, to):
        with self._lock:
            self.objects |= {to + name.removeprefix(prefix): data for name, data in self.objects.items() if name.startswith(f"{prefix}/")}

    def empty(self, prefix):
        with self._lock:
            self.objects = {name: data for name, data in self.objects.items() if not name.startswith(f"{prefix}/")}

    def answer(self, method, target, headers, body):
        parts = urlsplit(target)
        bucket, _, name = unquote(parts.path).lstrip("/").partition("/")
        query = dict(parse_qsl(parts.query))
        names = [key.text for key in ElementTree.fromstring(body).findall(".//{*}Key")] if method == "POST" else [name]
        verb = {"PUT": "write", "POST": "delete", "DELETE": "delete"}.get(method) or ("read" if name else "list")
        subject = query.get("prefix", "") if verb == "list" else names[0]
        time.sleep(self.delay_s)
        with self._lock:
            reply = self._fault(verb, subject) or self._refusal(bucket, headers)
            if reply is None and verb == "list":
                reply = self._list(query)
            elif reply is None and verb == "read":
                reply = self._read(name, headers["Range"])
            elif reply is None and verb == "write":
                reply = self._write(name, headers, body)
            elif reply is None:
                reply = self._delete_many(names) if method == "POST" else self._delete(name)
            self.requests.append(Request(verb, subject, reply.status))
        return reply

    def _fault(self, verb, name):
        for fault in self._faults:
            if fault.left > 0 and time.monotonic() < fault.until_s and fault.verb in ("", verb) and fault.name in name:
                fault.left -= 1
                return error(fault.status, CODES.get(fault.status, "Fault"), "The test has ordered this.")
        return None

    def _refusal(self, bucket, headers):
        signed = re.search("Credential=([^/]+)/[0-9]+/([^/]+)/", headers["Authorization"] or "")
        if signed is None or signed[1] != ACCESS_KEY:
            return error(403, "InvalidAccessKeyId", f"The key {signed[1] if signed else ''} does not exist in our records.")
        if headers["x-amz-security-token"] != self.session_token:
            return error(400, "InvalidToken", "The provided token is malformed or otherwise invalid.")
        if bucket != BUCKET:
            return error(404, "NoSuchBucket", "The specified bucket does not exist")
        if signed[2] != self.region and self.redirects:
            return error(301, "PermanentRedirect")._replace(headers=(("x-amz-bucket-region", self.region),))
        if signed[2] != self.region:
            return error(400, "AuthorizationHeaderMalformed", f"the region '{signed[2]}' is wrong", f"<Region>{self.region}</Region>")
        return None

    def _list(self, query):
        prefix = query.get("prefix", "")
        after = query.get("continuation-token") or query.get("start-after", "")
        rows = {}
        for name, data in self.objects.items():
            if not name.startswith(prefix):
                continue
            folder, slash, _ = name.removeprefix(prefix).partition("/")
            if slash and "delimiter" in query:
                rows[f"{prefix}{folder}/"] = f"<CommonPrefixes><Prefix>{escape(prefix + folder)}/</Prefix></CommonPrefixes>"
            else:
                changed = datetime.fromtimestamp(self._changed_s.get(name, 0), UTC).isoformat()
                rows[name] = f"<Contents><Key>{escape(name)}</Key><Size>{len(data)}</Size><LastModified>{changed}</LastModified></Contents>"
        names = sorted(name for name in rows if name > after)
        page = "".join(rows[name] for name in names[:PAGE_NAMES])
        if len(names) > PAGE_NAMES:
            page += f"<NextContinuationToken>{escape(names[PAGE_NAMES - 1])}</NextContinuationToken>"
        return Reply(200, f"<ListBucketResult>{page}</ListBucketResult>".encode())

    def _read(self, name, wanted):
        if name not in self.objects:
            return error(404, "NoSuchKey", "The specified key does not exist.")
        data = self.objects[name]
        if not wanted:
            return Reply(200, data)
        first, _, last = wanted.removeprefix("bytes=").partition("-")
        start = int(first)
        end = min(int(last or len(data)) + 1, len(data))
        if start >= len(data):
            return error(416, "InvalidRange", "The requested range is not satisfiable")
        return Reply(206, data[start:end], (("Content-Range", f"bytes {start}-{end - 1}/{len(data)}"),))

    def _write(self, name, headers, data):
        checksum = headers["x-amz-checksum-sha256"]
        if self.object_lock and not checksum and not headers["x-amz-checksum-crc64nvme"]:
            return error(400, "InvalidRequest", NEEDS_CHECKSUM)
        if checksum and base64.b64decode(checksum) != hashlib.sha256(data).digest():
            return error(400, "BadDigest")
        if self._too_soon(name):
            return error(429, "TooManyRequests", "The object exceeded the rate limit for object mutation operations.")
        if headers["If-None-Match"] and name in self.objects:
            return error(412, "PreconditionFailed")
        self._retire(name)
        self.objects[name] = data
        return Reply(200)

    def _delete(self, name):
        if self.undeletable is not None and self.undeletable in name:
            return error(403, "AccessDenied", "The object is protected by a retention policy.")
        if self._too_soon(name):
            return error(429, "TooManyRequests", "The object exceeded the rate limit for object mutation operations.")
        self._retire(name)
        return Reply(204)

    def _delete_many(self, names):
        if not self.bulk_deletes:
            return error(501, "NotImplemented", "A header you provided implies functionality that is not implemented.")
        if len(names) > PAGE_NAMES:
            return error(400, "MalformedXML")
        rows = []
        for name in names:
            key = f"<Key>{escape(name)}</Key>"
            failure = self._delete(name).body.decode()
            rows.append(failure.replace("<Error>", f"<Error>{key}") or f"<Deleted>{key}</Deleted>")
        return Reply(200, f"<DeleteResult>{''.join(rows)}</DeleteResult>".encode())

    def _too_soon(self, name):
        return self.one_write_a_second and time.time() < self._changed_s.get(name, 0) + 1

    def _retire(self, name):
        data = self.objects.pop(name, None)
        self._changed_s[name] = time.time()
        if self.versioned and data is not None:
            self.noncurrent.append((name, data))


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def log_message(self, *_):
        """`ObjectStore.requests` has them."""

    def respond(self):
        length = int(self.headers["Content-Length"] or 0)
        body = self.rfile.read(length)
        reply = self.server.answer(self.command, self.path, self.headers, body) if len(body) == length else Reply(0)
        if not reply.status:
            self.close_connection = True
            return
        self.send_response(reply.status)
        for name, value in (("Content-Length", len(reply.body)), ("ETag", '"0"'), ("Last-Modified", self.date_time_string()), *reply.headers):
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(reply.body)

    do_GET = do_PUT = do_POST = do_DELETE = respond
