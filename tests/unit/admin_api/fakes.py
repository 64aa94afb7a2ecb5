"""The admin app on stand-ins for its node."""

from functools import cache
from types import SimpleNamespace

import httpx

from admin_api.app import create_app
from broker.config import AdminConfig
from broker.metrics import Family, Sample, counter, gauge, histogram
from broker.refused import Refused
from wal.metrics import Histogram


class FakeView:
    def __init__(self):
        self.healthy = True
        self.electing = False
        self.restricted = False
        self.latency = Histogram((1, 10))

    def health(self):
        if self.healthy:
            return 200, {"status": "healthy", "cluster_size": 3, "is_leader": True}
        return 503, {"status": "unhealthy", "cluster_size": 3, "is_leader": False, "reasons": ["no leader is known"]}

    def ready(self, exclude=()):
        return (200, {"status": "ready"}) if self.healthy else (503, {"status": "catching_up", "lag_entries": 12})

    def startup(self):
        return 200, {"status": "started"}

    def cluster(self):
        return {"members": self.members(), "leader": self.leader()}

    def members(self):
        return [{"node_id": number, "addr": f"node{number}:9093", "state": "leader" if number == 1 else "follower"} for number in (1, 2, 3)]

    def leader(self):
        return {"node_id": 1, "addr": "node1:9093", "term": 4} if self.healthy else None

    def partitions(self):
        for topic in ("__meta", "orders"):
            yield {"topic": topic, "partition": 0, "leader": 1, "replicas": [1, 2, 3], "isr": [1, 2, 3]}

    def is_electing(self):
        return self.electing

    def secured(self):
        return self.restricted

    def fingerprint(self):
        return "f1"

    def node_info(self):
        raise RuntimeError("secret detail")

    def families(self):
        yield gauge("chronik_raft_term", "Term.", 4, partition="__meta")
        yield Family("chronik_raft_replication_lag_entries", "gauge", "Lag.", (Sample({"node": "2"}, 7), Sample({"node": "3"}, 0)))
        yield counter("chronik_requests_total", "Requests.", 5, api="Produce")
        yield counter("chronik_requests_total", "Requests.", 6, api="Fetch")
        yield histogram("chronik_raft_append_latency_ms", "Append.", self.latency)
        yield histogram("chronik_wal_fsync_latency_seconds", "fsync.", self.latency, 0.001)
        yield gauge("kraft_leader_id", "Leader.", 1)


class FakeOperations:
    """Remembers the changes. Node 9 is running."""

    def __init__(self):
        self.asked = []

    async def transfer_leader(self, target, topic, partition, source):
        self.asked.append((target, topic, partition, source))
        return {"moved": [{"topic": topic or "__meta", "partition": partition, "leader": target}], "failed": []}

    async def remove(self, node, force):
        raise Refused("node_running", f"node {node} is running", "stop it first")

    def log_levels(self):
        return {"chronik_raft": "info"}


class FakeTasks:
    async def limit_task(self, id_, at_a_time, bytes_per_second):
        return {"id": id_, "at_a_time": at_a_time, "bytes_per_second": bytes_per_second}


class FakeDiagnostics:
    """Knows one group, whose name contains a slash."""

    gateway = SimpleNamespace(schemas=SimpleNamespace())

    async def groups(self):
        return [{"group": "a/b", "state": "Stable", "status": "ok", "lag": 0, "lag_ms": 0}]

    async def group(self, name):
        if name != "a/b":
            raise Refused("not_found", f"there is no consumer group {name}", "see /admin/groups")
        return {"group": name}

    def log(self):
        return ["login of ann failed"]

    async def archive(self):
        return b"ann"

    def flamegraph(self):
        return b"<svg/>"


LOCAL = ("127.0.0.1", 5000)


REMOTE = ("10.0.0.7", 5000)


class Forwarder:
    """Stands for `target`, which each test replaces."""

    def __init__(self, target):
        self.target = target

    def __getattr__(self, name):
        found = getattr(self.target, name)
        if not callable(found):
            return found
        return lambda *arguments, **keywords: getattr(self.target, name)(*arguments, **keywords)  # a route may keep it


@cache
def shared_app(config):
    """FastAPI takes half a second to build the routes."""
    view, operations = Forwarder(FakeView()), Forwarder(FakeOperations())
    return create_app(view, operations, FakeTasks(), FakeDiagnostics(), config), view, operations


def client_of(view, operations=None, peer=LOCAL, base_url="http://localhost:8080", **config):
    app, app_view, app_operations = shared_app(AdminConfig("127.0.0.1", 0, **config))
    app_view.target = view
    app_operations.target = operations or FakeOperations()
    return httpx.AsyncClient(transport=httpx.ASGITransport(app=app, raise_app_exceptions=False, client=peer), base_url=base_url)
