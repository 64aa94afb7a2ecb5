"""Bodies of requests, and descriptions of responses for /openapi.json. Responses may contain more fields."""

from __future__ import annotations

from typing import Annotated, Literal

from pydantic import Base64Bytes, BaseModel, ConfigDict, Field

NODE_ID_MAX = 2**31 - 1
NodeId = Annotated[int, Field(ge=0, le=NODE_ID_MAX)]


class Request(BaseModel):
    """Unknown fields are refused, because a mistyped one would silently do something else."""

    model_config = ConfigDict(extra="forbid")


class TransferLeader(Request):
    """Without `topic` and `from_node_id`: the leadership of the metadata."""

    target_node_id: int | None = Field(None, ge=0, le=NODE_ID_MAX, description="New leader; missing: the in-sync replica with the fewest partitions.")
    topic: str | None = Field(None, max_length=249)
    partition: int = Field(0, ge=0, le=NODE_ID_MAX)
    from_node_id: int | None = Field(None, ge=0, le=NODE_ID_MAX, description="Move everything that this node leads.")


class Node(Request):
    node_id: int = Field(ge=0, le=NODE_ID_MAX)


class Learner(Node):
    addr: str = Field("", max_length=300, description="Raft address, as in node4:9093; it helps to say why the node has not joined.")


class Removal(Node):
    force: bool = Field(False, description="Remove the node although acknowledged records may be lost.")


class PlannedMove(Request):
    topic: str = Field(max_length=249)
    partition: int = Field(ge=0, le=NODE_ID_MAX)
    replicas: list[NodeId] = Field(min_length=1, max_length=100, description="Node ids; the first one is the preferred leader.")
    current: list[NodeId] = Field([], max_length=100, description="Refuse the plan if the replicas are others now.")
    size_bytes: int = Field(0, ge=0, description="Ignored; part of plans.")


class Moves(Request):
    at_a_time: int = Field(10, ge=1, le=1_000, description="Partitions that move at the same time.")
    bytes_per_second: int | None = Field(
        None, ge=0, le=2**63 - 1, description="What may be copied from and to each node; 0: no limit, missing: chronik.move.bytes.per.second."
    )


class Limits(Request):
    """Missing: as before."""

    at_a_time: int | None = Field(None, ge=1, le=1_000, description="Partitions that move at the same time.")
    bytes_per_second: int | None = Field(None, ge=0, le=2**63 - 1, description="What may be copied from and to each node; 0: no limit.")


class Rebalance(Moves):
    dry_run: bool = Field(False, description="Only return the plan.")
    moves: list[PlannedMove] | None = Field(None, max_length=10_000, description="Carry out exactly this plan of a dry run.")


class Decommission(Rebalance):
    node_id: NodeId


class Reassignment(Moves):
    partitions: list[PlannedMove] = Field(min_length=1, max_length=10_000)
    dry_run: bool = Field(False, description="Only return the plan.")


class Restart(Request):
    node_ids: list[NodeId] | None = Field(None, min_length=1, max_length=1_000, description="In this order; missing: all nodes.")


class LogLevels(Request):
    levels: str = Field(max_length=1000, description="As the setting `log`: chronik_raft=debug,chronik_server=info.")


class TraceRequest(Request):
    key: str = Field(max_length=1000, description="Key of a record.")
    topic: str = Field("", max_length=249, description="Only records of this topic.")
    wait_seconds: float = Field(10, gt=0, le=60, description="How long to wait for a record with the key.")


class Problem(BaseModel):
    code: str
    severity: str
    node_id: int | None
    reason: str
    action: str


class HealthMessage(BaseModel):
    """One cause, worded for people. Each problem is among the `reasons` or the `consequences` of exactly one message."""

    code: str
    severity: str
    headline: str
    reasons: list[str]
    consequences: list[str]
    actions: list[str]
    runbook: str


class HealthReport(BaseModel):
    status: str
    cluster_size: int
    is_leader: bool
    node_id: int
    leader_id: int | None
    term: int
    stage: str
    reasons: list[str] = []
    problems: list[Problem] = []
    notices: list[Problem] = []
    messages: list[HealthMessage] = []


class ErrorReport(BaseModel):
    error: str
    message: str
    hint: str


class Leader(BaseModel):
    node_id: int
    addr: str
    term: int


class ClusterMember(BaseModel):
    node_id: int
    addr: str
    state: str
    reachable: bool
    health: str | None = None
    unreachable_since: str | None = None
    reason: str | None = None
    kafka_port: int | None = None
    bound_kafka_port: int | None = None
    admin_port: int | None = None
    advertised_host: str | None = None
    listeners: dict[str, str] | None = None
    rack: str | None = None
    version: str | None = None
    round_trip_ms: int | None = None
    match_index: int | None = None
    lag_entries: int | None = None
    lag_ms: int | None = None


class Partition(BaseModel):
    topic: str
    partition: int
    leader: int
    replicas: list[int]
    isr: list[int]


class MovedLeader(BaseModel):
    topic: str
    partition: int
    leader: int


class FailedTransfer(BaseModel):
    topic: str
    partition: int
    reason: str


class Transfers(BaseModel):
    moved: list[MovedLeader]
    failed: list[FailedTransfer]


class NodeState(BaseModel):
    node_id: int
    state: str


class Task(BaseModel):
    id: str
    what: str
    state: str
    done: int
    total: int
    unit: str
    seconds: int
    per_second: float
    seconds_left: int | None
    message: str
    at_a_time: int
    bytes_per_second: int | None
    node_id: int | None


class Waiting(BaseModel):
    """Jobs of a share group that wait because nobody reads them, or because a limit is reached. docs/operations/queues.md lists the reasons.

    With `long_running`, `partition` and `offset` name the oldest job that runs in one of the partitions concerned. Otherwise they are -1.
    """

    topic: str
    reason: str
    records: int
    partition: int = -1
    offset: int = -1


class GroupProblem(BaseModel):
    """A trouble of a share group that leaves the nodes healthy."""

    code: str
    reason: str
    action: str
    topic: str = ""


class FailingTask(BaseModel):
    """A task whose last `jobs` have all failed, since the time `since_ms`. `exception` is that of the last one. It is also among the problems."""

    topic: str
    task: str
    exception: str
    jobs: int
    since_ms: int


class GroupSummary(BaseModel):
    """`status`: ok, warning, failing, paused, rewound, stalled or stopped. `lag`: unread records. `lag_ms`: age of the oldest one.

    `open_letters`: dead letters of a share group that are neither resent nor discarded. `failing_topics`: those whose jobs only fail.
    """

    group: str
    state: str
    status: str
    lag: int
    lag_ms: int
    waiting: list[Waiting] = []
    open_letters: int = 0
    paused_topics: list[str] = []
    failing_topics: list[str] = []
    failing_tasks: list[FailingTask] = []
    problems: list[GroupProblem] = []


class Jobs(BaseModel):
    """Records of a share group. `dying` ones wait for the dead-letter topic.

    `dead`, `lost` and `unreadable_times` count since the group began or was reset. `behind_key` ones wait until their key has room;
    `hot_key_records` of them have the same key as the one at `hot_key_offset`, which is -1 if none waits.
    `retrying` ones are also delayed or due. `done`, `failed` (attempts) and `replaced` (by a newer value) count as `dead` does.
    `cancelled` goes on through a reset, and includes the jobs that one has dropped.
    """

    due: int
    delayed: int
    locked: int
    dying: int
    dead: int
    lost: int
    unreadable_times: int
    behind_key: int = 0
    hot_key_records: int = 0
    hot_key_offset: int = -1
    retrying: int = 0
    done: int = 0
    failed: int = 0
    cancelled: int = 0
    replaced: int = 0


class PartitionLag(BaseModel):
    topic: str
    partition: int
    offset: int
    end_offset: int
    lag: int
    lag_ms: int | None
    status: str
    jobs: Jobs | None = None


class GroupLag(GroupSummary):
    """`history`: of a share group's last hours. A point has the time in ms, the totals of done jobs and failed attempts, and the waiting jobs."""

    partitions: list[PartitionLag]
    cluster_id: str
    history: list[list[int]] = []


class Step(BaseModel):
    ms: float
    text: str


class Trace(BaseModel):
    """`steps`: in order of time; `ms` since the request was received."""

    topic: str
    partition: int
    offset: int
    node_id: int
    client_id: str | None
    client: str
    steps: list[Step]


class Profile(BaseModel):
    state: str
    size_bytes: int | None = None


class Undelete(Request):
    name: str = Field(min_length=1, max_length=249)
    topic_id: str = Field("", pattern="^([0-9a-f]{32})?$", description="Missing: the topic of this name that was deleted last.")
    replace: bool = Field(False, description="Delete a new topic of this name in the same step.")


class KeptTopic(BaseModel):
    topic: str
    topic_id: str
    partitions: int


class RestoredTopic(KeptTopic):
    without_leader: list[int] = Field(description="Partitions that are not available, because most of their replicas are away or lost.")


class DeletedTopic(KeptTopic):
    deleted_seconds_ago: int
    seconds_left: int


class StoredKeys(Request):
    """What a node stores instead of a password (RFC 5802), as base64."""

    mechanism: Literal["SCRAM-SHA-256", "SCRAM-SHA-512"]
    iterations: int = Field(ge=4096, le=16384)
    salt: Base64Bytes = Field(max_length=1024)
    stored_key: Base64Bytes = Field(max_length=100)
    server_key: Base64Bytes = Field(max_length=100)


class UserName(Request):
    name: str = Field(min_length=1, max_length=255)


class NewUser(UserName):
    credentials: list[StoredKeys] = Field(min_length=1, max_length=2)
    replace: bool = Field(False, description="Give an existing user a new password.")


class User(BaseModel):
    name: str
    mechanisms: list[str]


class SnapshotInfo(BaseModel):
    index: int
    term: int
    size_bytes: int
    path: str | None
    first_index: int


class TrimmedLog(BaseModel):
    first_index: int
    last_index: int
    trimmed_entries: int


class LogRange(BaseModel):
    first_index: int
    last_index: int
    entries_count: int


class RaftPeer(BaseModel):
    node_id: int
    voter: bool
    match_index: int | None
    responds: bool


class RaftState(BaseModel):
    node_id: int
    topic: str
    partition: int
    term: int
    role: str
    leader: int
    commit_index: int
    last_applied: int
    voted_for: int | None
    log: LogRange
    peers: list[RaftPeer]
