"""State of the node for the admin interface: health, members, partitions, node information. Read-only."""

from __future__ import annotations

import os
import platform
import socket
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import msgspec

from broker.config import ListenerConfig
from broker.io.container import this_container
from broker.io.machine import memory_bytes
from broker.metadata.levels import FEATURE_LEVEL, is_finalized
from broker.metadata.operations.acls import acls_are_enforced
from broker.metrics import Family
from broker.node.health import kafka_exporter
from broker.node.health.exposure import open_ports, restricts_clients
from broker.node.health.health import KEEPS_CLIENTS, Health
from broker.node.health.metrics import families
from broker.node.health.neighbours import Received
from broker.node.health.problems import UNHEALTHY, status_of, utc
from broker.node.parts.base import NodeBase
from broker.node.parts.http_access import HttpAccess
from broker.node.parts.progress import Progress
from broker.settings.live import required_mechanisms, security_protocol
from broker.version import KAFKA_PROTOCOL, RAFT_PROTOCOL, VERSION, how_to_run_compiled, revision, running
from chronik._base.address import join_address
from raft.core.cluster_id import fingerprint, shown_id
from raft.core.core import Role
from raft.core.replica_id import node_of
from raft.group import RaftGroup
from wal import system
from wal.entry import META_GROUP, META_TOPIC
from wal.system import resident_bytes

Json = Mapping[str, Any]


class NodeView:
    """Implements `admin_api.view.ClusterView`, also while the node joins its cluster."""

    def __init__(self, base: NodeBase, progress: Progress, health: Health) -> None:
        self._base = base
        self._progress = progress
        self._health = health
        self._was_ready = False
        self.access = HttpAccess()

    # -- parts ----------------------------------------------------------------------------------------------------

    @property
    def meta(self) -> RaftGroup | None:
        """The group of `__meta`, once it is open."""
        member = self._progress.member
        return member.meta_group if member is not None else None

    def _address(self, node_id: int) -> str:
        broker, links = self._base.image().brokers.get(node_id), self._base.links
        if broker is not None:
            return broker.raft_address
        return links.own_address if node_id == self._base.node_id else links.peers.get(node_id, "")

    # -- health ---------------------------------------------------------------------------------------------------

    def health(self) -> tuple[int, Json]:
        base, leader, problems = self._base, self._health.leader_id(), self._health.problems()
        status = status_of(problems)
        body: dict[str, Any] = {
            "status": status,
            "cluster_size": len(base.image().brokers),
            "is_leader": leader == base.node_id,
            "node_id": base.node_id,
            "leader_id": leader if leader != -1 else None,
            "term": self.meta.term if self.meta is not None else 0,
            "stage": self._progress.stage,
        }
        if problems:
            body["reasons"] = [problem.reason for problem in problems]
            body["problems"] = [msgspec.structs.asdict(problem) for problem in problems]
            body["messages"] = [msgspec.structs.asdict(message) for message in self._health.messages(problems)]
        if notices := self._health.notices():
            body["notices"] = [msgspec.structs.asdict(notice) for notice in notices]
        return (503 if status == UNHEALTHY else 200), body

    def ready(self, exclude: Sequence[str] = ()) -> tuple[int, Json]:
        """Ready unless the node is unhealthy. `exclude`: codes of problems that do not count."""
        progress, meta = self._progress, self.meta
        if "disk_full" in exclude:
            exclude = (*exclude, "other_disk_full")
        problems = [problem for problem in self._health.problems() if problem.severity == UNHEALTHY and problem.code not in exclude]
        if not problems:
            return 200, {"status": "ready"}
        body: dict[str, Any] = {"status": problems[0].code, "reasons": [problem.reason for problem in problems]}
        if progress.stage in ("joining", "stopping") or meta is None:
            body |= {"status": "not_initialized", "stage": progress.stage}
        elif self._health.leader_id() == -1:
            body["status"] = "no_leader"
        elif progress.stage == "catching_up":
            body["lag_entries"] = max(0, meta.log.last_index - meta.applied_index)
        return 503, body

    def startup(self) -> tuple[int, Json]:
        self._was_ready = self._was_ready or self._progress.stage == "ready"
        return (200, {"status": "started"}) if self._was_ready else (503, {"status": "starting", "stage": self._progress.stage})

    # -- cluster --------------------------------------------------------------------------------------------------

    def cluster(self) -> Json:
        image = self._base.image()
        return {
            "cluster_id": shown_id(image.cluster_id),
            "leader": self.leader(),
            "members": self.members(),
            "health": self.health()[1],
            "topics": len(image.topics),
            "partitions": sum(len(topic.partitions) for topic in image.topics.values()),
            "metadata_version": image.version,
            "upgrade_finalized": is_finalized(image, FEATURE_LEVEL),
        }

    def leader(self) -> Json | None:
        meta, leader = self.meta, self._health.leader_id()
        if meta is None or leader == -1:
            return None
        return {"node_id": leader, "addr": self._address(leader), "term": meta.term}

    def members(self) -> Sequence[Json]:
        base, meta = self._base, self.meta
        membership = meta.core.membership if meta is not None else None
        learners = {node_of(replica) for replica in membership.learners} if membership is not None else set()
        known = {node_of(replica) for replica in membership.members} if membership is not None else set()
        leader, followers, reports = self._health.leader_id(), self._health.followers(), self._health.neighbours.reports()
        bound = {number: one.report.bound_kafka_port for number, one in reports.items()} | {base.node_id: base.config.kafka_port}
        found = []
        for number in sorted(known | set(base.image().brokers) or {base.node_id}):
            state = "leader" if number == leader else "learner" if number in learners else "follower"
            member = {"node_id": number, "addr": self._address(number), "state": state, **self._condition(number, reports.get(number))}
            broker = base.image().brokers.get(number)
            if broker is not None:
                member |= {"kafka_port": broker.port, "admin_port": broker.admin_port, "advertised_host": broker.host or None, "rack": broker.rack}
                if broker.listeners:
                    member["listeners"] = {one.name: join_address(one.host, one.port) for one in broker.listeners}
                if bound.get(number, 0) not in (0, broker.port):
                    member["bound_kafka_port"] = bound[number]
            follower = followers.get(number)
            if follower is not None:
                member |= {"match_index": follower.match_index, "lag_entries": follower.lag_entries, "lag_ms": follower.lag_ms}
            found.append(member)
        return found

    def _condition(self, number: int, received: Received | None) -> dict[str, Any]:
        """Whether a node responds, and what it reports about itself."""
        if number == self._base.node_id:
            return {"reachable": True, "health": status_of(self._health.own_problems()), "version": VERSION}
        absence = self._health.neighbours.absent.get(number)
        if absence is not None:
            return {"reachable": False, "health": "unreachable", "unreachable_since": utc(absence.since_ms), "reason": absence.why or None}
        if number not in self._health.alive():
            return {"reachable": False, "health": "unreachable"}
        found: dict[str, Any] = {"reachable": True}
        if received is not None:
            report = received.report
            found |= {"health": status_of(report.problems), "version": report.version, "round_trip_ms": received.round_trip_ms}
        return found

    def partitions(self) -> Iterator[Json]:
        base, meta = self._base, self.meta
        image = base.image()
        if meta is not None:
            replicas = sorted(node_of(replica) for replica in meta.core.membership.voters)
            yield {"topic": META_TOPIC, "partition": 0, "leader": self._health.leader_id(), "replicas": replicas, "isr": self._meta_isr(meta)}
        for name in sorted(image.topics):
            for partition in image.topics[name].partitions:
                leader, _ = base.leaders.leader_of(partition.group_id)
                isr = sorted(base.leaders.isr_of(partition.group_id))
                yield {"topic": name, "partition": partition.partition, "leader": leader, "replicas": list(partition.replicas), "isr": isr}

    def _meta_isr(self, meta: RaftGroup) -> list[int]:
        """In-sync voters of `__meta`, as published by its leader; without a leader, the voters that respond."""
        published = self._base.leaders.isr_of(META_GROUP)
        if published and self._health.leader_id() != -1:
            return sorted(published)
        return sorted({node_of(replica) for replica in meta.core.membership.voters} & self._health.alive())

    # -- node -----------------------------------------------------------------------------------------------------

    def is_electing(self) -> bool:
        member = self._progress.member
        return member is not None and not member.driver.stopped and member.driver.elections.busy

    def secured(self) -> bool | None:
        base = self._base
        if self.access.is_closed() or restricts_clients(base.config, base.settings, base.image()):
            return True
        return False if self._progress.stage == "ready" else None

    def fingerprint(self) -> str:
        return fingerprint(shown_id(self._base.image().cluster_id))

    def node_info(self) -> Json:
        base, config, member = self._base, self._base.config, self._progress.member
        disk = self._health.disk
        groups = list(member.driver.groups.values()) if member is not None else []
        led = sum(group.core.role == Role.LEADER for group in groups)
        return {
            "node_id": base.node_id,
            "version": VERSION,
            "revision": revision() or None,
            "hot_modules": running(),
            "how_to_run_compiled": how_to_run_compiled(),
            "kafka_protocol": KAFKA_PROTOCOL,
            "raft_protocol": RAFT_PROTOCOL,
            "cluster_id": shown_id(base.image().cluster_id) or None,
            "stage": self._progress.stage,
            "roles": ["broker", "controller" if self._health.leader_id() == base.node_id else "voter" if self._is_voter() else "learner"],
            "pid": os.getpid(),
            "incarnation": base.incarnation,
            "uptime_seconds": (base.clock.now_ms() - base.started_ms) // 1000,
            "listeners": {
                "kafka": join_address(config.kafka_host, config.kafka_port),
                "raft": join_address(config.raft_host, config.raft_port) if config.cluster_enabled else None,
                "admin": join_address(config.admin_host, config.admin_port),
            },
            "security_protocol": self._protocol(config.open_listeners[0]),
            "acls": acls_are_enforced(base.image(), config.kafka),
            "security_warnings": [one.why_closed for one in config.listeners if one.closed] + open_ports(config, base.settings, base.image()),
            "paths": {
                "data": str(config.data_dir),
                "wal": str(config.storage.wal_dir),
                "journal": str(config.data_dir / "journal"),
                "snapshots": str(config.storage.snapshot_dir),
            },
            "disk": {"total_bytes": disk.total_bytes, "free_bytes": disk.free_bytes, "full": base.store.disk_full},
            "machine": _machine(),
            "container": self._container(),
            "resources": {
                "memory_bytes": resident_bytes(),
                "cpu_seconds": round(time.process_time(), 2),
                "connections": base.stats.connections,
                "log_memory_bytes": base.store.memory_bytes,
            },
            "groups": {"total": len(groups), "led": led},
        }

    def _protocol(self, listener: ListenerConfig) -> str:
        base = self._base
        return security_protocol(listener, required_mechanisms(listener, base.settings, base.image().broker_configs, base.node_id))

    def _container(self) -> Json | None:
        container = this_container()
        if container is None:
            return None
        protocols = {one.name: self._protocol(one) for one in self._base.config.open_listeners}
        return {"name": socket.gethostname(), "exec": container.enter, "host": container.host_for_the_host, "protocols": protocols}

    def load(self) -> Json:
        apis = self._base.stats.apis.values()
        produce = [api for api in apis if api.name == "Produce"]
        return {
            "ready": self.ready(KEEPS_CLIENTS)[0] == 200,  # the supervisor would otherwise never finish its start
            "closed_listeners": [one.name for one in self._base.config.listeners if one.closed],
            "secured": self.secured(),
            "incarnation": self._base.incarnation,
            "requests": sum(api.requests for api in apis),
            "cpu_seconds": round(time.process_time(), 4),
            "produce_responses": sum(sum(api.latency_buckets) for api in produce),
            "produce_seconds": sum(api.latency_total_us for api in produce) / 1e6,
        }

    def _is_voter(self) -> bool:
        return self.meta is not None and self.meta.core.replica in self.meta.core.membership.voters

    def families(self) -> Iterator[Family]:
        base, member = self._base, self._progress.member
        yield from families(base, self._progress, self._health)
        if member is not None and base.config.admin.kafka_exporter_metrics:
            yield from kafka_exporter.families(member, base.image(), base.node_id, self._health.leader_id() == base.node_id)


def _machine() -> dict[str, Any]:
    return {
        "system": f"{platform.system()} {platform.release()} {platform.machine()}",
        "python": sys.version.partition(" ")[0],
        "cpus": os.cpu_count(),
        "memory_bytes": system.physical_memory_bytes(),
        "memory_limit_bytes": memory_bytes(),
        "load": [round(one, 2) for one in system.load_average()],
        "open_files_max": system.descriptor_limit(),
    }
