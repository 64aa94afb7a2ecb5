"""Registries on a topic in memory."""

import json
from urllib.parse import quote

from starlette.testclient import TestClient

from broker.metadata.levels import FEATURE_LEVEL
from chronik._kafka.records.reader import Record
from gateway.node import Caller
from gateway.registry.app import create_app
from gateway.registry.errors import Code, RegistryError
from gateway.registry.store import Store
from gateway.registry.topic import Chunk, Place


class MemoryTopic:
    """`before_append`: calls that get in between the read and the write of a registry."""

    def __init__(self):
        self.records, self.end, self.before_append, self.down = [], Place(), [], False

    def read(self, start):
        if self.down:
            raise RegistryError(Code.STORE, "no leader")
        return Chunk([one for one in self.records if one.offset >= start.offset], self.end, start.topic_id is None)

    def create(self):
        self.end = Place("id", self.end.offset)

    def append_at(self, place, changes):
        if self.before_append:
            self.before_append.pop()()
        if place == self.end:
            self.add(*changes)

    def add(self, *changes):
        self.records += [Record(self.end.offset + i, 0, key, value, ()) for i, (key, value) in enumerate(changes)]
        self.end = Place("id", self.end.offset + len(changes))

    def compacted(self):
        copy = MemoryTopic()
        copy.records, copy.end = sorted(one for one in {one.key: one for one in self.records}.values() if one.value), self.end
        return copy


class Rights:
    """Stands in for the node. `granted`: pairs of operation and name; None: everything."""

    def __init__(self, granted):
        self.granted, self.events = granted, []
        self.level = FEATURE_LEVEL
        self.has_had_outage = False

    def is_complete(self, name, topic_id):
        return not self.has_had_outage

    def is_finalized(self, level):
        return self.level >= level

    def audit(self, caller, action, result, **details):
        self.events.append((action, result, json.loads(json.dumps(details)).get("response")))

    def identify(self, scope):
        return Caller("app", "127.0.0.1")

    def may(self, caller, operation, resource, name="cluster"):
        return self.granted is None or (operation.name, name) in self.granted

    def allowed(self, caller, operation, resource, names):
        return {name for name in names if self.may(caller, operation, resource, name)}


class Api:
    """A call returns the answer, or the error code; `message` is that of the last error."""

    def __init__(self, topic=None, granted=None):
        self.topic = topic or MemoryTopic()
        self.node = Rights(granted)
        self.http = TestClient(create_app(self.node, Store(self.topic)))

    def __call__(self, request, **body):
        response = self.http.request(*request.split(), json=body or None)
        if response.is_success:
            return response.json()
        self.message = response.json()["message"]
        return response.json()["error_code"]

    def register(self, subject, schema, query="", **more):
        found = self(f"POST /subjects/{quote(subject, safe='')}/versions{query}", schema=text(schema), **more)
        return found if isinstance(found, int) else (found["id"], found["version"])


def text(schema):
    return schema if isinstance(schema, str) else json.dumps(schema)


def record(name="R", /, **fields):
    """A field is a type, or a tuple of type and default."""
    parts = {key: one if isinstance(one, tuple) else (one,) for key, one in fields.items()}
    return {
        "type": "record",
        "name": name,
        "fields": [dict(zip(("name", "type", "default"), (key, *one), strict=False)) for key, one in parts.items()],
    }
