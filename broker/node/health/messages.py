"""Turns the problems of `/health` into messages for people: one for each cause, beginning with what it means for users. Pure.

A problem is folded under another only if that one is in the same list, and explains all of it. Each reason appears in exactly one message.
The console, `chronik health` and `chronik status` print these messages, and add no wording of their own.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass

import msgspec

from broker.config import WORKER_STRIDE
from broker.io.links import HANGS, NOT_RUNNING
from broker.node.health.kinds import GOES_ON, INDEX, KINDS, NO_LEADER, Kind, Where
from broker.node.health.problems import UNHEALTHY, Problem, nodes_text, status_of, worker_note
from broker.node.health.service import Service

_NUMBERS = {2: "both", 3: "all three", 4: "all four", 5: "all five"}


class Message(msgspec.Struct, frozen=True):
    """One cause. `reasons`: those of its problems, which all have this `code`. `consequences`: those of the problems that follow from it."""

    code: str
    severity: str
    headline: str
    reasons: list[str]
    consequences: list[str]
    actions: list[str]
    runbook: str


@dataclass(frozen=True, slots=True)
class Facts:
    """The knowledge of node `node_id` besides the problems. `silences`: why each absent node does not respond.

    `silent_voters`: the voters of the metadata whose silence alone explains the state of its quorum.
    """

    node_id: int
    service: Service
    silences: Mapping[int, str]
    silent_voters: frozenset[int]


def messages_of(problems: Sequence[Problem], facts: Facts) -> list[Message]:
    """Return the messages, those about an outage first."""
    by_code: dict[str, list[Problem]] = {}
    for problem in problems:
        by_code.setdefault(problem.code, []).append(problem)
    causes: dict[str, list[Problem]] = {}
    consequences: dict[str, list[Problem]] = {}
    for problem in problems:
        root = problem
        while (cause := _cause_of(root, by_code, facts)) is not None:
            root = cause
        (causes if root is problem else consequences).setdefault(root.code, []).append(problem)
    drafts = [_Draft(own, consequences.get(code, []), facts) for code, own in causes.items()]
    return [draft.message() for draft in sorted(drafts, key=_Draft.rank)]


def _cause_of(problem: Problem, by_code: Mapping[str, list[Problem]], facts: Facts) -> Problem | None:
    kind = KINDS.get(problem.code)
    if kind is None:
        return None
    candidates = [one for code in kind.causes for one in by_code.get(code, ())]
    if not candidates:
        return None
    if kind.where is Where.ANY_NODE:
        return candidates[0]
    found = [_first_on(nodes, candidates) for nodes in _suspects(problem, kind.where, facts)]
    return found[0] if found and None not in found else None


def _first_on(nodes: Collection[int | None], candidates: Sequence[Problem]) -> Problem | None:
    """A problem of the whole cluster concerns any nodes."""
    return next((one for one in candidates if nodes and (one.node_id in nodes or one.node_id is None)), None)


def _suspects(problem: Problem, where: Where, facts: Facts) -> list[Collection[int | None]]:
    """Return sets of nodes. The problem is explained if each set has a node with a cause."""
    service = facts.service
    if where is Where.SILENT_NODES:
        return [{node} for node in sorted(facts.silent_voters)]
    if where is Where.MISSING_REPLICAS:
        return [{node} for node in sorted({node for one in service.placements for node in one.behind})]
    if where is Where.LEADERLESS:
        return [one.replicas for one in service.placements if not one.has_leader]
    if where is Where.UNWRITABLE:
        return [{node for one in service.placements if not service.is_writable(one) for node in one.replicas}]
    return [{problem.node_id}]


class _Draft:
    """Words the message for the problems of one code and their consequences."""

    def __init__(self, own: Sequence[Problem], consequences: Sequence[Problem], facts: Facts) -> None:
        self._own = own
        self._consequences = consequences
        self._facts = facts
        self._code = own[0].code
        self._nodes = {one.node_id for one in own if one.node_id is not None}
        self._codes = {one.code for one in (*own, *consequences)}
        self._severity = status_of((*own, *consequences))
        can_stop_partitions = any(KINDS[code].can_stop_partitions for code in self._codes & KINDS.keys())
        self._outage = facts.service.outage(self._nodes) if can_stop_partitions else ""
        self._has_lost_quorum = self._code == "node_unreachable" and "no_leader" in self._codes

    def rank(self) -> tuple[bool, bool, bool]:
        return not self._outage, self._severity != UNHEALTHY, self._code != "node_unreachable"

    def message(self) -> Message:
        kind = KINDS.get(self._code)
        reasons = [self._reason(one) for one in self._own]
        if kind is None:  # from a node of a later release
            headline = reasons[0]
            runbook = INDEX
        else:
            headline = f"{self._effect(kind)}: {self._cause(kind)}".format(nodes=nodes_text(self._nodes), disks=self._disks())
            runbook = NO_LEADER if self._has_lost_quorum else kind.runbook
        actions = self._actions_for_silence() if self._code == "node_unreachable" else self._actions()
        return Message(self._code, self._severity, headline, reasons, [one.reason for one in self._consequences], actions, f"docs/{runbook}")

    def _reason(self, problem: Problem) -> str:
        """A node does not name itself in its own problems. Among those of other nodes, it has to."""
        prefix = f"node {self._facts.node_id}"
        is_unnamed = problem.node_id == self._facts.node_id and not problem.reason.startswith(prefix)
        return f"{prefix}: {problem.reason}" if is_unnamed and len(self._nodes) > 1 else problem.reason

    def _effect(self, kind: Kind) -> str:
        service = self._facts.service
        if self._outage:
            return self._outage
        if self._has_lost_quorum:
            return KINDS["no_leader"].effect
        if kind.effect != GOES_ON:
            return kind.effect
        if service.outage():
            return "No further partitions are out of use"
        is_at_risk = "quorum_at_risk" in self._codes or service.has_no_spare(self._nodes)
        return f"{GOES_ON}, but one more failure can stop them" if is_at_risk else GOES_ON

    def _cause(self, kind: Kind) -> str:
        if self._code != "node_unreachable":
            return kind.cause
        silence = "{nodes} does not respond" if len(self._nodes) == 1 else "{nodes} do not respond"
        return f"{silence} to node {self._facts.node_id}" if self._has_lost_quorum else silence  # this node may be the one that is cut off

    def _disks(self) -> str:
        """The workers of a node share its disk."""
        machines = {node % WORKER_STRIDE for node in self._nodes}
        if len(machines) <= 1:
            return f"the disk of {nodes_text(machines)} is"
        if machines == {broker % WORKER_STRIDE for broker in self._facts.service.brokers}:
            return f"{_NUMBERS.get(len(machines), f'all {len(machines)}')} disks are"
        return f"the disks of {nodes_text(machines)} are"

    def _actions(self) -> list[str]:
        """Return each advice once. It names its nodes unless it holds for all."""
        nodes_by_action: dict[str, set[int]] = {}
        for problem in self._own:
            if problem.action:
                nodes = nodes_by_action.setdefault(problem.action, set())
                nodes.update(() if problem.node_id is None else (problem.node_id,))
        return [action if nodes == self._nodes else f"on {nodes_text(nodes)}: {action}" for action, nodes in nodes_by_action.items()]

    def _actions_for_silence(self) -> list[str]:
        """A node that still runs cannot be started."""
        silences = self._facts.silences
        stopped = {node for node in self._nodes if NOT_RUNNING in silences.get(node, "")}
        hanging = {node for node in self._nodes if HANGS in silences.get(node, "")}
        unknown = self._nodes - stopped - hanging
        found = []
        if stopped:
            lost = "if the disks of a majority are lost, follow docs/operations/majority-lost.md" if self._has_lost_quorum else ""
            found.append(f"start {nodes_text(stopped)}; {lost or 'if a disk is lost, follow docs/operations/disk-lost.md'}")
        if hanging:
            found.append(f"look at the process of {nodes_text(hanging)}, and restart it if it stays silent")
        if unknown:
            found.append(f"check the machine of {nodes_text(unknown)} and the network to it")
        if self._has_lost_quorum and stopped != self._nodes:
            found.append(f"ask another node too: if only node {self._facts.node_id} is cut off, the others serve clients")
        if "quorum_at_risk" in self._codes:
            found.append("stop no other node meanwhile")
        return found + [f"node {node} is {worker_note(node)}" for node in sorted(stopped) if node >= WORKER_STRIDE][:1]
