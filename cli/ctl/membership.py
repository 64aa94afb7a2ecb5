"""Changes of a Chronik cluster: leadership, new nodes, removed nodes."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Annotated, Any

import typer

from cli.ctl.command import ADMIN_CHANGE, Answer, Exit, Session, command

if TYPE_CHECKING:
    from cli.ctl.admin import Admin

NOT_YET = ("not_joined", "node_unreachable", "not_caught_up")
REQUEST_TIMEOUT_S = 30.0
"""A node waits up to 10 s itself before it says why the new one is missing."""
POLL_S = 0.5

NodeArgument = Annotated[int, typer.Argument(help="Id of the node.", show_default=False)]
NodeOption = Annotated[int, typer.Option("--node-id", help="Id of the node.", show_default=False)]
YesFlag = Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")]
ForceFlag = Annotated[bool, typer.Option("--force", help="Remove it although acknowledged records may be lost.")]


def add_to(app: typer.Typer) -> None:
    """Add all commands to the top level."""
    for name, function in (
        ("transfer-leadership", transfer_leadership),
        ("step-down", step_down),
        ("add-voter", add_voter),
        ("unregister", unregister),
        ("remove-voter", remove_voter),
    ):
        command(app, name, ADMIN_CHANGE)(function)


def _transfer(session: Session, **wanted: Any) -> Answer:
    found = session.admin().post("/admin/cluster/transfer-leader", {name: value for name, value in wanted.items() if value is not None})
    text = [f"{one['topic']}-{one['partition']} is led by node {one['leader']}" for one in found["moved"]]
    text += [f"{one['topic']}-{one['partition']} keeps its leader: {one['reason']}" for one in found["failed"]]
    return Answer(found, text or ["nothing to move"], Exit.FAILED if found["failed"] else Exit.OK)


def transfer_leadership(
    session: Session,
    to: Annotated[int | None, typer.Option("--to", help="New leader. Default: the in-sync replica that leads the fewest partitions.")] = None,
    topic: Annotated[str | None, typer.Option("--topic", help="Move a partition of this topic. Default: the cluster's metadata.")] = None,
    partition: Annotated[int | None, typer.Option("--partition", help="Number of the partition. Default: 0.", min=0)] = None,
    from_node: Annotated[int | None, typer.Option("--from", help="Move everything that this node leads.")] = None,
) -> Answer:
    """Move leadership to another node.

    Nothing is lost, and clients follow by themselves. After ten minutes a partition returns to its preferred leader.
    """
    return _transfer(session, target_node_id=to, topic=topic, partition=partition, from_node_id=from_node)


def step_down(
    session: Session, force: Annotated[bool, typer.Option("--force", help="Accepted for scripts. A leader never refuses to step down.")] = False
) -> Answer:
    """Move the metadata's leadership away.

    Another in-sync node takes over. To empty a node before you stop it, use `transfer-leadership --from`.
    """
    return _transfer(session)


def add_voter(
    session: Session,
    node_id: NodeOption,
    address: Annotated[str, typer.Option("--address", help="Its Raft address, as host or host:port; helps to say why it has not joined.")] = "",
) -> Answer:
    """Wait until a new node has joined and votes.

    Start the node with an empty data directory, its own node_id, and seed_nodes. This waits for it for --timeout seconds.
    """
    admin = session.admin(max(session.timeout_s, REQUEST_TIMEOUT_S))
    end = time.monotonic() + session.timeout_s
    if address and ":" not in address:
        address += ":9093"
    _post_until(end, admin, "/admin/cluster/add-learner", {"node_id": node_id, "addr": address})
    found = _post_until(end, admin, "/admin/cluster/promote", {"node_id": node_id})
    return Answer(found, [f"node {node_id} is a {found['state']}"])


def _post_until(end: float, admin: Admin, path: str, body: dict[str, Any]) -> Any:
    """Repeat a request while the new node is not that far yet. After `end`, raises CommandError with the reason."""
    from cli.ctl.admin import checked

    while True:
        reply = admin.ask(path, body)
        is_early = isinstance(reply.data, dict) and reply.data.get("error") in NOT_YET
        if not is_early or time.monotonic() >= end:
            return checked(reply)
        time.sleep(POLL_S)


def unregister(session: Session, node_id: NodeArgument, force: ForceFlag = False, yes: YesFlag = False) -> Answer:
    """Remove a stopped node for good.

    The cluster never accepts its data directory again. Its replicas are created on other nodes.
    """
    admin = session.admin()
    session.confirm(f"Remove node {node_id}? Its data directory can never be used again.", yes)
    found = admin.post("/admin/cluster/remove", {"node_id": node_id, "force": force})
    return Answer(found, [f"removed node {node_id}"])


def remove_voter(session: Session, node_id: NodeOption, force: ForceFlag = False, yes: YesFlag = False) -> Answer:
    """The same as `unregister`."""
    return unregister(session, node_id, force, yes)
